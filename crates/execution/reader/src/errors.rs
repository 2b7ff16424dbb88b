//! Gives the errors of requests their SQLSTATEs.

use breccia_node::{RequestContext, Snapshots};
use breccia_postgres_values::{Error, SqlState};
use breccia_types::{Actor, RequestError};

/// Converts the error of a request to the one that a PostgreSQL client receives.
#[must_use]
pub fn error_of(error: &RequestError) -> Error {
    let converted = match error {
        RequestError::UnfitRow { key, reason } => {
            let message = format!("row {key:?} does not fit the table's columns: {reason}");
            let hint = "Correct the row or the columns. To skip such rows, run: \
                        set breccia.skip_unfit_rows = on";
            Error::new(SqlState::DATA_EXCEPTION, message).with_hint(hint)
        }
        RequestError::Violation(violation) => breccia_schema::error_of(violation),
        // A client of SQL cannot resolve the table's id.
        RequestError::TableDropped { .. } => {
            let message = "a table was dropped, truncated or replaced during the transaction";
            Error::new(state_of(error), message).with_hint("Run the transaction again.")
        }
        RequestError::LockTimeout { .. } if RequestContext::current().lock_timeout().is_some() => {
            lock_timeout()
        }
        RequestError::ShardUnavailable { reason, .. } if Snapshots::is_too_old(error) => {
            let hint = "Run the transaction again. If this recurs, shorten it or free disk space.";
            Error::new(SqlState::SNAPSHOT_TOO_OLD, reason.clone()).with_hint(hint)
        }
        // The usual text speaks of writes.
        RequestError::DeadlineExceeded => {
            Error::new(state_of(error), "a shard did not respond in time")
        }
        _ => Error::new(state_of(error), error.to_string()),
    };
    converted.with_cause(error.clone())
}

/// The error of a statement that has waited for longer than its `lock_timeout`.
#[must_use]
pub fn lock_timeout() -> Error {
    Error::new(SqlState::LOCK_NOT_AVAILABLE, "canceling statement due to lock timeout")
}

fn state_of(error: &RequestError) -> SqlState {
    match error {
        RequestError::Unauthenticated { .. } => SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
        RequestError::NotPermitted { .. } | RequestError::KeysNotPermitted(_) => {
            SqlState::INSUFFICIENT_PRIVILEGE
        }
        RequestError::UnknownTable { .. } => SqlState::UNDEFINED_TABLE,
        RequestError::KeyTooLong { .. } | RequestError::TooManyKeys { .. } => {
            SqlState::PROGRAM_LIMIT_EXCEEDED
        }
        RequestError::Busy { .. } => SqlState::INSUFFICIENT_RESOURCES,
        // Clients retry this state, whereas class 08 would make a pool discard the connection.
        RequestError::TableDropped { .. }
        | RequestError::ShardUnavailable { .. }
        | RequestError::DeadlineExceeded
        | RequestError::SchemaChanged { .. }
        | RequestError::LockTimeout { .. } => SqlState::SERIALIZATION_FAILURE,
        RequestError::OutcomeUnknown { .. } => SqlState::STATEMENT_COMPLETION_UNKNOWN,
        RequestError::UpgradeUnfinished => SqlState::CANNOT_CONNECT_NOW,
        RequestError::ShuttingDown => SqlState::ADMIN_SHUTDOWN,
        RequestError::Storage { .. } => SqlState::IO_ERROR,
        other if other.actor() == Actor::Fix => SqlState::INVALID_PARAMETER_VALUE,
        _ => SqlState::INTERNAL_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::{ShardId, TableId};

    use super::*;

    #[test]
    fn a_dropped_table_is_reported_without_its_id() {
        let dropped = RequestError::TableDropped { id: TableId::new(215) };
        let error = error_of(&dropped);
        assert_eq!(error.state(), SqlState::SERIALIZATION_FAILURE);
        assert!(!error.message().contains("215"));
    }

    #[test]
    fn a_read_that_waits_in_vain_is_neither_canceled_nor_a_write() {
        let error = error_of(&RequestError::DeadlineExceeded);
        assert_eq!(error.state(), SqlState::SERIALIZATION_FAILURE);
        assert!(!error.message().contains("write"));
    }

    #[test]
    fn a_lock_timeout_has_a_state_that_clients_retry() {
        let error = RequestError::LockTimeout { shard: ShardId::new(1) };
        assert_eq!(state_of(&error), SqlState::SERIALIZATION_FAILURE);
    }
}
