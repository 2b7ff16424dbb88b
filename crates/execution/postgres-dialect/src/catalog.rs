//! The tables that a user can see, and the system tables and functions that describe them.

mod cache;
mod constraint;
mod contents;
mod definitions;
mod names;
mod oids;
mod procedure;
mod relation;
mod role;
pub(crate) mod routines;
mod rows;
mod scope;
mod sequence;
mod session;
mod system_table;
#[cfg(test)]
pub(crate) mod tests;
mod types;
mod user_table;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_types::table::STAGED_SUFFIX;

pub(crate) use names::relation as relation_named;
pub(crate) use relation::IndexKind;
pub use relation::{IndexRelation, Relation, Schema};
pub use rows::SystemRow;
pub use scope::Scope;
pub use sequence::Sequence;
pub(crate) use sequence::identity_max;
pub use session::{CursorEntry, PreparedEntry, Right, Session, SettingEntry};
pub use system_table::SystemTable;
pub use user_table::{TableColumn, TableIndex, UserTable};

/// An immutable view of the tables that a user may read.
///
/// A catalog holds nothing else about the user, so users with equal permissions can share one.
#[derive(Default)]
pub struct Catalog {
    tables: Vec<Arc<UserTable>>,
    by_name: HashMap<String, Entry>,
    by_oid: BTreeMap<u32, Entry>,
    /// The indexes and sequences that have the same preferred name, by that name.
    namesakes: BTreeMap<String, Vec<Namesake>>,
    rows: cache::Cache,
    unlisted: Unlisted,
}

/// The objects that a query can name, but that the system tables omit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Unlisted {
    /// The previous copies of tables, with names such as `t:previous`.
    pub previous_copies: Vec<Arc<UserTable>>,
    /// The names of the reduce functions that are deployed.
    pub aggregates: Vec<String>,
}

/// An index or a sequence whose preferred name is also that of another.
struct Namesake {
    table: String,
    /// A name that finds only this one.
    distinct_name: String,
}

#[derive(Clone)]
enum Entry {
    Table(Arc<UserTable>),
    Index(Arc<IndexRelation>),
    Sequence(Arc<Sequence>),
}

impl Entry {
    fn relation(&self) -> Relation<'_> {
        match self {
            Self::Table(table) => Relation::Table(table),
            Self::Index(index) => Relation::Index(index),
            Self::Sequence(sequence) => Relation::Sequence(sequence),
        }
    }
}

impl Catalog {
    /// Creates a catalog of `tables`, whose names and ids must be distinct.
    #[must_use]
    pub fn new(mut tables: Vec<Arc<UserTable>>) -> Self {
        tables.sort_by_key(|table| table.id);
        let mut catalog = Self::default();
        for table in &tables {
            catalog.insert(Entry::Table(Arc::clone(table)));
        }
        // All relations share one namespace. Tables keep their names, and staged copies come last.
        let mut owners = tables.clone();
        owners.sort_by_key(|table| table.name.ends_with(STAGED_SUFFIX));
        for mut index in owners.iter().flat_map(IndexRelation::all_of) {
            index.name = catalog.assign_name(index.name, index.oid, &index.table);
            catalog.insert(Entry::Index(Arc::new(index)));
        }
        for mut sequence in owners.iter().flat_map(Sequence::all_of) {
            sequence.name = catalog.assign_name(sequence.name, sequence.oid, &sequence.table);
            catalog.insert(Entry::Sequence(Arc::new(sequence)));
        }
        catalog.tables = tables;
        catalog
    }

    /// Adds the objects that only queries can name.
    #[must_use]
    pub fn with_unlisted(self, unlisted: Unlisted) -> Self {
        Self { unlisted, ..self }
    }

    /// Returns the objects that only queries can name.
    #[must_use]
    pub fn unlisted(&self) -> &Unlisted {
        &self.unlisted
    }

    pub(crate) fn previous_copy(&self, name: &str) -> Option<&Arc<UserTable>> {
        self.unlisted.previous_copies.iter().find(|copy| copy.name == name)
    }

    fn unused_name(&self, preferred: &str, oid: u32) -> String {
        let mut name = preferred.to_owned();
        while self.by_name.contains_key(&name) {
            name = format!("{name}_{oid}");
        }
        name
    }

    /// Returns the name for an index or a sequence of `table`. If another one holds the preferred
    /// name, both become namesakes, and the holder can be found with a suffix too.
    fn assign_name(&mut self, preferred: String, oid: u32, table: &UserTable) -> String {
        // A staged copy keeps a unique index that its table drops or renames, and no statement can
        // change the copy. It therefore holds only names that are derived from its own.
        if table.name.ends_with(STAGED_SUFFIX) && !preferred.starts_with(&table.name) {
            return self.unused_name(&format!("{preferred}_{oid}"), oid);
        }
        let Some(holder) = self.by_name.get(&preferred).cloned() else { return preferred };
        let owner = match &holder {
            Entry::Table(_) => return self.unused_name(&preferred, oid),
            Entry::Index(index) => index.table.name.clone(),
            Entry::Sequence(sequence) => sequence.table.name.clone(),
        };
        let mut namesakes = self.namesakes.remove(&preferred).unwrap_or_default();
        if namesakes.is_empty() {
            let distinct_name = self.unused_name(&preferred, holder.relation().oid());
            self.by_name.insert(distinct_name.clone(), holder);
            namesakes.push(Namesake { table: owner, distinct_name });
        }
        let name = self.unused_name(&preferred, oid);
        namesakes.push(Namesake { table: table.name.clone(), distinct_name: name.clone() });
        self.namesakes.insert(preferred, namesakes);
        name
    }

    /// Fails if several relations prefer this name. Which of them holds it depends on the ids of
    /// their tables, so a publish or a `truncate` can move it to another table.
    pub(crate) fn check_unambiguous(&self, name: &str) -> Result<()> {
        let Some(namesakes) = self.namesakes.get(name) else { return Ok(()) };
        let describe =
            |it: &Namesake| format!("\"{}\" for table \"{}\"", it.distinct_name, it.table);
        let choices: Vec<_> = namesakes.iter().map(describe).collect();
        let message = format!("relation name \"{name}\" is ambiguous");
        let hint = format!("Use {}.", choices.join(", or "));
        Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message).with_hint(hint))
    }

    fn insert(&mut self, entry: Entry) {
        let relation = entry.relation();
        if relation.oid() != oids::INVALID {
            self.by_oid.insert(relation.oid(), entry.clone());
        }
        self.by_name.insert(relation.name().to_owned(), entry);
    }

    /// Returns the user tables, ordered by id.
    #[must_use]
    pub fn tables(&self) -> &[Arc<UserTable>] {
        &self.tables
    }

    /// Returns the user table with exactly this name.
    #[must_use]
    pub fn table(&self, name: &str) -> Option<&Arc<UserTable>> {
        match self.by_name.get(name)? {
            Entry::Table(table) => Some(table),
            Entry::Index(_) | Entry::Sequence(_) => None,
        }
    }

    /// Returns the relation with exactly this name in `schema`.
    ///
    /// [`Scope::find_relation`] also applies the search path.
    #[must_use]
    pub fn relation(&self, schema: Schema, name: &str) -> Option<Relation<'_>> {
        if schema == Schema::Public {
            self.by_name.get(name).map(Entry::relation)
        } else {
            SystemTable::named(schema, name).map(Relation::System)
        }
    }

    /// Returns the relation with this OID.
    #[must_use]
    pub fn relation_with_oid(&self, oid: u32) -> Option<Relation<'_>> {
        let own = self.by_oid.get(&oid).map(Entry::relation);
        own.or_else(|| SystemTable::with_oid(oid).map(Relation::System))
    }

    /// Returns the user tables with their indexes and sequences, ordered by OID.
    fn user_relations(&self) -> impl Iterator<Item = Relation<'_>> {
        self.by_oid.values().map(Entry::relation)
    }
}

impl fmt::Debug for Catalog {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Catalog").field("tables", &self.tables).finish_non_exhaustive()
    }
}
