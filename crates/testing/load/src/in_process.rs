//! A node inside this process, which measures the node without any front end.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use breccia_node::{FsyncPolicy, Node, NodeConfig};
use breccia_types::kv::Scan;
use breccia_types::{Table, TableOptions};
use tempfile::TempDir;

use crate::BENCH_TABLE;
use crate::target::{Calls, Outcome};
use crate::workload::Operation;

/// The node that is measured, and its data directory if that is thrown away afterwards.
pub(crate) struct InProcess {
    node: Node,
    _scratch: Option<TempDir>,
}

/// One user of the node.
pub(crate) struct InProcessConnection {
    node: Node,
    table: Arc<Table>,
}

impl InProcess {
    /// Opens a node with its data in `data`, or in a directory that is removed at the end.
    ///
    /// # Errors
    /// If the node cannot be opened.
    pub(crate) async fn open(data: Option<PathBuf>, fsync: FsyncPolicy) -> Result<Self> {
        let scratch = match data {
            Some(_) => None,
            None => Some(TempDir::new().context("cannot create a temporary data directory")?),
        };
        let path = data.or_else(|| scratch.as_ref().map(|dir| dir.path().to_owned()));
        let path = path.context("no data directory")?;
        let mut config = NodeConfig::new(path);
        config.fsync = fsync;
        let node = Node::open(config).await?;
        Ok(Self { node, _scratch: scratch })
    }

    /// Another user of the node.
    ///
    /// # Errors
    /// If the table cannot be created.
    pub(crate) async fn connect(&self) -> Result<InProcessConnection> {
        let node = self.node.clone();
        let table = match node.table(BENCH_TABLE).await {
            Ok(table) => table,
            Err(_) => node.create_table(BENCH_TABLE, TableOptions::default()).await?,
        };
        Ok(InProcessConnection { node, table })
    }

    /// Closes the node.
    pub(crate) async fn close(self) {
        self.node.shutdown().await;
    }
}

impl Calls for InProcessConnection {
    async fn read(&self, operation: &Operation) -> Result<Outcome> {
        let row = self.node.get(&self.table, &operation.key).await?;
        Ok(if row.is_some() { Outcome::Done } else { Outcome::Missing })
    }

    async fn write(&self, operation: &Operation) -> Result<Outcome> {
        let write = self.table.put(operation.key.clone(), operation.value.clone());
        self.node.write(&self.table, write, None).await?;
        Ok(Outcome::Done)
    }

    async fn scan(&self, operation: &Operation) -> Result<Outcome> {
        let from = Some(operation.key.clone());
        let scan = Scan { from, limit: operation.rows, ..Scan::default() };
        self.node.scan(&self.table, scan).await?;
        Ok(Outcome::Done)
    }
}
