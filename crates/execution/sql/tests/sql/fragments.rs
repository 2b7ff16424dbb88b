//! Operators that a fragment cannot express run on the gateway.

use serde_json::json;

use crate::support::{self, Engine, loaded, node, sql};

/// Returns the result of a query, and the number of rows that the shards have returned for it.
async fn run(sql: &Engine, query: &str) -> (String, usize) {
    let outcome = support::run(sql, query).await.expect(query);
    (outcome.text(), outcome.stages.iter().map(|stage| stage.rows_gathered).sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_constant_that_is_too_large_to_send_stays_on_the_gateway() {
    let node = node().await;
    loaded(&node, "t", "a:integer s:text", (0..20).map(|a| json!({ "a": a, "s": "x" }))).await;
    let sql = sql(&node);
    let keys = "_key in ('000003', '000004')";
    for (query, result, rows_if_sent, rows_if_kept) in [
        ("select sum(a) from t where s < LONG".to_owned(), "190", 1, 20),
        ("select count(*) from t where s > LONG".to_owned(), "0", 1, 20),
        ("select a from t where s < LONG order by a desc limit 2".to_owned(), "19 18", 2, 20),
        ("select count(nullif(s, LONG)) from t where a < 5".to_owned(), "5", 1, 5),
        (format!("select sum(a) from t where {keys} and s < LONG"), "7", 1, 2),
    ] {
        for (kilobytes, rows) in [(1, rows_if_sent), (9_000, rows_if_kept)] {
            let query = query.replace("LONG", &format!("repeat(repeat('x', 1000), {kilobytes})"));
            assert_eq!(run(&sql, &query).await, (result.to_owned(), rows), "{query}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deep_expressions_run_on_the_shards() {
    let node = node().await;
    loaded(&node, "t", "a:integer", (0..20).map(|a| json!({ "a": a }))).await;
    let quotient = format!("a{}", " / 1".repeat(180));
    let query = format!("select sum(case when {quotient} > 9 then a when a = 1 then 1 end) from t");
    assert_eq!(run(&sql(&node), &query).await, ("146".to_owned(), 1));
}
