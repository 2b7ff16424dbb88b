//! Creating, truncating and replacing typed tables, and their identities.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::passes::{PassEnd, Started};
use breccia_node::typed::Definition;
use breccia_node::{Node, NodeConfig, PublishOptions, RequestContext};
use breccia_schema::{
    Alteration, Column, ColumnId, Identity, IdentityKind, Key, Modifier, Schema, Type,
};
use breccia_testkit::cluster::{Cluster, shut_down};
use breccia_testkit::phases::{Phased, keys_apart, transfer};
use breccia_testkit::waiting::wait_until;
use breccia_types::{RequestError, Table, TableOptions};
use tokio::time::Instant;

use crate::passes::ended;

/// A table with a feed, the identity `id`, and the column `n`.
pub(crate) fn definition() -> Definition {
    let column = |id, name: &str| Column::new(ColumnId(id), name, Type::INT4, Modifier::NONE);
    let identity = Some(Identity::new(IdentityKind::Serial));
    let columns = vec![Column { identity, ..column(1, "id") }, column(2, "n")];
    let schema = Schema::new(columns, Vec::new(), Key::Generated).expect("is valid");
    Definition { options: TableOptions::default(), schema, feed: Some(Duration::from_secs(3_600)) }
}

pub(crate) async fn put(node: &Node, table: &Table, row: &'static str) -> Result<(), RequestError> {
    node.write(table, table.put("k".into(), row.into()), None).await.map(drop)
}

pub(crate) async fn rename(node: &Node, table: &Table, from: &str, to: &str) {
    let old = node.catalog().schema_of(table.id).expect("is typed");
    let new = old.alter(&[Alteration::RenameColumn { from: from.into(), to: to.into() }]);
    let started =
        node.passes().start_change(table, Some(old.revision), new.expect("alters"), None).await;
    let Ok(Started::Running(id)) = started else { panic!("{started:?}") };
    assert_eq!(ended(node, id).await.end, Some(PassEnd::Done));
}

pub(crate) async fn next_id(node: &Node, name: &str) -> i64 {
    let table = node.catalog().table_now(name).await.expect("exists");
    node.typed_tables().next_identities(&table, "id", 1).await.expect("has values")[0]
}

async fn in_memory() -> Node {
    Node::open(NodeConfig { shards: Some(2), ..NodeConfig::in_memory() }).await.expect("opens")
}

async fn create(node: &Node, name: &str) -> Arc<Table> {
    node.typed_tables().create(name, definition()).await.expect("creates")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identities_ascend_across_nodes_until_they_restart_or_run_out() {
    let cluster = Cluster::start(2).await;
    let [one, two] = &cluster.nodes[..] else { panic!("two nodes") };
    let table = create(one, "t").await;
    assert_eq!([next_id(one, "t").await, next_id(two, "t").await], [1, 2]);
    one.typed_tables().raise_identity(&table, "id", 1_500).await.expect("raises");
    assert_eq!(next_id(two, "t").await, 1_501);
    let last = i64::from(i32::MAX);
    one.typed_tables().restart_identity(&table, "id", Some(last)).await.expect("restarts");
    assert_eq!(next_id(two, "t").await, last);
    let beyond = two.typed_tables().next_identities(&table, "id", 1).await;
    assert!(matches!(beyond, Err(RequestError::Violation(it)) if it.state == "2200H"));
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_could_miss_a_restart_stops_using_its_block() {
    let cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let node = &cluster.nodes[2];
    let table = create(node, "t").await;
    assert_eq!(next_id(node, "t").await, 1);
    shut_down(&cluster.nodes[..2]).await;
    wait_until("the lease has ended", async || {
        let deadline = Instant::now() + Duration::from_millis(100);
        let context = RequestContext::default().with_deadline(deadline);
        // Drawing values would eventually fail in any case, at the end of the block.
        context.scope(node.typed_tables().next_identities(&table, "id", 0)).await.is_err()
    })
    .await;
    shut_down([node]).await;
}

#[tokio::test]
async fn truncate_empties_all_tables_or_none_and_keeps_their_definitions() {
    let node = in_memory().await;
    let old = create(&node, "t").await;
    let plain = node.create_table("u", TableOptions::default()).await.expect("creates");
    node.indexes().create("t", &["n".to_owned()], None).await.expect("creates");
    for table in [&old, &plain] {
        put(&node, table, "{}").await.expect("writes");
    }
    assert_eq!(next_id(&node, "t").await, 1);
    let names = ["t", "u", "v"].map(str::to_owned);
    let missing = Err(RequestError::UnknownTable { name: "v".into() });
    assert_eq!(node.typed_tables().truncate(&names, false).await, missing);
    assert_eq!(node.typed_tables().drop(&names).await, missing);
    assert_eq!(node.count(&old).await, Ok(1));
    for (restarts, next) in [(false, 2), (true, 1)] {
        node.typed_tables().truncate(&names[..2], restarts).await.expect("truncates");
        assert_eq!(next_id(&node, "t").await, next);
    }
    for name in &names[..2] {
        assert_eq!(node.count(&node.table(name).await.expect("exists")).await, Ok(0));
    }
    let new = node.table("t").await.expect("exists");
    assert!(matches!(put(&node, &new, r#"{"n":"x"}"#).await, Err(RequestError::Violation(_))));
    assert_eq!(node.catalog().indexes_of(new.id).len(), 1);
    assert_eq!(put(&node, &old, "{}").await, Err(RequestError::TableDropped { id: old.id }));
}

#[tokio::test]
async fn a_load_discards_neither_a_prepared_insert_nor_a_committed_one() {
    let node = in_memory().await;
    node.transactions().pause_resolver(true);
    let live = create(&node, "t").await;
    let load = async || {
        let copy = node.typed_tables().stage_load(&live).await.expect("stages");
        put(&node, copy.table(), "{}").await.expect("writes");
        assert_eq!(node.catalog().known_tables().len(), 3, "only redis, t and t:next are listed");
        copy.publish().await.expect("has an outcome")
    };
    let staged = node.replacements().stage("t", None, false).await.expect("stages");
    let keys = keys_apart(&node, &live, "key");
    let insert =
        Phased::prepare(&node, transfer(&[Arc::clone(&live), Arc::clone(&live)], &keys, 1)).await;
    assert_eq!(load().await, None);
    insert.commit().await;
    assert_eq!(load().await, None);
    for key in keys {
        node.write(&live, live.delete(key), None).await.expect("the table has thawed");
    }
    assert_eq!(node.count(&load().await.expect("is published")).await, Ok(1));
    assert_eq!(node.table("t:next").await, Ok(staged));
}

#[tokio::test]
async fn copies_share_the_schema_and_the_identities_and_never_undo_a_schema_change() {
    let node = in_memory().await;
    let new = node.typed_tables().stage_new("t", definition()).await.expect("stages");
    let live = create(&node, "t").await;
    assert_eq!(new.publish().await, Err(RequestError::TableExists { name: "t".into() }));
    let declared =
        node.catalog().describe_columns("t", Vec::new(), None).await.expect_err("is typed");
    assert!(declared.to_string().contains("alter table"), "{declared}");

    let mut options = PublishOptions::default();
    options.allow_empty = true;
    let staged =
        node.replacements().stage("t", Some(TableOptions::default()), false).await.expect("stages");
    assert!(matches!(put(&node, &staged, r#"{"x":1}"#).await, Err(RequestError::Violation(_))));
    assert_eq!(next_id(&node, "t:next").await, 1);
    node.replacements().publish("t", options).await.expect("publishes");
    node.replacements().roll_back("t", None).await.expect("rolls back");
    assert_eq!(next_id(&node, "t").await, 2);

    node.replacements().stage("t", None, false).await.expect("stages");
    let private = node.typed_tables().stage_load(&live).await.expect("stages");
    rename(&node, &live, "n", "units").await;
    assert_eq!(private.publish().await, Ok(None));
    let outdated = node.replacements().publish("t", options).await.expect_err("is outdated");
    assert!(outdated.to_string().contains("current schema"), "{outdated}");
}
