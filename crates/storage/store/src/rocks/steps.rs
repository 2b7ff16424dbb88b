//! Compacts a range of a shard in steps.
//!
//! A compaction's input files exist until it finishes. Compacting a whole shard at once would
//! therefore double its disk space, and no space is left when compaction is needed most. A flush or
//! a scan that is running when a step ends keeps that step's input files until it ends too.
//!
//! The steps cannot be compactions of consecutive key ranges. Each would flush the newest writes to
//! a file that spans all keys, and merging that file would rewrite the whole last level every time.

use std::collections::BTreeSet;

use rocksdb::{BottommostLevelCompaction, CompactOptions, CompactionOptions};

use super::export::LEVELS;
use super::shard::RocksShard;
use super::table_files::{TableFile, table_files};
use crate::engine::Bounds;

/// The size of the input of any compaction, if its files allow. RocksDB also ends a file when it
/// overlaps this much of the next level, so that the file can later be merged in one such step.
pub(super) const COMPACTION_BYTES_MAX: u64 = 256 << 20;
/// The size of the last-level files that are rewritten together. A larger file is its own step.
const STEP_BYTES: u64 = 128 << 20;
/// The size of the files that a step writes, which is RocksDB's default for other compactions.
const FILE_BYTES: u64 = 64 << 20;
const LAST_LEVEL: i32 = LEVELS as i32 - 1;

/// Rewrites every file of a shard that overlaps a range, about once, into the last level.
pub(super) fn compact(shard: &RocksShard, range: &Bounds) {
    let mut remaining: BTreeSet<_> = files(shard, range).map(|file| file.name).collect();
    merge_into_last_level(shard, range);
    // RocksDB can rewrite the rest too, but it stops at the first step that has only new files.
    loop {
        let mut last: Vec<_> =
            files(shard, range).filter(|file| file.level == LAST_LEVEL).collect();
        last.sort_unstable_by(|one, other| one.first_key.cmp(&other.first_key));
        let step = next_step(last.into_iter().map(|file| (file.name, file.bytes)), &mut remaining);
        if step.is_empty() {
            return;
        }
        // This fails if one of RocksDB's own compactions has taken one of the files.
        if !rewrite(shard, &step) && step.len() > 1 {
            for file in step {
                rewrite(shard, &[file]);
            }
        }
    }
}

/// Returns the files that overlap a range.
fn files(shard: &RocksShard, range: &Bounds) -> impl Iterator<Item = TableFile> {
    let all = table_files(shard.database(), &shard.family_name().to_string());
    all.into_iter().filter(move |file| file.first_key < range.upper && file.last_key >= range.lower)
}

fn merge_into_last_level(shard: &RocksShard, range: &Bounds) {
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Skip);
    options.set_exclusive_manual_compaction(false);
    let (lower, upper) = (Some(&range.lower), Some(&range.upper));
    shard.database().compact_range_cf_opt(shard.family(), lower, upper, &options);
}

/// Takes the first adjacent files from `remaining`, given the names and sizes of all in key order.
fn next_step(
    files: impl Iterator<Item = (String, u64)>,
    remaining: &mut BTreeSet<String>,
) -> Vec<String> {
    let (mut step, mut bytes) = (Vec::new(), 0);
    for (name, size) in files {
        if (step.is_empty() || bytes + size <= STEP_BYTES) && remaining.remove(&name) {
            step.push(name);
            bytes += size;
        } else if !step.is_empty() {
            break;
        }
    }
    step
}

/// Rewrites adjacent files of the last level, and returns whether that succeeded.
fn rewrite(shard: &RocksShard, files: &[String]) -> bool {
    let mut options = CompactionOptions::default();
    options.unset_compression();
    options.set_output_file_size_limit(FILE_BYTES);
    let result = shard.database().compact_files_cf(shard.family(), &options, files, LAST_LEVEL);
    result.inspect_err(|error| tracing::debug!(%error, "cannot rewrite files")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_has_a_few_adjacent_files_that_were_not_yet_rewritten() {
        let sizes = [64_u64, 64, 64, 1, 200, 1, 1, 1];
        let files = || ('a'..).map(String::from).zip(sizes.map(|mebibytes| mebibytes << 20));
        let mut remaining = "abcdefh".chars().map(String::from).collect();
        let steps = [(); 6].map(|()| next_step(files(), &mut remaining).concat());
        assert_eq!(steps, ["ab", "cd", "e", "f", "h", ""]);
    }
}
