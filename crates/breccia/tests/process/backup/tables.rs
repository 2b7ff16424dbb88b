//! Listing the tables of a backup, and restoring one of them into a running cluster.

use std::fs;
use std::path::Path;
use std::process::Command;

use breccia_prove::clients::service::SERVICE;
use breccia_prove::history::{Answer, Call, Outcome};
use breccia_testkit::process::{self, Node, breccia, in_folder, program, serve};
use breccia_testkit::redis::blocking::Connection;
use serde_json::Value;
use tempfile::TempDir;

use super::call;
use crate::lines::{assert_fails, run, run_all};

/// A directory whose configuration file gives nodes and commands the same store.
fn configured() -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let settings = "backup_url = \"backups\"\nbackup_key = \"none\"\n";
    fs::write(folder.path().join("breccia.toml"), settings).expect("writes");
    folder
}

pub(super) fn start() -> (TempDir, Node) {
    let folder = configured();
    let node = Node::start_with(folder.path(), &["--shards", "2"]);
    (folder, node)
}

#[track_caller]
pub(super) fn json(node: &Node, line: &str) -> Value {
    serde_json::from_str(&run(node, &format!("{line} --json")).ok()).expect("JSON")
}

/// A table's options, and its rows with their versions and expiry times.
#[track_caller]
pub(super) fn contents(node: &Node, table: &str) -> (Value, String) {
    let mut description = json(node, &format!("table describe {table}"));
    (description["id"], description["name"]) = (Value::Null, Value::Null);
    description["previous_kept_until_micros"] = Value::Null;
    (description, node.run(&["export", table, "--rows-only"]).ok())
}

#[test]
fn a_dropped_table_is_listed_and_returns_with_its_options_columns_and_expiry_times() {
    let (_folder, node) = start();
    run_all(
        &node,
        &[
            "table create t --ttl 30d --partition before:/ --column price:decimal(9,2)",
            r#"put t a/1 {"price":0.10}"#,
            r#"put t b/1 {"price":0.20} --ttl 1h"#,
            "backup now",
        ],
    );
    let (before, mut described) = (contents(&node, "t"), json(&node, "table describe t"));
    run_all(&node, &["table drop t", "backup now"]);

    described["service"] = Value::Null;
    let listed = json(&node, "backup tables 1");
    assert!(listed["tables"].as_array().expect("tables").contains(&described), "{listed}");
    let text = run(&node, "backup tables 1").ok();
    assert!(text.contains("ttl 30d") && text.contains("price:decimal(9,2)"), "{text}");

    assert_fails(&run(&node, "backup restore t"), 4, &["backup 2 has no table"]);
    assert_eq!(json(&node, "backup restore 1 t")["rows"], 2);
    assert_eq!(contents(&node, "t"), before);
}

#[test]
fn a_restored_table_still_distinguishes_declared_columns_from_inferred_ones() {
    let (_folder, node) = start();
    let import = |row: &str| node.run_with(&["import", "t", "-", "--key", "{id}"], row.as_bytes());
    run_all(&node, &["table create t --column declared:integer"]);
    import(r#"{"id":1,"declared":1,"inferred":1}"#).ok();
    run_all(&node, &["backup now", "table drop t", "backup restore t"]);
    import(r#"{"id":2,"declared":2,"inferred":2.5}"#).ok();
    assert_fails(&import(r#"{"id":3,"declared":2.5}"#), 4, &["does not fit column declared"]);
}

#[test]
fn newer_versions_do_not_hide_restored_rows_and_a_repeated_restore_counts_nothing_twice() {
    let (_folder, node) = start();
    run_all(
        &node,
        &[
            "table create t --kind versioned --keep 5",
            "put t a 1",
            "put t a 2",
            "put t b 3",
            "put t c 4",
            "del t c",
            "table create sums --monoid sum:i64",
            "merge sums k 7",
            "backup now",
        ],
    );
    let before = contents(&node, "t");
    run_all(&node, &["del t a", "put t b wrong", "del t b", "merge sums k 1"]);
    assert_fails(&run(&node, "backup restore t"), 4, &["deletions", "--as", "--replace"]);
    assert!(run(&node, "backup export t").err.contains("breccia backup restore"));

    run_all(&node, &["backup restore t --as old", "put t d new", "backup restore t --replace"]);
    assert_eq!(contents(&node, "old"), before);
    assert_eq!(contents(&node, "t"), before);
    for _ in 0..2 {
        run(&node, "backup restore sums --replace").ok();
        assert_eq!(run(&node, "get sums k").ok().trim(), "7");
    }
    run_all(&node, &["del sums k", "backup restore sums"]);
    assert_eq!(run(&node, "get sums k").ok().trim(), "7");
}

#[test]
fn a_redis_database_is_restored_with_its_large_collections() {
    let (_folder, node) = start();
    let mut redis = Connection::open(&node.resp);
    let members: Vec<_> = (0..2_500).map(|number| number.to_string()).collect();
    let members: Vec<_> = members.iter().map(String::as_str).collect();
    redis.ask(&[&["RPUSH", "list"], &members[..]].concat());
    redis.ask(&["EXPIRE", "list", "3600"]);
    redis.ask(&["HSET", "hash", "field", "value"]);
    redis.ask(&["SET", "text", "old"]);
    run(&node, "backup now").ok();
    let before = contents(&node, "redis").1;
    redis.ask(&["RPUSH", "list", "later"]);
    redis.ask(&["DEL", "hash"]);
    redis.ask(&[&["SADD", "later"], &members[..]].concat());

    assert_fails(&run(&node, "backup restore redis"), 4, &["--replace"]);
    assert_eq!(json(&node, "backup restore redis --as redis:3")["rows"], 3);
    let unasked = run(&node, "backup restore redis --replace");
    assert_fails(&unasked, 4, &["--discard-writes", "nothing was changed"]);
    run(&node, "backup restore redis --replace --discard-writes").ok();
    assert_eq!(contents(&node, "redis:3").1, before);
    assert_eq!(contents(&node, "redis").1, before);

    run(&node, "backup now").ok();
    let (mut described, listed) =
        (json(&node, "table describe redis:3"), json(&node, "backup tables"));
    described["service"] = Value::Null;
    assert!(listed["tables"].as_array().expect("tables").contains(&described), "{listed}");
}

#[test]
fn the_tables_of_a_service_are_replaced_while_it_runs() {
    let folder = configured();
    let command = in_folder(Command::new(program("register")), folder.path());
    let node = Node::launch(folder.path(), serve(command, &["--shards", "2"]));
    let note =
        |row: &str| node.run_with(&["import", "notes", "-", "--overwrite"], row.as_bytes()).ok();
    assert!(matches!(call(&node, &Call::Write("kept".into())), Outcome::Answered(_)));
    note(r#"{"key":"a","value":{"value":"x"}}"#);
    run(&node, "backup now").ok();
    let index = contents(&node, "notes_by_target");
    assert!(matches!(call(&node, &Call::Write("mistake".into())), Outcome::Answered(_)));
    note(r#"{"key":"b","value":{"value":"y"}}"#);

    assert_fails(&run(&node, "backup restore notes_by_target --replace"), 4, &["is an index"]);
    for table in ["values", "lengths", "notes"] {
        node.run(&["backup", "restore", table, "--replace", "--discard-writes"]).ok();
    }
    assert_eq!(call(&node, &Call::Read), Outcome::Answered(Answer::Found(Some("kept".into()))));
    assert_eq!(contents(&node, "notes_by_target"), index);

    let lengths = contents(&node, "lengths");
    node.run(&["table", "drop", "lengths", "--service", SERVICE]).ok();
    drop(node);
    let command = in_folder(Command::new(program("register")), folder.path());
    let node = Node::launch(folder.path(), serve(command, &[]));
    run(&node, "backup restore lengths").ok();
    assert_eq!(contents(&node, "lengths").1, lengths.1);
}

#[test]
fn replace_keeps_the_table_if_the_backup_is_damaged_or_a_permission_is_missing() {
    let (folder, node) = start();
    run_all(&node, &["table create t", "put t k Zq8xW3vJ", "backup now", "put t k live"]);
    let entries = |path: &Path| fs::read_dir(path).expect("lists").flatten().map(|it| it.path());
    let cluster = entries(&folder.path().join("backups")).find(|path| path.is_dir());
    for piece in entries(&cluster.expect("a cluster").join("data/1")) {
        let mut bytes = fs::read(&piece).expect("reads");
        if let Some(at) = bytes.windows(8).position(|window| window == b"Zq8xW3vJ") {
            bytes[at] ^= 1;
            fs::write(&piece, bytes).expect("writes");
        }
    }
    run(&node, "backup tables").ok();
    assert_fails(&run(&node, "backup restore t --replace"), 6, &["nothing was changed"]);
    assert_fails(&run(&node, "backup restore t --as copy"), 6, &["nothing was changed"]);
    let tables = run(&node, "table list").ok();
    assert!(!tables.contains("copy") && !tables.contains(":next"), "{tables}");

    run_all(
        &node,
        &[
            "user create admin",
            "grant admin admin",
            "user create ann",
            "grant ann read",
            "grant ann manage",
        ],
    );
    let [admin, ann] = ["admin", "ann"].map(|user| node.run(&["token", user]).ok());
    let run_as = |token: &str, line: &str| {
        let mut command = breccia(folder.path());
        command.env("BRECCIA_TOKEN", token.trim()).args(line.split(' '));
        process::run(command.args(["--server", &node.http]), b"")
    };
    run_as(&admin, "secure required").ok();
    assert_fails(&run_as(&ann, "backup restore t --replace"), 4, &["write", "nothing was changed"]);
    assert_eq!(run_as(&ann, "get t k").ok().trim(), "live");
}

#[test]
fn a_shared_store_names_the_newest_backup_of_each_cluster_and_a_missing_key() {
    let (folder, first) = start();
    run_all(&first, &["backup key key", "backup now"]);
    let [store, key] = ["backups", "key"].map(|it| folder.path().join(it).display().to_string());
    let other = tempfile::tempdir().expect("a folder");
    let settings = ["--shards", "1", "--backup-url", &store, "--backup-key", &key];
    let second = Node::start_with(other.path(), &settings);
    run(&second, "backup now").ok();
    let [plain, encrypted] = [&first, &second]
        .map(|node| json(node, "backup status")["cluster"].as_str().expect("an ID").to_owned());
    assert!(run(&first, "backup status").ok().contains(&plain));

    let newest = format!("{plain}  newest backup: 1 of 2");
    for command in ["list", "tables", "verify", "restore redis"] {
        let said = run(&first, &format!("backup {command} --backup-url backups"));
        assert_fails(&said, 4, &[&newest, &encrypted]);
    }
    let said = run(&first, &format!("backup list --backup-url backups/{encrypted}"));
    assert!(said.err.contains("--backup-key"), "{said:?}");
    assert!(said.ok().starts_with("cannot open backup 1: backup 1 is encrypted"));
}

#[test]
fn the_backup_of_another_cluster_is_restored_only_if_its_store_is_named() {
    let (folder, first) = start();
    run_all(&first, &["put redis k old", "backup now"]);
    drop(first);
    fs::remove_dir_all(folder.path().join("data")).expect("removes");
    let second = Node::start_with(folder.path(), &["--shards", "1"]);
    assert_fails(&run(&second, "backup restore redis"), 4, &["another cluster", "--backup-url"]);
    run(&second, "backup restore redis --backup-url backups").ok();
    assert_eq!(run(&second, "get redis k").ok().trim(), "old");
}
