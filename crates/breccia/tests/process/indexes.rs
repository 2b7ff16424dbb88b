//! `breccia index`, and the other commands on tables that have indexes.

mod paging;

use std::fs;

use breccia_testkit::process::Node;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::lines::{assert_fails, run, run_all};

/// Enough rows that each shard builds an index in the background.
const ROWS: u32 = 300;

/// Starts a node with a backup store, and with the imported table `t`.
fn start() -> (TempDir, Node) {
    let folder = tempfile::tempdir().expect("a folder");
    let settings = "backup_url = \"backups\"\nbackup_key = \"none\"\n";
    fs::write(folder.path().join("breccia.toml"), settings).expect("writes");
    for (file, fraction) in [("whole.json", ""), ("halves.json", ".5")] {
        let row = |id| format!(r#"{{"id":{id},"a":"s{id}","b":{id}{fraction},"tags":[]}}"#);
        let rows: Vec<_> = (0..ROWS).map(row).collect();
        fs::write(folder.path().join(file), rows.join("\n")).expect("writes");
    }
    let node = Node::start_with(folder.path(), &["--shards", "2"]);
    run(&node, "import t whole.json --key {id}").ok();
    (folder, node)
}

#[track_caller]
fn document(node: &Node, line: &str) -> Value {
    serde_json::from_str(&run(node, &format!("{line} --json")).ok()).expect("JSON")
}

/// Asserts that both shards find the one row with `b` from 7 to below 8 through an index.
#[track_caller]
fn assert_indexed(node: &Node, table: &str) {
    let query = format!("select _key from {table} where b >= 7 and b < 8");
    assert_eq!(node.run(&["sql", "--format", "csv", &query]).ok(), "_key\n7\n");
    let explain = format!("explain analyze {query}");
    let plan = node.run(&["sql", "--format", "csv", &explain]).ok();
    assert!(plan.contains("Index Scan") && plan.contains("read=1 shards=2"), "{plan}");
    // Only the analytical engine has `median`.
    let explain = format!("explain analyze with unused as (select median(1)) {query}");
    let plan = node.run(&["sql", "--format", "csv", &explain]).ok();
    assert!(plan.contains("used the index on 2 of 2 shards"), "{plan}");
}

#[test]
fn an_index_is_created_once_and_invalid_ones_are_rejected_with_the_cause() {
    let (_folder, node) = start();
    let first = document(&node, "index create t b,a");
    assert_eq!(first["created"], true);
    assert_eq!(first["index"]["state"], "ready");
    assert_indexed(&node, "t");
    let second = run(&node, "index create t b,a").ok();
    assert_eq!(second, "index b,a of t already exists: built on 2 of 2 shards\n");
    assert_eq!(document(&node, "index list")["indexes"][0]["id"], first["index"]["id"]);

    for (line, cause) in [
        ("index create none a", "none"),
        ("index create t color", "\"color\" is not declared"),
        ("index create t tags", "type json"),
        ("index create t a,a", "twice"),
        ("index create t a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p,q", "1 to 16 columns"),
        ("index create t id --name b,a", "already exists"),
        ("index create t id --name .", "part of a URL"),
        ("index create t id --name ..", "part of a URL"),
        ("index drop t a,b", "no index \"a,b\""),
    ] {
        assert_fails(&run(&node, line), 4, &[cause]);
    }
    assert_fails(&node.run(&["index", "create", "t", "a,b desc"]), 4, &["both directions"]);
    for dropped in [true, false] {
        assert_eq!(document(&node, "index drop t b,a --if-exists")["dropped"], dropped);
    }
}

#[test]
fn an_index_follows_its_table_through_publishes_exports_restores_and_new_types() {
    let (folder, node) = start();
    run(&node, "index create t b --name by_b").ok();
    let widened = run(&node, "import t halves.json --key {id} --replace");
    assert!(widened.code == 0 && widened.err.contains("is being rebuilt"), "{widened:?}");
    assert_indexed(&node, "t");
    run(&node, "table rollback t").ok();
    assert_indexed(&node, "t");

    run_all(&node, &["export t --to out", "import imported out"]);
    run_all(&node, &["backup now", "index create t a --no-wait"]);
    let restored = run(&node, "backup restore t --as restored");
    for note in ["restored has the index by_b (b)", "lacks the index a that t has now"] {
        assert!(restored.code == 0 && restored.err.contains(note), "{restored:?}");
    }
    run(&node, "index drop t a").ok();
    for table in ["imported", "restored"] {
        let described = document(&node, &format!("table describe {table}"));
        assert_eq!(described["indexes"], json!([{ "name": "by_b", "columns": ["b"] }]));
    }
    assert_indexed(&node, "restored");

    fs::write(folder.path().join("lists.json"), r#"{"id":1,"a":"s","b":[1],"tags":[]}"#)
        .expect("writes");
    let replaced = run(&node, "import restored lists.json --key {id} --replace");
    assert!(replaced.code == 4 && replaced.err.contains("does not fit column b"), "{replaced:?}");

    let disabled = run(&node, "table alter t --column b:json");
    assert!(disabled.err.contains("warning: index by_b of t is disabled"), "{disabled:?}");
    assert_eq!(document(&node, "index list t")["indexes"][0]["state"], "disabled");
    run_all(&node, &["table alter t --column b:integer", "index create t b --name by_b"]);
    assert_indexed(&node, "t");
}
