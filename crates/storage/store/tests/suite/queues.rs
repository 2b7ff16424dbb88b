//! Scans of tables in which many rows have been deleted or have expired.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use breccia_store::{
    Bounds, Durability, LazySnapshot, Reader, RowRef, ScanRange, ShardBatch, SlotFilter, SlotRules,
    TableReader, key, row,
};
use breccia_types::kv::Direction::{self, Forward, Reverse};
use breccia_types::table::RowKind;
use breccia_types::{Retention, TableId, TableView, Timestamp};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::bed::{Bed, OTHER, SHARD, beds};
use crate::entries::steps;

const TABLE: TableView = TableView {
    id: TableId::new(20),
    kind: RowKind::Plain,
    renames: 0,
    retention: Retention { keep_versions: None, keep_for: None },
};

/// The key of a job in one of several queues.
fn job(queue: u8, number: u16) -> Bytes {
    [&[queue][..], &number.to_be_bytes()].concat().into()
}

fn raw(queue: u8, number: u16) -> Vec<u8> {
    key::row(TABLE.id, &job(queue, number))
}

fn time(tenths: u16) -> Timestamp {
    Timestamp::from_micros(i64::from(tenths) * 100_000)
}

fn put(bed: &Bed, numbers: Range<u16>, expiry: Option<u16>) {
    bed.write(SHARD, Durability::Volatile, |batch| {
        numbers.for_each(|at| batch.put(raw(0, at), row::encode(b"", expiry.map(time))));
    });
}

fn delete(bed: &Bed, numbers: Range<u16>) {
    bed.write(SHARD, Durability::Volatile, |batch| numbers.for_each(|at| batch.delete(raw(0, at))));
}

fn first(state: &dyn Reader, range: &ScanRange, now: u16, count: usize) -> Vec<Bytes> {
    let rows = TableReader::new(state, TABLE, time(now)).rows(range);
    rows.take(count).map(|row| row.expect("reads").key).collect()
}

fn all(state: &dyn Reader) -> Vec<Bytes> {
    first(state, &ScanRange::default(), 0, usize::MAX)
}

/// Reads a range in ascending order by segments, as an analytical query does.
fn by_segments(state: &dyn Reader, range: &ScanRange, now: u16) -> Vec<Bytes> {
    let mut scan = TableReader::new(state, TABLE, time(now)).segments(range).of_rows(3);
    let mut found = Vec::new();
    while !scan.is_over() {
        let on_row = |row: RowRef<'_>| {
            found.push(Bytes::copy_from_slice(row.key));
            ControlFlow::<()>::Continue(())
        };
        assert!(scan.read(on_row).expect("reads").is_continue());
    }
    found
}

/// Returns the result of a read, and asserts that it has stepped over few keys.
fn cheaply<T>(read: impl FnOnce() -> T) -> T {
    let before = steps();
    let result = read();
    let taken = steps() - before;
    assert!((1..300).contains(&taken), "{taken} steps");
    result
}

fn pass_rows_through_queues(direction: Direction, expires: bool) {
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    let number = |at: u16| if direction == Forward { at } else { 4_000 - at };
    for round in 0..150_u16 {
        bed.write(SHARD, Durability::Volatile, |batch| {
            for (queue, at) in (0..2).flat_map(|queue| (0..20).map(move |at| (queue, at))) {
                let stored = row::encode(b"", expires.then(|| time(round + 2)));
                batch.put(raw(queue, number(round * 20 + at)), stored);
                if !expires && round >= 2 {
                    batch.delete(raw(queue, number((round - 2) * 20 + at)));
                }
            }
        });
        if round == 70 {
            shard.flush().expect("flushes");
        }
        let head = number(round.saturating_sub(1) * 20);
        for queue in 0..2 {
            let range = ScanRange { prefix: vec![queue].into(), direction, ..ScanRange::default() };
            let lazy = LazySnapshot::new(shard.as_ref());
            assert_eq!(cheaply(|| first(&lazy, &range, round, 1)), [job(queue, head)]);
            let found = cheaply(|| by_segments(shard.snapshot().as_ref(), &range, round));
            assert_eq!(found.len(), if round == 0 { 20 } else { 40 });
        }
    }
}

#[test]
fn reading_a_queue_in_key_order_takes_no_more_steps_as_its_rows_are_deleted_or_expire() {
    for direction in [Forward, Reverse] {
        for expires in [false, true] {
            pass_rows_through_queues(direction, expires);
        }
    }
}

#[test]
fn a_row_below_the_head_is_found_by_later_snapshots_only() {
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    put(&bed, 0..2_001, None);
    let full = shard.snapshot();
    delete(&bed, 0..2_000);
    let drained = shard.snapshot();
    assert_eq!(all(drained.as_ref()), [job(0, 2_000)]);
    put(&bed, 7..8, None);
    assert_eq!(cheaply(|| all(shard.snapshot().as_ref())), [job(0, 7), job(0, 2_000)]);
    assert_eq!(cheaply(|| all(drained.as_ref())), [job(0, 2_000)]);
    assert_eq!(all(full.as_ref()).len(), 2_001);
}

#[test]
fn a_long_scan_keeps_the_rows_beyond_a_gap_that_expire_while_it_runs() {
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    put(&bed, 0..6_000, Some(5));
    delete(&bed, 5_000..5_500);
    let around = ScanRange { from: Some(job(0, 4_999)), ..ScanRange::default() };
    assert_eq!(first(shard.snapshot().as_ref(), &around, 0, 2), [job(0, 4_999), job(0, 5_500)]);

    let snapshot = shard.snapshot();
    let rows = TableReader::new(snapshot.as_ref(), TABLE, time(0)).rows(&ScanRange::default());
    shard.advance_horizon(time(9));
    shard.flush().expect("flushes");
    shard.compact(&Bounds::all());
    assert_eq!(rows.flatten().count(), 5_500);
}

#[test]
fn neither_an_installed_snapshot_nor_the_child_of_a_split_inherits_gaps() {
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    put(&bed, 0..500, None);
    let export = bed.export(SHARD);
    delete(&bed, 0..499);
    assert_eq!(all(shard.snapshot().as_ref()), [job(0, 499)]);

    let mut records = ShardBatch::default();
    records.put(raw(0, 3), row::encode(b"", None));
    let filter = SlotFilter::new(0..=16_383, SlotRules::default());
    bed.engine().derive_shard((SHARD, OTHER), filter, records).expect("derives");
    let child = bed.shard(OTHER);
    assert_eq!(all(child.snapshot().as_ref()), [job(0, 3), job(0, 499)]);
    assert_eq!(cheaply(|| all(child.snapshot().as_ref())), [job(0, 3), job(0, 499)]);
    assert_eq!(all(bed.import(&export).snapshot().as_ref()).len(), 500);
}

#[test]
fn scans_of_snapshots_of_any_age_read_exactly_their_live_rows() {
    for bed in beds() {
        let shard = bed.shard(SHARD);
        let mut random = StdRng::seed_from_u64(2);
        let mut expiries = BTreeMap::<u16, u16>::new();
        let mut snapshots = Vec::new();
        for round in 0..300_u16 {
            let start = random.random_range(0..400_u16);
            let run = start..start + random.random_range(1..120_u16);
            expiries.retain(|at, _| !run.contains(at));
            delete(&bed, run);
            for _ in 0..random.random_range(0..5_u16) {
                let at = random.random_range(0..500_u16);
                let expiry = round + random.random_range(1..30_u16);
                put(&bed, at..at + 1, Some(expiry));
                expiries.insert(at, expiry);
            }
            snapshots.insert(0, (shard.snapshot(), expiries.clone()));
            snapshots.truncate(8);
            for age in [0, random.random_range(0..snapshots.len()), 0] {
                let (snapshot, expiries) = &snapshots[age];
                let now = round + random.random_range(0..4_u16);
                let lower = random.random_range(0..250_u16);
                let upper = random.random_range(lower..520);
                let live = expiries.range(lower..upper).filter(|(_, expiry)| **expiry > now);
                let mut expected: Vec<_> = live.map(|(at, _)| job(0, *at)).collect();
                let [from, to] = [lower, upper].map(|at| Some(job(0, at)));
                let mut range = ScanRange { from, to, ..ScanRange::default() };
                assert_eq!(by_segments(snapshot.as_ref(), &range, now), expected, "round {round}");
                if random.random_ratio(1, 2) {
                    range.direction = Reverse;
                    expected.reverse();
                }
                assert_eq!(first(snapshot.as_ref(), &range, now, 999), expected, "round {round}");
            }
        }
    }
}
