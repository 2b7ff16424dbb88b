//! The placement driver, which moves the replicas of every shard to their target nodes, one step at
//! a time.
//!
//! Every node has a driver, but only the one on the leader of the meta shard is active. Its inputs
//! are the placement, the assignment of the hash ring, and the membership that each shard's leader
//! reports from its log. It stores nothing else, so a new driver continues where the previous one
//! stopped.
//!
//! A new replica is added to the placement before it is added to the shard's log, so that its node
//! opens it and its id is never assigned twice. Every other step is made in the log first and then
//! recorded in the placement. If a log is ahead of the placement, the driver copies the change
//! before it plans anything else for that shard. A replica that has left the placement is gone
//! permanently: its node may have deleted it, so the driver removes it from any log that still
//! lists it.
//!
//! Two drivers cannot undo each other's work, because a placement or a log's membership is replaced
//! only if it is still the one on which the plan was based. Nor can a leader that does not know
//! that it was deposed: the membership that it reports is older than the one already recorded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{MetaWrite, PlacementOf};
use breccia_replication::raft::Leadership;
use breccia_ring::{Plan, Step, Stuck};
use breccia_transport::Transport;
use breccia_types::time::NodeClock;
use breccia_types::{NodeId, RequestError, ShardId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::base::keys::Keys;
use crate::base::meta::MetaLog;
use crate::base::view::ClusterView;
use crate::cluster::control::{Answer, Ask, Control, ask};
use crate::storage::replicas::ShardMap;

mod copies;
mod joins;
mod key_rotation;
mod leaders;
pub(crate) mod load;
mod look;
mod maintenance;
mod meta_voters;
pub(crate) mod preview;
mod rebuilds;
mod restores;
pub(crate) mod shortages;
mod space;
pub(crate) mod splits;
mod steps;

use look::{Look, Watch, real};

/// The interval between rounds when the driver is idle.
const INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between rounds.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// How long a shard's leader may take to change its replicas or to transfer leadership.
const CHANGE_WITHIN: Duration = Duration::from_secs(15);
/// The maximum number of shards that are changed concurrently.
const CHANGES_AT_ONCE: usize = 8;

/// Wakes this node's driver for another round.
#[derive(Clone, Default)]
pub(crate) struct DriverWaker(Arc<Notify>);

impl DriverWaker {
    pub(crate) fn wake(&self) {
        self.0.notify_one();
    }
}

/// The shards that could not make progress in the last round, with the reasons.
pub(crate) type StuckShards = Arc<Mutex<BTreeMap<ShardId, Stuck>>>;

/// Moves replicas to their target nodes while this node leads the meta shard.
pub(crate) struct Driver {
    pub(crate) node: NodeId,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) shards: ShardMap,
    pub(crate) meta: MetaLog,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) control: Control,
    pub(crate) waker: DriverWaker,
    pub(crate) keys: Arc<Keys>,
    pub(crate) stuck_shards: StuckShards,
    /// How long a node may be silent before its replicas are rebuilt on other nodes.
    pub(crate) replace_after: Duration,
}

/// The next steps for one placement: that of the data shards or that of the meta shard.
struct Planned {
    of: PlacementOf,
    steps: Vec<Step>,
}

impl Driver {
    /// Runs rounds of observing and acting until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut watch = None;
        let mut pause = INTERVAL;
        loop {
            let woken = async {
                tokio::time::sleep(INTERVAL_MIN).await;
                // A wakeup and a timeout both start the next round.
                let _ = tokio::time::timeout(pause, self.waker.0.notified()).await;
            };
            if stop.run_until_cancelled(woken).await.is_none() {
                return;
            }
            if !self.leads_meta() {
                watch = None;
                pause = INTERVAL;
                self.stuck_shards.lock().clear();
                self.control.latest_look.set(None);
                continue;
            }
            let watch = watch.get_or_insert_with(Watch::default);
            pause = match stop.run_until_cancelled(self.look_and_act(watch)).await {
                None => return,
                Some(Ok(true)) => Duration::ZERO,
                Some(Ok(false)) if self.cluster.placement().splits().is_empty() => INTERVAL,
                Some(Ok(false)) => INTERVAL_MIN,
                Some(Err(error)) => {
                    tracing::warn!(%error, "cannot update the placement; will retry");
                    INTERVAL
                }
            };
        }
    }

    fn leads_meta(&self) -> bool {
        let shards = self.shards.load();
        let meta = shards.get(&ShardId::META);
        meta.is_some_and(|meta| meta.group.leadership() == Leadership::Own)
    }

    /// Runs one round. Returns whether any step was taken.
    async fn look_and_act(&self, watch: &mut Watch) -> Result<bool, RequestError> {
        self.meta.refresh().await?;
        // A recovery must first skip the replica ids that the lost nodes may have assigned.
        if self.cluster.is_recovering() {
            return Ok(false);
        }
        let Some(state) = self.cluster.state() else { return Ok(false) };
        let look = Arc::new(self.look(state, watch).await);
        self.control.latest_look.set(Some(Arc::clone(&look)));
        if self.follow_the_logs(&look).await? || self.admit_nodes(&look).await? {
            return Ok(true);
        }
        let has_placed = match look.state.pending_restore() {
            Some(record) => self.continue_restore(&look, record, watch).await?,
            // A split comes before moves, so that smaller shards are copied.
            None => self.split_shards(&look, watch).await?,
        };
        if has_placed {
            return Ok(true);
        }
        let plans = self.plan(&look)?;
        let mended = self.mend_members(&look, &plans).await;
        let mut has_acted = !mended.is_empty();
        for Planned { of, mut steps } in plans {
            steps.retain(|step| !mended.contains(&real(of, step.shard())));
            has_acted |= self.take_steps(&look, of, steps).await?;
        }
        if !has_acted {
            has_acted = self.spread_leaders(&look, watch).await;
            has_acted |= self.forget_those_who_left(&look).await?;
            has_acted |= self.renew_keys(&look).await?;
        }
        Ok(has_acted)
    }

    /// Plans the next step for every shard.
    fn plan(&self, look: &Look) -> Result<Vec<Planned>, RequestError> {
        let mut plans = Vec::new();
        let mut stuck_shards = BTreeMap::new();
        for of in [PlacementOf::Meta, PlacementOf::Shards] {
            if of == PlacementOf::Shards && look.is_unplaced() {
                continue;
            }
            let plan = look.plan(of, Plan::next).map_err(RequestError::internal)?;
            stuck_shards.extend(plan.stuck.iter().map(|(shard, stuck)| (real(of, *shard), *stuck)));
            plans.push(Planned { of, steps: plan.steps });
        }
        *self.stuck_shards.lock() = stuck_shards;
        Ok(plans)
    }

    /// Removes members that hold no replicas and have left: drained nodes that have stopped, and
    /// nodes whose address another node has taken over.
    async fn forget_those_who_left(&self, look: &Look) -> Result<bool, RequestError> {
        let holds = |node: NodeId| {
            let mut held = look.state.placement.held_by(node);
            let mut meta = look.state.meta_placement.held_by(node);
            held.next().is_some() || meta.next().is_some()
        };
        let mut has_forgotten = false;
        for member in look.state.members.values() {
            let node = member.node;
            if look.left.contains(&node) && !holds(node) {
                self.meta.change(&MetaWrite::Remove { node }).await?;
                let is_replaced = look.replaced.contains(&node);
                tracing::info!(
                    %node, address = %member.peer, is_replaced,
                    "removed a node that has left the cluster"
                );
                has_forgotten = true;
            }
        }
        Ok(has_forgotten)
    }

    async fn ask(&self, to: NodeId, question: Ask, within: Duration) -> Result<Answer, String> {
        let answer = if to == self.node {
            self.control.answer(question).await
        } else {
            let asked = ask(self.transport.as_ref(), to, &question, within).await;
            asked.map_err(|error| error.to_string())?
        };
        match answer {
            Answer::NotDone { reason } => Err(reason),
            answer => Ok(answer),
        }
    }
}
