//! Shards that are derived from a parent, on both engines.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use breccia_ring::slot_of;
use breccia_store::{
    Bounds, Durability, Lookup, ShardBatch, SlotFilter, SlotRules, Transaction, key, row,
};
use breccia_types::{Partition, ShardId, Table, TableId, TableOptions, Timestamp};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::bed::{Bed, OTHER, SHARD, beds, contents, range, raw, stored};

const LOWER: RangeInclusive<u16> = 0..=4_999;
const UPPER: RangeInclusive<u16> = 5_000..=16_383;
const THIRD: ShardId = ShardId::new(5);

fn tables() -> [Table; 3] {
    let table = |id, kind: &str, partition| {
        Table::new(
            TableId::new(id),
            kind.to_owned(),
            TableOptions { kind: kind.parse().expect("a kind"), partition, ..Default::default() },
        )
    };
    [
        table(20, "plain", Partition::HashTag),
        table(21, "versioned", Partition::Before(0)),
        table(22, "monoid:sum:i64", Partition::WholeKey),
    ]
}

fn filter(slots: RangeInclusive<u16>) -> SlotFilter {
    SlotFilter::new(slots, SlotRules::of(&tables()))
}

/// Writes every kind of row for the keys in a range of slots, partly to files, and a few records
/// that belong to no slot.
fn fill(bed: &Bed, shard: ShardId, slots: &RangeInclusive<u16>) {
    let ([plain, versioned, sums], rows) = (tables(), bed.shard(shard));
    let sum: breccia_monoid::Monoid = "sum:i64".parse().expect("a monoid");
    for round in 0..3 {
        let mut transaction = Transaction::new(rows.as_ref());
        transaction.begin(Timestamp::from_micros(round));
        for name in (0..300).map(|number| format!("k{number}")) {
            let slot = slot_of(Partition::WholeKey, name.as_bytes()).get();
            if !slots.contains(&slot) {
                continue;
            }
            let (tagged, nested) = (format!("{round}{{{name}}}"), format!("{name}\0\0{round}"));
            transaction.put_raw(key::row(plain.id, tagged.as_bytes()), stored("plain"));
            let instant = Timestamp::from_micros(round);
            transaction
                .put_raw(key::version(versioned.id, nested.as_bytes(), instant), stored("v"));
            let operand = sum.parse_operand(b"7").expect("an operand");
            transaction.merge(sums.to_ref(), name.as_bytes(), &operand, None).expect("merges");
            let member = [&[0, 0, 0, 3, 0][..], &slot.to_be_bytes(), name.as_bytes()].concat();
            transaction.put_raw(member, stored("member"));
            let expiry = [&[0, 0, 0, 4, 0][..], &[0; 8], tagged.as_bytes()].concat();
            transaction.put_raw(expiry, stored(""));
        }
        transaction.put_own(b"own", vec![1]);
        transaction.put_raw(key::row(TableId::new(99), b"of an unknown table"), stored(""));
        bed.engine()
            .write(&[(shard, transaction.into_batch())], Durability::Volatile)
            .expect("writes");
        if round < 2 {
            rows.flush().expect("flushes");
        }
    }
}

/// The contents of a shard that has only ever had the keys in a range of slots.
fn expected(bed: &Bed, slots: &RangeInclusive<u16>) -> Vec<(Vec<u8>, Bytes)> {
    let other = bed.another();
    fill(&other, SHARD, slots);
    contents(other.shard(SHARD).as_ref())
}

fn derive(bed: &Bed, shards: (ShardId, ShardId), slots: RangeInclusive<u16>) {
    bed.engine().derive_shard(shards, filter(slots), ShardBatch::default()).expect("derives");
}

#[test]
fn a_child_has_the_rows_of_its_slots_before_and_after_trimming_and_crashes() {
    for bed in beds() {
        fill(&bed, SHARD, &(0..=16_383));
        let whole = contents(bed.shard(SHARD).as_ref());
        let children = [(OTHER, LOWER), (THIRD, UPPER)];
        children.iter().for_each(|(child, slots)| derive(&bed, (SHARD, *child), slots.clone()));
        let check = |bed: &Bed| {
            for (child, slots) in &children {
                let (child, expected) = (bed.shard(*child), expected(bed, slots));
                assert_eq!(contents(child.as_ref()), expected);
                assert_eq!(contents(child.snapshot().as_ref()), expected);
                for (raw, _) in whole.iter().filter(|row| !expected.contains(row)) {
                    assert_eq!(child.get(raw), Ok(None));
                    assert_eq!(child.get_cached(raw), Ok(Lookup::Absent));
                }
            }
        };
        check(&bed);
        let bed = bed.crash();
        assert_eq!(contents(bed.shard(SHARD).as_ref()), whole);
        bed.engine().remove_shard(SHARD).expect("removes");
        check(&bed);
        let (child, is_on_disk) = (bed.shard(OTHER), matches!(bed, Bed::Rocks { .. }));
        child.trim(&|| false).expect("gives up");
        assert_eq!(child.is_trimmed(), !is_on_disk);
        drop(child);
        children.iter().for_each(|(child, _)| bed.shard(*child).trim(&|| true).expect("trims"));
        check(&bed);
        let bed = bed.crash();
        assert!(children.iter().all(|(child, _)| bed.shard(*child).is_trimmed()));
        check(&bed);
    }
}

#[test]
fn an_untrimmed_child_can_be_exported_and_split_again_even_after_a_range_deletion() {
    for bed in beds() {
        fill(&bed, SHARD, &(0..=16_383));
        let parent = bed.shard(SHARD);
        let gone = |key: &[u8]| key::row(TableId::new(20), key);
        let gone = Bounds { lower: gone(b"0"), upper: gone(b"2") };
        let mut expected = expected(&bed, &(5_000..=9_999));
        expected.retain(|(raw, _)| *raw < gone.lower || *raw >= gone.upper);
        // A snapshot makes the compaction keep the range deletion below level 0.
        let snapshot = parent.snapshot();
        bed.write(SHARD, Durability::Volatile, |batch| batch.delete_range(gone));
        parent.flush().expect("flushes");
        parent.compact(&Bounds::all());
        drop(snapshot);
        derive(&bed, (SHARD, OTHER), UPPER);
        derive(&bed, (OTHER, THIRD), 5_000..=9_999);

        let (export, other) = (bed.export(THIRD), bed.another());
        let imported = other.engine().import_shard(THIRD, &export.path).expect("imports");
        assert_eq!(contents(imported.as_ref()), expected);
        imported.trim(&|| true).expect("trims");
        assert!(imported.is_trimmed());
        assert_eq!(contents(imported.as_ref()), expected);
    }
}

#[test]
fn a_child_gets_its_records_once_and_an_empty_parent_has_children_too() {
    for bed in beds() {
        bed.shard(SHARD);
        for value in [1, 2] {
            let mut records = ShardBatch::default();
            records.put(key::own(b"own"), vec![value]);
            bed.engine().derive_shard((SHARD, OTHER), filter(LOWER), records).expect("derives");
        }
        let bed = bed.crash();
        assert_eq!(contents(bed.shard(OTHER).as_ref()), [(key::own(b"own"), vec![1].into())]);
    }
}

#[test]
fn a_prepared_child_gets_the_writes_that_its_parent_has_made_since() {
    for (bed, is_ended) in
        [false, true].into_iter().flat_map(|it| beds().into_iter().map(move |bed| (bed, it)))
    {
        let reference = bed.another();
        let change = |bed: &Bed, slots: &RangeInclusive<u16>| {
            let (mut batch, row) =
                (ShardBatch::default(), |key: &[u8]| key::row(TableId::new(20), key));
            batch.delete_range(Bounds { lower: row(b"0"), upper: row(b"2") });
            bed.engine().write(&[(SHARD, batch)], Durability::Volatile).expect("writes");
            fill(bed, SHARD, &(*slots.start()..=1_000));
            let mut batch = ShardBatch::default();
            batch.delete(key::own(b"own"));
            bed.engine().write(&[(SHARD, batch)], Durability::Volatile).expect("writes");
        };
        fill(&bed, SHARD, &(0..=16_383));
        bed.engine().prepare_split(SHARD, [OTHER, THIRD]).expect("prepares");
        change(&bed, &(0..=16_383));
        if is_ended {
            bed.engine().end_split(SHARD);
        }
        derive(&bed, (SHARD, OTHER), LOWER);
        fill(&reference, SHARD, &LOWER);
        change(&reference, &LOWER);
        let bed = bed.crash();
        assert!(!bed.engine().shards().contains(&THIRD), "it was only prepared");
        assert_eq!(contents(bed.shard(OTHER).as_ref()), contents(reference.shard(SHARD).as_ref()));
    }
}

#[test]
fn a_child_is_linked_again_if_its_parent_has_changed_too_much_since_the_preparation() {
    let (bed, value) = (Bed::rocks(), "v".repeat(1 << 20));
    bed.shard(SHARD);
    bed.put(Durability::Volatile, "before", "1");
    bed.engine().prepare_split(SHARD, [OTHER, THIRD]).expect("prepares");
    (0..40).for_each(|row| bed.put(Durability::Volatile, &row.to_string(), &value));
    bed.put(Durability::Volatile, "after", "2");
    derive(&bed, (SHARD, OTHER), 0..=16_383);
    let bed = bed.crash();
    assert_eq!(contents(bed.shard(OTHER).as_ref()).len(), 42);
    assert_eq!(bed.get(OTHER, "after").as_deref(), Some("2"));
}

/// The number of files is that of a shard of 32 GiB. Their size does not matter, because a split
/// only links and opens them.
#[test]
#[ignore = "measures time: `make prove-splits` runs it"]
fn prepared_children_of_500_files_beside_120_shards_with_full_buffers_are_derived_quickly() {
    let (bed, value) = (Bed::rocks(), stored(&"v".repeat(1_000)));
    let fill_buffer = |shard: ShardId, name: &str, rows: usize| {
        bed.shard(shard);
        bed.write(shard, Durability::Volatile, |batch| {
            (0..rows).for_each(|row| batch.put(raw(&format!("{name}:{row}")), value.clone()));
        });
    };
    for file in 0..500 {
        fill_buffer(SHARD, &format!("{file:03}"), 100);
        // In level 0, the small files would be merged.
        bed.shard(SHARD).compact(&range(&format!("{file:03}:"), &format!("{file:03};")));
    }
    let fill_buffers = |name| {
        (100..220).for_each(|other| fill_buffer(ShardId::new(other), name, 100));
        fill_buffer(SHARD, name, 2_000);
    };
    let time_children = |children: [ShardId; 2]| {
        let began = Instant::now();
        derive(&bed, (SHARD, children[0]), LOWER);
        derive(&bed, (SHARD, children[1]), UPPER);
        began.elapsed()
    };
    fill_buffers("first");
    let files = bed.export(SHARD).files().len();
    assert!(files >= 500, "compactions have left {files} files");
    fill_buffers("second");
    let unprepared = time_children([ShardId::new(10), ShardId::new(11)]);
    bed.engine().prepare_split(SHARD, [OTHER, THIRD]).expect("prepares");
    fill_buffers("third");
    let prepared = time_children([OTHER, THIRD]);
    eprintln!("two children of {files} files: {unprepared:.0?}, and {prepared:.0?} if prepared");
    assert!(prepared < Duration::from_millis(200), "{prepared:?}");
}

#[test]
fn a_sample_does_not_attribute_deleted_rows_to_a_live_neighbor() {
    const LIVE_KEYS: [&str; 4] = ["a", "b", "y", "z"];
    let bed = Bed::rocks();
    let shard = bed.shard(SHARD);
    let deleted_keys = || (0..20).map(|number| raw(&format!("m{number}")));
    let mut random = StdRng::seed_from_u64(1);
    let incompressible: Vec<u8> = (0..100_000).map(|_| random.random()).collect();
    for name in LIVE_KEYS {
        bed.put(Durability::Volatile, name, "small");
    }
    bed.write(SHARD, Durability::Volatile, |batch| {
        deleted_keys().for_each(|key| batch.put(key, row::encode(&incompressible, None)));
    });
    shard.flush().expect("flushes");
    // Without the snapshot, a compaction could remove the deleted rows before the sample.
    let _snapshot = shard.snapshot();
    bed.write(SHARD, Durability::Volatile, |batch| {
        deleted_keys().for_each(|key| batch.delete(key));
    });
    shard.flush().expect("flushes");
    assert!(shard.disk_bytes(&Bounds::all()).expect("a size") > 1 << 20);

    let sample = shard.sample_keys().expect("samples");
    let keys: Vec<_> = sample.iter().map(|(key, _)| key.clone()).collect();
    assert_eq!(keys, LIVE_KEYS.map(raw));
    assert!(sample.iter().all(|(_, bytes)| *bytes < 100), "{sample:?}");
}
