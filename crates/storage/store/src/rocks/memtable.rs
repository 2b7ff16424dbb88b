//! Replaces the skip list in RocksDB's write buffers with the B+ tree in `memtable.cc`.
//!
//! An insert into a large skip list follows about thirty pointers, and most of them miss the CPU
//! caches. The tree's nodes store seven bytes of each key, taken from where the keys of that node
//! begin to differ, so an insert or a lookup misses the caches about twice. Inserts wait in a
//! short list, until it is full or a reader needs them, so that their misses overlap. The tree
//! requires the bytewise key order, and has no effect on RocksDB's files.

use std::sync::Once;

use rocksdb::Options;

use crate::error::StoreError;

unsafe extern "C" {
    safe fn breccia_register_memtable();
}

/// RocksDB's default options, with the tree.
pub(super) fn btree_options() -> Result<Options, StoreError> {
    static REGISTER: Once = Once::new();
    REGISTER.call_once(|| breccia_register_memtable());
    let options = Options::default().get_options_from_string("memtable_factory=BrecciaBTree");
    options.map_err(|error| StoreError::from_rocks_log(&error, "configure RocksDB"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicU32, Ordering};

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use rocksdb::{DB, Range, SizeApproximationFlags, Snapshot};
    use tempfile::TempDir;

    use super::*;

    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

    fn open() -> (DB, TempDir) {
        let mut options = Options::default();
        options.create_if_missing(true);
        let directory = TempDir::new().expect("a directory");
        let families = [("default", btree_options().expect("options"))];
        (DB::open_cf_with_opts(&options, &directory, families).expect("opens"), directory)
    }

    /// Keys with long common prefixes, that are prefixes of each other or differ only in zeros.
    fn key(random: &mut StdRng) -> Vec<u8> {
        let mut key = vec![7; [0, 1, 6, 7, 8, 30, 200][random.random_range(0..7)]];
        let length = random.random_range(0..11);
        key.extend((0..length).map(|_| [0, 7, 0x80, 0xff][random.random_range(0..4)]));
        key
    }

    fn check(snapshot: &Snapshot<'_>, rows: &Rows, random: &mut StdRng) {
        fn slices<'a>((key, value): (&'a Vec<u8>, &'a Vec<u8>)) -> (&'a [u8], &'a [u8]) {
            (key, value)
        }
        let mut cursor = snapshot.raw_iterator();
        cursor.seek_to_first();
        for row in rows {
            assert_eq!(cursor.item(), Some(slices(row)));
            cursor.next();
        }
        assert_eq!(cursor.item(), None);
        cursor.seek_to_last();
        for row in rows.iter().rev() {
            assert_eq!(cursor.item(), Some(slices(row)));
            cursor.prev();
        }
        assert_eq!(cursor.item(), None);
        for _ in 0..rows.len().clamp(5, 1_000) {
            let key = key(random);
            assert_eq!(snapshot.get(&key).expect("reads").as_ref(), rows.get(&key));
            cursor.seek(&key);
            assert_eq!(cursor.item(), rows.range(key.clone()..).next().map(slices));
            cursor.seek_for_prev(&key);
            assert_eq!(cursor.item(), rows.range(..=key).next_back().map(slices));
        }
    }

    #[test]
    fn every_snapshot_reads_like_a_sorted_map_before_and_after_a_flush() {
        let ((database, _directory), mut random) = (open(), StdRng::seed_from_u64(1));
        let (mut rows, mut snapshots) = (Rows::new(), Vec::new());
        for writes in [0_u32, 1, 31, 1, 20_000, 20_000] {
            for number in 0..writes {
                let key = key(&mut random);
                if random.random_ratio(1, 5) {
                    database.delete(&key).expect("deletes");
                    rows.remove(&key);
                } else {
                    database.put(&key, number.to_be_bytes()).expect("puts");
                    rows.insert(key, number.to_be_bytes().to_vec());
                }
            }
            check(&database.snapshot(), &rows, &mut random);
            snapshots.push((database.snapshot(), rows.clone()));
        }
        let in_memory = database.property_int_value("rocksdb.num-entries-active-mem-table");
        assert_eq!(in_memory, Ok(Some(40_033)));
        for _ in 0..2 {
            snapshots.iter().for_each(|(snapshot, rows)| check(snapshot, rows, &mut random));
            database.flush().expect("flushes");
        }
    }

    #[test]
    fn a_point_read_sees_every_write_however_many_are_pending() {
        let ((database, _directory), mut random) = (open(), StdRng::seed_from_u64(2));
        let (mut rows, mut keys) = (Rows::new(), Vec::new());
        for number in 0..20_000_u32 {
            // Runs of ascending keys alternate with random ones.
            let is_ascending = number / 1_000 % 2 == 1;
            let key = if is_ascending { number.to_be_bytes().to_vec() } else { key(&mut random) };
            database.put(&key, number.to_be_bytes()).expect("puts");
            rows.insert(key.clone(), number.to_be_bytes().to_vec());
            keys.push(key);
            if random.random_ratio(1, 20) {
                let recent = &keys[keys.len().saturating_sub(random.random_range(1..70))];
                assert_eq!(database.get(recent).expect("reads").as_ref(), rows.get(recent));
            }
        }
        database.flush().expect("flushes");
        check(&database.snapshot(), &rows, &mut random);
    }

    #[test]
    fn a_scan_misses_no_row_while_other_threads_split_its_leaves() {
        const ROWS: u32 = 20_000;
        let ((database, _directory), written) = (open(), [AtomicU32::new(0), AtomicU32::new(0)]);
        std::thread::scope(|scope| {
            for (writer, written) in (0..).zip(&written) {
                let database = &database;
                scope.spawn(move || {
                    for number in 0..ROWS {
                        let scattered = (number * 2 + writer).wrapping_mul(0x9e37_79b1);
                        database.put(scattered.to_be_bytes(), []).expect("puts");
                        written.store(number + 1, Ordering::Release);
                    }
                });
            }
            let mut known = 0;
            while known < 2 * ROWS {
                known = written.iter().map(|count| count.load(Ordering::Acquire)).sum();
                let snapshot = database.snapshot();
                let keys = |mode| -> Vec<_> {
                    snapshot.iterator(mode).map(|row| row.expect("reads").0).collect()
                };
                let forward = keys(rocksdb::IteratorMode::Start);
                assert!(forward.len() >= known as usize && forward.is_sorted_by(|a, b| a < b));
                assert!(forward.iter().rev().eq(&keys(rocksdb::IteratorMode::End)));
            }
        });
    }

    #[test]
    fn the_size_of_a_key_range_is_estimated() {
        let (database, _directory) = open();
        for number in 0..10_000_u32 {
            database.put(number.wrapping_mul(0x9e37_79b1).to_be_bytes(), [0; 100]).expect("puts");
        }
        let family = database.cf_handle("default").expect("a family");
        let ranges = [Range::new(&[0], &[0xff; 5]), Range::new(&[0x40], &[0x80])];
        let in_memory = SizeApproximationFlags::INCLUDE_MEMTABLE;
        let sizes = database.get_approximate_sizes_cf_with_flags(&family, in_memory, &ranges);
        let [all, quarter] = sizes.expect("estimates")[..] else { unreachable!() };
        assert!(all > 1_000_000 && (all / 6..all / 3).contains(&quarter), "{quarter} of {all}");
    }
}
