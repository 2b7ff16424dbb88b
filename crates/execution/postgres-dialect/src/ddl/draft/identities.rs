//! Adds, changes and drops the identity of an existing column.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::{Alteration, ColumnDefault, Commented, Identity, IdentityKind};
use breccia_types::access::Keys;
use breccia_types::sql_name::SqlName;

use super::Draft;
use crate::catalog::{Counter, Relation};
use crate::ddl::Action;
use crate::ddl::names::{duplicate_relation, object_name, sequence_of, unused_name};
use crate::ddl::renames::sequence_name;
use crate::ddl::sequences::{configured, next_value};
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::{Clause, SequenceOptions};

impl Draft<'_, '_> {
    pub(super) fn change_identity(&mut self, clause: &Clause) -> Result<()> {
        match clause {
            Clause::AddIdentity { column, kind, options } => {
                self.add_identity(column, *kind, options)
            }
            Clause::SetIdentity { column, kind, options } => {
                let old = self.identity(column)?.ok_or_else(|| no_identity(column))?;
                let ty = self.column(column)?.ty;
                let new = configured(Some(old), kind.unwrap_or(old.kind), ty, options)?;
                if let Some(table) = self.existing {
                    self.planner.restart(table, (column, ty, new), options.restart)?;
                    if (new.start, new.steps) != (old.start, old.steps) {
                        self.planner.settle_counter(table, column);
                    }
                }
                if new == old { Ok(()) } else { self.set_identity(column, Some(new)) }
            }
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
        self.planner.notice(format!("{}, skipping", no_identity(name)));
        Ok(())
    }

    /// Returns the name for the sequence of a column, unless it is the derived one.
    pub(super) fn new_sequence_name(
        &self,
        column: &str,
        given: Option<&Name>,
    ) -> Result<Option<String>> {
        let name = match given {
            Some(name) if self.is_taken(&name.last) => return Err(duplicate_relation(&name.last)),
            Some(name)
                if name
                    .qualifiers
                    .last()
                    .is_some_and(|it| *it != SqlName::of(self.stored).schema) =>
            {
                return Err(Error::unsupported("an identity whose sequence is in another schema"));
            }
            Some(name) => name.last.clone(),
            None => unused_name(&self.table, column, "seq", &|name| self.is_taken(name)),
        };
        Ok(Some(name).filter(|name| *name != object_name(&self.table, column, "seq")))
    }

    fn add_identity(
        &mut self,
        name: &str,
        kind: IdentityKind,
        options: &SequenceOptions,
    ) -> Result<()> {
        let column = self.column(name)?;
        if !column.ty.is_integer() {
            return Err(Error::invalid_parameter("an identity column must have an integer type"));
        }
        let is_filled =
            column.default.is_some() || column.identity.is_some() || column.generation.is_some();
        if !column.is_not_null || is_filled {
            let message =
                format!("column \"{name}\" must be NOT NULL and have no default or identity");
            return Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
        }
        // The old counter would survive, instead of starting anew.
        if self.before.and_then(|it| it.column(name)).is_some_and(|it| it.identity.is_some()) {
            return Err(Error::unsupported("replacing an identity within one statement"));
        }
        self.set_identity(name, Some(configured(None, kind, column.ty, options)?))?;
        let sequence = self.new_sequence_name(name, options.name.as_ref())?;
        self.alterations.push(Alteration::NameSequence { column: name.to_owned(), name: sequence });
        Ok(())
    }

    /// Returns whether the column is now a serial one whose counter is this default.
    ///
    /// A dump declares such a column in steps: the column, its sequence, the owner and the default.
    /// An unused sequence then becomes the column's counter, which imports can use too.
    pub(super) fn make_serial(
        &mut self,
        name: &str,
        default: Option<&ColumnDefault>,
    ) -> Result<bool> {
        let column = self.column(name)?.clone();
        if column.identity.is_some() {
            let own = SqlName::of(self.stored).sibling(&sequence_of(&self.table, &column));
            return Ok(default == Some(&next_value(&own)));
        }
        let mut owned = self.planner.owned_sequences(self.stored).into_iter();
        let found =
            owned.find(|(it, id)| *id == column.id && default == Some(&next_value(&it.name)));
        let Some((object, _)) = found.filter(|_| column.is_not_null) else { return Ok(false) };
        let scope = self.planner.scope;
        let Some(Relation::Sequence(sequence)) = scope.catalog.stored_relation(&object.name) else {
            return Ok(false);
        };
        // A sequence that cannot be read simply stays, and works as any other default does.
        let counter = Counter { table: &object.name, column: &sequence.column };
        let state = scope.session.sequence_state(counter);
        let is_unused =
            state.is_ok_and(|it| !it.is_called && it.last_value == sequence.identity.start);
        // A serial column's sequence has the permissions of its table.
        let loses_rights = scope.session.users().iter().any(|user| {
            let mut own = user.grants.iter().filter(|it| it.on.as_ref() == Some(&object.name));
            own.any(|grant| !user.may(grant.right, self.stored, Keys::ALL))
        });
        if sequence.ty != column.ty || !is_unused || loses_rights {
            return Ok(false);
        }
        self.planner.plan.freeze(&object);
        let (table, counter) = (Arc::clone(&object), sequence.column.clone());
        self.planner.plan.check(Action::VerifyUnused { table, column: counter });
        self.column_mut(name)?.default = None;
        self.alterations.push(Alteration::SetDefault { name: name.to_owned(), default: None });
        self.set_identity(name, Some(sequence.identity))?;
        self.alterations.push(sequence_name(&self.table, name, object.bare_name().into_owned()));
        let text = object.schema.as_ref().and_then(|it| it.comment(&Commented::Relation));
        let (on, text) = (Commented::Sequence(column.id), text.map(str::to_owned));
        self.alterations.push(Alteration::SetComment { on, text });
        self.planner.plan.dropped.insert(object.name.clone(), Arc::clone(&object));
        Ok(true)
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
