#![allow(clippy::panic, reason = "tests fail by panicking")]

use super::*;

fn rows() -> ShardRowCache {
    ShardRowCache::new(&Arc::new(RowCache::new(1 << 20)))
}

fn batch(value: &[u8]) -> ShardBatch {
    let mut batch = ShardBatch::default();
    batch.put(b"k".to_vec(), value.to_vec());
    batch
}

fn write(rows: &ShardRowCache, value: &[u8]) {
    rows.begin(&batch(value)).end(&Ok(()));
}

fn place<'a>(rows: &'a ShardRowCache, key: &[u8]) -> Placeholder<'a> {
    match rows.find(key) {
        RowLookup::Placeholder(place) => place,
        RowLookup::Value(value) => panic!("{value:?} is there"),
        RowLookup::Absent | RowLookup::Nothing => panic!("no place"),
    }
}

fn value(rows: &ShardRowCache, key: &[u8]) -> Option<Bytes> {
    match rows.find(key) {
        RowLookup::Value(value) => Some(value),
        _ => None,
    }
}

#[test]
fn a_row_is_found_where_it_was_put_and_in_no_other_shard() {
    let cache = Arc::new(RowCache::new(1 << 20));
    let (rows, others) = (ShardRowCache::new(&cache), ShardRowCache::new(&cache));
    place(&rows, b"k").fill(b"k", Some(b"v"));
    assert_eq!(value(&rows, b"k").as_deref(), Some(&b"v"[..]));
    assert_eq!(value(&rows, b"kv"), None);
    assert_eq!(value(&others, b"k"), None);
}

#[test]
fn what_was_read_before_a_write_is_not_kept_after_it() {
    let rows = rows();
    let before = place(&rows, b"k");
    write(&rows, b"new");
    before.fill(b"k", Some(b"old"));
    assert_eq!(value(&rows, b"k"), None);
}

#[test]
fn a_row_is_absent_until_it_is_written_in_any_way() {
    for pending in
        [Pending::Put(Vec::new()), Pending::Put(vec![0; 1 << 20]), Pending::Merge(vec![vec![1]])]
    {
        let (rows, mut batch) = (rows(), ShardBatch::default());
        place(&rows, b"k").fill(b"k", None);
        assert!(matches!(rows.find(b"k"), RowLookup::Absent));
        let late = place(&rows, b"l");
        batch.set(b"k".to_vec(), pending.clone());
        batch.set(b"l".to_vec(), pending);
        rows.begin(&batch).end(&Ok(()));
        late.fill(b"l", None);
        assert!(![b"k", b"l"].iter().any(|key| matches!(rows.find(*key), RowLookup::Absent)));
    }
}

#[test]
fn nobody_finds_a_row_while_its_shard_is_written_to() {
    let rows = rows();
    place(&rows, b"k").fill(b"k", Some(b"old"));
    let batch = batch(b"new");
    let write = rows.begin(&batch);
    assert!(matches!(rows.find(b"k"), RowLookup::Nothing));
    write.end(&Ok(()));
    assert_eq!(value(&rows, b"k").as_deref(), Some(&b"new"[..]));
}

#[test]
fn a_write_that_failed_leaves_nothing_behind() {
    let rows = rows();
    place(&rows, b"k").fill(b"k", Some(b"old"));
    rows.begin(&batch(b"new")).end(&Err(StoreError::DiskFull { detail: String::new() }));
    assert_eq!(value(&rows, b"k"), None);
}

#[test]
fn of_two_writes_at_once_neither_value_is_kept() {
    let (one, two) = (batch(b"1"), batch(b"2"));
    for first_ends_first in [true, false] {
        let rows = rows();
        place(&rows, b"k").fill(b"k", Some(b"old"));
        let (first, second) = (rows.begin(&one), rows.begin(&two));
        if first_ends_first {
            first.end(&Ok(()));
            second.end(&Ok(()));
        } else {
            second.end(&Ok(()));
            first.end(&Ok(()));
        }
        assert_eq!(value(&rows, b"k"), None);
    }
}

#[test]
fn a_deleted_range_takes_every_row_and_every_place() {
    let rows = rows();
    place(&rows, b"k").fill(b"k", Some(b"old"));
    let before = place(&rows, b"l");
    let mut batch = ShardBatch::default();
    batch.delete_range(crate::Bounds::all());
    rows.begin(&batch).end(&Ok(()));
    before.fill(b"l", Some(b"old"));
    assert_eq!(value(&rows, b"k"), None);
    assert_eq!(value(&rows, b"l"), None);
}

#[test]
fn the_rows_stay_within_their_bound() {
    let rows = rows();
    for key in 0_u32..20_000 {
        let key = key.to_le_bytes();
        place(&rows, &key).fill(&key, Some(&[0; 100]));
    }
    assert!(rows.cache.bytes() <= 1 << 20);
    assert!(rows.cache.bytes() > 1 << 19);
}

#[test]
fn a_write_skips_only_the_tables_without_cached_rows() {
    let rows = rows();
    let [unread, read] = [16_u32, 17].map(u32::to_be_bytes);
    place(&rows, &read).fill(&read, Some(b"old"));
    let mut batch = ShardBatch::default();
    batch.put(unread.to_vec(), b"other".to_vec());
    batch.put(read.to_vec(), b"new".to_vec());
    assert_eq!(cacheable(&batch, rows.tables.load(Ordering::SeqCst)).count(), 1);
    rows.begin(&batch).end(&Ok(()));
    assert_eq!(value(&rows, &read).as_deref(), Some(&b"new"[..]));
}
