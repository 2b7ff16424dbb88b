//! The catalog, the session and the context in which one statement runs.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_postgres_values::{Call, Context, Error, Result, Routine, SqlState, Type, Value};
use breccia_types::redis::Database;
use breccia_types::sql_name::{DEFAULT_DATABASE, PUBLIC, SqlName, TEMPORARY_PREFIX};

use super::{
    Catalog, Entry, INTERNAL_SCHEMA, Relation, Schema, Session, SystemRow, SystemTable, UserTable,
    contents, names, oids, routines,
};
use crate::evaluate::Environment;

/// The name by which a connection refers to its temporary schema.
const TEMPORARY: &str = "pg_temp";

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
        self.search(schema, |schema| self.relation_in(schema, name))
    }

    /// Returns the enum or the domain with this name in `schema`, or else the first on the search
    /// path.
    #[must_use]
    pub fn find_type(&self, schema: Option<&str>, name: &str) -> Option<&'a Arc<UserTable>> {
        self.search(schema, |schema| {
            self.catalog.table(&self.stored_name(schema, name)).filter(|it| it.type_oid().is_some())
        })
    }

    /// Returns the schema of a new object whose name has none, which may be `pg_catalog` or
    /// `pg_temp`.
    #[must_use]
    pub fn creation_schema(&self) -> Option<String> {
        let mut path = self.configured_path().into_iter();
        path.find(|name| name == TEMPORARY || self.has_schema(name)).map(Cow::into_owned)
    }

    /// Calls `find` with `schema`, or else with the schemas of the search path until it succeeds.
    pub(crate) fn search<T>(
        &self,
        schema: Option<&str>,
        find: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        match schema {
            Some(TEMPORARY) => find(self.session.temporary_schema()?),
            Some(schema) => find(schema),
            None => self.search_path().iter().find_map(|schema| find(schema)),
        }
    }

    /// Fails if `schema` is the temporary schema of another connection.
    pub(crate) fn check_not_foreign(&self, schema: &str) -> Result<()> {
        if schema.starts_with(TEMPORARY_PREFIX) && Some(schema) != self.session.temporary_schema() {
            let message = "cannot access temporary tables of other sessions";
            return Err(Error::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        Ok(())
    }

    /// Returns the stored name of an object in the connection's database.
    pub(crate) fn stored_name(&self, schema: &str, name: &str) -> String {
        let database = self.session.stored_database();
        let stored = SqlName::new(database, schema, name);
        // The names of Redis's databases have a colon, which is not escaped.
        let is_redis = Database::named(name).is_some() && stored == SqlName::of(name);
        if is_redis { name.to_owned() } else { stored.stored() }
    }

    pub(super) fn relation_in(&self, schema: &str, name: &str) -> Option<Relation<'a>> {
        if let Some(schema) = Schema::named(schema) {
            return SystemTable::named(schema, name).map(Relation::System);
        }
        if schema == INTERNAL_SCHEMA {
            return self.relation_in(PUBLIC, name).filter(|found| found.schema() == schema);
        }
        let found = self.catalog.stored_relation(&self.stored_name(schema, name));
        // PostgreSQL has this view in the schema of its extension.
        if found.is_none() && (schema, name) == (PUBLIC, "pg_stat_statements") {
            return self.relation_in(Schema::Catalog.name(), name);
        }
        found
    }

    /// Returns the relation of the connection's database that has this OID.
    #[must_use]
    pub fn relation_with_oid(&self, oid: u32) -> Option<Relation<'a>> {
        let own = self.catalog.by_oid.get(&oid).and_then(Entry::relation);
        let own = own.filter(|relation| self.has_relation(*relation));
        own.or_else(|| SystemTable::with_oid(oid).map(Relation::System))
    }

    /// Returns the users' relations in the connection's database, ordered by OID.
    pub(super) fn user_relations(&self) -> impl Iterator<Item = Relation<'a>> {
        let all = self.catalog.by_oid.values().filter_map(Entry::relation);
        all.filter(|relation| self.has_relation(*relation))
    }

    /// Returns the tables and other objects in the connection's database.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &'a Arc<UserTable>> {
        self.catalog.tables.iter().filter(|table| self.has_object(table))
    }

    fn has_relation(&self, relation: Relation<'_>) -> bool {
        relation.stored_table().is_some_and(|table| self.has_object(table))
    }

    fn has_object(&self, table: &UserTable) -> bool {
        table.sql_name().database == self.session.stored_database()
    }

    /// Returns the names and the OIDs of the schemas in the connection's database.
    pub(super) fn schemas(&self) -> impl Iterator<Item = (&'a str, u32)> {
        let own = self.catalog.databases.get(self.session.stored_database()).into_iter().flatten();
        let fixed = Schema::ALL.map(|schema| (schema.name(), schema.oid())).into_iter();
        let fixed = fixed.chain([(PUBLIC, oids::PUBLIC), (INTERNAL_SCHEMA, oids::INTERNAL_SCHEMA)]);
        fixed.chain(own.map(|(name, oid)| (name.as_str(), *oid)))
    }

    /// Returns the OID of a schema in the connection's database.
    pub(super) fn schema_oid(&self, name: &str) -> Option<u32> {
        match name {
            PUBLIC => Some(oids::PUBLIC),
            INTERNAL_SCHEMA => Some(oids::INTERNAL_SCHEMA),
            TEMPORARY => self.schema_oid(self.session.temporary_schema()?),
            _ => Schema::named(name).map(Schema::oid).or_else(|| {
                self.catalog.databases.get(self.session.stored_database())?.get(name).copied()
            }),
        }
    }

    pub(crate) fn has_schema(&self, name: &str) -> bool {
        self.schema_oid(name).is_some()
    }

    /// Returns the schemas in which names are looked up. They always include `pg_catalog`.
    #[must_use]
    pub fn search_path(&self) -> Vec<Cow<'a, str>> {
        let mut path = self.explicit_search_path();
        let temporary = self.session.temporary_schema().filter(|name| self.has_schema(name));
        for implied in [Schema::Catalog.name()].into_iter().chain(temporary) {
            if !path.iter().any(|name| name == implied) {
                path.insert(0, implied.into());
            }
        }
        path
    }

    /// Returns the existing schemas that the setting `search_path` names.
    pub(crate) fn explicit_search_path(&self) -> Vec<Cow<'a, str>> {
        let mut path = Vec::new();
        for mut name in self.configured_path() {
            if name == TEMPORARY {
                name = self.session.temporary_schema().unwrap_or_default().into();
            }
            if self.has_schema(&name)
                && self.check_not_foreign(&name).is_ok()
                && !path.contains(&name)
            {
                path.push(name);
            }
        }
        path
    }

    fn configured_path(&self) -> Vec<Cow<'a, str>> {
        let user = || Cow::Borrowed(self.session.user());
        let setting = self.session.setting("search_path");
        let Some(setting) = setting.filter(|setting| setting != r#""$user", public"#) else {
            return vec![user(), PUBLIC.into()];
        };
        let names = names::split(&setting, ',').unwrap_or_default().into_iter();
        names.map(|name| if name == "$user" { user() } else { name.into() }).collect()
    }

    /// Returns whether the relation's name finds it without a schema. Internal tables do not count,
    /// so that tools do not take them for an application's.
    pub(super) fn is_visible(&self, relation: Relation<'_>) -> bool {
        let found = self.find_relation(None, &relation.name());
        found
            .is_some_and(|found| found.oid() == relation.oid() && found.schema() != INTERNAL_SCHEMA)
    }

    pub(super) fn is_type_visible(&self, own: &UserTable) -> bool {
        let name = own.bare_name();
        super::types::parse(&name).is_none()
            && self.find_type(None, &name).is_some_and(|found| found.id == own.id)
    }

    /// Returns the enum or the domain that has this OID, or whose array type has.
    pub(super) fn type_with_oid(&self, oid: u32) -> Option<&'a Arc<UserTable>> {
        self.catalog.types.get(&(oid & !1)).filter(|own| self.has_object(own))
    }

    /// Returns the OID of a database, by the name with which a client can open it.
    pub(super) fn database_oid(&self, name: &str) -> Option<u32> {
        match name {
            DEFAULT_DATABASE => Some(oids::DATABASE),
            "postgres" => Some(oids::DATABASE_ALIAS),
            _ => self.catalog.has_database(name).then(|| oids::of_name(name)),
        }
    }

    /// Returns the names of the databases, including the one by which the connection was opened.
    pub(super) fn databases(&self) -> BTreeSet<&'a str> {
        let own = self.catalog.databases.keys().map(String::as_str);
        own.chain([DEFAULT_DATABASE, self.session.database()]).collect()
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
