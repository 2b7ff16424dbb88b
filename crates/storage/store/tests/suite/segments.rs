//! What is kept of segments is never anything else than the rows of the snapshot that finds it.

use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_store::{
    Bounds, Durability, Patch, Piece, Reader, ScanRange, Scratch, ShardBatch, TableReader, key, row,
};
use breccia_types::table::RowKind;
use breccia_types::{Retention, TableId, TableView, Timestamp};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::bed::{Bed, SHARD};

const KEYS: u8 = 120;
type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn table(id: u32, kind: RowKind) -> TableView {
    TableView { id: TableId::new(id), kind, renames: 0, retention: Retention::default() }
}

/// Compares a scan by segments with a plain one. How many rows were found kept, and how many were read.
fn check(shard: &dyn Reader, table: TableView, now: i64, range: &ScanRange) -> (u64, u64) {
    check_under(
        &["rows".into()],
        &TableReader::new(shard, table, Timestamp::from_micros(now)),
        range,
    )
}

fn check_under(names: &[Arc<str>], reader: &TableReader<'_>, range: &ScanRange) -> (u64, u64) {
    let mut scan = reader.segments(range).of_rows(8);
    let (mut seen, mut found, mut read) = (Pairs::new(), 0, 0);
    while !scan.is_over() {
        if let Some((segment, kept)) = scan.find::<Pairs>(names) {
            assert!(kept.iter().all(|other| *other == kept[0]));
            seen.extend_from_slice(&kept[0]);
            found += segment.rows;
            continue;
        }
        let mut shown = Pairs::new();
        let patch = scan.patch(names, |row| {
            shown.push((row.key.to_vec(), row.value.to_vec()));
            true
        });
        if let Some(patch) = patch.expect("reads") {
            let pairs = patched(&patch, &shown);
            names.iter().for_each(|name| scan.keep(&patch.segment, name, pairs.clone(), 100));
            found += (pairs.len() - shown.len()) as u64;
            read += shown.len() as u64;
            seen.extend(pairs);
            continue;
        }
        let mut pairs = Pairs::new();
        let segment = scan.read(|row| {
            pairs.push((row.key.to_vec(), row.value.to_vec()));
            ControlFlow::<()>::Continue(())
        });
        let segment = segment.expect("reads").continue_value().expect("whole");
        assert!(segment.rows <= 16);
        seen.extend_from_slice(&pairs);
        read += segment.rows;
        names.iter().for_each(|name| scan.keep(&segment, name, pairs.clone(), 100));
    }
    let rows = reader.rows(range).map(|row| row.expect("reads"));
    assert_eq!(seen, rows.map(|row| (row.key.to_vec(), row.value.to_vec())).collect::<Pairs>());
    (found, read)
}

/// The rows that a patch gives: the same under each name, and as its segment describes them.
fn patched(Patch { segment, kept }: &Patch<Pairs>, shown: &Pairs) -> Pairs {
    let mut all = kept.iter().map(|(kept, pieces)| {
        let rows = pieces.iter().cloned().flat_map(|piece| match piece {
            Piece::Kept(rows) => &kept[rows],
            Piece::Shown(rows) => &shown[rows],
        });
        rows.cloned().collect::<Pairs>()
    });
    let pairs = all.next().expect("a name");
    assert!(all.all(|other| other == pairs));
    let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
    assert_eq!((segment.rows, segment.bytes), (pairs.len() as u64, bytes as u64));
    assert!(segment.rows <= 16 && pairs.iter().all(|(key, _)| *key <= segment.last_key));
    pairs
}

fn any_key(dice: &mut StdRng) -> Vec<u8> {
    let number = dice.random_range(0..KEYS);
    [number / 3, 0, 0][..usize::from(number % 3) + 1].to_vec()
}

fn any_change(batch: &mut ShardBatch, table: TableView, now: i64, dice: &mut StdRng) {
    let (name, at) = (any_key(dice), Timestamp::from_micros(now));
    let is_versioned = table.kind == RowKind::Versioned;
    let raw =
        if is_versioned { key::version(table.id, &name, at) } else { key::row(table.id, &name) };
    let ends =
        dice.random_bool(0.2).then(|| Timestamp::from_micros(now + dice.random_range(1..90)));
    match dice.random_range(0..150) {
        0 => {
            let [lower, upper] =
                [name, any_key(dice)].map(|it| key::position(table.id, table.kind, &it));
            batch.delete_range(Bounds { upper: upper.max(lower.clone()), lower });
        }
        1..30 if is_versioned => batch.put(raw, row::encode_deleted(ends)),
        1..30 => batch.delete(raw),
        _ => batch.put(raw, row::encode(&now.to_be_bytes(), ends)),
    }
}

#[test]
fn old_and_new_snapshots_see_their_own_rows_through_writes_expiries_and_any_bounds() {
    let tables = [table(7, RowKind::Plain), table(8, RowKind::Versioned)];
    for seed in 0..4 {
        let (bed, mut dice) = (Bed::rocks(), StdRng::seed_from_u64(seed));
        let shard = bed.shard(SHARD);
        let (mut old, mut found) = (shard.snapshot(), 0);
        for now in 0..2_000 {
            let table = tables[dice.random_range(0..2)];
            bed.write(SHARD, Durability::Volatile, |batch| {
                any_change(batch, table, now, &mut dice)
            });
            let mut bound = || dice.random_bool(0.2).then(|| Bytes::from(any_key(&mut dice)));
            let range = ScanRange { from: bound(), to: bound(), ..ScanRange::default() };
            match dice.random_range(0..8) {
                0 => old = shard.snapshot(),
                1 | 2 => {
                    found += check(old.as_ref(), table, now - dice.random_range(0..20), &range).0
                }
                3..6 => found += check(shard.snapshot().as_ref(), table, now, &range).0,
                // Names whose values are of different ages.
                choice => {
                    let (snapshot, names) = (shard.snapshot(), ["other".into(), "rows".into()]);
                    let reader =
                        TableReader::new(snapshot.as_ref(), table, Timestamp::from_micros(now));
                    check_under(if choice == 6 { &names[..1] } else { &names }, &reader, &range);
                }
            }
        }
        assert!(found > 5_000, "seed {seed} finds {found} rows");
    }
}

#[test]
fn readers_beside_a_writer_see_their_own_rows() {
    let (bed, table) = (Bed::rocks(), table(7, RowKind::Plain));
    let shard = bed.shard(SHARD);
    std::thread::scope(|scope| {
        let read = || {
            for _ in 0..1_500 {
                check(shard.snapshot().as_ref(), table, 0, &ScanRange::default());
            }
        };
        let (readers, mut dice) =
            ([scope.spawn(read), scope.spawn(read)], StdRng::seed_from_u64(1));
        for now in (0..20_000).take_while(|_| readers.iter().any(|reader| !reader.is_finished())) {
            bed.write(SHARD, Durability::Volatile, |batch| {
                any_change(batch, table, now, &mut dice)
            });
            check(shard.snapshot().as_ref(), table, 0, &ScanRange::default());
        }
    });
}

#[test]
fn only_the_block_of_a_row_that_was_written_is_read_again() {
    let (bed, table) = (Bed::rocks(), table(7, RowKind::Plain));
    let shard = bed.shard(SHARD);
    let put = |of: u32, name: &[u8]| {
        let raw = key::row(TableId::new(of), name);
        bed.write(SHARD, Durability::Volatile, |batch| batch.put(raw, row::encode(b"v", None)));
    };
    let scan = || check(shard.snapshot().as_ref(), table, 0, &ScanRange::default());
    (0..KEYS).for_each(|number| put(7, &[number]));
    assert_eq!([scan(), scan()], [(0, 120), (120, 0)]);
    put(6, &[50]);
    put(8, &[]);
    assert_eq!(scan(), (120, 0), "those are of other tables");
    put(7, &[50, 1]);
    assert_eq!([scan(), scan()], [(118, 3), (121, 0)]);
    [0, 2, 4].into_iter().for_each(|number| put(7, &[number]));
    assert_eq!(scan(), (113, 8), "most blocks of that segment have changed");
    (0..20).for_each(|number| put(7, &[90, number]));
    assert_eq!(scan(), (113, 28), "that segment has grown too long");
}

/// Forty rows, of which the last but one expires at 10; and what has compaction drop that one.
fn expiring(bed: &Bed, table: TableView) -> impl Fn() {
    bed.write(SHARD, Durability::Volatile, |batch| {
        for number in 0..40 {
            let raw = match table.kind {
                RowKind::Versioned => key::version(table.id, &[number], Timestamp::from_micros(0)),
                _ => key::row(table.id, &[number]),
            };
            batch.put(raw, row::encode(b"v", (number == 38).then_some(Timestamp::from_micros(10))));
        }
    });
    let shard = bed.shard(SHARD);
    move || {
        shard.advance_horizon(Timestamp::MAX);
        shard.flush().expect("flushes");
        shard.compact(&Bounds::all());
        assert_eq!(TableReader::new(shard.as_ref(), table, Timestamp::MIN).count(), Ok(39));
    }
}

#[test]
fn a_compaction_takes_no_row_from_a_scan_that_has_begun() {
    for table in [table(7, RowKind::Plain), table(8, RowKind::Versioned)] {
        let bed = Bed::rocks();
        let (shard, compact) = (bed.shard(SHARD), expiring(&bed, table));
        let snapshot = shard.snapshot();
        let reader = TableReader::new(snapshot.as_ref(), table, Timestamp::from_micros(5));
        let (mut scan, mut rows) = (reader.segments(&ScanRange::default()).of_rows(8), 0);
        while !scan.is_over() {
            compact();
            let read = scan.read(|_| ControlFlow::<()>::Continue(())).expect("reads");
            rows += read.continue_value().expect("whole").rows;
        }
        assert_eq!(rows, 40);
    }
}

#[test]
fn what_was_kept_before_and_after_a_compaction_is_not_mixed_by_a_clock_that_lags() {
    let (bed, table) = (Bed::rocks(), table(7, RowKind::Plain));
    let (shard, compact) = (bed.shard(SHARD), expiring(&bed, table));
    let scan = |names: &[Arc<str>]| {
        let snapshot = shard.snapshot();
        let reader = TableReader::new(snapshot.as_ref(), table, Timestamp::from_micros(5));
        check_under(names, &reader, &ScanRange::default())
    };
    scan(&["a".into()]);
    compact();
    scan(&["b".into()]);
    assert_eq!(scan(&["a".into(), "b".into()]), (38, 1));
}

#[test]
fn purges_remove_the_files_of_deleted_and_expired_rows_and_no_others() {
    let bed = Bed::rocks();
    let root = tempfile::tempdir().expect("a directory");
    let scratch = Scratch::open(root.path(), 1 << 30);
    bed.engine().cache_segments_in(&scratch);
    let shard = bed.shard(SHARD);
    let expires_at = Timestamp::from_micros(10);
    let raw = |id| key::row(TableId::new(id), b"k");
    bed.write(SHARD, Durability::Volatile, |batch| {
        for (id, expiry) in [(20, None), (21, Some(expires_at)), (22, None)] {
            batch.put(raw(id), row::encode(b"v", expiry));
        }
    });
    // The first scan creates the segments. Their values are too large for memory.
    for id in [20, 21, 22].repeat(2) {
        let snapshot = shard.snapshot();
        let reader =
            TableReader::new(&*snapshot, table(id, RowKind::Plain), Timestamp::from_micros(0));
        let mut scan = reader.segments(&ScanRange::default());
        let segment = scan.read(|_| ControlFlow::<()>::Continue(())).expect("reads");
        scan.keep_storable(&segment.continue_value().expect("whole"), &"c".into(), (), 1 << 30);
    }
    let files_after_purge = |expired_by| {
        bed.engine().purge_segment_cache(expired_by);
        scratch.used_bytes() / 4_096
    };
    assert_eq!(files_after_purge(Timestamp::MIN), 3);
    bed.write(SHARD, Durability::Volatile, |batch| batch.delete(raw(20)));
    assert_eq!(files_after_purge(Timestamp::MIN), 3);
    assert_eq!(files_after_purge(Timestamp::MIN), 2);
    assert_eq!(files_after_purge(expires_at), 1);
}
