//! Restarts the counter of a serial or identity column.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState, Type};
use breccia_schema::IdentityKind;

use super::{Action, Planner};
use crate::UserTable;
use crate::catalog::{Relation, identity_max};
use crate::syntax::ast::Name;

impl Planner<'_> {
    pub(super) fn restart_sequence(
        &mut self,
        name: &Name,
        if_exists: bool,
        next: Option<i64>,
    ) -> Result<Action> {
        match self.relation(name, "relation", SqlState::UNDEFINED_TABLE) {
            Ok(Relation::Sequence(found)) => restart(&found.table, &found.column, found.ty, next),
            Ok(_) => {
                let message = format!("\"{name}\" is not a sequence");
                Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message))
            }
            Err(error) => self.skip(error, if_exists).map(|()| Action::Nothing),
        }
    }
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
