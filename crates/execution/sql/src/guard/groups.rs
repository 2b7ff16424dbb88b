//! Finishes an aggregation whose groups do not fit in memory.
//!
//! DataFusion would sort the groups to spill them. Dividing the shards' partial results among files
//! by their keys is cheaper, and the hash table of one file is more likely to stay in the
//! processor's cache.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::concat_batches;
use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ExecutionPlan, ExecutionPlanProperties, SendableRecordBatchStream,
};
use futures::stream::{self, StreamExt, TryStreamExt};

use super::partitions::{Keys, Partition, Partitions, evaluate, hashes};
use super::{Intake, merged};
use crate::spill::Disk;
use crate::widths;

/// One in this many groups is counted to estimate their number.
const SAMPLED_GROUPS: u64 = 16;
/// With more rows for each group, merging them in memory is expected to make them fit.
const ROWS_PER_GROUP_MAX: usize = 3;
/// Small batches are combined to this size before they are divided.
const DIVIDED_BYTES: usize = 1 << 20;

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
            let results = stream::iter(inputs).map(move |input| {
                let batch_rows = context.session_config().batch_size();
                self.plan.execute(0, Intake::started([input]).context(&context, batch_rows))
            });
            Result::<_>::Ok(results.try_flatten())
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows.try_flatten())))
    }

    /// Returns the input as streams that have no group in common.
    async fn divided(
        &self,
        disk: &Disk,
        context: &Arc<TaskContext>,
    ) -> Result<Vec<SendableRecordBatchStream>> {
        let (schema, mut rest) = (self.input.schema(), merged(&self.input, context)?.fuse());
        let consumer = MemoryConsumer::new("Groups").with_can_spill(true);
        let memory = consumer.register(context.memory_pool());
        let (mut held, mut fits) = (Vec::new(), true);
        while fits && let Some(batch) = rest.try_next().await? {
            fits = memory.try_grow(widths::of_batch(&batch)).is_ok();
            held.push(batch);
        }
        let is_divided = !fits && has_many_groups(&held, &self.keys)?;
        let held = stream::iter(held).map(move |batch| {
            memory.shrink(widths::of_batch(&batch).min(memory.size()));
            Ok(batch)
        });
        let mut rows = held.chain(rest);
        if !is_divided {
            return Ok(vec![Box::pin(RecordBatchStreamAdapter::new(schema, rows))]);
        }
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
        files.into_iter().map(Partition::into_stream).collect()
    }
}

fn has_many_groups(batches: &[RecordBatch], keys: &Keys) -> Result<bool> {
    let (mut sampled, mut rows) = (HashSet::new(), 0);
    for batch in batches {
        for hash in hashes(&evaluate(keys, batch)?)? {
            if hash % SAMPLED_GROUPS == 0 {
                sampled.insert(hash);
                rows += 1;
            }
        }
    }
    Ok(rows <= sampled.len() * ROWS_PER_GROUP_MAX)
}
