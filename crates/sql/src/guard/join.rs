//! Bounds the output batches of a join, which may repeat a wide row thousands of times.
//!
//! A join takes its batch size when it starts, so it is started late: after its build side and the
//! first batch of its probe side have been read and measured. If wider rows follow on the probe
//! side, the memory that they can take is reserved before the join sees them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::arrow::array::RecordBatch;
use datafusion::common::hash_utils::{RandomState, create_hashes};
use datafusion::common::{Result, internal_datafusion_err, internal_err};
use datafusion::error::DataFusionError;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_plan::joins::{
    AsOfJoinExec, CrossJoinExec, HashJoinExec, NestedLoopJoinExec,
};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use futures::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{Intake, account_of, merged};
use crate::limits::JOIN_BATCH_BYTES;
use crate::widths;

/// Counters by which the most frequent join key is estimated.
const KEY_BUCKETS: usize = 1 << 15;

/// One run of a join, shared by its partitions.
#[derive(Debug)]
pub(super) struct Join {
    plan: Arc<dyn ExecutionPlan>,
    /// Which child is read completely before the other.
    build_side: usize,
    build: OnceCell<Result<Arc<Build>, Arc<DataFusionError>>>,
}

/// The build side, until the join takes it.
#[derive(Debug)]
struct Build {
    batches: Mutex<VecDeque<(RecordBatch, MemoryReservation)>>,
    rows: usize,
    widest: usize,
    /// An upper bound on the rows that one probe row matches.
    matches: usize,
}

/// The started children of one partition of a join.
pub(super) struct JoinInputs(Mutex<[Option<SendableRecordBatchStream>; 2]>);

impl JoinInputs {
    pub(super) fn take(&self, position: usize) -> Result<SendableRecordBatchStream> {
        let input = self.0.lock().get_mut(position).and_then(Option::take);
        input.ok_or_else(|| internal_datafusion_err!("a join tried to read its input twice"))
    }
}

impl Join {
    pub(super) fn of(plan: &Arc<dyn ExecutionPlan>) -> Option<Arc<Self>> {
        let builds_left = plan.is::<HashJoinExec>()
            || plan.is::<NestedLoopJoinExec>()
            || plan.is::<CrossJoinExec>();
        (builds_left || plan.is::<AsOfJoinExec>()).then(|| {
            let build_side = usize::from(!builds_left);
            Arc::new(Self { plan: Arc::clone(plan), build_side, build: OnceCell::new() })
        })
    }

    pub(super) fn start(
        self: Arc<Self>,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> SendableRecordBatchStream {
        let schema = self.plan.schema();
        let starting = async move { self.measure_and_start(partition, &context).await };
        Box::pin(RecordBatchStreamAdapter::new(schema, stream::once(starting).try_flatten()))
    }

    async fn measure_and_start(
        &self,
        partition: usize,
        context: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let children = self.plan.children();
        let (Some(built), Some(probed)) =
            (children.get(self.build_side), children.get(1 - self.build_side))
        else {
            return internal_err!("a join must have two inputs");
        };
        let reading = async || self.read(built, context).await.map(Arc::new).map_err(Arc::new);
        let build =
            self.build.get_or_init(reading).await.clone().map_err(DataFusionError::Shared)?;
        let mut probe = probed.execute(partition, Arc::clone(context))?.fuse();
        let first = if build.rows > 0 { probe.next().await.transpose()? } else { None };
        let row_bytes = build.widest + first.as_ref().map_or(0, widest_row);
        let batch_rows = context.session_config().batch_size();
        let batch_rows = (JOIN_BATCH_BYTES / row_bytes.max(1)).clamp(1, batch_rows);

        let has_emitted = Arc::new(AtomicBool::new(false));
        let mut pending = Pending::new(&build, batch_rows, Arc::clone(&has_emitted));
        let mut charge = account_of(context)?.empty();
        let probe = stream::iter(first.map(Ok)).chain(probe).map(move |batch| {
            let batch = batch?;
            charge.resize(pending.add(&batch))?;
            // Cross and nested-loop joins pair one build row with a whole probe batch.
            let rows = batch.num_rows();
            let slice = move |at| Ok(batch.slice(at, batch_rows.min(rows - at)));
            Ok::<_, DataFusionError>(stream::iter((0..rows).step_by(batch_rows).map(slice)))
        });
        let replayed = std::iter::from_fn(move || Some(Ok(build.batches.lock().pop_front()?.0)));
        let mut inputs: [Option<SendableRecordBatchStream>; 2] = [
            Some(Box::pin(RecordBatchStreamAdapter::new(built.schema(), stream::iter(replayed)))),
            Some(Box::pin(RecordBatchStreamAdapter::new(probed.schema(), probe.try_flatten()))),
        ];
        inputs.rotate_left(self.build_side);
        let context = Intake::Join(JoinInputs(Mutex::new(inputs))).context(context, batch_rows);
        let rows = self.plan.execute(partition, context)?;
        let rows = rows.inspect(move |_| has_emitted.store(true, Ordering::Relaxed));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.plan.schema(), rows)))
    }

    async fn read(
        &self,
        side: &Arc<dyn ExecutionPlan>,
        context: &Arc<TaskContext>,
    ) -> Result<Build> {
        let memory = MemoryConsumer::new("JoinInput").register(context.memory_pool());
        let keys = self.plan.downcast_ref::<HashJoinExec>().map(HashJoinExec::on);
        let mut buckets = vec![0_u32; if keys.is_some() { KEY_BUCKETS } else { 0 }];
        let (mut batches, mut rows, mut widest, mut matches) = (VecDeque::new(), 0, 0, 0);
        let mut input = merged(side, context)?;
        while let Some(batch) = input.try_next().await? {
            let held = memory.new_empty();
            held.try_grow(widths::of_batch(&batch))?;
            rows += batch.num_rows();
            widest = widest_row(&batch).max(widest);
            if let Some(keys) = keys {
                let keys =
                    keys.iter().map(|it| it.0.evaluate(&batch)?.into_array(batch.num_rows()));
                let keys = keys.collect::<Result<Vec<_>>>()?;
                let mut hashes = vec![0; batch.num_rows()];
                for hash in create_hashes(&keys, &RandomState::default(), &mut hashes)? {
                    let bucket = usize::try_from(*hash >> 32).unwrap_or(0) % KEY_BUCKETS;
                    if let Some(count) = buckets.get_mut(bucket) {
                        *count += 1;
                        matches = matches.max(*count as usize);
                    }
                }
            }
            batches.push_back((batch, held));
        }
        let matches = match keys {
            Some(_) => matches,
            None if self.plan.is::<AsOfJoinExec>() => 1,
            None => rows,
        };
        Ok(Build { batches: Mutex::new(batches), rows, widest, matches: matches.max(1) })
    }
}

/// An upper bound on the bytes of any row.
fn widest_row(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(|column| widths::widest(column)).sum()
}

/// Counts of rows by width: those at index `n` have at most `2^n` bytes.
type Histogram = [usize; usize::BITS as usize];

/// The probe rows that can be part of the next output batch.
struct Pending {
    build: Arc<Build>,
    batch_rows: usize,
    has_emitted: Arc<AtomicBool>,
    all: Histogram,
    last_batch: Histogram,
}

impl Pending {
    fn new(build: &Arc<Build>, batch_rows: usize, has_emitted: Arc<AtomicBool>) -> Self {
        let (build, empty) = (Arc::clone(build), [0; _]);
        Self { build, batch_rows, has_emitted, all: empty, last_batch: empty }
    }

    /// Adds a probe batch, and returns the bytes that the join may now need for its output.
    fn add(&mut self, batch: &RecordBatch) -> usize {
        if self.has_emitted.swap(false, Ordering::Relaxed) {
            self.all = self.last_batch;
        }
        self.last_batch = [0; _];
        let widest = widest_row(batch);
        if widest * self.batch_rows <= JOIN_BATCH_BYTES {
            self.count(widest, batch.num_rows());
        } else {
            let ruler = widths::batch_ruler(batch);
            (0..batch.num_rows()).for_each(|row| self.count(ruler(row..row + 1), 1));
        }
        // In the worst case the widest rows match as often as any row can.
        let (mut rows_left, mut bytes) = (self.batch_rows, 0);
        for (class, rows) in self.all.iter().enumerate().rev().filter(|(_, rows)| **rows > 0) {
            let rows = rows.saturating_mul(self.build.matches).min(rows_left);
            bytes += rows * ((1 << class) + self.build.widest);
            rows_left -= rows;
        }
        // The pieces of an output batch are copied once more when they are put together.
        2 * bytes
    }

    fn count(&mut self, width: usize, rows: usize) {
        let class = width.next_power_of_two().ilog2() as usize;
        for histogram in [&mut self.all, &mut self.last_batch] {
            histogram.get_mut(class).into_iter().for_each(|count| *count += rows);
        }
    }
}
