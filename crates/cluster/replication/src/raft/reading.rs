//! The read barrier of a shard.
//!
//! A leader with a valid lease reads immediately. Otherwise, a read waits until a majority has
//! responded to a message that was sent after the read arrived. All waiting reads share that round
//! trip.

pub use breccia_raft::ReadMode;
use breccia_raft::{Moment, Role};
use breccia_types::LogIndex;
use tokio::sync::oneshot;

use super::clock;
use super::replica::{Replica, ReplicaState};
use super::status::Leadership;
use crate::consensus::{ProposeError, ReadBarrier, ReadError};

/// Maximum number of reads that may wait at one shard's barrier.
const READS_WAITING_MAX: usize = 65_536;

impl From<ProposeError> for ReadError {
    /// Converts the error of a replica that is not running.
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Closed => Self::Closed,
            error => Self::Failed { reason: error.to_string() },
        }
    }
}

/// A read that is waiting at the barrier.
pub(crate) struct WaitingRead {
    asked: Moment,
    mode: ReadMode,
    /// The index that must be applied, or `None` until this replica has confirmed its leadership.
    needed: Option<LogIndex>,
    reply: oneshot::Sender<Result<(), ReadError>>,
}

impl ReplicaState {
    /// Returns a barrier that passes when this leader has applied `index`, without confirming its
    /// leadership.
    pub(super) fn wait_until_applied(&mut self, index: LogIndex, now: Moment) -> ReadBarrier {
        let (reply, receiver) = oneshot::channel();
        let mode = ReadMode::Lease;
        self.reads.push(WaitingRead { asked: now, mode, needed: Some(index), reply });
        ReadBarrier::waiting(receiver)
    }
}

impl Replica {
    /// Waits until a read from this replica sees every write that was acknowledged before this
    /// call.
    pub(crate) fn read_barrier(&self, mode: ReadMode) -> ReadBarrier {
        if mode == ReadMode::Lease && self.published.may_read() {
            return ReadBarrier::passed();
        }
        let entered = self.on(|state, now| {
            if state.reads.len() >= READS_WAITING_MAX {
                return ReadBarrier::refused(ReadError::Busy);
            }
            let (reply, receiver) = oneshot::channel();
            let asked = state.raft.ask(now);
            // This triggers a round of heartbeats if one is needed.
            let needed = state.raft.read(now, asked, mode);
            state.reads.push(WaitingRead { asked, mode, needed, reply });
            ReadBarrier::waiting(receiver)
        });
        entered.unwrap_or_else(|| ReadBarrier::refused(self.not_running().into()))
    }

    /// Completes the reads that have passed the barrier, and fails those that never will.
    pub(crate) fn answer_reads(&self, state: &mut ReplicaState) {
        if state.reads.is_empty() {
            return;
        }
        let ReplicaState { raft, reads, position, seen, .. } = state;
        if raft.role() != Role::Leader {
            let leader = match seen.leadership() {
                Leadership::Other(hint) => hint,
                Leadership::Own | Leadership::Stopped => None,
            };
            for read in reads.drain(..) {
                let _ = read.reply.send(Err(ReadError::NotLeader { leader }));
            }
            return;
        }
        let (now, timeout) = (clock::now(), self.shared.timing.reply_timeout());
        let mut waiting = Vec::new();
        for mut read in reads.drain(..) {
            read.needed = read.needed.or_else(|| raft.read(now, read.asked, read.mode));
            let is_applied = |needed: LogIndex| needed <= position.log_id.index;
            // Send errors are ignored, because the client may have stopped waiting.
            if read.needed.is_some_and(is_applied) {
                let _ = read.reply.send(Ok(()));
            } else if now.since(read.asked) > timeout {
                let _ = read.reply.send(Err(ReadError::NoQuorum));
            } else {
                waiting.push(read);
            }
        }
        *reads = waiting;
    }
}
