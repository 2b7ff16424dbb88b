//! Sorts more rows than fit in memory, beside other operators that need memory too.
//!
//! DataFusion's sort can spill, but it fails if one batch does not fit, and its last merge takes all
//! the memory that is free, which leaves none for a second sort or for the operator above. Here it
//! only sorts runs that are in memory already. The runs are written in batches of a known size, so
//! that any share of the memory is enough to merge some of them.

use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, UInt64Array};
use datafusion::common::Result;
use datafusion::common::utils::memory::get_record_batch_memory_size;
use datafusion::error::DataFusionError;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_plan::metrics::{
    BaselineMetrics, ExecutionPlanMetricsSet, MetricBuilder, MetricsSet,
};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::streaming_merge::StreamingMergeBuilder;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use futures::stream::{self, TryStreamExt};

use super::partitions::{Partition, PartitionWriter, copied};
use super::slices::Cost;
use super::{Intake, account_of, admitted, pool_of};
use crate::limits::MERGED_FILES_MAX;
use crate::spill::Disk;
use crate::widths;

/// A batch in a file has one part in this many of the query's memory.
const FILE_BATCH_DIVISOR: usize = 256;
/// A merged batch has one part in this many of the query's memory, if its rows are of average width.
const MERGED_BATCH_DIVISOR: usize = 32;
/// A merge holds up to two batches of each file, and their encoded keys.
const BATCHES_PER_MERGED_FILE: usize = 4;

/// A sort without a limit.
#[derive(Debug)]
pub(super) struct Sort {
    plan: Arc<dyn ExecutionPlan>,
    input: Arc<dyn ExecutionPlan>,
    order: LexOrdering,
    metrics: ExecutionPlanMetricsSet,
}

/// One running partition of a sort.
struct Sorter {
    sort: Arc<Sort>,
    disk: Arc<Disk>,
    context: Arc<TaskContext>,
    /// The sorted runs that have been written.
    files: VecDeque<Partition>,
    rows_written: usize,
    bytes_written: usize,
    /// Bytes of the largest batch in any file, which can be a single row.
    batch_bytes_max: usize,
}

/// Rows that are sorted together in memory.
struct Run {
    /// The batches, each with the bytes that are reserved for it.
    batches: Vec<(RecordBatch, usize)>,
    memory: MemoryReservation,
}

impl Sort {
    pub(super) fn of(plan: &Arc<dyn ExecutionPlan>) -> Option<Arc<Self>> {
        let sort = plan.downcast_ref::<SortExec>().filter(|sort| sort.fetch().is_none())?;
        Some(Arc::new(Self {
            plan: Arc::clone(plan),
            input: Arc::clone(sort.input()),
            order: sort.expr().clone(),
            metrics: ExecutionPlanMetricsSet::new(),
        }))
    }

    pub(super) fn metrics(&self) -> MetricsSet {
        let mut all = self.plan.metrics().unwrap_or_default();
        self.metrics.clone_inner().iter().for_each(|metric| all.push(Arc::clone(metric)));
        all
    }

    pub(super) fn start(
        self: Arc<Self>,
        partition: usize,
        disk: Arc<Disk>,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let mut input = self.input.execute(partition, Arc::clone(&context))?;
        if let Some(cost) = Cost::of(&self.plan)? {
            input = cost.input(input, account_of(&context)?);
        }
        let schema = self.plan.schema();
        let sorter = Sorter {
            sort: self,
            disk,
            context,
            files: VecDeque::new(),
            rows_written: 0,
            bytes_written: 0,
            batch_bytes_max: 0,
        };
        let rows = stream::once(sorter.sorted(input)).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows)))
    }
}

impl Sorter {
    async fn sorted(
        mut self,
        mut input: SendableRecordBatchStream,
    ) -> Result<SendableRecordBatchStream> {
        let mut run = Run::new(&self.context);
        while let Some(batch) = input.try_next().await? {
            if !run.add(batch)? {
                self.write(self.sort_run(run)?).await?;
                run = Run::new(&self.context);
            }
        }
        drop(input);
        if self.files.is_empty() {
            return self.sort_run(run);
        }
        if !run.batches.is_empty() {
            self.write(self.sort_run(run)?).await?;
        }
        loop {
            let share = pool_of(&self.context)?.share();
            let file_bytes = BATCHES_PER_MERGED_FILE * self.batch_bytes_max.max(1);
            let at_once = (share / file_bytes).clamp(2, MERGED_FILES_MAX);
            if self.files.len() <= at_once {
                return self.merge(self.files.len());
            }
            // No more rows are written again than the last merge requires.
            let merged = self.merge(at_once.min(self.files.len() - at_once + 1))?;
            self.write(merged).await?;
        }
    }

    /// Hands the rows over to DataFusion's sort, together with their memory.
    fn sort_run(&self, run: Run) -> Result<SendableRecordBatchStream> {
        let Run { batches, memory } = run;
        let batches = stream::iter(batches.into_iter().map(move |(batch, bytes)| {
            memory.shrink(bytes);
            Ok(batch)
        }));
        let rows: SendableRecordBatchStream =
            Box::pin(RecordBatchStreamAdapter::new(self.sort.input.schema(), batches));
        let batch_rows = self.context.session_config().batch_size();
        let context = admitted(&self.context)?;
        self.sort.plan.execute(0, Intake::started([rows]).context(&context, batch_rows))
    }

    async fn write(&mut self, mut rows: SendableRecordBatchStream) -> Result<()> {
        let budget = pool_of(&self.context)?.limit() / FILE_BATCH_DIVISOR;
        let mut file = PartitionWriter::new(&self.disk, &rows.schema());
        while let Some(batch) = rows.try_next().await? {
            let ruler = widths::batch_ruler(&batch);
            for part in widths::divide(batch.num_rows(), budget, &ruler) {
                file.write(batch.slice(part.start, part.len()))?;
                self.rows_written += part.len();
                let bytes = ruler(part);
                self.bytes_written += bytes;
                self.batch_bytes_max = self.batch_bytes_max.max(bytes);
            }
        }
        let file = file.finish()?;
        MetricBuilder::new(&self.sort.metrics).spilled_bytes(0).add(file.file_bytes());
        self.files.push_back(file);
        Ok(())
    }

    /// Merges the oldest `count` files.
    fn merge(&mut self, count: usize) -> Result<SendableRecordBatchStream> {
        let files = self.files.drain(..count).map(Partition::into_stream);
        let files = files.collect::<Result<Vec<_>>>()?;
        let pool = pool_of(&self.context)?;
        let row_bytes = self.bytes_written / self.rows_written.max(1);
        let batch_rows = pool.limit() / MERGED_BATCH_DIVISOR / row_bytes.max(1);
        StreamingMergeBuilder::new()
            .with_streams(files)
            .with_schema(self.sort.plan.schema())
            .with_expressions(&self.sort.order)
            // The rows were counted when their runs were sorted.
            .with_metrics(BaselineMetrics::new(&ExecutionPlanMetricsSet::new(), 0))
            .with_batch_size(batch_rows.clamp(1, self.context.session_config().batch_size()))
            .with_reservation(MemoryConsumer::new("SortMerge").register(&pool.admitting()))
            .build()
    }
}

impl Run {
    fn new(context: &TaskContext) -> Self {
        let consumer = MemoryConsumer::new("SortInput").with_can_spill(true);
        Self { batches: Vec::new(), memory: consumer.register(context.memory_pool()) }
    }

    /// Adds a batch, which is in memory in any case. Returns whether the run may stay in memory.
    fn add(&mut self, mut batch: RecordBatch) -> Result<bool> {
        if batch.num_rows() == 0 {
            return Ok(true);
        }
        let row_bytes = widths::of_batch(&batch);
        // A part of a page, or of an operator's result, would keep all of it in memory.
        if get_record_batch_memory_size(&batch) > row_bytes + row_bytes / 4 {
            batch = copied(&batch, &UInt64Array::from_iter_values(0..batch.num_rows() as u64))?;
        }
        // Sorting makes a copy.
        let bytes = get_record_batch_memory_size(&batch) + row_bytes;
        let fits = match self.memory.try_grow(bytes) {
            Ok(()) => true,
            Err(DataFusionError::ResourcesExhausted(_)) => false,
            Err(error) => return Err(error),
        };
        self.batches.push((batch, if fits { bytes } else { 0 }));
        Ok(fits)
    }
}
