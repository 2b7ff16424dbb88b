//! Damaged files are found before they are copied, and by a verification of the shard.

use std::fs::{self, File};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_store::{Bounds, Durability, Engine, RocksEngine, ShardBatch, ShardEngine, StoreError};
use tempfile::TempDir;

use crate::bed::{SHARD, open, options, raw, stored};

/// A shard with one file, which is large enough for its filter to have several partitions.
struct Fixture {
    shard: Arc<dyn ShardEngine>,
    engine: RocksEngine,
    file: PathBuf,
    directory: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let engine = open(&directory.path().join("db"));
        let shard = engine.open_shard(SHARD).expect("opens");
        write_file(&engine, 8_000);
        let file = largest_table_file(&directory.path().join("db"));
        Self { shard, engine, file, directory }
    }

    fn verify(&self) -> Result<ControlFlow<()>, StoreError> {
        self.shard.verify_files(&mut |_| ControlFlow::Continue(()))
    }
}

fn write_file(engine: &RocksEngine, rows: u32) {
    let mut batch = ShardBatch::default();
    (0..rows).for_each(|row| batch.put(raw(&row.to_string()), stored("value")));
    engine.write(&[(SHARD, batch)], Durability::Volatile).expect("writes");
    engine.open_shard(SHARD).expect("opens").flush().expect("flushes");
}

fn largest_table_file(directory: &Path) -> PathBuf {
    let paths = fs::read_dir(directory).expect("lists").map(|it| it.expect("an entry").path());
    let tables = paths.filter(|path| path.extension().is_some_and(|it| it == "sst"));
    tables.max_by_key(|path| path.metadata().expect("exists").len()).expect("a table file")
}

/// Inverts a byte as a faulty disk would, without changing the modification time.
fn invert_byte(path: &Path, offset: u64) {
    let file = File::options().read(true).write(true).open(path).expect("opens");
    let (modified, mut byte) = (file.metadata().and_then(|it| it.modified()), [0]);
    file.read_exact_at(&mut byte, offset).expect("reads");
    file.write_all_at(&byte.map(|it| !it), offset).expect("writes");
    file.set_modified(modified.expect("a time")).expect("sets the time");
}

fn is_corrupt<T>(result: &Result<T, StoreError>) -> bool {
    matches!(result, Err(StoreError::Corrupt { shard, .. }) if *shard == SHARD)
}

#[test]
fn an_inverted_byte_is_found_in_every_part_of_a_file() {
    let fixture = Fixture::new();
    let bytes = fixture.file.metadata().expect("exists").len();
    // The small blocks and the footer are at the end.
    for offset in (0..bytes).step_by(997).chain((bytes - 2_000..bytes).step_by(11)) {
        invert_byte(&fixture.file, offset);
        let result = fixture.verify();
        assert!(is_corrupt(&result), "byte {offset} of {bytes}: {result:?}");
        invert_byte(&fixture.file, offset);
    }
    assert_eq!(fixture.verify(), Ok(ControlFlow::Continue(())));
}

#[test]
fn a_truncated_or_missing_file_is_damage() {
    let fixture = Fixture::new();
    for bytes in [5_000, 0] {
        let file = File::options().write(true).open(&fixture.file).expect("opens");
        file.set_len(bytes).expect("truncates");
        assert!(is_corrupt(&fixture.verify()), "{bytes} bytes");
    }
    fs::remove_file(&fixture.file).expect("removes");
    assert!(is_corrupt(&fixture.verify()));
}

#[test]
fn a_file_that_is_compacted_away_during_a_verification_is_not_damage() {
    let fixture = Fixture::new();
    write_file(&fixture.engine, 100);
    let mut files = 0;
    let result = fixture.shard.verify_files(&mut |_| {
        fixture.shard.compact(&Bounds::all());
        files += 1;
        ControlFlow::Continue(())
    });
    assert_eq!((result, files), (Ok(ControlFlow::Continue(())), 2));
}

#[test]
fn a_damaged_file_is_not_exported() {
    let fixture = Fixture::new();
    let into = fixture.directory.path().join("export");
    let for_backup = || fixture.shard.export_checked(&into, &mut || {}, &|| Ok(()), &|| {});
    invert_byte(&fixture.file, 100);
    assert!(is_corrupt(&for_backup()) && is_corrupt(&for_backup()) && !into.exists());

    invert_byte(&fixture.file, 100);
    for_backup().expect("exports");
    fs::remove_dir_all(&into).expect("removes");
    invert_byte(&fixture.file, 100);
    assert!(is_corrupt(&fixture.shard.export(&into, &mut || {})), "a snapshot reads every file");
}

/// Versions up to 0.2.0 computed the checksums of an export from files that were already damaged.
#[test]
fn damage_is_found_in_an_export_whose_manifest_matches_it() {
    let fixture = Fixture::new();
    let into = fixture.directory.path().join("export");
    fixture.shard.export(&into, &mut || {}).expect("exports");
    let (file, path) = (largest_table_file(&into), into.join("export.manifest"));
    let checksum = || crc32c::crc32c(&fs::read(&file).expect("reads")).to_be_bytes();
    let (mut manifest, intact) = (fs::read(&path).expect("reads"), checksum());
    let at = manifest.windows(4).position(|it| it == intact).expect("the file's checksum");
    invert_byte(&file, 100);
    manifest.splice(at..at + 4, checksum());
    manifest.truncate(manifest.len() - 4);
    manifest.extend(crc32c::crc32c(&manifest).to_be_bytes());
    fs::write(&path, manifest).expect("writes");
    let result = fixture.engine.check_export(SHARD, &into);
    let is_rejected = |name: &str| file.ends_with(name);
    assert!(matches!(&result, Err(StoreError::BadExport { file, .. }) if is_rejected(file)));
}

/// The thread that records damage can keep a database open for a moment after its engine is dropped.
fn open_once_closed(path: &Path) -> RocksEngine {
    let mut opened = None;
    wait_until("the database is closed", || {
        let result = RocksEngine::open(path, &options(), Arc::default());
        !matches!(opened.insert(result), Err(StoreError::InUse { .. }))
    });
    opened.expect("was tried").expect("opens")
}

fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_so() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn an_automatic_compaction_that_finds_damage_neither_stops_nor_stalls_writes() {
    let fixture = Fixture::new();
    invert_byte(&fixture.file, 100);
    (0..4).for_each(|_| write_file(&fixture.engine, 100));
    let marker = fixture.file.with_file_name(format!("DAMAGED.s{}.g1", SHARD.get()));
    wait_until("a compaction has failed", || marker.exists() && fixture.engine.is_interrupted());
    assert!(fixture.shard.damage().is_some_and(|it| it.contains("checksum mismatch")));
    // RocksDB would stop all writes at fewer uncompacted files than these.
    for _ in 0..100 {
        write_file(&fixture.engine, 100);
        assert_eq!(fixture.engine.write_stall(), breccia_store::WriteStall::default());
    }
    fixture.engine.recover().expect("is writable");
    // RocksDB would retry after a second.
    std::thread::sleep(Duration::from_millis(1_500));
    assert!(!fixture.engine.is_interrupted(), "the compaction was retried");

    invert_byte(&fixture.file, 100);
    assert_eq!(fixture.verify(), Ok(ControlFlow::Continue(())));
    assert!(fixture.shard.damage().is_none() && !marker.exists());
    wait_until("compactions resume", || !fixture.file.exists());
}

#[test]
fn damage_that_a_manual_compaction_finds_is_remembered_until_the_shard_is_replaced() {
    let Fixture { shard, engine, directory, .. } = Fixture::new();
    let path = directory.path().join("db");
    shard.compact(&Bounds::all());
    drop((shard, engine));
    let engine = open(&path);
    invert_byte(&largest_table_file(&path), 100);
    engine.open_shard(SHARD).expect("opens").compact(&Bounds::all());
    write_file(&engine, 1);
    let damage = |engine: &RocksEngine| engine.open_shard(SHARD).expect("opens").damage();
    let found = damage(&engine).expect("the damage is found");
    drop(engine);

    let engine = open_once_closed(&path);
    assert_eq!(damage(&engine), Some(found));
    engine.remove_shard(SHARD).expect("removes");
    assert_eq!(damage(&engine), None);
    let mut files = fs::read_dir(&path).expect("lists").flatten();
    assert!(!files.any(|it| it.file_name().to_string_lossy().starts_with("DAMAGED")));
}
