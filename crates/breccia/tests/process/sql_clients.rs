//! SQL with parameters from the Rust client, the command line and pandas.

use breccia_client::{Client, Code, Parameter};
use breccia_testkit::process::{Cluster, Node};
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
fn a_sum_of_counters_as_text_is_rejected_with_the_column_to_use() {
    let (_folder, node) = Node::alone();
    node.run(&["table", "create", "n", "--monoid", "count"]).ok();
    node.run(&["merge", "n", "a", "9"]).ok();
    let sum =
        |column| node.run(&["sql", "--format", "csv", &format!("select sum({column}) from n")]);
    let said = sum("_value");
    assert!(said.code != 0 && said.err.contains("use _number"), "{said:?}");
    assert_eq!(sum("_number").ok(), "sum\n9\n");
}

#[test]
fn the_command_line_runs_a_statement_of_several_megabytes() {
    let (_folder, node) = Node::alone();
    let text = "x".repeat(1_000);
    let rows = Vec::from_iter((0..5_000).map(|id| format!("({id}, '{text}')"))).join(", ");
    node.run(&["sql", "--write", "create table t (id int primary key, s text)"]).ok();
    let insert = format!("insert into t values {rows}");
    assert_eq!(node.run_with(&["sql", "--write"], insert.as_bytes()).ok(), "INSERT 0 5000\n");
    let query = format!("select count(*), sum(length(s)) from (values {rows}) v(id, s)");
    let result = node.run_with(&["sql", "--format", "csv"], query.as_bytes()).ok();
    assert_eq!(result, "count,sum\n5000,5000000\n");
}

#[test]
fn a_declaration_of_more_columns_than_a_query_returns_warns_of_rows_that_do_not_fit() {
    let (_folder, node) = Node::alone();
    node.run(&["table", "create", "t"]).ok();
    node.run(&["put", "t", "a", r#"{"c1700":"text"}"#]).ok();
    let columns = Vec::from_iter((1..=1_700).map(|number| format!("--column=c{number}:integer")));
    let mut alter = vec!["table", "alter", "t"];
    alter.extend(columns.iter().map(String::as_str));
    let said = node.run(&alter);
    assert!(
        said.err.contains("queries fail on some rows") && said.err.contains("c1700"),
        "{said:?}"
    );
}

#[test]
fn the_recipe_for_pandas_keeps_values_exact_and_reports_incomplete_results() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--postgres", "127.0.0.1:0"]);
    interop::run(&node, &["recipes.py", node.postgres.as_deref().expect("an address")]);
}
