//! Configures a node to run services, and opens them.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Node, NodeConfig};
use breccia_types::{Actor, Column, RequestError, Table};

use crate::calls::Calls;
use crate::lanes::{Lanes, WriteResources};
use crate::limits::THREADS_FOR_EACH;
use crate::memory::Memories;
use crate::reads::Reads;
use crate::reduction::with_services;
use crate::registry::{AnyService, Registry};
use crate::replies::{self, Streams};
use crate::table::Tables;

/// The interval between attempts to open the services.
const TRIED_EVERY: Duration = Duration::from_secs(1);

/// The services of a node. All nodes of a cluster must have the same services, but each node needs
/// its own instance of this type.
#[derive(Clone, Default)]
pub struct Services {
    registry: Arc<Registry>,
}

impl Services {
    /// Creates a set of services. If two have the same name, the later one is used.
    #[must_use]
    pub fn new(services: impl IntoIterator<Item = Arc<dyn AnyService>>) -> Self {
        Self { registry: Arc::new(Registry::new(services)) }
    }

    /// Whether the set has no services.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.registry.services.is_empty()
    }

    /// Adds everything that the services need to a node's configuration.
    pub fn extend(&self, config: &mut NodeConfig) {
        if self.is_empty() {
            return;
        }
        config.services.push(Arc::new(Reads(Arc::clone(&self.registry))));
        let known = std::mem::take(&mut config.reduce.reductions);
        config.reduce.reductions = with_services(known, Arc::clone(&self.registry));
        let room = Arc::new(WriteResources::new(config.threads.saturating_mul(THREADS_FOR_EACH)));
        let registry = Arc::clone(&self.registry);
        let for_memories = Arc::clone(&self.registry);
        let (for_streams, streams) = (Arc::clone(&self.registry), replies::slots());
        config.routes = std::mem::take(&mut config.routes)
            .with(move |lead| Lanes::new(lead, Arc::clone(&registry), Arc::clone(&room)))
            .with(move |_| Memories::new(Arc::clone(&for_memories)))
            .with(move |lead| Streams::new(lead, Arc::clone(&for_streams), Arc::clone(&streams)));
    }

    /// Opens the services on a node that was configured with [`Services::extend`], and creates any
    /// missing tables. Retries until the cluster is available.
    ///
    /// # Errors
    /// If a table has another owner or is of a different kind, or if there are too many tables.
    pub async fn open(&self, node: &Node) -> Result<(), RequestError> {
        for table in node.known_tables() {
            let service = node.service_of(&table);
            if service.is_some_and(|name| self.registry.services.contains_key(name.as_str())) {
                node.row_formats().expect(table.id);
            }
        }
        let mut is_told = false;
        loop {
            match self.try_open(node).await {
                Err(error) if error.actor() != Actor::Fix => {
                    if !std::mem::replace(&mut is_told, true) {
                        tracing::warn!(%error, "the services are waiting for the cluster");
                    }
                    tokio::time::sleep(TRIED_EVERY).await;
                }
                ended => return ended,
            }
        }
    }

    async fn try_open(&self, node: &Node) -> Result<(), RequestError> {
        let mut opened = std::collections::BTreeMap::new();
        for (name, service) in &self.registry.services {
            let mut tables = Tables::default();
            opened.insert(*name, service.open(&mut tables));
            for declared in tables.into_declared() {
                let options = declared.options.lock().clone();
                let table = node.service_table(name, &declared.name, &options).await?;
                let described = declared.schema.describe(self.registry.pool(name));
                let columns = described.columns();
                node.row_formats().set(table.id, described);
                describe(node, &table, columns).await?;
                declared.set(table);
            }
        }
        node.row_formats().settle();
        self.registry.set(opened);
        Ok(())
    }

    /// Returns the handle through which a node's front ends call the services.
    #[must_use]
    pub fn calls(&self, node: Node) -> Calls {
        Calls::new(node, Arc::clone(&self.registry))
    }
}

/// Registers a table's current columns with the cluster. Columns from earlier versions are kept.
async fn describe(node: &Node, table: &Table, columns: Vec<Column>) -> Result<(), RequestError> {
    let mut all = table.options.columns.clone();
    for column in columns {
        match all.iter().find(|known| known.name == column.name) {
            None => all.push(column),
            Some(known) if known.column_type == column.column_type => {}
            Some(known) => {
                let shown = |column: &Column| format!("{:?}", column.column_type).to_lowercase();
                let (was, is, table) = (shown(known), shown(&column), &table.name);
                let reason = format!(
                    "the field {:?} of table {table:?} changed type from {was} to {is}: give the \
                     new field a different name and number",
                    column.name
                );
                return Err(RequestError::InvalidArgument { argument: "table", reason });
            }
        }
    }
    if all.len() > table.options.columns.len() {
        node.describe_columns(&table.name, all, table.options.key_template.clone()).await?;
    }
    Ok(())
}

impl std::fmt::Debug for Services {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.registry.services.keys()).finish()
    }
}
