//! A query that is asked again, and so answered from kept columns, sees what has changed meanwhile.

use breccia_types::{ColumnType, TableOptions};
use serde_json::json;

use crate::support::{column, filled, on_disk, put, rows, run, sql, text};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_rows_that_do_not_fit_and_other_types_are_seen() {
    let (node, _data) = on_disk(1).await;
    let columns = vec![column("n", ColumnType::Integer), column("word", ColumnType::Text)];
    // Several segments, and several pages.
    let row = |n: u64| (format!("{n:05}"), json!({ "n": n, "word": "w".repeat(300) }));
    let options = TableOptions { columns, ..TableOptions::default() };
    filled(&node, "t", options, &(0..20_000).map(row).collect::<Vec<_>>()).await;
    let (table, sql) = (node.table("t").await.unwrap(), sql(&node));
    let assert_thrice = async |query: &str, expected| {
        for _ in 0..3 {
            assert_eq!(rows(&sql, query).await[0]["a"], expected, "{query}");
        }
    };
    let (sum, count) = ("select sum(n) as a from t", "select count(*) as a from t");
    assert_thrice(sum, json!(199_990_000)).await;
    assert_thrice(count, json!(20_000)).await;
    assert_thrice("select count(n) as a from t where _key >= '00100'", json!(19_900)).await;
    for _ in 0..3 {
        let all = rows(&sql, "select n, word from t").await;
        assert!(all.iter().map(|row| row["n"].as_u64().unwrap()).eq(0..20_000));
    }

    put(&node, &table, "10000a", r#"{"n":5}"#).await;
    node.write(&table, table.delete("00001".into()), None).await.unwrap();
    assert_thrice(sum, json!(199_990_004)).await;
    let all = rows(&sql, "select n, word from t").await;
    let expected = [0].into_iter().chain(2..=10_000).chain([5]).chain(10_001..20_000);
    assert!(all.iter().map(|row| row["n"].as_u64().unwrap()).eq(expected));
    assert_eq!(all.iter().position(|row| row["word"].is_null()), Some(10_000));

    put(&node, &table, "15000a", r#"{"n":1,"word":[7]}"#).await;
    assert_thrice(sum, json!(199_990_005)).await;
    assert_thrice(count, json!(20_001)).await;
    assert_eq!(node.count(&table).await, Ok(20_001));
    let of_both = || text(&sql, "select sum(n), count(word) from t");
    let first = format!("{:?}", of_both().await);
    assert_eq!(format!("{:?}", of_both().await), first);
    assert_thrice(sum, json!(199_990_005)).await;

    node.catalog().describe_columns("t", vec![column("n", ColumnType::Json)], None).await.unwrap();
    assert_thrice("select max(length(n::text)) as a from t", json!(5)).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_rows_of_a_segment_that_has_grown_come_in_pages() {
    let (node, _data) = on_disk(1).await;
    let (table, sql) = (filled(&node, "t", TableOptions::default(), &[]).await, sql(&node));
    for half in [0..8_000, 8_000..16_000] {
        for key in half.clone() {
            put(&node, &table, &format!("{key:05}"), "").await;
        }
        assert_eq!(node.count(&table).await, Ok(half.end));
    }
    for (query, count) in [
        ("select repeat(_key, 1000) from t", 16_000),
        ("select repeat(_key, 2000) from t where _key not like '%7'", 14_400),
    ] {
        let found = run(&sql, query).await.unwrap();
        assert_eq!(found.rows.len(), count, "{query}");
    }
    node.shutdown().await;
}
