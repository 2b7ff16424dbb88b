//! The contract between an interface that receives statements and their executor.

use std::pin::Pin;
use std::time::Duration;

use breccia_postgres_values::{Error, Result, SqlState, Value};

use crate::{Budget, Scope};

/// How often a statement is analyzed again after [`Outcome::Outdated`].
pub const REPLANS_MAX: usize = 200;

/// The connection or the API call on whose behalf a statement runs.
pub trait Host: Send + Sync {
    /// Returns the statement's scope, for work that is light enough for the calling task.
    fn scope(&self) -> Scope<'_>;

    /// Runs `work` on a thread with a large stack, and meters its memory. If the future is dropped,
    /// the work fails at its next check.
    fn compute(&self, work: Work) -> Pending<'_>;

    /// Passes a warning or a report of progress to the client.
    fn notice(&self, notice: Error);
}

/// Synchronous work of any duration.
pub type Work = Box<dyn FnOnce(&Scope<'_>, &dyn Budget) -> Result<()> + Send>;

/// The completion of some [`Work`].
pub type Pending<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// The settings that affect writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Whether a statement may commit in parts, which lifts the limits of a transaction.
    pub is_non_atomic: bool,
    /// Whether every write takes its general form, so that tests can compare the two.
    pub skips_short_paths: bool,
    /// Whether searches skip the row executor.
    pub is_analytical: bool,
    /// The limit on each wait for locks.
    pub lock_timeout: Option<Duration>,
}

/// The isolation level of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// `read committed` or `read uncommitted`.
    #[default]
    ReadCommitted,
    /// `repeatable read`, which is snapshot isolation.
    RepeatableRead,
    /// `serializable`.
    Serializable,
}

impl Isolation {
    /// Whether all statements of a transaction read the same snapshot.
    pub fn has_snapshot(self) -> bool {
        self != Self::ReadCommitted
    }
}

/// The ways in which a write ends without an error.
#[derive(Debug)]
pub enum Outcome {
    /// The write has committed, or is buffered in its transaction.
    Done(Written),
    /// The table has changed, and nothing was written. The node has refreshed its tables, and the
    /// statement must be analyzed again.
    Outdated,
}

/// The result of a write.
#[derive(Debug, Default)]
pub struct Written {
    /// The number of rows that were inserted, updated or deleted.
    pub count: u64,
    /// The rows of `returning`, which the receiver must charge to its account.
    pub rows: Vec<Vec<Value>>,
}

/// The error for a statement that was outdated [`REPLANS_MAX`] times.
pub fn outdated() -> Error {
    Error::new(SqlState::SERIALIZATION_FAILURE, "the table kept changing while the statement ran")
        .with_hint("Run the statement again.")
}
