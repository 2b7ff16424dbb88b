//! The tables that all services of a node have declared.

use std::sync::Arc;

use breccia_shard::commit;
use breccia_shard::commit::indexes::MaintainedIndex;
use breccia_types::Level;
use tokio::sync::Semaphore;

use super::Declared;
use crate::limits::INDEX_STEPS_AT_ONCE;
use crate::registry::Registry;

/// The declared tables of a node's services, including their indexes.
pub(crate) struct Catalog {
    tables: Vec<Arc<Declared>>,
    /// One permit for each step of an index's repair that may be in progress.
    pub(crate) repairs: Semaphore,
}

impl Catalog {
    pub(crate) fn new(tables: Vec<Arc<Declared>>) -> Self {
        Self { tables, repairs: Semaphore::new(INDEX_STEPS_AT_ONCE) }
    }

    /// All tables, in the order of their declaration. An index follows the table that it covers.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Declared>> {
        self.tables.iter()
    }

    pub(crate) fn table(&self, name: &str) -> Option<&Arc<Declared>> {
        self.tables().find(|table| table.name == name)
    }

    pub(crate) fn indexes(&self) -> impl Iterator<Item = &Arc<Declared>> {
        self.tables().filter(|table| table.source.is_some())
    }
}

impl Registry {
    /// The declaration of a table, once the services are open.
    pub(crate) fn table(&self, name: &str) -> Option<&Arc<Declared>> {
        self.catalog.get()?.table(name)
    }

    /// The indexes of the tables that these calls write to. The calls have maintained all of them.
    pub(crate) fn maintained_indexes(
        &self,
        level: Level,
        calls: &[commit::Call],
    ) -> Vec<MaintainedIndex> {
        let is_written = |index: &MaintainedIndex| {
            let mut writes = calls.iter().flat_map(|call| &call.writes);
            writes.any(|write| write.table().is_some_and(|table| table.id == index.of.table))
        };
        let indexes = self.catalog.get().into_iter().flat_map(Catalog::indexes);
        indexes.filter_map(|index| index.maintained(level)).filter(is_written).collect()
    }
}
