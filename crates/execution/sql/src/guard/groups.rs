//! Finishes an aggregation whose groups do not fit in memory.
//!
//! DataFusion would sort the groups to spill them. Dividing the shards' partial results among files
//! by their keys is cheaper, and the hash table of one file is more likely to stay in the
//! processor's cache.

use std::sync::Arc;
use std::task::Poll;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::concat_batches;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ExecutionPlan, ExecutionPlanProperties, SendableRecordBatchStream,
};
use futures::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use parking_lot::Mutex;

use super::partitions::{Keys, Partition, Partitions};
use super::{Intake, account_of, merged};
use crate::spill::Disk;
use crate::widths;

/// The size up to which an input is left to DataFusion.
const SMALL_BYTES: usize = 4 << 20;
/// Small batches are combined to this size before they are divided.
const DIVIDED_BYTES: usize = 1 << 20;

type Inputs = BoxStream<'static, Result<SendableRecordBatchStream>>;

/// The final phase of an aggregation whose first phase runs at the shards.
#[derive(Debug)]
pub(super) struct Groups {
    plan: Arc<dyn ExecutionPlan>,
    input: Arc<dyn ExecutionPlan>,
    keys: Box<Keys>,
    metrics: ExecutionPlanMetricsSet,
}

impl Groups {
    pub(super) fn of(plan: &Arc<dyn ExecutionPlan>) -> Option<Arc<Self>> {
        let aggregate = plan.downcast_ref::<AggregateExec>()?;
        let (input, keys) = (aggregate.input(), aggregate.group_expr().input_exprs());
        let is_divisible = *aggregate.mode() == AggregateMode::Final
            && !keys.is_empty()
            && aggregate.limit_options().is_none()
            && input.output_ordering().is_none()
            && input.fetch().is_none()
            && matches!(input.children()[..], [only] if only.name() == "Gather");
        let (plan, input) = (Arc::clone(plan), Arc::clone(input));
        let metrics = ExecutionPlanMetricsSet::new();
        is_divisible.then(|| Arc::new(Self { plan, input, keys: keys.into(), metrics }))
    }

    pub(super) fn metrics(&self) -> MetricsSet {
        let mut all = self.plan.metrics().unwrap_or_default();
        self.metrics.clone_inner().iter().for_each(|metric| all.push(Arc::clone(metric)));
        all
    }

    pub(super) fn start(
        self: Arc<Self>,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let Some(disk) = context.session_config().get_extension::<Disk>() else {
            return self.plan.execute(0, context);
        };
        let schema = self.plan.schema();
        let rows = stream::once(async move {
            let inputs = self.divided(&disk, &context).await?;
            let results = inputs.map(move |input| run(self.plan.as_ref(), input?, &context));
            Result::<_>::Ok(results.try_flatten())
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows.try_flatten())))
    }

    /// Returns the input as streams that have no group in common.
    async fn divided(&self, disk: &Disk, context: &Arc<TaskContext>) -> Result<Inputs> {
        let mut rest = merged(&self.input, context)?.fuse();
        let (mut first, mut charge) = (Vec::new(), account_of(context)?.empty());
        while charge.bytes() < SMALL_BYTES
            && let Some(batch) = rest.try_next().await?
        {
            charge.resize(charge.bytes() + widths::of_batch(&batch))?;
            first.push(batch);
        }
        let is_small = rest.is_done();
        let first = stream::iter(first).map(move |batch| {
            charge.shrink_to(charge.bytes().saturating_sub(widths::of_batch(&batch)));
            Ok(batch)
        });
        let schema = self.input.schema();
        let rows = stream_of(&schema, first.chain(rest));
        if is_small {
            return Ok(stream::iter([Ok(rows)]).boxed());
        }
        let unread = Arc::new(Mutex::new(Some(rows)));
        let mut groups = run(&self.merging()?, stream_of(&schema, draining(&unread)), context)?;
        let first = stream::iter(groups.next().await);
        // Groups come before the end of the input only if they do not fit in memory.
        let Some(rest) = unread.lock().take() else {
            let alone = move |batch| Ok(stream_of(&schema, stream::iter([batch])));
            return Ok(first.chain(groups).map(alone).boxed());
        };
        let files = self.spill(stream_of(&schema, first.chain(groups).chain(rest)), disk).await?;
        Ok(stream::iter(files).map(Partition::into_stream).boxed())
    }

    /// Returns an operator that merges the states of each group, and emits them if memory is short.
    fn merging(&self) -> Result<AggregateExec> {
        let Some(last) = self.plan.downcast_ref::<AggregateExec>() else {
            return internal_err!("the operator is not an aggregation");
        };
        AggregateExec::try_new(
            AggregateMode::PartialReduce,
            last.group_expr().clone(),
            last.aggr_expr().to_vec(),
            vec![None; last.aggr_expr().len()],
            Arc::clone(&self.input),
            last.input_schema(),
        )
    }

    async fn spill(
        &self,
        mut rows: SendableRecordBatchStream,
        disk: &Disk,
    ) -> Result<Vec<Partition>> {
        let schema = rows.schema();
        let mut files = Partitions::new(disk, &schema, &self.keys, 0, false);
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while let Some(batch) = rows.try_next().await? {
            bytes += widths::of_batch(&batch);
            batches.push(batch);
            if bytes >= DIVIDED_BYTES {
                files.add(&concat_batches(&schema, &std::mem::take(&mut batches))?)?;
                bytes = 0;
            }
        }
        files.add(&concat_batches(&schema, &batches)?)?;
        let files = files.finish()?;
        let bytes = files.iter().map(Partition::file_bytes).sum();
        MetricBuilder::new(&self.metrics).spilled_bytes(0).add(bytes);
        Ok(files)
    }
}

/// Runs an operator over these rows instead of those of its child.
fn run(
    operator: &dyn ExecutionPlan,
    rows: SendableRecordBatchStream,
    context: &TaskContext,
) -> Result<SendableRecordBatchStream> {
    let batch_rows = context.session_config().batch_size();
    operator.execute(0, Intake::started([rows]).context(context, batch_rows))
}

/// Reads a shared stream until it is taken away, and removes it at its end.
fn draining(
    shared: &Arc<Mutex<Option<SendableRecordBatchStream>>>,
) -> impl Stream<Item = Result<RecordBatch>> + Send + use<> {
    let shared = Arc::clone(shared);
    stream::poll_fn(move |context| {
        let mut rows = shared.lock();
        let next = rows.as_mut().map_or(Poll::Ready(None), |it| it.poll_next_unpin(context));
        if matches!(next, Poll::Ready(None)) {
            *rows = None;
        }
        next
    })
}

fn stream_of(
    schema: &SchemaRef,
    batches: impl Stream<Item = Result<RecordBatch>> + Send + 'static,
) -> SendableRecordBatchStream {
    Box::pin(RecordBatchStreamAdapter::new(Arc::clone(schema), batches))
}
