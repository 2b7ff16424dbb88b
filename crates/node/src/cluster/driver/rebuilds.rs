//! Decides when to rebuild a replica that has a damaged file but is still in service.
//!
//! Such a replica still votes, and most of its rows are intact. It is therefore removed only while
//! the shard can do without it. Until then, no other step may remove the last intact copy.

use std::collections::BTreeSet;

use breccia_ring::{Placement, Plan, ReplicaPlace, Role, Stuck};
use breccia_types::{NodeId, ReplicaId, ShardId};

use crate::cluster::control::LedShard;

/// Returns the one of the `damaged` replicas of a shard that can be rebuilt now, if any. `placed`
/// are its replicas in the placement, and `writable` the nodes that respond and accept writes.
pub(super) fn next_rebuild(
    led: &LedShard,
    placed: &[ReplicaPlace],
    damaged: &BTreeSet<(ShardId, ReplicaId)>,
    writable: &BTreeSet<NodeId>,
) -> Option<ReplicaId> {
    let is_damaged = |replica: &ReplicaId| damaged.contains(&(led.shard, *replica));
    let voters = || led.members.voters.iter().map(|(replica, _)| *replica);
    // Without an intact voter, there is nothing to copy.
    if led.is_changing || voters().all(|voter| is_damaged(&voter)) {
        return None;
    }
    let is_available = |(replica, node): &(ReplicaId, NodeId)| {
        led.has_caught_up(*replica) && writable.contains(node)
    };
    let can_spare_voter = voters().count() >= 3 && led.members.voters.iter().all(is_available);
    let learners = led.members.learners.iter().map(|(replica, _)| *replica);
    // A learner leaves the log before the placement. In between, it must not be added again.
    let removed = placed.iter().map(|place| place.replica).filter(|it| !led.members.has(*it));
    removed.chain(learners).chain(voters().filter(|_| can_spare_voter)).find(is_damaged)
}

/// Stops the plan of each shard before a step that would remove or demote an intact replica and
/// leave only `damaged` voters. The replicas of `lost` nodes do not count as intact.
pub(super) fn keep_intact_copies(
    plan: &mut Plan,
    placement: &Placement,
    damaged: &BTreeSet<ReplicaId>,
    lost: &BTreeSet<NodeId>,
) {
    if damaged.is_empty() {
        return;
    }
    let (mut placement, mut blocked) = (placement.clone(), BTreeSet::new());
    plan.steps.retain(|step| {
        let shard = step.shard();
        let Ok(next) = placement.after(step) else { return !blocked.contains(&shard) };
        let intact = |placement: &Placement| {
            let places = placement.replicas(shard).iter();
            let intact =
                places.filter(|it| !damaged.contains(&it.replica) && !lost.contains(&it.node));
            (intact.clone().filter(|it| it.role == Role::Voter).count(), intact.count())
        };
        let (before, after) = (intact(&placement), intact(&next));
        if after.0 == 0 && after < before {
            blocked.insert(shard);
        }
        // Later steps refer to the replica IDs that all earlier ones assign.
        placement = next;
        !blocked.contains(&shard)
    });
    plan.stuck.extend(blocked.into_iter().map(|shard| (shard, Stuck::Damaged)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::control::MembersSeen;

    /// Decides for replicas 1 to 4, of which the first lead and vote, and the others are learners.
    /// Replica 5 is a learner that is placed, but not in the log.
    fn decide(voters: u64, damaged: &[u64], behind: u64, read_only: u64) -> Option<u64> {
        let (shard, place) = (ShardId::new(0), |it| (ReplicaId::new(it), NodeId::new(it)));
        let learners = (voters + 1..=4).map(place).collect();
        let voters = (1..=voters).map(place).collect();
        let lag = |it| (ReplicaId::new(it), if it == behind { u64::MAX } else { 0 });
        let led = LedShard {
            shard,
            replica: ReplicaId::new(1),
            term: 1,
            members: MembersSeen { version: (1, 1), voters, learners },
            is_changing: false,
            answering: (2..=4).map(lag).collect(),
            bytes: 0,
        };
        let damaged = damaged.iter().map(|it| (shard, ReplicaId::new(*it))).collect();
        let writable = (1..=4).filter(|it| *it != read_only).map(NodeId::new).collect();
        let ((replica, node), mut placed) = (place(5), led.members.places());
        placed.push(ReplicaPlace { replica, node, role: Role::Learner });
        next_rebuild(&led, &placed, &damaged, &writable).map(ReplicaId::get)
    }

    #[test]
    fn a_replica_is_rebuilt_only_while_the_shard_can_do_without_it() {
        assert_eq!(decide(3, &[], 0, 0), None);
        assert_eq!(decide(3, &[1], 0, 0), Some(1));
        assert_eq!(decide(3, &[2, 3], 0, 0), Some(2), "one at a time");
        assert_eq!(decide(2, &[2], 0, 0), None, "the first rebuild has not finished");
        assert_eq!(decide(3, &[1, 2, 3], 0, 0), None, "no voter is intact");
        assert_eq!(decide(3, &[2], 3, 0), None, "another voter is behind");
        assert_eq!(decide(3, &[2], 0, 3), None, "another voter has a full disk");
        assert_eq!(decide(1, &[2], 0, 0), Some(2), "a learner");
        assert_eq!(decide(3, &[2, 5], 3, 0), Some(5), "a learner that has left the log");
        assert_eq!(decide(1, &[1, 2], 0, 0), None);
    }
}
