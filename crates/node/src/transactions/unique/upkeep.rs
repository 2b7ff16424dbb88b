//! Deletes stale entries, and starts the passes that rebuild lost ones.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::rules::{PassOrigin, PassStep, RulesChange};
use breccia_meta::{ClusterState, MetaWrite};
use breccia_shard::kv;
use breccia_shard::typed::RowCodec;
use breccia_shard::unique::{Claim, Sample, UniqueTable, append_removal, next_sample};
use breccia_store::Transaction;
use breccia_types::kv::Row;
use breccia_types::{Command, RequestError, ShardId, Table};
use bytes::Bytes;
use futures::future::{BoxFuture, join};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::builds::{TIMEOUT, commit_steps};
use super::reads::Reads;
use crate::base::meta::{MetaLog, random_pass_id};
use crate::base::outcome::applied;
use crate::storage::local::LocalShard;
use crate::transactions::{NodeCluster, Transactions};

/// The pause between sweeps, unless the last one has left many stale entries.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Each sample is followed by a pause that is this many times as long, up to a limit.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A constraint is sampled again while more than one in this many entries is stale.
const STALE_RATIO: usize = 8;
/// The most samples of one constraint before the others get their turn.
const SAMPLES_MAX: usize = 64;
/// How often a node checks whether it can start a rebuild, while one is needed.
const REBUILD_POLL: Duration = Duration::from_millis(250);
/// The pause after a failed rebuild, in which an operator can also drop the constraint.
const REBUILD_RETRY: Duration = Duration::from_secs(30);

/// The background task that maintains the entries of unique constraints.
pub(crate) struct Upkeep {
    cluster: Arc<NodeCluster>,
    meta: MetaLog,
}

/// The result of a sweep.
#[derive(Default)]
struct Swept {
    deleted: usize,
    is_unfinished: bool,
}

impl<'a> Transactions<'a> {
    /// Sweeps the shards that this node leads now, for tests. Returns how many of the sampled
    /// entries were deleted.
    #[doc(hidden)]
    pub fn sweep_entries(self) -> BoxFuture<'a, usize> {
        Box::pin(async move { Upkeep::new(&self.handle.cluster).sweep().await.deleted })
    }
}

impl Upkeep {
    pub(crate) fn new(cluster: &Arc<NodeCluster>) -> Self {
        let meta = MetaLog::new(cluster.router.clone(), Arc::clone(&cluster.view));
        Self { cluster: Arc::clone(cluster), meta }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(join(self.keep_rebuilding(), self.keep_sweeping())).await;
    }

    async fn keep_rebuilding(&self) {
        let mut changes = self.cluster.view.changes();
        loop {
            changes.mark_unchanged();
            let mut is_needed = false;
            if let Some(state) = self.cluster.view.state() {
                for table in state.tables.values() {
                    if state.rules.typed.lacks_entries(table.id) {
                        is_needed = true;
                        self.start_rebuild(&state, table).await;
                    }
                }
            }
            if is_needed {
                sleep(REBUILD_POLL).await;
            } else {
                // The sender lives as long as the view, so waiting for a change cannot fail.
                let _ = changes.changed().await;
            }
        }
    }

    async fn start_rebuild(&self, state: &ClusterState, table: &Table) {
        let now = self.cluster.clock.now();
        let failed = state.rules.failed_claim(table.id);
        if !self.cluster.shards.load().get(&ShardId::META).is_some_and(LocalShard::is_led_here)
            || self.cluster.view.is_recovering()
            || state.rules.wanted.retired.contains(&table.id)
            || state.rules.obstacle_to_pass(table.id, now).is_some()
            || failed.is_some_and(|pass| now < pass.changed_at.saturating_add(REBUILD_RETRY))
        {
            return;
        }
        if let Some(failed) = failed {
            tracing::error!(
                table = %table.name, pass = %failed.origin.id,
                "the table accepts no new unique values, because its constraints could not be \
                 verified; correct the rows that `breccia sql --passes` names, or drop the \
                 constraint"
            );
        }
        let origin = PassOrigin {
            id: random_pass_id(),
            statement: None,
            user: String::new(),
            name: table.name.clone(),
            table: table.id,
        };
        let change = RulesChange::Pass { step: PassStep::Claim { origin } };
        if let Err(error) = self.meta.change(&MetaWrite::Rules { change }).await {
            tracing::warn!(%error, table = %table.name, "cannot start a pass; will retry");
        }
    }

    async fn keep_sweeping(&self) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            while self.sweep().await.is_unfinished {}
        }
    }

    async fn sweep(&self) -> Swept {
        let mut swept = Swept::default();
        let shards: Vec<_> = self.cluster.shards.load().keys().copied().collect();
        for shard in shards {
            let mut from = Bytes::new();
            let mut samples = 0;
            while let Some(sample) = self.sample(shard, from.clone()).await {
                let began = Instant::now();
                let deleted = self.clean(shard, &sample).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, %shard, "cannot delete stale unique entries now");
                    0
                });
                swept.deleted += deleted;
                samples += 1;
                let has_more = deleted * STALE_RATIO > sample.entries.len();
                if !has_more || samples == SAMPLES_MAX {
                    swept.is_unfinished |= has_more;
                    from = sample.end();
                    samples = 0;
                }
                sleep(PAUSE_MAX.min(began.elapsed() * PAUSE_FACTOR)).await;
            }
        }
        swept
    }

    async fn sample(&self, shard: ShardId, from: Bytes) -> Option<Sample> {
        let replica = self.cluster.shards.load().get(&shard).cloned()?;
        let is_restoring = self.cluster.view.state()?.pending_restore().is_some();
        if is_restoring || !replica.takes_background_work() {
            return None;
        }
        let start = rand::random();
        let reading =
            replica.read_snapshot(move |it| next_sample(&Transaction::new(it), &from, start));
        reading.await.ok()?
    }

    async fn clean(&self, shard: ShardId, sample: &Sample) -> Result<usize, RequestError> {
        // A catalog that is newer than the sample knows its constraint, unless that is gone for good.
        let state = self.meta.current_state().await?;
        let id = sample.first.table;
        match state.typed.get(&id).map(|rule| UniqueTable::new(id, rule)) {
            Some(_) if state.rules.wanted.retired.contains(&id) => return Ok(0),
            // The entries may name rows that only the draft's transaction sees.
            Some(_) if state.rules.wanted.drafts.contains_key(&id) => return Ok(0),
            Some(table) if table.enforces(sample.first.value) => {
                return self.delete_stale(&table, &sample.entries).await;
            }
            // Only a restore or a recovery takes ids back, and they can then be used again.
            Some(table) if table.schema.last_unique_id < Some(sample.first.value.constraint) => {
                return Ok(0);
            }
            None if state.kept_tables().any(|table| table.id == id) => return Ok(0),
            _ => {}
        }
        let payload = kv::codec::encode_write(&sample.purge());
        let command = Command { service: kv::SERVICE_ID, request_id: None, payload };
        let outcome = self.cluster.write(shard, command, Instant::now() + TIMEOUT).await?;
        applied(shard, Some(outcome)).map(|_| sample.entries.len())
    }

    async fn delete_stale(
        &self,
        table: &UniqueTable,
        entries: &[Claim],
    ) -> Result<usize, RequestError> {
        let keys: Vec<_> = entries.iter().map(|claim| claim.key.clone()).collect();
        let mut stale: Vec<_> = entries.iter().map(Some).collect();
        let mut codec = RowCodec::new(Arc::clone(&table.schema));
        let mut keep_if_held = |position: usize, row: Row| {
            if let Some(place) = stale.get_mut(position) {
                place.take_if(|it| codec.unique_values(&row.value).contains(&it.entry.value));
            }
            Ok::<_, RequestError>(())
        };
        let reads = Reads {
            cluster: &self.cluster,
            deadline: Instant::now() + TIMEOUT,
            memory: None,
            spills: &[],
        };
        reads.visit(table.rows, &keys, &mut keep_if_held).await?;
        let mut steps = Vec::new();
        for claim in stale.iter().flatten() {
            append_removal(&mut steps, table, claim);
        }
        commit_steps(&self.cluster, steps).await?;
        Ok(stale.iter().flatten().count())
    }
}
