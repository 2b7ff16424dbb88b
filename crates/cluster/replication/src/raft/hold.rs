//! Holds back a leader's proposals for a moment, so that its log has a known end.
//!
//! Held proposals stay in the queue. A hold is a deadline in the replica's state, so it ends
//! whatever happens to the node that requested it.

use std::time::Duration;

use breccia_raft::{Moment, ReadMode};
use breccia_types::{LogIndex, Timestamp};

use super::clock;
use super::cut::{CutError, CutState, CutToken};
use super::replica::Replica;

/// The time after which a hold ends by itself, unless its caller sets another limit.
pub const HOLD_MAX: Duration = Duration::from_millis(250);

/// The end of a log whose leader holds back proposals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Held {
    /// The leader's term.
    pub term: u64,
    /// The last entry of the log, which is committed and applied.
    pub index: LogIndex,
    /// The latest timestamp of any command up to that entry.
    pub timestamp: Timestamp,
}

/// A hold in the state of a replica.
pub(super) struct ActiveHold {
    token: CutToken,
    term: u64,
    index: LogIndex,
    until: Moment,
}

impl CutState {
    /// Whether proposals must stay in the queue. Reads the clock only if there is a hold.
    pub(super) fn is_holding(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| clock::now() < hold.until)
    }
}

impl Replica {
    /// Starts a hold that lasts at most `limit`, and waits until the whole log is applied.
    pub(super) async fn hold(&self, token: CutToken, limit: Duration) -> Result<Held, CutError> {
        let started = self.on(|state, now| {
            if !state.raft.takes_proposals() {
                return Err(CutError::NotLeader);
            }
            if state.cut.is_holding() {
                return Err(CutError::Busy);
            }
            let (term, index) = (state.raft.ballot().term, state.raft.log().last().index);
            state.cut.hold = Some(ActiveHold { token, term, index, until: now.after(limit) });
            Ok((term, index, state.wait_until_applied(index, now)))
        });
        let (term, index, applied) = started.ok_or(CutError::Stopped)??;
        let me = self.me.clone();
        // The next tick would also resume the proposals, but later.
        self.runtime.spawn(async move {
            tokio::time::sleep(limit).await;
            if let Some(replica) = me.upgrade() {
                replica.release_hold(token);
            }
        });
        let error = match tokio::time::timeout(limit, applied).await {
            Ok(Ok(())) => {
                let timestamp = self.inspect(|state| state.position.timestamp);
                return Ok(Held { term, index, timestamp });
            }
            Ok(Err(_)) => CutError::NotLeader,
            Err(_) => CutError::HoldExpired,
        };
        self.release_hold(token);
        Err(error)
    }

    /// Ends a hold, and confirms that no command was committed after `index` before this call.
    pub(super) async fn confirm_hold(
        &self,
        token: CutToken,
        term: u64,
        index: LogIndex,
    ) -> Result<(), CutError> {
        let is_same =
            |hold: &ActiveHold| (hold.token, hold.term, hold.index) == (token, term, index);
        let is_holding = self.inspect(|state| {
            state.cut.is_holding() && state.cut.hold.as_ref().is_some_and(is_same)
        });
        // The hold covers this replica's own proposals, and the barrier those of a later leader. A
        // lease is not enough, because this process may have been paused.
        let is_leader = is_holding && self.read_barrier(ReadMode::Strict).await.is_ok();
        self.release_hold(token);
        if self.leads_in() != Some(term) {
            Err(CutError::NotLeader)
        } else if !is_holding {
            Err(CutError::HoldExpired)
        } else if !is_leader {
            Err(CutError::NotLeader)
        } else {
            Ok(())
        }
    }

    /// Ends the hold of a cut, if it has one.
    pub(super) fn release_hold(&self, token: CutToken) {
        self.on(|state, _| state.cut.hold.take_if(|hold| hold.token == token));
    }
}
