//! What the nodes say of themselves and of the shards they lead, and what follows from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_ring::{
    Assignment, HashRing, Intake, Placement, ReplicaPlace, RingError, RingNode, Role, Weight,
};
use breccia_service::meta::{ClusterState, PlacementOf};
use breccia_types::{KeysHeld, Member, MemberStatus, NodeId, ReplicaId, ShardId};
use futures::future::join_all;
use tokio::time::Instant;

use super::Driver;
use crate::cluster::control::{Answer, Ask, LedShard, MembersSeen};

/// How long a node may take to say what it leads.
const REPORT_WITHIN: Duration = Duration::from_secs(1);
/// How long a node must have been missed before it is taken for replaced by one that has its
/// address. Nodes that come back with swapped addresses find each other sooner.
const REPLACED_AFTER: Duration = Duration::from_secs(5);
/// The most voters of the meta shard; further nodes follow it without a vote.
const META_VOTERS_MAX: usize = 5;

/// What one run of leading the meta shard remembers.
#[derive(Default)]
pub(super) struct Watch {
    /// When each node was last heard, by this one or by a shard's leader, or first missed.
    pub(super) heard: BTreeMap<NodeId, Instant>,
    /// When each node last answered this one, or was first asked.
    answered: BTreeMap<NodeId, Instant>,
    /// Leaders that could not be moved, and since when.
    pub(super) unmoved: BTreeMap<ShardId, Instant>,
}

/// What the nodes say, and what follows from it.
pub(super) struct Look {
    pub(super) state: Arc<ClusterState>,
    /// Every shard that has a leader, as the leader of the highest term sees it.
    pub(super) led: BTreeMap<ShardId, (NodeId, LedShard)>,
    pub(super) answering: BTreeSet<NodeId>,
    pub(super) lost: BTreeSet<NodeId>,
    /// Those of the lost in whose place there is another.
    pub(super) replaced: BTreeSet<NodeId>,
    /// Those that have not answered for a while and vote nowhere, as of a node that joined and
    /// could not serve: no shard waits for them.
    pub(super) unsettled: BTreeSet<NodeId>,
    /// Those that did not answer just now, but for those that only this one cannot reach.
    pub(super) absent: BTreeSet<NodeId>,
    /// Those whose shards are to go elsewhere: the replaced, and those that are told to leave.
    pub(super) draining: BTreeSet<NodeId>,
    /// Those that have left: they are to be forgotten.
    pub(super) left: BTreeSet<NodeId>,
    /// The nodes that take no writes, and those whose clock is wrong: no shard is to be led there.
    pub(super) passed_over: BTreeSet<NodeId>,
    /// Those of them that take no writes.
    pub(super) read_only: BTreeSet<NodeId>,
    pub(super) damaged: BTreeSet<(ShardId, ReplicaId)>,
    /// The keys of those that answered, unless they are registering a new node.
    pub(super) keys: BTreeMap<NodeId, KeysHeld>,
}

/// What the nodes answered.
#[derive(Default)]
struct Answers {
    led: BTreeMap<ShardId, (NodeId, LedShard)>,
    answering: BTreeSet<NodeId>,
    /// They answer, and keep nothing that they are given.
    failed: BTreeSet<NodeId>,
    passed_over: BTreeSet<NodeId>,
    read_only: BTreeSet<NodeId>,
    damaged: BTreeSet<(ShardId, ReplicaId)>,
    keys: BTreeMap<NodeId, KeysHeld>,
}

impl Driver {
    /// Asks every node what it leads.
    pub(super) async fn look(&self, state: Arc<ClusterState>, watch: &mut Watch) -> Look {
        let asked = state.members.keys().map(async |node| {
            let answer = self.ask(*node, Ask::Led, REPORT_WITHIN).await;
            (*node, answer)
        });
        let now = Instant::now();
        let mut answers = Answers::default();
        for (node, answer) in join_all(asked).await {
            if let Ok(answer) = answer {
                answers.take(node, answer);
            }
        }
        let heard = watch.note(&answers, &state, now);
        Look::new((state, answers), watch, (now, self.replace_after, &heard))
    }
}

impl Answers {
    fn take(&mut self, node: NodeId, answer: Answer) {
        let Answer::Led {
            shards,
            damaged,
            is_read_only,
            has_failed,
            is_off_time,
            keys,
            is_registering,
        } = answer
        else {
            return;
        };
        self.keys.extend((!is_registering).then_some((node, keys)));
        if has_failed {
            self.failed.insert(node)
        } else {
            self.answering.insert(node)
        };
        self.damaged.extend(damaged);
        self.passed_over.extend((is_read_only || is_off_time).then_some(node));
        self.read_only.extend(is_read_only.then_some(node));
        for shard in shards {
            let known = self.led.get(&shard.shard);
            if known.is_none_or(|(_, known)| known.term < shard.term) {
                self.led.insert(shard.shard, (node, shard));
            }
        }
    }
}

impl Watch {
    /// Notes who answered. Returns the nodes that leaders hear: one that only this node cannot reach is missed by
    /// nobody else.
    fn note(&mut self, answers: &Answers, state: &ClusterState, now: Instant) -> BTreeSet<NodeId> {
        for node in state.members.keys() {
            self.heard.entry(*node).or_insert(now);
            self.answered.entry(*node).or_insert(now);
        }
        let answering = answers.answering.iter().map(|node| (*node, now));
        self.answered.extend(answering.clone());
        let led = answers.led.values();
        let heard = led.flat_map(|(_, led)| led.nodes_that_answer());
        let heard: BTreeSet<_> = heard.filter(|node| !answers.failed.contains(node)).collect();
        self.heard.extend(answering.chain(heard.iter().map(|node| (*node, now))));
        self.heard.retain(|node, _| state.members.contains_key(node));
        self.answered.retain(|node, _| state.members.contains_key(node));
        heard
    }
}

impl Look {
    /// What follows from the answers, and from who was heard when.
    fn new(
        (state, answers): (Arc<ClusterState>, Answers),
        watch: &Watch,
        (now, replace_after, heard): (Instant, Duration, &BTreeSet<NodeId>),
    ) -> Self {
        let Answers { led, answering, passed_over, read_only, damaged, keys, .. } = answers;
        let is_since = |of: &BTreeMap<NodeId, Instant>, node: NodeId, longest: Duration| {
            of.get(&node).is_some_and(|at| now.duration_since(*at) > longest)
        };
        let nodes = |which: &dyn Fn(&Member) -> bool| -> BTreeSet<NodeId> {
            let members = state.members.values().filter(|member| which(member));
            members.map(|member| member.node).collect()
        };
        // A node that was started anew with an empty directory never comes back as it was. One
        // whose address another has by chance is heard of again.
        let is_missed = |node: NodeId| is_since(&watch.heard, node, REPLACED_AFTER);
        let replaced =
            nodes(&|member| is_missed(member.node) && is_replaced(&state, &answering, member));
        let lost = nodes(&|Member { node, .. }| {
            replaced.contains(node)
                || !answering.contains(node) && is_since(&watch.heard, *node, replace_after)
        });
        // What leaders heard a moment ago says nothing of a node that ended since.
        let is_out_of_reach =
            |node: NodeId| heard.contains(&node) && is_since(&watch.answered, node, REPLACED_AFTER);
        let absent =
            nodes(&|member| !answering.contains(&member.node) && !is_out_of_reach(member.node));
        let leaves = |member: &Member| member.status == MemberStatus::Draining;
        let draining = nodes(&|member| replaced.contains(&member.node) || leaves(member));
        let left = nodes(&|member| {
            replaced.contains(&member.node)
                || leaves(member) && absent.contains(&member.node) && is_missed(member.node)
        });
        let votes = |node: NodeId| {
            [&state.placement, &state.meta_placement].into_iter().any(|placement| {
                placement.held_by(node).any(|(_, place)| place.role == Role::Voter)
            })
        };
        let unsettled = nodes(&|member| {
            absent.contains(&member.node) && is_missed(member.node) && !votes(member.node)
        });
        Self {
            led,
            answering,
            lost,
            replaced,
            unsettled,
            absent,
            draining,
            left,
            damaged,
            passed_over,
            read_only,
            keys,
            state,
        }
    }
}

impl Look {
    pub(super) fn placement(&self, of: PlacementOf) -> &Placement {
        match of {
            PlacementOf::Meta => &self.state.meta_placement,
            PlacementOf::Shards => &self.state.placement,
        }
    }

    /// Where the ring wants the shards.
    pub(super) fn wanted(&self) -> Result<Assignment, RingError> {
        let away = [&self.lost, &self.draining, &self.unsettled];
        let open = |node: &NodeId| !away.iter().any(|nodes| nodes.contains(node));
        let nodes: Vec<_> = self
            .state
            .members
            .values()
            .map(|member| RingNode {
                id: member.node,
                weight: Weight::default(),
                zone: member.zone.clone(),
                intake: if open(&member.node) { Intake::Open } else { Intake::Draining },
            })
            .collect();
        let shards = u32::try_from(self.state.placement.shard_count()).unwrap_or(u32::MAX);
        let replicas = usize::from(self.state.settings.replicas);
        Ok(HashRing::new(&nodes)?.assign(shards, replicas))
    }

    /// The nodes that a placement is to do without.
    pub(super) fn emptied(&self, of: PlacementOf) -> BTreeSet<NodeId> {
        match of {
            // A node follows what is agreed on for as long as it runs, and soon learns it anew.
            PlacementOf::Meta => self.left.union(&self.unsettled).copied().collect(),
            // Its copies of the rows may be large, and the only ones beside the leader's.
            PlacementOf::Shards => self.draining.clone(),
        }
    }

    /// The nodes that are to have copies of a placement's shards, and no vote.
    pub(super) fn retiring(&self, of: PlacementOf) -> BTreeSet<NodeId> {
        match of {
            PlacementOf::Meta => self.draining.difference(&self.left).copied().collect(),
            PlacementOf::Shards => BTreeSet::new(),
        }
    }

    /// Every node follows the meta shard.
    pub(super) fn wanted_meta(&self) -> Assignment {
        let away = |node: &NodeId| self.lost.contains(node) || self.unsettled.contains(node);
        let nodes: BTreeSet<_> =
            self.state.members.keys().copied().filter(|node| !away(node)).collect();
        Assignment::new(META_VOTERS_MAX, vec![nodes])
    }
}

impl LedShard {
    /// Whether another replica answered of late.
    pub(super) fn answers(&self, replica: ReplicaId) -> bool {
        self.answering.iter().any(|(answering, _)| *answering == replica)
    }

    /// The nodes whose replicas answered of late.
    pub(super) fn nodes_that_answer(&self) -> impl Iterator<Item = NodeId> {
        let members = self.members.voters.iter().chain(&self.members.learners);
        members.filter(|(replica, _)| self.answers(*replica)).map(|(_, node)| *node)
    }

    /// The voter that would be the quickest to lead when these leave.
    pub(super) fn heir(&self, leaving: &[ReplicaId]) -> Option<ReplicaId> {
        let votes = |replica| self.members.voters.iter().any(|(voter, _)| *voter == replica);
        let heirs = self.answering.iter();
        let heirs = heirs.filter(|(heir, _)| votes(*heir) && !leaving.contains(heir));
        heirs.min_by_key(|(_, lag)| *lag).map(|(heir, _)| *heir)
    }
}

impl MembersSeen {
    pub(super) fn places(&self) -> Vec<ReplicaPlace> {
        let place = |role| {
            move |(replica, node): &(ReplicaId, NodeId)| ReplicaPlace {
                replica: *replica,
                node: *node,
                role,
            }
        };
        let voters = self.voters.iter().map(place(Role::Voter));
        voters.chain(self.learners.iter().map(place(Role::Learner))).collect()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().chain(&self.learners).map(|(replica, _)| *replica)
    }

    pub(super) fn has(&self, replica: ReplicaId) -> bool {
        self.ids().any(|member| member == replica)
    }
}

/// Whether a node that is there has the address of one that is not: then that one was
/// started anew with an empty directory.
fn is_replaced(state: &ClusterState, answering: &BTreeSet<NodeId>, silent: &Member) -> bool {
    let has_its_address = |member: &Member| {
        member.node != silent.node
            && member.peer == silent.peer
            && !member.peer.is_empty()
            && answering.contains(&member.node)
    };
    !answering.contains(&silent.node) && state.members.values().any(has_its_address)
}

/// The shard that a placement means: that of the meta shard calls it 0.
pub(super) const fn real(of: PlacementOf, shard: ShardId) -> ShardId {
    match of {
        PlacementOf::Meta => ShardId::META,
        PlacementOf::Shards => shard,
    }
}
