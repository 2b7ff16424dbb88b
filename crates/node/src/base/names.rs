//! The names that a transaction block has given to private copies, or taken from tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_meta::rules::typed::private_name;
use breccia_types::{RequestError, Table, TableId};

use super::view::ClusterView;

/// The names that mean something else in a transaction block than outside it.
#[derive(Debug, Clone, Default)]
pub struct TableNames(pub(crate) BTreeMap<String, Binding>);

#[derive(Debug, Clone, Default)]
pub(crate) struct Binding {
    /// The table that other clients see.
    pub(crate) live: Option<TableId>,
    /// The table that the block sees. It is kept for as long as this `Arc` has a clone.
    pub(crate) copy: Option<Arc<TableId>>,
    /// Whether the copy only adds rows, so that the live table must still be empty at the commit.
    pub(crate) must_be_empty: bool,
}

impl TableNames {
    /// Returns the names in alphabetical order.
    pub fn all(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Whether the block has changed the meaning of a name.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the private copies that have names.
    #[must_use]
    pub fn copies(&self) -> Vec<TableId> {
        self.all().filter_map(|name| self.copy(name)).collect()
    }

    /// Returns the private copy that has this name.
    #[must_use]
    pub fn copy(&self, name: &str) -> Option<TableId> {
        self.0.get(name)?.copy.as_deref().copied()
    }

    /// Returns the live table that loses this name at the commit.
    #[must_use]
    pub fn replaced(&self, name: &str) -> Option<TableId> {
        self.0.get(name)?.live
    }

    /// Removes and returns the names whose publication discards no rows.
    #[must_use]
    pub fn take_additions(&mut self) -> Self {
        let mut added = self.clone();
        added.0.retain(|_, binding| binding.live.is_none() || binding.must_be_empty);
        self.0.retain(|name, _| !added.contains(name));
        added
    }

    /// Returns the table with this name. A private copy is described under that name, so that
    /// permissions and errors refer to it.
    pub(crate) fn table(&self, view: &ClusterView, name: &str) -> Result<Arc<Table>, RequestError> {
        if !self.contains(name) {
            return view.table(name);
        }
        let unknown = || RequestError::UnknownTable { name: name.to_owned() };
        let id = self.copy(name).ok_or_else(unknown)?;
        let state = view.known_state()?;
        // A cursor can outlive the commit.
        let found = state.tables.get(&private_name(name, id)).or_else(|| state.tables.get(name));
        let table = found.filter(|table| table.id == id).ok_or_else(unknown)?;
        Ok(Arc::new(Table { name: name.to_owned(), ..Table::clone(table) }))
    }

    /// Returns all tables, sorted by name.
    pub(crate) fn tables(&self, view: &ClusterView) -> Vec<Arc<Table>> {
        let mut tables = view.tables();
        tables.retain(|table| !self.contains(&table.name));
        tables.extend(self.all().filter_map(|name| self.table(view, name).ok()));
        tables.sort_by(|left, right| left.name.cmp(&right.name));
        tables
    }
}
