//! What is to be done for a running replica from time to time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_raft::Role;
use breccia_types::{LogIndex, ReplicaId};
use tokio::time::Instant;

use super::clock;
use super::compaction::{Compaction, LogShare};
use super::replica::{Replica, State};
use super::shared::{GroupHealth, Shared};

/// Done at every heartbeat.
pub(crate) struct Duties {
    compaction: Compaction,
    stall: StallWatch,
}

/// Sees that what a majority has is not being applied.
struct StallWatch {
    applied: LogIndex,
    /// Since when nothing was applied although something could be.
    since: Instant,
    /// When leadership was last asked to move.
    moved: Option<Instant>,
}

impl Duties {
    pub(crate) fn new(log: LogShare) -> Self {
        let stall = StallWatch { applied: LogIndex::default(), since: Instant::now(), moved: None };
        Self { compaction: Compaction::new(log), stall }
    }

    /// Does what is due. `disk_full` says why the log waits for room, if it does.
    pub(crate) fn perform(&mut self, replica: &Arc<Replica>, disk_full: Option<String>) {
        let shared = &replica.shared;
        let is_stalled = self.stall.is_stalled(replica, disk_full.is_some());
        shared.set_health(match disk_full.or_else(|| replica.progress.disk_full()) {
            Some(reason) => GroupHealth::NoRoom { reason },
            None if is_stalled => GroupHealth::Stalled,
            None => GroupHealth::Running,
        });
        replica.on(|state, now| {
            state.raft.set_may_campaign(!is_stalled);
            replica.check_proposals(state, now);
            if is_stalled && state.raft.role() == Role::Leader {
                self.stall.move_leadership(shared, state);
            }
        });
        self.compaction.perform(replica);
    }
}

impl StallWatch {
    fn is_stalled(&mut self, replica: &Replica, is_disk_full: bool) -> bool {
        let applied = replica.progress.applied();
        // What a majority has may be stuck on the way to this replica's own disk, and so may what it
        // has not even taken in.
        let committed = replica.look(|state| state.raft.committed());
        // On a full disk that is no reason to hand over: if most disks are full nobody could take
        // over, and reads would end.
        let is_asked = !is_disk_full && replica.is_asked.load(Ordering::Acquire);
        if applied != self.applied || (committed <= applied && !is_asked) {
            self.applied = applied;
            self.since = Instant::now();
        }
        self.since.elapsed() > replica.shared.timing.apply_stall_max
    }

    fn move_leadership(&mut self, shared: &Shared, state: &mut State) {
        let pause = shared.timing.transfer_timeout();
        if self.moved.is_some_and(|moved| moved.elapsed() < pause) {
            return;
        }
        self.moved = Some(Instant::now());
        let shard = shared.shard;
        let Some(target) = best_successor(state, pause) else {
            return tracing::error!(%shard, "the leader does not apply, and no other could lead");
        };
        tracing::warn!(%shard, to = %target, "the leader does not apply: it hands over");
        state.raft.transfer(clock::now(), target);
    }
}

/// The other voter whose log reaches furthest, of those that answered of late.
fn best_successor(state: &State, late: Duration) -> Option<ReplicaId> {
    let membership = &state.raft.membership().membership;
    let now = clock::now();
    let voters = state.raft.peers().filter(|(replica, _)| membership.is_voter(*replica));
    let lively = voters.filter(|(_, peer)| peer.acked.is_some_and(|at| now.since(at) < late));
    lively.max_by_key(|(_, peer)| peer.matched).map(|(replica, _)| replica)
}
