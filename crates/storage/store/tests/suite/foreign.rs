//! Reading the RocksDB databases of other programs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use breccia_store::{ForeignDamage, ForeignDatabase, ForeignError};
use rocksdb::{DB, DBCompressionType, MergeOperands, Options, WriteBatch};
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
    database.verify_rows()?;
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
    fs::write(directory.path().join("service.log"), "started").expect("writes");
    let elsewhere = ForeignError::LogElsewhere { directory: logs.path().display().to_string() };
    assert_eq!(read(directory.path(), None), Err(elsewhere));
    let (log, bytes) = file_named(logs.path(), "log");
    fs::write(directory.path().join(log.file_name().expect("a name")), bytes).expect("writes");
    assert_eq!(read(directory.path(), None).map(|rows| rows.len()), Ok(2_000));
}

fn damage(directory: &Path) -> Vec<ForeignDamage> {
    ForeignDatabase::open(directory, Some("default")).expect("opens").damage().expect("examines")
}

fn name_of(path: &Path) -> String {
    path.file_name().expect("a name").to_string_lossy().into_owned()
}

#[test]
fn a_gap_in_a_log_is_told_from_an_interrupted_last_write() {
    let fill = |it: &DB| (0..200).for_each(|key| it.put([key], "row").expect("writes"));
    let directory = database(|_| {}, fill);
    let (log, intact) = file_named(directory.path(), "log");
    let record = intact.len() / 200;
    let gap = ForeignDamage::Gap { file: name_of(&log) };
    let torn = ForeignDamage::TornTail { file: name_of(&log) };
    let mut too_long = intact.clone();
    too_long[20 * record + 5] ^= 0x40;
    let mut zeroed = intact.clone();
    zeroed[20 * record..][..7].fill(0);
    for (bytes, rows, expected) in [
        (&intact[..], 200, None),
        (&too_long[..], 20, Some(&gap)),
        (&zeroed[..], 20, Some(&gap)),
        (&intact[..199 * record + 3], 199, Some(&torn)),
        (&intact[..200 * record - 1], 199, Some(&torn)),
    ] {
        fs::write(&log, bytes).expect("writes");
        assert_eq!(read(directory.path(), None).map(|rows| rows.len()), Ok(rows));
        assert_eq!(damage(directory.path()), Vec::from_iter(expected.cloned()));
    }
    fs::rename(log, directory.path().join("service.log")).expect("renames");
    assert_eq!(damage(directory.path()), [ForeignDamage::NoLog]);
}

#[test]
fn compressed_and_recycled_logs_and_other_column_families_are_not_damage() {
    use DBCompressionType::{None, Zstd};
    for (recycled, compression) in [(0, None), (0, Zstd), (2, None), (2, Zstd)] {
        let configure = |options: &mut Options| {
            options.set_recycle_log_file_num(recycled);
            options.set_wal_compression_type(compression);
        };
        let directory = database(configure, |database| {
            database.create_cf("other", &Options::default()).expect("creates");
            let other = database.cf_handle("other").expect("exists");
            database.put_cf(&other, "key", "row").expect("writes");
            database.flush_cf(&other).expect("flushes");
            // Each log is shorter than the one whose file it reuses.
            for rows in [30_000, 25_000, 20_000_usize] {
                database.flush().expect("flushes");
                database.put("large", vec![1; 100_000]).expect("writes");
                for row in 0..rows {
                    database.put(row.to_string(), vec![1; row % 23]).expect("writes");
                }
            }
        });
        assert_eq!(damage(directory.path()), [], "{recycled} {compression:?}");
    }
}

#[test]
fn no_truncation_of_the_manifest_loses_rows_unnoticed() {
    let fill = |database: &DB| {
        for key in ["first", "second"] {
            database.put(key, "row").expect("writes");
            database.flush().expect("flushes");
        }
    };
    let directory = database(|_| {}, fill);
    let current = fs::read_to_string(directory.path().join("CURRENT")).expect("reads");
    let manifest = directory.path().join(current.trim());
    let intact = fs::read(&manifest).expect("reads");
    let mut proven = 0;
    // These cuts stay within the records of the two flushes, so the database still opens.
    for cut in 1..160 {
        fs::write(&manifest, &intact[..intact.len() - cut]).expect("writes");
        let rows = read(directory.path(), None).expect("reads").len();
        match (rows, damage(directory.path()).as_slice()) {
            (0 | 1, [ForeignDamage::LostTable { .. }]) => proven += 1,
            // This cut is exactly between two records.
            (0 | 1, [ForeignDamage::UnlistedTable { .. }]) => {}
            (2, [] | [ForeignDamage::TornTail { .. }]) => {}
            other => panic!("without {cut} bytes: {other:?}"),
        }
    }
    assert!(proven > 100, "{proven}");
}

#[test]
fn a_row_with_wide_columns_is_rejected_unless_it_has_only_the_default_one() {
    for (name, is_flushed) in [("", true), ("age", true), ("age", false)] {
        // The bindings lack `PutEntity`. An entity has a version, a count, and then each name and
        // value size, followed by the values.
        let length = u8::try_from(name.len()).expect("is short");
        let entity = [&[1, 1, length], name.as_bytes(), &[2], b"42"].concat();
        let header = [0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0];
        let batch = [&header[..], &[0x16, 3], b"ada", &[length + 6], &entity].concat();
        let fill = |database: &DB| {
            database.write(&WriteBatch::from_data(&batch)).expect("writes");
            if is_flushed {
                database.flush().expect("flushes");
            }
        };
        let expected = match name {
            "" => Ok(Rows::from([(b"ada".into(), b"42".into())])),
            _ => Err(ForeignError::WideColumns { key: "ada".to_owned() }),
        };
        assert_eq!(read(database(|_| {}, fill).path(), None), expected);
    }
}

#[test]
fn a_database_with_a_time_to_live_is_recognized() {
    let has_ttl =
        |directory: &Path| ForeignDatabase::open(directory, None).expect("opens").has_ttl();
    let directory = database(|_| {}, |_| {});
    assert!(!has_ttl(directory.path()));
    let ttl = std::time::Duration::from_secs(60);
    drop(DB::open_with_ttl(&Options::default(), directory.path(), ttl).expect("opens"));
    assert!(has_ttl(directory.path()));
}
