//! The same queries over a sharded table and over the same rows in DataFusion's memory table
//! have the same answers.
use std::sync::Arc;

use breccia_node::Node;
use breccia_types::{ColumnType, TableOptions};
use datafusion::arrow::array::{
    ArrayRef, BooleanArray, Float64Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray,
};
use datafusion::prelude::SessionContext;
use serde_json::Value;

use crate::support::{
    SHARDS, batches, carrier_options, carriers, filled, flight_options, flights, hit_options, hits,
    on_disk, shown, sql,
};

/// One query per line; those between `--` and the next `--` are about one thing.
const QUERIES: &str = include_str!("queries.sql");
/// What ClickBench asks, in its order, of a table with the columns that it asks about. Where
/// its order leaves open which rows come first, theirs decides it.
const CLICKBENCH: &str = include_str!("clickbench.sql");
const ROWS: usize = 3_000;

/// A column of the rows, as a memory table has it.
fn column(rows: &[(String, Value)], name: &str, column_type: ColumnType) -> ArrayRef {
    let cells = rows.iter().map(|(_, value)| &value[name]);
    match column_type {
        ColumnType::Boolean => Arc::new(BooleanArray::from_iter(cells.map(Value::as_bool))),
        ColumnType::Integer => Arc::new(Int64Array::from_iter(cells.map(Value::as_i64))),
        ColumnType::Float => Arc::new(Float64Array::from_iter(cells.map(Value::as_f64))),
        ColumnType::Timestamp => {
            let micros = |cell: &Value| {
                Some(breccia_types::instant::parse(cell.as_str()?)?.instant.as_micros())
            };
            Arc::new(TimestampMicrosecondArray::from_iter(cells.map(micros)))
        }
        _ => {
            let text = |cell: &Value| match cell {
                Value::Null => None,
                Value::String(text) => Some(text.clone()),
                other => Some(other.to_string()),
            };
            Arc::new(StringArray::from_iter(cells.map(text)))
        }
    }
}

/// A table of the node, and the same one in DataFusion's memory.
async fn twice(
    node: &Node,
    reference: &SessionContext,
    name: &str,
    options: TableOptions,
    rows: &[(String, Value)],
) {
    let keys = StringArray::from_iter_values(rows.iter().map(|(key, _)| key));
    let values = StringArray::from_iter_values(rows.iter().map(|(_, value)| value.to_string()));
    let mut columns: Vec<(&str, ArrayRef, bool)> = vec![("_key", Arc::new(keys), false)];
    for declared in &options.columns {
        columns.push((&declared.name, column(rows, &declared.name, declared.column_type), true));
    }
    columns.push(("_value", Arc::new(values), false));
    let batch = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
    reference.register_batch(name, batch).unwrap();
    filled(node, name, options, rows).await;
}

/// Asks both each query. Returns how many there were whose answer has rows.
async fn same_answers(node: &Node, reference: &SessionContext, queries: &str) -> usize {
    let sql = sql(node);
    let mut count = 0;
    for query in queries.lines().filter(|line| !line.is_empty() && !line.starts_with("--")) {
        let expected = reference.sql(query).await.expect(query).collect().await.expect(query);
        let answer = batches(&sql, query).await.unwrap_or_else(|error| panic!("{query}: {error}"));
        assert_eq!(shown(&answer), shown(&expected), "{query}");
        count += usize::from(expected.iter().any(|batch| batch.num_rows() > 0));
    }
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_query_has_the_answer_that_datafusion_gives_over_the_same_rows() {
    let ((node, _data), reference) = (on_disk(SHARDS).await, SessionContext::new());
    twice(&node, &reference, "flights", flight_options(), &flights(ROWS)).await;
    twice(&node, &reference, "carriers", carrier_options(), &carriers()).await;
    let count = same_answers(&node, &reference, QUERIES).await;
    assert!(count >= 60, "{count} queries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_clickbench_asks_has_the_answer_that_datafusion_gives() {
    let ((node, _data), reference) = (on_disk(SHARDS).await, SessionContext::new());
    twice(&node, &reference, "hits", hit_options(), &hits(ROWS)).await;
    assert_eq!(same_answers(&node, &reference, CLICKBENCH).await, 43);
}
