//! Shows the moves that the placement driver would make, without making them.
//!
//! The preview is computed on the leader of the meta shard, from the driver's latest view of the
//! nodes and with the driver's own planner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{ClusterState, PlacementOf};
use breccia_ring::{Goal, Placement, Plan, RingError, Step};
use breccia_types::{MemberStatus, NodeId, ReplicaId, RequestError, Right, ShardId};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::load::LoadReport;
use super::look::Look;
use super::splits::DeclinedSplits;
use crate::base::view::ClusterView;
use crate::cluster::control::{Answer, Ask, ask};
use crate::cluster::operating::check_replica_count;
use crate::handles::ClusterHandle;

/// How long the leader of the meta shard may take to produce a plan. A new leader needs a moment.
const PLAN_WITHIN: Duration = Duration::from_secs(5);
/// The pause before the leader is asked again.
const PAUSE: Duration = Duration::from_millis(200);

/// A hypothetical change of the cluster; see [`ClusterHandle::plan`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlanOptions {
    /// The nodes to drain, each by its id or one of its addresses.
    pub drain: Vec<String>,
    /// The number of replicas per shard, if it changes.
    pub replicas: Option<u8>,
}

/// The moves that would bring the data shards to their target nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MovePlan {
    /// The moves, in an order in which they can be made.
    pub moves: Vec<PlannedMove>,
    /// The shards that cannot reach their target, each with the reason.
    pub stuck: Vec<(ShardId, String)>,
    /// The smallest number of replicas that any shard would have afterward, without those on
    /// nodes that have been given up.
    pub replicas_min: usize,
    /// The bytes that would be copied, by the current sizes of the shards.
    pub copied_bytes: u64,
    /// The time that the busiest sender needs for its copies at this node's rate limit.
    pub duration_min: Duration,
    /// The current load; `None` in the plan for a change.
    pub load: Option<LoadReport>,
}

/// One change of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlannedMove {
    /// The shard.
    pub shard: ShardId,
    /// The node of the replica.
    pub node: NodeId,
    /// What happens to the replica.
    pub action: MoveAction,
}

/// What happens to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MoveAction {
    /// The shard is copied to the node.
    Copy,
    /// The replica becomes a voter.
    Promote,
    /// The replica stops being a voter.
    Demote,
    /// The replica is deleted.
    Remove,
}

impl MoveAction {
    /// Returns the name of the action in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Promote => "promote",
            Self::Demote => "demote",
            Self::Remove => "remove",
        }
    }
}

/// [`PlanOptions`] with the nodes resolved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlannedChange {
    drain: BTreeSet<NodeId>,
    replicas: Option<u8>,
}

/// The view from the driver's latest round, while this node leads the meta shard.
#[derive(Clone, Default)]
pub(crate) struct LatestLook(Arc<Mutex<Option<Arc<Look>>>>);

impl LatestLook {
    pub(super) fn set(&self, look: Option<Arc<Look>>) {
        *self.0.lock() = look;
    }

    /// The view from the latest round, with the current state, which may have changed since.
    pub(super) fn current(&self, cluster: &ClusterView) -> Result<Look, &'static str> {
        let latest = self.0.lock().clone().zip(cluster.state());
        let (look, state) = latest.ok_or("the placement driver is not running on its leader")?;
        let draining = state.members.values().filter(|it| it.status == MemberStatus::Draining);
        let draining = draining.map(|member| member.node).chain(look.replaced.iter().copied());
        Ok(Look { draining: draining.collect(), state, ..Look::clone(&look) })
    }

    /// Plans all moves that would follow a change. The sizes are left for the caller to fill in.
    pub(crate) fn preview(
        &self,
        cluster: &ClusterView,
        change: &PlannedChange,
        declined: &DeclinedSplits,
    ) -> Result<MovePlan, String> {
        let mut look = self.current(cluster)?;
        let is_unchanged = change.drain.is_empty() && change.replicas.is_none();
        let load = is_unchanged.then(|| look.load_report(declined));
        let mut state = ClusterState::clone(&look.state);
        look.draining.extend(&change.drain);
        state.settings.replicas = change.replicas.unwrap_or(state.settings.replicas);
        look.state = Arc::new(state);
        look.space.assume_arrived();
        let plan = look.plan(PlacementOf::Shards, Plan::whole).map_err(|it| it.to_string())?;

        let (mut placement, mut moves) = (Placement::clone(&look.state.placement), Vec::new());
        for step in &plan.steps {
            moves.extend(moves_of(step, &placement));
            placement = placement.after(step).map_err(|error| error.to_string())?;
        }
        let counts = placement.shards().map(|(shard, _)| {
            let nodes = placement.replicas(shard).iter().map(|place| place.node);
            nodes.filter(|node| !look.lost.contains(node)).count()
        });
        let stuck = plan.stuck.iter().map(|(shard, why)| (*shard, why.to_string()));
        let blocked = look.blocked_copies().map_err(|error| error.to_string())?;
        let waiting = waiting_shards(&look, &placement).map_err(|error| error.to_string())?;
        Ok(MovePlan {
            moves,
            stuck: stuck.chain(blocked).chain(waiting).collect(),
            replicas_min: counts.min().unwrap_or_default(),
            load,
            ..MovePlan::default()
        })
    }
}

/// The shards that cannot move beyond `reached` until a node returns, each with the reason.
fn waiting_shards(look: &Look, reached: &Placement) -> Result<Vec<(ShardId, String)>, RingError> {
    let away = &look.absent | &look.hung;
    if away.is_empty() {
        return Ok(Vec::new());
    }
    let deferred = look.plan(PlacementOf::Shards, deferred_steps)?;
    let waiting = deferred.steps.iter().filter_map(|step| {
        let nodes = reached.replicas(step.shard()).iter().map(|place| place.node);
        let mut awaited = nodes.filter(|node| !look.lost.contains(node));
        let address = look.address_of(awaited.find(|node| away.contains(node))?);
        Some((step.shard(), format!("it waits for {address}, which is down or has a failing disk")))
    });
    Ok(waiting.collect())
}

/// The steps that would follow the whole plan if the absent nodes returned.
fn deferred_steps(placement: &Placement, goal: Goal<'_>) -> Plan {
    let mut reached = placement.clone();
    for step in Plan::whole(placement, goal).steps {
        if let Ok(after) = reached.after(&step) {
            reached = after;
        }
    }
    Plan::next(&reached, Goal { absent: goal.lost, behind: &BTreeSet::new(), ..goal })
}

fn moves_of(step: &Step, before: &Placement) -> Vec<PlannedMove> {
    let shard = step.shard();
    let of = |action, replica: &ReplicaId| {
        let place = before.replicas(shard).iter().find(|place| place.replica == *replica);
        place.map(|place| PlannedMove { shard, node: place.node, action })
    };
    let each = |action, replicas: &[ReplicaId]| -> Vec<_> {
        replicas.iter().filter_map(|replica| of(action, replica)).collect()
    };
    match step {
        Step::AddLearner { node, .. } => {
            vec![PlannedMove { shard, node: *node, action: MoveAction::Copy }]
        }
        Step::Promote { replicas, .. } => each(MoveAction::Promote, replicas),
        Step::Demote { replicas, .. } => each(MoveAction::Demote, replicas),
        Step::Remove { replica, .. } => each(MoveAction::Remove, &[*replica]),
        Step::Replace { add, remove, .. } => {
            [each(MoveAction::Promote, &[*add]), each(MoveAction::Remove, &[*remove])].concat()
        }
    }
}

impl ClusterHandle {
    /// Returns the moves that a change of the cluster would cause, and changes nothing. Without a
    /// change, these are the moves that are still ahead.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for an unknown node or an invalid number of replicas;
    /// [`RequestError::ShardUnavailable`] if the leader of the meta shard does not provide a plan.
    pub fn plan(&self, options: PlanOptions) -> BoxFuture<'_, Result<MovePlan, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            options.replicas.map(check_replica_count).transpose()?;
            self.node.refresh().await?;
            let drain = options.drain.iter().map(|name| Ok(self.member_called(name)?.node));
            let drain = drain.collect::<Result<_, RequestError>>()?;
            let mut plan =
                self.fetch_plan(PlannedChange { drain, replicas: options.replicas }).await?;

            // Each copy is sent by the leader of its shard.
            let mut sent = BTreeMap::<_, u64>::new();
            for shard in self.node.reports().overview().await?.shards {
                let is_copy = |it: &&PlannedMove| {
                    it.shard.get() == shard.shard && it.action == MoveAction::Copy
                };
                let bytes = shard.status.as_ref().map_or(0, |status| status.disk_bytes);
                let copied: u64 = plan.moves.iter().filter(is_copy).map(|_| bytes).sum();
                *sent.entry(shard.leader).or_default() += copied;
            }
            plan.copied_bytes = sent.values().sum();
            let most = sent.into_values().max().unwrap_or_default();
            let rate = self.node.inner.storage.options.copy_bytes_per_second.max(1);
            plan.duration_min = Duration::from_secs(most / rate);
            Ok(plan)
        })
    }

    async fn fetch_plan(&self, change: PlannedChange) -> Result<MovePlan, RequestError> {
        let (request, deadline) = (Ask::Plan { change }, Instant::now() + PLAN_WITHIN);
        loop {
            let answer = match self.node.leader(ShardId::META) {
                Some(leader) if leader != self.node.id() => {
                    let transport = self.node.inner.shared.transport.as_ref();
                    let answer = ask(transport, leader, &request, PLAN_WITHIN).await;
                    answer.unwrap_or_else(|error| Answer::NotDone { reason: error.to_string() })
                }
                _ => self.node.inner.cluster.control.answer(request.clone()).await,
            };
            match answer {
                Answer::Plan { plan } => return Ok(plan),
                Answer::NotDone { reason } if Instant::now() >= deadline => {
                    let reason = format!("its leader provides no plan ({reason:.120})");
                    return Err(RequestError::ShardUnavailable { shard: ShardId::META, reason });
                }
                _ => tokio::time::sleep(PAUSE).await,
            }
        }
    }
}
