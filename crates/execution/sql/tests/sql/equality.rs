//! A query over a sharded table has the answer that the row executor gives for the same rows.

use breccia_node::Node;
use breccia_types::TableOptions;
use serde_json::Value;

use crate::reference::Reference;
use crate::support::{
    SHARDS, carrier_options, carriers, filled, flight_options, flights, hit_options, hits, on_disk,
    sql, text,
};

/// One query per line; those between `--` and the next `--` are about one thing.
const QUERIES: &str = include_str!("queries.sql");
/// What ClickBench asks, in its order, of a table with the columns that it asks about. Where
/// its order leaves open which rows come first, theirs decides it.
const CLICKBENCH: &str = include_str!("clickbench.sql");
const ROWS: usize = 3_000;

/// A table of the node, and the same one in the reference.
async fn twice(
    node: &Node,
    reference: &mut Reference,
    name: &str,
    options: TableOptions,
    rows: &[(String, Value)],
) {
    reference.add(name, &options.columns, rows);
    filled(node, name, options, rows).await;
}

/// Asks both each query. Returns how many there were whose answer has rows.
async fn same_answers(node: &Node, reference: &Reference, queries: &str) -> usize {
    let sql = sql(node);
    let mut count = 0;
    for query in queries.lines().filter(|line| !line.is_empty() && !line.starts_with("--")) {
        let expected = reference.text(query);
        assert_eq!(text(&sql, query).await.as_ref(), Ok(&expected), "{query}");
        count += usize::from(!expected.is_empty());
    }
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_query_has_the_answer_of_the_row_executor_over_the_same_rows() {
    let ((node, _data), mut reference) = (on_disk(SHARDS).await, Reference::default());
    twice(&node, &mut reference, "flights", flight_options(), &flights(ROWS)).await;
    twice(&node, &mut reference, "carriers", carrier_options(), &carriers()).await;
    let count = same_answers(&node, &reference, QUERIES).await;
    assert!(count >= 60, "{count} queries");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_clickbench_asks_has_the_answer_of_the_row_executor() {
    let ((node, _data), mut reference) = (on_disk(SHARDS).await, Reference::default());
    twice(&node, &mut reference, "hits", hit_options(), &hits(ROWS)).await;
    assert_eq!(same_answers(&node, &reference, CLICKBENCH).await, 43);
}
