//! The leaf that replaces a stage in the plan. It runs the stage on the shards and returns the
//! result.

mod lookups;
mod samples;
mod snapshots;
mod substitutes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use breccia_node::{Node, RequestContext, Snapshots};
use breccia_shard::reduce::Pause;
use breccia_types::reduce::{Coverage, KeyRange, Meter, Scope};
use breccia_types::{RequestError, ShardId};
use bytes::Bytes;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::common::utils::memory::get_record_batch_memory_size;
use datafusion::error::DataFusionError;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use self::substitutes::Substitutes;
use crate::cut::StagePlan;
use crate::error::MEMORY_ADVICE;
use crate::estimate::Size;
use crate::guard::{account_of, guarded};
use crate::leaf::{Leaf, Origin};
use crate::limits::SHARDS_PAGED_AT_ONCE;
use crate::lookup::{Access, Accesses};
use crate::memory::{Account, Charge};
use crate::overlay::Overlay;
use crate::pushdown::sieves_of;
use crate::query::StageReport;
use crate::ranges::hull;
use crate::stage::{NEEDS_PAGES, Page, Stage, from_ipc};

/// The reports of the stages, by their number.
pub(crate) type StageReports = Mutex<BTreeMap<usize, StageReport>>;

/// The state that all stages of a query share.
pub(crate) struct Gatherer {
    pub(crate) node: Node,
    /// The options for reading tables. Each stage supplies its own keys.
    pub(crate) scope: Scope,
    pub(crate) meter: Arc<Meter>,
    /// Empty if the query sends a single request, which then has its own snapshot.
    pub(crate) snapshots: OnceLock<Snapshots>,
    /// The query's transaction, whose snapshot takes the place of `snapshots` if it has one.
    pub(crate) overlay: Option<Overlay>,
    pub(crate) reports: Arc<StageReports>,
    /// The estimated sizes of stages, by their number and the number of their sieves.
    pub(crate) samples: Mutex<BTreeMap<(usize, usize), Option<Size>>>,
    /// The use that the shards have made of an index, by the number of the stage.
    pub(crate) accesses: Mutex<BTreeMap<usize, Accesses>>,
    /// The rows that an open transaction supplies, by the number of the stage.
    pub(crate) substitutes: Mutex<BTreeMap<usize, Arc<Substitutes>>>,
    pub(crate) began: Instant,
    /// The node's main runtime. Stages are sent from there, not from the threads that run plans.
    pub(crate) runtime: Handle,
    /// The limit on waits for locks of the write that runs this query.
    pub(crate) lock_timeout: Option<Duration>,
}

/// The result of a stage: over the shards in the first partition, and over its substitutes in the
/// second.
pub(crate) struct Gather {
    pub(crate) stage: Stage,
    pub(crate) gatherer: Arc<Gatherer>,
}

/// One request for a stage.
#[derive(Clone)]
struct Target {
    keys: KeyRange,
    /// `None` for all shards.
    shard: Option<ShardId>,
}

/// How far the pages of a target have been read.
#[derive(Clone)]
struct Cursor {
    target: Target,
    /// The size of the last page, if it was far larger than requested.
    oversized: usize,
    /// Where the last page ended, if that was within a Redis collection.
    resumed: Option<Pause>,
    /// The outcome of the lookup for the first page.
    accesses: Option<Accesses>,
}

/// The encoded rows of a page, and the charge for them.
type Part = (Option<Bytes>, Charge);
type Batches = BoxStream<'static, Result<RecordBatch>>;

impl Gatherer {
    /// The requests that together read the keys of a stage. Each names a range that the user may
    /// read as a whole; within it, the shards skip what cannot match. Also returns the shards.
    fn targets(&self, stage: &Stage) -> Result<(Vec<Target>, BTreeSet<ShardId>)> {
        let plan = stage.plan()?;
        let table = &plan.scan.table;
        let ranges = self.stored_ranges(plan)?;
        let groups = self.node.reductions().readable_groups(table, &ranges).map_err(external)?;
        let shard_count = self.shards_of(table, &[KeyRange::default()]).len();
        let (mut targets, mut asked) = (Vec::new(), BTreeSet::new());
        for group in groups {
            let keys = if let [only] = group { only.clone() } else { hull(group) };
            let mut shards = self.shards_of(table, group);
            shards.retain(|shard| stage.asks(*shard));
            if shards.len() == shard_count && !stage.is_paged() && !stage.is_seeking() {
                targets.push(Target { keys, shard: None });
            } else {
                targets.extend(
                    shards.iter().map(|it| Target { keys: keys.clone(), shard: Some(*it) }),
                );
            }
            asked.extend(shards);
        }
        Ok((targets, asked))
    }

    /// The ranges of stored keys that include all rows of a stage.
    fn stored_ranges(&self, StagePlan { scan, keys, .. }: &StagePlan) -> Result<Vec<KeyRange>> {
        let mut ranges = keys.ranges();
        // The text of a service's key does not always parse back to that key.
        if ranges.is_empty() || !scan.has_plain_keys() {
            ranges = vec![scan.keys.clone()];
        }
        let stored = |range| self.node.reductions().stored_keys(&scan.table, range);
        ranges.into_iter().map(stored).collect::<Result<_, _>>().map_err(external)
    }

    /// The number of shards that a stage would ask.
    pub(crate) fn shard_count(&self, stage: &Stage) -> Result<usize> {
        Ok(self.targets(stage)?.1.len())
    }

    /// Starts the report of a stage, and returns its targets.
    fn begin(&self, stage: &Stage) -> Result<Vec<Target>> {
        let (targets, shards) = self.targets(stage)?;
        self.report(stage, |report| report.coverage.shards_asked = shards.len())?;
        self.accesses.lock().remove(&stage.number());
        Ok(targets)
    }

    /// The result of a stage that is not paged. If it turns out to be too large or too slow for
    /// that, it is read again in pages.
    async fn whole(self: Arc<Self>, stage: Stage, context: Arc<TaskContext>) -> Result<Batches> {
        let account = account_of(&context)?;
        let memory = MemoryConsumer::new("Gather").register(context.memory_pool());
        let hold = |batches: Vec<RecordBatch>| {
            memory.try_grow(batches.iter().map(get_record_batch_memory_size).sum())?;
            Ok(batches)
        };
        let needs_pages = |error: &DataFusionError| match error.find_root() {
            DataFusionError::ResourcesExhausted(_) => !account.is_busy(error),
            DataFusionError::External(source) => matches!(source.downcast_ref(),
                Some(RequestError::InvalidQuery { reason })
                    if reason == NEEDS_PAGES || reason.ends_with(MEMORY_ADVICE)),
            _ => false,
        };
        let before = self.reports.lock().get(&stage.number()).cloned().unwrap_or_default();
        match Arc::clone(&self).gather(stage.clone(), Arc::clone(&account)).await.and_then(hold) {
            Err(error) if needs_pages(&error) => self.reports.lock().insert(stage.number(), before),
            gathered => return gathered.map(|batches| holding(batches, memory)),
        };
        let stage = stage.paged();
        // A query without snapshots has no other stage, and has just discarded all that it read.
        self.take_snapshots(std::slice::from_ref(&stage)).await?;
        match stage.plan()?.plan.downcast_ref::<SortExec>() {
            Some(sort) => self.top_rows(stage.clone(), sort, context),
            None => self.batches(stage, account),
        }
    }

    /// Sorts the top rows of all pages, because the operator above expects them in order.
    fn top_rows(
        self: Arc<Self>,
        stage: Stage,
        sort: &SortExec,
        context: Arc<TaskContext>,
    ) -> Result<Batches> {
        // A sort with a limit holds fewer rows, but cannot spill.
        let fetch = sort.fetch().filter(|_| self.node.reductions().scratch().is_none());
        let pages = Leaf::of(Gather { stage, gatherer: self }, sort.schema(), 1);
        let sorted = Arc::new(SortExec::new(sort.expr().clone(), pages).with_fetch(fetch));
        let top: Arc<dyn ExecutionPlan> =
            Arc::new(LocalLimitExec::new(sorted, sort.fetch().unwrap_or(usize::MAX)));
        Ok(guarded(&top)?.execute(0, context)?.boxed())
    }

    /// The result of a stage over all shards, combined on the way.
    async fn gather(
        self: Arc<Self>,
        stage: Stage,
        account: Arc<Account>,
    ) -> Result<Vec<RecordBatch>> {
        let requests = stream::iter(self.begin(&stage)?).map(|target| {
            let (this, stage) = (Arc::clone(&self), stage.clone());
            self.spawn(async move { this.reduce_across_splits(&stage, target).await })
        });
        let parts = requests.buffer_unordered(SHARDS_PAGED_AT_ONCE);
        let mut parts =
            parts.map_ok(|parts| stream::iter(parts).map(Ok::<_, DataFusionError>)).try_flatten();
        let (mut whole, mut charge) = (None, account.empty());
        while let Some((part, coverage)) = parts.try_next().await? {
            let bytes = part.as_ref().map_or(0, Bytes::len);
            self.report(&stage, |report| report.add(coverage, bytes))?;
            // Decoding makes a copy.
            charge.resize(2 * bytes)?;
            whole = combined(&stage, [whole, part], &account)?;
        }
        self.count_accesses(&stage, whole.as_deref());
        self.decode(&stage, whole)
    }

    /// The decoded rows of a paged stage.
    fn batches(self: Arc<Self>, stage: Stage, account: Arc<Account>) -> Result<Batches> {
        let pages = Arc::clone(&self).pages(stage.clone(), account)?.map(move |page| {
            let (part, charge) = page?;
            self.decode(&stage, part).map(|batches| holding(batches, charge))
        });
        Ok(pages.try_flatten().boxed())
    }

    /// The rows of a stage, from a few shards at a time and one page after the other.
    fn pages(
        self: Arc<Self>,
        stage: Stage,
        account: Arc<Account>,
    ) -> Result<BoxStream<'static, Result<Part>>> {
        let targets = self.begin(&stage)?;
        let stage = Arc::new(stage);
        let of_target = move |target| {
            let (this, stage, account) =
                (Arc::clone(&self), Arc::clone(&stage), Arc::clone(&account));
            let next = move |mut cursors: Vec<Cursor>| {
                let (this, stage, account) =
                    (Arc::clone(&this), Arc::clone(&stage), Arc::clone(&account));
                async move {
                    let Some(cursor) = cursors.pop() else { return Ok(None) };
                    let reading = Arc::clone(&this).page(Arc::clone(&stage), cursor, account);
                    let (part, charge, next) = this.spawn(reading).await?;
                    cursors.extend(next);
                    Ok(Some(((part, charge), cursors)))
                }
            };
            let first = Cursor { target, oversized: 0, resumed: None, accesses: None };
            stream::try_unfold(vec![first], next).boxed()
        };
        let targets = stream::iter(targets.into_iter().map(of_target));
        Ok(targets.flatten_unordered(SHARDS_PAGED_AT_ONCE).boxed())
    }

    /// Reads the next page into memory that was reserved for it. Also returns the cursors that
    /// remain, of which there are several after a split.
    async fn page(
        self: Arc<Self>,
        stage: Arc<Stage>,
        mut cursor: Cursor,
        account: Arc<Account>,
    ) -> Result<(Option<Bytes>, Charge, Vec<Cursor>)> {
        let (page, charge) = loop {
            let wanted = account.page_bytes();
            let mut charge = account.reserve(wanted.max(cursor.oversized)).await?;
            let request = stage.with_page_bytes(wanted).resuming(cursor.resumed.clone());
            let mut request = request.with_rare_groups(self.has_rare_groups(&stage));
            if cursor.accesses.is_some_and(|first| first != Accesses::of(Access::Index)) {
                request = request.without_lookup();
            }
            let (page, coverage) = match self.reduce(&request, &cursor.target).await {
                Ok(reduced) => reduced,
                Err(error) => {
                    let targets = self.successors(&stage, &cursor.target).ok_or(error)?;
                    let cursors =
                        targets.into_iter().map(|target| Cursor { target, ..cursor.clone() });
                    return Ok((None, account.empty(), cursors.collect()));
                }
            };
            let bytes = page.as_ref().map_or(0, Bytes::len);
            // A page that is larger than expected is read again once there is memory for it.
            let fits = charge.try_resize(bytes);
            cursor.oversized = if fits && bytes <= 2 * wanted { 0 } else { bytes };
            if fits {
                self.report(&stage, |report| report.add(coverage, bytes))?;
                break (page, charge);
            }
        };
        let Some(Page { part, after }) = page.map(Page::decode).transpose().map_err(external)?
        else {
            return Ok((None, charge, Vec::new()));
        };
        if cursor.accesses.is_none() {
            cursor.accesses = self.count_accesses(&stage, Some(&part));
        }
        let next = after.map(|last| {
            let is_within = last.cursor.is_some();
            let suffix: &[u8] = if is_within { &[] } else { &[0] };
            cursor.target.keys.from = Some([&last.key, suffix].concat().into());
            cursor.resumed = is_within.then_some(last);
            cursor
        });
        Ok((Some(part), charge, next.into_iter().collect()))
    }

    /// Whether the pages so far have had more than half as many rows as the shards have read.
    fn has_rare_groups(&self, stage: &Stage) -> bool {
        let reports = self.reports.lock();
        let report = reports.get(&stage.number());
        report.is_some_and(|it| 2 * it.rows_gathered as u64 > it.coverage.read.rows)
    }

    /// Runs `work` on the node's own runtime, until the returned future is dropped.
    fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        let context = RequestContext::default().with_lock_timeout(self.lock_timeout);
        let task = AbortOnDropHandle::new(self.runtime.spawn(context.scope(work)));
        Box::pin(async move { task.await.map_err(external)? })
    }

    /// Reads a target that is not paged, in several parts if its shard has been split.
    async fn reduce_across_splits(
        &self,
        stage: &Stage,
        target: Target,
    ) -> Result<Vec<(Option<Bytes>, Coverage)>> {
        let (mut targets, mut parts) = (vec![target], Vec::new());
        while let Some(target) = targets.pop() {
            match self.reduce(stage, &target).await {
                Ok(part) => parts.push(part),
                Err(error) => {
                    targets.extend(self.successors(stage, &target).ok_or(error)?);
                    self.take_snapshots(std::slice::from_ref(stage)).await?;
                }
            }
        }
        Ok(parts)
    }

    /// The targets that replace one whose shard has been split. A snapshot outlasts its shard.
    fn successors(&self, stage: &Stage, target: &Target) -> Option<Vec<Target>> {
        let placement = self.node.placement();
        let table = &stage.plan().ok()?.scan.table;
        let shard = target.shard.filter(|_| self.snapshots_of(table).is_none());
        let successors = placement.successors(shard.filter(|it| placement.has_ended(*it))?);
        let of_shard = |shard| Target { keys: target.keys.clone(), shard: Some(shard) };
        Some(successors.into_iter().map(of_shard).collect())
    }

    async fn reduce(&self, stage: &Stage, target: &Target) -> Result<(Option<Bytes>, Coverage)> {
        let scope = Scope { keys: target.keys.clone(), shard: target.shard, ..self.scope.clone() };
        self.read(&stage.for_shard(target.shard), &scope, &self.meter).await
    }

    /// Records and returns how the shards of a result have found their rows.
    fn count_accesses(&self, stage: &Stage, part: Option<&[u8]>) -> Option<Accesses> {
        let accesses = stage.accesses(part?)?;
        let mut stages = self.accesses.lock();
        let sum = stages.entry(stage.number()).or_default();
        *sum = sum.and(accesses);
        Some(accesses)
    }

    fn decode(&self, stage: &Stage, part: Option<Bytes>) -> Result<Vec<RecordBatch>> {
        let schema = stage.plan()?.plan.schema();
        let batches = part.map(|part| from_ipc(part, &schema)).transpose()?.unwrap_or_default();
        let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
        self.report(stage, |report| report.rows_gathered += rows)?;
        Ok(batches)
    }

    fn report(&self, stage: &Stage, change: impl FnOnce(&mut StageReport)) -> Result<()> {
        let mut reports = self.reports.lock();
        let report = reports.entry(stage.number()).or_default();
        report.stage = stage.number();
        report.table.clone_from(&stage.plan()?.scan.table.name);
        report.took = self.began.elapsed();
        change(report);
        Ok(())
    }
}

impl StageReport {
    /// Adds the response to one request. A shard counts once, however many requests it misses.
    fn add(&mut self, coverage: Coverage, bytes: usize) {
        for missing in coverage.missing {
            if self.coverage.missing.iter().all(|known| known.shard != missing.shard) {
                self.coverage.missing.push(missing);
            }
        }
        self.coverage.read = self.coverage.read.and(coverage.read);
        self.bytes_gathered += bytes;
    }
}

fn combined(
    stage: &Stage,
    parts: [Option<Bytes>; 2],
    account: &Arc<Account>,
) -> Result<Option<Bytes>> {
    match parts {
        [Some(left), Some(right)] => stage.combined([left, right], account).map(Some),
        [left, right] => Ok(left.or(right)),
    }
}

fn external(error: impl std::error::Error + Send + Sync + 'static) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// The batches, which keep `memory` reserved until the last one has been processed.
fn holding<M: Send + 'static>(
    batches: Vec<RecordBatch>,
    memory: M,
) -> BoxStream<'static, Result<RecordBatch>> {
    let batches = stream::iter(batches).map(move |batch| {
        let _held = &memory;
        Ok(batch)
    });
    batches.boxed()
}

impl fmt::Debug for Gather {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gather({})", self.stage.number())
    }
}

impl fmt::Display for Gather {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stage={}", self.stage.number())
    }
}

impl Origin for Gather {
    const NAME: &'static str = "Gather";

    fn rows(
        &self,
        schema: &SchemaRef,
        partition: usize,
        context: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let schema = Arc::clone(schema);
        if partition == 1
            && let Some(rows) = self.gatherer.substituted(&self.stage, context)?
        {
            return Ok(rows);
        }
        if partition > 0 {
            return Ok(Box::pin(RecordBatchStreamAdapter::new(schema, stream::empty())));
        }
        let sieves = sieves_of(context, self.stage.number());
        let stage = self.gatherer.looking_up(&self.stage, &sieves);
        let stage = stage.unwrap_or_else(|| self.stage.clone()).with_sieves(sieves);
        let gatherer = Arc::clone(&self.gatherer);
        let batches = match stage.is_paged() {
            true => gatherer.batches(stage, account_of(context)?)?,
            false => stream::once(gatherer.whole(stage, Arc::clone(context))).try_flatten().boxed(),
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, batches)))
    }
}
