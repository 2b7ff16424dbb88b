//! Estimates the contents of a range from samples, and from the sizes that the files' indexes give.

use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use super::disable_perf_counters;
use super::shard::RocksShard;
use super::strata::{disk_bytes, disk_bytes_of_each, scale, strata};
use crate::engine::{Bounds, ShardEngine};
use crate::error::StoreError;
use crate::stats::{RangeStats, StatsQuery};

/// A range with at most this many bytes of rows is always read completely.
const COMPLETE_BYTES_MAX: u64 = 1 << 20;
/// The number of places at which a larger range is sampled, and the bytes that are read at each.
const STRATA: u64 = 16;
const SAMPLE_BYTES: u64 = 256 << 10;
/// Write buffers are flushed first if they exceed the size of the shard's files divided by this.
const UNFLUSHED_DIVISOR: u64 = 16;

/// See [`ShardEngine::stats`].
pub(super) fn stats(shard: &RocksShard, query: &StatsQuery<'_>) -> Result<RangeStats, StoreError> {
    let bytes_max = if query.is_exact { u64::MAX } else { COMPLETE_BYTES_MAX };
    let (mut stats, _) = read(shard, query, &query.bounds, bytes_max)?;
    if stats.is_estimate && !query.is_exact {
        stats = estimate(shard, query)?;
    }
    Ok(RangeStats { disk_bytes: disk_bytes(shard, &query.bounds)?, ..stats })
}

fn estimate(shard: &RocksShard, query: &StatsQuery<'_>) -> Result<RangeStats, StoreError> {
    let usage = shard.usage();
    if usage.memory_bytes > usage.disk_bytes / UNFLUSHED_DIVISOR {
        // Only rows in files can be measured without reading them. On a full disk, the estimate
        // is merely too low.
        let _ = shard.flush();
    }
    let mut total = RangeStats::default();
    for stratum in strata(shard, &query.bounds, STRATA, is_same_row(query))? {
        let (mut sample, unread) = read(shard, query, &stratum.bounds, SAMPLE_BYTES)?;
        if let Some(upper) = unread {
            let start = Bounds { lower: stratum.bounds.lower.clone(), upper };
            let [sampled, whole] = disk_bytes_of_each(shard, [&start, &stratum.bounds])?;
            let sampled = if sampled == 0 { sample.read_bytes() } else { sampled };
            let RangeStats { rows, bytes, expired_bytes, old_version_bytes, deletions, .. } =
                &mut sample;
            for figure in [rows, bytes, expired_bytes, old_version_bytes, deletions] {
                *figure = scale(*figure, sampled, whole.max(sampled));
            }
        }
        total.add(sample);
    }
    Ok(total)
}

/// Keeps the versions of a row in one stratum, so that the row is counted once.
fn is_same_row(query: &StatsQuery<'_>) -> fn(&[u8], &[u8]) -> bool {
    match query.retention {
        Some(_) => super::old_versions::is_same_row,
        None => |_, _| false,
    }
}

/// Counts the start of a range, and returns the first key that was not counted.
fn read(
    shard: &RocksShard,
    query: &StatsQuery<'_>,
    bounds: &Bounds,
    bytes_max: u64,
) -> Result<(RangeStats, Option<Vec<u8>>), StoreError> {
    let mut cursor = shard.uncached_cursor(bounds.clone());
    // A cursor hides deletions, but RocksDB can count those that this thread skips.
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counters = PerfContext::default();
    counters.reset();
    let stats = RangeStats::read(cursor.as_mut(), query, bytes_max);
    let deletions = counters.metric(PerfMetric::InternalDeleteSkippedCount);
    disable_perf_counters();
    Ok((RangeStats { deletions, ..stats? }, cursor.item().map(|(raw, _)| raw.to_vec())))
}
