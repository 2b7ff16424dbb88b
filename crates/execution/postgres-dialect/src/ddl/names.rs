//! Finds the relations that a statement names, and generates names as PostgreSQL does.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_postgres_values::limits::NAME_BYTES_MAX;
use breccia_postgres_values::{Error, Result, SqlState};

use super::Planner;
use crate::UserTable;
use crate::catalog::Relation;
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::Target;
use crate::syntax::syntax_error;

impl<'a> Planner<'a> {
    pub(super) fn table_names(&mut self, names: &[Name], if_exists: bool) -> Result<Vec<String>> {
        let mut found = BTreeSet::new();
        for name in names {
            found.extend(self.table(name, if_exists)?.map(|table| table.name.clone()));
        }
        Ok(found.into_iter().collect())
    }

    pub(super) fn table(
        &mut self,
        name: &Name,
        if_exists: bool,
    ) -> Result<Option<&'a Arc<UserTable>>> {
        match self.relation(name, "table", SqlState::UNDEFINED_TABLE) {
            Ok(relation) => user_table(relation).map(Some),
            Err(error) => self.skip(error, if_exists).map(|()| None),
        }
    }

    pub(super) fn target(&self, target: &Target) -> Result<Relation<'a>> {
        let relation = self.relation(&target.table, "relation", SqlState::UNDEFINED_TABLE)?;
        for column in &target.columns {
            relation.require_column(column)?;
        }
        Ok(relation)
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

    /// Checks that a new relation with this name would be in `public`.
    pub(super) fn check_placement(&self, name: &Name) -> Result<()> {
        match self.schema(name)?.or(self.scope.creation_schema().as_deref()) {
            Some("public") => Ok(()),
            Some(schema) => {
                let message = format!("permission denied for schema {schema}");
                Err(Error::new(SqlState::INSUFFICIENT_PRIVILEGE, message))
            }
            None => Err(Error::new(
                SqlState::INVALID_SCHEMA_NAME,
                "search_path names no existing schema",
            )),
        }
    }

    fn schema<'n>(&self, name: &'n Name) -> Result<Option<&'n str>> {
        match name.qualifiers.as_slice() {
            [] => Ok(None),
            [database, _] if database != self.scope.session.database() => {
                Err(Error::unsupported("a reference to another database"))
            }
            [schema] if schema == "pg_temp" => Err(Error::unsupported("a temporary table")),
            [schema] | [_, schema] => {
                self.scope.has_schema(schema).then_some(Some(schema.as_str())).ok_or_else(|| {
                    let message = format!("schema \"{schema}\" does not exist");
                    Error::new(SqlState::INVALID_SCHEMA_NAME, message)
                })
            }
            _ => Err(syntax_error("a name has too many parts")),
        }
    }

    pub(super) fn has_relation(&self, name: &str) -> bool {
        self.scope.catalog.stored_relation(name).is_some()
    }
}

pub(super) fn user_table(relation: Relation<'_>) -> Result<&Arc<UserTable>> {
    let name = relation.name();
    match relation {
        Relation::Table(table) => Ok(table),
        Relation::System(_) => {
            let message = format!("the system table \"{name}\" cannot be changed");
            Err(Error::new(SqlState::INSUFFICIENT_PRIVILEGE, message))
        }
        _ => Err(Error::new(SqlState::WRONG_OBJECT_TYPE, format!("\"{name}\" is not a table"))),
    }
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
