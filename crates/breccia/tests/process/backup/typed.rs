//! Restores and feeds of typed tables, through the command line.

use breccia_testkit::process::Node;
use serde_json::Value;

use super::moments::now;
use super::tables::start;
use crate::lines::run;

const CREATE: &str =
    "create table t (id serial primary key, n int check (n > 0)) with (changes = '1h')";

#[track_caller]
fn write(node: &Node, sql: &str) -> Value {
    serde_json::from_str(&node.run(&["sql", "--write", "--json", sql]).ok()).expect("JSON")
}

/// tidb#44716
#[test]
fn a_restored_table_has_the_rows_and_the_schema_of_its_time_and_a_fresh_identity() {
    let (_folder, node) = start();
    write(&node, CREATE);
    write(&node, "insert into t values (default, 1), (5000, 2)");
    run(&node, "backup now").ok();
    let in_backup = run(&node, "export t --rows-only").ok();
    write(&node, "alter table t rename n to units");
    let at_moment = run(&node, "export t --rows-only").ok();
    assert_eq!(at_moment.matches("units").count(), 2, "{at_moment}");
    let moment = now();
    write(&node, "delete from t");
    write(&node, "alter table t drop units");

    run(&node, "backup restore t --as copied").ok();
    run(&node, &format!("backup restore t --replace --at {moment}")).ok();
    for (table, column, rows) in [("copied", "n", in_backup), ("t", "units", at_moment)] {
        assert_eq!(node.run(&["export", table, "--rows-only"]).ok(), rows);
        let inserted =
            write(&node, &format!("insert into {table} ({column}) values (3) returning id"));
        assert!(inserted["rows"][0]["id"].as_i64() > Some(5_000), "{inserted}");
        let put = node.run(&["put", table, "7", &format!(r#"{{"id":7,"{column}":0}}"#)]);
        assert!(put.code != 0 && put.err.contains("t_n_check"), "{put:?}");
    }
}

#[test]
fn restores_imports_and_staged_copies_keep_the_shard_key() {
    let (_folder, node) = start();
    write(
        &node,
        "create table t (a text, b int, c int, primary key (a, b, c)) with (shard_key = (a, b))",
    );
    write(&node, "insert into t select 'x/y', i, i from generate_series(1, 20) i");
    run(&node, "backup now").ok();
    let export = run(&node, "export t").ok();
    node.run_with(&["import", "imported", "-"], export.as_bytes()).ok();
    run(&node, "table stage imported").ok();
    write(&node, "alter table t set (shard_key = a)");
    let shard_key = |table: &str| {
        let described = node.run(&["table", "describe", table, "--json"]).ok();
        serde_json::from_str::<Value>(&described).expect("JSON")["schema"]["shard_key"].to_string()
    };
    assert_eq!(shard_key("t"), r#"["a"]"#);
    run(&node, "backup restore t --replace").ok();
    for table in ["t", "imported", "imported:next"] {
        assert_eq!(shard_key(table), r#"["a","b"]"#, "{table}");
    }
    assert!(run(&node, "table describe t").ok().contains("shard key"));
    assert_eq!(
        write(&node, "delete from t where a = 'x/y' and b = 7 returning c")["rows"][0]["c"],
        7
    );
}

#[test]
fn a_feed_shows_rewritten_rows_and_restarts_after_a_truncate() {
    let (_folder, node) = start();
    write(&node, CREATE);
    write(&node, "insert into t (n) values (1), (2)");
    run(&node, "changes t --initial --cursor-file cursor --exec cat --until-current").ok();
    let follow = || run(&node, "changes t --cursor-file cursor --exec cat --until-current");
    write(&node, "alter table t rename n to units");
    let changes = follow().ok();
    assert_eq!(changes.matches("units").count(), 2, "{changes}");
    write(&node, "truncate t");
    let ended = follow();
    assert!(ended.code != 0 && ended.err.contains("initial"), "{ended:?}");
}
