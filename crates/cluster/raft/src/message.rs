//! The messages that the replicas of a group exchange.

use breccia_types::{LogIndex, ReplicaId};
use bytes::Bytes;

use crate::ballot::{Ballot, LogId};
use crate::membership::Membership;
use crate::moment::Moment;

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The id of the entry.
    pub id: LogId,
    /// The content of the entry.
    pub content: Content,
}

/// The content of a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// The no-op entry with which every leadership begins.
    Blank,
    /// Commands, in an encoding that is opaque to this crate.
    Commands(Bytes),
    /// The membership of the group from this entry on.
    Members(Membership),
}

impl LogEntry {
    /// The approximate size of the entry in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        match &self.content {
            Content::Commands(commands) => size_of::<Self>() + commands.len(),
            Content::Blank | Content::Members(_) => size_of::<Self>(),
        }
    }
}

/// An outgoing message and its recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// The recipient.
    pub to: ReplicaId,
    /// The message.
    pub message: Message,
}

/// A message between replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A leader's entries, or its heartbeat.
    Append(Append),
    /// The response to [`Message::Append`].
    Appended(Appended),
    /// A candidate's request for a vote or a pre-vote.
    Vote(VoteRequest),
    /// The response to [`Message::Vote`].
    Voted(Voted),
    /// A request from the leader that the recipient start an election immediately.
    TakeOver {
        /// The leader's ballot.
        ballot: Ballot,
    },
}

/// A request to append entries. Without entries, the request is a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The id of the entry that precedes `entries`.
    pub previous: LogId,
    /// Consecutive entries.
    pub entries: Vec<LogEntry>,
    /// An index that the leader knows to be committed.
    pub committed: LogIndex,
    /// Send time, by the leader's clock.
    pub sent: Moment,
}

/// A replica's response to [`Append`], which reports how much of the leader's log it has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// The highest ballot that the replica has promised itself to. If it is higher than the
    /// leader's, the other fields are meaningless.
    pub ballot: Ballot,
    /// Send time of the latest request that this response covers, by the leader's clock.
    pub sent: Moment,
    /// Last index at which the replica's log is known to match the leader's.
    pub received: LogIndex,
    /// Last matching index that is durable on the replica.
    pub durable: LogIndex,
    /// Set if the last request was rejected: the logs match at most up to this entry.
    pub conflict: Option<LogId>,
}

/// A candidate's request for a vote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoteRequest {
    /// The ballot that the candidate is campaigning for.
    pub ballot: Ballot,
    /// The last entry of the candidate's log.
    pub last: LogId,
    /// The reason for the request.
    pub why: VoteReason,
}

/// The reason for a vote request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum VoteReason {
    /// The candidate asks whether it would be elected. The voter promises nothing.
    PreVote,
    /// The candidate has not heard from a leader within the election timeout.
    ElectionTimeout,
    /// The leader asked the candidate to take over.
    Transfer,
}

/// A voter's response to a [`VoteRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Voted {
    /// The ballot in the request.
    pub ballot: Ballot,
    /// The reason in the request.
    pub why: VoteReason,
    /// Whether the vote is granted or, for a pre-vote, would be granted.
    pub granted: bool,
    /// The highest ballot that the voter has promised itself to.
    pub promised: Ballot,
}
