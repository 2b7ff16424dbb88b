//! Compacts the Redis collections whose reads have to skip many deleted members.
//!
//! A compaction starts once the skipping has cost a fraction of what the shard's previous one did.
//! The time spent on both therefore stays proportional to the work of clients, whatever the size of
//! the shard.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use breccia_types::ShardId;

use super::local::LocalShard;
use super::maintenance::reclaim;

/// The number of skipped rows below which a collection is never compacted.
const SKIPPED_MIN: u64 = 20_000;
/// The number of skipped rows that justifies a millisecond of compaction. Skipping them takes about
/// a fifth of that time, but delays requests.
const SKIPPED_PER_MILLISECOND: u64 = 1_000;

/// How long the last compaction of a collection took in each shard.
#[derive(Default)]
pub(super) struct Purges(BTreeMap<ShardId, Duration>);

impl Purges {
    /// Compacts the collections that are due. Blocks on the disk.
    pub(super) fn run(&mut self, shards: &BTreeMap<ShardId, LocalShard>) {
        self.0.retain(|shard, _| shards.contains_key(shard));
        for LocalShard { data, .. } in shards.values() {
            if data.health.quarantined().or(data.health.damage()).is_some() || data.is_sealed() {
                continue;
            }
            let last = self.0.get(&data.id).map_or(0, Duration::as_millis);
            let worth =
                u64::try_from(last).unwrap_or(u64::MAX).saturating_mul(SKIPPED_PER_MILLISECOND);
            let engine = data.engine();
            let ranges = engine.take_sparse_ranges(worth.max(SKIPPED_MIN));
            let Some(count) = u32::try_from(ranges.len()).ok().filter(|it| *it > 0) else {
                continue;
            };
            let began = Instant::now();
            if let Err(error) = reclaim(engine.as_ref(), &ranges) {
                tracing::warn!(shard = %data.id, %error, "cannot compact a Redis collection");
            }
            tracing::debug!(shard = %data.id, count, took = ?began.elapsed(), "compacted collections");
            self.0.insert(data.id, began.elapsed() / count);
        }
    }
}
