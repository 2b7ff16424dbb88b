//! The interface between the code that proposes commands and the code that replicates and applies
//! them.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use breccia_activity::{Stage, Wait, trace};
use breccia_types::limits::PROPOSAL_BYTES_MAX;
use breccia_types::{Command, NodeId, Outcome, ReplicaId};
use thiserror::Error;
use tokio::sync::oneshot;

/// The operations that a shard's leader offers on its log.
pub trait ShardConsensus: Send + Sync {
    /// Appends commands to the log, consecutively and in order. The commands are already queued
    /// when this method returns; awaiting the proposal only waits for the outcomes. Dropping the
    /// proposal does not withdraw the commands.
    fn propose(&self, commands: Vec<Command>) -> Proposal;

    /// Waits until a read from this replica sees every write that was acknowledged before this
    /// call.
    fn read_barrier(&self) -> ReadBarrier;

    /// The current status of the shard's log.
    fn status(&self) -> ConsensusStatus;
}

/// The reason why an entry was not applied.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ApplyError {
    /// The disk is full, or storage has another transient error. Nothing is visible, and the
    /// commands may be retried.
    #[error("storage is temporarily unavailable: {reason}")]
    ReadOnly {
        /// A description of the cause.
        reason: String,
    },
    /// The shard's data can no longer be trusted.
    #[error("the shard is out of service: {reason}")]
    Quarantined {
        /// A description of the cause.
        reason: String,
    },
    /// Storage failed; whether the entry survives is unknown.
    #[error("storage failed: {reason}")]
    Storage {
        /// A description of the cause.
        reason: String,
    },
}

/// The reason why a proposal returned no outcomes.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The proposal queue is full. Nothing was queued.
    #[error("too many writes are queued for the log")]
    Busy,
    /// The commands are too large for one entry. Nothing was queued.
    #[error(
        "{commands} commands of {bytes} bytes in total exceed the limit of {PROPOSAL_BYTES_MAX} \
         bytes per proposal"
    )]
    TooLarge {
        /// The number of commands.
        commands: usize,
        /// The total size of the commands in bytes.
        bytes: usize,
    },
    /// The log is closed. Nothing was queued.
    #[error("the log is closed")]
    Closed,
    /// The entry was not applied.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The commands may or may not have been applied, and no outcome will be reported.
    #[error("the outcome is unknown")]
    Unknown,
    /// This replica is not the leader. Nothing was queued.
    #[error("this replica is not the leader of the shard")]
    NotLeader {
        /// The current leader, if this replica knows it.
        leader: Option<LeaderHint>,
    },
    /// The leader has not heard from a majority for too long, or was only just elected. Nothing was
    /// written, so the proposal can be retried shortly.
    #[error("cannot reach a majority of the shard's replicas")]
    NoQuorum,
    /// The replica failed, and is being restarted or has been quarantined. Nothing was written.
    #[error("the replica failed: {reason}")]
    Failed {
        /// A description of the failure.
        reason: String,
    },
}

/// The probable leader of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LeaderHint {
    /// The leader's replica.
    pub replica: ReplicaId,
    /// The leader's node.
    pub node: NodeId,
}

/// The reason why a replica cannot serve a linearizable read.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReadError {
    /// Too many reads are already waiting.
    #[error("too many reads are waiting")]
    Busy,
    /// The log is closed.
    #[error("the log is closed")]
    Closed,
    /// This replica is not the leader.
    #[error("this replica is not the leader of the shard")]
    NotLeader {
        /// The current leader, if this replica knows it.
        leader: Option<LeaderHint>,
    },
    /// The leader could not confirm its leadership. A retry may succeed shortly.
    #[error("cannot reach a majority of the shard's replicas")]
    NoQuorum,
    /// The replica failed, and is being restarted or has been quarantined.
    #[error("the replica failed: {reason}")]
    Failed {
        /// A description of the failure.
        reason: String,
    },
}

/// The status of a shard's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsensusStatus {
    /// Whether this node is the shard's leader.
    pub is_leader: bool,
    /// The number of replicas of the shard, including this one.
    pub replicas: usize,
    /// The number of commands that are queued for the log.
    pub waiting: usize,
}

/// A future that resolves to the outcomes of proposed commands.
#[derive(Debug)]
#[must_use = "await the proposal to get its outcomes"]
pub struct Proposal(ProposalState);

#[derive(Debug)]
enum ProposalState {
    Waiting(oneshot::Receiver<ProposalReply>),
    Refused(Option<ProposeError>),
}

/// The outcomes of a proposal, and the wait for its entry if that was applied. Timing each entry
/// instead of each proposal saves reading the clock.
pub(crate) type ProposalReply = (Result<Vec<Outcome>, ProposeError>, Option<Wait>);

impl Proposal {
    /// Creates a proposal that fails immediately with `error`.
    pub const fn refused(error: ProposeError) -> Self {
        Self(ProposalState::Refused(Some(error)))
    }

    pub(crate) const fn waiting(receiver: oneshot::Receiver<ProposalReply>) -> Self {
        Self(ProposalState::Waiting(receiver))
    }
}

impl Drop for Proposal {
    fn drop(&mut self) {
        // The client gave up before the entry was committed.
        if let ProposalState::Waiting(_) = self.0 {
            trace::on_waited_untimed(Stage::Replication);
        }
    }
}

impl Future for Proposal {
    type Output = Result<Vec<Outcome>, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            ProposalState::Refused(error) => {
                Poll::Ready(Err(error.take().unwrap_or(ProposeError::Unknown)))
            }
            ProposalState::Waiting(receiver) => {
                let lost = |_| (Err(ProposeError::Unknown), None);
                let (result, wait) = ready!(Pin::new(receiver).poll(context)).unwrap_or_else(lost);
                match &wait {
                    Some(wait) => trace::on_waited(wait),
                    None => trace::on_waited_untimed(Stage::Replication),
                }
                self.0 = ProposalState::Refused(None);
                Poll::Ready(result)
            }
        }
    }
}

/// A future that resolves when a linearizable read may begin.
#[derive(Debug)]
#[must_use = "await the barrier before reading"]
pub struct ReadBarrier(BarrierState);

#[derive(Debug)]
enum BarrierState {
    Passed,
    Refused(Option<ReadError>),
    Waiting { receiver: oneshot::Receiver<Result<(), ReadError>>, _timed: trace::Waiting },
}

impl ReadBarrier {
    /// Creates a barrier that succeeds immediately, for a replica that has every acknowledged
    /// write.
    pub const fn passed() -> Self {
        Self(BarrierState::Passed)
    }

    /// Creates a barrier that fails immediately with `error`.
    pub const fn refused(error: ReadError) -> Self {
        Self(BarrierState::Refused(Some(error)))
    }

    pub(crate) fn waiting(receiver: oneshot::Receiver<Result<(), ReadError>>) -> Self {
        Self(BarrierState::Waiting { receiver, _timed: trace::wait(Stage::Replication) })
    }
}

impl Future for ReadBarrier {
    type Output = Result<(), ReadError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            BarrierState::Passed => Poll::Ready(Ok(())),
            BarrierState::Refused(error) => {
                Poll::Ready(Err(error.take().unwrap_or(ReadError::Closed)))
            }
            BarrierState::Waiting { receiver, .. } => Pin::new(receiver)
                .poll(context)
                .map(|received| received.unwrap_or(Err(ReadError::Closed))),
        }
    }
}
