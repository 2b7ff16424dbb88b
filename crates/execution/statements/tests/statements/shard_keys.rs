//! The shards of typed tables' rows, and statements that change them.

use std::ops::Bound::{Included, Unbounded};
use std::time::Duration;

use breccia_node::{Node, NodeConfig};
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::Value;
use breccia_schema::KeyCodec;
use breccia_testkit::cluster::{alone, shut_down};
use breccia_types::kv::Scan;
use breccia_types::reduce::KeyRange;
use breccia_types::{Partition, RequestId, ShardId};
use rand::distr::{Alphanumeric, SampleString};

use crate::cluster::{Client, node};
use crate::ddl::script;

/// Returns the shards of the rows whose key begins with `equal`, and then has a value in `next`.
async fn shards(node: &Node, name: &str, equal: &[Value], next: Option<[i64; 2]>) -> Vec<ShardId> {
    let table = node.table(name).await.unwrap();
    let codec = KeyCodec::new(&node.catalog().schema_of(table.id).unwrap());
    let range = match next.map(|ends| ends.map(Value::Int)) {
        Some([first, last]) => codec.range(equal, Included(&first), Included(&last)),
        None => codec.range(equal, Unbounded, Unbounded),
    };
    let keys = KeyRange {
        from: Some(range.from.into()),
        to: range.to.map(Into::into),
        ..KeyRange::default()
    };
    node.reductions().shards_of(&table, &keys)
}

async fn rule(client: &Client) -> Partition {
    client.node.table("t").await.unwrap().options.partition
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_a_prefix_and_a_narrow_range_ask_as_many_of_256_shards_as_of_8() {
    for count in [8, 256] {
        let config = NodeConfig { shards: Some(count), ..NodeConfig::in_memory() };
        let node = Node::open(config).await.unwrap();
        let lines = "create table orders (id bigint primary key)
            create table items (id int, line int, primary key (id, line))
            create table shops (name text primary key)
            create table stock (shop text, sku int, primary key (shop, sku))";
        script(&Client::new(&node), lines).await;
        for (parent, child, value) in
            [("orders", "items", Value::Int(1_000_000)), ("shops", "stock", Value::from("a/b%"))]
        {
            let key = [value, Value::Int(3)];
            let home = shards(&node, parent, &key[..1], None).await;
            assert_eq!(home.len(), 1);
            assert_eq!(shards(&node, child, &key, None).await, home);
            assert_eq!(shards(&node, child, &key[..1], None).await, home);
            assert_eq!(shards(&node, child, &key[..1], Some([1, 5_000])).await, home);
        }
        for table in ["orders", "items"] {
            assert_eq!(shards(&node, table, &[], Some([1_000_000, 1_000_099])).await.len(), 2);
            assert_eq!(shards(&node, table, &[], Some([1, 1_000_000])).await.len(), count as usize);
        }
        shut_down([&node]).await;
    }
}

#[tokio::test]
async fn ranges_find_their_rows_wherever_blocks_begin() {
    let client = Client::new(&node().await);
    let lines = "create table t (id int primary key)
        insert into t select i + j from unnest(array[-150, 900, 65400]) i, generate_series(0, 299) j
        select count(*) from t where id between -5 and 5 => 11
        select count(*) from t where id > 1020 and id < 1030 => 9
        select count(*) from t where id between 65535 and 65664 => 130
        select count(*) from t where id between 65600 and 65500 => 0
        update t set id = id where id between 65530 and 65539 => UPDATE 10
        delete from t where id >= 65660 and id < 65670 => DELETE 10";
    script(&client, lines).await;
    let table = client.node.table("t").await.unwrap();
    let scan = Scan {
        from: Some("65500".into()),
        to: Some("65680".into()),
        limit: 500,
        ..Scan::default()
    };
    assert_eq!(client.node.scan(&table, scan).await.unwrap().rows.len(), 170);
}

#[tokio::test]
async fn another_shard_key_keeps_rows_constraints_identities_and_expiry_times() {
    let client = Client::new(&node().await);
    let lines = "create table t (a int, id serial, u int unique, n int, primary key (a, id)) with (ttl = '1d')
        create index on t (n)
        insert into t (a, u, n) select 1, i, i % 2 from generate_series(1, 40) i";
    script(&client, lines).await;
    let rows = async || {
        let table = client.node.table("t").await.unwrap();
        client.node.scan(&table, Scan { limit: 100, ..Scan::default() }).await.unwrap().rows
    };
    let before = rows().await;
    assert!(before.len() == 40 && before.iter().all(|row| row.expires_at.is_some()));
    for (change, expected) in [
        ("set (shard_key = (a, id))", Partition::WholeKey),
        ("reset (shard_key)", Partition::Integer),
    ] {
        client.run(&format!("alter table t {change}")).await.unwrap();
        assert_eq!(rule(&client).await, expected);
        assert_eq!(rows().await, before);
        let lines = "select count(*) from t where a = 1 => 40
            select count(*) from t where n = 1 => 20
            select n from t where u = 7 => 1
            insert into t (a, u) values (2, 7) => error 23505";
        script(&client, lines).await;
    }
    script(&client, "insert into t (a) values (1) returning id > 40 => t; INSERT 0 1").await;
    let ttl = client.node.table("t").await.unwrap().options.ttl;
    assert_eq!(ttl, Some(Duration::from_secs(86_400)));
}

#[tokio::test]
async fn a_block_gives_its_new_table_a_primary_key_and_another_shard_key() {
    let client = Client::new(&node().await);
    let lines = "create table t as select 'x' a, i b, 0 c from generate_series(1, 20) i
        alter table t add primary key (a, b, c)
        alter table t set (shard_key = 'a, b')
        commit";
    script(&client.begin(Isolation::ReadCommitted), lines).await;
    assert_eq!(rule(&client).await, Partition::Columns(2));
    script(&client, "select count(*) from t where a = 'x' => 20\ntruncate t").await;
    assert_eq!(rule(&client).await, Partition::Columns(2));
}

#[tokio::test]
async fn a_retry_finds_its_result_after_the_shard_key_has_changed() {
    let owner = Client::new(&node().await);
    let lines = "create table t (a int, b int, n int, primary key (a, b))
        insert into t select 1, i, 0 from generate_series(1, 8) i";
    script(&owner, lines).await;
    let mut client = owner.clone();
    for _ in 0..2 {
        for id in 1..=8 {
            client.request_id = Some(RequestId::new([id; 16]));
            let sql = format!("update t set n = n + 1 where a = 1 and b = {id} returning n");
            assert_eq!(client.answer(&sql).await, "1; UPDATE 1");
        }
        owner.run("alter table t set (shard_key = (a, b))").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_a_shard_key_with_few_values_once_its_table_is_large() {
    const ROW_BYTES: usize = 64 << 10;
    let (_folder, node) = alone().await;
    let client = Client::new(&node);
    client
        .run("create table t (kind int, id int, body text, primary key (kind, id))")
        .await
        .unwrap();
    let table = node.table("t").await.unwrap();
    let noise = Alphanumeric.sample_string(&mut rand::rng(), 8 * ROW_BYTES);
    let findings = async || {
        node.statistics().compact_table("t", b"", None).await.unwrap();
        let all = node.reports().doctor().await.unwrap();
        Vec::from_iter(all.into_iter().filter(|it| it.message.contains("shard key")))
    };
    for id in 0..400 {
        if id == 40 {
            assert!(findings().await.is_empty());
        }
        // These values share a block.
        let kind = 70_000 + id % 3;
        let body = &noise[1_000 * id..][..ROW_BYTES];
        let row = format!(r#"{{"kind":{kind},"id":{id},"body":"{body}"}}"#);
        node.write(&table, table.put(format!("{kind}/{id}").into(), row.into()), None)
            .await
            .unwrap();
    }
    let found = findings().await;
    let [finding] = found.as_slice() else { panic!("{found:?}") };
    assert!(
        finding.message.contains("table t ") && finding.message.contains("(kind)"),
        "{found:?}"
    );
    client.run(finding.advice.split('`').nth(1).unwrap()).await.unwrap();
    assert_eq!(rule(&client).await, Partition::WholeKey);
    assert!(findings().await.is_empty());
    shut_down([&node]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_estimate_of_a_table_finds_its_rows_in_any_one_of_many_shards() {
    let config = NodeConfig { shards: Some(48), ..NodeConfig::in_memory() };
    let client = Client::new(&crate::cluster::open(config).await);
    for tenant in 0..6 {
        let lines = format!(
            "create table t{tenant} (t text, id int, primary key (t, id)) with (shard_key = (t))
            insert into t{tenant} select 'tenant {tenant}', g from generate_series(1, 100) g"
        );
        script(&client, &lines).await;
        let plan = client.explain(&format!("select median(id) from t{tenant}")).await;
        assert!(plan.contains("rows=") && !plan.contains("rows=0"), "{plan}");
    }
}
