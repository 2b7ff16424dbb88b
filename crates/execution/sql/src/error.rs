//! The errors of queries.

use breccia_types::{RequestError, ShardId};
use datafusion::error::DataFusionError;
use thiserror::Error;

use crate::limits::QUERY_BYTES_MAX;
use crate::memory::Account;
use crate::place;

/// Advice for a query that does not fit in memory.
pub(crate) const MEMORY_ADVICE: &str =
    "select fewer rows, columns or groups, add a LIMIT, or give the node more --memory";

/// Parts of DataFusion's messages about forms that it does not support, each with a rewrite.
const REWRITES: [(&str, &str); 14] = [
    ("as a sliding accumulator", SLIDING_ADVICE),
    ("over sliding window frames", SLIDING_ADVICE),
    (
        "Literal types for field at idx: 2",
        "for a default that is not constant, write CASE WHEN lead(true) OVER w THEN lead(x) OVER \
         w ELSE y END, and likewise for lag",
    ),
    ("Conflicting ordering requirements", "compute each of these aggregates in its own subquery"),
    (
        "logical expression OuterReferenceColumn",
        "if only a query nested in a LATERAL subquery uses this column, add the column to the \
         SELECT list of the LATERAL subquery",
    ),
    ("which would be ambiguous", "give one of the columns another name with AS"),
    ("Utf8 is not Struct", JSON_ADVICE),
    ("List(Utf8) is not Struct", JSON_ADVICE),
    ("Operator #>", JSON_ADVICE),
    ("operator 'AtArrow'", JSON_ADVICE),
    ("Invalid function 'json", JSON_ADVICE),
    ("Function 'sum' failed to match", NUMBER_ADVICE),
    ("Function 'avg' failed to match", NUMBER_ADVICE),
    ("Invalid timezone", "zones are case-sensitive, as in 'UTC', 'Europe/Vienna' or '+09:00'"),
];
const JSON_ADVICE: &str =
    "to read JSON, write value ->> 'name' or json_int(value, 'items.0.count')";
const NUMBER_ADVICE: &str =
    "cast text to a number first, or in a monoid table use _number instead of _value";
const SLIDING_ADVICE: &str = "select the rows of the frame in a subquery instead, as in (SELECT \
                              bit_or(x) FROM t b WHERE b.id BETWEEN t.id - 1 AND t.id)";

/// The reason why a query returned no result.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SqlError {
    /// The query cannot be planned: it has a syntax error, refers to something that does not exist,
    /// or has mismatched types. Nothing has run.
    #[error("{reason}{}", at(*.line, *.column))]
    Invalid {
        /// A description of the error.
        reason: String,
        /// The line, starting at 1, if it is known.
        line: Option<u64>,
        /// The column, starting at 1, if it is known.
        column: Option<u64>,
    },
    /// The text of the query is too long.
    #[error("the query is {bytes} bytes long; at most {QUERY_BYTES_MAX} are allowed")]
    TooLong {
        /// The length of the query, in bytes.
        bytes: usize,
    },
    /// The query needs more memory than it is allowed to use.
    #[error("the query exceeds its memory limit: {reason}; {MEMORY_ADVICE}")]
    OverLimit {
        /// A description of the allocation that failed.
        reason: String,
    },
    /// Other queries are using the node's memory, or too many are waiting. A retry can succeed.
    #[error("the node is busy with other queries; retry later")]
    Busy,
    /// The query's result was left unread while other queries needed the memory. A retry can
    /// succeed.
    #[error(
        "the query was canceled because its result was not being read and other queries needed \
         the memory; run it again, and read the result without long pauses or save it to a file"
    )]
    Cancelled,
    /// The query failed while it ran, for example because of a division by zero.
    #[error("the query failed: {reason}")]
    Failed {
        /// A description of the failure.
        reason: String,
    },
    /// A table or a shard could not be read.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl SqlError {
    /// Converts an error that occurred during planning.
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
        // The rest of the message lists why each candidate signature does not match.
        let reason = reason.split(", errors:").next().unwrap_or_default();
        let reason = reason.trim_start_matches("Internal error: ").to_owned();
        Self::Invalid { reason: with_rewrite(reason), line, column }
    }

    /// Converts an error that occurred during execution.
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
            root => Self::Failed { reason: with_rewrite(words(root)) },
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

fn with_rewrite(reason: String) -> String {
    match REWRITES.iter().find(|(part, _)| reason.contains(part)) {
        Some((_, rewrite)) => format!("{}; {rewrite}", reason.trim_end_matches('.')),
        None => reason,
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

/// The first line of the root cause, without the context added around it.
pub(crate) fn words(error: &DataFusionError) -> String {
    first_line(&error.find_root().strip_backtrace())
}

fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().to_owned()
}
