//! The state of a connection's transaction and its savepoints.

use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{Error, Result, SqlState, Timestamp};
use breccia_resources::memory::Reservation;

use crate::settings::Settings;

/// A transaction. Every statement runs in one.
pub(crate) struct Transaction {
    pub(crate) block: Block,
    pub(crate) started_at: Timestamp,
    pub(crate) start: Checkpoint,
    /// The level, once a query, a write or a savepoint has fixed it.
    pub(crate) isolation: Option<Isolation>,
    /// Whether the database has a buffer for this transaction.
    pub(crate) is_buffered: bool,
    /// Whether the current statement is known to be the last of its message, or before a Sync.
    pub(crate) is_at_last_statement: bool,
    /// The number of writes that have committed without a buffer.
    pub(crate) committed_writes: u64,
    savepoints: Vec<Savepoint>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Block {
    /// One statement so far, without `begin`.
    Single,
    /// Several statements in one Query message or before one Sync, which commit at its end.
    Implicit,
    /// Started by `begin`.
    Explicit,
    /// An explicit block that accepts nothing but a rollback.
    Failed,
}

/// Everything that a rollback restores. Prepared statements are not transactional.
#[derive(Clone)]
pub(crate) struct Checkpoint {
    pub(crate) settings: Settings,
    /// The number of the next portal.
    pub(crate) portal_number: u64,
    /// The position in the buffer.
    pub(crate) mark: u64,
    /// The position among the advisory locks.
    pub(crate) lock_mark: usize,
}

pub(crate) struct Savepoint {
    pub(crate) name: String,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) _memory: Reservation,
}

impl Transaction {
    pub(crate) fn new(started_at: Timestamp, start: Checkpoint) -> Self {
        Self {
            block: Block::Single,
            started_at,
            start,
            isolation: None,
            is_buffered: false,
            is_at_last_statement: false,
            committed_writes: 0,
            savepoints: Vec::new(),
        }
    }

    pub(crate) fn is_explicit(&self) -> bool {
        matches!(self.block, Block::Explicit | Block::Failed)
    }

    /// Whether the commit directly follows the current statement.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_at_last_statement && !self.is_explicit()
    }

    pub(crate) fn save(&mut self, savepoint: Savepoint) {
        self.savepoints.push(savepoint);
    }

    /// Forgets a savepoint and all later ones. Returns whether writes were allowed at that point.
    pub(crate) fn release(&mut self, name: &str) -> Result<bool> {
        self.savepoints.truncate(self.position(name)? + 1);
        let was_writable = !self.latest().settings.values().is_read_only();
        self.savepoints.pop();
        Ok(was_writable)
    }

    /// Forgets the savepoints after the named one, and returns the state to restore.
    pub(crate) fn roll_back_to(&mut self, name: &str) -> Result<Checkpoint> {
        self.savepoints.truncate(self.position(name)? + 1);
        self.block = Block::Explicit;
        Ok(self.latest().clone())
    }

    /// Returns the latest state to which the transaction can return.
    pub(crate) fn latest(&self) -> &Checkpoint {
        self.savepoints.last().map_or(&self.start, |savepoint| &savepoint.checkpoint)
    }

    fn position(&self, name: &str) -> Result<usize> {
        self.savepoints.iter().rposition(|savepoint| savepoint.name == name).ok_or_else(|| {
            Error::new(
                SqlState::INVALID_SAVEPOINT_SPECIFICATION,
                format!("savepoint \"{name}\" does not exist"),
            )
        })
    }
}

/// The error for a change of the isolation level after it has been fixed.
pub(crate) fn late_isolation() -> Error {
    let message = "the isolation level must be set before any query or savepoint";
    Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message)
}
