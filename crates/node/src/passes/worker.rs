//! Proposes the pages of passes in the shards that this node leads.
//!
//! All progress is stored in the shards, so a new leader continues where the last one stopped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_meta::MetaWrite;
use breccia_meta::rules::{PassStep, RulesChange};
use breccia_resources::memory::{Account, MemoryPool};
use breccia_shard::passes::{
    BulkEdit, Definition, PAGE_BYTES_MAX, PAGE_ROWS_MAX, Page, PassEnd, PassKind, Progress,
    REPORTED_CHARS_MAX, Work,
};
use breccia_store::Transaction;
use breccia_types::{NodeClock, NodeId, Table, Violation};
use futures::future::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::monitor::{JobId, PassMonitor};
use super::status::WAITING_FOR_LOCK;
use crate::base::meta::MetaLog;
use crate::base::outcome::applied;
use crate::inspect::Collector;
use crate::inspect::pace::{Pace, ROWS_MIN, ROWS_USUAL};
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;
use crate::storage::row_locks::Standing;
use crate::transactions::NodeCluster;
use crate::transactions::unique::claim_page;

/// The bounds on the pause before a job that cannot continue tries again. While a pass runs, the
/// upper one is also how often a node looks for shards that it has come to lead.
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(250);
/// How long a job may make no progress before it counts as paused.
const PAUSED_AFTER: Duration = Duration::from_secs(1);
/// How long a page may wait for locks and be applied.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The age from which a job waits for a part outside the queue for locks. A page in that queue
/// holds up the writes to all of its rows.
const STUCK_AFTER: Duration = Duration::from_secs(1);
/// The product of a page's rows and the size of the statement, which bounds the time to apply it.
const PAGE_COST_MAX: usize = 2 << 20;
/// The rows of a job's first page.
const PAGE_ROWS_FIRST: usize = 128;

/// The background task that runs passes.
pub(crate) struct Worker {
    pub(crate) node: NodeId,
    pub(crate) shards: ShardMap,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) collector: Collector,
    pub(crate) cluster: Arc<NodeCluster>,
    pub(crate) meta: MetaLog,
    pub(crate) memory: MemoryPool,
    pub(crate) monitor: Arc<PassMonitor>,
    /// One permit for each page in progress. Jobs take turns page by page, so that a small table
    /// does not wait for a large one.
    pub(crate) pages: Semaphore,
}

/// One phase in one shard, for as long as this node leads the shard.
struct Job<'w> {
    worker: &'w Worker,
    id: JobId,
    table: Arc<Table>,
    definition: Arc<Definition>,
    /// The progress after the last page, or `None` if it must be read.
    progress: Option<Progress>,
    pace: Pace,
}

impl Worker {
    /// Runs until the node stops.
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.keep_working()).await;
    }

    async fn keep_working(&self) {
        let mut changes = self.collector.view.changes();
        let mut running = FuturesUnordered::new();
        // A finished job stays here until its phase ends, so that it is not started again.
        let mut started = BTreeSet::new();
        loop {
            changes.mark_unchanged();
            let wanted = self.wanted();
            started.retain(|id| wanted.contains(id));
            for &id in &wanted {
                if !started.contains(&id)
                    && let Some(job) = Job::new(self, id)
                {
                    started.insert(id);
                    running.push(job.run().boxed());
                }
            }
            let state = self.collector.view.state();
            let has_passes = state.is_some_and(|state| !state.rules.wanted.passes.is_empty());
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep(RETRY_MAX), if has_passes => {}
                Some(unfinished) = running.next() => {
                    if let Some(id) = unfinished {
                        started.remove(&id);
                    }
                }
            }
        }
    }

    /// Returns a job for each phase in each of this node's replicas.
    fn wanted(&self) -> BTreeSet<JobId> {
        let Some(state) = self.collector.view.state() else { return BTreeSet::new() };
        let mut wanted = BTreeSet::new();
        for &phase in state.rules.wanted.passes.keys() {
            wanted.extend(self.shards.load().keys().map(|&shard| JobId { phase, shard }));
        }
        wanted
    }

    /// Returns the replica of a job, if this node should work on it. The catalog decides this even
    /// before the shard learns of a stop, so a restored cluster applies no page of an edit.
    fn replica(&self, id: JobId) -> Option<LocalShard> {
        let state = self.collector.view.state()?;
        let rule = state.rules.wanted.passes.get(&id.phase)?;
        let shard = self.shards.load().get(&id.shard).cloned()?;
        let is_active = !rule.is_stopped && state.pending_restore().is_none();
        (is_active && shard.takes_background_work()).then_some(shard)
    }
}

impl<'w> Job<'w> {
    fn new(worker: &'w Worker, id: JobId) -> Option<Self> {
        worker.replica(id)?;
        let state = worker.collector.view.state()?;
        let encoded = &state.rules.wanted.passes.get(&id.phase)?.definition;
        let definition = Definition::decode(encoded.clone()).ok()?;
        let table = state.tables.values().find(|table| table.id == definition.table.id)?;
        let rows_max = (PAGE_COST_MAX / encoded.len()).clamp(ROWS_MIN, PAGE_ROWS_MAX);
        Some(Self {
            worker,
            id,
            table: Arc::clone(table),
            definition: Arc::new(definition),
            progress: None,
            pace: Pace::new(PAGE_ROWS_FIRST, rows_max),
        })
    }

    /// Proposes pages for as long as it can. Returns the job's id unless the phase has ended.
    async fn run(mut self) -> Option<JobId> {
        let worker = self.worker;
        let mut changes = worker.collector.view.changes();
        let mut advanced_at = Instant::now();
        worker.monitor.record(self.id, None);
        while !self.has_ended() {
            changes.mark_unchanged();
            let Some(shard) = worker.replica(self.id) else { break };
            let result = self.advance(&shard).await;
            drop(shard);
            let stalled_for = advanced_at.elapsed();
            if result.is_ok() {
                advanced_at = Instant::now();
                worker.monitor.record(self.id, None);
            } else {
                worker
                    .monitor
                    .record(self.id, result.err().filter(|_| stalled_for >= PAUSED_AFTER));
                let pause = (stalled_for / 4).clamp(RETRY_MIN, RETRY_MAX);
                let _ = timeout(pause, changes.changed()).await;
            }
        }
        worker.monitor.forget(self.id);
        (!self.has_ended()).then_some(self.id)
    }

    fn has_ended(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.end.is_some())
    }

    fn has_indexes(&self) -> bool {
        let state = self.worker.collector.view.state();
        state.is_none_or(|state| state.rules.wanted.indexes.contains_key(&self.table.id))
    }

    /// Proposes one page, or returns the reason why the job cannot advance now.
    async fn advance(&mut self, shard: &LocalShard) -> Result<(), String> {
        let worker = self.worker;
        let before = self.take_progress(shard).await?;
        if before.end.is_some() {
            self.progress = Some(before);
            return Ok(());
        }
        // A schema change dooms open transactions, and one of them may be waiting for its client.
        let is_exempt = !matches!(self.definition.work, Work::Edit(_));
        for spill in shard.open_spills() {
            if is_exempt && spill.table.id == self.table.id {
                shard.discard(&spill);
            }
        }
        self.check_parts(shard, &before)?;
        let _turn = worker.pages.acquire().await;
        let memory = Account::new(&worker.memory, 0).reservation();
        memory.grow(2 * PAGE_BYTES_MAX).await.map_err(|error| error.to_string())?;
        // An index can be created or dropped between any two pages.
        self.pace.rows = self.pace.rows.min(rows_limit(&self.definition.work, self.has_indexes()));
        let began = Instant::now();
        let page = self.plan(shard, &before).await?;
        // A last page takes no more space than an ordinary batch, so a small table never waits.
        if self.definition.needs_space() && page.to != self.definition.range.to {
            self.check_space(shard).await?;
        }
        if self.definition.kind() == PassKind::Check {
            self.claim(shard, &page).await?;
        }
        let deadline = Instant::now() + PAGE_TIMEOUT;
        let mut command = page.command();
        if is_exempt {
            command = Standing::Exempt.wrap(&command);
        }
        let written = worker.collector.router.write(shard.id(), vec![command], deadline).await;
        drop(memory);
        let reply = written.and_then(|outcomes| applied(shard.id(), outcomes.into_iter().next()));
        let reply = reply.map_err(|error| error.to_string())?;
        self.progress = Progress::of_reply(&reply).map_err(|error| error.to_string())?;
        let Some(after) = &self.progress else { return Ok(()) };
        let changed = after.rows_changed.saturating_sub(before.rows_changed);
        worker.monitor.rows_changed.fetch_add(changed, Ordering::Relaxed);
        if after.end.is_some() {
            return Ok(());
        }
        // The rest of a page that ends early is planned again, so the next one is shorter.
        let is_complete = page.to.as_ref() == Some(&after.cursor.key);
        let is_stuck = after.cursor == before.cursor;
        self.pace.follow(shard, began, is_complete).await;
        if is_stuck {
            return Err("other writes keep changing a column that the statement reads".to_owned());
        }
        Ok(())
    }

    async fn take_progress(&mut self, shard: &LocalShard) -> Result<Progress, String> {
        if let Some(progress) = self.progress.take() {
            return Ok(progress);
        }
        let phase = self.id.phase;
        let reading = shard.read_snapshot(move |it| Progress::read(&Transaction::new(it), phase));
        let stored = reading.await.map_err(|error| error.to_string())?;
        stored.ok_or_else(|| "it has not received the pass yet".to_owned())
    }

    /// Fails while the table has a part that is stuck, or that was prepared before the phase and
    /// so must be in the snapshot of a computed page.
    fn check_parts(&self, shard: &LocalShard, progress: &Progress) -> Result<(), String> {
        // The locks of a batch become visible after its rows, but before its timestamp.
        let knows_locks = shard.data.feeds.applied() > progress.started_at;
        let limit = progress.started_at.max(self.worker.clock.now().saturating_sub(STUCK_AFTER));
        let locks = shard.data.locks().read();
        let has_spill = locks.spills().on(self.table.id).next().is_some();
        let is_blocked = locks.parts().any(|part| {
            part.prepared_at <= limit && part.keys().any(|(table, _)| table == self.table.id)
        });
        if is_blocked || has_spill || !knows_locks {
            return Err(WAITING_FOR_LOCK.to_owned());
        }
        Ok(())
    }

    async fn plan(&self, shard: &LocalShard, progress: &Progress) -> Result<Page, String> {
        let Self { id, pace: Pace { rows, .. }, .. } = *self;
        let definition = Arc::clone(&self.definition);
        let table = Arc::clone(&self.table);
        let evaluator = self.worker.monitor.evaluator.lock().clone();
        let from = progress.cursor.clone();
        let now = self.worker.clock.now();
        let planning = shard.read_snapshot(move |reader| {
            let mut snapshot = Transaction::new(reader);
            snapshot.begin(now);
            let mut page = Page::plan(&snapshot, id.phase, &definition, from, rows)?;
            let computed = page.compute(&snapshot, &definition, &table, evaluator.as_deref())?;
            Ok(computed.map(|()| page))
        });
        let planned = planning.await.map_err(|error| error.to_string())?;
        planned.map_err(|error| format!("cannot evaluate the statement: {error}"))
    }

    /// Claims the unique values of a page's rows, and stops the pass at a duplicate or at a row
    /// whose values cannot be read.
    async fn claim(&mut self, shard: &LocalShard, page: &Page) -> Result<(), String> {
        let definition = Arc::clone(&self.definition);
        let planned = page.clone();
        let reading = shard.read_snapshot(move |reader| planned.claims(reader, &definition));
        let claims = match reading.await.map_err(|error| error.to_string())? {
            Ok(Some(claims)) => claims,
            Ok(None) => return Ok(()),
            Err(unreadable) => return self.fail_pass(*unreadable).await,
        };
        if page.to != self.definition.range.to {
            self.check_space(shard).await?;
        }
        match claim_page(&self.worker.cluster, claims).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(duplicate)) => self.fail_pass(*duplicate).await,
            Err(error) => {
                self.pace.shrink();
                Err(format!("cannot record the unique values: {error}"))
            }
        }
    }

    /// Stops the pass in all shards. Always returns an error, because the job must not advance.
    async fn fail_pass(&self, mut violation: Violation) -> Result<(), String> {
        let meta = &self.worker.meta;
        for text in [&mut violation.key, &mut violation.message] {
            *text = text.chars().take(REPORTED_CHARS_MAX).collect();
        }
        let state = meta.cluster.known_state().map_err(|error| error.to_string())?;
        let pass = state.rules.running_passes().find(|pass| pass.phase == self.id.phase);
        if let Some(pass) = pass {
            let step = PassStep::Stop { id: pass.origin.id, end: PassEnd::Failed(vec![violation]) };
            let write = MetaWrite::Rules { change: RulesChange::Pass { step } };
            meta.change(&write).await.map_err(|error| error.to_string())?;
        }
        Err("it has found a duplicate, or a row that does not fit the schema".to_owned())
    }

    async fn check_space(&mut self, shard: &LocalShard) -> Result<(), String> {
        let Worker { node, collector, .. } = self.worker;
        self.pace.lack_of_space(collector, shard, *node).await.map_or(Ok(()), |full| {
            Err(format!(
                "the disk of node {full} is nearly full; free disk space or lower --disk-reserve, \
                 and the pass resumes automatically"
            ))
        })
    }
}

/// Returns the limit on the rows of a page in a shard without other writes. Row programs on a table
/// without indexes are so cheap that replicating a usual page takes a seventh of its time.
fn rows_limit(work: &Work, has_indexes: bool) -> usize {
    let is_cheap = matches!(work, Work::Edit(BulkEdit::Programs { .. })) && !has_indexes;
    if is_cheap { PAGE_ROWS_MAX } else { ROWS_USUAL }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn only_row_programs_on_a_table_without_indexes_get_long_pages() {
        let programs = BulkEdit::Programs { filter: None, assignments: vec![], arguments: vec![] };
        let programs = Work::Edit(programs);
        assert_eq!(rows_limit(&programs, false), 8_192);
        assert_eq!(rows_limit(&programs, true), 2_048);

        let computed = BulkEdit::Computed { source: Bytes::new(), inputs: vec![], targets: vec![] };
        for work in [Work::Check, Work::Rewrite, Work::Claim, Work::Edit(computed)] {
            assert_eq!(rows_limit(&work, false), 2_048, "{work:?}");
            assert_eq!(rows_limit(&work, true), 2_048, "{work:?}");
        }
    }
}
