//! Accounts for the batches that pass between operators, which DataFusion's memory pool does not see.
//!
//! Every operator is wrapped in a [`Guard`], which charges each batch that it produces. That is
//! enough where the output is about as large as the input. An operator that can multiply its input
//! also has an [`Intake`], which reserves the memory beforehand and, where possible, feeds it fewer
//! rows at a time.

mod groups;
mod join;
mod partitions;
mod slices;
mod sort;
mod window;

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::task::{Poll, ready};

use datafusion::arrow::array::{Array, RecordBatch, RecordBatchOptions};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::execution::TaskContext;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::limit::LimitStream;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties,
    PlanProperties, ReplaceChildrenOptions, SendableRecordBatchStream,
};
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;

use crate::memory::{Account, Pool, scratch};
use crate::spill::Disk;
use crate::{session, widths};
use groups::Groups;
use join::Join;
use slices::Cost;
use sort::Sort;
use window::Window;

/// Operators that allocate no batches, or account for them themselves.
const PASSING: [&str; 8] = [
    "CoalescePartitionsExec",
    "CooperativeExec",
    "Gather",
    "GlobalLimitExec",
    "LocalLimitExec",
    "Rows",
    "Split",
    "UnionExec",
];

/// The plan with a guard around every operator. It must run in a context of [`session::context`].
pub(crate) fn guarded(plan: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    guard(plan, 0)
}

fn guard(plan: &Arc<dyn ExecutionPlan>, position: usize) -> Result<Arc<dyn ExecutionPlan>> {
    let children = plan.children().into_iter().enumerate().map(|(at, child)| guard(child, at));
    let children = children.collect::<Result<Vec<_>>>()?;
    let mut inner = Arc::clone(plan);
    if !children.is_empty() {
        inner = inner.replace_children(children, keeping_properties())?;
    }
    // A filter collects rows until it has a full batch, however wide they are. With a batch size of
    // one it passes on what is left of each input batch.
    if let Some(filter) = inner.downcast_ref::<FilterExec>()
        && !widths::are_fixed(&filter.schema())
    {
        inner = Arc::new(filter.with_batch_size(1)?);
    }
    Ok(Guard::around(inner, position))
}

fn keeping_properties() -> ReplaceChildrenOptions {
    ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep)
}

/// Whether a plan passes rows on as they arrive, and keeps none.
pub(crate) fn is_streaming(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let name = plan.name();
    (PASSING.contains(&name) || ["FilterExec", "ProjectionExec", "UnnestExec"].contains(&name))
        && plan.children().into_iter().all(is_streaming)
}

/// The rows of all partitions. DataFusion would read them ahead in other tasks, into queues that
/// are not accounted for.
pub(crate) fn merged(
    plan: &Arc<dyn ExecutionPlan>,
    context: &Arc<TaskContext>,
) -> Result<SendableRecordBatchStream> {
    let partitions = 0..plan.output_partitioning().partition_count();
    let streams = partitions.map(|partition| plan.execute(partition, Arc::clone(context)));
    let batches = stream::select_all(streams.collect::<Result<Vec<_>>>()?);
    Ok(Box::pin(RecordBatchStreamAdapter::new(plan.schema(), batches)))
}

/// The account of the query that runs in this context.
pub(crate) fn account_of(context: &TaskContext) -> Result<Arc<Account>> {
    let account = context.session_config().get_extension();
    account.ok_or_else(|| internal_datafusion_err!("the query has no memory account"))
}

fn pool_of(context: &TaskContext) -> Result<Arc<Pool>> {
    let pool = context.session_config().get_extension();
    pool.ok_or_else(|| internal_datafusion_err!("the query has no memory pool"))
}

/// The context for an operator over rows for which the pool has already had room. It is not refused
/// memory that other operators have taken since, because it could no longer spill.
fn admitted(context: &TaskContext) -> Result<Arc<TaskContext>> {
    let memory_pool = pool_of(context)?.admitting();
    let runtime = RuntimeEnv { memory_pool, ..RuntimeEnv::clone(&context.runtime_env()) };
    Ok(session::context_with(context.session_config().clone(), Arc::new(runtime)))
}

/// How a running operator receives its input. The guards of its children find this in their context.
enum Intake {
    Plain,
    Sliced(Arc<Cost>),
    Window(Arc<Window>),
    /// The children have been started already, and these are their rows.
    Started(Mutex<Vec<Option<SendableRecordBatchStream>>>),
}

impl Intake {
    fn started(inputs: impl IntoIterator<Item = SendableRecordBatchStream>) -> Self {
        Self::Started(Mutex::new(inputs.into_iter().map(Some).collect()))
    }

    /// The context for an operator with this intake and batch size.
    fn context(self, outer: &TaskContext, batch_rows: usize) -> Arc<TaskContext> {
        let mut config = outer.session_config().clone().with_extension(Arc::new(self));
        if batch_rows != config.batch_size() {
            config = config.with_batch_size(batch_rows);
        }
        session::context_with(config, outer.runtime_env())
    }
}

/// An operator that accounts for its memory. In a displayed plan it looks like the operator itself.
#[derive(Debug)]
struct Guard {
    inner: Arc<dyn ExecutionPlan>,
    /// The operator's index among the children of its parent.
    position: usize,
    /// The state that the partitions of a join share.
    join: Option<Arc<Join>>,
    groups: Option<Arc<Groups>>,
    sort: Option<Arc<Sort>>,
}

impl Guard {
    fn around(inner: Arc<dyn ExecutionPlan>, position: usize) -> Arc<dyn ExecutionPlan> {
        Arc::new(Self {
            join: Join::of(&inner),
            groups: Groups::of(&inner),
            sort: Sort::of(&inner),
            inner,
            position,
        })
    }

    fn start(
        &self,
        partition: usize,
        context: &Arc<TaskContext>,
        account: &Arc<Account>,
    ) -> Result<SendableRecordBatchStream> {
        let with = |intake: Intake| intake.context(context, context.session_config().batch_size());
        if let Some(join) = &self.join {
            return Ok(Arc::clone(join).start(partition, with(Intake::Plain)));
        }
        if let Some(groups) = &self.groups {
            return Arc::clone(groups).start(with(Intake::Plain));
        }
        if let Some(sort) = &self.sort
            && let Some(disk) = context.session_config().get_extension::<Disk>()
        {
            return Arc::clone(sort).start(partition, disk, with(Intake::Plain));
        }
        if let Some(coalesce) = self.inner.downcast_ref::<CoalescePartitionsExec>() {
            let rows = merged(coalesce.input(), &with(Intake::Plain))?;
            let metrics = BaselineMetrics::new(&ExecutionPlanMetricsSet::new(), partition);
            return Ok(Box::pin(LimitStream::new(rows, 0, coalesce.fetch(), metrics)));
        }
        if let Some(window) = Window::of(&self.inner, account) {
            let rows = self.inner.execute(partition, with(Intake::Window(Arc::clone(&window))))?;
            return Ok(window.output(rows));
        }
        let intake = Cost::of(&self.inner)?.map_or(Intake::Plain, Intake::Sliced);
        self.inner.execute(partition, with(intake))
    }

    /// Charges each batch until the next one is requested, and functions while it is computed.
    fn charged(
        &self,
        mut rows: SendableRecordBatchStream,
        account: Arc<Account>,
    ) -> SendableRecordBatchStream {
        if PASSING.contains(&self.inner.name()) {
            return rows;
        }
        // A merge reads its inputs ahead.
        let copies = if self.inner.is::<SortPreservingMergeExec>() { 2 } else { 1 };
        // A repartition allocates a full batch even for one row, and a sort would reserve it all.
        let overallocates = self.inner.is::<RepartitionExec>();
        let mut charge = account.empty();
        let batches = stream::poll_fn(move |context| {
            charge.shrink_to(0);
            charge.check_cancelled()?;
            let next = ready!(scratch::within(&account, || rows.poll_next_unpin(context)));
            Poll::Ready(next.map(|batch| {
                let batch = if overallocates { shrunk(batch?)? } else { batch? };
                charge.resize(widths::of_batch(&batch) * copies)?;
                Ok(batch)
            }))
        });
        Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches))
    }
}

/// Frees the unused capacity of a batch's buffers, unless they are shared.
fn shrunk(batch: RecordBatch) -> Result<RecordBatch> {
    let (schema, mut columns, rows) = batch.into_parts();
    columns.iter_mut().for_each(Array::shrink_to_fit);
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(schema, columns, &options)?)
}

impl DisplayAs for Guard {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt_as(format, f)
    }
}

impl ExecutionPlan for Guard {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn downcast_delegate(&self) -> Option<&dyn ExecutionPlan> {
        Some(self.inner.as_ref())
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.inner.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.inner.children()
    }

    fn metrics(&self) -> Option<MetricsSet> {
        let of_groups = self.groups.as_ref().map(|groups| groups.metrics());
        let of_join = || self.join.as_ref().and_then(|join| join.metrics());
        let of_sort = || self.sort.as_ref().map(|sort| sort.metrics());
        of_groups.or_else(of_join).or_else(of_sort).or_else(|| self.inner.metrics())
    }

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.inner.apply_expressions(f)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let inner = Arc::clone(&self.inner).replace_children(children, options)?;
        Ok(Self::around(inner, self.position))
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let recompute = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, recompute)
    }

    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Self::around(Arc::clone(&self.inner).reset_state()?, self.position))
    }

    fn with_new_state(&self, state: Arc<dyn Any + Send + Sync>) -> Option<Arc<dyn ExecutionPlan>> {
        Some(Self::around(self.inner.with_new_state(state)?, self.position))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let of_parent = context.session_config().get_extension::<Intake>();
        if let Some(Intake::Started(inputs)) = of_parent.as_deref() {
            let input = inputs.lock().get_mut(self.position).and_then(Option::take);
            return input.ok_or_else(|| internal_datafusion_err!("an input was read twice"));
        }
        let account = account_of(&context)?;
        let rows = self.charged(self.start(partition, &context, &account)?, Arc::clone(&account));
        Ok(match of_parent.as_deref() {
            Some(Intake::Sliced(cost)) => Arc::clone(cost).input(rows, account),
            Some(Intake::Window(window)) => Arc::clone(window).input(rows),
            Some(Intake::Plain | Intake::Started(_)) | None => rows,
        })
    }
}
