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
