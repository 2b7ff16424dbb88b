//! Numbers among texts in one `json` column.

use breccia_types::{ColumnType, TableOptions};
use serde_json::{Value, json};

use crate::support::{column, filled, node, rows, sql};

#[tokio::test]
async fn a_number_differs_from_its_text_unless_both_are_read_as_text() {
    let node = node().await;
    let columns = vec![column("size", ColumnType::Json)];
    let options = TableOptions { columns, ..TableOptions::default() };
    let sizes = [json!(42), json!("XL"), json!("42"), Value::Null, json!(7.5)];
    let sizes = sizes.iter().enumerate();
    let sizes: Vec<_> = sizes.map(|(at, size)| (at.to_string(), json!({ "size": size }))).collect();
    filled(&node, "t", options, &sizes).await;
    let sql = sql(&node);
    for (condition, expected) in [
        ("size = '42'", "0"),
        ("'42' = size", "0"),
        (r#"size = '"42"'"#, "2"),
        ("size = '7.50'", "4"),
        ("size <> '42'", "124"),
        ("not (size = '42')", "124"),
        ("size is distinct from '42'", "1234"),
        ("size in ('42', '7')", "0"),
        ("size not in ('42', '7.5')", "12"),
        ("json_text(size, '') = '42'", "02"),
        ("json_float(size, '') in (42, 7.5)", "04"),
    ] {
        let query = format!("select _key from t where {condition} order by _key");
        let found = rows(&sql, &query).await;
        let found: String = found.iter().filter_map(|row| row["_key"].as_str()).collect();
        assert_eq!(found, expected, "{condition}");
    }
}
