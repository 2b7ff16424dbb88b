//! Gives the errors of queries their SQLSTATEs.
//!
//! A shard reports a failure as one line of text. The error of a program is therefore encoded in
//! that text, and the engine's own failures are classified here, by the constants that they use.

use breccia_postgres_values::{Error, SqlState};
use breccia_types::RequestError;
use datafusion::error::DataFusionError;

use crate::corrections::exact::FLOAT_OVERFLOW;
use crate::corrections::subqueries::SEVERAL_ROWS;
use crate::error::{MEMORY_ADVICE, SqlError};
use crate::expansion::TOO_COMPLEX;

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
        SqlError::Invalid { reason } if reason.contains(TOO_COMPLEX) => {
            let message = reason.trim_start_matches("Error during planning: ");
            return Error::new(SqlState::STATEMENT_TOO_COMPLEX, message);
        }
        // The analyzer has accepted the query, so only the engine lacks something.
        SqlError::Invalid { reason } => {
            let unsupported = || {
                let message = format!("this query is not supported on tables: {reason}");
                Error::new(SqlState::FEATURE_NOT_SUPPORTED, message)
            };
            return restored(reason).unwrap_or_else(unsupported);
        }
        SqlError::Failed { reason } | SqlError::Request(RequestError::InvalidQuery { reason }) => {
            return restored(reason).unwrap_or_else(|| failure(reason));
        }
        SqlError::OverLimit { .. } | SqlError::Cancelled => SqlState::OUT_OF_MEMORY,
        SqlError::Busy => SqlState::INSUFFICIENT_RESOURCES,
        SqlError::Request(error) => return breccia_reader::error_of(error),
    };
    Error::new(state, error.to_string()).with_cause(error)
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
    Error::new(
        state,
        reason.trim_start_matches("Execution error: ").trim_start_matches("Resources exhausted: "),
    )
}
