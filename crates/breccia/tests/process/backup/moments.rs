//! Restoring a table to a moment between two backups.

use std::time::UNIX_EPOCH;

use breccia_testkit::process::{Node, breccia, serve};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;

use super::tables::{contents, json, start};
use crate::lines::{assert_fails, run, run_all};

/// The current time in microseconds, as `--at` accepts it.
pub(super) fn now() -> u128 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_micros()
}

fn import(node: &Node, arguments: &str, rows: std::ops::Range<u32>, day: u32) {
    let rows: String = rows.map(|id| format!("{{\"id\":{id},\"day\":{day}}}\n")).collect();
    let arguments: Vec<_> = arguments.split(' ').collect();
    node.run_with(
        &[&["import"], &arguments[..], &["-", "--key", "{id}"]].concat(),
        rows.as_bytes(),
    )
    .ok();
}

#[test]
fn a_table_returns_as_it_was_at_any_moment_across_splits_and_after_its_drop() {
    let (_folder, node) = start();
    run(&node, "table create t --changes 1h").ok();
    import(&node, "t", 0..300, 1);
    run(&node, "backup now").ok();
    let mut moments = Vec::new();
    let mut mark = || moments.push((contents(&node, "t").1, now()));
    mark();
    import(&node, "t", 200..400, 2);
    run_all(&node, &["del t 7", "put t short lived --ttl 1h"]);
    mark();
    run(&node, "split --to 5").ok();
    let range = format!("http://{}/v1/tables/t/rows?from=1&to=3", node.http);
    let deleted = std::process::Command::new("curl").args(["-sf", "-X", "DELETE", &range]).output();
    assert!(deleted.expect("curl runs").status.success());
    import(&node, "t", 250..260, 3);
    mark();
    run(&node, "table drop t").ok();
    let dropped = now();

    assert_fails(&run(&node, &format!("backup export t --at {dropped}")), 4, &["backup now"]);
    let late = run(&node, &format!("backup restore t --at {dropped}"));
    assert_fails(&late, 4, &["made backup 2", "was dropped or replaced at", "nothing was changed"]);
    for (rows, moment) in &moments {
        run(&node, &format!("backup restore t --replace --at {moment}")).ok();
        assert_eq!(&contents(&node, "t").1, rows);
    }
    assert_eq!(json(&node, "table describe t")["changes_ms"], 3_600_000);
    run(&node, "table rollback t").ok();
    assert_eq!(contents(&node, "t").1, moments[1].0);
}

#[test]
fn versions_sums_and_redis_collections_return_as_they_were_before_a_mistake() {
    let (_folder, node) = start();
    let tables = ["versions", "sums", "redis"];
    run_all(
        &node,
        &["table create versions --kind versioned", "table create sums --monoid sum:i64"],
    );
    let mut redis = Connection::open(&node.resp);
    let members: Vec<_> = (0..2_500).map(|number| number.to_string()).collect();
    let members: Vec<_> = members.iter().map(String::as_str).collect();
    redis.ask(&[&["RPUSH", "list"], &members[..]].concat());
    for table in tables {
        run(&node, &format!("table alter {table} --changes 1h")).ok();
    }
    run_all(&node, &["put versions a 1", "merge sums k 5", "backup now"]);
    run_all(&node, &["put versions a 2", "put versions b 1", "del versions b", "merge sums k 2"]);
    redis.ask(&["LPOP", "list", "700"]);
    redis.ask(&[&["SADD", "set"], &members[..]].concat());
    redis.ask(&["SETBIT", "bits", "3000000", "1"]);
    redis.ask(&["SET", "text", "kept", "EX", "3600"]);
    let (before, moment) = (tables.map(|table| contents(&node, table).1), now());
    redis.ask(&["FLUSHALL"]);
    run_all(&node, &["del versions a", "merge sums k 100"]);
    for (table, rows) in tables.iter().zip(before) {
        run(&node, &format!("backup restore {table} --replace --discard-writes --at {moment}"))
            .ok();
        assert!(contents(&node, table).1 == rows, "{table} differs");
    }
}

#[test]
fn a_moment_that_is_not_covered_is_rejected_with_its_cause() {
    let (_folder, node) = start();
    run_all(&node, &["table create plain", "table create brief --changes 1s"]);
    run_all(&node, &["table create paused --changes 1h", "backup now"]);
    run_all(&node, &["table create later --changes 1h", "table alter paused --changes never"]);
    run_all(&node, &["table alter paused --changes 1h", "put brief k live"]);
    let moment = now();
    wait_for("the changes since the moment have expired", || {
        let followed = run(&node, &format!("changes brief --since {moment} --until-current"));
        followed.err.contains("but not those since")
    });
    run(&node, "put brief k live").ok();
    for (arguments, cause) in [
        (format!("plain --at {moment}"), "had no change feed"),
        (format!("brief --at {moment}"), "less time than passed"),
        (format!("paused --at {moment}"), "was turned off"),
        (format!("later --at {moment}"), "has no table named later"),
        ("brief --at 1d".to_owned(), "the oldest backup is 1"),
        ("brief --at 2999-01-01".to_owned(), "in the future"),
    ] {
        assert_fails(&run(&node, &format!("backup restore {arguments} --replace")), 4, &[cause]);
    }
    assert_eq!(run(&node, "get brief k").ok().trim(), "live");
}

#[test]
fn the_backup_that_a_restore_makes_does_not_cause_the_deletion_of_the_one_that_it_needs() {
    let (_folder, node) = start();
    run_all(&node, &["table create t --changes 1h", "put t a 1", "backup now"]);
    run(&node, "backup every 1d --keep 1s").ok();
    let expired = now() + 1_000_000;
    run(&node, "put t b 2").ok();
    wait_for("the backup is older than the retention", || now() > expired);
    let (rows, moment) = (contents(&node, "t").1, now());
    run(&node, "table drop t").ok();
    let restored = run(&node, &format!("backup restore t --at {moment}"));
    assert!(restored.code == 0 && restored.err.contains("backup unpin 1"), "{restored:?}");
    assert_eq!(contents(&node, "t").1, rows);
}

#[test]
fn a_restore_to_a_moment_says_that_it_lacks_the_columns_that_were_declared_after_the_backup() {
    let (_folder, node) = start();
    run_all(&node, &["table create t --changes 1h --column id:integer", "backup now"]);
    let restore = |name| run(&node, &format!("backup restore t --at {} --as {name}", now()));
    let unchanged = restore("before");
    assert!(!unchanged.err.contains("pinned") && !unchanged.ok().contains("columns"));
    import(&node, "t", 0..3, 1);
    assert!(restore("after").ok().contains("the columns are those of the backup"));
}

/// etcd#14303 and pegasus#1964.
#[test]
fn a_restored_cluster_keeps_feeds_and_previous_copies_but_rejects_old_cursors() {
    let (folder, node) = start();
    run_all(&node, &["table create t --changes 1h", "put t k good", "table stage t"]);
    run_all(&node, &["put t:next k bad", "table publish t", "split --to 3"]);
    run_all(&node, &["changes t --cursor-file cursor --exec cat --until-current", "backup now"]);
    drop(node);
    std::fs::rename(folder.path().join("data"), folder.path().join("lost")).expect("renames");
    let node =
        Node::launch(folder.path(), serve(breccia(folder.path()), &["--restore", "backups"]));
    let resumed = run(&node, "changes t --cursor-file cursor --exec cat --until-current");
    assert_fails(&resumed, 4, &["before this one was restored", "delete cursor"]);
    run(&node, "table rollback t").ok();
    let copy = run(&node, "changes t --initial --until-current").ok();
    assert!(copy.matches("\"key\"").count() == 1 && copy.contains("good"), "{copy}");
}

#[test]
fn a_restore_follows_a_table_through_a_swap() {
    let (_folder, node) = start();
    let sql = |text: &str| node.run_with(&["sql", "--write", text], b"").ok();
    run_all(&node, &["table create t --changes 1h", "table create u --changes 1h"]);
    import(&node, "t", 0..3, 1);
    import(&node, "u", 5..9, 1);
    run(&node, "backup now").ok();
    let backed_up = contents(&node, "t").1;
    for (from, to) in [("t", "aside"), ("u", "t"), ("aside", "u")] {
        sql(&format!("alter table {from} rename to {to}"));
    }
    import(&node, "u", 2..4, 2);
    let (rows, moment) = (contents(&node, "u").1, now());

    run(&node, "backup restore u --as copy").ok();
    assert_eq!(contents(&node, "copy").1, backed_up);
    run(&node, "table drop u").ok();
    run(&node, &format!("backup restore u --at {moment}")).ok();
    assert_eq!(contents(&node, "u").1, rows);

    assert_fails(&run(&node, "backup restore 1 u --as other"), 4, &["has been renamed to t"]);
    run(&node, "backup restore 1 t --by-name --as other").ok();
    assert_eq!(contents(&node, "other").1, backed_up);
}
