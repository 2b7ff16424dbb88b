//! A view of a shard that never waits for the disk.

use std::cell::{Cell, OnceCell, RefCell};
use std::time::{Duration, Instant};

use breccia_types::table::MEMBERS_TABLE_ID;
use bytes::Bytes;

use crate::engine::{Bounds, Cursor, Lookup, Reader, ShardEngine};
use crate::error::StoreError;
use crate::key;
use crate::lazy::FailedCursor;

/// The clock is checked once per this many reads.
const READS_PER_CHECK: usize = 16;
/// The time after which a view fails. A row from the page cache takes tens of microseconds.
const DURATION_MAX: Duration = Duration::from_millis(2);

/// The current state of a shard, as far as it is in memory, for short reads of Redis keys. A read
/// that needs the disk fails, as do all reads after a few milliseconds, and the caller must then
/// start over with a [snapshot](ShardEngine::snapshot).
///
/// The view takes no snapshot. Every write to the members of a collection also changes its head, so
/// the reads are of one moment if [`CachedView::is_consistent`] finds all other rows unchanged.
pub struct CachedView<'s> {
    shard: &'s dyn ShardEngine,
    /// The rows that were read, other than members.
    seen: RefCell<Vec<(Vec<u8>, Option<Bytes>)>>,
    reads: Cell<usize>,
    first_check: OnceCell<Instant>,
}

impl<'s> CachedView<'s> {
    /// Creates a view of a shard.
    #[must_use]
    pub const fn new(shard: &'s dyn ShardEngine) -> Self {
        Self {
            shard,
            seen: RefCell::new(Vec::new()),
            reads: Cell::new(0),
            first_check: OnceCell::new(),
        }
    }

    /// Whether all reads so far saw the same state.
    pub fn is_consistent(&self) -> bool {
        let is_unchanged = |(key, value): &(Vec<u8>, Option<Bytes>)| {
            self.look_up(key).is_ok_and(|now| now == *value)
        };
        self.reads.get() < 2 || self.seen.borrow().iter().all(is_unchanged)
    }

    fn look_up(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.shard.get_cached(key)? {
            Lookup::Found(value) => Ok(Some(value)),
            Lookup::Absent => Ok(None),
            Lookup::NotCached => Err(self.needs_snapshot()),
        }
    }

    fn needs_snapshot(&self) -> StoreError {
        StoreError::Overtaken { shard: self.shard.shard() }
    }
}

impl Reader for CachedView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.reads.set(self.reads.get() + 1);
        if self.reads.get().is_multiple_of(READS_PER_CHECK)
            && self.first_check.get_or_init(Instant::now).elapsed() > DURATION_MAX
        {
            return Err(self.needs_snapshot());
        }
        let value = self.look_up(key)?;
        if key::table_of(key) != Some(MEMBERS_TABLE_ID) {
            self.seen.borrow_mut().push((key.to_vec(), value.clone()));
        }
        Ok(value)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        keys.iter().map(|key| self.get(key)).collect()
    }

    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.reads.set(self.reads.get() + 1);
        match key::table_of(&bounds.lower) == Some(MEMBERS_TABLE_ID) {
            true => self.shard.cached_cursor(bounds),
            false => Box::new(FailedCursor(self.needs_snapshot())),
        }
    }
}
