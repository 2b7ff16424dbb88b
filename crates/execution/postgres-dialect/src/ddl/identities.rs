//! The statements about sequences, which exist only as the counters of columns.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_schema::{Alteration, Column, Identity, IdentityKind};

use super::names::{duplicate_relation, object_name};
use super::tables::alter;
use super::{Action, Planner};
use crate::UserTable;
use crate::catalog::{Relation, Sequence, identity_max};
use crate::syntax::ast::Name;

impl<'a> Planner<'a> {
    /// A dump declares a serial column in steps: the column, its sequence, the owner and the
    /// default. A sequence cannot exist by itself, so the second step also performs the last two.
    pub(super) fn create_sequence(
        &mut self,
        name: &Name,
        if_not_exists: bool,
        ty: Type,
        start: i64,
    ) -> Result<Action> {
        self.check_placement(name)?;
        let name = &name.last;
        if self.has_relation(name) {
            return self.skip(duplicate_relation(name), if_not_exists).map(|()| Action::Nothing);
        }
        let mut changes = Vec::new();
        for table in self.scope.catalog.tables() {
            let mut columns =
                table.typed_columns().iter().filter(|it| it.ty == ty && can_become_identity(it));
            let Some(column) =
                columns.find(|it| object_name(&table.name, &it.name, "seq") == *name)
            else {
                continue;
            };
            check_start(ty, start)?;
            let message = format!("the sequence is now the default of column \"{}\"", column.name);
            self.notices.push(Error::new(SqlState::WARNING, message));
            let identity = Some(Identity { start, ..Identity::new(IdentityKind::Serial) });
            changes.push(alter(
                table,
                Alteration::SetIdentity { name: column.name.clone(), identity },
            )?);
        }
        let change = changes.pop();
        change.filter(|_| changes.is_empty()).ok_or_else(|| {
            Error::unsupported("CREATE SEQUENCE").with_hint("Use a serial or identity column.")
        })
    }

    pub(super) fn own_sequence(
        &mut self,
        name: &Name,
        if_exists: bool,
        column: &Name,
    ) -> Result<Action> {
        let Some(sequence) = self.sequence(name, if_exists)? else { return Ok(Action::Nothing) };
        if let Some((last, qualifiers)) = column.qualifiers.split_last() {
            let table = Name { qualifiers: qualifiers.to_vec(), last: last.clone() };
            let is_same_table =
                self.table(&table, false)?.is_some_and(|it| it.id == sequence.table.id);
            if is_same_table && sequence.is_serial && sequence.column == column.last {
                return Ok(Action::Nothing);
            }
        }
        Err(Error::unsupported("changing the column that owns a sequence"))
    }

    pub(super) fn restart_sequence(
        &mut self,
        name: &Name,
        if_exists: bool,
        next: Option<i64>,
    ) -> Result<Action> {
        let Some(found) = self.sequence(name, if_exists)? else { return Ok(Action::Nothing) };
        restart(&found.table, &found.column, found.ty, next)
    }

    pub(super) fn set_value(&mut self, name: &Name, value: i64, is_called: bool) -> Result<Action> {
        let Some(found) = self.sequence(name, false)? else { return Ok(Action::Nothing) };
        let max = identity_max(found.ty);
        if !(1..=max).contains(&value) {
            let message = format!("setval needs a value from 1 to {max}");
            return Err(Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, message));
        }
        if is_called && value == max {
            return Err(Error::unsupported("exhausting a sequence with setval"));
        }
        restart(&found.table, &found.column, found.ty, Some(value + i64::from(is_called)))
    }

    fn sequence(&mut self, name: &Name, if_exists: bool) -> Result<Option<&'a Sequence>> {
        match self.relation(name, "relation", SqlState::UNDEFINED_TABLE) {
            Ok(Relation::Sequence(found)) => {
                self.scope.catalog.check_unambiguous(&name.last)?;
                Ok(Some(found))
            }
            Ok(_) => {
                let message = format!("\"{name}\" is not a sequence");
                Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message))
            }
            Err(error) => self.skip(error, if_exists).map(|()| None),
        }
    }
}

pub(super) fn can_become_identity(column: &Column) -> bool {
    column.is_not_null && column.default.is_none() && column.identity.is_none()
}

pub(super) fn check_start(ty: Type, start: i64) -> Result<()> {
    let max = identity_max(ty);
    if (1..=max).contains(&start) {
        return Ok(());
    }
    Err(Error::invalid_parameter(format!("the identity must start between 1 and {max}")))
}

pub(super) fn restart_column(
    table: &Arc<UserTable>,
    name: &str,
    next: Option<i64>,
) -> Result<Action> {
    Relation::Table(table).require_column(name)?;
    if let Some(column) = table.typed_columns().iter().find(|column| column.name == name)
        && column.identity.as_ref().is_some_and(|it| it.kind != IdentityKind::Serial)
    {
        return restart(table, name, column.ty, next);
    }
    let message = format!("column \"{name}\" is not an identity column");
    Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
        .with_hint("Restart a serial column with ALTER SEQUENCE."))
}

fn restart(table: &Arc<UserTable>, column: &str, ty: Type, next: Option<i64>) -> Result<Action> {
    let max = identity_max(ty);
    if next.is_some_and(|next| !(1..=max).contains(&next)) {
        return Err(Error::invalid_parameter(format!("RESTART needs a value from 1 to {max}")));
    }
    Ok(Action::RestartIdentity { table: Arc::clone(table), column: column.to_owned(), next })
}
