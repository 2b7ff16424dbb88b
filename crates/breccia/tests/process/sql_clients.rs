//! SQL with parameters from the Rust client, the command line and pandas.

use std::process::Command;

use breccia_client::{Client, Code, Parameter};
use breccia_testkit::process::{self, Cluster, Node};
use futures::TryStreamExt;
use serde_json::{Value, json};

use crate::interop;

#[test]
fn parameters_reach_the_shards_of_all_nodes() {
    let cluster = Cluster::start();
    cluster.nodes[0].run(&["table", "create", "t", "--column", "n:integer"]).ok();
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let client = Client::connect([cluster.nodes[0].http.clone()]).await.expect("connects");
        let table = client.table("t").await.expect("exists");
        for n in 0..24 {
            table.put(format!("{n:03}"), json!({ "n": n }).to_string()).await.expect("writes");
        }
        let query = client.sql(
            "select count(*) as n, ? as id, ? as share, ? as nothing, ? - date '2026-01-01' as days
             from t where n < ? and _key not in (?) and ?",
        );
        let query = query.bind(u64::MAX).bind(0.1 + 0.2).bind(None::<&str>);
        let query = query.bind(Parameter::typed("date", "2026-01-31"));
        let query = query.bind(20).bind(["001", "it's"]).bind(true);
        let rows: Vec<Value> = query.rows().try_collect().await.expect("runs");
        let expected =
            json!({ "n": 19, "id": u64::MAX, "share": 0.1 + 0.2, "nothing": null, "days": 30 });
        assert_eq!(rows, [expected]);
        let nested = client.sql("select $1").bind([[1]]).rows::<Value>().try_next().await;
        assert_eq!(nested.expect_err("is nested").code(), Some(Code::InvalidArgument));
    });
    let query = "select count(*) as n from t where n + $1 < 0 or _key = $2";
    for node in &cluster.nodes {
        let run = |more: &[&str]| node.run(&[&["sql", query, "--format", "csv"], more].concat());
        assert_eq!(run(&["--param", "-5", "--param", "007"]).ok(), "n\n6\n");
        assert_eq!(run(&["--param", "-5", "--param", "7"]).ok(), "n\n5\n");
        assert_eq!(run(&["--params", "[-9, null]"]).ok(), "n\n9\n");
    }
}

#[test]
fn the_command_line_writes_only_when_asked_to() {
    let (_folder, node) = Node::alone();
    let write = |more: &[&str]| node.run(&[&["sql", "--write"], more].concat());
    let create = "create table t (id int primary key, n int)";
    assert!(node.run(&["sql", create]).err.contains("--write"));
    assert_eq!(write(&[create]).ok(), "CREATE TABLE\n");
    let insert = "insert into t values ($1, 5) returning n";
    for _ in 0..2 {
        let output = write(&[insert, "--param", "1", "--request-id", "once", "--json"]).ok();
        let result: Value = serde_json::from_str(&output).expect("JSON");
        assert_eq!(result["rows"], json!([{ "n": 5 }]));
    }
    assert!(write(&[insert, "--params", "[1]"]).err.contains("SQLSTATE 23505"));
    let keyless = node.run_with(&["import", "t", "-", "--format", "ndjson"], br#"{"zz":1}"#);
    assert!(keyless.err.contains("line 1: table"), "{keyless:?}");
    assert_eq!(write(&["--non-atomic", "delete from t where n = 5"]).ok(), "DELETE 1\n");
    assert!(node.run(&["sql", "--passes"]).ok().contains("delete"));
}

#[test]
fn sorting_a_counter_as_text_gets_a_note_in_every_interface() {
    let (_folder, node) = Node::alone();
    node.run(&["table", "create", "n", "--monoid", "count"]).ok();
    node.run(&["merge", "n", "a", "9"]).ok();
    for (query, has_note) in [
        ("select _key from n order by _value desc", true),
        ("select max(v) from (select _value v from n) q", true),
        ("select rank() over (order by n._value) from n, redis", true),
        ("select _key from n where _value > '10'", true),
        ("select a._key from n a join n b on a._value >= b._value", true),
        ("select _key from n where _value between 1 and 10", false),
        ("select _value from n order by _value::bigint, _key", false),
        ("select max(redis._value) from n, redis", false),
    ] {
        let said = node.run(&["sql", query, "--format", "json"]);
        assert_eq!(said.err.contains("use _number"), has_note, "{said:?}");
        let rest = |options: &[&str]| {
            let mut curl = Command::new("curl");
            curl.args(["--silent", "--fail", "--noproxy", "*"]).args(options);
            curl.args(["--json", &json!({ "sql": query }).to_string()]);
            process::run(curl.arg(format!("http://{}/v1/sql", node.http)), b"").ok()
        };
        for document in [said.ok(), rest(&[])] {
            let document: Value = serde_json::from_str(&document).expect("JSON");
            assert_eq!(document["notes"][0].is_string(), has_note, "{query}: {document}");
        }
        let stream = rest(&["--include", "--header", "accept: text/csv"]);
        assert_eq!(stream.contains(r#"breccia-notes: ["_value is"#), has_note, "{stream}");
    }
    let said = node.run(&["sql", "select sum(_value) from n"]);
    assert!(said.code != 0 && said.err.contains("use _number"), "{said:?}");
}

#[test]
fn the_recipe_for_pandas_keeps_values_exact_and_reports_incomplete_results() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--postgres", "127.0.0.1:0"]);
    interop::run(&node, &["recipes.py", node.postgres.as_deref().expect("an address")]);
}
