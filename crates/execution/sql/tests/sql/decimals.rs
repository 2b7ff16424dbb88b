//! Queries on decimal and date columns.

use serde_json::json;

use crate::support::{loaded, node, skipping, sql, text};

#[tokio::test]
async fn decimals_stay_exact_next_to_literals_and_become_floats_when_divided() {
    let node = node().await;
    let rows = [r#"{"p":0.10,"d":"2024-02-28"}"#, r#"{"p":"0.2","d":"2024-03-01"}"#, "{}"];
    loaded(&node, "t", "p:decimal(9,2) d:date", rows).await;
    loaded(&node, "floats", "f:float", [json!({ "f": 1 })]).await;
    let sql = sql(&node);
    for (query, expected) in [
        ("select sum(p), avg(p), sum(p) / 4, min(p * 1.19) from t", "0.30,0.15,0.075,0.1190"),
        ("select count(*) from t where p + 0.1 = 0.3 or p in (0.06 + 0.04, 7.5)", "2"),
        ("select count(*) from t where p between 0.3 - 0.1 and 0.3", "1"),
        (
            "select sum(coalesce(p, 0.005)), sum(case when p > 0.1 then p else 0.5 end) from t",
            "0.305,1.20",
        ),
        ("select max(net / 3) from (select p * 1.5 as net from t)", "0.09999999999999999"),
        ("select distinct avg(p) over () from t", "0.15"),
        ("select max(d) - min(d), max(d + interval '1' day) from t", "2,2024-03-02"),
        ("select count(*) from t where d < timestamp '2024-03-01 00:00:01'", "2"),
        (
            "select avg(f::decimal(9, 2)), max(f::decimal(9, 2) / 3) from floats",
            "1.0,0.3333333333333333",
        ),
    ] {
        assert_eq!(text(&sql, query).await.as_deref(), Ok(expected), "{query}");
    }
}

#[tokio::test]
async fn a_decimal_that_overflows_is_an_error_and_so_is_a_value_that_does_not_fit() {
    let node = node().await;
    let large = format!(r#"{{"p":6{}}}"#, "0".repeat(37));
    loaded(&node, "t", "p:decimal(38,0)", [&large; 6]).await;
    let unfit =
        [json!({ "p": 1.5 }), json!({ "p": 1.234 }), json!({ "p": 100 }), json!({ "p": "x" })];
    loaded(&node, "unfit", "p:decimal(4,2)", unfit).await;
    let sql = sql(&node);
    for (query, cause) in [
        ("select sum(p) from t", "the sum overflows a decimal"),
        ("select sum(p) from t where _key < '000002' group by p", "the sum overflows a decimal"),
        ("select p + p from t", "overflows a decimal with 38 digits"),
        ("select p * p from t", "verflow"),
        ("select p from unfit", "does not fit"),
    ] {
        let error = text(&sql, query).await.expect_err(query).to_string();
        assert!(error.contains(cause), "{query}: {error}");
    }
    let average = text(&sql, "select avg(p) from t").await.map(|it| it.parse::<f64>());
    assert_eq!(average, Ok(Ok(6e37)));
    assert_eq!(skipping(&sql, "select p from unfit").await, ("1.50".into(), 3));
}
