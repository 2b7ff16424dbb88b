//! What is gone gives its room back, however it went.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use breccia_store::key::bounds_of_prefix;
use breccia_store::{Bounds, Durability, Sweep, Transaction, row};
use breccia_types::table::{MEMBERS_TABLE_ID, RowKind, TableRef};
use breccia_types::{ShardId, TableId, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::bed::{Bed, OTHER, SHARD, contents, range, raw};

const LONG: usize = 100_000;
const ROWS: u32 = 80;
/// What a shard may take beyond 1.3 times what is alive.
const SPARE_BYTES: usize = 1 << 20;
/// When rows that expire do.
const EXPIRY: Timestamp = Timestamp::from_micros(60_000_000);

fn key(row: u32) -> String {
    format!("{row:06}")
}

fn put(bed: &Bed, rows: Range<u32>, bytes: usize, expires_at: Option<Timestamp>) {
    let mut random = StdRng::seed_from_u64(u64::from(rows.start) + 1);
    let rows: Vec<u32> = rows.collect();
    for some in rows.chunks(64) {
        bed.write(SHARD, Durability::Volatile, |batch| {
            for row in some {
                // What cannot be compressed.
                let mut value = vec![0; bytes];
                random.fill(&mut value[..]);
                batch.put(raw(&key(*row)), row::encode(&value, expires_at));
            }
        });
    }
}

fn delete(bed: &Bed, rows: Range<u32>) {
    for row in rows {
        bed.write(SHARD, Durability::Volatile, |batch| batch.delete(raw(&key(row))));
    }
}

/// Looks after the shard as a node does, some time later.
fn tend(bed: &Bed) {
    let shard = bed.shard(SHARD);
    let later = EXPIRY.saturating_add(Duration::from_secs(3_600));
    for _ in 0..3 {
        let ranges = shard.reclaimable(later);
        if !ranges.is_empty() {
            shard.flush().expect("flushes");
            shard.advance_horizon(later);
            ranges.iter().for_each(|range| shard.compact(range));
        }
    }
}

#[test]
fn a_shard_takes_little_more_than_what_is_alive_whatever_became_of_the_rest() {
    type Change = fn(Bed) -> Bed;
    let all: [(&str, u32, usize, Change, usize); 8] = [
        ("long rows deleted one by one", ROWS, LONG, |bed| (delete(&bed, 0..ROWS), bed).1, 0),
        ("all but some deleted", ROWS, LONG, |bed| (delete(&bed, 20..ROWS), bed).1, 20 * LONG),
        ("short rows deleted one by one", 30_000, 200, |bed| (delete(&bed, 0..30_000), bed).1, 0),
        ("shortened", ROWS, LONG, |bed| (put(&bed, 0..ROWS, 10, None), bed).1, 0),
        (
            "replaced by as much",
            ROWS,
            LONG,
            |bed| (put(&bed, 0..ROWS, LONG + 1, None), bed).1,
            ROWS as usize * LONG,
        ),
        (
            "deleted as a range before a restart",
            ROWS,
            LONG,
            |bed| {
                bed.write(SHARD, Durability::Volatile, |batch| batch.delete_range(range("", "x")));
                bed.reopen()
            },
            0,
        ),
        (
            "deleted one by one before a restart",
            ROWS,
            LONG,
            |bed| {
                delete(&bed, 0..ROWS);
                bed.reopen()
            },
            0,
        ),
        (
            "expired after a restart",
            ROWS,
            LONG,
            |bed| {
                put(&bed, 10..ROWS, LONG, Some(EXPIRY));
                bed.reopen()
            },
            10 * LONG,
        ),
    ];
    for (what, rows, bytes, change, alive) in all {
        let bed = Bed::rocks();
        drop(bed.shard(SHARD));
        put(&bed, 0..rows, bytes, None);
        bed.shard(SHARD).flush().expect("flushes");
        let bed = change(bed);
        tend(&bed);
        let taken = usize::try_from(bed.shard(SHARD).usage().disk_bytes).expect("small");
        let most = alive * 13 / 10 + SPARE_BYTES;
        assert!(taken <= most, "{what}: {taken} bytes are taken, and {alive} are alive");
    }
}

/// The number of large rows whose size makes a shard collect more files.
const LARGE_ROWS: u32 = 200;

/// Returns a shard of large rows, a tenth of which were overwritten in each of ten further files.
fn uncompacted_large_rows() -> Bed {
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    put(&bed, 0..LARGE_ROWS, LONG, None);
    shard.flush().expect("flushes");
    for _ in 0..10 {
        put(&bed, 0..LARGE_ROWS / 10, LONG, None);
        shard.flush().expect("flushes");
    }
    bed
}

#[test]
fn a_shard_of_large_rows_collects_files_and_can_be_exported_with_them() {
    let bed = uncompacted_large_rows();
    let export = bed.export(SHARD);
    assert!(export.files().len() > 11, "{:?}", export.files());
    let (other, rows) = (bed.another(), contents(bed.shard(SHARD).as_ref()));
    assert_eq!(rows.len(), LARGE_ROWS as usize);
    assert!(contents(other.import(&export).as_ref()) == rows);
    assert!(contents(bed.reopen().shard(SHARD).as_ref()) == rows);
}

#[test]
fn overwritten_large_rows_are_reclaimed_while_writes_continue() {
    let bed = uncompacted_large_rows();
    let shard = bed.shard(SHARD);
    assert_eq!(shard.reclaimable(EXPIRY), [], "the shard is busy");
    put(&bed, 0..LARGE_ROWS / 10, LONG, None);
    let ranges = shard.reclaimable(EXPIRY);
    shard.flush().expect("flushes");
    ranges.iter().for_each(|range| shard.compact(range));
    let taken = usize::try_from(shard.usage().disk_bytes).expect("small");
    assert!(taken <= LARGE_ROWS as usize * LONG * 13 / 10, "{taken} bytes");
}

fn file_count(bed: &Bed, shard: ShardId) -> usize {
    let exported = bed.export(shard).files();
    exported.iter().filter(|it| Path::new(it).extension() == Some("sst".as_ref())).count()
}

fn wait_until_merged(bed: &Bed, shard: ShardId) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while file_count(bed, shard) > 2 {
        assert!(Instant::now() < deadline, "{} files were not merged", file_count(bed, shard));
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Causes a merge in another shard, and waits for it. With two background jobs, RocksDB runs one
/// merge at a time, in the order in which they became due.
fn wait_for_queued_merges(bed: &Bed) {
    const LEVEL_0_FILES: usize = 4;
    let other = bed.shard(OTHER);
    for _ in 0..LEVEL_0_FILES {
        // RocksDB would move files with a single key to the last level without merging them.
        bed.write(OTHER, Durability::Volatile, |batch| {
            batch.put(raw("a"), row::encode(b"", None));
            batch.put(raw("b"), row::encode(b"", None));
        });
        other.flush().expect("flushes");
    }
    wait_until_merged(bed, OTHER);
}

#[test]
fn a_swept_shard_collects_files_until_the_sweep_ends_or_stops() {
    const VALUE_BYTES: usize = 500;
    const SHORT_PARTS: usize = 5;
    for has_last_part in [true, false] {
        let bed = Bed::rocks();
        let shard = bed.shard(SHARD);
        let mut rows = 0_u32..;
        let mut sweep = |count: usize, is_last: bool| {
            bed.write(SHARD, Durability::Volatile, |batch| {
                batch.put(breccia_store::key::own(b"cursor"), row::encode(b"", None));
                for row in rows.by_ref().take(count) {
                    batch.put(raw(&key(row)), row::encode(&[0; VALUE_BYTES], None));
                }
                batch.note_sweep(Sweep { bytes: count * VALUE_BYTES, is_last });
            });
            shard.flush().expect("flushes");
        };
        sweep(40_000, false);
        (0..SHORT_PARTS).for_each(|_| sweep(10, false));
        assert_eq!(shard.reclaimable(EXPIRY), [], "the shard is busy");
        wait_for_queued_merges(&bed);
        let files = file_count(&bed, SHARD);
        assert!(files > SHORT_PARTS, "{files} files");

        if has_last_part {
            sweep(10, true);
        } else {
            shard.reclaimable(EXPIRY);
        }
        wait_until_merged(&bed, SHARD);
    }
}

/// Of these, one in 2,500 is long.
const MIXED_ROWS: u32 = 25_000;
const SHORT: usize = 100;

fn long_rows() -> impl Iterator<Item = u32> {
    (0..MIXED_ROWS).step_by(2_500)
}

/// Deletes a row as a replica does.
fn apply_delete(bed: &Bed, row: u32) {
    let table = TableRef::new(TableId::new(20), RowKind::Plain);
    let shard = bed.shard(SHARD);
    let mut transaction = Transaction::new(shard.as_ref());
    assert!(transaction.delete(table, key(row).as_bytes()).expect("reads"));
    let batches = [(SHARD, transaction.into_batch())];
    bed.engine().write(&batches, Durability::Volatile).expect("writes");
}

/// They hardly count as rows, and were once kept for ever.
#[test]
fn a_few_long_rows_among_many_short_ones_give_their_space_back() {
    type Change = fn(Bed) -> Bed;
    let all: [(&str, Change); 4] = [
        ("deleted", |bed| {
            long_rows().for_each(|row| delete(&bed, row..row + 1));
            bed
        }),
        ("written over", |bed| {
            long_rows().for_each(|row| put(&bed, row..row + 1, SHORT, None));
            bed
        }),
        ("deleted before a restart", |bed| {
            long_rows().for_each(|row| delete(&bed, row..row + 1));
            bed.reopen()
        }),
        ("deleted after a restart", |bed| {
            let bed = bed.reopen();
            long_rows().for_each(|row| apply_delete(&bed, row));
            bed
        }),
    ];
    let taken = |bed: &Bed| bed.shard(SHARD).usage().disk_bytes;
    for (what, change) in all {
        let bed = Bed::rocks();
        drop(bed.shard(SHARD));
        put(&bed, 0..MIXED_ROWS, SHORT, None);
        long_rows().for_each(|row| put(&bed, row..row + 1, 5 * LONG, None));
        bed.shard(SHARD).flush().expect("flushes");
        tend(&bed);
        let before = taken(&bed);
        let bed = change(bed);
        tend(&bed);
        let after = taken(&bed);
        assert!(after < before / 2, "{what}: {after} bytes of {before} are still taken");
    }
}

/// Or it would be done again and again for nothing.
#[test]
fn a_shard_at_rest_that_was_compacted_is_left_alone() {
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    put(&bed, 0..ROWS, LONG, None);
    shard.flush().expect("flushes");
    tend(&bed);
    assert_eq!(shard.reclaimable(EXPIRY), []);
    put(&bed, ROWS..ROWS + 5, LONG, None);
    assert_eq!(shard.reclaimable(EXPIRY), [], "it is only a little");
    assert_eq!(shard.reclaimable(EXPIRY), []);
}

#[test]
fn write_buffers_stay_near_their_share_under_a_flood_of_large_values() {
    let bed = Bed::rocks();
    let shards: Vec<_> = (0..32).map(ShardId::new).collect();
    shards.iter().for_each(|shard| drop(bed.shard(*shard)));
    let mut value = vec![0; 500_000];
    StdRng::seed_from_u64(1).fill(&mut value[..]);
    let mut peak = 0;
    for (row, shard) in (0..300).zip(shards.iter().cycle()) {
        let stored = row::encode(&value, None);
        bed.write(*shard, Durability::Volatile, |batch| batch.put(raw(&key(row)), stored));
        peak = peak.max(bed.engine().memory().write_buffers);
    }
    // Their share is 16 MiB.
    assert!(peak < 28 << 20, "{peak} bytes of write buffers");
}

/// Returns the sizes of the table files in a directory, by name.
fn table_files(directory: &Path) -> BTreeMap<OsString, u64> {
    let entries = std::fs::read_dir(directory).expect("a directory").flatten();
    entries
        .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "sst"))
        .filter_map(|entry| Some((entry.file_name(), entry.metadata().ok()?.len())))
        .collect()
}

#[test]
fn a_compaction_under_writes_rewrites_each_file_once_and_needs_little_space() {
    const MANY: u32 = 240_000;
    let bed = Bed::rocks();
    let Bed::Rocks { directory, .. } = &bed else { return };
    let shard = bed.shard(SHARD);
    // Values repeat too far apart to be compressed.
    let mut values = vec![0; 300 * 3_000];
    StdRng::seed_from_u64(1).fill(&mut values[..]);
    for first in (0..MANY).step_by(300) {
        bed.write(SHARD, Durability::Volatile, |batch| {
            for (row, value) in (first..).zip(values.chunks(3_000)) {
                batch.put(raw(&key(row)), row::encode(value, None));
            }
        });
    }
    shard.compact(&Bounds::all());

    // The writes touch either every file, or only half of them.
    for spread in [MANY, MANY / 2] {
        let write = || {
            bed.write(SHARD, Durability::Volatile, |batch| {
                for row in (0..spread).step_by(1_000) {
                    batch.put(raw(&(key(row) + "+")), row::encode(b"short", None));
                }
            });
        };
        write();
        let before = table_files(directory.path());
        let (mut seen, mut peak) = (BTreeMap::new(), 0);
        std::thread::scope(|scope| {
            let compaction = scope.spawn(|| shard.compact(&Bounds::all()));
            while !compaction.is_finished() {
                let files = table_files(directory.path());
                // One write per new file reaches every step, but never fills the write buffer. A
                // flush would keep the replaced files on disk for as long as it runs.
                if files.keys().any(|name| !seen.contains_key(name)) {
                    write();
                }
                peak = peak.max(files.values().sum());
                seen.extend(files);
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        let held: u64 = before.values().sum();
        let written: u64 =
            seen.iter().filter(|(name, _)| !before.contains_key(*name)).map(|(_, size)| size).sum();
        assert!(written < held * 3 / 2, "{written} bytes were written to compact {held}");
        assert!(peak < held + (300 << 20), "{held} bytes grew to {peak}");
        let kept = table_files(directory.path()).into_keys().filter_map(|name| before.get(&name));
        assert!(kept.sum::<u64>() < 1 << 20, "files were not rewritten");
    }
}

#[test]
fn a_collection_whose_reads_skip_many_deletions_is_reported_until_it_is_compacted() {
    let bed = Bed::rocks();
    let (database_and_id, shard) = ([1, 0, 0, 0, 0, 0, 0, 0, 7], bed.shard(SHARD));
    let bounds = bounds_of_prefix(MEMBERS_TABLE_ID, RowKind::Plain, &database_and_id);
    let member = |number: u32| [bounds.lower.as_slice(), &number.to_be_bytes()].concat();
    bed.write(SHARD, Durability::Volatile, |batch| {
        (0..5_000).for_each(|number| batch.delete(member(number)));
        batch.put(member(5_000), row::encode(b"", None));
    });
    let read = || shard.cursor(bounds.clone()).seek_to_first();
    read();
    assert_eq!(shard.take_sparse_ranges(10_000), []);
    read();
    assert_eq!(shard.take_sparse_ranges(10_000), std::slice::from_ref(&bounds));
    shard.flush().expect("flushes");
    shard.compact(&bounds);
    read();
    assert_eq!(shard.take_sparse_ranges(1), []);
}
