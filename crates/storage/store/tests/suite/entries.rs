//! Index entries: ordered reads, queues, splits, and the capture of previous rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_store::{
    Bounds, Durability, Lookup, Reader, ShardBatch, SlotFilter, SlotRules, Transaction, key, row,
};
use breccia_types::kv::Direction;
use breccia_types::table::INDEX_ENTRIES_TABLE_ID;
use breccia_types::{TableId, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rocksdb::perf::{PerfContext, PerfMetric};

use crate::bed::{Bed, OTHER, SHARD, beds, range, raw, stored, text};

/// An entry whose slot is 0 or 1.
fn entry(number: u16) -> Vec<u8> {
    key::row(INDEX_ENTRIES_TABLE_ID, &[number.to_be_bytes(), (number % 2).to_be_bytes()].concat())
}

fn between(lower: u16, upper: u16) -> Bounds {
    Bounds { lower: entry(lower), upper: entry(upper) }
}

fn time(tenths: u16) -> Timestamp {
    Timestamp::from_micros(i64::from(tenths) * 100_000)
}

fn next_20(shard: &dyn Reader, bounds: &Bounds, direction: Direction, now: u16) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    let visited = shard.visit_entries(bounds, direction, time(now), &mut |raw| {
        assert!(shard.get(raw).expect("reads").is_some());
        found.push(raw.to_vec());
        if found.len() < 20 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    visited.expect("reads");
    found
}

/// The number of keys that RocksDB has stepped over in this thread's scans.
pub(crate) fn steps() -> u64 {
    let context = PerfContext::default();
    context.metric(PerfMetric::InternalKeySkippedCount)
        + context.metric(PerfMetric::InternalDeleteSkippedCount)
}

#[test]
fn reading_the_head_of_a_queue_takes_no_more_steps_as_entries_are_deleted_or_expire() {
    for direction in [Direction::Forward, Direction::Reverse] {
        for expires in [false, true] {
            let bed = Bed::rocks();
            let shard = bed.shard(SHARD);
            let job =
                |at: u16| entry(if direction == Direction::Forward { at } else { 4_000 - at });
            let write =
                |edit: &dyn Fn(&mut ShardBatch)| bed.write(SHARD, Durability::Volatile, edit);
            write(&|batch| {
                // The first job is never done, so the dead entries lie between live ones.
                batch.put(job(0), row::encode(b"", None));
                for at in 20..3_000 {
                    batch.put(job(at), row::encode(b"", expires.then(|| time(at / 20))));
                }
            });
            for round in 1..140 {
                let head = (round + 1) * 20;
                if !expires {
                    write(&|batch| (head - 20..head).for_each(|at| batch.delete(job(at))));
                }
                if round == 70 {
                    shard.flush().expect("flushes");
                }
                let snapshot = shard.snapshot();
                write(&|batch| batch.put(job(3_000 + round), row::encode(b"", None)));
                let before = steps();
                let found = next_20(snapshot.as_ref(), &between(0, 5_000), direction, round);
                let taken = steps() - before;
                let expected: Vec<_> = std::iter::once(0).chain(head..head + 19).map(job).collect();
                assert_eq!(found, expected);
                assert!((1..400).contains(&taken), "{taken} in {round}, {direction:?}, {expires}");
            }
        }
    }
}

#[test]
fn snapshots_of_any_age_read_exactly_their_live_entries() {
    for bed in beds() {
        let shard = bed.shard(SHARD);
        let mut random = StdRng::seed_from_u64(1);
        let mut expiries = BTreeMap::<u16, u16>::new();
        let mut snapshots = Vec::new();
        for round in 0..300_u16 {
            let start = random.random_range(0..400_u16);
            let run = start..start + random.random_range(1..120_u16);
            bed.write(SHARD, Durability::Volatile, |batch| {
                if random.random_ratio(1, 10) {
                    batch.delete_range(between(run.start, run.end));
                } else {
                    run.clone().for_each(|at| batch.delete(entry(at)));
                }
                expiries.retain(|at, _| !run.contains(at));
                for _ in 0..random.random_range(0..5_u16) {
                    let at = random.random_range(0..500_u16);
                    let expiry = round + random.random_range(1..30_u16);
                    batch.put(entry(at), row::encode(b"", Some(time(expiry))));
                    expiries.insert(at, expiry);
                }
            });
            snapshots.insert(0, (shard.snapshot(), expiries.clone()));
            snapshots.truncate(8);
            for age in [0, random.random_range(0..snapshots.len()), 0] {
                let (snapshot, expiries) = &snapshots[age];
                let now = round + random.random_range(0..4_u16);
                let lower = random.random_range(0..250_u16);
                let upper = random.random_range(lower..520);
                let live = expiries.range(lower..upper).filter(|(_, expiry)| **expiry > now);
                let mut expected: Vec<_> = live.map(|(at, _)| entry(*at)).collect();
                let mut direction = Direction::Forward;
                if random.random_ratio(1, 2) {
                    direction = Direction::Reverse;
                    expected.reverse();
                }
                expected.truncate(20);
                let found = next_20(snapshot.as_ref(), &between(lower, upper), direction, now);
                assert_eq!(found, expected, "round {round}");
            }
        }
    }
}

#[test]
fn entries_follow_their_slots_through_a_split_and_are_dropped_once_they_expire() {
    let bed = Bed::rocks();
    bed.shard(SHARD);
    bed.write(SHARD, Durability::Volatile, |batch| {
        (0..6).for_each(|at| batch.put(entry(at), row::encode(b"", Some(time(at)))));
    });
    let filter = SlotFilter::new(1..=1, SlotRules::default());
    bed.engine().derive_shard((SHARD, OTHER), filter, ShardBatch::default()).expect("derives");
    let child = bed.shard(OTHER);
    let read = || next_20(child.snapshot().as_ref(), &between(0, 9), Direction::Forward, 0);
    assert_eq!(read(), [1, 3, 5].map(entry));
    child.advance_horizon(time(1));
    child.trim(&|| true).expect("trims");
    assert!(child.is_trimmed());
    assert_eq!(read(), [3, 5].map(entry));
}

#[test]
fn the_rows_of_a_range_are_estimated_in_write_buffers_and_in_files() {
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    bed.write(SHARD, Durability::Volatile, |batch| {
        (0..8_000).for_each(|at| batch.put(entry(at), stored("")));
    });
    for _ in 0..2 {
        let estimate = shard.snapshot().rows_estimate(&between(2_000, 5_000));
        assert!((1_000..6_000).contains(&estimate), "{estimate}");
        assert_eq!(shard.snapshot().rows_estimate(&between(5, 5)), 0);
        shard.flush().expect("flushes");
    }
}

#[test]
fn the_row_cache_never_returns_an_outdated_entry() {
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    assert_eq!(shard.get_cached(&entry(1)), Ok(Lookup::Absent));
    bed.write(SHARD, Durability::Volatile, |batch| batch.put(entry(1), stored("")));
    assert_eq!(shard.get_cached(&entry(1)), Ok(Lookup::Found(stored("").into())));
    bed.write(SHARD, Durability::Volatile, |batch| batch.delete_range(between(0, 9)));
    assert_eq!(shard.get_cached(&entry(1)), Ok(Lookup::Absent));
}

#[test]
fn a_replaced_row_has_its_value_from_before_the_first_write_that_was_not_undone() {
    let bed = Bed::Memory(Arc::default());
    let shard = bed.shard(SHARD);
    for key in ["a", "b", "c", "d"] {
        bed.put(Durability::Volatile, key, "stored");
    }
    let mut transaction = Transaction::new(shard.as_ref());
    transaction.capture_previous(Some(Arc::new(BTreeSet::from([TableId::new(20)]))));
    transaction.put_raw(raw("b"), stored("pending"));
    transaction.delete_raw_range(range("c", "d"));
    assert_eq!(transaction.take_replaced().expect("writes").ranges, [range("c", "d")]);

    let savepoint = transaction.savepoint();
    transaction.delete_raw(raw("d"), 0);
    transaction.delete_raw_range(range("a", "z"));
    transaction.roll_back(savepoint);
    transaction.put_raw(entry(1), stored(""));
    assert_eq!(transaction.take_replaced(), None);

    for key in ["c", "a", "b", "a", "c"] {
        transaction.put_raw(raw(key), stored("new"));
    }
    let rows = transaction.take_replaced().expect("writes").rows;
    let previous: Vec<_> =
        rows.iter().map(|row| transaction.previous(row).expect("reads").map(text)).collect();
    assert_eq!(previous, [Some("stored".to_owned()), Some("pending".to_owned()), None]);
}
