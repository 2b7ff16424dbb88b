//! Gives the errors of queries their SQLSTATEs.
//!
//! A shard reports a failure as one line of text. The error of a program is therefore encoded in
//! that text, and the engine's own failures are classified here, by the constants that they use.

use breccia_postgres_values::{Error, SqlState};
use breccia_types::{Actor, RequestError};
use datafusion::error::DataFusionError;

use crate::corrections::exact::FLOAT_OVERFLOW;
use crate::corrections::subqueries::SEVERAL_ROWS;
use crate::error::{MEMORY_ADVICE, SqlError};

/// The text that precedes an error in JSON.
const MARKER: &str = "PostgreSQL error ";

/// Wraps the error of a program so that [`error_of`] can restore it on any node.
pub(crate) fn raised(error: Error) -> DataFusionError {
    let encoded = serde_json::to_string(&error).unwrap_or_default();
    DataFusionError::Execution(format!("{MARKER}{encoded}"))
}

fn restored(reason: &str) -> Option<Error> {
    let (_, encoded) = reason.split_once(MARKER)?;
    serde_json::Deserializer::from_str(encoded).into_iter::<Error>().next()?.ok()
}

/// Converts an error to the one that a PostgreSQL client receives.
#[must_use]
pub fn error_of(error: SqlError) -> Error {
    let state = match &error {
        // The analyzer has accepted the query, and the position refers to its translation.
        SqlError::Invalid { reason, .. } => {
            let unsupported = || {
                let message = format!("this query is not supported on tables: {reason}");
                Error::new(SqlState::FEATURE_NOT_SUPPORTED, message)
            };
            return restored(reason).unwrap_or_else(unsupported);
        }
        SqlError::Failed { reason } | SqlError::Request(RequestError::InvalidQuery { reason }) => {
            return restored(reason).unwrap_or_else(|| failure(reason));
        }
        SqlError::Request(RequestError::UnfitRow { key, reason }) => {
            let message = format!("row {key:?} does not fit the table's columns: {reason}");
            let hint = "Correct the row or the columns. To skip such rows, run: \
                        set breccia.skip_unfit_rows = on";
            return Error::new(SqlState::DATA_EXCEPTION, message).with_hint(hint);
        }
        SqlError::Request(RequestError::Violation(violation)) => {
            return breccia_schema::error_of(violation);
        }
        // A client of SQL cannot resolve the table's id.
        SqlError::Request(dropped @ RequestError::TableDropped { .. }) => {
            let message = "a table was dropped, truncated or replaced during the transaction";
            return Error::new(state_of(dropped), message).with_hint("Run the transaction again.");
        }
        SqlError::TooLong { .. } => SqlState::PROGRAM_LIMIT_EXCEEDED,
        SqlError::OverLimit { .. } | SqlError::Cancelled => SqlState::OUT_OF_MEMORY,
        SqlError::Busy => SqlState::INSUFFICIENT_RESOURCES,
        SqlError::Request(error) => state_of(error),
    };
    Error::new(state, error.to_string())
}

/// Adds a hint to the error for a document that a table can store, but `jsonb` cannot hold.
pub(crate) fn with_advice(error: Error) -> Error {
    if error.state() != SqlState::UNTRANSLATABLE_CHARACTER {
        return error;
    }
    error.with_hint(
        "Read _value as text, or skip the rows that have this escape: \
         where strpos(_value, '\\u0000') = 0",
    )
}

fn failure(reason: &str) -> Error {
    let state = if reason.contains(SEVERAL_ROWS) {
        SqlState::CARDINALITY_VIOLATION
    } else if reason.contains(FLOAT_OVERFLOW) {
        SqlState::NUMERIC_VALUE_OUT_OF_RANGE
    } else if reason.contains(MEMORY_ADVICE) {
        SqlState::OUT_OF_MEMORY
    } else {
        SqlState::DATA_EXCEPTION
    };
    Error::new(state, reason.trim_start_matches("Execution error: "))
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
        | RequestError::SchemaChanged { .. }
        | RequestError::LockTimeout { .. } => SqlState::SERIALIZATION_FAILURE,
        RequestError::OutcomeUnknown { .. } => SqlState::STATEMENT_COMPLETION_UNKNOWN,
        RequestError::DeadlineExceeded => SqlState::QUERY_CANCELED,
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
        let error = error_of(SqlError::Request(dropped));
        assert_eq!(error.state(), SqlState::SERIALIZATION_FAILURE);
        assert!(!error.message().contains("215"));
    }

    #[test]
    fn a_lock_timeout_has_a_state_that_clients_retry() {
        let error = RequestError::LockTimeout { shard: ShardId::new(1) };
        assert_eq!(state_of(&error), SqlState::SERIALIZATION_FAILURE);
    }
}
