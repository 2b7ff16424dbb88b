//! Gives the errors of writes their SQLSTATEs.

use std::fmt::Display;

use breccia_node::LockError;
use breccia_postgres_values::{Error, SqlState};
use breccia_types::RequestError;

/// Converts the error of a request that may have changed something.
#[must_use]
pub fn error_of(error: RequestError) -> Error {
    if leaves_doubt(&error) { unknown_outcome(error) } else { definite(error) }
}

/// Converts the error of a step that precedes any change.
pub(crate) fn definite(error: RequestError) -> Error {
    let state = match &error {
        RequestError::Violation(violation) => return breccia_schema::error_of(violation),
        RequestError::DeadlineExceeded | RequestError::OutcomeUnknown { .. } => {
            let message = "a shard did not respond in time; nothing was changed";
            return Error::new(SqlState::SERIALIZATION_FAILURE, message);
        }
        RequestError::GuardFailed { .. } | RequestError::SchemaChanged { .. } => {
            SqlState::SERIALIZATION_FAILURE
        }
        RequestError::TransactionTooLarge { .. }
        | RequestError::BatchTooLarge { .. }
        | RequestError::ValueTooLong { .. }
        | RequestError::TooManyTables { .. } => SqlState::PROGRAM_LIMIT_EXCEEDED,
        RequestError::TableExists { .. } => SqlState::DUPLICATE_TABLE,
        RequestError::TableProtected { .. } => SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
        RequestError::WrongKind { .. } => SqlState::WRONG_OBJECT_TYPE,
        RequestError::ReadOnly { .. } => SqlState::READ_ONLY_SQL_TRANSACTION,
        _ => return breccia_sql::postgres::error_of(error.into()),
    };
    Error::new(state, error.to_string())
}

/// Converts the error of a request for locks.
#[must_use]
pub fn error_of_lock(error: LockError) -> Error {
    let message = error.to_string();
    match error {
        LockError::Deadlock => Error::new(SqlState::DEADLOCK_DETECTED, message)
            .with_detail("Connections were waiting for each other's locks.")
            .with_hint("Take locks in the same order, or run the transaction again."),
        LockError::Timeout => Error::new(SqlState::LOCK_NOT_AVAILABLE, message),
        LockError::TooMany(_) => Error::new(SqlState::OUT_OF_MEMORY, message),
        LockError::Lost => Error::new(SqlState::ADMIN_SHUTDOWN, message),
        LockError::RowsLost => Error::new(SqlState::SERIALIZATION_FAILURE, message)
            .with_hint("Run the transaction again."),
        LockError::Request(RequestError::DeadlineExceeded | RequestError::Busy { .. }) => {
            let message = "the shard of a lock did not respond in time";
            Error::new(SqlState::SERIALIZATION_FAILURE, message)
        }
        LockError::Request(error) => definite(error),
    }
}

const fn leaves_doubt(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::DeadlineExceeded
            | RequestError::OutcomeUnknown { .. }
            | RequestError::ShuttingDown
            | RequestError::Storage { .. }
            | RequestError::Internal { .. }
    )
}

pub(crate) fn unknown_outcome(cause: impl Display) -> Error {
    let message = format!("the statement may or may not have taken effect: {cause}");
    Error::new(SqlState::STATEMENT_COMPLETION_UNKNOWN, message)
}
