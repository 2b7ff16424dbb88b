//! Configures a node to run services, and opens them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Node, NodeConfig};
use breccia_types::{Actor, Column, Partition, RequestError, Table};

use crate::calls::Calls;
use crate::isolation::Enabling;
use crate::lanes::{Lanes, WriteResources};
use crate::limits::THREADS_FOR_EACH;
use crate::memory::Memories;
use crate::reads::Reads;
use crate::reduction::with_services;
use crate::registry::{AnyService, Opened, Registry};
use crate::release::{Release, Review, RowKeys};
use crate::replies::Streams;
use crate::table::{Catalog, Declared, Tables};
use crate::watches::Watches;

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
        self.registry.isolation.configure(config);
        config.services.push(Arc::new(Reads(Arc::clone(&self.registry))));
        let known = std::mem::take(&mut config.reduce.reductions);
        config.reduce.reductions = with_services(known, Arc::clone(&self.registry));
        let room = Arc::new(WriteResources::new(config.threads.saturating_mul(THREADS_FOR_EACH)));
        let registry = Arc::clone(&self.registry);
        let for_memories = Arc::clone(&self.registry);
        let for_watches = Arc::clone(&self.registry);
        let for_streams = Arc::clone(&self.registry);
        let for_enabling = Arc::clone(&self.registry);
        config.routes = std::mem::take(&mut config.routes)
            .with(move |lead| Lanes::new(lead, Arc::clone(&registry), Arc::clone(&room)))
            .with(move |_| Memories::new(Arc::clone(&for_memories)))
            .with(move |lead| Watches::new(lead, Arc::clone(&for_watches)))
            .with(move |lead| Streams::new(lead, Arc::clone(&for_streams)))
            .with(move |lead| Enabling(lead, Arc::clone(&for_enabling)));
    }

    /// Opens the services on a node that was configured with [`Services::extend`], and creates any
    /// missing tables. Retries until the cluster is available.
    ///
    /// # Errors
    /// If the release has a [`Conflict`](crate::Conflict) with the cluster's data, if a table has
    /// another owner or is of a different kind, or if there are too many tables.
    pub async fn open(&self, node: &Node) -> Result<(), RequestError> {
        crate::method_faults::register(node, &self.registry);
        for table in node.catalog().known_tables() {
            let service = node.services().service_of(&table);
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
        let isolation = &self.registry.isolation;
        let (opened, catalog) = {
            let runtime = (!self.is_empty()).then(|| isolation.shared_runtime()).transpose()?;
            let _entered = runtime.as_ref().map(tokio::runtime::Handle::enter);
            self.declare()
        };
        self.registry.isolate(node, &opened, &catalog);
        register(node, &self.registry, &catalog).await?;
        isolation.exchange_crashes(node).await;
        node.row_formats().settle();
        // The catalog is set once. It comes first, because every commit must name its indexes.
        let _ = self.registry.catalog.set(catalog);
        self.registry.set(opened);
        Ok(())
    }

    /// Runs the `open` function of each service.
    fn declare(&self) -> (BTreeMap<&'static str, Arc<dyn Opened>>, Catalog) {
        let (mut opened, mut declared) = (BTreeMap::new(), Vec::new());
        for (name, service) in &self.registry.services {
            let mut tables = Tables::of(name);
            opened.insert(*name, service.open(&mut tables));
            declared.extend(tables.into_declared());
        }
        (opened, Catalog::new(declared))
    }

    /// Describes the services for [`Calls::check_release`]. This runs the `open` function of each
    /// service, but needs no node.
    #[must_use]
    pub fn release(&self) -> Release {
        Release::new(&self.registry, &self.declare().1)
    }

    /// Returns the handle through which a node's front ends call the services.
    #[must_use]
    pub fn calls(&self, node: Node) -> Calls {
        Calls::new(node, Arc::clone(&self.registry))
    }
}

/// Checks the release, opens its tables and records it.
async fn register(node: &Node, registry: &Registry, catalog: &Catalog) -> Result<(), RequestError> {
    // A program without services runs no function, and must not wait for a majority.
    if registry.services.is_empty() {
        return Ok(());
    }
    let build_id = tokio::task::spawn_blocking(breccia_node::program::build_id);
    let build_id = build_id.await.map_err(RequestError::internal)?;
    let release = Release::new(registry, catalog);
    loop {
        let review = Review::new(node, &release, RowKeys::Shown).await?;
        review.check()?;
        for declared in catalog.tables() {
            let table = open_table(node, declared).await?;
            let described = declared.schema.describe(registry.pool(declared.service));
            let mut columns = described.columns();
            columns.extend(described.scalar_column());
            node.row_formats().set(table.id, described);
            describe(node, &table, columns, review.knows_table(&table.name)).await?;
            declared.set(Arc::clone(&table));
            declared.identify_function(build_id);
        }
        if review.record(node, catalog).await? {
            return Ok(());
        }
    }
}

/// Opens a table, and creates it if necessary.
async fn open_table(node: &Node, declared: &Declared) -> Result<Arc<Table>, RequestError> {
    let mut options = declared.options.lock().clone();
    if declared.indexed_table().is_none() {
        return node.services().service_table(declared.service, &declared.name, &options).await;
    }
    // An index from before stored schemas has the rule of other tables until it is first recorded.
    // Another node can record it at any time, which is why that rule is tried first.
    let exists = node.catalog().known_tables().iter().any(|table| table.name == declared.name);
    if exists {
        match node.services().service_table(declared.service, &declared.name, &options).await {
            Err(RequestError::InvalidArgument { .. }) => {}
            opened => return opened,
        }
    }
    options.partition = Partition::SECOND_COMPONENT;
    node.services().service_table(declared.service, &declared.name, &options).await
}

/// Registers a table's current columns with the cluster. Columns from earlier versions are kept. A
/// column may change its type only if the release `is_checked` against a stored schema.
async fn describe(
    node: &Node,
    table: &Table,
    columns: Vec<Column>,
    is_checked: bool,
) -> Result<(), RequestError> {
    let mut all = table.options.columns.clone();
    for column in columns {
        match all.iter_mut().find(|known| known.name == column.name) {
            None => all.push(column),
            Some(known) if known.column_type == column.column_type => {}
            Some(known) if is_checked => *known = column,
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
    if all != table.options.columns {
        node.catalog()
            .describe_columns(&table.name, all, table.options.key_template.clone())
            .await?;
    }
    Ok(())
}

impl std::fmt::Debug for Services {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.registry.services.keys()).finish()
    }
}
