//! Reads and measures the build side of a join, which the join holds in memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;

use super::pending::Pending;
use crate::guard::account_of;
use crate::guard::partitions::{HASH_ENTRY_BYTES, Keys, evaluate, hashes};
use crate::limits::JOIN_BATCH_BYTES;
use crate::widths;

/// Counters by which the most frequent join key is estimated.
const KEY_BUCKETS: usize = 1 << 15;

/// The build side, until the join takes it.
#[derive(Debug)]
pub(super) struct Build {
    schema: SchemaRef,
    /// The batches, each with the bytes that are reserved for it.
    batches: Mutex<VecDeque<(RecordBatch, usize)>>,
    memory: MemoryReservation,
    rows: usize,
    /// Whether the memory includes the hash table, so that the join is known to fit.
    pub(super) is_admitted: bool,
    pub(super) widest: usize,
    /// An upper bound on the rows that one probe row matches.
    pub(super) matches: usize,
}

/// The inputs of a join that is about to start.
pub(super) struct Bounded {
    /// The build side and the probe side.
    pub(super) inputs: [SendableRecordBatchStream; 2],
    pub(super) batch_rows: usize,
    pub(super) has_emitted: Arc<AtomicBool>,
}

impl Build {
    /// Reads `input` to its end. If the rows do not fit in memory, either fails or, if `may_spill`
    /// is set, stops and returns the rows so far with `false`.
    pub(super) async fn read(
        input: &mut SendableRecordBatchStream,
        keys: &Keys,
        may_spill: bool,
        context: &TaskContext,
    ) -> Result<(Self, bool)> {
        let consumer = MemoryConsumer::new("JoinInput").with_can_spill(may_spill);
        let (memory, batches) = (consumer.register(context.memory_pool()), Mutex::default());
        let mut build = Self {
            schema: input.schema(),
            batches,
            memory,
            rows: 0,
            is_admitted: may_spill,
            widest: 0,
            matches: 1,
        };
        let mut buckets = vec![0_u32; if keys.is_empty() { 0 } else { KEY_BUCKETS }];
        while let Some(batch) = input.try_next().await? {
            let mut bytes = widths::of_batch(&batch);
            // Once the join has started it cannot spill, so there must be room for all it needs.
            if may_spill {
                bytes += bytes / 8 + batch.num_rows() * HASH_ENTRY_BYTES;
            }
            match build.memory.try_grow(bytes) {
                Err(DataFusionError::ResourcesExhausted(_)) if may_spill => {
                    build.batches.get_mut().push_back((batch, 0));
                    return Ok((build, false));
                }
                reserved => reserved?,
            }
            build.rows += batch.num_rows();
            build.widest = widest_row(&batch).max(build.widest);
            if keys.is_empty() {
                build.matches = build.rows.max(1);
            }
            for hash in hashes(&evaluate(keys, &batch)?)? {
                let bucket = usize::try_from(hash >> 32).unwrap_or(0) % KEY_BUCKETS;
                if let Some(count) = buckets.get_mut(bucket) {
                    *count += 1;
                    build.matches = build.matches.max(*count as usize);
                }
            }
            build.batches.get_mut().push_back((batch, bytes));
        }
        Ok((build, true))
    }

    /// Removes the next batch, and releases its memory.
    pub(super) fn pop(&self) -> Option<RecordBatch> {
        let (batch, bytes) = self.batches.lock().pop_front()?;
        self.memory.shrink(bytes);
        Some(batch)
    }

    /// Measures the first batch of the probe side, and chooses the size of the output batches.
    pub(super) async fn bound(
        self: Arc<Self>,
        probe: SendableRecordBatchStream,
        context: &TaskContext,
    ) -> Result<Bounded> {
        let (build_schema, probe_schema) = (Arc::clone(&self.schema), probe.schema());
        let mut probe = probe.fuse();
        let first = if self.rows > 0 { probe.next().await.transpose()? } else { None };
        let row_bytes = self.widest + first.as_ref().map_or(0, widest_row);
        let batch_rows = context.session_config().batch_size();
        let batch_rows = (JOIN_BATCH_BYTES / row_bytes.max(1)).clamp(1, batch_rows);

        let has_emitted = Arc::new(AtomicBool::new(false));
        let mut pending = Pending::new(&self, batch_rows, Arc::clone(&has_emitted));
        let mut charge = account_of(context)?.empty();
        let probe = stream::iter(first.map(Ok)).chain(probe).map(move |batch| {
            let batch = batch?;
            charge.resize(pending.add(&batch))?;
            // Cross and nested-loop joins pair one build row with a whole probe batch.
            let rows = batch.num_rows();
            let slice = move |at| Ok(batch.slice(at, batch_rows.min(rows - at)));
            Ok::<_, DataFusionError>(stream::iter((0..rows).step_by(batch_rows).map(slice)))
        });
        let replayed = stream::iter(std::iter::from_fn(move || self.pop().map(Ok)));
        let inputs: [SendableRecordBatchStream; 2] = [
            Box::pin(RecordBatchStreamAdapter::new(build_schema, replayed)),
            Box::pin(RecordBatchStreamAdapter::new(probe_schema, probe.try_flatten())),
        ];
        Ok(Bounded { inputs, batch_rows, has_emitted })
    }
}

/// The output of a join, which records each batch in `has_emitted`.
pub(super) fn noting(
    rows: SendableRecordBatchStream,
    has_emitted: Arc<AtomicBool>,
) -> SendableRecordBatchStream {
    let schema = rows.schema();
    let rows = rows.inspect(move |_| has_emitted.store(true, Ordering::Relaxed));
    Box::pin(RecordBatchStreamAdapter::new(schema, rows))
}

/// An upper bound on the bytes of any row.
pub(super) fn widest_row(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(|column| widths::widest(column)).sum()
}
