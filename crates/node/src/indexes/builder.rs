//! Proposes the steps that build and sweep indexes, in the shards that this node leads.
//!
//! All progress is stored in the shards, so a new leader continues where the last one stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_shard::builds::{self, Unfinished};
use breccia_types::{NodeClock, NodeId, RequestError, ShardId, Timestamp};
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::BuildMonitor;
use crate::base::outcome::applied;
use crate::inspect::Collector;
use crate::inspect::pace::{Pace, ROWS_USUAL, pause_after};
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;

/// How often a node looks for new work while the cluster has indexes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node works on one index of one shard before it turns to another.
const TURN: Duration = Duration::from_secs(1);
/// How long a step may take to be applied.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The background task that completes indexes.
pub(crate) struct Builder {
    pub(crate) node: NodeId,
    pub(crate) shards: ShardMap,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) collector: Collector,
    pub(crate) monitor: Arc<BuildMonitor>,
    /// The number of shards in which a step may be in progress.
    pub(crate) shards_at_once: usize,
}

/// The result of a turn in one shard.
enum Turn {
    /// The shard had no work when it had applied this timestamp.
    Idle {
        shard: ShardId,
        applied: Timestamp,
    },
    Advanced,
    Blocked,
}

impl Builder {
    /// Runs until the node stops.
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.keep_building()).await;
    }

    async fn keep_building(&self) {
        let mut changes = self.collector.view.changes();
        let mut idle = BTreeMap::new();
        loop {
            changes.mark_unchanged();
            // The sender lives as long as the view, so waiting for a change cannot fail.
            if self.collector.view.state().is_none_or(|state| state.rules.wanted.indexes.is_empty())
            {
                self.monitor.retain(|_| false);
                let _ = changes.changed().await;
            } else if !self.run_round(&mut idle).await {
                let _ = timeout(POLL_INTERVAL, changes.changed()).await;
            }
        }
    }

    /// Gives a turn to each shard that has applied anything since it was last idle. Returns whether
    /// any of them advanced.
    async fn run_round(&self, idle: &mut BTreeMap<ShardId, Timestamp>) -> bool {
        let mut led = BTreeMap::new();
        for shard in self.shards.load().values().filter(|shard| shard.takes_background_work()) {
            led.insert(shard.id(), shard.data.feeds.applied());
        }
        self.monitor.retain(|shard| led.contains_key(&shard));
        idle.retain(|shard, applied| led.get(shard) == Some(&*applied));
        led.retain(|shard, _| !idle.contains_key(shard));
        let turns: Vec<_> = led.into_keys().map(|shard| self.take_turn(shard).boxed()).collect();
        let turns: Vec<_> =
            stream::iter(turns).buffer_unordered(self.shards_at_once).collect().await;
        let mut has_advanced = false;
        for turn in turns {
            has_advanced |= matches!(turn, Turn::Advanced);
            if let Turn::Idle { shard, applied } = turn {
                idle.insert(shard, applied);
            }
        }
        has_advanced
    }

    async fn take_turn(&self, id: ShardId) -> Turn {
        let found = self.shards.load().get(&id).cloned();
        let Some(shard) = found else { return Turn::Blocked };
        self.work_on(&shard).await.unwrap_or_else(|error| {
            if shard.takes_background_work() {
                self.monitor.record(id, Some(error.to_string()));
            }
            Turn::Blocked
        })
    }

    /// Advances one sweep and one build of a shard.
    async fn work_on(&self, shard: &LocalShard) -> Result<Turn, RequestError> {
        let id = shard.id();
        let applied = shard.data.feeds.applied();
        let unfinished = shard.read_snapshot(builds::unfinished).await?;
        let (mut sweeps, builds): (Vec<_>, Vec<_>) =
            unfinished.into_iter().partition(|it| it.state.is_built());
        let mut turn = Turn::Idle { shard: id, applied };
        // The least advanced build goes first, so that a small table does not wait for a large one.
        if let Some(build) = builds.into_iter().min_by_key(|it| it.state.rows) {
            let obstacle = self.advance(shard, build).await?.map(|node| {
                format!(
                    "the disk of node {node} is nearly full: a build needs 2 % of the disk (128 MiB \
                     to 2 GiB) free in addition to --disk-reserve; free disk space or lower the \
                     reserve, and the build resumes automatically"
                )
            });
            turn = if obstacle.is_some() { Turn::Blocked } else { Turn::Advanced };
            self.monitor.record(id, obstacle);
        } else {
            self.monitor.retain(|other| other != id);
        }
        // The clock picks the sweep, so one that is repeated forever cannot starve the others.
        let millis = usize::try_from(self.clock.now().as_micros() / 1_000).unwrap_or_default();
        if let Some(chosen) = millis.checked_rem(sweeps.len()) {
            self.advance(shard, sweeps.swap_remove(chosen)).await?;
            turn = Turn::Advanced;
        }
        Ok(turn)
    }

    /// Proposes steps for one index until it is finished or the turn is over. Returns the node whose
    /// lack of disk space keeps a build from continuing.
    async fn advance(
        &self,
        shard: &LocalShard,
        work: Unfinished,
    ) -> Result<Option<NodeId>, RequestError> {
        let is_sweep = work.state.is_built();
        let work = Arc::new(work);
        let end = Instant::now() + TURN;
        let mut pace = Pace::new(ROWS_USUAL, builds::STEP_ROWS_MAX);
        while Instant::now() < end && shard.takes_background_work() {
            // A sweep also runs while the shard's builds are paused.
            if !is_sweep
                && let Some(full) = pace.lack_of_space(&self.collector, shard, self.node).await
            {
                return Ok(Some(full));
            }
            let began = Instant::now();
            let now = self.clock.now();
            let own = Arc::clone(&work);
            let rows_max = pace.rows;
            let planning = shard.read_snapshot(move |rows| {
                builds::next_step(rows, now, own.table, &own.rule, &own.index, rows_max)
            });
            let Some(step) = planning.await? else { break };
            let deadline = Instant::now() + STEP_TIMEOUT;
            let outcomes =
                self.collector.router.write(shard.id(), vec![step.command()], deadline).await?;
            applied(shard.id(), outcomes.into_iter().next())?;
            if is_sweep {
                pause_after(began).await;
            } else {
                self.monitor.record(shard.id(), None);
                pace.follow(shard, began, true).await;
            }
        }
        Ok(None)
    }
}
