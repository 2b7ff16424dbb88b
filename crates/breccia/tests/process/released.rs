//! What released versions wrote is read as it was written: the data directories of nodes that were
//! killed while they served, and exports.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use breccia_testkit::process::{Node, Signal, breccia, run};
use breccia_testkit::redis::blocking::Connection;
use serde_json::Value;
use tempfile::TempDir;

const FIRST: &str = "testdata/released-1";
const SECOND: &str = "testdata/released-2";
const ARGS: [&str; 4] = ["--memory", "64MiB", "--log", "warn"];

/// The binaries of released versions that `BRECCIA_RELEASED` lists. Without any, it reports what
/// goes untested.
pub(crate) fn binaries(tested: &str) -> Vec<PathBuf> {
    let listed = std::env::var_os("BRECCIA_RELEASED").unwrap_or_default();
    let paths = std::env::split_paths(&listed).filter(|path| !path.as_os_str().is_empty());
    let binaries: Vec<PathBuf> = paths.collect();
    if binaries.is_empty() {
        // Cargo hides what a passing test prints with `eprintln!`.
        let reason = "BRECCIA_RELEASED lists no released binary";
        let _ = writeln!(std::io::stderr(), "not tested: {tested}; {reason}");
    }
    binaries
}

/// Unpacks the data directory of a version into a new folder.
fn unpack(version: &Path) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let archive = std::fs::read(version.join("data.tar.zst")).expect("the fixture");
    let archive = zstd::decode_all(archive.as_slice()).expect("zstd");
    run(Command::new("tar").args(["-xf", "-"]).current_dir(folder.path()), &archive).ok();
    folder
}

fn expected(version: &Path, name: &str) -> String {
    std::fs::read_to_string(version.join(name)).expect("the fixture")
}

/// Asserts that a document has all that a released version printed; it may have more members.
#[track_caller]
fn assert_includes(found: &Value, expected: &Value) {
    match (found, expected) {
        (Value::Object(_), Value::Object(members)) => {
            members.iter().for_each(|(name, member)| assert_includes(&found[name], member));
        }
        (Value::Array(found), Value::Array(expected)) if found.len() == expected.len() => {
            found.iter().zip(expected).for_each(|(found, item)| assert_includes(found, item));
        }
        _ => assert_eq!(found, expected),
    }
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

fn assert_tables_and_rows(node: &Node, version: &Path) {
    let tables = json(&node.run(&["table", "list", "--json"]).ok());
    assert_includes(&tables, &json(&expected(version, "expected-tables.json")));
    let mut exports = 0;
    for entry in std::fs::read_dir(version).expect("lists") {
        let name = entry.expect("an entry").file_name().to_string_lossy().into_owned();
        let table = name.strip_prefix("expected-").and_then(|of| of.strip_suffix(".ndjson"));
        let Some(table) = table else { continue };
        let exported = match table.strip_suffix("-versions") {
            Some(table) => node.run(&["export", table, "--versions"]),
            None => node.run(&["export", table]),
        };
        let exported = exported.ok();
        let mut rows: Vec<&str> = exported.lines().collect();
        rows.sort_unstable();
        assert_eq!(rows, expected(version, &name).lines().collect::<Vec<_>>(), "{table}");
        exports += 1;
    }
    assert_eq!(exports, 9);
}

/// Opens the data of a version twice, as the kill left it and as this version has stored it, and
/// returns the node of the second time.
fn open_twice(version: &Path, check_more: impl Fn(&Node)) -> (TempDir, Node) {
    let folder = unpack(version);
    let open = || {
        let node = Node::start_with(folder.path(), &ARGS);
        assert_tables_and_rows(&node, version);
        check_more(&node);
        node
    };
    assert!(open().end_by(Signal::TERM).success());
    let node = open();
    // The function `visits` was called twice. It returns its count in eight bytes.
    let visits = Connection::open(&node.resp).ask(&["FCALL", "visits", "1", "alice"]);
    assert_eq!(visits.as_bytes(), 3_u64.to_le_bytes());
    (folder, node)
}

#[test]
fn all_that_version_one_stored_is_read_as_it_was_written() {
    let (_folder, node) = open_twice(Path::new(FIRST), |_| {});
    assert!(node.end_by(Signal::TERM).success());
}

#[test]
fn all_that_version_two_stored_is_read_as_it_was_written_and_its_grants_apply() {
    let version = Path::new(SECOND);
    let (folder, node) = open_twice(version, |node| {
        let users = json(&node.run(&["user", "list", "--json"]).ok());
        assert_includes(&users, &json(&expected(version, "expected-users.json")));
    });
    let token = node.run(&["token", "shop"]).ok();
    for command in ["user create root", "grant root admin", "token root", "secure mixed"] {
        node.run(&command.split(' ').collect::<Vec<_>>()).ok();
    }
    let put = |key| {
        let mut command = breccia(folder.path());
        command.env("BRECCIA_TOKEN", token.trim());
        run(command.args(["put", "redis", key, "1", "--server", &node.http]), b"").code
    };
    assert_eq!((put("shop/1"), put("other/1")), (0, 4));
    assert!(node.end_by(Signal::TERM).success());
}

#[test]
fn exports_of_released_versions_are_imported_whole() {
    let (_folder, node) = Node::alone();
    for (number, version) in [FIRST, SECOND].map(Path::new).into_iter().enumerate() {
        for format in ["csv", "ndjson"] {
            let table = format!("{format}-{number}");
            let export = expected(version, &format!("export.{format}"));
            node.run_with(&["import", &table, "-"], export.as_bytes()).ok();
            let rows = node.run(&["export", &table, "--versions"]).ok();
            assert_eq!(rows, expected(version, "export.ndjson"), "{table}");
        }
    }
}
