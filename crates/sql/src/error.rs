//! Why a query has no answer.

use breccia_types::{RequestError, ShardId};
use datafusion::error::DataFusionError;
use thiserror::Error;

use crate::limits::QUERY_BYTES_MAX;
use crate::memory::Account;
use crate::place;

/// What to do about a query that does not fit in memory.
pub(crate) const MEMORY_ADVICE: &str =
    "select fewer rows, columns or groups, add a LIMIT, or give the node more --memory";

/// Why a query has no answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SqlError {
    /// It cannot be planned: it does not parse, names what is not there, or its types do not
    /// fit. Nothing has run.
    #[error("{reason}{}", at(*.line, *.column))]
    Invalid {
        /// What is wrong with it.
        reason: String,
        /// The line, from 1, where that is known.
        line: Option<u64>,
        /// The column, from 1, where that is known.
        column: Option<u64>,
    },
    /// It is too long.
    #[error("the query has {bytes} bytes; at most {QUERY_BYTES_MAX} are allowed")]
    TooLong {
        /// How long it is.
        bytes: usize,
    },
    /// It needs more memory than it may take.
    #[error("the query needs more memory than it may take: {reason}; {MEMORY_ADVICE}")]
    OverLimit {
        /// What wanted more.
        reason: String,
    },
    /// Other queries are using the node's memory, or too many are waiting. A retry can succeed.
    #[error("the node is busy with other queries; retry later")]
    Busy,
    /// Its result was left unread while other queries needed the memory. A retry can succeed.
    #[error(
        "the query was cancelled because its result was not being read and other queries needed \
         the memory; run it again, and read the result without long pauses or save it to a file"
    )]
    Cancelled,
    /// It failed on some row, as by a division by zero.
    #[error("the query failed: {reason}")]
    Failed {
        /// What happened.
        reason: String,
    },
    /// A table or a shard could not be read.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl SqlError {
    /// The error of a query that was not run.
    pub(crate) fn of_planning(error: &DataFusionError, sql: &str) -> Self {
        if let Some(request) = request_in(error) {
            return Self::Request(request);
        }
        let reason = words(error);
        let span = error.diagnostic().and_then(|diagnostic| diagnostic.span);
        let span = span.or_else(|| place::named_in(&reason, sql));
        let (line, column) = match span {
            Some(span) => (Some(span.start.line), Some(span.start.column)),
            None => (None, None),
        };
        // What follows is why each type that would do does not.
        let reason = reason.split(", errors:").next().unwrap_or_default();
        let reason = reason.trim_start_matches("Internal error: ").to_owned();
        Self::Invalid { reason, line, column }
    }

    /// The error of a query that ran.
    pub(crate) fn of_running(error: &DataFusionError, account: &Account) -> Self {
        if account.is_busy(error) {
            return Self::Busy;
        }
        if let Some(request) = request_in(error) {
            return match request {
                RequestError::InvalidQuery { reason } => Self::Failed { reason },
                RequestError::Busy { .. } => Self::Busy,
                request => Self::Request(request),
            };
        }
        match error.find_root() {
            DataFusionError::ResourcesExhausted(reason) => {
                Self::OverLimit { reason: first_line(reason) }
            }
            root => Self::Failed { reason: words(root) },
        }
    }

    pub(crate) fn failed(error: &impl ToString) -> Self {
        Self::Failed { reason: error.to_string() }
    }
}

impl From<SqlError> for RequestError {
    fn from(error: SqlError) -> Self {
        match error {
            SqlError::Request(error) => error,
            SqlError::Busy | SqlError::Cancelled => Self::Busy { shard: ShardId::META },
            error => Self::InvalidQuery { reason: error.to_string() },
        }
    }
}

fn at(line: Option<u64>, column: Option<u64>) -> String {
    match (line, column) {
        (Some(line), Some(column)) => format!(" (line {line}, column {column})"),
        _ => String::new(),
    }
}

fn request_in(error: &DataFusionError) -> Option<RequestError> {
    match error.find_root() {
        DataFusionError::External(source) => source.downcast_ref::<RequestError>().cloned(),
        _ => None,
    }
}

/// What it says, without the layers it came through.
pub(crate) fn words(error: &DataFusionError) -> String {
    first_line(&error.find_root().strip_backtrace())
}

fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().to_owned()
}
