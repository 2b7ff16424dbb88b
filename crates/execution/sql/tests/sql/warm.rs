//! Columns that are cached ahead of the queries that need them.

use std::path::Path;
use std::sync::Arc;

use breccia_functions::{Functions, Modules};
use breccia_node::{Node, NodeConfig};
use breccia_shard::reduce::Reductions;
use breccia_sql::{Limits, with_stages};
use breccia_testkit::waiting::wait_until;
use breccia_types::limits::MEMORY_BYTES_MIN;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use crate::support::{
    Engine, disk_config, loaded, on_disk, put, scratch_files, skipping, sql, text,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_value_in_another_column_changes_no_result() {
    for (invalid, by_b) in [
        (r#"{"a":100,"b":"text","c":"x"}"#, "10,45"),
        (r#"{"a":100,"b":1,"c":"\ud800"}"#, "11,46"),
        (r#"{"a":100,"b":"text","b":1}"#, "11,46"),
    ] {
        let (node, _data) = on_disk(1).await;
        let values = (0..10).map(|n| json!({ "a": n, "b": n, "c": "x", "d": 2 * n }));
        let table = loaded(&node, "t", "a:integer b:integer c:text d:integer", values).await;
        put(&node, &table, "000005a", invalid).await;
        let sql = sql(&node);
        // The second query reads the rows again, and decodes all other columns.
        for (query, expected) in [
            ("select count(*), sum(d) from t", "11,90"),
            ("select count(*), sum(a) from t", "11,145"),
            ("select count(*), sum(b) from t", by_b),
            ("select count(*), sum(a + d) from t", "11,135"),
        ] {
            let (rows, skipped) = skipping(&sql, query).await;
            assert_eq!(rows, expected, "{query} with {invalid}");
            assert_eq!(text(&sql, query).await.is_err(), skipped > 0, "{query} with {invalid}");
        }
        node.shutdown().await;
    }
}

/// Opens a node whose cached columns do not fit in memory, so that they can be seen as files.
async fn open(data: &Path) -> (Node, Engine, AbortOnDropHandle<()>) {
    let modules = Modules::new();
    let mut config = NodeConfig { memory_bytes: MEMORY_BYTES_MIN, ..disk_config(data, 1) };
    config.reduce.reductions = with_stages(Reductions::default(), Arc::clone(&modules));
    let node = Node::open(config).await.unwrap();
    let sql = Engine::new(Functions::new(node.clone(), modules), Limits::default());
    let warming = sql.sql.clone();
    let warming = tokio::spawn(async move { warming.keep_columns_warm().await });
    (node, sql, AbortOnDropHandle::new(warming))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_rebuilds_the_columns_that_queries_have_read() {
    let data = tempfile::tempdir().unwrap();
    let query = "select sum(n), sum(length(word)) from t";
    let (node, sql, warming) = open(data.path()).await;
    let value = |n| json!({ "n": n, "word": format!("{n:05}").repeat(400), "other": 1 });
    loaded(&node, "t", "n:integer word:text other:integer", (0..6_000).map(value)).await;
    assert_eq!(text(&sql, query).await.unwrap(), "17997000,12000000");
    let record = async || node.services().local_record("recent-columns").await.unwrap();
    wait_until("the names of the columns are stored", async || record().await.is_some()).await;
    let names = String::from_utf8(record().await.unwrap().into()).unwrap();
    assert!(names.contains("word") && !names.contains("other"), "{names}");
    drop((warming, sql));
    node.shutdown().await;
    drop(node);

    let earlier = scratch_files(data.path());
    let (node, sql, _warming) = open(data.path()).await;
    let has_new_file = async || scratch_files(data.path()).iter().any(|it| !earlier.contains(it));
    wait_until("columns are cached without a query", has_new_file).await;
    assert_eq!(text(&sql, query).await.unwrap(), "17997000,12000000");
    node.shutdown().await;
}
