//! What an export writes, an import makes the same table of.

mod arbitrary;
mod collections;
mod definitions;

use std::io::Read;
use std::process::Stdio;

use breccia_testkit::process::{Cluster, Node, Signal, breccia};
use serde_json::Value;

/// Exports a table in a format and imports that, as through a pipe. Returns what was exported.
#[track_caller]
fn copy(node: &Node, from: &str, to: &str, format: &str) -> String {
    let export = node.run(&["export", from, "--format", format]).ok();
    node.run_with(&["import", to, "-"], export.as_bytes()).ok();
    export
}

/// Everything that there is to know of a table's rows.
#[track_caller]
fn all_of(node: &Node, table: &str) -> String {
    node.run(&["export", table, "--rows-only"]).ok()
}

#[track_caller]
fn options_of(node: &Node, table: &str) -> Value {
    let table = node.run(&["table", "describe", table, "--json"]).ok();
    let mut table: Value = serde_json::from_str(&table).expect("JSON");
    let table = table.as_object_mut().expect("an object");
    table.retain(|name, _| !["id", "name", "key_template"].contains(&name.as_str()));
    Value::Object(table.clone())
}

#[test]
fn a_table_with_all_its_versions_comes_back_from_either_format() {
    let (_dir, node) = Node::alone();
    node.run(&["table", "create", "t", "--kind", "versioned"]).ok();
    for (key, value, version) in [
        ("a", "{\"price\": 1.50}", "2026-01-01"),
        ("a", "", "2026-01-02"),
        ("a", "text", "-1"),
        ("b", "base64:", "2026-01-01"),
        ("gone", "was here", "2026-01-01"),
    ] {
        node.run(&["put", "t", key, value, "--version", version]).ok();
    }
    node.run_with(&["put", "t", "a", "-", "--version", "5"], b"a\r\n\n\"b\",").ok();
    let bytes = ["put", "t", "/w==", "/v8A", "--key-base64", "--value-base64", "--version", "7"];
    node.run(&bytes).ok();
    node.run(&["del", "t", "gone", "--version", "2026-01-03"]).ok();
    node.run(&["del", "t", "never", "--version", "9"]);

    let all = all_of(&node, "t");
    assert_eq!(all.lines().count(), 9, "{all}");
    let end = format!("{all}{{\"breccia_export\":\"end\"}}\n");
    assert!(copy(&node, "t", "from-ndjson", "ndjson").ends_with(&end));
    let csv = copy(&node, "t", "from-csv", "csv");
    assert!(csv.starts_with("_key,_version,_deleted,_value\n"), "{csv}");
    for table in ["from-ndjson", "from-csv"] {
        assert_eq!(all_of(&node, table), all, "{table}");
        assert_eq!(options_of(&node, table), options_of(&node, "t"));
        assert_eq!(node.run(&["get", table, "gone"]).code, 1);
        let then = ["get", table, "gone", "--as-of", "2026-01-02"];
        assert_eq!(node.run(&then).ok(), "was here\n");
    }
    let latest = node.run(&["export", "t", "--latest", "--rows-only"]).ok();
    assert_eq!(latest.lines().count(), 3, "{latest}");
}

#[test]
fn columns_come_back_with_their_types_and_versions() {
    let (_dir, node) = Node::alone();
    let csv = "id,zip,price,at\na,00501,1.50,2013-01-01,\na,10001,NA,2013-01-02\nb,\"x,y\",2,1\n";
    let args = ["import", "t", "-", "--format", "csv", "--key", "{id}", "--version", "at"];
    node.run_with(&args, csv.as_bytes()).ok();
    let export = copy(&node, "t", "from-csv", "csv");
    assert_eq!(
        export,
        "_key,_version,_deleted,id,zip,price,at,_other\n\
         a,2013-01-02T00:00:00Z,,a,\"10001\",,2013-01-02,\n\
         a,2013-01-01T00:00:00Z,,a,00501,1.50,2013-01-01,\n\
         b,1970-01-01T00:00:00.000001Z,,b,\"x,y\",2,\"1\",\n"
    );
    copy(&node, "t", "from-ndjson", "ndjson");
    // As a spreadsheet saves it where commas are decimal ones.
    let again = export.replace("x,y", "x y").replace(',', ";").replace("x y", "x,y");
    node.run_with(&["import", "saved-again", "-"], again.as_bytes()).ok();
    for table in ["from-csv", "from-ndjson", "saved-again"] {
        assert_eq!(all_of(&node, table), all_of(&node, "t"), "{table}");
        assert_eq!(options_of(&node, table), options_of(&node, "t"), "{table}");
    }
    node.run(&["put", "t", "c", "{\"id\":\"c\",\"more\":1}"]).ok();
    let whole = copy(&node, "t", "with-more", "csv");
    assert!(whole.ends_with(",c,,,,\"{\"\"more\"\":1}\"\n"), "{whole}");
    assert!(node.run(&["get", "with-more", "c"]).ok().contains("\"more\":1"));
    let less = node.run(&["export", "t", "--format", "csv", "--latest", "--columns-only"]).ok();
    assert!(less.starts_with("_key,_version,id,zip,price,at\n"), "{less}");
}

#[test]
fn states_are_merged_on_where_they_are_imported() {
    let (_dir, node) = Node::alone();
    for table in ["visitors", "from-ndjson", "from-csv"] {
        node.run(&["table", "create", table, "--monoid", "hll", "--ttl", "1h"]).ok();
    }
    for visitor in ["alice", "bob"] {
        node.run(&["merge", "visitors", "page", visitor]).ok();
    }
    copy(&node, "visitors", "from-ndjson", "ndjson");
    let csv = copy(&node, "visitors", "from-csv", "csv");
    assert!(
        csv.starts_with("_key,_value,_state,_expires_at\npage,\"{\"\"estimate\"\":2,"),
        "{csv}"
    );
    for table in ["from-ndjson", "from-csv"] {
        for visitor in ["bob", "carol"] {
            node.run(&["merge", table, "page", visitor]).ok();
        }
        let row = node.run(&["get", table, "page"]).ok();
        assert!(row.contains("\"estimate\":3,"), "{row}");
    }
}

#[test]
fn expiries_come_back_where_rows_have_their_own_and_else_the_table_says() {
    let (_dir, node) = Node::alone();
    node.run(&["table", "create", "plain"]).ok();
    node.run(&["put", "plain", "a", "1", "--ttl", "1h"]).ok();
    let all = all_of(&node, "plain");
    assert!(all.contains("expires_at"), "{all}");
    for format in ["ndjson", "csv"] {
        copy(&node, "plain", format, format);
        assert_eq!(all_of(&node, format), all);
    }
    for table in ["versioned", "again"] {
        node.run(&["table", "create", table, "--kind", "versioned", "--ttl", "1h"]).ok();
    }
    node.run(&["put", "versioned", "a", "1"]).ok();
    let latest = node.run(&["export", "versioned", "--latest"]).ok();
    node.run_with(&["import", "again", "-"], latest.as_bytes()).ok();
    assert_eq!(node.run(&["export", "again", "--latest"]).ok(), latest);
}

#[test]
fn an_export_of_an_empty_table_is_no_mistake_where_there_is_a_table() {
    let (_dir, node) = Node::alone();
    node.run(&["table", "create", "empty"]).ok();
    let said = copy(&node, "empty", "empty", "ndjson");
    assert_eq!(said.lines().count(), 2);
    copy(&node, "empty", "empty", "csv");
    let said = node.run_with(&["import", "absent", "-"], b"");
    assert!(said.code == 4 && said.err.contains("breccia table create absent"), "{said:?}");
}

#[test]
fn a_live_export_of_versions_goes_on_when_the_leader_of_a_shard_dies() {
    const KEYS: usize = 40;
    const VERSIONS: usize = 500;
    let mut cluster = Cluster::start();
    cluster.wait_until_each_node_leads();
    let mut rows = String::new();
    let filling = "x".repeat(1_000);
    for version in 0..VERSIONS {
        for key in 0..KEYS {
            rows.push_str(&format!(
                "{{\"key\":\"{key:02}\",\"value\":\"{version} {filling}\",\"version\":{version}}}\n"
            ));
        }
    }
    let node = &cluster.nodes[0];
    node.run_with(&["import", "t", "-"], rows.as_bytes()).ok();

    // 20 MB are far more than all buffers hold on the way to a reader that has stopped.
    let mut export = breccia(cluster.folders[0].path())
        .args(["export", "t", "--rows-only", "--live", "--server", &node.http])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut out = export.stdout.take().expect("piped");
    let mut start = [0; 1_000];
    out.read_exact(&mut start).expect("reads");
    cluster.nodes.remove(1).end_by(Signal::KILL);
    let mut text = String::from_utf8(start.to_vec()).expect("UTF-8");
    out.read_to_string(&mut text).expect("reads");
    assert!(export.wait().expect("ends").success());

    let mut lines = text.lines();
    for key in 0..KEYS {
        for version in (0..VERSIONS).rev() {
            let line: Value = serde_json::from_str(lines.next().expect("a line")).expect("JSON");
            assert_eq!(line["key"], format!("{key:02}"));
            assert_eq!(line["version"], version);
        }
    }
    assert_eq!(lines.next(), None);
}
