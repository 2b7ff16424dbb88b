//! Cursors over one column family.

use std::sync::Arc;

use breccia_types::ShardId;
use rocksdb::{BoundColumnFamily, DBRawIteratorWithThreadMode, ReadOptions};

use crate::engine::{Bounds, Cursor};
use crate::error::StoreError;
use crate::slots::SlotFilter;

use super::tombstones::SkipCounter;
use super::{Database, disable_perf_counters};

pub(super) struct RocksCursor<'a> {
    shard: ShardId,
    iterator: DBRawIteratorWithThreadMode<'a, Database>,
    filter: Option<Arc<SlotFilter>>,
    _counter: Option<SkipCounter<'a>>,
}

impl<'a> RocksCursor<'a> {
    /// Creates a cursor that reads with `options`, which may specify a snapshot.
    pub(super) fn new(
        shard: ShardId,
        database: &'a Database,
        family: &Arc<BoundColumnFamily<'_>>,
        mut options: ReadOptions,
        bounds: Bounds,
    ) -> Self {
        disable_perf_counters();
        options.set_iterate_lower_bound(bounds.lower);
        options.set_iterate_upper_bound(bounds.upper);
        let iterator = database.raw_iterator_cf_opt(family, options);
        Self { shard, iterator, filter: None, _counter: None }
    }

    /// Makes the cursor count the tombstones that it skips.
    pub(super) fn with_counter(self, counter: Option<SkipCounter<'a>>) -> Self {
        Self { _counter: counter.inspect(SkipCounter::start), ..self }
    }

    /// Makes the cursor skip the rows that a filter hides.
    pub(super) fn with_filter(self, filter: Option<Arc<SlotFilter>>) -> Self {
        Self { filter, ..self }
    }

    fn skip_hidden(&mut self, step: fn(&mut DBRawIteratorWithThreadMode<'a, Database>)) {
        if let Some(filter) = &self.filter {
            while self.iterator.key().is_some_and(|raw| filter.hides(raw)) {
                step(&mut self.iterator);
            }
        }
    }
}

impl Cursor for RocksCursor<'_> {
    fn seek(&mut self, key: &[u8]) {
        self.iterator.seek(key);
        self.skip_hidden(DBRawIteratorWithThreadMode::next);
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.iterator.seek_for_prev(key);
        self.skip_hidden(DBRawIteratorWithThreadMode::prev);
    }

    fn seek_to_first(&mut self) {
        self.iterator.seek_to_first();
        self.skip_hidden(DBRawIteratorWithThreadMode::next);
    }

    fn seek_to_last(&mut self) {
        self.iterator.seek_to_last();
        self.skip_hidden(DBRawIteratorWithThreadMode::prev);
    }

    fn next(&mut self) {
        // Does nothing without an item.
        self.iterator.next();
        self.skip_hidden(DBRawIteratorWithThreadMode::next);
    }

    fn prev(&mut self) {
        self.iterator.prev();
        self.skip_hidden(DBRawIteratorWithThreadMode::prev);
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.iterator.item()
    }

    fn status(&self) -> Result<(), StoreError> {
        self.iterator.status().map_err(|error| StoreError::from_rocks(&error, "read", self.shard))
    }
}
