//! The children of a split that were linked in advance, and the keys that the parent has changed
//! since.
//!
//! Creating a column family takes several fsyncs and rewrites the options of all families, which is
//! too slow for the pause of a split. So the families are created while the parent still serves
//! requests. Once it is sealed, the final values of the changed keys are copied to them. That is
//! correct wherever between those writes the links were made.
//!
//! Nothing here is durable: a family without a record is dropped at the next start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use breccia_types::ShardId;
use parking_lot::Mutex;

use crate::batch::ShardBatch;
use crate::engine::{Bounds, Reader};
use crate::error::StoreError;
use crate::slots::SlotFilter;

use super::framed_bytes;
use super::generation::Family;
use super::shard::RocksShard;

/// Beyond this many bytes of writes, linking the files again is faster than copying the changes.
/// Most writes are counted twice.
const CHANGED_BYTES_MAX: usize = 32 << 20;

/// The one split that an engine has prepared, if any.
#[derive(Default)]
pub(super) struct PreparedSplit {
    /// Spares other writes the lock.
    is_active: AtomicBool,
    state: Mutex<Option<Box<Preparation>>>,
}

struct Preparation {
    parent: Family,
    children: BTreeMap<ShardId, RocksShard>,
    changes: Changes,
}

/// What the parent has written since before its files were linked.
#[derive(Clone, Default)]
pub(super) struct Changes {
    deleted: Vec<Bounds>,
    keys: BTreeSet<Vec<u8>>,
    bytes: usize,
}

impl PreparedSplit {
    /// Begins to record the changes of a parent, or stops with `None`. Returns the unused families
    /// of the previous preparation.
    pub(super) fn replace(&self, parent: Option<Family>) -> Vec<Family> {
        let mut state = self.state.lock();
        let begin =
            |parent| Preparation { parent, children: BTreeMap::new(), changes: Changes::default() };
        let previous = std::mem::replace(&mut *state, parent.map(begin).map(Box::new));
        self.is_active.store(state.is_some(), Ordering::SeqCst);
        let unused = previous.into_iter().flat_map(|previous| previous.children.into_values());
        unused.map(|child| child.family_name()).collect()
    }

    pub(super) fn parent(&self) -> Option<ShardId> {
        self.state.lock().as_ref().map(|state| state.parent.shard)
    }

    pub(super) fn add(&self, child: RocksShard) {
        if let Some(state) = self.state.lock().as_mut() {
            state.children.insert(child.family_name().shard, child);
        }
    }

    /// Records the keys of a write. Call this before the write, so that it is complete when readers
    /// see the write, and after it, in case the preparation has begun in between.
    pub(super) fn note(&self, batches: &[(ShardId, ShardBatch)]) {
        if !self.is_active.load(Ordering::SeqCst) {
            return;
        }
        let mut state = self.state.lock();
        let Some(Preparation { parent, changes, .. }) = state.as_deref_mut() else { return };
        for (_, batch) in batches.iter().filter(|(shard, _)| *shard == parent.shard) {
            changes.bytes += batch.rows().map(framed_bytes).sum::<usize>();
            if changes.bytes <= CHANGED_BYTES_MAX {
                changes.deleted.extend_from_slice(batch.deleted_ranges());
                changes.keys.extend(batch.rows().map(|(key, _)| key.to_vec()));
            }
        }
    }

    /// Takes a child, if it was prepared from this generation of the parent and can catch up.
    pub(super) fn take(&self, parent: Family, child: ShardId) -> Option<(RocksShard, Changes)> {
        let mut state = self.state.lock();
        let is_usable =
            |it: &&mut Preparation| it.parent == parent && it.changes.bytes <= CHANGED_BYTES_MAX;
        let state = state.as_deref_mut().filter(is_usable)?;
        Some((state.children.remove(&child)?, state.changes.clone()))
    }
}

impl Changes {
    /// Returns the writes that bring a child up to date with its parent.
    pub(super) fn for_child(
        self,
        parent: &dyn Reader,
        filter: &SlotFilter,
    ) -> Result<ShardBatch, StoreError> {
        let mut batch = ShardBatch::default();
        self.deleted.into_iter().for_each(|bounds| batch.delete_range(bounds));
        for key in self.keys.into_iter().filter(|key| !filter.is_foreign(key)) {
            match parent.get(&key)? {
                Some(value) => batch.put(key, value.into()),
                None => batch.delete(key),
            }
        }
        Ok(batch)
    }
}
