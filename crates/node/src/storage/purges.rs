//! Compacts the Redis collections whose reads have to skip many deleted members.
//!
//! A compaction starts once the skipping has cost a fraction of what the shard's previous one did.
//! The time spent on both therefore stays proportional to the work of clients, whatever the size of
//! the shard.
//!
//! That duration includes waits for the disk, the processor and other compactions, so it can be far
//! too high, and only the next compaction corrects it. It therefore counts less after a long pause.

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
/// A duration is divided by this once the node has compacted no collection for this many times as
/// long. The compactions that start earlier as a result take at most about a tenth of the time.
const PAUSE_FACTOR: u32 = 10;

/// The node's previous compactions of collections.
#[derive(Default)]
pub(super) struct Purges {
    /// How long the last one took in each shard.
    durations: BTreeMap<ShardId, Duration>,
    /// When the last one ended in any shard.
    ended: Option<Instant>,
}

impl Purges {
    /// Compacts the collections that are due. Blocks on the disk.
    pub(super) fn run(&mut self, shards: &BTreeMap<ShardId, LocalShard>) {
        self.durations.retain(|shard, _| shards.contains_key(shard));
        for LocalShard { data, .. } in shards.values() {
            if data.health.quarantined().or(data.health.damage()).is_some() || data.is_sealed() {
                continue;
            }
            let last = self.durations.get(&data.id).copied().unwrap_or_default();
            let pause = self.ended.as_ref().map_or(Duration::ZERO, Instant::elapsed);
            let engine = data.engine();
            let ranges = engine.take_sparse_ranges(threshold(last, pause));
            let Some(count) = u32::try_from(ranges.len()).ok().filter(|it| *it > 0) else {
                continue;
            };
            let began = Instant::now();
            if let Err(error) = reclaim(engine.as_ref(), &ranges) {
                tracing::warn!(shard = %data.id, %error, "cannot compact a Redis collection");
            }
            tracing::debug!(shard = %data.id, count, took = ?began.elapsed(), "compacted collections");
            self.durations.insert(data.id, began.elapsed() / count);
            self.ended = Some(Instant::now());
        }
    }
}

/// Returns the number of skipped rows that justifies a compaction, given the duration of the shard's
/// last one and the time since the node's last one.
fn threshold(last: Duration, pause: Duration) -> u64 {
    let cost = if pause / PAUSE_FACTOR >= last { last / PAUSE_FACTOR } else { last };
    let milliseconds = u64::try_from(cost.as_millis()).unwrap_or(u64::MAX);
    milliseconds.saturating_mul(SKIPPED_PER_MILLISECOND).max(SKIPPED_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_compaction_delays_the_next_one_less_after_a_long_pause() {
        let after = |seconds| threshold(Duration::from_secs(2), Duration::from_secs(seconds));
        assert_eq!([0, 19, 20, 86_400].map(after), [2_000_000, 2_000_000, 200_000, 200_000]);
        assert_eq!(threshold(Duration::from_millis(50), Duration::MAX), SKIPPED_MIN);
    }
}
