//! Decides how to run a join when it starts.
//!
//! 1. The input that is estimated to be smaller becomes the build side.
//! 2. The keys of the build side become sieves for the stages of the other input, and lookups if
//!    they are few.
//! 3. If the build side does not fit in memory, both inputs are divided among files, and the files
//!    are joined pair by pair (a Grace hash join).
//!
//! The joining itself is left to DataFusion's operators, which are created anew over the streams.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::{JoinType, NullEquality, Result, internal_datafusion_err, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{LexOrdering, PhysicalExpr};
use datafusion::physical_plan::joins::{
    CrossJoinExec, HashJoinExec, NestedLoopJoinExec, PartitionMode,
};
use datafusion::physical_plan::limit::LimitStream;
use datafusion::physical_plan::metrics::{
    BaselineMetrics, ExecutionPlanMetricsSet, MetricBuilder, MetricsSet,
};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, ExecutionPlan, ExecutionPlanProperties, ReplaceChildrenOptions,
    SendableRecordBatchStream,
};
use futures::future::{BoxFuture, try_join};
use futures::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;

use super::build::{Bounded, Build, noting};
use crate::estimate::estimate;
use crate::guard::partitions::{DEPTH_MAX, HASH_ENTRY_BYTES, Partition, Partitions};
use crate::guard::{Intake, admitted, guarded, merged};
use crate::leaf::{Leaf, Origin};
use crate::pushdown::{Scanned, index_of, trace, with_sieves};
use crate::sieve::Keys;
use crate::spill::Disk;
use crate::widths;

/// The right input becomes the build side if the left one is estimated to be this much larger.
const SWAP_FACTOR: f64 = 1.2;
/// The bytes that are assumed for a value of variable length.
const TEXT_BYTES: usize = 24;

/// A hash join, a nested-loop join or a cross join. All its rows are in the first partition.
#[derive(Debug)]
pub(super) struct Adaptive {
    plan: Arc<dyn ExecutionPlan>,
    /// What this type has decided, and the metrics of the operators that it has run.
    metrics: ExecutionPlanMetricsSet,
}

/// One way to run the join, over all its rows or over a pair of files.
#[derive(Clone)]
struct Run {
    join: Arc<Adaptive>,
    /// Whether the right input is the build side.
    is_swapped: bool,
    /// How many times the rows have been divided.
    depth: u32,
    context: Arc<TaskContext>,
}

type Key = Arc<dyn PhysicalExpr>;

enum Loaded {
    Memory(Build),
    Disk(Vec<Partition>),
}

/// The values of a build key, and the columns of the probe side's stages that must match them.
struct Collected {
    key: Key,
    values: Keys,
    columns: Vec<Scanned>,
}

impl Adaptive {
    pub(super) fn new(plan: &Arc<dyn ExecutionPlan>) -> Arc<Self> {
        Arc::new(Self { plan: Arc::clone(plan), metrics: ExecutionPlanMetricsSet::new() })
    }

    pub(super) fn metrics(&self) -> MetricsSet {
        self.metrics.clone_inner()
    }

    pub(super) async fn start(
        self: Arc<Self>,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let [left, right] = self.plan.children()[..] else {
            return internal_err!("a join must have two inputs");
        };
        let is_swapped = self.can_swap() && is_larger(left, right, &context).await;
        let (built, probed) = if is_swapped { (right, left) } else { (left, right) };
        let run = Run { join: Arc::clone(&self), is_swapped, depth: 0, context };
        let collected = Arc::new(Mutex::new(run.keys_to_collect(probed)));
        let rows = collecting(
            run.rows_of(built, &run.context)?,
            Arc::clone(&collected),
            self.matches_nulls(),
        );
        let loaded = run.load(rows).await?;

        let collected = std::mem::take(&mut *collected.lock());
        self.count("built_on_right", usize::from(is_swapped));
        self.count("filtered_columns", collected.iter().map(|it| it.columns.len()).sum());
        let sieves = collected.into_iter().map(|it| (it.values.into_sieve(), it.columns));
        let probe = run.rows_of(probed, &with_sieves(&run.context, sieves))?;
        let keeps_order = !is_swapped && matches!(loaded, Loaded::Memory(_));
        let mut rows = run.clone().join(loaded, probe).await?;
        // The operators above may rely on the order of the right input.
        if let Some(order) = self.plan.output_ordering().filter(|_| !keeps_order) {
            let sort = SortExec::new(order.clone(), Started::leaf(rows, None));
            let sort: Arc<dyn ExecutionPlan> = Arc::new(sort.with_fetch(self.plan.fetch()));
            rows = guarded(&sort)?.execute(0, run.context)?;
        }
        let metrics = BaselineMetrics::new(&ExecutionPlanMetricsSet::new(), 0);
        Ok(Box::pin(LimitStream::new(rows, 0, self.plan.fetch(), metrics)))
    }

    fn hash_join(&self) -> Option<&HashJoinExec> {
        self.plan.downcast_ref()
    }

    fn matches_nulls(&self) -> bool {
        self.hash_join().is_some_and(|join| join.null_equality() == NullEquality::NullEqualsNull)
    }

    fn can_swap(&self) -> bool {
        let nested = self.plan.downcast_ref::<NestedLoopJoinExec>();
        match self.hash_join() {
            Some(join) if join.null_aware => *join.join_type() == JoinType::LeftAnti,
            Some(join) => join.join_type().supports_swap(),
            None => nested.is_none_or(|join| join.join_type().supports_swap()),
        }
    }

    fn count(&self, name: &'static str, count: usize) {
        MetricBuilder::new(&self.metrics).counter(name, 0).add(count);
    }
}

/// Whether `left` is estimated to need clearly more memory as the build side than `right`.
async fn is_larger(
    left: &Arc<dyn ExecutionPlan>,
    right: &Arc<dyn ExecutionPlan>,
    context: &TaskContext,
) -> bool {
    let row_bytes = |plan: &Arc<dyn ExecutionPlan>| {
        let schema = plan.schema();
        let types = schema.fields().iter().map(|field| field.data_type());
        let bytes =
            types.map(|it| if widths::is_fixed(it) { widths::of_type(it) } else { TEXT_BYTES });
        (bytes.sum::<usize>() + HASH_ENTRY_BYTES) as f64
    };
    let estimates = try_join(estimate(left, context), estimate(right, context)).await;
    estimates.is_ok_and(|(of_left, of_right)| {
        of_left.rows * row_bytes(left) > SWAP_FACTOR * of_right.rows * row_bytes(right)
    })
}

/// Passes the rows on, and adds their keys to `collected`. A sieve may discard nulls, so a key is
/// given up at its first null if the join `matches_nulls`.
fn collecting(
    rows: SendableRecordBatchStream,
    collected: Arc<Mutex<Vec<Collected>>>,
    matches_nulls: bool,
) -> SendableRecordBatchStream {
    let schema = rows.schema();
    let rows = rows.map(move |batch| {
        let batch = batch?;
        collected.lock().retain_mut(|Collected { key, values, .. }| {
            let keys = key.evaluate(&batch).and_then(|keys| keys.into_array(batch.num_rows()));
            let keys = keys.ok().filter(|keys| !matches_nulls || keys.logical_null_count() == 0);
            keys.and_then(|keys| values.add(&keys)).is_some()
        });
        Ok(batch)
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, rows))
}

impl Run {
    /// Returns the keys of the build side and of the probe side.
    fn keys(&self) -> (Vec<Key>, Vec<Key>) {
        let pairs = self.join.hash_join().map(HashJoinExec::on).unwrap_or_default().iter().cloned();
        pairs
            .map(|(left, right)| if self.is_swapped { (right, left) } else { (left, right) })
            .unzip()
    }

    fn keys_to_collect(&self, probed: &Arc<dyn ExecutionPlan>) -> Vec<Collected> {
        use JoinType::{Full, Right, RightAnti, RightMark};
        let drops_unmatched = self.join.hash_join().is_some_and(|join| {
            let planned = *join.join_type();
            let join_type = if self.is_swapped { planned.swap() } else { planned };
            !join.null_aware && !matches!(join_type, Full | Right | RightAnti | RightMark)
        });
        let (build_keys, probe_keys) = self.keys();
        let pairs = build_keys.into_iter().zip(probe_keys).filter(|_| drops_unmatched);
        let traced = pairs.filter_map(|(key, probe_key)| {
            let columns = trace(probed, index_of(&probe_key)?);
            (!columns.is_empty()).then(|| Collected { key, values: Keys::new(), columns })
        });
        traced.collect()
    }

    /// Starts all partitions of an input as one stream, in order if the join promises an order.
    fn rows_of(
        &self,
        input: &Arc<dyn ExecutionPlan>,
        context: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        match self.join.plan.output_ordering().and(input.output_ordering()) {
            Some(order) => SortPreservingMergeExec::new(order.clone(), Arc::clone(input))
                .execute(0, Arc::clone(context)),
            None => merged(input, context),
        }
    }

    fn partitions<'a>(&self, schema: &SchemaRef, keys: &'a [Key]) -> Option<Partitions<'a>> {
        // The result of `NOT IN` for a row can depend on rows with other keys.
        self.join.hash_join().filter(|join| !join.null_aware && self.depth < DEPTH_MAX)?;
        let disk = self.context.session_config().get_extension::<Disk>()?;
        Some(Partitions::new(&disk, schema, keys, self.depth, !self.join.matches_nulls()))
    }

    /// Reads the build side into memory or, if it does not fit, into files.
    async fn load(&self, mut rows: SendableRecordBatchStream) -> Result<Loaded> {
        let (keys, _) = self.keys();
        let files = self.partitions(&rows.schema(), &keys);
        let (build, fits) = Build::read(&mut rows, &keys, files.is_some(), &self.context).await?;
        let Some(mut files) = files.filter(|_| !fits) else { return Ok(Loaded::Memory(build)) };
        std::iter::from_fn(|| build.pop()).try_for_each(|batch| files.add(&batch))?;
        self.spill(rows, files).await.map(Loaded::Disk)
    }

    async fn spill(
        &self,
        mut rows: SendableRecordBatchStream,
        mut files: Partitions<'_>,
    ) -> Result<Vec<Partition>> {
        while let Some(batch) = rows.try_next().await? {
            files.add(&batch)?;
        }
        let files = files.finish()?;
        let bytes = files.iter().map(Partition::file_bytes).sum();
        MetricBuilder::new(&self.join.metrics).spilled_bytes(0).add(bytes);
        Ok(files)
    }

    fn join(
        self,
        loaded: Loaded,
        probe: SendableRecordBatchStream,
    ) -> BoxFuture<'static, Result<SendableRecordBatchStream>> {
        Box::pin(async move {
            let built = match loaded {
                Loaded::Memory(build) => return self.join_in_memory(build, probe).await,
                Loaded::Disk(files) => files,
            };
            let (_, keys) = self.keys();
            let files = self.partitions(&probe.schema(), &keys);
            let files = files.ok_or_else(|| internal_datafusion_err!("the join cannot spill"))?;
            let (probed, schema) = (self.spill(probe, files).await?, self.join.plan.schema());
            let pairs = stream::iter(built.into_iter().zip(probed));
            let rows = pairs.then(move |(built, probed)| self.clone().join_files(built, probed));
            Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows.try_flatten())) as _)
        })
    }

    /// Joins a pair of files. Their sizes are known, so a wrong estimate is corrected here.
    async fn join_files(
        mut self,
        mut built: Partition,
        mut probed: Partition,
    ) -> Result<SendableRecordBatchStream> {
        self.depth += 1;
        if self.join.can_swap() && probed.build_bytes() < built.build_bytes() {
            (built, probed, self.is_swapped) = (probed, built, !self.is_swapped);
        }
        let loaded = self.load(built.into_stream()?).await?;
        self.join(loaded, probed.into_stream()?).await
    }

    async fn join_in_memory(
        self,
        build: Build,
        probe: SendableRecordBatchStream,
    ) -> Result<SendableRecordBatchStream> {
        let context =
            if build.is_admitted { admitted(&self.context)? } else { Arc::clone(&self.context) };
        let Bounded { inputs: [build, probe], batch_rows, has_emitted } =
            Arc::new(build).bound(probe, &self.context).await?;
        // An outer join keeps the order of its probe side only if it knows that there is one.
        let right = self.join.plan.children().pop().filter(|_| !self.is_swapped && self.depth == 0);
        let order = self.join.plan.output_ordering().and(right.and_then(|it| it.output_ordering()));
        let mut inputs = [Started::leaf(build, None), Started::leaf(probe, order)];
        inputs.rotate_left(usize::from(self.is_swapped));
        let recompute = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        let planned = Arc::clone(&self.join.plan).replace_children(inputs.to_vec(), recompute)?;
        let planned = planned.with_fetch(None).unwrap_or(planned).reset_state()?;
        let operator = if self.is_swapped { swapped(&planned)? } else { planned };
        let rows = operator.execute(0, Intake::Plain.context(&context, batch_rows))?;
        for metric in operator.metrics().iter().flat_map(MetricsSet::iter) {
            self.join.metrics.register(Arc::clone(metric));
        }
        Ok(noting(rows, has_emitted))
    }
}

/// Returns an operator with the same output whose build side is the right input.
fn swapped(join: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    if let Some(join) = join.downcast_ref::<HashJoinExec>() {
        join.swap_inputs(PartitionMode::CollectLeft)
    } else if let Some(join) = join.downcast_ref::<NestedLoopJoinExec>() {
        join.swap_inputs()
    } else if let Some(join) = join.downcast_ref::<CrossJoinExec>() {
        join.swap_inputs()
    } else {
        internal_err!("{} cannot swap its inputs", join.name())
    }
}

/// A stream that has been started, as the leaf of a plan.
struct Started(Mutex<Option<SendableRecordBatchStream>>);

impl Started {
    fn leaf(
        rows: SendableRecordBatchStream,
        order: Option<&LexOrdering>,
    ) -> Arc<dyn ExecutionPlan> {
        let schema = rows.schema();
        Leaf::sorted(Self(Mutex::new(Some(rows))), schema, 1, order)
    }
}

impl Origin for Started {
    const NAME: &'static str = "Started";

    fn rows(
        &self,
        _: &SchemaRef,
        _: usize,
        _: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        self.0.lock().take().ok_or_else(|| internal_datafusion_err!("an input was read twice"))
    }
}

impl fmt::Debug for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}

impl fmt::Display for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("input of a join")
    }
}
