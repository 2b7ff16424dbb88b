//! Decides whether a node or a zone can be stopped without making a shard unavailable.

use std::collections::BTreeSet;

use breccia_types::{Member, NodeId, RequestError, Right, ShardId};
use futures::future::BoxFuture;

use crate::cluster::probe::Probes;
use crate::cluster::replica_health::ReplicaHealth;
use crate::handles::ClusterHandle;
use crate::report::overview::{ClusterOverview, ReplicaOverview, ShardOverview};

/// Whether a node can be stopped without making a shard unavailable.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StopCheck {
    /// The node.
    pub member: Member,
    /// The shards that would have no majority without the node.
    pub needed_by: Vec<ShardId>,
    /// The other nodes whose replicas of those shards are down, behind, damaged, or disconnected
    /// from each other.
    pub unavailable: Vec<Member>,
    /// The number of the running backup, if it would fail without the node.
    pub backup: Option<u64>,
    /// For how many seconds the oldest running query has been reading a snapshot on the node. A
    /// query does not make a stop unsafe, but a stopping node waits for it only for a limited time.
    pub longest_query_seconds: Option<u64>,
}

/// Whether several nodes, such as those of a zone, can be stopped together.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStopCheck {
    /// The nodes.
    pub members: Vec<Member>,
    /// The shards that would have no majority without the nodes.
    pub needed_by: Vec<ShardId>,
    /// The other nodes whose replicas of those shards are not healthy.
    pub unavailable: Vec<Member>,
    /// The number of the running backup, if it needs one of the nodes.
    pub backup: Option<u64>,
    /// The largest [`StopCheck::longest_query_seconds`] of the nodes.
    pub longest_query_seconds: Option<u64>,
}

impl ClusterHandle {
    /// Checks whether every shard would keep its majority if a node were stopped now. `name` is the
    /// node's id or one of its addresses.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such node, or as
    /// [`ReportsHandle::overview`](crate::handles::ReportsHandle::overview).
    pub fn check_stop<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<StopCheck, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            let member = self.member_called(name)?;
            let overview = self.node.reports().overview().await?;
            let probes = Probes::collect(&self.node.inner, &overview).await;
            Ok(StopCheck::new(member, &overview, &probes))
        })
    }
}

impl StopCheck {
    /// Whether neither a shard nor a backup needs the node.
    #[must_use]
    pub const fn is_safe(&self) -> bool {
        self.needed_by.is_empty() && self.backup.is_none()
    }

    pub(super) fn new(member: Member, overview: &ClusterOverview, probes: &Probes) -> Self {
        let GroupStopCheck { needed_by, unavailable, backup, longest_query_seconds, .. } =
            GroupStopCheck::new(vec![member.clone()], overview, probes);
        Self { member, needed_by, unavailable, backup, longest_query_seconds }
    }
}

impl GroupStopCheck {
    /// Whether neither a shard nor a backup needs the nodes.
    #[must_use]
    pub const fn is_safe(&self) -> bool {
        self.needed_by.is_empty() && self.backup.is_none()
    }

    pub(crate) fn new(members: Vec<Member>, overview: &ClusterOverview, probes: &Probes) -> Self {
        let stopping: Vec<_> = members.iter().map(|member| member.node).collect();
        let mut needed_by = Vec::new();
        let mut unhealthy = BTreeSet::new();
        let read_only = |node| {
            let found = overview.nodes.iter().find(|it| it.member.node == node);
            found?.status.as_ref()?.read_only.clone()
        };
        for mut shard in overview.shards.iter().cloned() {
            // A node that rejects writes may be unable to store the next entry. Such nodes can
            // still be stopped in turn, because that may be how their disks are enlarged.
            if stopping.iter().any(|node| read_only(*node).is_none()) {
                for replica in &mut shard.replicas {
                    replica.trouble = replica.trouble.take().or_else(|| read_only(replica.node));
                }
            }
            if let Some(nodes) = obstacles(&shard, &stopping, probes) {
                needed_by.push(ShardId::new(shard.shard));
                unhealthy.extend(nodes);
            }
        }
        let all = overview.nodes.iter().map(|node| &node.member);
        let unavailable = all.filter(|it| unhealthy.contains(&it.node)).cloned().collect();
        let reports = || stopping.iter().filter_map(|node| probes.0.get(node));
        let backup = reports().find_map(|probe| probe.backup);
        let longest_query_seconds = reports().filter_map(|probe| probe.longest_query_seconds).max();
        Self { members, needed_by, unavailable, backup, longest_query_seconds }
    }
}

/// Returns `None` if a shard can elect a leader without the stopping nodes, and otherwise the nodes
/// of its other voters that are unhealthy.
fn obstacles(shard: &ShardOverview, stopping: &[NodeId], probes: &Probes) -> Option<Vec<NodeId>> {
    let voters = || shard.replicas.iter().filter(|replica| replica.votes);
    let others = || voters().filter(|replica| !stopping.contains(&replica.node));
    let healthy = || others().filter(|it| is_healthy(it, ShardId::new(shard.shard), probes));
    let votes_for = |node| healthy().filter(|voter| probes.are_linked(voter.node, node)).count();
    if healthy().any(|candidate| votes_for(candidate.node) * 2 > voters().count()) {
        return None;
    }
    let is_fine =
        |node| healthy().any(|it| it.node == node) && votes_for(node) == healthy().count();
    Some(others().map(|replica| replica.node).filter(|node| !is_fine(*node)).collect())
}

/// Whether a replica is intact, in service, and close enough to its leader to take over.
fn is_healthy(replica: &ReplicaOverview, shard: ShardId, probes: &Probes) -> bool {
    ReplicaHealth::reported(replica).is_healthy()
        && !probes.is_stopping(replica.node)
        // Until a replica has caught up once, it reports the time since it was opened.
        && (replica.lag == Some(0) || !probes.is_starting(replica.node, shard))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::probe::Probe;
    use crate::report::status::ShardRole;

    /// A shard on nodes 1, 2 and so on, whose replicas have these lags. `None` means no response.
    fn shard(lags: &[Option<u64>]) -> ShardOverview {
        let replica = |(node, &lag): (u64, &Option<u64>)| {
            let (node, role) = (NodeId::new(node), lag.map(|_| ShardRole::Follower));
            ReplicaOverview { node, votes: true, role, lag, behind_millis: None, trouble: None }
        };
        let replicas = (1..).zip(lags).map(replica).collect();
        ShardOverview {
            shard: 0,
            slot_first: 0,
            slot_last: 1,
            leader: None,
            replicas,
            status: None,
        }
    }

    fn stop(node: u64, shard: &ShardOverview, of_second: &Probe) -> Option<Vec<u64>> {
        let probes = Probes([(NodeId::new(2), of_second.clone())].into());
        Some(
            obstacles(shard, &[NodeId::new(node)], &probes)?.into_iter().map(NodeId::get).collect(),
        )
    }

    #[test]
    fn a_node_may_be_stopped_while_the_others_are_a_majority_that_is_up_to_date() {
        let (here, late, silent) = (Some(0), Some(1_001), None);
        let table = [
            (vec![here], Some(vec![])),
            (vec![here, here], Some(vec![])),
            (vec![here, here, here], None),
            (vec![here, here, late], Some(vec![3])),
            (vec![here, silent, here], Some(vec![2])),
            (vec![silent, here, here], None),
            (vec![here, here, silent, here, here], None),
        ];
        for (lags, expected) in table {
            assert_eq!(stop(1, &shard(&lags), &Probe::default()), expected, "{lags:?}");
            assert_eq!(stop(9, &shard(&lags), &Probe::default()), None, "it has no replica");
        }
    }

    #[test]
    fn nodes_that_may_each_be_stopped_may_not_always_be_stopped_together() {
        let zone = [1, 2].map(NodeId::new);
        for (lags, expected) in [
            (vec![Some(0); 3], Some(vec![])),
            (vec![Some(0); 5], None),
            (vec![None, Some(0), Some(0), Some(0), Some(0)], None),
            (vec![Some(0), Some(0), None, Some(0), Some(0)], Some(vec![NodeId::new(3)])),
        ] {
            assert_eq!(obstacles(&shard(&lags), &zone, &Probes::default()), expected, "{lags:?}");
        }
    }

    #[test]
    fn no_node_is_safe_to_stop_while_a_shard_has_no_majority() {
        let mut shard = shard(&[Some(0), None, None, Some(0)]);
        shard.replicas[3].votes = false;
        for node in [1, 4, 9] {
            assert_eq!(stop(node, &shard, &Probe::default()), Some(vec![2, 3]), "node {node}");
        }
    }

    #[test]
    fn voters_with_a_one_way_link_are_not_a_majority() {
        let blocked = Probe { unreachable: [NodeId::new(3)].into(), ..Probe::default() };
        let answers = [1, 2, 3].map(|node| stop(node, &shard(&[Some(0); 3]), &blocked));
        assert_eq!(answers, [Some(vec![2, 3]), None, None]);
        assert_eq!(stop(1, &shard(&[Some(0); 5]), &blocked), None);
    }

    #[test]
    fn a_small_lag_counts_if_it_is_old_or_the_replica_has_never_caught_up() {
        let mut shard = shard(&[Some(0), Some(5), Some(0)]);
        assert_eq!(stop(1, &shard, &Probe::default()), None);
        let starting = Probe { starting: [ShardId::new(0)].into(), ..Probe::default() };
        assert_eq!(stop(1, &shard, &starting), Some(vec![2]));
        shard.replicas[1].behind_millis = Some(44_000);
        assert_eq!(stop(1, &shard, &Probe::default()), Some(vec![2]));
    }

    #[test]
    fn a_node_whose_links_are_unknown_does_not_count() {
        let silent = Probe { is_silent: true, ..Probe::default() };
        assert!(stop(1, &shard(&[Some(0); 3]), &silent).is_some());
    }
}
