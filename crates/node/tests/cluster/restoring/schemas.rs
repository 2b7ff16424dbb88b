//! Restores keep the schemas of typed tables, and repeat no identity.

use std::sync::Arc;

use breccia_node::passes::{PassEnd, Started};
use breccia_node::restore::BackupTable;
use breccia_node::{Node, NodeConfig, PublishOptions};
use breccia_schema::Alteration;
use breccia_testkit::cluster::single;
use breccia_testkit::phases::{Phased, keys_apart, transfer};
use breccia_types::RequestError;
use bytes::Bytes;

use super::{Store, temporary};
use crate::passes::ended;
use crate::typed_catalog::{definition, next_id, put, rename};
use crate::unique;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_has_the_schema_of_its_moment_and_continues_with_a_fresh_identity() {
    let scratch = temporary();
    let store = Store::new();
    let config = NodeConfig { shards: Some(2), ..single(&scratch.path().join("data")) };
    let node = Node::open(config).await.expect("opens");
    let table = node.typed_tables().create("t", definition()).await.expect("creates");
    node.indexes().create("t", &["n".to_owned()], None).await.expect("creates");
    put(&node, &table, r#"{"id":5000,"n":7}"#).await.expect("writes");
    let numbers = unique::create(&node).await;
    unique::put(&node, &numbers, 0, 7).await.expect("writes");
    store.back_up(std::slice::from_ref(&node)).await;
    assert_eq!(next_id(&node, "t").await, 1);
    let before_rename = node.clock().now();
    rename(&node, &table, "n", "units").await;
    let before_delete = node.clock().now();
    rename(&node, &table, "units", "later").await;
    node.write(&table, table.delete("k".into()), None).await.expect("deletes");
    store.back_up(std::slice::from_ref(&node)).await;

    for (moment, column, id) in [(before_rename, "n", 5_001), (before_delete, "units", 6_001)] {
        let found =
            BackupTable::open_at(store.newest(), "t", moment, scratch.path()).await.expect("opens");
        assert_eq!(found.indexes()[0].column_names(), [column]);
        let mut pages = found.rows(Bytes::new());
        let row = pages.next_page().await.expect("reads").expect("a page").remove(0);
        assert_eq!(row.value, format!(r#"{{"id":5000,"{column}":7}}"#));

        let tables = node.typed_tables();
        let staged = node.replacements().stage("t", None, false).await.expect("stages");
        tables.restore_schema("t", staged.id, None).await.expect("removes the schema");
        node.write(&staged, staged.put(row.key, row.value), None).await.expect("writes");
        tables.restore_schema("t", staged.id, pages.schema().cloned()).await.expect("sets it");
        let live = node
            .replacements()
            .publish("t", PublishOptions::default())
            .await
            .expect("publishes")
            .table;
        assert_eq!(live.options.columns[1].name, column);
        assert_eq!(next_id(&node, "t").await, id);
    }
    node.shutdown().await;

    let data = temporary();
    store.restore(data.path()).await.expect("restores");
    let node = Node::open(single(data.path())).await.expect("opens");
    assert_eq!(next_id(&node, "t").await, 1_001);
    unique::assert_duplicate(unique::put(&node, &numbers, 1, 7).await, 1);
    unique::put(&node, &numbers, 1, 8).await.expect("writes");
    assert!(matches!(put(&node, &table, r#"{"n":1}"#).await, Err(RequestError::Violation(_))));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_during_a_schema_change_restores_whole_tables_and_a_cluster_that_finishes_it() {
    const OLD: &str = r#"{"id":1,"n":7}"#;
    const NEW: &str = r#"{"id":1,"units":7}"#;
    let scratch = temporary();
    let store = Store::new();
    let config = NodeConfig { shards: Some(2), ..single(&scratch.path().join("data")) };
    let node = Node::open(config).await.expect("opens");
    node.transactions().pause_resolver(true);
    let alterations = [
        Alteration::SetNotNull { name: "n".into(), is_not_null: true },
        Alteration::RenameColumn { from: "n".into(), to: "units".into() },
    ];
    let mut passes = Vec::new();
    for (name, alterations) in [("checking", &alterations[..]), ("rewriting", &alterations[1..])] {
        let table = node.typed_tables().create(name, definition()).await.expect("creates");
        let keys = keys_apart(&node, &table, "key");
        node.write(&table, table.put(keys[1].clone(), OLD.into()), None).await.expect("writes");
        // The prepared part keeps the first phase from reaching that row.
        Phased::prepare(&node, transfer(&[Arc::clone(&table), Arc::clone(&table)], &keys, 1)).await;
        let from = node.catalog().schema_of(table.id).expect("is typed");
        let mut to = from.alter(alterations).expect("alters");
        to.republish_rows(&from);
        let started = node.passes().start_change(&table, Some(from.revision), to, None).await;
        let Ok(Started::Running(id)) = started else { panic!("{started:?}") };
        passes.push(id);
    }
    store.back_up(std::slice::from_ref(&node)).await;
    let statuses = node.passes().list().await.expect("lists");
    assert_eq!(statuses.iter().filter(|status| status.end.is_none()).count(), 2);
    node.shutdown().await;

    for [name, column, row] in [["checking", "n", OLD], ["rewriting", "units", NEW]] {
        let found = BackupTable::open(store.newest(), name, scratch.path()).await.expect("opens");
        let mut pages = found.rows(Bytes::new());
        assert_eq!(pages.next_page().await.expect("reads").expect("a page")[0].value, row);
        let schema = &pages.schema().expect("is typed").schema;
        assert!(schema.change.is_none() && schema.column(column).is_some_and(|it| !it.is_not_null));
    }

    let data = temporary();
    store.restore(data.path()).await.expect("restores");
    let node = Node::open(NodeConfig { shards: None, ..single(data.path()) }).await.expect("opens");
    for id in passes {
        let status = ended(&node, id).await;
        assert_eq!(status.end, Some(PassEnd::Done));
        let table = node.table(&status.table).await.expect("exists");
        let [_, key] = keys_apart(&node, &table, "key");
        assert_eq!(node.get(&table, &key).await.expect("reads").expect("exists").value, NEW);
    }
    node.shutdown().await;
}
