//! The errors of queries.

use breccia_types::RequestError;
use datafusion::error::DataFusionError;
use thiserror::Error;

use crate::memory::Account;

/// Advice for a query that does not fit in memory.
pub(crate) const MEMORY_ADVICE: &str =
    "select fewer rows, columns or groups, add a LIMIT, or give the node more --memory";

/// The reason why a query returned no result.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SqlError {
    /// The engine cannot plan the query. Nothing has run.
    #[error("{reason}")]
    Invalid {
        /// A description of the error.
        reason: String,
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
    pub(crate) fn of_planning(error: &DataFusionError) -> Self {
        request_in(error).map_or_else(|| Self::Invalid { reason: words(error) }, Self::Request)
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
            root => Self::Failed { reason: words(root) },
        }
    }

    pub(crate) fn failed(error: &impl ToString) -> Self {
        Self::Failed { reason: error.to_string() }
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
