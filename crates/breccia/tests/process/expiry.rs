//! Copies of Redis collections whose fields expire, or that clients change, while they are made.

use std::time::UNIX_EPOCH;

use breccia_testkit::process::{Node, run_with};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;

use crate::failover::PipedImport;

/// The line of an export with a part of a collection whose key is the name of its type.
pub(crate) fn part(kind: &str, members: &str) -> String {
    let value = format!(r#"{{"type":"{kind}","version":7,"members":[{members}]}}"#);
    format!("{{\"key\":\"{kind}\",\"version\":7,\"value\":{value}}}\n")
}

fn ask(redis: &mut Connection, line: &str) -> String {
    redis.ask(&Vec::from_iter(line.split(' ')))
}

fn select(node: &Node, database: usize) -> Connection {
    let mut redis = Connection::open(&node.resp);
    assert_eq!(ask(&mut redis, &format!("SELECT {database}")), "+OK");
    redis
}

fn fill(redis: &mut Connection, fields: usize) {
    let pairs: String = (0..fields).map(|n| format!(" f{n} v")).collect();
    assert_eq!(ask(redis, &format!("HSET h{pairs}")), format!(":{fields}"));
}

#[test]
fn a_hash_keeps_its_earlier_parts_when_a_field_expires_during_its_import() {
    let (folder, node) = Node::alone();
    let mut import = PipedImport::start(folder.path(), &node.http, "redis:1");
    let soon = UNIX_EPOCH.elapsed().expect("a time").as_millis() + 5_000;
    let brief = format!(r#"{{"member":"brief","value":"v","expires_at":{soon}}}"#);
    import.send(&part("hash", &format!(r#"{brief},{{"member":"a","value":"v"}}"#)));
    wait_for("the sweep", || node.run(&["get", "redis:1", "hash"]).out.contains(r#""count":1"#));
    import.send(&part("hash", r#"{"member":"b","value":"v"}"#));
    import.end().ok();
    assert_eq!(ask(&mut select(&node, 1), "HLEN hash"), ":2");
}

#[test]
fn an_import_fails_if_a_client_changes_a_collection_between_its_parts() {
    let (folder, node) = Node::alone();
    let cases = [
        ("hash", r#"{"member":"N","value":"v"}"#, "HSET hash x 1"),
        ("list", r#"{"value":"v","index":N}"#, "RPUSH list x"),
        ("set", r#"{"member":"N"}"#, "DEL set"),
        ("zset", r#"{"member":"N","score":1}"#, "ZADD zset 1 x"),
        ("stream", r#"{"id":"N-1","fields":["f","v"]}"#, "DEL stream"),
    ];
    let parts = |n: &str| -> String {
        cases.iter().map(|(kind, member, _)| part(kind, &member.replace('N', n))).collect()
    };
    // With two addresses, the parts travel in separate imports, so only the command sees them all.
    for (database, server, code, message) in [
        (1, node.http.clone(), 4, "5 rows rejected"),
        (2, format!("{0},{0}", node.http), 5, "5 collections"),
    ] {
        let mut redis = select(&node, database);
        let mut import = PipedImport::start(folder.path(), &server, &format!("redis:{database}"));
        import.send(&parts("1"));
        wait_for("the first parts", || ask(&mut redis, "EXISTS hash list set zset stream") == ":5");
        for (_, _, change) in cases {
            assert!(ask(&mut redis, change).starts_with(':'), "{change}");
        }
        import.send(&parts("2"));
        let said = import.end();
        assert!(said.code == code && format!("{said:?}").contains(message), "{said:?}");

        let again = ["import", &format!("redis:{database}"), "-", "--server", &server];
        run_with(folder.path(), &again, ["2", "1", "2"].map(parts).concat().as_bytes()).ok();
    }
}

#[test]
fn a_restore_at_the_listed_time_finds_the_store_and_leaves_out_expired_fields() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = folder.path().join("store").display().to_string();
    let options = ["--shards", "1", "--backup-url", &store, "--backup-key", "none"];
    let node = Node::start_with(folder.path(), &options);
    let mut redis = select(&node, 3);
    fill(&mut redis, 2_000);
    assert_eq!(ask(&mut redis, "HSETEX h EX 4 FIELDS 1 f0 v"), ":1");
    node.run(&["backup", "now"]).ok();
    wait_for("the field expires", || ask(&mut redis, "HLEN h") == ":1999");
    assert_eq!(ask(&mut redis, "FLUSHDB"), "+OK");

    let list = node.run(&["backup", "list"]).ok();
    let taken = list.split_whitespace().find(|word| word.ends_with('Z')).expect("a time");
    let elsewhere = tempfile::tempdir().expect("a folder");
    let restore = ["backup", "restore", "redis:3", "--at", taken, "--server", &node.http];
    run_with(elsewhere.path(), &restore, b"").ok();
    assert_eq!(ask(&mut redis, "HLEN h"), ":1999");
    assert_eq!(node.run(&["backup", "list"]).ok(), list, "the restore needs no later backup");
}

#[test]
fn the_state_of_a_monoid_keeps_its_expiry_time_in_every_copy() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = folder.path().join("store").display().to_string();
    let options = ["--shards", "1", "--backup-url", &store, "--backup-key", "none"];
    let node = Node::start_with(folder.path(), &options);
    let run = |line: &str| crate::lines::run(&node, line).ok();
    let rows = |table: &str| run(&format!("export {table} --rows-only"));
    for line in ["table create t --monoid sum:i64 --ttl 1h", "merge t k 5", "backup now"] {
        run(line);
    }
    let original = rows("t");
    assert!(original.contains("expires_at"), "{original}");
    run("backup restore t --as restored");
    assert_eq!(rows("restored"), original);
    for format in ["ndjson", "csv", "parquet"] {
        run(&format!("export t --format {format} --to {format}"));
        run(&format!("import {format} {format}"));
        assert_eq!(rows(format), original, "{format}");
    }
    run("merge csv k 1");
    assert_eq!(run("get csv k"), "6\n");

    run("table create lasting --monoid sum:i64");
    run("import lasting ndjson");
    assert!(!rows("lasting").contains("expires_at"));
}

#[test]
fn an_import_from_redis_succeeds_while_fields_and_whole_hashes_expire() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--resp-standalone", "127.0.0.1:0"]);
    let address = node.resp_standalone.as_ref().expect("an address");
    let mut source = Connection::open(address);
    fill(&mut source, 3_000);
    let script = "for n = 1, 3000 do redis.call('HSETEX', 'h', 'PX', n * 4, 'FIELDS', 1, n, 'v') end \
        for n = 1, 100 do redis.call('HSETEX', n, 'PX', n * 100, 'FIELDS', 1, 'f', 'v') end return 1";
    assert_eq!(source.ask(&["EVAL", script, "0"]), ":1");
    node.run(&["import", "redis:1", &format!("redis://{address}")]).ok();
    let members = node.run(&["get", "redis:1", "h", "--members"]).ok();
    assert_eq!(members.matches(r#""member":"f"#).count(), 3_000);
}

#[test]
fn no_read_of_a_key_finds_a_hash_whose_last_field_has_expired() {
    let (_folder, node) = Node::alone();
    for database in [0, 1] {
        let mut redis = select(&node, database);
        let reads = ["EXISTS h", "TYPE h", "TTL h", "GET h", "MEMORY USAGE h", "RANDOMKEY"];
        let missing = reads.map(|read| ask(&mut redis, read));
        assert_eq!(ask(&mut redis, "HSETEX h EX 600 FIELDS 1 f v"), ":1");
        assert_eq!(ask(&mut redis, "TYPE h"), "+hash");
        assert_eq!(ask(&mut redis, "HSETEX h PX 20 FIELDS 1 f v"), ":1");
        wait_for("the field expires", || ask(&mut redis, "HLEN h") == ":0");
        assert_eq!(reads.map(|read| ask(&mut redis, read)), missing);
    }
}

#[test]
fn a_command_between_databases_names_the_real_limit() {
    let (_folder, node) = Node::alone();
    for line in ["MOVE k 2", "SWAPDB 1 2", "COPY k k DB 2"] {
        assert!(ask(&mut select(&node, 1), line).contains("different shards"), "{line}");
    }
}
