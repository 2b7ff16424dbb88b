//! What a node is opened with so that it runs services.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Node, NodeConfig};
use breccia_types::{Actor, Column, RequestError, Table};

use crate::calls::Calls;
use crate::lanes::{Lanes, Room};
use crate::limits::THREADS_FOR_EACH;
use crate::memory::Memories;
use crate::reads::Reads;
use crate::reduction::with_services;
use crate::registry::{AnyService, Registry};
use crate::replies::{self, Streams};
use crate::table::Tables;

/// How often opening the services is tried.
const TRIED_EVERY: Duration = Duration::from_secs(1);

/// The services of a node. All nodes of a cluster are opened with the same; each has a set of its own.
#[derive(Clone, Default)]
pub struct Services {
    registry: Arc<Registry>,
}

impl Services {
    /// A set of services. Of two with the same name the later one counts.
    #[must_use]
    pub fn new(services: impl IntoIterator<Item = Arc<dyn AnyService>>) -> Self {
        Self { registry: Arc::new(Registry::new(services)) }
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.registry.services.is_empty()
    }

    /// Adds what is needed to what a node is opened with.
    pub fn extend(&self, config: &mut NodeConfig) {
        if self.is_empty() {
            return;
        }
        config.services.push(Arc::new(Reads(Arc::clone(&self.registry))));
        let known = std::mem::take(&mut config.reduce.reductions);
        config.reduce.reductions = with_services(known, Arc::clone(&self.registry));
        let room = Arc::new(Room::new(config.threads.saturating_mul(THREADS_FOR_EACH)));
        let registry = Arc::clone(&self.registry);
        let for_memories = Arc::clone(&self.registry);
        let (for_streams, streams) = (Arc::clone(&self.registry), replies::slots());
        config.routes = std::mem::take(&mut config.routes)
            .with(move |lead| Lanes::new(lead, Arc::clone(&registry), Arc::clone(&room)))
            .with(move |_| Memories::new(Arc::clone(&for_memories)))
            .with(move |lead| Streams::new(lead, Arc::clone(&for_streams), Arc::clone(&streams)));
    }

    /// Opens the services on a node that was opened with them: makes their tables where they are not there.
    /// Goes on until the cluster can answer.
    ///
    /// # Errors
    /// If a table is another's, or of another kind; or there are too many.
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
                        tracing::warn!(%error, "the services wait for the cluster");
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

    /// The services as the front ends of a node call them.
    #[must_use]
    pub fn calls(&self, node: Node) -> Calls {
        Calls::new(node, Arc::clone(&self.registry))
    }
}

/// Tells the cluster of the columns that a table has by now. Those of earlier versions stay.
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
                    "the field {:?} of the rows in {table:?} was {was} and is {is} now: give the new one \
                     another name and number",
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
