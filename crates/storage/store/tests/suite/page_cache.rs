//! Reads that must not wait use the kernel's page cache, where the file system allows that.

#![cfg(target_os = "linux")]

use std::fs::File;
use std::io::IoSliceMut;
use std::path::Path;

use breccia_store::{Bounds, Durability, Engine, Lookup, ShardBatch, key};
use breccia_types::TableId;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::{Advice, fadvise};
use rustix::io::{ReadWriteFlags, preadv2};

use crate::bed::{SHARD, open};

fn data_file(directory: &Path) -> File {
    let paths = directory.read_dir().expect("lists").map(|entry| entry.expect("an entry").path());
    let files = paths.filter(|path| path.extension().is_some_and(|end| end == "sst"));
    let largest = files.max_by_key(|path| path.metadata().expect("a size").len());
    File::open(largest.expect("a data file")).expect("opens")
}

#[test]
fn a_short_row_is_read_from_the_page_cache_but_a_long_one_is_not() {
    let (directory, mut random) =
        (tempfile::tempdir().expect("a directory"), StdRng::seed_from_u64(1));
    let raw = |number: u32| key::row(TableId::new(100), &number.to_be_bytes());
    let lengths = (0..1_000).map(|number| if number == 500 { 1 << 20 } else { 1_000 });
    let values: Vec<Bytes> =
        lengths.map(|length| (0..length).map(|_| random.random::<u8>()).collect()).collect();
    let engine = open(directory.path());
    let shard = engine.open_shard(SHARD).expect("opens");
    let mut batch = ShardBatch::default();
    (0..).zip(&values).for_each(|(number, value)| batch.put(raw(number), value.to_vec()));
    engine.write(&[(SHARD, batch)], Durability::Volatile).expect("writes");
    shard.flush().expect("flushes");

    let file = data_file(directory.path());
    let is_in_memory = |offset| {
        preadv2(&file, &mut [IoSliceMut::new(&mut [0])], offset, ReadWriteFlags::NOWAIT) == Ok(1)
    };
    let expected = |number: usize, is_available| match is_available {
        true => Ok(Lookup::Found(values[number].clone())),
        false => Ok(Lookup::NotCached),
    };
    assert_eq!(shard.get_cached(&raw(1)), expected(1, is_in_memory(0)));
    assert_eq!(shard.get_cached(&raw(500)), expected(500, false));
    for (number, is_available) in [(100, is_in_memory(0)), (500, false)] {
        let mut cursor = shard.cached_cursor(Bounds::all());
        cursor.seek(&raw(number));
        assert_eq!(
            (cursor.item().is_some(), cursor.status().is_ok()),
            (is_available, is_available)
        );
    }
    assert_eq!(shard.get(&raw(500)), Ok(Some(values[500].clone())));

    // A file system that has no disk keeps its pages, so either result is valid.
    fadvise(&file, 0, None, Advice::DontNeed).expect("advises");
    let evicted = shard.get_cached(&raw(900));
    assert!([true, false].map(|is_available| expected(900, is_available)).contains(&evicted));
    assert_eq!(shard.get(&raw(900)), Ok(Some(values[900].clone())));
    assert_eq!(shard.get_cached(&raw(900)), expected(900, true));
}
