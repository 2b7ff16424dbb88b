//! The catalog, the session and the context in which one statement runs.

use std::sync::Arc;

use breccia_postgres_values::{Call, Context, Result, Routine, Type, Value};

use super::{
    Catalog, Relation, Schema, Session, SystemRow, SystemTable, contents, names, routines,
};
use crate::evaluate::Environment;

/// Everything that a statement can read on the node that receives it.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    /// The tables that the user may read.
    pub catalog: &'a Catalog,
    /// The connection.
    pub session: &'a dyn Session,
    /// The time zone and the statement's times.
    pub context: &'a Context,
}

impl<'a> Scope<'a> {
    /// Returns the relation with this name in `schema`, or else the first on the search path.
    #[must_use]
    pub fn find_relation(&self, schema: Option<&str>, name: &str) -> Option<Relation<'a>> {
        match schema {
            Some(schema) => self.catalog.relation(Schema::named(schema)?, name),
            None => self.search_path().iter().find_map(|&path| self.catalog.relation(path, name)),
        }
    }

    /// Returns the schemas in which names are looked up. They always include `pg_catalog`.
    #[must_use]
    pub fn search_path(&self) -> Vec<Schema> {
        let mut path = self.explicit_search_path();
        if !path.contains(&Schema::Catalog) {
            path.insert(0, Schema::Catalog);
        }
        path
    }

    /// Returns the existing schemas that the setting `search_path` names.
    pub(crate) fn explicit_search_path(&self) -> Vec<Schema> {
        let setting = self.session.setting("search_path");
        let Some(setting) = setting.filter(|setting| setting != r#""$user", public"#) else {
            return vec![Schema::Public];
        };
        let mut path = Vec::new();
        for name in names::split(&setting, ',').unwrap_or_default() {
            path.extend(Schema::named(&name).filter(|schema| !path.contains(schema)));
        }
        path
    }

    /// Returns whether the relation's name finds it without a schema.
    pub(super) fn is_visible(&self, relation: Relation<'_>) -> bool {
        self.find_relation(None, relation.name()).is_some_and(|found| found.oid() == relation.oid())
    }

    /// Returns the rows of a system table. Each `SystemRow` is an `Arc<[Value]>`.
    ///
    /// # Errors
    /// The table would be too large.
    pub fn rows(&self, table: &SystemTable) -> Result<Arc<[SystemRow]>> {
        contents::rows(self, table)
    }

    /// Returns the rows in which the column at position `column` equals `value`, through an index.
    ///
    /// `value` must have the column's type, except that integers, OIDs and `reg` types are
    /// interchangeable, as are `text`, `varchar`, `name` and `"char"`. Null equals nothing.
    ///
    /// # Errors
    /// The table would be too large.
    pub fn rows_where(
        &self,
        table: &SystemTable,
        column: usize,
        value: &Value,
    ) -> Result<Arc<[SystemRow]>> {
        contents::rows_where(self, table, column, value)
    }
}

impl Environment for Scope<'_> {
    fn context(&self) -> &Context {
        self.context
    }

    fn call(&self, routine: &Routine, call: &Call<'_>) -> Result<Value> {
        routines::call(self, routine, call)
    }

    fn cast_object(&self, value: Value, from: Type, to: Type) -> Result<Value> {
        names::cast(self, &value, from, to)
    }
}
