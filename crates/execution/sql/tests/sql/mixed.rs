//! Numbers among texts in one column. DuckDB has no such columns, and refuses `size = 42` there.

use breccia_types::{ColumnType, TableOptions};
use serde_json::{Value, json};

use crate::support::{column, filled, node, rows, sql};

#[tokio::test]
async fn a_number_is_found_among_texts_and_equals_none_that_is_no_number() {
    let node = node().await;
    let columns = vec![column("size", ColumnType::Json)];
    let options = TableOptions { columns, ..TableOptions::default() };
    let sizes = [json!(42), json!("XL"), json!("42"), Value::Null, json!(7.5)];
    let sizes = sizes.iter().enumerate();
    let sizes: Vec<_> = sizes.map(|(at, size)| (at.to_string(), json!({ "size": size }))).collect();
    filled(&node, "t", options, &sizes).await;
    let sql = sql(&node);
    for (condition, expected) in [
        ("size = 42", "02"),
        ("42 = size", "02"),
        ("size = 7.5", "4"),
        ("size <> 42", "14"),
        ("not (size = 42)", "14"),
        ("size is distinct from 42", "134"),
        ("size in (42, 7)", "02"),
        ("size in (42, 7.5)", "024"),
        ("size not in (42, 7.5)", "1"),
    ] {
        let query = format!("select _key from t where {condition} order by _key");
        let found = rows(&sql, &query).await;
        let found: String = found.iter().filter_map(|row| row["_key"].as_str()).collect();
        assert_eq!(found, expected, "{condition}");
    }
}
