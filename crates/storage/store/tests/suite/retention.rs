//! Versions that retention hides free their space, even if nothing is written any more.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use breccia_store::{Durability, RetentionRules, RocksEngine, key, row};
use breccia_types::table::TRANSACTIONS_TABLE_ID;
use breccia_types::{Retention, TableId, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::bed::{Bed, SHARD};

const TABLE: TableId = TableId::new(20);
const KEEP_FOR: Retention =
    Retention { keep_versions: None, keep_for: Some(Duration::from_secs(10_000)) };
/// When all versions are written, and `KEEP_FOR` hides none yet.
const SOON: i64 = 9_000;
const LATER: i64 = 100_000;

const fn at(seconds: i64) -> Timestamp {
    Timestamp::from_micros(seconds * 1_000_000)
}

const fn keep_versions(keep: u32) -> Retention {
    Retention { keep_versions: Some(keep), keep_for: None }
}

struct Table {
    bed: Bed,
    rules: Arc<RetentionRules>,
}

impl Table {
    fn new(retention: Retention) -> Self {
        let rules = Arc::new(RetentionRules::default());
        rules.replace([(TABLE, retention)]);
        Self::open(tempfile::tempdir().expect("a directory"), rules)
    }

    fn open(directory: tempfile::TempDir, rules: Arc<RetentionRules>) -> Self {
        let engine =
            RocksEngine::open(directory.path(), &crate::bed::options(), Arc::clone(&rules));
        let bed = Bed::Rocks { engine: engine.expect("opens"), directory };
        drop(bed.shard(SHARD));
        Self { bed, rules }
    }

    fn restart(self) -> Self {
        let Bed::Rocks { engine, directory } = self.bed else { unreachable!() };
        drop(engine);
        Self::open(directory, self.rules)
    }

    /// Writes incompressible versions, one a second.
    fn put(&self, rows: Range<u32>, seconds: Range<i64>, bytes: usize, expiry: Option<Timestamp>) {
        let mut random = StdRng::seed_from_u64(1);
        for second in seconds {
            self.bed.write(SHARD, Durability::Volatile, |batch| {
                for row in rows.clone() {
                    let mut value = vec![0; bytes];
                    random.fill(&mut value[..]);
                    let raw = key::version(TABLE, format!("row/{row:05}").as_bytes(), at(second));
                    batch.put(raw, row::encode(&value, expiry));
                }
            });
        }
        self.bed.shard(SHARD).flush().expect("flushes");
    }

    /// Checks the shard a few times as a node does, and counts the compactions.
    fn tend(&self, seconds: i64) -> usize {
        let (shard, mut compactions) = (self.bed.shard(SHARD), 0);
        for _ in 0..10 {
            shard.advance_horizon(at(seconds));
            for range in shard.reclaimable(at(seconds)) {
                shard.compact(&range);
                compactions += 1;
            }
        }
        compactions
    }

    #[track_caller]
    fn assert_takes(&self, alive: usize) {
        let taken = usize::try_from(self.bed.shard(SHARD).usage().disk_bytes).expect("small");
        assert!((alive..=alive * 13 / 10 + (1 << 20)).contains(&taken), "{taken} for {alive}");
    }
}

#[test]
fn keep_for_frees_the_disk_of_an_idle_table_and_compacts_no_sooner_or_later() {
    // A few large rows, many small ones, and one long history.
    for (rows, versions, bytes) in [(4, 10, 200_000), (2_000, 4, 1_000), (1, 4_000, 2_000)] {
        for restarts in [false, true] {
            let table = Table::new(KEEP_FOR);
            table.put(0..rows, 0..versions, bytes, None);
            table.tend(SOON);
            table.assert_takes(8_000_000);
            let table = if restarts { table.restart() } else { table };
            assert_eq!(table.tend(SOON), 0, "nothing is hidden yet");
            assert!(table.bed.shard(SHARD).expires_between(at(SOON), at(LATER)));
            assert_eq!(table.tend(LATER), 1);
            table.assert_takes(rows as usize * bytes);
            assert!(!table.bed.shard(SHARD).expires_between(at(LATER), Timestamp::MAX));
        }
    }
}

#[test]
fn a_long_history_is_freed_as_far_as_it_is_hidden() {
    let table = Table::new(KEEP_FOR);
    table.put(0..1, 0..4_000, 2_000, None);
    table.tend(SOON);
    assert_eq!(table.tend(10_100), 0, "too little is hidden");
    assert_eq!(table.tend(12_000), 1);
    table.assert_takes(4_000_000);
}

#[test]
fn large_versions_that_small_ones_crowd_out_are_freed() {
    let table = Table::new(keep_versions(1));
    table.put(0..5_000, 0..1, 100, None);
    table.put(9_000..9_020, 0..1, 400_000, None);
    table.tend(SOON);
    table.put(9_000..9_020, 1..2, 10, None);
    assert_eq!(table.tend(SOON), 1);
    table.assert_takes(500_000);
}

#[test]
fn a_retention_that_becomes_known_later_frees_what_it_hides() {
    let table = Table::new(keep_versions(1_000));
    table.put(0..2, 0..400, 10_000, None);
    table.tend(SOON);
    table.assert_takes(8_000_000);
    table.rules.replace([(TABLE, keep_versions(100))]);
    assert_eq!(table.tend(SOON), 1);
    table.assert_takes(2_000_000);
}

#[test]
fn rows_that_expire_behind_others_in_one_file_are_freed_after_a_restart() {
    let table = Table::new(Retention::default());
    table.put(0..1_000, 0..1, 100, None);
    table.put(1_000..3_000, 0..1, 2_000, Some(at(SOON + 1)));
    table.tend(SOON);
    let table = table.restart();
    assert_eq!(table.tend(LATER), 1);
    table.assert_takes(100_000);
}

#[test]
fn an_expired_marker_of_a_transaction_is_kept_until_it_is_released_or_three_days_old() {
    let Table { bed, rules } = &Table::new(KEEP_FOR);
    let rows = [(TABLE, 30), (TRANSACTIONS_TABLE_ID, 10), (TRANSACTIONS_TABLE_ID, 20)];
    let raw = |(table, expiry): (TableId, i64)| key::row(table, &expiry.to_be_bytes());
    bed.write(SHARD, Durability::Volatile, |batch| {
        rows.into_iter().for_each(|it| batch.put(raw(it), row::encode(b"v", Some(at(it.1)))));
    });
    let shard = bed.shard(SHARD);
    shard.flush().expect("flushes");
    let left_at = |seconds| {
        shard.advance_horizon(at(seconds));
        shard.compact(&breccia_store::Bounds::all());
        rows.map(|it| shard.get(&raw(it)).expect("reads").is_some())
    };
    assert_eq!(left_at(100), [false, true, true]);
    rules.release_markers(at(15));
    assert_eq!(left_at(100), [false, false, true]);
    assert_eq!(left_at(20 + 3 * 24 * 60 * 60), [false; 3]);
}
