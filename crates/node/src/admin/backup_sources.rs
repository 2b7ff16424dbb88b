//! Chooses the replicas from which a backup is made.

use std::collections::BTreeMap;

use breccia_types::{NodeId, ShardId};

use crate::cluster::replica_health::ReplicaHealth;
use crate::report::overview::{ReplicaOverview, ShardOverview};
use crate::report::status::ShardRole;

/// Chooses the node that sends each shard: the same as for the `last` backup if possible, and
/// otherwise the follower that sends the fewest shards. A leader is the last choice, because its
/// shard's writes wait while it links its files.
pub(super) fn choose_replicas(
    shards: &[ShardOverview],
    last: &[(ShardId, NodeId)],
) -> Result<BTreeMap<ShardId, NodeId>, String> {
    let last: BTreeMap<_, _> = last.iter().copied().collect();
    let mut chosen = BTreeMap::new();
    let mut open = Vec::new();
    for overview in shards {
        let shard = ShardId::new(overview.shard);
        if overview.leader.is_none() {
            return Err(format!("shard {shard} has no leader; see `breccia doctor`"));
        }
        let current = overview.replicas.iter().filter(|replica| is_current(replica));
        let nodes: Vec<_> = current.map(|replica| replica.node).collect();
        match last.get(&shard).filter(|node| nodes.contains(node)) {
            Some(node) => chosen.extend([(shard, *node)]),
            None => open.push((shard, overview.leader, nodes)),
        }
    }
    let mut loads = BTreeMap::<NodeId, usize>::new();
    for node in chosen.values() {
        *loads.entry(*node).or_default() += 1;
    }
    for (shard, leader, nodes) in open {
        let cost = |node: &NodeId| (leader == Some(*node), loads.get(node).copied(), *node);
        let node = nodes.into_iter().min_by_key(cost).ok_or_else(|| {
            format!("shard {shard} has no replica that is current and intact; see `breccia doctor`")
        })?;
        *loads.entry(node).or_default() += 1;
        chosen.insert(shard, node);
    }
    Ok(chosen)
}

fn is_current(replica: &ReplicaOverview) -> bool {
    // A learner may be about to be removed, or may still be waiting for its snapshot.
    replica.role != Some(ShardRole::Learner) && ReplicaHealth::reported(replica).is_healthy()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three shards with followers on the nodes 1 to 3.
    fn shards() -> Vec<ShardOverview> {
        let replica = |node| ReplicaOverview {
            node: NodeId::new(node),
            votes: true,
            role: Some(ShardRole::Follower),
            lag: Some(0),
            behind_millis: Some(0),
            trouble: None,
        };
        let shard = |shard| ShardOverview {
            shard,
            slot_first: 0,
            slot_last: 0,
            leader: Some(NodeId::new(1)),
            replicas: (1..=3).map(replica).collect(),
            status: None,
        };
        (0..3).map(shard).collect()
    }

    #[test]
    fn replicas_are_those_of_the_last_backup_if_they_are_fit_and_otherwise_spread() {
        type Change = fn(&mut ReplicaOverview);
        let table: [(&[u64], Change, [u64; 3]); 7] = [
            (&[], |_| {}, [2, 3, 2]),
            (&[3, 3, 3], |_| {}, [3, 3, 3]),
            (&[9, 1], |_| {}, [2, 1, 3]),
            (&[3, 1, 3], |it| it.trouble = Some("damaged".to_owned()), [2, 1, 3]),
            (&[3, 1, 3], |it| it.behind_millis = Some(5_001), [2, 1, 3]),
            (&[3, 1, 3], |it| it.role = None, [2, 1, 3]),
            (&[3, 1, 3], |it| it.role = Some(ShardRole::Learner), [2, 1, 3]),
        ];
        for (last, change, expected) in table {
            let mut shards = shards();
            change(&mut shards[0].replicas[2]);
            let last: Vec<_> =
                (0..).zip(last).map(|(s, n)| (ShardId::new(s), NodeId::new(*n))).collect();
            let chosen = choose_replicas(&shards, &last).expect("a choice");
            assert_eq!(chosen.values().map(|node| node.get()).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_shard_without_a_leader_or_a_fit_replica_is_named() {
        let mut shards = shards();
        shards[2].replicas.clear();
        assert!(choose_replicas(&shards, &[]).expect_err("none").contains("s2 has no replica"));
        shards[1].leader = None;
        assert!(choose_replicas(&shards, &[]).expect_err("none").contains("s1 has no leader"));
    }
}
