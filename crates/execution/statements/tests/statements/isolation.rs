//! The snapshots of transactions, beside splits, failovers and changes to tables.

use std::time::Duration;

use breccia_postgres_dialect::write::Isolation::{RepeatableRead, Serializable};
use breccia_testkit::cluster::split_all;
use breccia_testkit::phases::{Phased, keys_apart, transfer};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::{TableKind, TableOptions};
use futures::future::join_all;

use crate::cluster::{Client, cluster, node};
use crate::ddl::script;

const FILL: &str = "create table t (id int primary key, n int)
    create index on t (n)
    insert into t select g, 10 from generate_series(1, 40) g";

/// Reads by key, by index, by scan, and in the analytical engine.
const READS: &str = "select n from t where id = 7 => 10
    select count(*) from t where n = 10 => 40
    select sum(n) from t => 400
    select median(a.n + b.n) from t a join t b using (id) => 20";

async fn no_snapshot_remains(clients: &[Client]) {
    let is_clear = async || clients.iter().all(|it| it.node.reductions().held_snapshots() == 0);
    wait_until("all snapshots are released", is_clear).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_outlasts_a_split_but_its_writes_must_be_repeated() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let [reader, writer] = [Serializable, RepeatableRead].map(|it| client.begin(it));
    script(&reader, READS).await;
    script(&writer, READS).await;
    split_all(&client.node).await;
    script(&client, "update t set n = 11 where id > 1").await;
    script(&reader, &format!("{READS}\ncommit")).await;
    script(&writer, "update t set n = 0 where id = 1 => UPDATE 1\ncommit => error 40001").await;
    drop((reader, writer));
    no_snapshot_remains(&[client]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_leader_serves_and_validates_a_snapshot() {
    let cluster = cluster().await;
    let client = Client::new(&cluster.nodes[0]);
    script(&client, FILL).await;
    let [valid, outdated] = [0, 1].map(|_| client.begin(Serializable));
    script(&valid, "select count(*) from t where n = 12 => 0").await;
    script(&outdated, READS).await;
    for node in &cluster.nodes {
        node.cluster().hand_over().await;
    }
    script(&client, "update t set n = 11 where id > 2").await;
    script(&valid, "update t set n = 0 where id = 1\ncommit => COMMIT").await;
    script(&outdated, &format!("{READS}\nupdate t set n = 0 where id = 2\ncommit => error 40001"))
        .await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_is_lost_with_a_node_is_not_replaced() {
    let mut cluster = cluster().await;
    cluster.spread().await;
    let client = Client::new(&cluster.nodes[0]);
    script(&client, FILL).await;
    let reader = client.begin(RepeatableRead);
    script(&reader, READS).await;
    cluster.nodes.pop().unwrap().shutdown().await;
    script(&client, "update t set n = 11").await;
    script(&reader, "select sum(n) from t => error 40001").await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exported_snapshot_can_be_imported_on_any_node_until_its_transaction_ends() {
    let cluster = cluster().await;
    let clients = Vec::from_iter(cluster.nodes.iter().map(Client::new));
    script(&clients[0], FILL).await;
    let exporter = clients[0].begin(RepeatableRead);
    script(&exporter, READS).await;
    let identifier = exporter.transaction.as_ref().unwrap().export_snapshot().unwrap();
    script(&clients[1], "update t set n = 11 where id > 1").await;
    split_all(&clients[0].node).await;
    let importers = Vec::from_iter(clients.iter().map(|it| it.begin(RepeatableRead)));
    for importer in &importers {
        importer.transaction.as_ref().unwrap().import_snapshot(&identifier).await.unwrap();
    }
    drop(exporter);
    for importer in importers {
        script(&importer, READS).await;
    }
    for identifier in [&identifier, "00000063-0000000000000001-1", "nonsense"] {
        let late = clients[2].begin(RepeatableRead).transaction.unwrap();
        assert_eq!(late.import_snapshot(identifier).await.unwrap_err().state().as_str(), "42704");
    }
    no_snapshot_remains(&clients).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_has_changed_since_the_snapshot_cannot_be_read() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    for (change, table) in [
        ("create table u as select 1 as n", "u"),
        ("alter table u add m int default 3", "u"),
        ("truncate u", "u"),
    ] {
        let reader = client.begin(RepeatableRead);
        script(&reader, READS).await;
        script(&client, change).await;
        script(&reader, &format!("select count(*) from {table} => error 40001\n{READS}")).await;
    }
    let reader = client.begin(RepeatableRead);
    script(&reader, READS).await;
    script(&client, "update t set n = id\ncreate index on t (n, id)").await;
    script(&reader, READS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_reads_its_own_tables_beside_its_snapshot() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let open = client.begin(Serializable);
    script(&open, READS).await;
    script(&client, "update t set n = 11").await;
    let lines = "create table u as select * from t
        select sum(n) from u => 400
        select sum(u.n + t.n) from u join t using (id) => 800
        commit";
    script(&open, lines).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_alters_a_table_before_or_after_it_has_read_from_its_snapshot() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let lines = "select count(*) from t => 40
        alter table t add k int default 1
        select sum(k) from t => 40
        commit";
    script(&client.begin(RepeatableRead), lines).await;
    let lines = "create table u (id int primary key)
        insert into u values (1)
        alter table t add m int
        update t set m = 1 => UPDATE 40
        commit";
    script(&client.begin(Serializable), lines).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_that_expires_stays_in_the_snapshot_but_conflicts_with_a_read_of_its_key() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let table = client.node.create_table("leases", TableOptions::default()).await.unwrap();
    let read = "select count(*) from leases where _key = 'k'";
    let mut lifetime = Duration::from_millis(200);
    let open = loop {
        let expiry = Expiry::At(client.node.clock().now().saturating_add(lifetime));
        let put = KvWrite::Put {
            table: table.to_ref(),
            key: "k".into(),
            value: "1".into(),
            expiry,
            version: None,
        };
        client.node.write(&table, put, None).await.unwrap();
        let open = client.begin(Serializable);
        if open.answer(read).await == "1" {
            break open;
        }
        lifetime *= 2;
    };
    wait_until("the row has expired", async || client.answer(read).await == "0").await;
    let lines = format!("{read} => 1\nupdate t set n = 0 where id = 1\ncommit => error 40001");
    script(&open, &lines).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_through_other_protocols_conflict_with_reads_of_any_kind_of_table() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    for (name, kind) in [("plain", TableKind::Plain), ("versioned", TableKind::Versioned)] {
        let options = TableOptions { kind, ..TableOptions::default() };
        let table = client.node.create_table(name, options).await.unwrap();
        for (key, outcome) in [("other", "COMMIT"), ("read", "error 40001")] {
            let open = client.begin(Serializable);
            script(&open, &format!("select count(*) from {name} where _key like 'r%' => 0")).await;
            client.node.write(&table, table.put(key.into(), "1".into()), None).await.unwrap();
            script(&open, &format!("update t set n = 0 where id = 1\ncommit => {outcome}")).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_write_conflicts_with_a_read_of_its_row() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let table = client.node.create_table("kv", TableOptions::default()).await.unwrap();
    let open = client.begin(Serializable);
    script(&open, "select count(*) from kv => 0\nupdate t set n = 0 where id = 1").await;
    client.node.transactions().pause_resolver(true);
    let keys = keys_apart(&client.node, &table, "k");
    let prepared = Phased::prepare(&client.node, transfer(&[table.clone(), table], &keys, 1)).await;
    script(&open, "commit => error 40001").await;
    prepared.commit().await;
}

/// Each client takes a row off duty only if another one stays on duty.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_serializable_transactions_have_no_write_skew() {
    let cluster = cluster().await;
    let clients = Vec::from_iter(cluster.nodes.iter().map(Client::new));
    script(&clients[0], "create table duty (id int primary key, is_on boolean)").await;
    script(&clients[0], "insert into duty select g, true from generate_series(0, 2) g").await;
    for _ in 0..20 {
        let leaving = clients.iter().enumerate().map(|(id, client)| async move {
            loop {
                let open = client.begin(Serializable);
                if open.run("select count(*) from duty where is_on").await.unwrap() == "1" {
                    return;
                }
                open.run(&format!("update duty set is_on = false where id = {id}")).await.unwrap();
                match open.run("commit").await {
                    Ok(_) => return,
                    Err(error) => assert_eq!(error.state().as_str(), "40001", "{error}"),
                }
            }
        });
        join_all(leaving).await;
        let lines = "select count(*) from duty where is_on => 1\nupdate duty set is_on = true";
        script(&clients[0], lines).await;
    }
    no_snapshot_remains(&clients).await;
    cluster.shut_down().await;
}
