//! What released versions wrote is read as it was written: the data directories of nodes that were
//! killed while they served, backups, cursors and exports.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use breccia_testkit::faults::set_wall_clock;
use breccia_testkit::process::{Node, Signal, breccia, in_folder, program, run, serve};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use breccia_types::Level;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::lines::assert_fails;
use crate::postgres::response_to;

const FIRST: &str = "testdata/released-1";
const SECOND: &str = "testdata/released-2";
const THIRD: &str = "testdata/released-3";
const FOURTH: &str = "testdata/released-4";
const FIFTH: &str = "testdata/released-5";
const PIPELINES: &str = "testdata/pipelines-v1";
const ARGS: [&str; 4] = ["--memory", "64MiB", "--log", "warn"];
const STANDALONE: [&str; 2] = ["--resp-standalone", "127.0.0.1:0"];
const POSTGRES: [&str; 2] = ["--postgres", "127.0.0.1:0"];
/// A Unix time shortly after the files of the newest release were written.
const WRITTEN_BY: Duration = Duration::from_secs(1_799_150_400);

/// The release beside which this version can run.
pub(crate) const PREVIOUS: &str = "0.4.0";
/// The release before that one.
pub(crate) const OLDER: &str = "0.3.0";

/// Finds the binary of a released version among those that `BRECCIA_RELEASED` lists.
pub(crate) fn binary(version: &str) -> PathBuf {
    let listed = std::env::var_os("BRECCIA_RELEASED").unwrap_or_default();
    let mut paths = std::env::split_paths(&listed).filter(|path| !path.as_os_str().is_empty());
    let found = paths.find(|path| {
        run(Command::new(path).arg("--version"), b"").ok().trim() == format!("breccia {version}")
    });
    assert!(found.is_some(), "BRECCIA_RELEASED lacks version {version}; see CONTRIBUTING.md");
    found.unwrap_or_default()
}

/// Unpacks an archive of a version into a new folder.
fn unpack(version: &Path, name: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let archive = read_fixture(version, name);
    run(Command::new("tar").args(["-xf", "-"]).current_dir(folder.path()), &archive).ok();
    folder
}

fn expected(version: &Path, name: &str) -> String {
    String::from_utf8(read_fixture(version, name)).expect("UTF-8")
}

/// Reads a file of a version, and decompresses it if its extension is `zst`.
fn read_fixture(version: &Path, name: &str) -> Vec<u8> {
    let path = version.join(name);
    let bytes = std::fs::read(&path).expect("the fixture");
    if path.extension().is_some_and(|extension| extension == "zst") {
        zstd::decode_all(bytes.as_slice()).expect("zstd")
    } else {
        bytes
    }
}

/// Starts a node whose clock is some hours after [`WRITTEN_BY`]. With the real clock, the changes,
/// previous copies and rows in the fixtures would eventually expire.
fn launch_after(hours: u64, folder: &Path, mut command: Command) -> Node {
    let now = UNIX_EPOCH + WRITTEN_BY + Duration::from_hours(hours);
    set_wall_clock(&mut command, folder, now).expect("sets the clock");
    Node::launch(folder, command)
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

/// Compares all tables with the version's exports, after `stored` has changed or omitted their
/// rows.
fn assert_tables_and_rows(node: &Node, version: &Path, stored: fn(&str) -> Option<String>) {
    let tables = json(&node.run(&["table", "list", "--json"]).ok());
    assert_includes(&tables, &json(&expected(version, "expected-tables.json")));
    let mut exports = 0;
    for entry in std::fs::read_dir(version).expect("lists") {
        let name = entry.expect("an entry").file_name().to_string_lossy().into_owned();
        let uncompressed = name.trim_end_matches(".zst");
        let table =
            uncompressed.strip_prefix("expected-").and_then(|of| of.strip_suffix(".ndjson"));
        let Some(table) = table else { continue };
        // File names avoid the colon of `redis:1`.
        let table = &table.replace('+', ":");
        let exported = match table.strip_suffix("-versions") {
            Some(table) => node.run(&["export", table, "--rows-only"]),
            None => node.run(&["export", table, "--rows-only", "--latest"]),
        };
        let exported = exported.ok();
        let mut rows: Vec<&str> = exported.lines().collect();
        rows.sort_unstable();
        let expected = expected(version, &name);
        assert_eq!(rows, expected.lines().filter_map(stored).collect::<Vec<_>>(), "{table}");
        exports += 1;
    }
    let exports_expected = match version.to_str() {
        Some(FIFTH) => 17,
        Some(FOURTH) => 15,
        Some(THIRD) => 11,
        _ => 9,
    };
    assert_eq!(exports, exports_expected);
}

/// Opens the data of a version twice, as the kill left it and as this version has stored it, and
/// returns the node of the second time.
fn open_twice(version: &Path, check_more: impl Fn(&Node)) -> (TempDir, Node) {
    let folder = unpack(version, "data.tar.zst");
    let open = |hours| {
        let node = launch_after(hours, folder.path(), serve(breccia(folder.path()), &ARGS));
        assert_tables_and_rows(&node, version, |row| Some(row.to_owned()));
        check_more(&node);
        node
    };
    assert!(open(1).end_by(Signal::TERM).success());
    let node = open(2);
    // The function `visits` was called twice. It returns its count in eight bytes.
    let visits = Connection::open(&node.resp).ask(&["FCALL", "visits", "1", "alice"]);
    assert_eq!(visits.as_bytes(), 3_u64.to_le_bytes());
    (folder, node)
}

/// cockroach#82309. The first build with change feeds stored these files, and was killed.
#[test]
fn a_cursor_resumes_and_the_copies_of_a_table_are_kept_after_an_upgrade() {
    let version = Path::new(PIPELINES);
    let folder = unpack(version, "data.tar.zst");
    let mut command = serve(breccia(folder.path()), &ARGS);
    // An hour after the files were written, when nothing in them has expired.
    let now = UNIX_EPOCH + Duration::from_secs(1_798_724_772);
    set_wall_clock(&mut command, folder.path(), now).expect("sets the clock");
    let node = Node::launch(folder.path(), command);
    let follow = || {
        node.run(&["changes", "t", "--cursor-file", "t.cursor", "--exec", "cat", "--until-current"])
            .ok()
    };
    let changes = follow();
    let mut lines: Vec<_> = changes.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, expected(version, "expected-changes.ndjson").lines().collect::<Vec<_>>());
    node.run(&["put", "t", "f", "upgraded"]).ok();
    assert_eq!(json(&follow())["value"], "upgraded");

    let day = || json(&node.run(&["get", "daily", "1"]).ok())["day"].clone();
    assert_eq!(day(), "tuesday");
    for (switch, expected) in [("rollback", "monday"), ("publish", "wednesday")] {
        let unasked = node.run(&["table", switch, "daily"]);
        assert!(unasked.code == 4 && unasked.err.contains("may have been written"), "{unasked:?}");
        node.run(&["table", switch, "daily", "--discard-writes"]).ok();
        assert_eq!(day(), expected);
    }
}

#[test]
fn all_that_version_one_stored_is_read_as_it_was_written() {
    let (_folder, node) = open_twice(Path::new(FIRST), |_| {});
    assert!(node.end_by(Signal::TERM).success());
}

#[test]
fn all_that_version_two_stored_is_read_as_it_was_written_and_its_grants_apply() {
    assert_rows_and_grants(Path::new(SECOND));
}

#[test]
fn all_that_version_three_stored_is_read_as_it_was_written_and_its_grants_apply() {
    assert_rows_and_grants(Path::new(THIRD));
}

#[test]
fn all_that_version_four_stored_is_read_as_it_was_written_and_its_grants_apply() {
    assert_rows_and_grants(Path::new(FOURTH));
}

#[test]
fn all_that_version_five_stored_is_read_as_it_was_written_and_its_grants_apply() {
    assert_rows_and_grants(Path::new(FIFTH));
}

#[test]
fn the_typed_tables_of_version_five_keep_their_rows_constraints_and_identities() {
    let version = Path::new(FIFTH);
    let folder = unpack(version, "data.tar.zst");
    let mut command = serve(breccia(folder.path()), &ARGS);
    command.args(POSTGRES);
    let node = launch_after(1, folder.path(), command);
    let url = format!("postgres://{}/breccia", node.postgres.as_ref().expect("an address"));
    let printed =
        run(Command::new("psql").args(["-qAtX", &url]), &read_fixture(version, "typed.sql"));
    assert_eq!(printed.ok(), expected(version, "expected-typed.txt.zst"));
    assert_constraints_of_version_five(&node);
}

fn assert_constraints_of_version_five(node: &Node) {
    for (statement, expected) in [
        ("insert into accounts (email) values ('u7@example.org')", "C23505\0"),
        ("update accounts set balance = -1 where email = 'u7@example.org'", "C23514\0"),
        ("insert into accounts (email) values ('new') returning (id > 200) || plan", "truefree"),
    ] {
        let response = response_to(node, statement);
        assert!(response.contains(expected), "{statement}: {response:?}");
    }
}

fn assert_rows_and_grants(version: &Path) {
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
fn the_cursor_the_copies_and_the_lua_library_of_version_four_keep_working() {
    assert_cursor_copies_and_library(Path::new(FOURTH));
}

#[test]
fn the_cursor_the_copies_and_the_lua_library_of_version_five_keep_working() {
    assert_cursor_copies_and_library(Path::new(FIFTH));
}

fn assert_cursor_copies_and_library(version: &Path) {
    let folder = unpack(version, "data.tar.zst");
    let mut command = serve(breccia(folder.path()), &ARGS);
    command.args(STANDALONE);
    let node = launch_after(1, folder.path(), command);
    std::fs::write(folder.path().join("cursor"), expected(version, "followed.cursor"))
        .expect("writes");
    let follow = || {
        node.run(&[
            "changes",
            "followed",
            "--cursor-file",
            "cursor",
            "--exec",
            "cat",
            "--until-current",
        ])
        .ok()
    };
    let mut changes: Vec<Value> = follow().lines().map(json).collect();
    changes.sort_by_key(|change| change["at"].as_i64().expect("a timestamp"));
    let put = |number: u32| json!({"key": format!("after-{number}"), "value": number.to_string()});
    let deletion = json!({"key": "before", "deleted": true});
    assert_includes(&changes.into(), &(1..=30).map(put).chain([deletion]).collect());
    node.run(&["put", "followed", "new", "upgraded"]).ok();
    assert_eq!(json(&follow())["value"], "upgraded");

    assert_copies(&node);
    assert_standalone_redis(&node);
}

#[test]
fn a_held_upgrade_of_old_data_serves_keys_but_no_sql_until_it_is_finished() {
    let folder = unpack(Path::new(FOURTH), "data.tar.zst");
    let mut command = serve(breccia(folder.path()), &ARGS);
    command.args(POSTGRES).arg("--hold-upgrade");
    let node = launch_after(1, folder.path(), command);
    node.run(&["put", "plain", "new", "written"]).ok();
    assert_eq!(json(&node.run(&["upgrade", "--json"]).ok())["next_level"], Level::KNOWN.get());
    let query = "select upper(name) from goods";
    for statement in [query, "create table t (id int primary key)", "delete from goods"] {
        let early = response_to(&node, statement);
        assert!(early.contains("C57P03\0") && early.contains("breccia upgrade"), "{early:?}");
    }
    node.run(&["upgrade", "finish"]).ok();
    assert!(response_to(&node, query).contains("SHOE, RED"));
}

/// Switches the table `daily` to its previous copy, and then to its staged copy.
fn assert_copies(node: &Node) {
    let rows = || node.run(&["sql", "--format", "csv", "select id, day from daily order by id"]);
    assert_eq!(json(&node.run(&["get", "daily:next", "c"]).ok()), json!({"id": "c", "day": 3}));
    node.run(&["table", "rollback", "daily", "--discard-writes"]).ok();
    assert_eq!(rows().ok(), "id,day\na,1\nb,1\n");
    node.run(&["table", "publish", "daily", "--discard-writes"]).ok();
    assert_eq!(rows().ok(), "id,day\nc,3\n");
}

/// Calls the Lua library, and reads the bitmap, the geo set and the expiring field of `redis:0`.
fn assert_standalone_redis(node: &Node) {
    let mut redis = Connection::open(node.resp_standalone.as_ref().expect("an address"));
    assert_eq!(redis.ask(&["FCALL", "twice", "0", "21"]), ":42");
    assert_eq!(redis.ask(&["BITPOS", "paged", "1"]), ":9000000");
    assert_eq!(redis.ask(&["GEOHASH", "places", "Palermo"]), "*1");
    assert_eq!(redis.reply().expect("an element"), "sqc8b49rny0");
    assert_eq!(redis.ask(&["HPEXPIRETIME", "session", "FIELDS", "1", "a"]), "*1");
    assert_eq!(redis.reply().expect("an element"), ":4102444800000");
}

#[test]
fn exports_of_released_versions_are_imported_whole() {
    let (_folder, node) = Node::alone();
    for (number, version) in
        [FIRST, SECOND, THIRD, FOURTH, FIFTH].map(Path::new).into_iter().enumerate()
    {
        for format in ["csv", "ndjson"] {
            let table = format!("{format}-{number}");
            let export = expected(version, &format!("export.{format}"));
            node.run_with(&["import", &table, "-"], export.as_bytes()).ok();
            let rows = node.run(&["export", &table, "--rows-only"]).ok();
            assert_eq!(rows, expected(version, "export.ndjson"), "{table}");
        }
    }
}

#[test]
fn an_encrypted_backup_of_version_three_is_restored() {
    assert_restored(Path::new(THIRD), &[], |_| {});
}

#[test]
fn an_encrypted_backup_of_version_four_is_restored_with_its_copies_and_rejects_old_cursors() {
    let version = Path::new(FOURTH);
    assert_restored(version, &STANDALONE, |node| {
        assert_copies(node);
        assert_standalone_redis(node);
        let cursor = expected(version, "followed.cursor");
        let said = node.run(&["changes", "followed", "--cursor", cursor.trim(), "--until-current"]);
        assert_fails(&said, 4, &["before this one was restored"]);
    });
}

#[test]
fn an_encrypted_backup_of_version_five_is_restored_with_its_constraints() {
    assert_restored(Path::new(FIFTH), &[STANDALONE, POSTGRES].concat(), |node| {
        assert_copies(node);
        assert_standalone_redis(node);
        assert_constraints_of_version_five(node);
    });
}

fn assert_restored(version: &Path, more_args: &[&str], check_more: impl Fn(&Node)) {
    let folder = unpack(version, "backup.tar.zst");
    let mut command = serve(breccia(folder.path()), &ARGS);
    command.args(["--restore", "backup", "--backup-key", "backup.key"]).args(more_args);
    let node = launch_after(1, folder.path(), command);
    assert_tables_and_rows(&node, version, as_backed_up);
    check_more(&node);
}

/// Undoes in a row what was written after the backup: three rows, and a transfer between two
/// others.
fn as_backed_up(row: &str) -> Option<String> {
    let key = json(row)["key"].clone();
    match key.as_str() {
        Some("scripted" | "large" | "0000000000000000099/0000000000000000001") => None,
        Some("0000000000000000001") => Some(row.replace(":70.00,", ":100.00,")),
        Some("0000000000000000002") => Some(row.replace(":130.00,", ":100.00,")),
        _ => Some(row.to_owned()),
    }
}

/// Starts a bank that accepts all orders. Returns its address, and the requests that it receives.
fn start_bank() -> (String, std::sync::mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let (sender, requests) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, mut request) =
                (BufReader::new(stream.expect("accepts")), String::new());
            stream.read_line(&mut request).expect("reads");
            stream.get_mut().write_all(b"HTTP/1.0 200 OK\r\n\r\n").expect("responds");
            stream.read_to_string(&mut request).expect("reads");
            sender.send(request).expect("the test is running");
        }
    });
    (address, requests)
}

#[test]
fn the_timer_and_the_effect_that_a_wallet_of_version_three_left_run_once() {
    let folder = unpack(Path::new(THIRD), "wallet.tar.zst");
    let (bank, requests) = start_bank();
    // The second start replays the log, which has both the pending calls and their results.
    for hours in [1, 2] {
        let mut wallet = serve(in_folder(Command::new(program("wallet")), folder.path()), &ARGS);
        wallet.env("WALLET_BANK", &bank);
        let node = launch_after(hours, folder.path(), wallet);
        wait_for("no call is pending", || {
            let pending = node.run(&["calls", "--json"]);
            pending.code == 0 && json(&pending.out)["calls"] == json("[]")
        });
        let accounts = "anna\t{\"cents\":600,\"entries\":3}\nben\t{\"cents\":300,\"entries\":3}\n";
        assert_eq!(node.run(&["scan", "accounts"]).ok(), accounts);
        assert_eq!(node.run(&["scan", "holds"]).ok(), "");
        node.end_by(Signal::KILL);
    }
    let requests: Vec<_> = requests.try_iter().collect();
    let [payout] = &requests[..] else { panic!("expected one order: {requests:?}") };
    for part in ["POST /payouts ", "Key: 0d8fb5ccb7986c90d6e426bc3b5610b8\r\n", "\r\n\r\n100 "] {
        assert!(payout.contains(part), "{payout}");
    }
}
