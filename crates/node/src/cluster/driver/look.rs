//! Collects the nodes' reports on themselves and on the shards that they lead, and classifies the
//! nodes for planning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{ClusterState, PlacementOf};
use breccia_ring::{Assignment, Goal, Placement, Plan, RingError, Role};
use breccia_transport::TransportError;
use breccia_types::{KeysHeld, Member, MemberStatus, NodeId, ReplicaId, ShardId};
use futures::future::join_all;
use tokio::time::Instant;

use super::Driver;
use super::load::{LoadView, LoadWatch};
use super::meta_voters::META_VOTERS_MAX;
use super::rebuilds::{keep_intact_copies, next_rebuild};
use super::space::Space;
use crate::cluster::control::{Answer, Ask, AskError, LedShard, StorageReport, ask};

/// How long a node may take to report the shards that it leads.
const REPORT_WITHIN: Duration = Duration::from_secs(1);
/// How long a node must be silent before it counts as replaced by a node with the same address.
/// Nodes that return with swapped addresses find each other sooner than this.
const REPLACED_AFTER: Duration = Duration::from_secs(5);

/// The state that the driver keeps between rounds, for as long as this node leads the meta shard.
#[derive(Default)]
pub(super) struct Watch {
    /// When this node or a shard's leader last heard from each node, or when tracking began.
    pub(super) heard: BTreeMap<NodeId, Instant>,
    /// When each node last responded to this node, or was first queried.
    answered: BTreeMap<NodeId, Instant>,
    /// The shards whose leadership transfer failed, with the time of the failure.
    pub(super) unmoved: BTreeMap<ShardId, Instant>,
    /// When the next split may be attempted, after one has failed.
    pub(super) split_from: Option<Instant>,
    /// What a restore was last reported to be waiting for.
    pub(super) restore_obstacle: String,
    pub(super) load: LoadWatch,
    /// The size that each shard's leader last reported.
    bytes: BTreeMap<ShardId, u64>,
    space: Space,
}

/// The driver's view of the cluster in one round: the nodes' reports and the conclusions from them.
#[derive(Clone)]
pub(super) struct Look {
    pub(super) state: Arc<ClusterState>,
    /// Every shard that has a leader, as the leader of the highest term sees it.
    pub(super) led: BTreeMap<ShardId, (NodeId, LedShard)>,
    /// Nodes that responded in this round and whose storage has not failed.
    pub(super) answering: BTreeSet<NodeId>,
    /// Nodes that have been silent for `replace_after` and are not in maintenance, or were replaced.
    pub(super) lost: BTreeSet<NodeId>,
    /// Lost nodes that cannot return: a recovery has banned them, or another node has their address.
    pub(super) replaced: BTreeSet<NodeId>,
    /// Nodes that have been silent for a while and are not voters in any shard, such as a node that
    /// joined and then failed. No shard waits for them.
    pub(super) unsettled: BTreeSet<NodeId>,
    /// Nodes that did not respond in this round, except those that only this node cannot reach.
    pub(super) absent: BTreeSet<NodeId>,
    /// Nodes whose replicas must move elsewhere: replaced nodes, and nodes that are being drained.
    pub(super) draining: BTreeSet<NodeId>,
    /// Nodes that have left, and must be removed from the members.
    pub(super) left: BTreeSet<NodeId>,
    /// Nodes that should lead no shards, because they reject writes or are otherwise unhealthy.
    pub(super) passed_over: BTreeSet<NodeId>,
    /// Nodes whose disks are hung. They respond, but store nothing.
    pub(super) hung: BTreeSet<NodeId>,
    /// Nodes that reject writes.
    pub(super) read_only: BTreeSet<NodeId>,
    /// The replicas that are out of service because of damage.
    pub(super) damaged: BTreeSet<(ShardId, ReplicaId)>,
    /// The replicas that have a damaged file, whether or not they are still in service.
    pub(super) damaged_files: BTreeSet<(ShardId, ReplicaId)>,
    /// The replicas that may have the whole log, but as leaders would make requests wait until
    /// their nodes have applied it.
    pub(super) replaying: BTreeSet<(ShardId, ReplicaId)>,
    /// The keys of the nodes that responded, except nodes that are registering a new node.
    pub(super) keys: BTreeMap<NodeId, KeysHeld>,
    /// The free disk space above the reserve, for the nodes that reported it.
    pub(super) free_bytes: BTreeMap<NodeId, u64>,
    /// The replicas that have their data, among the children of unfinished splits.
    pub(super) filled: BTreeSet<ReplicaId>,
    /// The nodes that have untrimmed replicas.
    pub(super) trimming: BTreeSet<NodeId>,
    /// The shards of which a responding node has an untrimmed replica.
    pub(super) untrimmed: BTreeSet<ShardId>,
    /// The sustained load, and what the driver has done about it.
    pub(super) load: LoadView,
    /// The last known size of each shard.
    pub(super) bytes: BTreeMap<ShardId, u64>,
    pub(super) space: Space,
    /// Nodes that are in maintenance.
    pub(super) maintained: BTreeSet<NodeId>,
}

/// The nodes' responses in one round.
#[derive(Default)]
struct Answers {
    led: BTreeMap<ShardId, (NodeId, LedShard)>,
    answering: BTreeSet<NodeId>,
    /// Nodes that respond, but whose storage has failed.
    failed: BTreeSet<NodeId>,
    /// Nodes that have recently received requests.
    busy: BTreeSet<NodeId>,
    passed_over: BTreeSet<NodeId>,
    read_only: BTreeSet<NodeId>,
    damaged: BTreeSet<(ShardId, ReplicaId)>,
    keys: BTreeMap<NodeId, KeysHeld>,
    storage: BTreeMap<NodeId, StorageReport>,
}

impl Driver {
    /// Requests a report from every node, and classifies the nodes.
    pub(super) async fn look(&self, state: Arc<ClusterState>, watch: &mut Watch) -> Look {
        let asked = state.members.keys().map(async |node| {
            let answer = if *node == self.node {
                Ok(self.control.answer(Ask::Led).await)
            } else {
                ask(self.transport.as_ref(), *node, &Ask::Led, REPORT_WITHIN).await
            };
            (*node, answer)
        });
        let now = Instant::now();
        let mut answers = Answers::default();
        for (node, answer) in join_all(asked).await {
            match answer {
                Ok(answer) => answers.take(node, answer, &state.placement),
                // A joining node cannot report until it is admitted, but it is not silent.
                Err(AskError::Transport(TransportError::NotAMember { .. })) => {
                    watch.heard.insert(node, now);
                }
                Err(_) => {}
            }
        }
        answers.mark_lagging();
        self.measure_load(&answers.busy, &state.placement, &mut watch.load).await;
        let heard = watch.note(&answers, &state, now);
        let mut look = Look::new((state, answers), watch, (now, self.replace_after, &heard));
        look.wait_for_maintenance(self.clock.now());
        look
    }
}

impl Answers {
    /// Makes the replicas that report themselves as unhealthy count as far behind, so that they are
    /// neither promoted nor made leaders.
    fn mark_lagging(&mut self) {
        for (shard, replica) in self.storage.values().flat_map(|report| &report.lagging) {
            let followers = self.led.get_mut(shard).into_iter().flat_map(|it| &mut it.1.answering);
            followers.filter(|(id, _)| id == replica).for_each(|(_, lag)| *lag = u64::MAX);
        }
    }

    fn take(&mut self, node: NodeId, answer: Answer, placement: &Placement) {
        let Answer::Led {
            shards,
            damaged,
            is_read_only,
            has_failed,
            task_failure,
            is_stopping,
            is_off_time,
            keys,
            is_registering,
            storage,
            has_load,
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
        self.busy.extend(has_load.then_some(node));
        let should_not_lead = is_read_only
            || is_stopping
            || is_off_time
            || task_failure.is_some()
            || storage.disk.is_avoided;
        self.storage.insert(node, storage);
        self.passed_over.extend(should_not_lead.then_some(node));
        self.read_only.extend(is_read_only.then_some(node));
        // A restore may have started a shard again on other nodes while this node was down.
        let is_placed = |led: &LedShard| {
            led.shard == ShardId::META
                || placement.replicas(led.shard).iter().any(|place| led.members.has(place.replica))
        };
        for shard in shards.into_iter().filter(is_placed) {
            let known = self.led.get(&shard.shard);
            if known.is_none_or(|(_, known)| known.term < shard.term) {
                self.led.insert(shard.shard, (node, shard));
            }
        }
    }
}

impl Watch {
    /// Records which nodes responded. Returns the nodes that shard leaders are in contact with,
    /// because a node that only this node cannot reach is not lost.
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
        self.bytes.extend(answers.led.iter().map(|(shard, (_, led))| (*shard, led.bytes)));
        self.bytes.extend(state.restore.iter().flat_map(|it| it.shard_bytes.iter().copied()));
        self.bytes.retain(|shard, _| state.placement.slot_range(*shard).is_some());
        self.space.retain(|node| state.members.contains_key(node));
        // A restore checks the space for all its replicas before it places any.
        if state.pending_restore().is_none() {
            self.space.note(&state.placement, &answers.led, &answers.storage, now);
        }
        self.heard.retain(|node, _| state.members.contains_key(node));
        self.answered.retain(|node, _| state.members.contains_key(node));
        heard
    }
}

impl Look {
    /// Classifies the nodes by their responses and by when they were last heard from.
    fn new(
        (state, answers): (Arc<ClusterState>, Answers),
        watch: &Watch,
        (now, replace_after, heard): (Instant, Duration, &BTreeSet<NodeId>),
    ) -> Self {
        let Answers { mut led, answering, passed_over, read_only, damaged, keys, storage, .. } =
            answers;
        led.retain(|shard, _| !state.placement.has_ended(*shard));
        let is_since = |of: &BTreeMap<NodeId, Instant>, node: NodeId, longest: Duration| {
            of.get(&node).is_some_and(|at| now.duration_since(*at) > longest)
        };
        let nodes = |which: &dyn Fn(&Member) -> bool| -> BTreeSet<NodeId> {
            let members = state.members.values().filter(|member| which(member));
            members.map(|member| member.node).collect()
        };
        // A node that was restarted with an empty directory never returns under its old id. A node
        // whose address was merely reused by another will be heard from again.
        let is_missed = |node: NodeId| is_since(&watch.heard, node, REPLACED_AFTER);
        let replaced = nodes(&|member| {
            state.banned.contains_key(&member.node)
                || is_missed(member.node) && is_replaced(&state, &answering, member)
        });
        let lost = nodes(&|Member { node, .. }| {
            replaced.contains(node)
                || !answering.contains(node) && is_since(&watch.heard, *node, replace_after)
        });
        // A leader's recent contact does not prove that a node has not stopped since.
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
        let trimming = storage.iter().filter(|(_, report)| !report.untrimmed.is_empty());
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
            damaged_files: storage.values().flat_map(|it| &it.damaged_files).copied().collect(),
            replaying: storage.values().flat_map(|it| &it.replaying).copied().collect(),
            passed_over,
            read_only,
            keys,
            free_bytes: storage
                .iter()
                .filter_map(|(id, it)| Some((*id, it.spare_bytes?)))
                .collect(),
            filled: storage.values().flat_map(|it| &it.filled).copied().collect(),
            untrimmed: storage.values().flat_map(|it| &it.untrimmed).copied().collect(),
            hung: storage.iter().filter(|it| it.1.disk.is_hung).map(|it| *it.0).collect(),
            trimming: trimming.map(|(node, _)| *node).collect(),
            bytes: watch.bytes.clone(),
            load: watch.load.view.clone(),
            space: watch.space.clone(),
            maintained: BTreeSet::new(),
            state,
        }
    }
}

impl Look {
    /// Plans the steps from a placement toward its target, with [`Plan::next`] or [`Plan::whole`].
    pub(super) fn plan(
        &self,
        of: PlacementOf,
        planner: fn(&Placement, Goal<'_>) -> Plan,
    ) -> Result<Plan, RingError> {
        let wanted = match of {
            PlacementOf::Meta => self.wanted_meta(),
            PlacementOf::Shards => self.wanted()?,
        };
        let rebuilds = self.rebuilds();
        let in_placement = |(shard, replica): &(ShardId, ReplicaId)| {
            ((*shard == ShardId::META) == (of == PlacementOf::Meta)).then_some(*replica)
        };
        let goal = Goal {
            wanted: &wanted,
            lost: &self.lost,
            absent: &(&self.absent | &self.hung),
            draining: &self.emptied(of),
            retiring: &self.retiring(of),
            damaged: &self.damaged.iter().chain(&rebuilds).filter_map(in_placement).collect(),
            behind: &self.behind(of),
        };
        let mut plan = planner(self.placement(of), goal);
        let damaged = self.damaged.union(&self.damaged_files).filter_map(in_placement).collect();
        keep_intact_copies(&mut plan, self.placement(of), &damaged, &self.lost);
        Ok(plan)
    }

    /// The replicas that do not count as copies yet. A short log makes even an empty replica seem
    /// close to its leader, so it must also have reported that it has caught up.
    fn behind(&self, of: PlacementOf) -> BTreeSet<ReplicaId> {
        let placement = self.placement(of);
        let mut behind = BTreeSet::new();
        for (placed, _) in placement.shards() {
            let shard = real(of, placed);
            let replicas = placement.replicas(placed).iter().map(|place| place.replica);
            behind.extend(replicas.filter(|replica| {
                self.replaying.contains(&(shard, *replica))
                    || self.led.get(&shard).is_none_or(|(_, led)| !led.has_caught_up(*replica))
            }));
        }
        behind
    }

    /// The replicas that are still in service, but should now be rebuilt. In each shard, a replica
    /// that is out of service comes first.
    fn rebuilds(&self) -> Vec<(ShardId, ReplicaId)> {
        let writable = self.answering.difference(&self.read_only).copied().collect();
        let shards = self.led.values().map(|(_, led)| led);
        shards
            .filter(|led| self.damaged.iter().all(|(shard, _)| *shard != led.shard))
            .filter_map(|led| {
                let placed = match led.shard {
                    ShardId::META => self.state.meta_placement.replicas(ShardId::new(0)),
                    shard => self.state.placement.replicas(shard),
                };
                let replica = next_rebuild(led, placed, &self.damaged_files, &writable)?;
                let lacks_space = placed.iter().any(|place| {
                    place.replica == replica
                        && place.role == Role::Voter
                        && self.space.is_overfull(place.node, &self.state.placement)
                });
                (led.shard == ShardId::META || !lacks_space).then_some((led.shard, replica))
            })
            .collect()
    }

    pub(super) fn placement(&self, of: PlacementOf) -> &Placement {
        match of {
            PlacementOf::Meta => &self.state.meta_placement,
            PlacementOf::Shards => &self.state.placement,
        }
    }

    /// The nodes whose replicas must be removed from a placement.
    pub(super) fn emptied(&self, of: PlacementOf) -> BTreeSet<NodeId> {
        match of {
            // A node follows the meta shard for as long as it runs, and can quickly fetch it again.
            PlacementOf::Meta => self.left.union(&self.unsettled).copied().collect(),
            // A node's data replicas may be large, and may be the only copies besides the leader's.
            PlacementOf::Shards => self.draining.clone(),
        }
    }

    /// The nodes that keep their replicas in a placement, but must not vote.
    pub(super) fn retiring(&self, of: PlacementOf) -> BTreeSet<NodeId> {
        match of {
            PlacementOf::Meta => self.meta_learners(),
            PlacementOf::Shards => BTreeSet::new(),
        }
    }

    /// The target assignment for the meta shard, which has a replica on every node.
    pub(super) fn wanted_meta(&self) -> Assignment {
        let nodes = self.state.members.keys().copied().filter(|node| self.follows_meta(*node));
        Assignment::new(META_VOTERS_MAX, vec![nodes.collect()])
    }
}

/// Whether a responding node has the address of a silent one, which means that the silent node was
/// restarted with an empty directory.
fn is_replaced(state: &ClusterState, answering: &BTreeSet<NodeId>, silent: &Member) -> bool {
    let has_its_address = |member: &Member| {
        member.node != silent.node
            && member.peer == silent.peer
            && !member.peer.is_empty()
            && answering.contains(&member.node)
    };
    !answering.contains(&silent.node) && state.members.values().any(has_its_address)
}

/// The actual id of a shard in a placement. The meta shard's placement numbers it 0.
pub(super) const fn real(of: PlacementOf, shard: ShardId) -> ShardId {
    match of {
        PlacementOf::Meta => ShardId::META,
        PlacementOf::Shards => shard,
    }
}
