//! Checks a whole transaction before any of it is sent.

use breccia_types::edit::Guard;
use breccia_types::kv::KvWrite;
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use breccia_types::redis::Database;
use breccia_types::table::FIRST_USER_TABLE_ID;
use breccia_types::transaction::Step;
use breccia_types::{RequestError, Table, TableId};

use super::{Caller, TableStep};
use crate::base::view::ClusterView;

pub(super) fn check(
    caller: &dyn Caller,
    view: &ClusterView,
    steps: &[TableStep],
) -> Result<(), RequestError> {
    let commands = steps.len();
    let bytes = steps.iter().map(|it| it.step.bytes()).sum();
    if commands == 0 {
        return Err(invalid("transaction", "it has no commands"));
    }
    if commands > TRANSACTION_COMMANDS_MAX || bytes > TRANSACTION_BYTES_MAX {
        return Err(RequestError::TransactionTooLarge { commands, bytes });
    }
    for (index, TableStep { table, step }) in steps.iter().enumerate() {
        check_operation(table, step)
            .and_then(|()| caller.check_permission(table, step))
            .and_then(|()| check_table(view, table))
            .and_then(|()| caller.check_row(table, step))
            .map_err(|error| in_command(index, error))?;
    }
    Ok(())
}

/// Checks the steps of a statement. Errors have no position, which would mean nothing to its client.
pub(super) fn check_edits(
    caller: &dyn Caller,
    view: &ClusterView,
    steps: &[TableStep],
    action_bytes: usize,
    trusted: &[TableId],
) -> Result<(), RequestError> {
    let commands = steps.len();
    let bytes = action_bytes + steps.iter().map(|it| it.step.bytes()).sum::<usize>();
    if commands > TRANSACTION_COMMANDS_MAX || bytes > TRANSACTION_BYTES_MAX {
        return Err(RequestError::TransactionTooLarge { commands, bytes });
    }
    for TableStep { table, step } in steps {
        // Edits would not see the effects of other writes.
        if matches!(step, Step::Write(_)) || step.table() != Some(table.to_ref()) {
            return Err(invalid("operation", "a statement can only edit and check its tables"));
        }
        if matches!(step, Step::Edit(edit) if matches!(edit.guard, Guard::Holds(_))) {
            return Err(invalid("guard", "only the node can claim unique values"));
        }
        let is_reference = matches!(step, Step::Edit(edit) if edit.guard == Guard::Exists);
        if !(is_reference || trusted.contains(&table.id)) {
            caller.check_permission(table, step)?;
        }
        check_table(view, table)?;
        caller.check_row(table, step)?;
    }
    Ok(())
}

fn check_operation(table: &Table, step: &Step) -> Result<(), RequestError> {
    if step.key().is_none()
        || matches!(step, Step::Write(KvWrite::Conditional { .. }) | Step::Edit(_))
    {
        let reason = "a transaction can only check, put, delete, compare-and-set and merge rows";
        return Err(invalid("operation", reason));
    }
    if step.table() != Some(table.to_ref()) {
        return Err(invalid("table", format!("it refers to a table other than {:?}", table.name)));
    }
    Ok(())
}

pub(super) fn check_table(view: &ClusterView, table: &Table) -> Result<(), RequestError> {
    let name = &table.name;
    check_name(name)?;
    let reason = if table.id < FIRST_USER_TABLE_ID {
        format!("{name:?} is a system table, which a transaction cannot use")
    } else if let Some(service) = view.owner(table.id) {
        format!(
            "{name:?} belongs to the service {service}, so a transaction cannot use it; call a \
             method of the service instead"
        )
    } else {
        return Ok(());
    };
    Err(invalid("table", reason))
}

/// Rejects a Redis database, whose pipelines rely on an order that waiting for locks would break.
pub(super) fn check_name(name: &str) -> Result<(), RequestError> {
    if Database::named(name).is_none() {
        return Ok(());
    }
    let reason = format!(
        "{name:?} is a Redis database, which a transaction cannot use; use MULTI or a script instead"
    );
    Err(invalid("table", reason))
}

/// Adds the position of a command to an error that does not identify it, and keeps its code.
pub(super) fn in_command(index: usize, mut error: RequestError) -> RequestError {
    match &mut error {
        RequestError::InvalidArgument { reason, .. } | RequestError::InvalidOperand { reason } => {
            *reason = format!("command {index}: {reason}");
            error
        }
        RequestError::KeyTooLong { .. }
        | RequestError::ValueTooLong { .. }
        | RequestError::WrongKind { .. } => RequestError::InCommand { index, cause: error.into() },
        _ => error,
    }
}

fn invalid(argument: &'static str, reason: impl Into<String>) -> RequestError {
    RequestError::InvalidArgument { argument, reason: reason.into() }
}
