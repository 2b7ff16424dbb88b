//! Statistics on the levels of a shard's files, used to estimate how much of the shard is obsolete.
//!
//! RocksDB compacts automatically to keep reads fast and levels in proportion. It does not do so
//! for a shard that no longer receives writes, and small writes that delete or overwrite large rows
//! hardly count toward its thresholds.

use super::export::{LEVELS, count_of, number_after};
use super::shard::RocksShard;

/// A compaction is worthwhile if there is more than one deletion per this many entries.
const ENTRIES_PER_DELETION: u64 = 6;
/// An idle shard is worth compacting if the upper levels exceed the last level divided by this, in
/// rows or in bytes. All of those rows may be new, so the rule does not apply while the shard is
/// being written: it would duplicate the compactions that RocksDB is about to run.
const ABOVE_DIVISOR: u64 = 4;
/// A compaction is worthwhile if obsolete long rows exceed the total size divided by this.
const HIDDEN_DIVISOR: u64 = 5;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Level {
    entries: u64,
    deletions: u64,
    range_deletions: u64,
    /// The size in the files.
    bytes: u64,
    /// The size of the keys and values before compression.
    raw_bytes: u64,
}

/// Statistics for the last level, and for the levels above it, which can make its rows obsolete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Levels {
    above: Level,
    last: Level,
}

impl Levels {
    pub(super) fn of(shard: &RocksShard) -> Self {
        let at = |level: u8| {
            let name = format!("rocksdb.aggregated-table-properties-at-level{level}");
            let told = shard.database().property_value_cf(shard.family(), name.as_str());
            let told = told.ok().flatten().unwrap_or_default();
            let count = |what| count_of(&told, what).unwrap_or(0);
            let size = |words| number_after(&told, words).unwrap_or(0);
            Level {
                entries: count("entries"),
                deletions: count("deletions"),
                range_deletions: count("range deletions"),
                bytes: size("data block size="),
                raw_bytes: size("raw key size=") + size("raw value size="),
            }
        };
        let buffers = |what: &str| -> u64 {
            let tables = ["active-mem-table", "imm-mem-tables"];
            let counts = tables.iter().map(|table| {
                let name = format!("rocksdb.num-{what}-{table}");
                shard.database().property_int_value_cf(shard.family(), name.as_str())
            });
            counts.filter_map(|count| count.ok().flatten()).sum()
        };
        let buffered = Level {
            entries: buffers("entries"),
            deletions: buffers("deletes"),
            ..Level::default()
        };
        let above = (0..LEVELS - 1).map(at).fold(buffered, Level::plus);
        Self { above, last: at(LEVELS - 1) }
    }

    /// Returns the average size of a row.
    pub(super) fn average_bytes(&self) -> u64 {
        let Self { above, last } = self;
        (above.raw_bytes + last.raw_bytes) / (above.entries + last.entries).max(1)
    }

    /// Whether enough data may be obsolete to justify a compaction. `long_bytes` is the size of the
    /// obsolete long rows.
    pub(super) const fn may_hide_much(&self, is_at_rest: bool, long_bytes: u64) -> bool {
        let Self { above, last } = self;
        let entries = above.entries + last.entries;
        above.deletions * ENTRIES_PER_DELETION > entries
            || long_bytes > (above.raw_bytes + last.raw_bytes) / HIDDEN_DIVISOR
            || is_at_rest
                && (above.range_deletions > 0
                    || above.entries > last.entries / ABOVE_DIVISOR
                    || above.bytes > last.bytes / ABOVE_DIVISOR)
    }
}

impl Level {
    const fn plus(self, other: Self) -> Self {
        Self {
            entries: self.entries + other.entries,
            deletions: self.deletions + other.deletions,
            range_deletions: self.range_deletions + other.range_deletions,
            bytes: self.bytes + other.bytes,
            raw_bytes: self.raw_bytes + other.raw_bytes,
        }
    }
}
