//! Schemas, databases and extensions.

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::{Alteration, Object, Schema};
use breccia_types::Right;
use breccia_types::sql_name::{DEFAULT_DATABASE, PUBLIC, SqlName};

use super::Planner;
use super::names::{Found, database_marker, is_reserved};
use crate::catalog::EXTENSION_SCHEMA;
use crate::syntax::ddl::tree::{Kind, Role};

/// The extensions of which the common functions and views are built in.
const EXTENSIONS: [&str; 3] = ["pg_stat_statements", "pgcrypto", "uuid-ossp"];

impl Planner<'_> {
    pub(super) fn create_namespace(
        &mut self,
        kind: Kind,
        name: &str,
        if_not_exists: bool,
        owner: Option<&Role>,
    ) -> Result<()> {
        let stored = match self.free_namespace(kind, name) {
            Ok(stored) => stored,
            // `public` cannot be missing, so an empty one stands for one that was dropped.
            Err(_)
                if kind == Kind::Schema && name == PUBLIC && !if_not_exists && self.is_vacant() =>
            {
                self.scope.stored_name(PUBLIC, "")
            }
            Err(error) => return self.skip(error, if_not_exists),
        };
        self.plan.create(stored.clone(), Schema::of_object(Object::Namespace, Vec::new())?);
        owner.map_or(Ok(()), |owner| self.set_owner(&Found::Namespace(stored), owner))
    }

    fn is_vacant(&self) -> bool {
        self.contents(&self.scope.stored_name(PUBLIC, "")).is_empty()
    }

    /// Returns the stored name for a schema or a database that does not exist.
    fn free_namespace(&self, kind: Kind, name: &str) -> Result<String> {
        let exists =
            |state| Error::new(state, format!("{} \"{name}\" already exists", kind.noun()));
        if kind == Kind::Database {
            let stored = database_marker(name);
            if self.scope.catalog.has_database(&SqlName::of(&stored).database) {
                return Err(exists(SqlState::DUPLICATE_DATABASE));
            }
            return Ok(stored);
        }
        if self.scope.has_schema(name) {
            return Err(exists(SqlState::DUPLICATE_SCHEMA));
        }
        if is_reserved(name) {
            let message = format!("unacceptable schema name \"{name}\"");
            return Err(Error::new(SqlState::RESERVED_NAME, message)
                .with_detail("The prefix \"pg_\" is reserved for system schemas."));
        }
        Ok(self.scope.stored_name(name, ""))
    }

    pub(super) fn rename_namespace(&mut self, stored: &str, to: &str) -> Result<()> {
        let is_database = SqlName::of(stored).schema.is_empty();
        let new =
            self.free_namespace(if is_database { Kind::Database } else { Kind::Schema }, to)?;
        if is_database {
            self.leave_database(stored, false)?;
        }
        if self.scope.catalog.complete().table(stored).is_none() {
            self.plan.create(new.clone(), Schema::of_object(Object::Namespace, Vec::new())?);
        }
        let new = SqlName::of(&new);
        for table in self.contents(stored) {
            let old = table.sql_name();
            let schema = if is_database { &old.schema } else { &new.schema };
            self.relocate(table, &SqlName::new(&new.database, schema, &old.name).stored())?;
        }
        Ok(())
    }

    /// Fails unless a database can disappear. With `forces`, this closes its connections.
    pub(super) fn leave_database(&self, stored: &str, forces: bool) -> Result<()> {
        let session = self.scope.session;
        let database = SqlName::of(stored).database;
        if database == session.stored_database() {
            let message = "cannot drop or rename the currently open database";
            return Err(Error::new(SqlState::OBJECT_IN_USE, message));
        }
        if database == DEFAULT_DATABASE {
            return Err(Error::unsupported("dropping or renaming the default database"));
        }
        if !session.may(Right::Manage, stored) {
            let message = format!("permission denied for database {database}");
            return Err(Error::new(SqlState::INSUFFICIENT_PRIVILEGE, message));
        }
        session.vacate(&database, forces)
    }

    /// Changes the marker of a namespace. One that exists without a marker gets one.
    pub(super) fn annotate(&mut self, stored: &str, alteration: Alteration) -> Result<()> {
        if let Some(marker) = self.scope.catalog.table(stored) {
            self.plan.alter(marker, alteration);
            return Ok(());
        }
        let schema = Schema::of_object(Object::Namespace, Vec::new())?.alter(&[alteration])?;
        self.plan.created.retain(|table| table.name != stored);
        self.plan.create(stored.to_owned(), Schema { revision: 1, ..schema });
        Ok(())
    }

    pub(super) fn create_extension(&mut self, name: &str, if_not_exists: bool) -> Result<()> {
        let stored = self.scope.stored_name(EXTENSION_SCHEMA, name);
        if name == "plpgsql" || self.is_taken(&stored) {
            let message = format!("extension \"{name}\" already exists");
            return self.skip(Error::new(SqlState::DUPLICATE_OBJECT, message), if_not_exists);
        }
        if !EXTENSIONS.contains(&name) {
            let hint = format!(
                "Only {} are built in. Deploy other functions as WebAssembly.",
                EXTENSIONS.join(", ")
            );
            return Err(
                Error::unsupported(format_args!("the extension \"{name}\"")).with_hint(hint)
            );
        }
        self.plan.create(stored, Schema::of_object(Object::Extension, Vec::new())?);
        Ok(())
    }
}
