//! Operators and functions that multiply their input work in small steps, or are rejected beforehand.

use breccia_postgres_values::{Result, SqlState};
use breccia_sql::Asked;
use breccia_testkit::waiting::PATIENCE;
use serde_json::json;

use crate::support::{Engine, rows, text, wide_rows};

/// Gives queries the least memory that they ever have.
const MEMORY: usize = 64 << 20;

async fn count_rows(sql: &Engine, query: &str) -> Result<usize> {
    let mut answer = sql.query(query, Asked::default()).await?;
    let mut count = 0;
    while let Some(rows) = answer.next_rows().await? {
        count += rows.len();
    }
    Ok(count)
}

fn listed(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(", ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_that_cannot_fit_is_rejected_with_advice() {
    let sql = wide_rows(20, MEMORY).await;
    let series = "from generate_series(1, 20000) value";
    let copies = listed(1_600, |at| format!("_value as c{at}"));
    let mut wrong = Vec::new();
    for query in [
        &format!("select {copies} from t"),
        &format!("select max(case when value = 1 then repeat('x', 50000) end) over () {series}"),
        &format!("select array_agg(value) over () {series}"),
        &format!("select string_agg('some text', '') over () {series}"),
        // The wide row comes after the join has chosen its batch size.
        "select max(a.value + length(b.t)) from generate_series(1, 5000) a(value) join \
         (select repeat('x', n * 1000000) as t, n from \
         (select cast(value = 20000 as int) as n from generate_series(1, 20000) value)) b \
         on a.value * 0 + 1 = b.n",
        "select t, max(t) over () from (select repeat('x', 10000) || n as t \
         from generate_series(1, 100000) n)",
    ] {
        match tokio::time::timeout(PATIENCE, count_rows(&sql, query)).await {
            Ok(Err(error)) if error.to_string().contains("more --memory") => {}
            found => wrong.push(format!("{query:.200}: {found:?}")),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(rows(&sql, "select count(*) as n from t").await, [json!({ "n": 20 })]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_cannot_multiply_its_input_beyond_the_size_of_a_value() {
    let sql = wide_rows(20, MEMORY).await;
    let doubled = (0..14).fold("_value".to_owned(), |it, _| format!("encode({it}::bytea, 'hex')"));
    let items = "string_to_array(repeat('a,', 10000), ',')";
    let mut wrong = Vec::new();
    for expression in [
        &format!("array_replace({items}, 'a', _value)"),
        &format!("array_to_string({items}, _value)"),
        "regexp_replace(_value, '(x|y|z|long alternative|.)', repeat('y', 900), 'g')",
        r"regexp_replace(_value, '(.*)', repeat('\1', 5000))",
        "regexp_match(repeat(_value, 20), repeat('(', 12) || '.*' || repeat(')', 12))",
        &doubled,
    ] {
        let limits = [SqlState::PROGRAM_LIMIT_EXCEEDED, SqlState::OUT_OF_MEMORY];
        match count_rows(&sql, &format!("select {expression} from t")).await {
            Err(error) if limits.contains(&error.state()) => {}
            found => wrong.push(format!("{expression:.200}: {found:?}")),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// In batches of 8,192 rows, most of these would take several times the memory that there is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wide_rows_are_processed_a_few_at_a_time() {
    let sql = wide_rows(20, MEMORY).await;
    let one = "(select _value, 0 as k from t where _key = '0001')";
    let many = "(select value * 0 as k, value from generate_series(1, 3000) value)";
    let long = "(select value, repeat(cast(value % 10 as varchar), 20000) as t \
                from generate_series(0, 199) value)";
    let copies = listed(60, |at| format!("max(octet_length(substr(_value, {at})))"));
    let mut wrong = Vec::new();
    for (query, expected) in [
        (format!("select _value, value from {one} a join {many} b on a.k = b.k"), 3_000),
        (format!("select _value, value from {many} b join {one} a on a.k = b.k"), 3_000),
        (format!("select _value, value from {one} a, {many} b"), 3_000),
        (format!("select _value, value from {one} a join {many} b on a.k < b.value"), 3_000),
        (format!("select _value, value from {many} b asof join {one} a match_condition (b.value >= a.k)"), 3_000),
        (format!("select * from (select _value, value from {one} a, {many} b limit 9999) where value % 7 > 0"), 2_572),
        ("select _value, generate_series(1, 150) from t".to_owned(), 3_000),
        (format!("select {copies} from t"), 1),
        (format!("select lag(t) over (), first_value(t) over () from {long}"), 200),
        ("select array_agg(value) over (partition by value / 10) from generate_series(1, 50000) value".to_owned(), 50_000),
        ("select array_agg(value) over (rows 3 preceding) from generate_series(1, 50000) value".to_owned(), 50_000),
        // The worst case would not fit, but few items or characters match.
        ("select array_replace(string_to_array(repeat('a,', 5000) || 'b', ','), 'b', _value) from t".to_owned(), 20),
        ("select regexp_replace(_value, '^0', repeat('y', 5000), 'g') from t".to_owned(), 20),
    ] {
        let found = count_rows(&sql, &query).await;
        wrong.extend((found != Ok(expected)).then(|| format!("{query:.200}: {found:?}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn a_recursive_query_runs_its_joins_again_in_each_round() {
    let sql = wide_rows(5, MEMORY).await;
    let query = "with recursive r as (select 0 as n union all select n + 1 from r \
                 join t on cast(t._key as bigint) = r.n) select max(n) as n from r";
    assert_eq!(rows(&sql, query).await, [json!({ "n": 5 })]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_does_not_double_at_each_step_of_a_chain() {
    let sql = wide_rows(1, MEMORY).await;
    let step = |at| format!("a{} as (select a.n from a{at} a join a{at} b on a.n = b.n)", at + 1);
    for query in [
        format!("with a0 as (select _key n from t), {} select * from a30", listed(30, step)),
        format!("select {}_key{} from t", "coalesce(".repeat(22), ", _value)".repeat(22)),
    ] {
        assert_eq!(text(&sql, &query).await.as_deref(), Ok("0000"), "{query}");
    }
}
