//! Operators and functions that multiply their input work in small steps, or are rejected beforehand.

use std::sync::Arc;

use breccia_sql::{Asked, Sql, SqlError};
use breccia_types::RequestError;
use futures::TryStreamExt;
use serde_json::json;

use crate::support::{rows, wide_rows};

/// Gives queries the least memory that they ever have.
const MEMORY: usize = 64 << 20;

async fn count_rows(sql: &Sql, query: &str) -> Result<usize, SqlError> {
    let answer = sql.query(query, &Asked::default(), &Arc::default()).await?;
    answer.batches.try_fold(0, async |rows, batch| Ok(rows + batch.num_rows())).await
}

fn listed(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(", ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_that_cannot_fit_is_rejected_with_advice() {
    let sql = wide_rows(20, MEMORY).await;
    let name = "n".repeat(50_000);
    let series = "from generate_series(1, 20000)";
    let doubled = (0..14).fold("_value".to_owned(), |text, _| format!("encode({text}, 'hex')"));
    for query in [
        "select array_replace_all(array_repeat('a', 10000), 'a', repeat('x', 50000))",
        "select array_replace_n(array_repeat('a', 10000), 'a', _value, 9999) from t",
        "select regexp_replace(_value, '(x|y|z|long alternative|.)', repeat('y', 900), 'g') from t",
        r"select regexp_replace(_value, '(.*)', repeat('\1', 5000)) from t",
        "select regexp_match(repeat(_value, 10), repeat('(', 200) || '.*' || repeat(')', 200)) from t",
        "select array_to_string([range(100000)], _value) from t",
        "select array_to_string(array_resize(['a'], 100000), '', _value) from t",
        "select array_transform(range(100000), x -> _value) from t",
        "select array_transform(range(100000), x -> repeat('x', 100000))",
        "select unnest(range(100000)), _value from t",
        &format!("select array_repeat(named_struct('{name}', 1), 20000)"),
        &format!("select {doubled} from t"),
        &format!("select {} from t", listed(2_000, |at| format!("_value as c{at}"))),
        &format!("select array_agg(value) over () {series}"),
        &format!("select string_agg('some text', '') over () {series}"),
        &format!("select max(case when value = 1 then repeat('x', 50000) end) over () {series}"),
        "select sum(value) over () from generate_series(1, 100000000)",
        // One huge row among many small ones.
        "select array_repeat([repeat('x', n * 100000)], n * 2000) \
         from (select cast(value = 1 as int) as n from generate_series(1, 8000))",
        // The wide row comes after the join has chosen its batch size.
        "select max(a.value + length(b.t)) from generate_series(1, 5000) a join \
         (select repeat('x', n * 1000000) as t, n from \
         (select cast(value = 20000 as int) as n from generate_series(1, 20000))) b \
         on a.value * 0 + 1 = b.n",
    ] {
        let error = count_rows(&sql, query).await.map_err(RequestError::from);
        let Err(RequestError::InvalidQuery { reason }) = error else {
            panic!("{query:.200}: {error:?}");
        };
        assert!(reason.contains("more --memory"), "{query:.200}: {reason:.300}");
    }
    let padded = count_rows(&sql, "select arrow_cast(null, 'FixedSizeBinary(2000000000)')").await;
    assert!(matches!(padded, Err(SqlError::Invalid { .. })), "{padded:?}");
    assert_eq!(rows(&sql, "select count(*) as n from t").await, [json!({ "n": 20 })]);
}

/// In batches of 8,192 rows, most of these would take several times the memory that there is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wide_rows_are_processed_a_few_at_a_time() {
    let sql = wide_rows(20, MEMORY).await;
    let one = "(select _value, 0 as k from t where _key = '0001')";
    let many = "(select value * 0 as k, value from generate_series(1, 3000))";
    let long = "(select value, repeat(cast(value % 10 as varchar), 20000) as t \
                from (select unnest(range(value * 100, value * 100 + 100)) as value from range(2)))";
    let copies = listed(60, |at| format!("max(octet_length(substr(_value, {at})))"));
    for (query, expected) in [
        (format!("select _value, value from {one} a join {many} b on a.k = b.k"), 3_000),
        (format!("select _value, value from {many} b join {one} a on a.k = b.k"), 3_000),
        (format!("select _value, value from {one} a, {many} b"), 3_000),
        (format!("select _value, value from {one} a join {many} b on a.k < b.value"), 3_000),
        (format!("select _value, value from {many} b asof join {one} a match_condition (b.value >= a.k)"), 3_000),
        (format!("select * from (select _value, value from {one} a, {many} b limit 9999) where value % 7 > 0"), 2_572),
        ("select _value, unnest(range(150)) from t".to_owned(), 3_000),
        (format!("select {copies} from t"), 1),
        (format!("select lag(t) over (), first_value(t) over () from {long}"), 200),
        ("select array_agg(value) over (partition by value / 10) from range(50000)".to_owned(), 50_000),
        ("select array_agg(value) over (rows 3 preceding) from range(50000)".to_owned(), 50_000),
        // The worst case would not fit, but few items or characters match.
        ("select array_replace_all(string_to_array(repeat('a,', 5000) || 'b', ','), 'b', _value) from t".to_owned(), 20),
        ("select regexp_replace(_value, '^0', repeat('y', 5000), 'g') from t".to_owned(), 20),
    ] {
        assert_eq!(count_rows(&sql, &query).await, Ok(expected), "{query:.200}");
    }
}

#[tokio::test]
async fn a_recursive_query_runs_its_joins_again_in_each_round() {
    let sql = wide_rows(5, MEMORY).await;
    let query = "with recursive r as (select 0 as n union all select n + 1 from r \
                 join t on cast(t._key as bigint) = r.n) select max(n) as n from r";
    assert_eq!(rows(&sql, query).await, [json!({ "n": 5 })]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_that_would_double_at_each_step_is_rejected() {
    let sql = wide_rows(1, MEMORY).await;
    let step = |at| format!("a{} as (select a.n from a{at} a join a{at} b on a.n = b.n)", at + 1);
    for query in [
        format!("with a0 as (select _key n from t), {} select * from a30", listed(30, step)),
        format!("select {}_value{} from t", "coalesce(".repeat(22), ", _key)".repeat(22)),
    ] {
        let error = count_rows(&sql, &query).await.expect_err(&query);
        assert!(error.to_string().contains("the query is too complex"), "{error}");
    }
}
