//! The short path returns what the full path returns, and leaves all doubtful queries to it.

use std::sync::Arc;

use breccia_node::{Credentials, IndexState, Node};
use breccia_sql::{Asked, Parameter, Sql, SqlError};
use breccia_testkit::waiting::PATIENCE;
use breccia_types::{AccessMode, ColumnType, Grant, Right, TableKind, TableOptions};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::concat_batches;
use futures::TryStreamExt;
use serde_json::json;

use crate::cluster::cluster_with;
use crate::support::{column, loaded, node, put, rows, sql, table, text};

const COLUMNS: &str =
    "seller:text price:decimal(9,2) n:integer f:float ok:boolean day:date due:timestamp more:json";

/// Queries that take the short path, and their parameters.
const SHORT: &str = r#"
    select * from t where _key = $1 | 000007
    select * from t where _key = 'none'
    select f from t where _key = 'zero'
    select _key, _value from t where 'bad' = _key;
    SELECT o.N AS "Count", "f" FROM T o WHERE o._key IN (?, ?, ?) ORDER BY 2 | 000003 000001 000003
    select n from t where _key in ('000001', '000002', '000003') and not ok order by n desc
    select * from v where _key = 'k' and _version <= now()
    select * from t where seller = $1 order by _key | s1
    select _key from t where seller is null and ok order by f desc, _key
    select _key from t where seller in ('s0', 's2') and n not in (2, 3) and f <> -1.5 order by 1
    select _key from t where seller like 's%' and day between $1 and date '2020-01-04' order by 1 | 2020-01-02
    select _key from t where starts_with(seller, 's1') and _key > '000010' order by _key limit 3
    select _key, price as p from t where seller = 's1' order by p, _key limit ? offset ? | 4 2
    select _key from t where seller = 's1' order by price desc, _key desc limit 5
    select _key from t where seller = 's1' order by price nulls first, _key limit 5
    select _key from t where seller = 's1' order by price desc nulls last, _key limit 5
    select _key from t where seller = $1 and (price > $2 or (price = $2 and _key > $3)) order by price, _key limit 4 | s1 1.50 000001
    select _key from t where seller = $1 and (price, _key) >= ($2, $3) order by price, _key limit 4 | s1 1.50 000001
    select _key from t where seller = 's1' and (t.price, _key) < (1.5, '000013') order by 1
    select _key, f, n from t where seller = 's1' and (f, n) > (-1.5, 16) order by 1
    select _key from t where (due, _key) > (timestamp '2020-01-01 00:30:00', '1') order by due limit 3
    select _key from t where seller = 's2' and (ok, _key) > ($1, '000013') order by 1 | false
    select _key from t where due <= now() order by due limit 5
    select _key from t where due > '2020-01-01T01:30:00+01:00' and f >= 1e0 order by due
"#;

/// Queries that take the full path, where some of them fail.
const FULL: &str = r#"
    select * from t where _key = 'bad'
    select f from t where _key = 'zero' and f = 0
    select n from t where _key = 7
    select n from t where _key = $1
    select n from t where _key = $2 | a b
    select n, n from t where _key = '000001'
    select "N" from t where _key = '000001'
    select n as f from t where _key in ('000001', '000002') order by f
    select _key from t where n = 1
    select _key from t where seller = 's1' and n < 1.5
    select _key from t where seller = 's1' and price = 1.504
    select _key from t where seller = 's1' and day = '2020-02-30'
    select _key from t where seller like 's_%' order by 1
    select n from t where seller = 'bad'
    select _key from t where seller = 'bad' and (n = 0 or _key = 'bad')
    select _key from t where seller = 'bad' and (f, n) > (-1.5, 16) order by 1
    select _key from t where seller = 's1' and (price, _key) > ($1, $2) order by 1 | 1.495 z
    select _key from t where seller = 's1' limit 0
"#;

#[derive(Debug, PartialEq)]
struct Outcome {
    rows: RecordBatch,
    skipped: u64,
    shards_asked: usize,
}

async fn offers(node: &Node) {
    let values = (0..40).map(|n: i32| {
        json!({
            "seller": (n % 11 != 0).then(|| format!("s{}", n % 3)),
            "price": (n % 5 != 0).then(|| f64::from(n % 4) + 0.5),
            "n": n,
            "f": f64::from(n % 7) - 3.5,
            "ok": n % 2 == 0,
            "day": format!("2020-01-{:02}", n % 9 + 1),
            "due": format!("2020-01-01T00:{n:02}:00Z"),
            "more": { "tags": [n] },
        })
    });
    let t = loaded(node, "t", COLUMNS, values).await;
    put(node, &t, "bad", r#"{"seller":"bad","n":"many"}"#).await;
    put(node, &t, "zero", r#"{"seller":"z","f":-0.0}"#).await;
    create_index(node, "seller,price").await;
    create_index(node, "due").await;
}

async fn create_index(node: &Node, columns: &str) {
    let columns: Vec<_> = columns.split(',').map(str::to_owned).collect();
    let indexes = node.indexes();
    indexes.create("t", &columns, None).await.unwrap();
    let building = async {
        while indexes.list(Some("t")).await.unwrap().iter().any(|it| it.state != IndexState::Ready)
        {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, building).await.expect("the index is built");
}

async fn run(sql: &Sql, case: &str, asked: &Asked) -> Result<(Outcome, bool), SqlError> {
    let (query, parameters) = case.split_once('|').unwrap_or((case, ""));
    let parameters = parameters.split_whitespace().map(Parameter::untyped).collect();
    let answer = sql.query_with(query, parameters, asked, &Arc::default()).await?;
    let batches: Vec<_> = answer.batches.try_collect().await?;
    let coverage = answer.report.coverage();
    let outcome = Outcome {
        rows: concat_batches(&answer.schema, &batches).unwrap(),
        skipped: coverage.read.skipped,
        shards_asked: coverage.shards_asked,
    };
    Ok((outcome, answer.report.is_short()))
}

/// Asserts that both paths agree, and returns whether the short one was taken.
async fn is_short(sql: &Sql, case: &str) -> bool {
    let found = run(sql, case, &Asked::default()).await;
    let expected = run(&sql.clone().without_short_path(), case, &Asked::default()).await;
    assert_eq!(found.as_ref().map(|it| &it.0), expected.as_ref().map(|it| &it.0), "{case}");
    found.is_ok_and(|(_, is_short)| is_short)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_paths_return_the_same_rows_types_and_errors() {
    let node = node().await;
    offers(&node).await;
    let versioned = TableOptions { kind: TableKind::Versioned, ..TableOptions::default() };
    let v = table(&node, "v", versioned).await;
    put(&node, &v, "k", "value").await;
    let sql = sql(&node);
    for (cases, expected) in [(SHORT, true), (FULL, false)] {
        for case in cases.trim().lines() {
            assert_eq!(is_short(&sql, case).await, expected, "{case}");
        }
    }
    let query = "select n from t where seller = 's0'";
    assert!(text(&sql, "select n from t where seller = 'bad'").await.is_err());
    let plan = rows(&sql, &format!("explain {query}")).await;
    let route = json!({ "runs": "short path", "plan": "looks up the index seller,price" });
    assert_eq!(plan.last(), Some(&route));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_result_that_is_too_large_comes_from_the_full_path() {
    let node = node().await;
    let values = (0..8).map(|_| json!({ "n": 1, "filler": "x".repeat(100_000) }));
    loaded(&node, "t", "n:integer", values).await;
    create_index(&node, "n").await;
    let sql = sql(&node);
    assert!(is_short(&sql, "select _key from t where n = 1 order by _key").await);
    assert!(!is_short(&sql, "select * from t where n = 1 order by _key").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_statement_is_checked_against_the_permissions_of_each_user() {
    let node = node().await;
    offers(&node).await;
    let prefix = Grant { right: Right::Read, on: Some("t".into()), prefix: Some("00001".into()) };
    let mut tokens = Vec::new();
    for (name, grant) in [("admin", Grant::everywhere(Right::Admin)), ("shop", prefix)] {
        node.access().create_user(name).await.unwrap();
        node.access().set_grant(name, grant, true).await.unwrap();
        tokens.push(node.access().create_token(name, None).await.unwrap());
    }
    node.access().set_access_mode(AccessMode::Mixed).await.unwrap();
    let credentials = Credentials { user: None, secret: tokens.remove(1).secret, from: None };
    let owner = sql(&node);
    let user = owner.at(node.asked_by(node.access().sign_in(credentials).await.unwrap()));
    for (condition, is_permitted) in [
        ("_key = '000010'", true),
        ("_key in ('000010', '000020')", false),
        ("seller = 's1' and _key like '00001%'", true),
        ("seller = 's1'", false),
    ] {
        let query = format!("select n from t where {condition} order by n");
        assert!(is_short(&owner, &query).await, "{query}");
        assert_eq!(is_short(&user, &query).await, is_permitted, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_sees_a_write_and_a_change_of_columns_at_once() {
    let cluster = cluster_with(offers).await;
    let engines: Vec<_> = cluster.nodes.iter().map(sql).collect();
    let node = &cluster.nodes[0];
    let t = node.table("t").await.unwrap();
    let by_key = "select n from t where _key = 'new'";
    for (n, sql) in engines.iter().enumerate() {
        put(node, &t, "new", json!({ "seller": format!("new{n}"), "n": n }).to_string()).await;
        for query in [by_key, &format!("select n from t where seller = 'new{n}'")] {
            assert_eq!(text(sql, query).await, Ok(n.to_string()));
            assert!(is_short(sql, query).await, "{query}");
        }
    }
    node.catalog().describe_columns("t", vec![column("n", ColumnType::Text)], None).await.unwrap();
    for sql in engines.iter().rev() {
        assert_eq!(rows(sql, by_key).await, [json!({ "n": "2" })]);
    }
    drop(engines);
    cluster.shut_down().await;
}
