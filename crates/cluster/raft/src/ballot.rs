//! Ballots, which identify leaderships, and the ids of log entries.

use std::fmt;

use breccia_types::{LogIndex, ReplicaId};

/// A term and the replica that may lead in it.
///
/// Ballots are ordered by term, then by replica. Two leaderships never share a ballot, so entries
/// with the same ballot were written by the same leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ballot {
    /// The term, which increases with every election.
    pub term: u64,
    /// The candidate or leader.
    pub replica: ReplicaId,
}

/// The id of an entry: its index and the ballot of the leader that wrote it. Two logs that contain
/// the same id are identical up to that entry.
///
/// Ids are ordered by ballot, then by index. This order decides which of two logs is more *up to
/// date*.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogId {
    /// The ballot of the leader that wrote the entry.
    pub ballot: Ballot,
    /// The index of the entry in the log.
    pub index: LogIndex,
}

impl Ballot {
    /// The ballot of a replica in a term.
    #[must_use]
    pub const fn new(term: u64, replica: ReplicaId) -> Self {
        Self { term, replica }
    }
}

impl LogId {
    /// The id of the entry that the leader with `ballot` wrote at `index`.
    #[must_use]
    pub const fn new(ballot: Ballot, index: LogIndex) -> Self {
        Self { ballot, index }
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.replica)
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.ballot)
    }
}
