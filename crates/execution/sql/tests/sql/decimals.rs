//! Queries on decimal and date columns.

use serde_json::json;

use crate::support::{loaded, node, skipping, sql, text};

#[tokio::test]
async fn decimals_stay_exact_next_to_literals_and_when_divided() {
    let node = node().await;
    let rows = [r#"{"p":0.10,"d":"2024-02-28"}"#, r#"{"p":"0.2","d":"2024-03-01"}"#, "{}"];
    loaded(&node, "t", "p:decimal(9,2) d:date", rows).await;
    loaded(&node, "floats", "f:float", [json!({ "f": 1 })]).await;
    let sql = sql(&node);
    for (query, expected) in [
        (
            "select sum(p), avg(p), sum(p) / 4, min(p * 1.19) from t",
            "0.30,0.15000000000000000000,0.07500000000000000000,0.1190",
        ),
        ("select count(*) from t where p + 0.1 = 0.3 or p in (0.06 + 0.04, 7.5)", "2"),
        ("select count(*) from t where p between 0.3 - 0.1 and 0.3", "1"),
        (
            "select sum(coalesce(p, 0.005)), sum(case when p > 0.1 then p else 0.5 end) from t",
            "0.305,1.20",
        ),
        ("select max(net / 3) from (select p * 1.5 as net from t)", "0.10000000000000000000"),
        ("select distinct avg(p) over () from t", "0.15000000000000000000"),
        ("select max(d) - min(d), max(d + interval '1' day) from t", "2,2024-03-02T00:00:00"),
        ("select count(*) from t where d < timestamp '2024-03-01 00:00:01'", "2"),
        (
            "select avg(f::decimal(9, 2)), max(f::decimal(9, 2) / 3) from floats",
            "1.00000000000000000000,0.33333333333333333333",
        ),
    ] {
        assert_eq!(text(&sql, query).await.as_deref(), Ok(expected), "{query}");
    }
}

#[tokio::test]
async fn a_result_may_exceed_38_digits_but_a_value_must_fit_its_column() {
    let node = node().await;
    let large = format!(r#"{{"p":6{}}}"#, "0".repeat(37));
    loaded(&node, "t", "p:decimal(38,0)", [&large; 6]).await;
    let unfit =
        [json!({ "p": 1.5 }), json!({ "p": 1.234 }), json!({ "p": 100 }), json!({ "p": "x" })];
    loaded(&node, "unfit", "p:decimal(4,2)", unfit).await;
    let sql = sql(&node);
    for (query, digits, zeros) in [
        ("select sum(p) from t", "36", 37),
        ("select sum(p) from t where _key < '000002' group by p", "12", 37),
        ("select sum(p) over () from t limit 1", "36", 37),
        ("select sum((p / 10)::decimal(37, 0)) from t, generate_series(1, 10)", "36", 37),
        ("select p + p from t limit 1", "12", 37),
        ("select p * p from t limit 1", "36", 74),
        ("select avg(p) from t", "6", 37),
    ] {
        assert_eq!(text(&sql, query).await, Ok(digits.to_owned() + &"0".repeat(zeros)), "{query}");
    }
    let error = text(&sql, "select p from unfit").await.unwrap_err();
    assert!(error.to_string().contains("does not fit"), "{error}");
    assert_eq!(skipping(&sql, "select p from unfit").await, ("1.50".into(), 3));
}
