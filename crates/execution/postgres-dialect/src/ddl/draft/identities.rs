//! Adds, changes and drops the identity of an existing column.

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::{Alteration, Identity, IdentityKind};

use super::Draft;
use crate::catalog::{Relation, relation_named};
use crate::ddl::identities::{can_become_identity, check_start};
use crate::ddl::names::{duplicate_relation, object_name, unused_name};
use crate::ddl::renames::sequence_name;
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::Clause;

impl Draft<'_, '_> {
    pub(super) fn change_identity(&mut self, clause: &Clause) -> Result<()> {
        match clause {
            Clause::AddIdentity { column, identity, sequence } => {
                self.add_identity(column, *identity, sequence.as_ref())
            }
            Clause::SetGenerated { column, kind } => {
                let old = self.identity(column)?.ok_or_else(|| no_identity(column))?;
                self.set_identity(column, Some(Identity { kind: *kind, ..old }))
            }
            Clause::SetSequence { column, sequence } => self.check_own_sequence(column, sequence),
            _ => Ok(()),
        }
    }

    pub(super) fn drop_identity(&mut self, name: &str, if_exists: bool) -> Result<()> {
        if self.identity(name)?.is_some() {
            return self.set_identity(name, None);
        }
        if !if_exists {
            return Err(no_identity(name));
        }
        let message = format!("{}, skipping", no_identity(name));
        self.planner.notices.push(Error::new(SqlState::SUCCESSFUL_COMPLETION, message));
        Ok(())
    }

    /// Returns a free name for the sequence of a new column, if the derived one is taken.
    pub(super) fn other_sequence_name(&self, column: &str) -> Option<String> {
        let is_taken = |name: &str| self.planner.has_relation(name);
        is_taken(&object_name(self.table, column, "seq"))
            .then(|| unused_name(self.table, column, "seq", &is_taken))
    }

    fn add_identity(
        &mut self,
        name: &str,
        identity: Identity,
        sequence: Option<&Name>,
    ) -> Result<()> {
        let column = self.column(name)?;
        if !column.ty.is_integer() {
            return Err(Error::invalid_parameter("an identity column must have an integer type"));
        }
        check_start(column.ty, identity.start)?;
        if !can_become_identity(column) {
            let message =
                format!("column \"{name}\" must be NOT NULL and have no default or identity");
            return Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
        }
        // The old counter would survive, instead of starting anew.
        if self.before.and_then(|it| it.column(name)).is_some_and(|it| it.identity.is_some()) {
            return Err(Error::unsupported("replacing an identity within one statement"));
        }
        self.set_identity(name, Some(identity))?;
        if let Some(sequence) = sequence {
            self.planner.check_placement(sequence)?;
            if self.planner.has_relation(&sequence.last) {
                return Err(duplicate_relation(&sequence.last));
            }
            self.alterations.push(sequence_name(self.table, name, sequence.last.clone()));
        }
        Ok(())
    }

    /// Accepts `set default nextval(…)` if the column already has that default.
    fn check_own_sequence(&self, name: &str, sequence: &str) -> Result<()> {
        let is_serial =
            self.column(name)?.identity.is_some_and(|it| it.kind == IdentityKind::Serial);
        if let Relation::Sequence(found) = relation_named(&self.planner.scope, sequence)?
            && is_serial
            && found.table.name == self.table
            && found.column == name
        {
            return Ok(());
        }
        Err(Error::unsupported("nextval").with_hint("Use a serial or identity column."))
    }

    fn identity(&self, name: &str) -> Result<Option<Identity>> {
        Ok(self.column(name)?.identity.filter(|it| it.kind != IdentityKind::Serial))
    }

    fn set_identity(&mut self, name: &str, identity: Option<Identity>) -> Result<()> {
        self.column_mut(name)?.identity = identity;
        self.alterations.push(Alteration::SetIdentity { name: name.to_owned(), identity });
        Ok(())
    }
}

fn no_identity(name: &str) -> Error {
    let message = format!("column \"{name}\" is not an identity column");
    Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
}
