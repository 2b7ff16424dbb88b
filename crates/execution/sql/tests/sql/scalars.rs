//! The column `value` of a service's table whose values are scalars.

use std::sync::Arc;

use breccia_shard::RowFormat;
use breccia_types::{ColumnType, Partition, TableOptions};
use serde_json::json;

use crate::support::{column, filled, on_disk, rows, sql};

/// The format of rows that are already stored as text and JSON.
struct Unchanged;

impl RowFormat for Unchanged {
    fn show_key(&self, _: &[u8]) -> Option<String> {
        None
    }

    fn read_key(&self, _: &str) -> Option<Vec<u8>> {
        None
    }

    fn show_value(&self, _: &[u8]) -> Option<String> {
        None
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scalar_values_have_a_typed_column_and_text_is_not_quoted() {
    let (node, _data) = on_disk(1).await;
    for (name, column_type, value) in [
        ("texts", ColumnType::Text, json!("say \"{hi}\"")),
        ("numbers", ColumnType::Integer, json!(-5)),
        ("flags", ColumnType::Boolean, json!(true)),
    ] {
        let (columns, partition) = (vec![column("value", column_type)], Partition::Before(0));
        let options = TableOptions { columns, partition, ..TableOptions::default() };
        let table = filled(&node, name, options, &[("k".to_owned(), value.clone())]).await;
        node.row_formats().set(table.id, Arc::new(Unchanged));
        let found = rows(&sql(&node), &format!("select value, _value from {name}")).await;
        assert_eq!(found[0]["value"], value);
        assert_eq!(found[0]["_value"], value.to_string());
    }
    node.shutdown().await;
}
