//! The tables that a user can see, and the system tables and functions that describe them.

mod acl;
mod cache;
mod constraint;
mod contents;
mod definitions;
mod extension;
mod index;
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
mod shown;
mod system_table;
#[cfg(test)]
pub(crate) mod tests;
mod types;
mod user_table;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_schema::Object;
use breccia_types::sql_name::{DEFAULT_DATABASE, PUBLIC, SqlName};
use breccia_types::table::STAGED_SUFFIX;

pub(crate) use extension::is_of_extension;
pub(crate) use index::IndexKind;
pub use index::IndexRelation;
pub use relation::{Relation, Schema};
pub use rows::SystemRow;
pub use scope::Scope;
pub use sequence::Sequence;
pub(crate) use sequence::identity_max;
pub use session::*;
pub use system_table::SystemTable;
pub use user_table::{TableColumn, TableIndex, UserTable};

/// The schema in which the catalog shows the tables of Redis and of services.
pub const INTERNAL_SCHEMA: &str = "pg_breccia";
/// The schema in which the extensions of a database are stored. The catalog does not show it.
pub const EXTENSION_SCHEMA: &str = "pg_extension";

/// An immutable view of the tables and other objects that a user may read, in all databases.
///
/// A catalog holds nothing else about the user, so users with equal permissions can share one.
#[derive(Default)]
pub struct Catalog {
    tables: Vec<Arc<UserTable>>,
    /// By stored names.
    by_name: HashMap<String, Entry>,
    by_oid: BTreeMap<u32, Entry>,
    /// The indexes and sequences that have the same preferred name, by its stored form.
    namesakes: BTreeMap<String, Vec<Namesake>>,
    /// The OIDs of the users' schemas, by the names of databases and of schemas.
    databases: BTreeMap<String, BTreeMap<String, u32>>,
    /// The stored names of the schemas that contain anything.
    occupied: HashSet<String>,
    /// The enums and the domains, by their OIDs in `pg_type`.
    types: BTreeMap<u32, Arc<UserTable>>,
    /// The tables of foreign keys, by the ids of the keys.
    parents: HashMap<u64, Arc<UserTable>>,
    children: HashMap<u64, Arc<UserTable>>,
    complete: Option<Arc<Catalog>>,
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
    fn relation(&self) -> Option<Relation<'_>> {
        match self {
            Self::Table(table) => table.is_relation().then_some(Relation::Table(table)),
            Self::Index(index) => Some(Relation::Index(index)),
            Self::Sequence(sequence) => Some(Relation::Sequence(sequence)),
        }
    }
}

impl Catalog {
    /// Creates a catalog of `tables`, whose names and ids must be distinct.
    #[must_use]
    pub fn new(mut tables: Vec<Arc<UserTable>>) -> Self {
        tables.sort_by_key(|table| table.id);
        let mut catalog = Self::default();
        tables.iter().for_each(|table| catalog.add_table(table));
        // The relations of a schema share one namespace. Tables keep their names, and staged copies
        // come last.
        let mut owners = tables.clone();
        owners.retain(|table| table.is_relation());
        owners.sort_by_key(|table| table.name.ends_with(STAGED_SUFFIX));
        for mut index in owners.iter().flat_map(IndexRelation::all_of) {
            index.name = catalog.assign_name(index.name, index.oid, &index.table);
            let stored = index.table.sql_name().sibling(&index.name);
            catalog.insert(stored, Entry::Index(Arc::new(index)));
        }
        for mut sequence in owners.iter().flat_map(Sequence::all_of) {
            sequence.name = catalog.assign_name(sequence.name, sequence.oid, &sequence.table);
            let stored = sequence.table.sql_name().sibling(&sequence.name);
            catalog.insert(stored, Entry::Sequence(Arc::new(sequence)));
        }
        catalog.tables = tables;
        catalog
    }

    fn add_table(&mut self, table: &Arc<UserTable>) {
        let name = table.sql_name();
        let schemas = self.databases.entry(name.database.to_string()).or_default();
        if ![PUBLIC, EXTENSION_SCHEMA, ""].contains(&&*name.schema) {
            let oid = schemas.entry(name.schema.to_string());
            let oid = oid.or_insert_with(|| oids::of_name(&name.schema));
            if name.name.is_empty() {
                *oid = table.oid();
            }
        }
        self.occupied.extend((!name.name.is_empty()).then(|| name.sibling("")));
        self.types.extend(table.type_oid().map(|oid| (oid, Arc::clone(table))));
        if let Some(schema) = table.schema.as_ref().filter(|_| !table.name.ends_with(STAGED_SUFFIX))
        {
            self.parents.extend(schema.referrers.iter().map(|it| (it.id, Arc::clone(table))));
            self.children.extend(schema.foreign_keys.iter().map(|it| (it.id, Arc::clone(table))));
        }
        let is_sequence = matches!(table.object(), Some(Object::Sequence(_)));
        let entry = match is_sequence.then(|| Sequence::all_of(table).pop()).flatten() {
            Some(sequence) => Entry::Sequence(Arc::new(sequence)),
            None => Entry::Table(Arc::clone(table)),
        };
        self.insert(table.name.clone(), entry);
    }

    /// Links the catalog of a user to the one that has the tables of all users.
    #[must_use]
    pub fn with_complete(self, complete: Arc<Self>) -> Self {
        Self { complete: Some(complete), ..self }
    }

    /// Returns the catalog that also has the tables that the user may not see.
    #[must_use]
    pub fn complete(&self) -> &Self {
        self.complete.as_deref().unwrap_or(self)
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

    fn unused_name(&self, preferred: &str, oid: u32, table: &UserTable) -> String {
        let mut name = preferred.to_owned();
        while self.by_name.contains_key(&table.sql_name().sibling(&name)) {
            name = format!("{name}_{oid}");
        }
        name
    }

    /// Returns the name for an index or a sequence of `table`. If another one holds the preferred
    /// name, both become namesakes, and the holder can be found with a suffix too.
    fn assign_name(&mut self, preferred: String, oid: u32, table: &UserTable) -> String {
        // A staged copy keeps a unique index that its table drops or renames, and no statement can
        // change the copy. It therefore holds only names that are derived from its own.
        if table.name.ends_with(STAGED_SUFFIX) && !preferred.starts_with(&*table.bare_name()) {
            return self.unused_name(&format!("{preferred}_{oid}"), oid, table);
        }
        let stored = table.sql_name().sibling(&preferred);
        let Some(holder) = self.by_name.get(&stored).cloned() else { return preferred };
        let (owner, holder_oid) = match &holder {
            Entry::Index(index) => (index.table.bare_name().into_owned(), index.oid),
            Entry::Sequence(it) if !it.is_standalone() => (it.table.bare_name().into(), it.oid),
            _ => return self.unused_name(&preferred, oid, table),
        };
        let mut namesakes = self.namesakes.remove(&stored).unwrap_or_default();
        if namesakes.is_empty() {
            let distinct_name = self.unused_name(&preferred, holder_oid, table);
            self.by_name.insert(table.sql_name().sibling(&distinct_name), holder);
            namesakes.push(Namesake { table: owner, distinct_name });
        }
        let name = self.unused_name(&preferred, oid, table);
        namesakes.push(Namesake { table: table.bare_name().into(), distinct_name: name.clone() });
        self.namesakes.insert(stored, namesakes);
        name
    }

    /// Fails if several relations prefer this stored name. Which of them holds it depends on the
    /// ids of their tables, so a publish or a `truncate` can move it to another table.
    pub(crate) fn check_unambiguous(&self, stored: &str) -> Result<()> {
        let Some(namesakes) = self.namesakes.get(stored) else { return Ok(()) };
        let describe =
            |it: &Namesake| format!("\"{}\" for table \"{}\"", it.distinct_name, it.table);
        let choices: Vec<_> = namesakes.iter().map(describe).collect();
        let message = format!("relation name \"{}\" is ambiguous", SqlName::of(stored).name);
        let hint = format!("Use {}.", choices.join(", or "));
        Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message).with_hint(hint))
    }

    fn insert(&mut self, stored: String, entry: Entry) {
        if let Some(oid) = entry.relation().map(Relation::oid).filter(|oid| *oid != oids::INVALID) {
            self.by_oid.insert(oid, entry.clone());
        }
        self.by_name.insert(stored, entry);
    }

    /// Returns the tables and the other objects of all databases, ordered by id.
    #[must_use]
    pub fn tables(&self) -> &[Arc<UserTable>] {
        &self.tables
    }

    /// Returns the table or the other object with this stored name.
    #[must_use]
    pub fn table(&self, stored: &str) -> Option<&Arc<UserTable>> {
        match self.by_name.get(stored)? {
            Entry::Table(table) => Some(table),
            Entry::Sequence(sequence) if sequence.is_standalone() => Some(&sequence.table),
            Entry::Index(_) | Entry::Sequence(_) => None,
        }
    }

    /// Returns the relation with this stored name. An index or the sequence of a column is a
    /// [sibling](SqlName::sibling) of its table.
    #[must_use]
    pub fn stored_relation(&self, stored: &str) -> Option<Relation<'_>> {
        self.by_name.get(stored)?.relation()
    }

    /// Returns whether the database with this stored name exists.
    #[must_use]
    pub fn has_database(&self, name: &str) -> bool {
        name == DEFAULT_DATABASE || self.databases.contains_key(name)
    }

    /// Returns whether a database has this schema. PostgreSQL's own schemas do not count.
    #[must_use]
    pub fn has_schema(&self, database: &str, name: &str) -> bool {
        if name == PUBLIC {
            return self.has_database(database);
        }
        self.databases.get(database).is_some_and(|schemas| schemas.contains_key(name))
    }

    /// Returns whether a schema contains anything.
    #[must_use]
    pub fn has_relations_in(&self, database: &str, schema: &str) -> bool {
        self.occupied.contains(&SqlName::new(database, schema, "").stored())
    }

    /// Returns the enum, or the array of one, that has this OID.
    #[must_use]
    pub fn enumeration(&self, oid: u32) -> Option<Type> {
        let Some(Object::Enum(ty)) = self.types.get(&(oid & !1))?.object() else { return None };
        Some(if oid == ty.oid() { *ty } else { ty.array() })
    }

    /// Returns the parent of the foreign key with this id, even if the user may not see it.
    #[must_use]
    pub fn referenced_by(&self, key_id: u64) -> Option<&Arc<UserTable>> {
        self.complete().parents.get(&key_id)
    }

    /// Returns the child of the foreign key with this id, even if the user may not see it.
    #[must_use]
    pub fn referrers_of(&self, key_id: u64) -> Option<&Arc<UserTable>> {
        self.complete().children.get(&key_id)
    }
}

impl fmt::Debug for Catalog {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Catalog").field("tables", &self.tables).finish_non_exhaustive()
    }
}
