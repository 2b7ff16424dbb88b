//! The figures of a range: exact on both engines, and estimated for large ranges on disk.

use std::cell::Cell;

use breccia_store::{Durability, RangeStats, StatsQuery, key, row};
use breccia_types::table::RowKind;
use breccia_types::{Retention, TableId, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::bed::{Bed, SHARD, beds};

const TABLE: TableId = TableId::new(20);
const NOW: Timestamp = Timestamp::from_micros(100);

fn stats(bed: &Bed, retention: Option<Retention>, is_exact: bool) -> RangeStats {
    let bounds = key::bounds_of_prefix(TABLE, RowKind::Plain, &[]);
    let query = StatsQuery { bounds, retention, now: NOW, is_exact, may_continue: &|| true };
    bed.shard(SHARD).stats(&query).expect("counts")
}

#[test]
fn versions_count_as_one_row_and_hidden_ones_as_old() {
    for bed in beds() {
        bed.shard(SHARD);
        bed.write(SHARD, Durability::Volatile, |batch| {
            for (name, at, expires_at) in [
                ("a", 1, None),
                ("a", 2, None),
                ("a", 3, None),
                ("b", 1, None),
                ("c", 1, Some(NOW)),
            ] {
                let raw = key::version(TABLE, name.as_bytes(), Timestamp::from_micros(at));
                batch.put(raw, row::encode(b"1234", expires_at));
            }
        });
        let found = stats(&bed, Some(Retention { keep_versions: Some(2), keep_for: None }), false);
        // A version has a raw key of 15 bytes, and a value of 5 or, with an expiry, 13.
        let largest = vec![(40, b"a".to_vec()), (20, b"b".to_vec())];
        let (rows, bytes, old_version_bytes, expired_bytes) = (2, 60, 20, 28);
        let expected = RangeStats {
            rows,
            bytes,
            old_version_bytes,
            expired_bytes,
            largest,
            ..RangeStats::default()
        };
        assert_eq!(found, expected);
    }
}

#[test]
fn the_estimate_of_a_large_compressible_table_is_near_its_exact_figures() {
    let (bed, mut random) = (Bed::rocks(), StdRng::seed_from_u64(1));
    let shard = bed.shard(SHARD);
    let raw = |number: u32| key::row(TABLE, format!("{number:06}").as_bytes());
    for first in (0..100_000).step_by(500) {
        bed.write(SHARD, Durability::Volatile, |batch| {
            for number in first..first + 500 {
                let value = format!("{:0400}", random.random::<u128>());
                batch.put(
                    raw(number),
                    row::encode(value.as_bytes(), (number % 4 == 0).then_some(NOW)),
                );
            }
        });
    }
    shard.flush().expect("flushes");
    // Otherwise the files would depend on the progress of background compactions.
    shard.compact(&key::bounds_of_prefix(TABLE, RowKind::Plain, &[]));
    bed.write(SHARD, Durability::Volatile, |batch| {
        (1..100_000).step_by(100).for_each(|number| batch.delete(raw(number)));
    });
    let (exact, estimate) = (stats(&bed, None, true), stats(&bed, None, false));
    assert_eq!((exact.rows, exact.deletions, exact.is_estimate), (74_000, 1_000, false));
    assert!(estimate.is_estimate && exact.disk_bytes < exact.bytes / 3, "{estimate:?}");
    let figures = |it: &RangeStats| [it.rows, it.bytes, it.expired_bytes, it.deletions];
    for (exact, estimated) in figures(&exact).into_iter().zip(figures(&estimate)) {
        assert!(exact.abs_diff(estimated) < exact / 5, "{estimated} instead of {exact}");
    }
}

#[test]
fn a_compaction_during_an_estimate_does_not_distort_it() {
    const ROWS: u64 = 20_000;
    let (bed, mut random) = (Bed::rocks(), StdRng::seed_from_u64(1));
    let shard = bed.shard(SHARD);
    // The compaction merges two copies of each row, and so at least halves the size on disk.
    for _ in 0..2 {
        bed.write(SHARD, Durability::Volatile, |batch| {
            for number in 0..ROWS {
                let value = format!("{:0100}", random.random::<u128>());
                let raw = key::row(TABLE, format!("{number:06}").as_bytes());
                batch.put(raw, row::encode(value.as_bytes(), None));
            }
        });
        shard.flush().expect("flushes");
    }
    let bounds = key::bounds_of_prefix(TABLE, RowKind::Plain, &[]);
    let checks = Cell::new(0);
    let may_continue = &|| {
        // The first nine checks come before the sampling starts.
        if checks.replace(checks.get() + 1) == 9 {
            shard.compact(&bounds);
        }
        true
    };
    let before = stats(&bed, None, true);
    let bounds = bounds.clone();
    let query = StatsQuery { bounds, retention: None, now: NOW, is_exact: false, may_continue };
    let estimate = shard.stats(&query).expect("counts");
    assert!(estimate.is_estimate && estimate.disk_bytes < before.disk_bytes / 2, "{estimate:?}");
    assert!(estimate.rows.abs_diff(ROWS) < ROWS / 5, "{} rows", estimate.rows);
}
