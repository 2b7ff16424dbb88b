//! Tests of validation, of clients that leave, and of abandoned parts, on a single node.

use std::time::Duration;

use breccia_shard::transactions::{PlacedStep, Prepare, Request};
use breccia_types::TableOptions;
use breccia_types::kv::KvWrite;
use breccia_types::limits::KEY_BYTES_MAX;
use futures::FutureExt;

use super::*;
use crate::{Node, NodeConfig};

async fn open() -> (Node, Arc<Table>) {
    let mut config = NodeConfig::in_memory();
    config.shards = Some(4);
    let node = Node::open(config).await.expect("opens");
    let table = node.create_table("t", TableOptions::default()).await.expect("creates");
    (node, table)
}

fn put(table: &Arc<Table>, key: impl Into<Bytes>) -> TableStep {
    TableStep { table: Arc::clone(table), step: Step::Write(table.put(key.into(), "v".into())) }
}

async fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition did not hold in time");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_rejection_names_the_command_and_its_cause() {
    let (node, table) = open().await;
    let owned =
        node.services().service_table("Shop", "owned", &table.options).await.expect("creates");
    let in_table = |step| TableStep { table: Arc::clone(&table), step };
    for (bad, code, cause) in [
        (put(&table, vec![0_u8; KEY_BYTES_MAX + 1]), "key-too-long", "the key has"),
        (put(node.redis_table(), "k"), "invalid-argument", "Redis database"),
        (put(&owned, "k"), "invalid-argument", "the service Shop"),
        (in_table(put(&owned, "k").step), "invalid-argument", "a table other than"),
        (in_table(Step::Write(KvWrite::Batch(Vec::new()))), "invalid-argument", "can only"),
    ] {
        let result = node.transactions().commit(vec![put(&table, "k"), bad], None).await;
        let error = result.expect_err("rejects");
        let message = error.to_string();
        assert!(message.contains("command 1: ") && message.contains(cause), "{message}");
        assert_eq!(error.code(), code);
    }
    assert_eq!(node.count(&table).await, Ok(0));
    assert_eq!(node.transactions().metrics().rejected, 5);
}

#[tokio::test]
async fn a_transaction_whose_client_leaves_is_completed_and_settled() {
    let (node, table) = open().await;
    let transactions = node.transactions();
    transactions.pause_resolver(true);
    let steps = (0..50).map(|key| put(&table, key.to_string())).collect();
    drop(transactions.commit(steps, None).now_or_never());
    wait_until(|| transactions.metrics().running == 0).await;
    assert_eq!(node.count(&table).await, Ok(50));
    wait_until(|| transactions.metrics().decisions == 0).await;
    let settled = StoredTransactions { parts: 0, decisions: 0, markers: 1 };
    assert_eq!(transactions.stored().await, Ok(settled));
    assert_eq!(node.request_memory().usage().reserved_bytes, 0);
}

#[tokio::test]
async fn an_old_part_is_reported_and_is_aborted_only_when_its_coordinator_stops() {
    let (node, table) = open().await;
    let transactions = node.transactions();
    let slot = node.slot(&table, b"k");
    let shard = node.shard_of(slot);
    let expires_at = node.clock().now().saturating_add(Duration::from_secs(60));
    let attempt = Attempt { expires_at, id: 7, coordinator: node.id(), home: slot };
    let working = transactions.hold(&attempt);
    let steps = vec![PlacedStep { index: 0, slot, step: put(&table, "k").step }];
    let prepare = Request::Prepare(Prepare { attempt, shard, waits: false, steps, spills: None });
    transactions.send_raw(shard, prepare.command(None)).await.expect("sends").expect("applies");

    wait_until(|| !node.inner.transactions.overdue().is_empty()).await;
    let findings = node.reports().doctor().await.expect("checks");
    let named = format!("transaction {attempt}, which {shard} decides");
    assert!(findings.iter().any(|finding| finding.message.contains(&named)), "{findings:?}");

    drop(working);
    wait_until(|| transactions.metrics().resolved == 1).await;
    assert_eq!(node.get(&table, b"k").await, Ok(None));
    let listed = node.inner.transactions.resolver.resolve_now().await;
    let line = format!("{attempt} has no decision, and was aborted in {shard}: t \"k\"");
    assert_eq!(listed, Ok(vec![line]));
}
