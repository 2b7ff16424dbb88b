//! Random samples. Each statistical check fails by chance less than once in a billion runs.

use breccia_types::{Partition, TableOptions};
use serde_json::json;

use crate::forms::{check, recorded};
use crate::support::{filled, loaded, node, sql, text};

#[tokio::test]
async fn rows_of_small_shards_are_not_drawn_more_often() {
    let node = node().await;
    let keys = (0..990).map(|id| format!("big/{id}")).chain((0..10).map(|id| format!("s{id}/1")));
    let rows: Vec<_> = keys.map(|key| (key, json!({}))).collect();
    let options = TableOptions { partition: Partition::Before(b'/'), ..TableOptions::default() };
    filled(&node, "sales", options, &rows).await;
    let sql = sql(&node);
    for key in ["random()", "uuid()", "_value, -ln(random()) desc"] {
        let query = format!("select _key from sales order by {key} limit 10");
        let mut small = 0;
        for _ in 0..10 {
            let drawn = text(&sql, &query).await.unwrap();
            assert_eq!(drawn.split(' ').count(), 10);
            small += drawn.matches('s').count();
        }
        assert!(small < 14, "{key}: 1 % of the rows were {small} % of the samples");
    }
}

#[tokio::test]
async fn a_random_value_is_drawn_once_for_each_row_of_its_clause() {
    let node = node().await;
    let rows = (0..400).map(|id| json!({ "id": id, "k": id % 100 }));
    loaded(&node, "t", "id:integer k:integer", rows).await;
    check(&sql(&node), &recorded(include_str!("samples.txt"))).await;
}
