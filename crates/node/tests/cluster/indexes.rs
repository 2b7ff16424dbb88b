//! Indexes follow their tables, and their builds survive faults.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use breccia_node::{Credentials, IndexState, IndexStatus, Node, NodeConfig, PublishOptions};
use breccia_shard::entries::bounds_of_index;
use breccia_store::{
    Durability, Engine, IfMissing, RocksEngine, RocksOptions, ShardBatch, StoreError,
};
use breccia_testkit::cluster::{Cluster, open_again, single, split_all};
use breccia_testkit::waiting::wait_until;
use breccia_types::limits::TABLE_INDEXES_MAX;
use breccia_types::{
    AccessMode, Column, ColumnType, Grant, IndexId, RequestError, Right, ShardId, Table,
    TableOptions,
};

use crate::support::key;

fn column(name: &str, column_type: ColumnType) -> Column {
    Column { name: name.to_owned(), column_type, nullable: true }
}

/// Creates the table `offers`, which has the columns `price` and `stock`.
pub(crate) async fn create_offers(node: &Node, rows: u32) -> Arc<Table> {
    let columns = ["price", "stock"].map(|name| column(name, ColumnType::Integer)).into();
    let options = TableOptions { columns, ..TableOptions::default() };
    let table = node.create_table("offers", options).await.expect("creates");
    fill(node, &table, 0..rows).await;
    table
}

async fn fill(node: &Node, table: &Table, rows: Range<u32>) {
    let value = |row: u32| format!(r#"{{"price":{}}}"#, (row + rows.start) % 97).into();
    let writes = rows.clone().map(|row| node.write(table, table.put(key(row), value(row)), None));
    futures::future::try_join_all(writes).await.expect("writes");
}

pub(crate) async fn create_index(node: &Node, column: &str) -> IndexStatus {
    node.indexes().create("offers", &[column.to_owned()], None).await.expect("creates").status
}

async fn status(node: &Node, table: &str) -> IndexStatus {
    node.indexes().list(Some(table)).await.expect("lists").remove(0)
}

async fn names(node: &Node, table: &str) -> Vec<String> {
    let all = node.indexes().list(Some(table)).await.expect("lists");
    all.into_iter().map(|status| status.index.name).collect()
}

async fn wait_until_ready(node: &Node) {
    wait_until("the indexes are built", async || {
        let listed = node.indexes().list(None).await;
        listed.is_ok_and(|all| all.iter().all(|it| it.state == IndexState::Ready))
    })
    .await;
}

/// Waits for all builds, checks all shards, and returns the number of rows and entries in them.
pub(crate) async fn checked_rows(node: &Node) -> u64 {
    wait_until_ready(node).await;
    let mut rows = 0;
    for (shard, _) in node.placement().shards() {
        let check = node.cluster().check(shard, false).await.expect("checks");
        assert!(check.has_majority && check.differing_tables.is_empty(), "{check:?}");
        assert!(check.tables_missing_entries.is_empty(), "{check:?}");
        rows += check.replicas.iter().map(|replica| replica.rows).max().expect("a replica");
    }
    rows
}

async fn doctor_says(node: &Node, text: &str) -> bool {
    node.reports()
        .doctor()
        .await
        .expect("checks")
        .iter()
        .any(|finding| finding.message.contains(text))
}

async fn in_memory() -> Node {
    Node::open(NodeConfig { shards: Some(2), ..NodeConfig::in_memory() }).await.expect("opens")
}

#[tokio::test]
async fn an_index_needs_manage_a_free_name_and_room_in_its_table() {
    let node = in_memory().await;
    let name_of = |number: usize| format!("c{number}");
    let columns =
        (0..=TABLE_INDEXES_MAX).map(|it| column(&name_of(it), ColumnType::Text)).collect();
    node.create_table("t", TableOptions { columns, ..TableOptions::default() })
        .await
        .expect("creates");
    let indexes = node.indexes();
    let create = async |number, name| indexes.create("t", &[name_of(number)], name).await;
    let first = create(0, Some("first")).await.expect("creates");
    assert!(first.is_new && !create(0, None).await.expect("exists").is_new);
    for number in 1..TABLE_INDEXES_MAX {
        create(number, None).await.expect("creates");
    }
    for (number, name, cause) in [
        (0, Some("second"), "already exists"),
        (TABLE_INDEXES_MAX, Some("first"), "already exists"),
        (TABLE_INDEXES_MAX, None, "at most 64 indexes"),
        (99, None, "not declared"),
    ] {
        let error = create(number, name).await.expect_err("is rejected");
        assert!(error.to_string().contains(cause), "{error}");
    }
    assert_eq!(indexes.drop("t", "c0").await, Ok(true));
    assert_eq!(indexes.drop("t", "first").await, Ok(false));
    assert_ne!(create(0, None).await.expect("creates").status.index.id, first.status.index.id);

    node.access().create_user("root").await.expect("creates");
    node.access().set_grant("root", Grant::everywhere(Right::Admin), true).await.expect("grants");
    node.access().create_token("root", None).await.expect("a token");
    node.access().set_access_mode(AccessMode::Required).await.expect("sets");
    node.access().create_user("ada").await.expect("creates");
    node.access().set_grant("ada", Grant::everywhere(Right::Read), true).await.expect("grants");
    let secret = node.access().create_token("ada", None).await.expect("a token").secret;
    let identity = node.access().sign_in(Credentials { user: None, secret, from: None }).await;
    let reader = node.asked_by(identity.expect("signs in")).indexes();
    assert_eq!(reader.list(None).await.expect("lists").len(), TABLE_INDEXES_MAX);
    let created = reader.create("t", &[name_of(0)], None).await;
    assert!(matches!(created, Err(RequestError::NotPermitted { .. })), "{created:?}");
    assert!(matches!(reader.drop("t", "c0").await, Err(RequestError::NotPermitted { .. })));
}

#[tokio::test]
async fn rewriting_the_columns_keeps_rebuilds_or_disables_an_index() {
    let node = in_memory().await;
    create_offers(&node, 200).await;
    let mut id = create_index(&node, "price").await.index.id;
    for (name, column_type, keeps_id, problem) in [
        ("price", ColumnType::Integer, true, None),
        ("price", ColumnType::Float, false, None),
        ("price", ColumnType::Json, false, Some("the type json")),
        ("other", ColumnType::Text, true, Some("not declared")),
        ("price", ColumnType::Boolean, false, None),
    ] {
        node.catalog()
            .describe_columns("offers", vec![column(name, column_type)], None)
            .await
            .expect("sets");
        let status = status(&node, "offers").await;
        assert_eq!(status.index.id == id, keeps_id, "{status:?}");
        assert_eq!(doctor_says(&node, "has disabled the index price").await, problem.is_some());
        match problem {
            Some(cause) => assert!(status.problem.is_some_and(|it| it.contains(cause))),
            None => assert_eq!(checked_rows(&node).await, 400),
        }
        id = status.index.id;
    }
}

#[tokio::test]
async fn indexes_follow_a_table_through_a_publish_a_rollback_and_a_drop() {
    let node = in_memory().await;
    create_offers(&node, 10).await;
    create_index(&node, "price").await;
    let staged = node.replacements().stage("offers", None, false).await.expect("stages");
    assert_eq!(status(&node, "offers:next").await.state, IndexState::Ready);
    fill(&node, &staged, 0..20).await;
    create_index(&node, "stock").await;
    assert_eq!(names(&node, "offers:next").await, ["price", "stock"]);
    assert_eq!(node.indexes().drop("offers", "stock").await, Ok(true));

    node.replacements().publish("offers", PublishOptions::default()).await.expect("publishes");
    assert_eq!(names(&node, "offers").await, ["price"]);
    assert_eq!(checked_rows(&node).await, 2 * (10 + 20));
    create_index(&node, "stock").await;
    node.replacements().roll_back("offers", None).await.expect("rolls back");
    assert_eq!(names(&node, "offers").await, ["price", "stock"]);
    assert_eq!(checked_rows(&node).await, 3 * 10);

    node.drop_table("offers").await.expect("drops");
    create_offers(&node, 5).await;
    assert!(names(&node, "offers").await.is_empty());
    assert_eq!(checked_rows(&node).await, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_build_waits_for_disk_space_and_a_check_repairs_missing_entries() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = || NodeConfig { shards: Some(1), ..single(directory.path()) };
    let node = open_again(config).await;
    create_offers(&node, 100).await;
    let staged = node.replacements().stage("offers", None, false).await.expect("stages");
    fill(&node, &staged, 0..100).await;
    node.shutdown().await;
    drop(node);

    let node = open_again(|| NodeConfig { disk_reserve_bytes: Some(1 << 60), ..config() }).await;
    let index = create_index(&node, "price").await.index.id;
    wait_until("doctor shows the pause", async || doctor_says(&node, "paused the build").await)
        .await;
    assert_eq!(node.indexes().metrics().paused_shards, 1);
    let error =
        node.replacements().publish("offers", PublishOptions::default()).await.expect_err("waits");
    assert!(error.to_string().contains("0 of 1 shards (the disk of node"), "{error}");
    node.shutdown().await;
    drop(node);

    let node = open_again(config).await;
    assert_eq!(checked_rows(&node).await, 400);
    assert_eq!(status(&node, "offers").await.rows, 100);
    node.shutdown().await;
    drop(node);

    delete_first_entry(directory.path(), index).await;
    let node = open_again(config).await;
    for repair in [false, true] {
        let check = node.cluster().check(ShardId::new(0), repair).await.expect("checks");
        assert!(!check.is_equal() && check.tables_missing_entries == ["offers"], "{check:?}");
    }
    assert_eq!(checked_rows(&node).await, 400);
    node.shutdown().await;
}

async fn delete_first_entry(data: &Path, index: IndexId) {
    let options =
        RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: IfMissing::Refuse };
    let mut opened = None;
    wait_until("the node has closed its database", async || {
        match RocksEngine::open(&data.join("db"), &options, Arc::default()) {
            Err(StoreError::InUse { .. }) => {}
            other => opened = Some(other.expect("opens")),
        }
        opened.is_some()
    })
    .await;
    let engine = opened.expect("is open");
    let shard = engine.open_shard(ShardId::new(0)).expect("opens");
    let mut cursor = shard.cursor(bounds_of_index(index));
    cursor.seek_to_first();
    let mut batch = ShardBatch::default();
    batch.delete(cursor.item().expect("an entry").0.to_vec());
    engine.write(&[(shard.shard(), batch)], Durability::Synced).expect("writes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn builds_finish_under_writes_while_a_shard_is_split_and_a_node_stops() {
    let mut cluster = Cluster::start_with(3, |it| it.shards = it.shards.map(|_| 1)).await;
    cluster.settled(3, 0).await;
    let node = cluster.nodes[2].clone();
    let table = create_offers(&node, 1_000).await;
    tokio::join!(create_index(&node, "price"), split_all(&node), fill(&node, &table, 900..1_100));
    let stopped = cluster.nodes.remove(0);
    tokio::join!(create_index(&node, "stock"), stopped.shutdown());
    // Repeating the request also installs the index in a shard that had no leader.
    create_index(&node, "stock").await;
    assert_eq!(checked_rows(&node).await, 3 * 1_100);
    cluster.shut_down().await;
}
