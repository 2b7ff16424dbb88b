//! The part of a reduction that reads a replica, and so runs on a blocking thread.

use std::sync::Arc;

use breccia_router::{LocalError, Work};
use breccia_shard::RowFormat;
use breccia_shard::reduce::{AnyReduce, ReduceError, Rows, Stop};
use breccia_store::TableReader;
use breccia_types::reduce::Part;
use breccia_types::{NodeClock, RequestError};

use super::counters::ReduceCounters;
use crate::requests::spills::HeldState;
use crate::storage::local::LocalShard;

/// Reads replicas for one request.
pub(super) struct ShardReader {
    pub(super) work: Work,
    pub(super) form: Option<Arc<dyn RowFormat>>,
    pub(super) stop: Stop,
    pub(super) clock: Arc<NodeClock>,
    pub(super) counters: Arc<ReduceCounters>,
}

impl ShardReader {
    /// Reduces a held snapshot of a replica, or else its current state.
    pub(super) fn read(
        &self,
        reduction: &dyn AnyReduce,
        found: &LocalShard,
        held: Option<HeldState>,
    ) -> Result<Part, LocalError> {
        let running = Arc::clone(&self.counters).begin();
        let Work { order, meter, .. } = &self.work;
        let shard = found.id();
        let engine = found.data.engine();
        let current;
        let (state, now) = match &held {
            Some(held) => (held.read(found), held.rows.now()),
            None => {
                current = engine.snapshot();
                // A write that finds its row expired leaves the row's index entries in place.
                // At a time from before the snapshot, they could still be visible.
                (found.with_spills(current.as_ref(), current.as_ref(), &[]), self.clock.now())
            }
        };
        let state = state.map_err(|error| found.or_retry(error))?.only(order.table.id);
        let table = TableReader::new(state.reader(), order.table, now);
        let rows = Rows::new(table, &order.keys, order.misfits, self.stop.clone(), meter);
        let mut rows = rows.with_form(self.form.clone());
        let partial = reduction.partial_bytes(&mut rows);
        let partial = partial.map_err(|error| failed(found, error));
        let checked = partial.and_then(|partial| {
            let id = order.table.id;
            if !reduction.reads_previous_copy(id) || found.data.dropped().is_gone(id) {
                found.data.check_named(order.table.to_ref())?;
            }
            Ok(Part { partial: Some(partial), read: rows.read() })
        });
        let (name, read) = (reduction.name(), rows.read());
        tracing::debug!(%shard, name, read.rows, is_whole = checked.is_ok(), "reduced a shard");
        match checked {
            Ok(_) => running.has_finished(),
            Err(_) => meter.take_back(rows.told()),
        }
        checked.map_err(|error| found.or_retry(error))
    }
}

fn failed(shard: &LocalShard, error: ReduceError) -> RequestError {
    match error {
        ReduceError::Store(error) => shard.on_read_error(&error),
        error => error.into(),
    }
}
