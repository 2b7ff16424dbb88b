//! Compacts a shard less eagerly while it receives large rows, or while it is swept.
//!
//! The shards share the write buffers, so each flush writes a small file, and RocksDB rewrites a
//! whole level to merge every four of them. That keeps scans of small rows fast. With large rows,
//! rewriting the values is the main cost, whereas a file has so few keys that searching more files
//! costs little. Such a shard therefore collects many files before it merges them.
//!
//! The files of a [`Sweep`] hold disjoint rows, so merging them early removes nothing from level 0.
//! Each also holds the shard's own records, which sort first, so every merge would rewrite the next
//! level from its start.

use super::options::LEVEL_0_FILES;
use super::options_file::set_family_options;
use super::shard::RocksShard;
use crate::batch::Sweep;

/// The average size of the written rows is evaluated whenever this many bytes have been written.
const WINDOW_BYTES: usize = 16 << 20;
/// The average row size from which rows are large, and the one below which they are small again.
/// The averages include the small records that accompany each write.
const LARGE_FROM_BYTES: usize = 4 << 10;
const SMALL_BELOW_BYTES: usize = 1 << 10;
/// The share of a window that a sweep must have written. Other writes, including those to indexes,
/// make the files overlap.
const SWEPT_PERCENT_MIN: usize = 75;
/// The number of files in level 0 at which a shard is compacted during a sweep.
const SWEPT_FILES: usize = 3 * LEVEL_0_FILES;

/// The numbers of files in level 0 at which RocksDB slows writes down and stops them. They apply to
/// every shard, because a shard of large rows is opened with the options for small ones.
pub(super) const SLOWDOWN_FILES: i32 = 48;
pub(super) const STOP_FILES: i32 = 64;

/// The kind of rows that a shard's compactions are tuned for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum RowSize {
    #[default]
    Small,
    /// Small rows, most of which a sweep writes.
    Swept,
    Large,
}

/// The sizes of the rows that were recently written to a shard.
#[derive(Debug, Default)]
pub(super) struct RecentRows {
    rows: usize,
    bytes: usize,
    swept_bytes: usize,
    is_sweep_over: bool,
    size: RowSize,
}

impl RecentRows {
    pub(super) const fn note(&mut self, rows: usize, bytes: usize) {
        self.rows += rows;
        self.bytes += bytes;
    }

    pub(super) const fn note_sweep(&mut self, part: Sweep) {
        self.swept_bytes = if part.is_last { 0 } else { self.swept_bytes + part.bytes };
        self.is_sweep_over |= part.is_last;
    }

    pub(super) fn are_large(&self) -> bool {
        self.size == RowSize::Large
    }

    /// Returns the new row size, if the end of a window or of a sweep has changed it.
    pub(super) fn take_change(&mut self) -> Option<RowSize> {
        if std::mem::take(&mut self.is_sweep_over) && self.size == RowSize::Swept {
            self.size = RowSize::Small;
            return Some(self.size);
        }
        if self.bytes < WINDOW_BYTES {
            return None;
        }
        let size = match self.bytes / self.rows.max(1) {
            LARGE_FROM_BYTES.. => RowSize::Large,
            SMALL_BELOW_BYTES.. if self.are_large() => RowSize::Large,
            _ if self.swept_bytes >= self.bytes / 100 * SWEPT_PERCENT_MIN => RowSize::Swept,
            _ => RowSize::Small,
        };
        let before = std::mem::replace(self, Self { size, ..Self::default() });
        (size != before.size).then_some(size)
    }
}

impl RowSize {
    /// Changes the options of a shard. Those for small rows are the ones that it is opened with.
    pub(super) fn apply(self, shard: &RocksShard) {
        let small_base = shard.tuning().base_level_bytes;
        // RocksDB does not validate this change, and crashes if only the filter is partitioned.
        let small_index = "{index_type=kTwoLevelIndexSearch;partition_filters=true}";
        let (files, base_bytes, index) = match self {
            Self::Small => (LEVEL_0_FILES, small_base, small_index),
            Self::Swept => (SWEPT_FILES, small_base, small_index),
            // With the first key of each block in the index, a seek reads only the block that it
            // returns, rather than one large block from each file.
            Self::Large => (
                32,
                small_base.max(1 << 30),
                "{index_type=kBinarySearchWithFirstKey;partition_filters=false}",
            ),
        };
        let [files, base_bytes] = [files, base_bytes].map(|number| number.to_string());
        let options = [
            ("level0_file_num_compaction_trigger", files.as_str()),
            ("max_bytes_for_level_base", base_bytes.as_str()),
            ("block_based_table_factory", index),
        ];
        if let Err(error) = set_family_options(shard.database(), shard.family(), &options) {
            let shard = shard.family_name().shard;
            tracing::warn!(%shard, %error, "cannot adapt compaction to the size of the rows");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_size_changes_after_a_window_of_clearly_different_rows() {
        let mut recent = RecentRows::default();
        recent.note(1, WINDOW_BYTES - 1);
        assert_eq!(recent.take_change(), None);
        for (average, change) in [
            (50_000, Some(RowSize::Large)),
            (50_000, None),
            (2_000, None),
            (100, Some(RowSize::Small)),
            (2_000, None),
        ] {
            recent.note(WINDOW_BYTES / average, WINDOW_BYTES);
            assert_eq!(recent.take_change(), change, "{average}");
        }
    }

    #[test]
    fn a_shard_counts_as_swept_only_while_a_sweep_makes_most_of_its_writes() {
        let mut recent = RecentRows::default();
        for (swept_percent, change) in [
            (50, None),
            (90, Some(RowSize::Swept)),
            (90, None),
            (50, Some(RowSize::Small)),
            (90, Some(RowSize::Swept)),
        ] {
            recent.note(WINDOW_BYTES / 100, WINDOW_BYTES);
            recent.note_sweep(Sweep { bytes: WINDOW_BYTES / 100 * swept_percent, is_last: false });
            assert_eq!(recent.take_change(), change, "{swept_percent} %");
        }
        recent.note_sweep(Sweep { bytes: 0, is_last: true });
        assert_eq!(recent.take_change(), Some(RowSize::Small));
    }
}
