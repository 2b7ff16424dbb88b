//! A snapshot that is taken only if more than one row is read.

use std::cell::OnceCell;

use breccia_types::Timestamp;
use bytes::Bytes;

use crate::engine::{Bounds, Cursor, Lookup, Reader, ShardEngine};
use crate::error::StoreError;

/// A consistent view of a shard, for callers that usually read a single row. The first row is
/// looked up in the caches, and a snapshot is taken only for further reads.
///
/// If the first row has changed by then, the reads would be inconsistent. All further reads fail
/// with [`StoreError::Overtaken`], and the caller must start over with a
/// [snapshot](ShardEngine::snapshot).
pub struct LazySnapshot<'s> {
    shard: &'s dyn ShardEngine,
    first: OnceCell<(Vec<u8>, Option<Bytes>)>,
    rest: OnceCell<Result<Box<dyn Reader + Send + 's>, StoreError>>,
}

impl<'s> LazySnapshot<'s> {
    /// Creates a view of the shard as of the first read.
    #[must_use]
    pub const fn new(shard: &'s dyn ShardEngine) -> Self {
        Self { shard, first: OnceCell::new(), rest: OnceCell::new() }
    }

    /// Whether the first row changed before the snapshot was taken.
    pub fn is_overtaken(&self) -> bool {
        matches!(self.rest.get(), Some(Err(StoreError::Overtaken { .. })))
    }

    fn rest(&self) -> Result<&dyn Reader, StoreError> {
        let taken = self.rest.get_or_init(|| {
            let snapshot = self.shard.snapshot();
            match self.first.get() {
                Some((key, value)) if snapshot.get(key)? != *value => {
                    Err(StoreError::Overtaken { shard: self.shard.shard() })
                }
                _ => Ok(snapshot),
            }
        });
        match taken {
            Ok(snapshot) => Ok(snapshot.as_ref()),
            Err(error) => Err(error.clone()),
        }
    }

    /// Returns the row, if it can be read without a snapshot.
    fn first(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, StoreError> {
        if let Some((first, value)) = self.first.get() {
            return Ok((first == key).then(|| value.clone()));
        }
        if self.rest.get().is_some() {
            return Ok(None);
        }
        let value = match self.shard.get_cached(key)? {
            Lookup::Found(value) => Some(value),
            Lookup::Absent => None,
            Lookup::NotCached => return Ok(None),
        };
        Ok(Some(self.first.get_or_init(|| (key.to_vec(), value)).1.clone()))
    }
}

impl Reader for LazySnapshot<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.first(key)? {
            Some(value) => Ok(value),
            None => self.rest()?.get(key),
        }
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.rest()?.multi_get(keys)
    }

    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        match self.rest() {
            Ok(snapshot) => snapshot.cursor(bounds),
            Err(error) => Box::new(FailedCursor(error)),
        }
    }

    fn scan_cursor(&self, bounds: Bounds, now: Timestamp) -> Box<dyn Cursor + '_> {
        match self.rest() {
            Ok(snapshot) => snapshot.scan_cursor(bounds, now),
            Err(error) => Box::new(FailedCursor(error)),
        }
    }
}

/// A cursor that only reports the error that prevented the read.
pub(crate) struct FailedCursor(pub(crate) StoreError);

impl Cursor for FailedCursor {
    fn seek(&mut self, _: &[u8]) {}
    fn seek_for_prev(&mut self, _: &[u8]) {}
    fn seek_to_first(&mut self) {}
    fn seek_to_last(&mut self) {}
    fn next(&mut self) {}
    fn prev(&mut self) {}

    fn item(&self) -> Option<(&[u8], &[u8])> {
        None
    }

    fn status(&self) -> Result<(), StoreError> {
        Err(self.0.clone())
    }
}
