//! A publish or rollback discards no writes unasked, and repeats no identity.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::typed::RestoredSchema;
use breccia_node::{Named, Node, NodeConfig, PublishOptions};
use breccia_schema::Alteration;
use breccia_testkit::cluster::{Cluster, alone, open_again, single, split_all, trimmed};
use breccia_testkit::phases::{Phased, blocked, keys_apart, transfer};
use breccia_types::kv::KvWrite;
use breccia_types::{Column, ColumnType, RequestError, Table, TableOptions};
use futures::future::join_all;
use tokio::time::sleep;

use crate::support::key;
use crate::typed_catalog::{definition, next_id, put, rename};

async fn in_memory() -> Node {
    Node::open(NodeConfig { shards: Some(2), ..NodeConfig::in_memory() }).await.expect("opens")
}

async fn stage(node: &Node) -> Arc<Table> {
    node.replacements().stage("t", None, true).await.expect("stages")
}

async fn publish(node: &Node, discards: bool) -> Result<Arc<Table>, RequestError> {
    let mut options = PublishOptions::default();
    options.allow_empty = true;
    Ok(node.replacements().discard_writes(discards).publish("t", options).await?.table)
}

async fn roll_back(node: &Node, discards: bool) -> Result<Arc<Table>, RequestError> {
    Ok(node.replacements().discard_writes(discards).roll_back("t", None).await?.table)
}

#[track_caller]
fn assert_rejected(switched: Result<Arc<Table>, RequestError>, cause: &str) {
    let message = switched.expect_err("is rejected").to_string();
    assert!(message.contains(cause) && message.contains("--discard-writes"), "{message}");
}

/// Stages a copy as a restore from a backup of the new table does.
async fn stage_restored(node: &Node) {
    let staged = stage(node).await.id;
    let restored = RestoredSchema { schema: definition().schema, counters: Vec::new() };
    for schema in [None, Some(restored)] {
        node.typed_tables().restore_schema("t", staged, schema).await.expect("restores");
    }
}

#[tokio::test]
async fn every_kind_of_write_prevents_a_publish_and_a_rollback_unless_it_may_be_discarded() {
    let node = in_memory().await;
    let mut live = node.create_table("t", TableOptions::default()).await.expect("creates");
    for kind in ["put", "delete", "range", "transaction", "truncate"] {
        let write = async |table: &Arc<Table>| {
            let range = KvWrite::DeleteRange { table: table.to_ref(), from: key(0), to: None };
            match kind {
                "put" => put(&node, table, "later").await,
                "delete" => node.write(table, table.delete("k".into()), None).await.map(drop),
                "range" => node.write(table, range, None).await.map(drop),
                "truncate" => node.typed_tables().truncate(&["t".to_owned()], false).await,
                _ => {
                    let keys = keys_apart(&node, table, "key");
                    let steps = transfer(&[Arc::clone(table), Arc::clone(table)], &keys, 1);
                    node.transactions().commit(steps.into(), None).await.map(drop)
                }
            }
        };
        put(&node, &live, "earlier").await.expect("writes");
        put(&node, &*stage(&node).await, "loaded").await.expect("writes");
        write(&live).await.expect("writes");
        assert_rejected(publish(&node, false).await, "has been written");
        write(&publish(&node, true).await.expect("publishes")).await.expect("writes");
        assert_rejected(roll_back(&node, false).await, "has been written");
        live = roll_back(&node, true).await.expect("rolls back");
    }
}

#[tokio::test]
async fn only_the_writes_since_its_own_beginning_prevent_a_switch() {
    let node = in_memory().await;
    node.create_table("t", TableOptions::default()).await.expect("creates");
    stage(&node).await;
    let live = publish(&node, false).await.expect("publishes");
    put(&node, &live, "v").await.expect("writes");
    stage(&node).await;
    assert_rejected(roll_back(&node, false).await, "has been written");
    publish(&node, false).await.expect("publishes");
    stage(&node).await;
    roll_back(&node, false).await.expect("rolls back");
    publish(&node, false).await.expect("publishes");

    node.drop_table("t").await.expect("drops");
    stage(&node).await;
    node.create_table("t", TableOptions::default()).await.expect("creates");
    assert_rejected(publish(&node, false).await, "may have been written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_publish_waits_for_a_prepared_transaction_and_leaves_the_table_writable_when_it_fails() {
    let node = in_memory().await;
    node.transactions().pause_resolver(true);
    let live = node.create_table("t", TableOptions::default()).await.expect("creates");
    let keys = keys_apart(&node, &live, "key");
    let steps = transfer(&[Arc::clone(&live), Arc::clone(&live)], &keys, 1);
    let prepared = Phased::prepare(&node, steps).await;
    let decision = prepared.decide().await;
    stage(&node).await;
    let publishing = tokio::spawn({
        let node = node.clone();
        async move { publish(&node, false).await }
    });
    // Deleting an absent key writes nothing, but waits once the table is frozen.
    let delete = || node.write(&live, live.delete("absent".into()), None);
    while tokio::time::timeout(Duration::from_millis(300), delete()).await.is_ok() {
        assert!(!publishing.is_finished());
        sleep(Duration::from_millis(5)).await;
    }
    let waiting = blocked([&node], put(&node, &live, "v")).await;
    prepared.finish(&decision).await;
    assert_rejected(publishing.await.expect("ends"), "has been written");
    assert_eq!(waiting.await, Ok(()));
    assert_eq!(node.count(&live).await, Ok(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_races_a_switch_is_in_the_live_table() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    let first = &cluster.nodes[0];
    first.create_table("t", TableOptions::default()).await.expect("creates");
    for round in 0..16_u32 {
        stage(first).await;
        let is_rollback = round % 2 == 1;
        let began = std::time::Instant::now();
        publish(first, false).await.expect("publishes");
        let delay = began.elapsed() * round / 16;
        if !is_rollback {
            stage(first).await;
        }
        let switching = async {
            if is_rollback { roll_back(first, false).await } else { publish(first, false).await }
        };
        let writing = cluster.nodes.iter().zip(0..).map(async |(node, row)| {
            sleep(delay).await;
            let write = async |on: Named| {
                node.write(&on.table, on.table.put(key(row), "v".into()), None).await
            };
            node.on_table("t", write).await.expect("writes");
        });
        let (switched, _) = tokio::join!(switching, join_all(writing));
        if switched.is_err() {
            assert_rejected(switched, "has been written");
        }
        let live = first.catalog().table_now("t").await.expect("exists");
        assert_eq!(first.count(&live).await, Ok(3), "round {round}");
    }
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_and_their_marks_survive_splits_and_restarts() {
    let (directory, mut node) = alone().await;
    let live = node.create_table("t", TableOptions::default()).await.expect("creates");
    stage(&node).await;
    for is_written in [false, true] {
        if is_written {
            put(&node, &live, "v").await.expect("writes");
        }
        split_all(&node).await;
        trimmed(&node).await;
        node.shutdown().await;
        drop(node);
        node = open_again(|| single(directory.path())).await;
    }
    assert_rejected(publish(&node, false).await, "has been written");
    node.shutdown().await;
}

#[tokio::test]
async fn a_schema_change_prevents_a_rollback_and_a_restore() {
    let node = in_memory().await;
    node.typed_tables().create("t", definition()).await.expect("creates");
    stage(&node).await;
    let live = publish(&node, false).await.expect("publishes");
    stage_restored(&node).await;
    rename(&node, &live, "n", "units").await;
    assert_rejected(roll_back(&node, false).await, "has been altered");
    assert_rejected(publish(&node, false).await, "has been altered");
    put(&node, &live, r#"{"id":1}"#).await.expect("is writable");
}

#[tokio::test]
async fn a_change_of_untyped_columns_prevents_a_switch_unless_the_copy_has_it_too() {
    let node = in_memory().await;
    let alter = async |table: &str, column_type| {
        let columns = vec![Column { name: "n".into(), column_type, nullable: true }];
        node.catalog().describe_columns(table, columns, None).await.expect("alters");
    };
    node.create_table("t", TableOptions::default()).await.expect("creates");
    stage(&node).await;
    alter("t", ColumnType::Integer).await;
    assert_rejected(publish(&node, false).await, "has been altered");
    alter("t:next", ColumnType::Integer).await;
    publish(&node, false).await.expect("publishes");

    stage(&node).await;
    alter("t", ColumnType::Integer).await;
    alter("t:next", ColumnType::Float).await;
    publish(&node, false).await.expect("publishes a change of the copy alone");
    alter("t", ColumnType::Text).await;
    assert_rejected(roll_back(&node, false).await, "has been altered");
    roll_back(&node, true).await.expect("rolls back");
}

#[tokio::test]
async fn no_identity_is_issued_again_after_a_restore_a_rollback_or_a_drop() {
    let node = in_memory().await;
    let live = node.typed_tables().create("t", definition()).await.expect("creates");
    stage_restored(&node).await;
    assert_eq!(next_id(&node, "t").await, 1);
    rename(&node, &live, "id", "number").await;
    let restored = publish(&node, true).await.expect("publishes");
    assert_eq!(next_id(&node, "t").await, 1_001);
    let stale = node.typed_tables().next_identities(&live, "number", 2_000).await;
    assert_eq!(stale, Err(RequestError::TableDropped { id: live.id }));
    assert_ne!(roll_back(&node, false).await.expect("rolls back").id, restored.id);
    rename(&node, &live, "number", "id").await;
    assert_eq!(next_id(&node, "t").await, 2_001);

    node.drop_table("t").await.expect("drops");
    stage_restored(&node).await;
    publish(&node, false).await.expect("publishes");
    assert_eq!(next_id(&node, "t").await, 3_001);
}

#[tokio::test]
async fn a_rollback_continues_an_identity_that_was_dropped_since_the_publish() {
    let node = in_memory().await;
    node.typed_tables().create("t", definition()).await.expect("creates");
    stage(&node).await;
    let live = publish(&node, false).await.expect("publishes");
    assert_eq!(next_id(&node, "t").await, 1);
    let old = node.catalog().schema_of(live.id).expect("is typed");
    let new = old.alter(&[Alteration::SetIdentity { name: "id".into(), identity: None }]);
    let passes = node.passes();
    passes.start_change(&live, Some(old.revision), new.expect("alters"), None).await.expect("runs");
    let previous = roll_back(&node, true).await.expect("rolls back");
    let values = node.typed_tables().next_identities(&previous, "id", 1_500).await;
    assert_eq!(values, Ok((2..1_502).collect()));
}

#[tokio::test]
async fn a_truncate_during_a_schema_change_finds_the_table_in_use() {
    let node = in_memory().await;
    node.transactions().pause_resolver(true);
    let live = node.typed_tables().create("t", definition()).await.expect("creates");
    let keys = keys_apart(&node, &live, "key");
    let row = live.put(keys[1].clone(), r#"{"id":1,"n":7}"#.into());
    node.write(&live, row, None).await.expect("writes");
    // The prepared part keeps the rewrite from reaching that row.
    Phased::prepare(&node, transfer(&[Arc::clone(&live), Arc::clone(&live)], &keys, 1)).await;
    let old = node.catalog().schema_of(live.id).expect("is typed");
    let new = old.alter(&[Alteration::RenameColumn { from: "n".into(), to: "m".into() }]);
    let passes = node.passes();
    passes.start_change(&live, Some(old.revision), new.expect("alters"), None).await.expect("runs");
    let error = node.typed_tables().truncate(&["t".to_owned()], false).await;
    assert!(matches!(&error, Err(RequestError::Violation(it)) if it.state == "55006"), "{error:?}");
}
