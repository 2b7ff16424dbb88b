//! Periodic tasks for a running replica: health, timeouts and log compaction.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_raft::{LogId, Role};
use breccia_types::{LogIndex, ReplicaId};
use tokio::time::Instant;

use super::clock;
use super::compaction::{Compaction, LogShare};
use super::replica::{Replica, ReplicaState};
use super::retention::Retainer;
use super::shared::{GroupHealth, ReplicaShared};

/// The tasks that run once per heartbeat interval.
pub(crate) struct Duties {
    compaction: Compaction,
    retainer: Retainer,
    stall: StallWatch,
    /// The last entry that this run has recorded as committed.
    saved: LogId,
}

/// Detects that committed entries are not being applied.
struct StallWatch {
    applied: LogIndex,
    /// Time since which nothing has been applied although work was pending.
    since: Instant,
    /// Time of the last attempt to transfer leadership.
    moved: Option<Instant>,
}

impl Duties {
    pub(crate) fn new(log: LogShare, retainer: Retainer) -> Self {
        let stall = StallWatch { applied: LogIndex::default(), since: Instant::now(), moved: None };
        Self { compaction: Compaction::new(log), retainer, stall, saved: LogId::default() }
    }

    /// Runs the tasks that are due. `disk_full` is the reason why the log is waiting for storage,
    /// if it is.
    pub(crate) fn perform(&mut self, replica: &Arc<Replica>, disk_full: Option<String>) {
        let shared = &replica.shared;
        let is_stalled = self.stall.is_stalled(replica, disk_full.is_some());
        if disk_full.is_none() {
            self.save_committed(replica);
        }
        shared.set_health(match disk_full.or_else(|| replica.progress.disk_full()) {
            Some(reason) => GroupHealth::DiskFull { reason },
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
        self.compaction.perform(replica, &mut self.retainer);
    }

    /// Records the last committed entry, so that the replica can report its loss even after a crash.
    fn save_committed(&mut self, replica: &Replica) {
        let (committed, replicas) = replica.inspect(|ReplicaState { raft, .. }| {
            (raft.last_committed(), raft.membership().membership.nodes().len())
        });
        if replicas > 1 && committed != self.saved && replica.log.save_committed(committed).is_ok()
        {
            self.saved = committed;
        }
    }
}

impl StallWatch {
    fn is_stalled(&mut self, replica: &Replica, is_disk_full: bool) -> bool {
        let applied = replica.progress.applied();
        // Committed entries may be stuck on their way to this replica's own disk, and so may
        // proposals that the log writer has not collected yet.
        let committed = replica.inspect(|state| state.raft.committed());
        // On a full disk, uncollected proposals are no reason to transfer leadership: if most disks
        // are full, no replica could take over, and reads would fail too.
        let is_supply_requested =
            !is_disk_full && replica.is_supply_requested.load(Ordering::Acquire);
        if applied != self.applied || (committed <= applied && !is_supply_requested) {
            self.applied = applied;
            self.since = Instant::now();
        }
        self.since.elapsed() > replica.shared.timing.apply_stall_max
    }

    fn move_leadership(&mut self, shared: &ReplicaShared, state: &mut ReplicaState) {
        let pause = shared.timing.transfer_timeout();
        if self.moved.is_some_and(|moved| moved.elapsed() < pause) {
            return;
        }
        self.moved = Some(Instant::now());
        let shard = shared.shard;
        let Some(target) = best_successor(state, pause) else {
            return tracing::error!(
                %shard,
                "the leader is not applying entries, and no other replica can take over"
            );
        };
        tracing::warn!(
            %shard,
            to = %target,
            "the leader is not applying entries; transferring leadership"
        );
        state.raft.transfer(clock::now(), target);
    }
}

/// The voter with the longest matching log among those that responded within `late`.
fn best_successor(state: &ReplicaState, late: Duration) -> Option<ReplicaId> {
    let membership = &state.raft.membership().membership;
    let now = clock::now();
    let voters = state.raft.peers().filter(|(replica, _)| membership.is_voter(*replica));
    let lively = voters.filter(|(_, peer)| peer.acked.is_some_and(|at| now.since(at) < late));
    lively.max_by_key(|(_, peer)| peer.matched).map(|(replica, _)| replica)
}
