//! Takes, exports and imports the snapshot of a transaction above `read committed`.

use std::sync::Arc;

use breccia_node::{Node, TransactionSnapshot};
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::violation;
use breccia_types::kv::Row;
use breccia_types::limits::TRANSACTION_BYTES_MAX;
use breccia_types::{RequestError, Table};
use bytes::Bytes;

use super::Transaction;
use crate::errors::definite;

impl Transaction {
    /// Takes the snapshot unless the transaction has it or needs none, and lays the present spills
    /// over it. A query needs this first.
    ///
    /// # Errors
    /// 40001 if a shard is unavailable.
    pub async fn take_snapshot(&self) -> Result<()> {
        if !self.isolation.has_snapshot() {
            return Ok(());
        }
        if self.snapshot().is_none() {
            let taking = TransactionSnapshot::take(&self.node, self.is_serializable());
            self.set_snapshot(Some(Box::pin(taking).await.map_err(definite)?));
        }
        let spills = {
            let buffer = self.buffer.lock();
            Some(Arc::clone(buffer.overlay.spills())).filter(|it| *it != buffer.snapshot_spills)
        };
        let Some((mut snapshot, spills)) = self.snapshot().zip(spills) else { return Ok(()) };
        if !spills.is_empty() {
            let layered = Box::pin(snapshot.with_spills(Arc::clone(&spills))).await;
            snapshot = Arc::new(layered.map_err(definite)?);
        }
        let mut buffer = self.buffer.lock();
        buffer.overlay.set_snapshot(Some(snapshot));
        buffer.snapshot_spills = spills;
        Ok(())
    }

    /// Returns the identifier of the snapshot for other transactions, if there is one.
    #[must_use]
    pub fn export_snapshot(&self) -> Option<String> {
        self.snapshot().map(|snapshot| snapshot.export())
    }

    /// Makes the transaction read an exported snapshot. It must not have run a statement yet.
    ///
    /// # Errors
    /// 42704 unless an open transaction has exported the identifier.
    pub async fn import_snapshot(&self, identifier: &str) -> Result<()> {
        let importing = TransactionSnapshot::import(&self.node, identifier, self.is_serializable());
        let Some(snapshot) = importing.await.map_err(definite)? else {
            let message = format!("snapshot \"{identifier:.100}\" does not exist");
            return Err(Error::new(SqlState::UNDEFINED_OBJECT, message)
                .with_hint("The transaction that has exported it must still be open."));
        };
        self.set_snapshot(Some(snapshot));
        Ok(())
    }

    /// Whether the transaction reads one snapshot, once it has taken it.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.isolation.has_snapshot()
    }

    pub(super) fn snapshot(&self) -> Option<Arc<TransactionSnapshot>> {
        self.buffer.lock().snapshot.clone()
    }

    /// Reads committed or spilled rows with the permissions of a node handle, from the snapshot if there is one.
    pub(crate) async fn committed(
        &self,
        node: &Node,
        table: &Table,
        keys: &[Bytes],
    ) -> std::result::Result<Vec<Option<Row>>, RequestError> {
        let revision = || self.schema_of(table.id).map(|schema| schema.revision);
        let mut snapshot = None;
        if self.has_snapshot() {
            self.take_snapshot().await.map_err(|error| violation(&error, &[]))?;
            let overlay = self.overlay();
            let checked = overlay.checked_snapshot_of(table, revision());
            snapshot = checked.map_err(|error| violation(&error, &[]))?.cloned();
        }
        let node = &self.with_spills(node);
        match (snapshot, keys) {
            (_, []) => Ok(Vec::new()),
            (Some(it), keys) => Box::pin(it.get(node, table, keys, TRANSACTION_BYTES_MAX)).await,
            (None, [key]) => node.get(table, key).await.map(|row| vec![row]),
            (None, keys) => node.scans().get_latest(table, keys, TRANSACTION_BYTES_MAX).await,
        }
    }

    /// Returns a handle like `node` that sees the present spills.
    pub(crate) fn with_spills(&self, node: &Node) -> Node {
        node.scans().with_spills(self.buffer.lock().overlay.spills())
    }

    fn set_snapshot(&self, snapshot: Option<TransactionSnapshot>) {
        let buffer = &mut *self.buffer.lock();
        buffer.snapshot = snapshot.map(Arc::new);
        buffer.snapshot_spills = Arc::default();
        buffer.overlay.set_snapshot(buffer.snapshot.clone());
    }

    fn is_serializable(&self) -> bool {
        self.isolation == Isolation::Serializable
    }
}
