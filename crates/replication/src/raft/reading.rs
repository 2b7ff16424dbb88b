//! The read barrier of a shard.
//!
//! A leader whose lease is beyond doubt reads at once. Otherwise a read waits until a majority has
//! answered a message that was sent after it came; all reads that wait share that round.

pub use breccia_raft::ReadMode;
use breccia_raft::{Moment, Role};
use breccia_types::LogIndex;
use tokio::sync::oneshot;

use super::clock;
use super::replica::{Replica, State};
use super::status::Leadership;
use crate::consensus::{ProposeError, ReadBarrier, ReadError};

/// Reads that may wait for one shard's barrier.
const READS_WAITING_MAX: usize = 65_536;

impl From<ProposeError> for ReadError {
    /// Why nothing can be read while the replica does not run.
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Closed => Self::Closed,
            error => Self::Failed { reason: error.to_string() },
        }
    }
}

/// A read that waits.
pub(crate) struct WaitingRead {
    asked: Moment,
    mode: ReadMode,
    /// What must be applied; `None` until this replica is known to lead.
    needed: Option<LogIndex>,
    reply: oneshot::Sender<Result<(), ReadError>>,
}

impl Replica {
    /// Waits until a read of this replica sees everything acknowledged before this call.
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
            // Has the others asked, if that is needed.
            let needed = state.raft.read(now, asked, mode);
            state.reads.push(WaitingRead { asked, mode, needed, reply });
            ReadBarrier::waiting(receiver)
        });
        entered.unwrap_or_else(|| ReadBarrier::refused(self.not_running().into()))
    }

    /// Answers reads whose barrier is passed, or never will be.
    pub(crate) fn answer_reads(&self, state: &mut State) {
        if state.reads.is_empty() {
            return;
        }
        let State { raft, reads, position, seen, .. } = state;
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
        let (now, patience) = (clock::now(), self.shared.timing.reply_timeout());
        let mut waiting = Vec::new();
        for mut read in reads.drain(..) {
            read.needed = read.needed.or_else(|| raft.read(now, read.asked, read.mode));
            let is_applied = |needed: LogIndex| needed <= position.log_id.index;
            // A client that went away no longer wants to read.
            if read.needed.is_some_and(is_applied) {
                let _ = read.reply.send(Ok(()));
            } else if now.since(read.asked) > patience {
                let _ = read.reply.send(Err(ReadError::NoQuorum));
            } else {
                waiting.push(read);
            }
        }
        *reads = waiting;
    }
}
