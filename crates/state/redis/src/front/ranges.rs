//! A cache of the replies to short range reads on sorted sets.
//!
//! Leaderboards and schedulers request the same range far more often than it changes, and reading it
//! means skipping the rows that changed scores have left behind. Every write to a collection changes
//! its head, so a reply is valid for as long as the head is the one that it was computed from.

use std::sync::Arc;

use breccia_types::redis::Database;
use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::arguments::Arguments;
use crate::encoder::Protocol;
use crate::limits::{CACHED_RANGE_BYTES_MAX, CACHED_RANGES_BYTES_MAX};
use crate::table::{Group, Spec};

/// The memory of an entry in addition to its contents.
const ENTRY_BYTES: usize = 160;
/// The expected size of an entry, from which the cache derives its initial layout.
const USUAL_BYTES: usize = 512;

/// The cached replies of a node.
pub(crate) struct RangeCache(Cache<RangeRequest, Arc<CachedRange>, BySize>);

/// A command, with everything else that its reply depends on apart from the collection.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct RangeRequest(Vec<u8>);

/// An encoded reply, and the stored head of the collection that it was computed from.
pub(crate) struct CachedRange {
    head: Bytes,
    pub(crate) reply: Box<[u8]>,
}

#[derive(Clone)]
struct BySize;

impl RangeRequest {
    /// Returns `None` unless the replies to this read command can be cached.
    pub(crate) fn of(
        (database, protocol): (Database, Protocol),
        spec: &Spec,
        arguments: Arguments<'_>,
    ) -> Option<Self> {
        let is_range = spec.group == Group::SortedSet && spec.name.contains("range");
        if !is_range || arguments.size() > CACHED_RANGE_BYTES_MAX {
            return None;
        }
        let mut bytes = Vec::with_capacity(2 + arguments.size() + 2 * arguments.len());
        bytes.extend([database.get(), u8::from(protocol == Protocol::Resp3)]);
        for argument in arguments.from(0) {
            bytes.extend(u16::try_from(argument.len()).ok()?.to_le_bytes());
            bytes.extend_from_slice(argument);
        }
        Some(Self(bytes))
    }
}

impl RangeCache {
    pub(crate) fn new() -> Self {
        let capacity = CACHED_RANGES_BYTES_MAX;
        Self(Cache::with_weighter(capacity / USUAL_BYTES, capacity as u64, BySize))
    }

    /// Returns the reply to a request, if it was computed from this head.
    pub(crate) fn get(&self, request: &RangeRequest, head: &[u8]) -> Option<Arc<CachedRange>> {
        self.0.get(request).filter(|cached| cached.head == head)
    }

    /// Caches a reply that was computed from a consistent state with this head, unless it is long.
    pub(crate) fn insert(&self, request: RangeRequest, head: Bytes, reply: &[u8]) {
        if head.len() + reply.len() <= CACHED_RANGE_BYTES_MAX {
            self.0.insert(request, Arc::new(CachedRange { head, reply: reply.into() }));
        }
    }
}

impl Weighter<RangeRequest, Arc<CachedRange>> for BySize {
    fn weight(&self, request: &RangeRequest, cached: &Arc<CachedRange>) -> u64 {
        (ENTRY_BYTES + request.0.len() + cached.head.len() + cached.reply.len()) as u64
    }
}
