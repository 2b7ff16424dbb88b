//! Ends the abandoned transactions in the shards that this node leads, and settles finished ones.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use breccia_shard::transactions::{LockTable, Part, Verdict};
use breccia_transactions::{Cluster, finish, resolve, settle};
use breccia_types::{RequestError, ShardId, Slot, TableId};
use futures::future::{BoxFuture, FutureExt, join, try_join_all};
use futures::stream::{self, FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use super::NodeCluster;
use super::schedule::{Record, SETTLE_PAUSE, Schedule};

/// The pause between two rounds while there are transactions.
const ACTIVE_PAUSE: Duration = Duration::from_millis(100);
/// The pause between two rounds otherwise. Such a round reads only a few words for each shard.
const IDLE_PAUSE: Duration = Duration::from_millis(250);
/// The bounds on the time for one resolution. The first ones are short, in case they are sent to a
/// leader that has just died. Later ones grow with the record's age, in case a shard is just slow.
const TIMEOUT_MIN: Duration = Duration::from_secs(2);
const TIMEOUT_MAX: Duration = Duration::from_secs(15);
/// The most resolutions that a recovery starts at once.
const BATCH_MAX: usize = 1_024;
/// The most aborted parts that the node remembers for a recovery.
const ABORTS_MAX: usize = 1_000;
/// The age up to which a recovery lists aborted parts, including those of an interrupted recovery.
const ABORTS_LISTED_FOR: Duration = Duration::from_secs(10 * 60);
/// The most keys that the description of a part shows.
const KEYS_SHOWN_MAX: usize = 5;

/// The resolver of one node. Clones share their state.
#[derive(Clone)]
pub(crate) struct Resolver {
    cluster: Arc<NodeCluster>,
    pub(super) state: Arc<ResolverState>,
}

#[derive(Default)]
pub(super) struct ResolverState {
    pub(super) schedule: Mutex<Schedule>,
    /// The number of parts that were ended in place of their coordinators.
    pub(super) resolved: AtomicU64,
    aborts: Mutex<VecDeque<AbortedPart>>,
    is_paused: AtomicBool,
}

struct AbortedPart {
    at: Instant,
    description: String,
}

impl Resolver {
    pub(crate) fn new(cluster: Arc<NodeCluster>) -> Self {
        Self { cluster, state: Arc::default() }
    }

    pub(super) fn pause(&self, is_paused: bool) {
        self.state.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let rounds = async {
            let mut running = FuturesUnordered::new();
            loop {
                let next_round = Instant::now() + self.start_round(&running);
                let all_ended = async { while running.next().await.is_some() {} };
                if timeout_at(next_round, all_ended).await.is_ok() {
                    sleep_until(next_round).await;
                }
            }
        };
        stop.run_until_cancelled(join(rounds, self.settle_finished())).await;
    }

    /// Sends one command to each home for all transactions that were finished during a pause.
    async fn settle_finished(&self) {
        let cluster = self.cluster.as_ref();
        let finished = stream::repeat(()).then(async |()| {
            sleep(SETTLE_PAUSE).await;
            std::mem::take(&mut *cluster.unsettled.lock())
        });
        // After a failure, the leader of the home finds the decisions still open.
        let settling = |batch| settle(cluster, batch, cluster.elapsed() + TIMEOUT_MIN).map(drop);
        finished.for_each_concurrent(None, settling).await;
    }

    /// Starts the work that is due, and returns the pause before the next round.
    fn start_round<'a>(&'a self, running: &FuturesUnordered<BoxFuture<'a, ()>>) -> Duration {
        let cluster = self.cluster.as_ref();
        let records = self.records();
        let is_idle = records.is_empty();
        let now = Instant::now();
        let mut schedule = self.state.schedule.lock();
        schedule.observe(records, now);
        if is_idle || self.state.is_paused.load(Ordering::Relaxed) {
            return IDLE_PAUSE;
        }
        let placement = cluster.placement();
        let is_suspect = |node| cluster.liveness.is_suspect(node);
        for record in schedule.start_due(now, |it| placement.shard_of(it.home), is_suspect) {
            let timeout = (schedule.age(&record) / 2).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
            running.push(self.try_to_end(record, cluster.elapsed() + timeout).boxed());
        }
        ACTIVE_PAUSE
    }

    fn records(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for shard in self.cluster.active_shards() {
            let table = shard.data.locks().read();
            let record = |attempt, is_decision| Record { shard: shard.id(), is_decision, attempt };
            records.extend(table.parts().map(|part| record(part.attempt, false)));
            records.extend(table.open_decisions().map(|decision| record(decision.attempt, true)));
        }
        records
    }

    async fn try_to_end(&self, record: Record, deadline: Duration) {
        let ended = if record.is_decision {
            self.end_decision(record, deadline).await
        } else {
            self.end_part(record, deadline).await
        };
        if let Err(error) = ended {
            let Record { shard, attempt, .. } = record;
            tracing::debug!(%shard, %attempt, %error, "cannot resolve a transaction; will retry");
        }
        self.state.schedule.lock().on_ended(&record, Instant::now());
    }

    async fn end_decision(&self, record: Record, deadline: Duration) -> Result<(), RequestError> {
        let Record { shard, attempt, .. } = record;
        if self.cluster.is_working(&attempt).await {
            return Ok(());
        }
        if let Some(decision) = self.read(shard, |table| table.open_decision(&attempt).cloned()) {
            finish(self.cluster.as_ref(), &decision, deadline).await?;
            self.cluster.settle_later(attempt);
        }
        Ok(())
    }

    async fn end_part(&self, record: Record, deadline: Duration) -> Result<(), RequestError> {
        let Record { shard, attempt, .. } = record;
        let found = self.read(shard, |table| {
            table
                .part(&attempt)
                .map(|part| (part.slot(), part.prepared_at, self.describe(shard, part)))
        });
        let Some((slot, prepared_at, description)) = found else { return Ok(()) };
        let slots = self.cluster.placement().slot_range(shard);
        let foreign = slots.filter(|slots| !slots.contains(&slot.get()));
        let slot = foreign.and_then(|slots| Slot::new(*slots.start())).unwrap_or(slot);
        let Some(verdict) =
            resolve(self.cluster.as_ref(), attempt, slot, prepared_at, deadline).await?
        else {
            return Ok(());
        };
        let committed = verdict != Verdict::Discard;
        tracing::info!(%shard, %attempt, committed, "resolved an abandoned transaction");
        self.state.resolved.fetch_add(1, Ordering::Relaxed);
        if !committed {
            let mut aborts = self.state.aborts.lock();
            aborts.push_front(AbortedPart { at: Instant::now(), description });
            aborts.truncate(ABORTS_MAX);
        }
        Ok(())
    }

    fn read<T>(&self, shard: ShardId, read: impl FnOnce(&LockTable) -> Option<T>) -> Option<T> {
        read(&self.cluster.shards.load().get(&shard)?.data.locks().read())
    }

    fn describe(&self, shard: ShardId, part: &Part) -> String {
        let state = self.cluster.view.state();
        let name_of = |id: TableId| {
            let table = state.as_ref().and_then(|it| it.kept_tables().find(|table| table.id == id));
            table.map_or_else(|| id.to_string(), |table| table.name.clone())
        };
        let spilled = part.spilled_tables().map(|id| format!("many rows of {}", name_of(id)));
        let mut rows = Vec::from_iter(spilled);
        for (id, key) in part.keys().take(KEYS_SHOWN_MAX) {
            rows.push(format!("{} \"{:.200}\"", name_of(id), key.escape_ascii().to_string()));
        }
        if part.keys().len() > KEYS_SHOWN_MAX {
            rows.push(format!("and {} more", part.keys().len() - KEYS_SHOWN_MAX));
        }
        format!("{} has no decision, and was aborted in {shard}: {}", part.attempt, rows.join(", "))
    }

    /// Resolves all abandoned parts without delay, and describes those that were recently aborted.
    pub(crate) async fn resolve_now(&self) -> Result<Vec<String>, RequestError> {
        let deadline = self.cluster.elapsed() + TIMEOUT_MAX;
        let mut parts = self.records();
        parts.retain(|record| !record.is_decision);
        for parts in parts.chunks(BATCH_MAX) {
            try_join_all(parts.iter().map(|part| self.end_part(*part, deadline))).await?;
        }
        let aborts = self.state.aborts.lock();
        let recent = aborts.iter().filter(|part| part.at.elapsed() < ABORTS_LISTED_FOR);
        Ok(recent.map(|part| part.description.clone()).collect())
    }
}
