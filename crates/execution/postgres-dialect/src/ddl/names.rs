//! Finds the objects that a statement names, and generates names as PostgreSQL does.

use breccia_postgres_values::limits::NAME_BYTES_MAX;
use breccia_postgres_values::{Error, Result, SqlState, quote_identifier};
use breccia_schema::{Column, Object};
use breccia_types::sql_name::{PUBLIC, SqlName};
use breccia_types::table::check_name;

use super::{Planner, Table};
use crate::UserTable;
use crate::catalog::{EXTENSION_SCHEMA, IndexRelation, Relation, Sequence};
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::{Kind, NewName};
use crate::syntax::syntax_error;

/// The name by which a connection refers to its temporary schema.
const OWN_TEMPORARY: &str = "pg_temp";

/// An object that exists.
pub(super) enum Found<'a> {
    /// A table, a view, a type or an extension.
    Table(&'a Table),
    Index(&'a IndexRelation),
    Sequence(&'a Sequence),
    /// The stored name of a schema or a database, which need not have a marker.
    Namespace(String),
}

impl<'a> Found<'a> {
    pub(super) fn table(&self) -> Result<&'a Table> {
        if let Self::Table(table) = self { Ok(table) } else { Err(self.is_not(Kind::Table)) }
    }

    pub(super) fn sequence(&self) -> Result<&'a Sequence> {
        if let Self::Sequence(it) = self { Ok(it) } else { Err(self.is_not(Kind::Sequence)) }
    }

    pub(super) fn stored_name(&self) -> String {
        match self {
            Self::Table(table) => table.name.clone(),
            Self::Index(it) => it.table.sql_name().sibling(&Relation::Index(it).name()),
            Self::Sequence(it) => it.table.sql_name().sibling(&Relation::Sequence(it).name()),
            Self::Namespace(stored) => stored.clone(),
        }
    }

    fn kind(&self) -> Kind {
        match self {
            Self::Table(table) => kind_of(table),
            Self::Index(_) => Kind::Index,
            Self::Sequence(_) => Kind::Sequence,
            Self::Namespace(_) => Kind::Schema,
        }
    }

    fn is_not(&self, kind: Kind) -> Error {
        let stored = self.stored_name();
        let article = if kind == Kind::Index { "an" } else { "a" };
        let message = format!("\"{}\" is not {article} {}", SqlName::of(&stored).name, kind.noun());
        Error::new(SqlState::WRONG_OBJECT_TYPE, message)
    }
}

impl<'a> Planner<'a> {
    /// Finds an object of exactly this kind. A domain also counts as a type.
    pub(super) fn find(&self, kind: Kind, name: &Name) -> Result<Found<'a>> {
        let Self { scope, .. } = self;
        let missing =
            |state| Error::new(state, format!("{} \"{name}\" does not exist", kind.noun()));
        let found = match kind {
            Kind::Schema | Kind::Database | Kind::Extension if !name.qualifiers.is_empty() => {
                return Err(syntax_error("a name has too many parts"));
            }
            Kind::Schema => return self.namespace(&name.last).map(Found::Namespace),
            Kind::Database => {
                let stored = database_marker(&name.last);
                let exists = scope.catalog.has_database(&SqlName::of(&stored).database);
                let found = exists.then_some(Found::Namespace(stored));
                return found.ok_or_else(|| missing(SqlState::INVALID_CATALOG_NAME));
            }
            Kind::Extension => {
                scope.catalog.table(&scope.stored_name(EXTENSION_SCHEMA, &name.last))
            }
            Kind::Type | Kind::Domain => scope.find_type(self.schema(name)?, &name.last),
            _ => {
                let found = self.any_relation(name, kind)?;
                return if found.kind() == kind { Ok(found) } else { Err(found.is_not(kind)) };
            }
        };
        let found = Found::Table(found.ok_or_else(|| missing(SqlState::UNDEFINED_OBJECT))?);
        if kind == Kind::Type || found.kind() == kind { Ok(found) } else { Err(found.is_not(kind)) }
    }

    /// Finds a relation of a user. `kind` only forms the error.
    pub(super) fn any_relation(&self, name: &Name, kind: Kind) -> Result<Found<'a>> {
        let state = if kind == Kind::Index {
            SqlState::UNDEFINED_OBJECT
        } else {
            SqlState::UNDEFINED_TABLE
        };
        let found = match self.relation(name, kind.noun(), state)? {
            Relation::Table(table) => Found::Table(table),
            Relation::Index(index) => Found::Index(index),
            Relation::Sequence(sequence) => Found::Sequence(sequence),
            Relation::System(table) => {
                let message = format!("the system table \"{}\" cannot be changed", table.name);
                return Err(Error::new(SqlState::INSUFFICIENT_PRIVILEGE, message));
            }
        };
        self.scope
            .catalog
            .check_unambiguous(&SqlName::of(&found.stored_name()).sibling(&name.last))?;
        Ok(found)
    }

    /// Finds a table or a view.
    pub(super) fn table(&self, name: &Name) -> Result<&'a Table> {
        self.relation(name, "relation", SqlState::UNDEFINED_TABLE)?;
        self.any_relation(name, Kind::Table)?.table()
    }

    /// `kind` and `missing` form the error if the relation does not exist.
    pub(super) fn relation(
        &self,
        name: &Name,
        kind: &str,
        missing: SqlState,
    ) -> Result<Relation<'a>> {
        let found = self.scope.find_relation(self.schema(name)?, &name.last);
        found.ok_or_else(|| Error::new(missing, format!("{kind} \"{name}\" does not exist")))
    }

    /// Returns the stored name of a schema in which users have objects.
    pub(super) fn namespace(&self, schema: &str) -> Result<String> {
        if schema == OWN_TEMPORARY {
            let own = self.scope.session.temporary_schema();
            let unsupported = || Error::unsupported("a temporary object through this interface");
            return Ok(self.scope.stored_name(own.ok_or_else(unsupported)?, ""));
        }
        self.check_schema(schema)?;
        if is_reserved(schema) && self.scope.session.temporary_schema() != Some(schema) {
            let message = format!("permission denied for schema {schema}");
            return Err(Error::new(SqlState::INSUFFICIENT_PRIVILEGE, message));
        }
        Ok(self.scope.stored_name(schema, ""))
    }

    /// Returns the stored name that a new object would get.
    pub(super) fn placement(&self, name: &Name, is_temporary: bool) -> Result<String> {
        let schema = match self.schema(name)? {
            Some(schema) => schema.to_owned(),
            None if is_temporary => OWN_TEMPORARY.to_owned(),
            None => self.scope.creation_schema().ok_or_else(|| {
                let message = "no schema has been selected to create in";
                Error::new(SqlState::INVALID_SCHEMA_NAME, message)
            })?,
        };
        let stored = SqlName::of(&self.namespace(&schema)?).sibling(&name.last);
        if is_temporary && !is_temporary_name(&stored) {
            let message = "cannot create temporary relation in non-temporary schema";
            return Err(Error::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        check_storable(&stored).map(|()| stored)
    }

    /// Returns the stored name of a new relation, or `None` if the statement skips it.
    pub(super) fn new_name(&mut self, new: &NewName) -> Result<Option<String>> {
        let stored = self.placement(&new.name, new.is_temporary)?;
        if self.is_taken(&stored) {
            return self.skip(duplicate_relation(&new.name.last), new.if_not_exists).map(|()| None);
        }
        Ok(Some(stored))
    }

    fn schema<'n>(&self, name: &'n Name) -> Result<Option<&'n str>> {
        match name.qualifiers.as_slice() {
            [] => Ok(None),
            [database, _] if database != self.scope.session.database() => {
                Err(Error::unsupported("a reference to another database"))
            }
            [schema] | [_, schema] => self.check_schema(schema).map(|()| Some(schema.as_str())),
            _ => Err(syntax_error("a name has too many parts")),
        }
    }

    fn check_schema(&self, schema: &str) -> Result<()> {
        self.scope.check_not_foreign(schema)?;
        if schema == OWN_TEMPORARY || self.scope.has_schema(schema) {
            return Ok(());
        }
        let message = format!("schema \"{schema}\" does not exist");
        Err(Error::new(SqlState::INVALID_SCHEMA_NAME, message))
    }

    /// Whether any object has this stored name.
    pub(super) fn is_taken(&self, stored: &str) -> bool {
        let catalog = self.scope.catalog;
        catalog.table(stored).is_some() || catalog.stored_relation(stored).is_some()
    }
}

pub(super) fn kind_of(table: &UserTable) -> Kind {
    match table.object() {
        None => Kind::Table,
        Some(Object::View(_)) => Kind::View,
        Some(Object::MaterializedView(_)) => Kind::MaterializedView,
        Some(Object::Sequence(_)) => Kind::Sequence,
        Some(Object::Enum(_)) => Kind::Type,
        Some(Object::Domain) => Kind::Domain,
        Some(Object::Extension) => Kind::Extension,
        Some(Object::Namespace) => Kind::Schema,
    }
}

/// Names an object in a message, as in `view app.totals`.
pub(super) fn describe(table: &UserTable) -> String {
    let name = table.sql_name();
    let shown = if name.name.is_empty() {
        name.schema.into_owned()
    } else if name.schema == PUBLIC {
        quote_identifier(&name.name).into_owned()
    } else {
        qualified(&table.name)
    };
    format!("{} {shown}", kind_of(table).noun())
}

/// Returns a stored name in SQL, with its schema.
pub(super) fn qualified(stored: &str) -> String {
    let name = SqlName::of(stored);
    format!("{}.{}", quote_identifier(&name.schema), quote_identifier(&name.name))
}

pub(super) fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// `postgres` is another name of the default database.
pub(super) fn database_marker(name: &str) -> String {
    let name = if name == "postgres" { breccia_types::sql_name::DEFAULT_DATABASE } else { name };
    SqlName::new(name, "", "").stored()
}

pub(super) fn is_reserved(schema: &str) -> bool {
    schema.starts_with("pg_") || schema == "information_schema"
}

pub(super) fn is_temporary_name(stored: &str) -> bool {
    SqlName::of(stored).temporary_owner().is_some()
}

pub(super) fn check_storable(stored: &str) -> Result<()> {
    check_name(stored)
        .map_err(|error| Error::new(SqlState::FEATURE_NOT_SUPPORTED, error.to_string()))
}

/// Returns the name of the sequence of an identity column.
pub(super) fn sequence_of(table: &str, column: &Column) -> String {
    column.sequence.clone().unwrap_or_else(|| object_name(table, &column.name, "seq"))
}

pub(super) fn duplicate_relation(name: &str) -> Error {
    Error::new(SqlState::DUPLICATE_TABLE, format!("relation \"{name}\" already exists"))
}

/// Returns an [`object_name`], with a number after the label if that is needed to make it unique.
pub(super) fn unused_name(
    table: &str,
    columns: &str,
    label: &str,
    is_taken: &dyn Fn(&str) -> bool,
) -> String {
    let mut name = object_name(table, columns, label);
    let mut number = 0_usize;
    while is_taken(&name) {
        number += 1;
        name = object_name(table, columns, &format!("{label}{number}"));
    }
    name
}

/// A schema stores no name for `not null`, so the name follows that of the column.
pub(crate) fn not_null_name(table: &str, column: &str) -> String {
    object_name(table, column, "not_null")
}

/// Joins the parts of a generated name. The longer of the first two is shortened until the name fits.
pub(crate) fn object_name(table: &str, columns: &str, label: &str) -> String {
    let separator = if columns.is_empty() { "" } else { "_" };
    let room = NAME_BYTES_MAX.saturating_sub(separator.len() + 1 + label.len());
    let table_bytes = table.len().min(room - columns.len().min(room / 2));
    let table = table.split_at(table.floor_char_boundary(table_bytes)).0;
    let columns = columns.split_at(columns.floor_char_boundary(room - table_bytes)).0;
    format!("{table}{separator}{columns}_{label}")
}
