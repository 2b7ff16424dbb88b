//! Restores keep the schemas of typed tables, and repeat no identity.

use breccia_node::restore::BackupTable;
use breccia_node::{Node, NodeConfig, PublishOptions};
use breccia_testkit::cluster::single;
use breccia_types::RequestError;
use bytes::Bytes;

use super::{Store, temporary};
use crate::typed_catalog::{definition, next_id, put, rename};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_has_the_schema_of_its_moment_and_continues_with_a_fresh_identity() {
    let scratch = temporary();
    let store = Store::new();
    let config = NodeConfig { shards: Some(2), ..single(&scratch.path().join("data")) };
    let node = Node::open(config).await.expect("opens");
    let table = node.typed_tables().create("t", definition()).await.expect("creates");
    node.indexes().create("t", &["n".to_owned()], None).await.expect("creates");
    put(&node, &table, r#"{"id":5000,"n":7}"#).await.expect("writes");
    store.back_up(std::slice::from_ref(&node)).await;
    assert_eq!(next_id(&node, "t").await, 1);
    let before_rename = node.clock().now();
    rename(&node, &table, "n", "units").await;
    let before_delete = node.clock().now();
    rename(&node, &table, "units", "later").await;
    node.write(&table, table.delete("k".into()), None).await.expect("deletes");
    store.back_up(std::slice::from_ref(&node)).await;

    for (moment, column) in [(before_rename, "n"), (before_delete, "units")] {
        let found =
            BackupTable::open_at(store.newest(), "t", moment, scratch.path()).await.expect("opens");
        assert_eq!(found.indexes()[0].column_names(), [column]);
        let mut pages = found.rows(Bytes::new());
        let row = pages.next_page().await.expect("reads").expect("a page").remove(0);
        assert_eq!(row.value, format!(r#"{{"id":5000,"{column}":7}}"#));

        let tables = node.typed_tables();
        let staged = node.stage_table("t", None, false).await.expect("stages");
        tables.restore_schema("t", staged.id, None).await.expect("removes the schema");
        node.write(&staged, staged.put(row.key, row.value), None).await.expect("writes");
        tables.restore_schema("t", staged.id, pages.schema().cloned()).await.expect("sets it");
        let live =
            node.publish_table("t", PublishOptions::default()).await.expect("publishes").table;
        assert_eq!(live.options.columns[1].name, column);
        assert_eq!(next_id(&node, "t").await, 5_001);
    }
    node.shutdown().await;

    let data = temporary();
    store.restore(data.path()).await.expect("restores");
    let node = Node::open(single(data.path())).await.expect("opens");
    assert_eq!(next_id(&node, "t").await, 1_001);
    assert!(matches!(put(&node, &table, r#"{"n":1}"#).await, Err(RequestError::Violation(_))));
    node.shutdown().await;
}
