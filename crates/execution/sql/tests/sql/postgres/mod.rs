//! Translated queries give PostgreSQL's results, and keep the fast paths and the permissions.

use std::time::Duration;

use breccia_node::{Credentials, Node};
use breccia_postgres_dialect::Catalog;
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::{Result, Value, text};
use breccia_sql::Asked;
use breccia_testkit::cluster::{SHARDS, shut_down};
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_types::reduce::{Gaps, Misfits};
use breccia_types::{AccessMode, ColumnType, Grant, Right};
use bytes::Bytes;

use crate::cluster::cluster_with;
use crate::lookups::index;
use crate::support::{column, context, loaded, node, sql};

/// Each table is a line with its name and columns, and a line for each row.
const TABLES: &str = include_str!("tables.txt");
/// The answers of PostgreSQL 18 for the same rows, in UTC and with the locale C.UTF-8.
const ANSWERS: &str = include_str!("answers.txt");

async fn fill(node: &Node) {
    for table in TABLES.split("\n\n") {
        let mut lines = table.lines();
        let (name, columns) = lines.next().unwrap().split_once(' ').unwrap();
        loaded(node, name, columns, lines).await;
    }
}

async fn catalog_of(node: &Node) -> Catalog {
    sql(node).catalog().await.unwrap()
}

/// Returns a line for each warning and each row, or the plan. The parameters are in their text form.
async fn run(
    node: &Node,
    catalog: &Catalog,
    query: &str,
    parameters: &[&str],
    asked: Asked,
) -> Result<Vec<String>> {
    let outcome = sql(node).query_in(catalog, query, parameters, asked)?.finish().await?;
    let show = |(value, column): (&Value, &Output)| match value {
        Value::Null => "null".to_owned(),
        value => text::to_string(value, column.ty, &context()).unwrap(),
    };
    let rows = outcome.rows.iter().map(|row| row.iter().zip(&outcome.columns).map(show));
    let rows = rows.map(|cells| Vec::from_iter(cells).join("|"));
    Ok(outcome.warnings.into_iter().chain(rows).chain(outcome.plan).collect())
}

async fn answer(node: &Node, query: &str) -> String {
    answer_with(node, &catalog_of(node).await, query).await
}

async fn answer_with(node: &Node, catalog: &Catalog, query: &str) -> String {
    match run(node, catalog, query, &[], Asked::default()).await {
        Ok(lines) => lines.join("; "),
        Err(error) => format!("error {}", error.state().as_str()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_have_the_answers_of_postgresql() {
    let node = node().await;
    fill(&node).await;
    let mut wrong = Vec::new();
    for case in ANSWERS.trim_end().split("\n\n") {
        let (query, expected) = case.split_once("\n=> ").unwrap();
        let found = answer(&node, query).await;
        if found != expected {
            wrong.push(format!("{case}\nfound {found}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn programs_and_their_errors_cross_nodes() {
    let cluster = cluster_with(fill).await;
    for node in &cluster.nodes {
        let query = "select string_agg(upper(name), '' order by n desc), sum(n ^ 2) from u";
        assert_eq!(answer(node, query).await, "YTX|5");
        assert_eq!(answer(node, "select sum(1 / a) from t").await, "error 22012");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scans_use_keys_and_indexes_and_aggregate_on_the_shards() {
    let node = node().await;
    fill(&node).await;
    index(&node, "t", "d at").await;
    let catalog = catalog_of(&node).await;
    for (query, parameter, expected) in [
        ("select *, upper(s) from t where _key = $1", "000001", "Keys: [000001]"),
        ("select 1 from t where _key = any ($1)", "{a,b}", "Keys: [a, b]"),
        ("select j from t where d = $1", "1.5", "Index Scan using d on t"),
        (
            "select a from t where at <= now() order by at limit $1",
            "5",
            "at: 1 range, in order until 5",
        ),
        ("select count(*) from t where d = $1 and a % 2 = 0", "2", "Index Scan using d on t"),
        ("select max(a % 2) from t where _key like $1 || '%'", "00", "Keys: [00*]"),
        ("select count(j) from t where _key like $1 || '%'", "00", "Keys: [00*]"),
        (
            "select s, sum(a) from t where b = $1 group by s",
            "t",
            "On Shards: filter, partial aggregate",
        ),
    ] {
        let lines =
            run(&node, &catalog, &format!("explain {query}"), &[parameter], Asked::default()).await;
        let plan = lines.unwrap().join("\n");
        assert!(plan.contains(expected), "{query}\n{plan}");
    }
}

#[tokio::test]
async fn a_skipped_row_raises_a_warning() {
    let node = node().await;
    loaded(&node, "t", "a:integer", [r#"{"a":1}"#, r#"{"a":"one"}"#]).await;
    let warning = "skipped 1 row that does not fit the table's columns";
    let catalog = catalog_of(&node).await;
    let answer = async |query| {
        let skipping = Asked { misfits: Misfits::Count, ..Asked::default() };
        run(&node, &catalog, query, &[], skipping).await.unwrap()
    };
    assert_eq!(answer("select sum(a) from t").await, [warning, "1"]);
    assert_eq!(answer("select a from t where _key = '000001'").await, [warning]);
}

#[tokio::test]
async fn a_query_names_the_row_that_does_not_fit() {
    let node = node().await;
    loaded(&node, "t", "a:integer", [r#"{"a":"one"}"#]).await;
    let catalog = catalog_of(&node).await;
    for query in ["select sum(a) from t", "select a from t where _key = '000000'"] {
        let error = run(&node, &catalog, query, &[], Asked::default()).await.unwrap_err();
        assert_eq!(error.state().as_str(), "22000");
        let start = r#"row "000000" does not fit the table's columns: "a" is text"#;
        assert!(error.message().starts_with(start), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_missing_shard_raises_one_warning() {
    let cluster = cluster_with(fill).await;
    let node = &cluster.nodes[0];
    let catalog = catalog_of(node).await;
    shut_down(&cluster.nodes[1..]).await;
    let mut lines = Vec::new();
    // A leader without its majority responds until its lease ends.
    wait_until("all shards are reported missing", async || {
        let within = Duration::from_millis(500);
        let partial = Asked { gaps: Gaps::Allow, within, ..Asked::default() };
        let result = run(node, &catalog, "select count(*) from t", &[], partial).await;
        lines = result.unwrap_or_default();
        lines.len() > SHARDS as usize
    })
    .await;
    lines.sort();
    let mut expected = vec!["0".to_owned()];
    expected.extend((0..SHARDS).map(|shard| format!("the result omits shard s{shard}")));
    assert_eq!(Vec::from_iter(lines.iter().filter_map(|line| line.split(':').next())), expected);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_query_stops_a_program_within_a_row_on_its_shard() {
    let node = node().await;
    let row = format!(r#"{{"s":"{}"}}"#, "a".repeat(100_000));
    loaded(&node, "t", "s:text", [row]).await;
    let catalog = catalog_of(&node).await;
    // The only row needs 100,000 searches through 100 kB, which outlast the wait below.
    let query = "select count(*) from t \
                 where s like any (string_to_array(replace(s, 'a', '%a_b%,'), ','))";
    let patient = Asked { within: PATIENCE * 2, ..Asked::default() };
    let computing = async {
        wait_until("a shard reads", async || node.reductions().reduce_metrics().running > 0).await;
        // Nothing signals the start of the program, before which the scan itself would stop.
        tokio::time::sleep(Duration::from_millis(300)).await;
    };
    tokio::select! {
        end = run(&node, &catalog, query, &[], patient) => panic!("it ended: {end:?}"),
        () = computing => {}
    }
    wait_until("no shard reads", async || node.reductions().reduce_metrics().running == 0).await;
}

#[tokio::test]
async fn a_sum_of_finite_floats_fails_instead_of_becoming_infinite() {
    let node = node().await;
    loaded(&node, "t", "f:float g:text", [r#"{"f":1e308}"#, r#"{"f":1.5e308}"#]).await;
    for (query, expected) in [
        ("select sum(f) from t", "error 22003"),
        ("select avg(-f) from t group by g", "error 22003"),
        ("select sum(distinct f) from t", "error 22003"),
        ("select sum(f) over (order by _key rows 1 preceding) from t", "error 22003"),
        ("select sum(f) from t group by _key order by 1", "1e+308; 1.5e+308"),
        ("select sum(f + 'Infinity') from t", "Infinity"),
    ] {
        assert_eq!(answer(&node, query).await, expected, "{query}");
    }
}

#[tokio::test]
async fn the_hint_for_a_null_character_in_json_has_a_condition_that_avoids_it() {
    let node = node().await;
    loaded(&node, "t", "j:json", [r#"{"j":["\u0000"]}"#, r#"{"j":[1]}"#]).await;
    let catalog = catalog_of(&node).await;
    for query in ["select j from t", "select _value::jsonb -> 'j' from t"] {
        let result = run(&node, &catalog, query, &[], Asked::default()).await;
        let error = result.unwrap_err();
        let (_, condition) = error.hint().unwrap().split_once(": ").unwrap();
        assert_eq!(answer(&node, &format!("{query} {condition}")).await, "[1]");
    }
}

#[tokio::test]
async fn the_hint_for_substring_with_a_similar_pattern_has_a_call_that_works() {
    let node = node().await;
    let query = r#"select substring('foobar' similar 'f#"o+b#"ar' escape '#')"#;
    let error = crate::support::text(&sql(&node), query).await.unwrap_err();
    let (_, call) = error.hint().unwrap().split_once(": ").unwrap();
    assert_eq!(answer(&node, &format!("select {}", call.trim_end_matches('.'))).await, "oob");
}

#[tokio::test]
async fn a_string_in_a_json_column_stays_a_string() {
    let node = node().await;
    let rows = [r#""1""#, "1", r#""a b""#, "null"].map(|json| format!(r#"{{"j":{json}}}"#));
    loaded(&node, "t", "j:json", rows).await;
    for (query, expected) in [
        ("select * from t where _key = '000000'", r#"000000|"1""#),
        ("select _value, j from t where _key = '000002'", r#"{"j":"a b"}|"a b""#),
        ("select j from t order by _key", r#""1"; 1; "a b"; null"#),
        ("select _key from t where j = '1'", "000001"),
        ("select count(*) from t x join t y using (j)", "3"),
    ] {
        assert_eq!(answer(&node, query).await, expected, "{query}");
    }
}

#[tokio::test]
async fn explain_keeps_the_quotes_in_the_names_of_columns() {
    let node = node().await;
    loaded(&node, "t", r#"a""b:text c\"d:text"#, ["{}"]).await;
    let catalog = catalog_of(&node).await;
    let query = "explain analyze select * from t order by 2, 3";
    let lines = run(&node, &catalog, query, &[], Asked::default()).await;
    let plan = lines.unwrap().concat();
    assert!(plan.contains(r#"Sort Key: "a""""b", "c\""d""#), "{plan}");
}

#[tokio::test]
async fn a_frame_whose_bound_would_overflow_is_rejected() {
    let node = node().await;
    fill(&node).await;
    for window in ["coalesce(at, 'infinity') range '1 day'", "day range '270000 years'"] {
        let query = format!("select count(*) over (order by {window} preceding) from t");
        assert_eq!(answer(&node, &query).await, "error 0A000", "{query}");
    }
}

#[tokio::test]
async fn a_plan_has_limited_numbers_of_joins_unions_and_connectives() {
    let node = node().await;
    loaded(&node, "t", "a:integer", [r#"{"a":1}"#]).await;
    let joins = |count| String::from_iter((0..count).map(|at| format!(" cross join t t{at}")));
    let unions = |count| " union all select a from t".repeat(count);
    let alternatives = format!(" and (a = 1{})", " or a = 2".repeat(150));
    for (query, expected) in [
        (format!("select count(*) from t{}", joins(8)), "1"),
        (format!("select count(*) from t{}", joins(65)), "error 54001"),
        (format!("select count(*) from (select a from t{}) u", unions(64)), "65"),
        (format!("select count(*) from (select a from t{}) u", unions(65)), "error 54001"),
        (format!("select a from t where a > 0{}", alternatives.repeat(2)), "1"),
        (format!("select a from t where a > 0{}", alternatives.repeat(17)), "error 54001"),
    ] {
        assert_eq!(answer(&node, &query).await, expected, "{query:.80}");
    }
}

#[tokio::test]
async fn a_binary_key_does_not_hide_its_row_from_a_query_without_columns() {
    let node = node().await;
    let table = loaded(&node, "t", "a:integer", ["{}"]).await;
    let put = table.put(Bytes::from_static(b"\xff"), Bytes::from_static(br#"{"a":7}"#));
    node.write(&table, put, None).await.unwrap();
    assert_eq!(answer(&node, "select 1 from t where a = 7 limit 1").await, "1");
    assert_eq!(answer(&node, "select 1 from t limit 5").await, "1; 1");
}

#[tokio::test]
async fn a_query_fails_if_its_columns_have_changed_since_its_analysis() {
    let node = node().await;
    loaded(&node, "t", "a:text", [r#"{"a":"x"}"#]).await;
    let catalog = catalog_of(&node).await;
    let queries = ["select a from t where _key = '000000'", "select max(a) from t"];
    for (ty, expected) in [(ColumnType::Text, "x"), (ColumnType::Json, "error 40001")] {
        let columns = vec![column("added", ColumnType::Date), column("a", ty)];
        node.catalog().describe_columns("t", columns, None).await.unwrap();
        for query in queries {
            assert_eq!(answer_with(&node, &catalog, query).await, expected, "{query}");
        }
    }
    node.drop_table("t").await.unwrap();
    for query in queries {
        assert_eq!(answer_with(&node, &catalog, query).await, "error 42P01", "{query}");
    }
}

#[tokio::test]
async fn a_user_reads_only_the_permitted_keys() {
    let node = node().await;
    fill(&node).await;
    let prefix = Grant { right: Right::Read, on: Some("u".into()), prefix: Some("000001".into()) };
    let mut tokens = Vec::new();
    for (name, grant) in [("admin", Grant::everywhere(Right::Admin)), ("shop", prefix)] {
        node.access().create_user(name).await.unwrap();
        node.access().set_grant(name, grant, true).await.unwrap();
        tokens.push(node.access().create_token(name, None).await.unwrap());
    }
    node.access().set_access_mode(AccessMode::Mixed).await.unwrap();
    let credentials = Credentials { user: None, secret: tokens.remove(1).secret, from: None };
    let user = node.asked_by(node.access().sign_in(credentials).await.unwrap());
    for (query, expected) in [
        ("select n from u where _key = '000001'", "2"),
        ("select sum(n + 1) from u where _key like '000001%'", "3"),
        ("select n from u where _key = '000000'", "error 42501"),
        ("select sum(n + 1) from u", "error 42501"),
    ] {
        assert_eq!(answer(&user, query).await, expected, "{query}");
    }
}
