//! A consistent query sees every transaction completely or not at all.

use std::sync::Arc;

use breccia_node::{Consistency, Node};
use breccia_testkit::cluster::split_all;
use breccia_testkit::phases::{Phased, keep_transferring, keys_apart, transfer};
use breccia_testkit::waiting::PATIENCE;
use breccia_types::Table;
use bytes::Bytes;
use futures::future::join_all;

use crate::cluster::cluster_with;
use crate::lookups::index;
use crate::support::{loaded, on_disk, sql, text};

const BALANCE: &str = "select sum(n) from (select n from a union all select n from b)";

async fn accounts(node: &Node) -> [Arc<Table>; 2] {
    let create = async |name| loaded(node, name, "n:integer", [r#"{"n":0}"#; 20]).await;
    [create("a").await, create("b").await]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_decided_transaction_is_complete_on_every_path_and_a_prepared_one_is_absent() {
    let (node, _data) = on_disk(2).await;
    node.transactions().pause_resolver(true);
    let tables = accounts(&node).await;
    index(&node, "b", "n").await;
    let keys = keys_apart(&node, &tables[0], "key");
    let ordinary = sql(&node);
    let consistent = ordinary.clone().consistent();
    // Each query has its result before the transaction, and after it.
    let queries = [
        ("select sum(n) from b", "0", "-1"),
        ("select n from b where n = -2", "", "-2"),
        ("select count(*) from b where n = -3", "0", "1"),
        (BALANCE, "0", "0"),
    ];
    for (amount, (query, before, after)) in (1..).zip(queries) {
        let phased = Phased::prepare(&node, transfer(&tables, &keys, amount)).await;
        assert_eq!(text(&consistent, query).await.as_deref(), Ok(before), "{query}");
        phased.decide().await;
        assert_ne!(text(&ordinary, query).await.expect("runs"), after, "{query}");
        assert_eq!(text(&consistent, query).await.as_deref(), Ok(after), "{query}");
    }

    Phased::prepare(&node, transfer(&tables, &keys, 9)).await.decide().await;
    split_all(&node).await;
    assert_eq!(text(&ordinary, BALANCE).await.as_deref(), Ok("5"));
    assert_eq!(text(&consistent, BALANCE).await.as_deref(), Ok("0"));

    let stale = consistent.at(node.reading(Consistency::Stale { max: PATIENCE }));
    let error = text(&stale, BALANCE).await.expect_err("is rejected");
    assert!(error.to_string().contains("cannot read stale rows"), "{error}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_queries_find_the_same_sum_while_transfers_make_progress() {
    let cluster = cluster_with(async |_: &Node| {}).await;
    cluster.spread().await;
    cluster.at_rest().await;
    let first = &cluster.nodes[0];
    let tables = accounts(first).await;
    let in_one_shard = [Bytes::from("z"), Bytes::from("z")];
    let pairs =
        [keys_apart(first, &tables[0], "x"), keys_apart(first, &tables[0], "y"), in_one_shard];
    let mut clients = Vec::new();
    for (node, keys) in cluster.nodes.iter().zip(pairs) {
        node.tables().await.expect("learns of the tables");
        let mut acknowledged = keep_transferring(node.clone(), tables.clone(), keys);
        let sql = sql(node).consistent();
        clients.push(async move {
            for _ in 0..10 {
                acknowledged.changed().await.expect("the transfers continue");
                assert_eq!(text(&sql, BALANCE).await.as_deref(), Ok("0"));
            }
        });
    }
    join_all(clients).await;
    cluster.shut_down().await;
}
