//! Reading the RocksDB databases of other programs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use breccia_store::{ForeignDatabase, ForeignError};
use rocksdb::{DB, DBCompressionType, MergeOperands, Options};
use tempfile::{TempDir, tempdir};

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Creates a database, lets `fill` write to it, and closes it without a flush.
fn database(configure: impl FnOnce(&mut Options), fill: impl FnOnce(&DB)) -> TempDir {
    let (directory, mut options) = (tempdir().expect("a directory"), Options::default());
    options.create_if_missing(true);
    configure(&mut options);
    fill(&DB::open(&options, directory.path()).expect("opens"));
    directory
}

fn read(directory: &Path, family: Option<&str>) -> Result<Rows, ForeignError> {
    let (database, mut rows) = (ForeignDatabase::open(directory, family)?, Rows::new());
    loop {
        let page = database.read(rows.keys().next_back().map(Vec::as_slice), 1_000)?;
        if page.is_empty() {
            return Ok(rows);
        }
        for (key, value) in page {
            assert_eq!(rows.insert(key.into(), value.into()), None, "a row is read once");
        }
    }
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).expect("lists").map(|entry| entry.expect("lists").path());
    paths.map(|path| (path.clone(), fs::read(path).expect("reads"))).collect()
}

fn file_named(directory: &Path, extension: &str) -> (PathBuf, Vec<u8>) {
    let has_extension = |path: &Path| path.extension().is_some_and(|it| it == extension);
    files(directory).into_iter().find(|(path, _)| has_extension(path)).expect("such a file")
}

fn put_rows(database: &DB) {
    for number in 0..2_000 {
        database.put(format!("key{number:04}"), format!("{number:>100}")).expect("writes");
    }
}

#[test]
fn flushed_and_unflushed_rows_are_read_with_any_compression_and_no_file_changes() {
    use DBCompressionType::{Lz4, None, Snappy, Zstd};
    for compression in [None, Snappy, Lz4, Zstd] {
        let mut expected = Rows::new();
        let configure = |options: &mut Options| {
            options.set_compression_type(compression);
            options.set_enable_blob_files(true);
            options.set_min_blob_size(1_000);
            options.set_blob_compression_type(compression);
        };
        let directory = database(configure, |database| {
            put_rows(database);
            // Each of these keys is the immediate successor of the one before it.
            for length in 0..4 {
                database.put(vec![0; length], vec![0xff; 5_000]).expect("writes");
            }
            database.flush().expect("flushes");
            database.delete("key0007").expect("deletes");
            database.put("key0008", "").expect("writes");
            let rows = database.iterator(rocksdb::IteratorMode::Start).map(|it| it.expect("reads"));
            expected.extend(rows.map(|(key, value)| (key.into(), value.into())));
        });
        let before = files(directory.path());
        assert_eq!(expected.len(), 2_003);
        assert_eq!(read(directory.path(), Option::None), Ok(expected), "{compression:?}");
        assert!(files(directory.path()) == before, "the directory has changed");
    }
}

#[test]
fn unmerged_operands_are_an_error_in_the_log_and_in_files_until_they_are_compacted() {
    let configure = |options: &mut Options| {
        let last =
            |_: &[u8], _: Option<&[u8]>, all: &MergeOperands| all.iter().last().map(Vec::from);
        options.set_merge_operator_associative("last", last);
    };
    for steps in 0..3 {
        let directory = database(configure, |database| {
            database.put("key1000", "base").expect("writes");
            database.flush().expect("flushes");
            database.merge("key1000", "operand").expect("merges");
            database.put("later", "row").expect("writes");
            if steps > 0 {
                database.flush().expect("flushes");
            }
            if steps > 1 {
                database.compact_range(None::<&[u8]>, None::<&[u8]>);
            }
        });
        let expected = if steps > 1 { Ok(2) } else { Err(ForeignError::UnmergedOperands) };
        assert_eq!(read(directory.path(), None).map(|rows| rows.len()), expected, "{steps}");
    }
}

#[test]
fn a_custom_comparator_is_rejected_by_name() {
    let reversed = Box::new(|left: &[u8], right: &[u8]| right.cmp(left));
    let directory = database(|options| options.set_comparator("my order", reversed), put_rows);
    let name = "my order".to_owned();
    assert_eq!(read(directory.path(), None), Err(ForeignError::Comparator { name }));
}

#[test]
fn a_column_family_must_be_named_only_if_several_have_rows() {
    let with_rows_in = |filled: &'static [&str]| {
        database(
            |_| {},
            |database| {
                for name in ["pages", "links"] {
                    database.create_cf(name, &Options::default()).expect("creates");
                    let family = database.cf_handle(name).expect("exists");
                    if filled.contains(&name) {
                        database.put_cf(&family, name, "row").expect("writes");
                    }
                }
            },
        )
    };
    let only = |key: &str| Ok(Rows::from([(key.into(), b"row".into())]));
    assert_eq!(read(with_rows_in(&[]).path(), None), Ok(Rows::new()));
    assert_eq!(read(with_rows_in(&["links"]).path(), None), only("links"));

    let both = with_rows_in(&["pages", "links"]);
    let families = vec!["pages".to_owned(), "links".to_owned()];
    assert_eq!(read(both.path(), None), Err(ForeignError::SeveralFamilies { families }));
    assert_eq!(read(both.path(), Some("pages")), only("pages"));
    assert_eq!(read(both.path(), Some("default")), Ok(Rows::new()));
    let unknown = read(both.path(), Some("page")).expect_err("no such family").to_string();
    assert!(unknown.ends_with("default, pages, links"), "{unknown}");
}

#[test]
fn damage_is_an_error_and_never_a_shorter_database() {
    for extension in ["log", "sst"] {
        let directory = database(
            |_| {},
            |database| {
                put_rows(database);
                if extension == "sst" {
                    database.flush().expect("flushes");
                }
            },
        );
        let (path, mut bytes) = file_named(directory.path(), extension);
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(path, bytes).expect("writes");
        let result = read(directory.path(), None).map(|rows| rows.len());
        assert!(matches!(result, Err(ForeignError::Unreadable { .. })), "{extension}: {result:?}");
    }
    assert_eq!(read(tempdir().expect("a directory").path(), None), Err(ForeignError::NoDatabase));
}

#[test]
fn a_log_in_another_directory_must_be_copied_first() {
    let logs = tempdir().expect("a directory");
    let directory = database(|options| options.set_wal_dir(logs.path()), put_rows);
    let elsewhere = ForeignError::LogElsewhere { directory: logs.path().display().to_string() };
    assert_eq!(read(directory.path(), None), Err(elsewhere));
    let (log, bytes) = file_named(logs.path(), "log");
    fs::write(directory.path().join(log.file_name().expect("a name")), bytes).expect("writes");
    assert_eq!(read(directory.path(), None).map(|rows| rows.len()), Ok(2_000));
}
