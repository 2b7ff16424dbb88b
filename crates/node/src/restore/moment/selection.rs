//! Selects the changes of a shard that were committed by a moment.
//!
//! A part of a transaction that was decided by the moment can be finished any time later, so the
//! whole feed is read. Such a *late* change has the right value, because its row was locked.

use std::collections::HashMap;
use std::ops::ControlFlow;

use breccia_shard::changes::record::{self, Recorded, Sequence};
use breccia_store::{Bounds, Reader, ShardBatch, StoreError};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{TableId, Timestamp};

/// The size of the changes that are applied at a time, in bytes.
const BATCH_BYTES: usize = 4 << 20;
/// The size that each change counts as at least, so that skipped changes also end a batch.
const CHANGE_BYTES: usize = 16;

/// A position in the feed of one table in one shard.
pub(super) struct Selection {
    table: TableId,
    moment: Timestamp,
    next: Option<Sequence>,
    /// Whether the table has merges.
    is_monoid: bool,
    /// The last late put of each raw key in such a table. All these keys were locked at the moment.
    late: HashMap<Vec<u8>, Sequence>,
    /// When the table was dropped or replaced, if that was by the moment.
    pub(super) ended_at: Option<Timestamp>,
    /// The time of the last late put whose value may include a change from after the moment. Merges
    /// share their locks if they were prepared before the table had a feed.
    pub(super) entangled_until: Option<Timestamp>,
}

impl Selection {
    /// Starts with the changes that were applied at `from`.
    pub(super) fn new(table: TableRef, from: Timestamp, moment: Timestamp) -> Self {
        Self {
            table: table.id,
            moment,
            next: Some(Sequence::first_at(from)),
            is_monoid: table.kind == RowKind::Monoid,
            late: HashMap::new(),
            ended_at: None,
            entangled_until: None,
        }
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.next.is_none()
    }

    /// Returns the next selected changes, of which there may be none.
    pub(super) fn next_batch(&mut self, shard: &dyn Reader) -> Result<ShardBatch, StoreError> {
        let mut batch = ShardBatch::default();
        let Some(from) = self.next.take() else { return Ok(batch) };
        let mut bytes = 0;
        record::visit(shard, self.table, from, |record| {
            if bytes >= BATCH_BYTES {
                self.next = Some(record.sequence);
                return Ok(ControlFlow::Break(()));
            }
            bytes += CHANGE_BYTES;
            match record.change {
                _ if record.decided_at > self.moment => {}
                Recorded::Put { raw, stored } => {
                    bytes += raw.len() + stored.len();
                    batch.put(raw.to_vec(), stored.to_vec());
                    if self.is_monoid && record.sequence.at > self.moment {
                        self.late.insert(raw.to_vec(), record.sequence);
                    }
                }
                Recorded::Delete { raw } => {
                    bytes += raw.len();
                    batch.delete(raw.to_vec());
                }
                Recorded::DeleteRange { lower, upper } => {
                    // Ends the batch, in which each deletion of a range must examine all rows.
                    bytes = BATCH_BYTES;
                    batch.delete_range(Bounds { lower: lower.to_vec(), upper: upper.to_vec() });
                }
                Recorded::Ended => self.ended_at = self.ended_at.or(Some(record.decided_at)),
                Recorded::Resumed => self.ended_at = None,
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if self.is_complete() {
            self.find_entangled(shard)?;
        }
        Ok(batch)
    }

    /// Looks for a skipped put that precedes a late put of the same row.
    fn find_entangled(&mut self, shard: &dyn Reader) -> Result<(), StoreError> {
        let Some(last) = self.late.values().max().copied() else { return Ok(()) };
        record::visit(shard, self.table, Sequence::first_at(self.moment), |record| {
            if record.sequence >= last {
                return Ok(ControlFlow::Break(()));
            }
            if record.decided_at > self.moment
                && let Recorded::Put { raw, .. } = record.change
                && let Some(late) = self.late.get(raw).filter(|late| **late > record.sequence)
            {
                self.entangled_until = self.entangled_until.max(Some(late.at));
            }
            Ok(ControlFlow::Continue(()))
        })
    }
}
