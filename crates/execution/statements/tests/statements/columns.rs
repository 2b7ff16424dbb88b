//! Changes of columns that leave the stored rows alone, as SQL and the other protocols see them.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::MetaWrite;
use breccia_meta::rules::RulesChange;
use breccia_node::typed::RestoredSchema;
use breccia_node::{PublishOptions, TableStep};
use breccia_postgres_dialect::write::Isolation;
use breccia_shard::kv::condition::tag_of;
use breccia_types::changes::{Event, Part, Start};
use breccia_types::condition::{Condition, RowPattern};
use breccia_types::kv::{History, KvReply, KvWrite, Scan};
use breccia_types::table::RowKind;
use breccia_types::transaction::Step;
use breccia_types::{Column, ColumnType, RequestError, Table, TableOptions, Timestamp};
use breccia_types::{Command, ShardId};
use bytes::Bytes;

use crate::cluster::{Client, node};
use crate::ddl::script;

/// Swaps the names of `a` and `b`, replaces `secret` by a column with a default, and adds another.
const RESHAPE: &str = "alter table t rename a to other
    alter table t rename b to a
    alter table t rename other to b
    alter table t drop secret, add secret int default 7, add note text";

/// A table `t (id, a, b, secret)` with a unique `a` and an index on `b`. Its first row is stored as
/// JSON, as in earlier versions, and its second one is packed.
async fn mixed() -> (Client, Arc<Table>) {
    let client = Client::new(&node().await);
    let column =
        |name: &str| Column { name: name.into(), column_type: ColumnType::Integer, nullable: true };
    let options = TableOptions {
        columns: ["id", "a", "b", "secret"].map(column).into(),
        key_template: Some("{id}".into()),
        ..TableOptions::default()
    };
    let table = client.node.create_table("t", options).await.unwrap();
    write(&client, &table, table.put("1".into(), r#"{"id":1,"b":20,"a":10,"secret":1234}"#.into()))
        .await
        .unwrap();
    let lines = "alter table t set (typed = true)
        alter table t add unique (a)
        create index on t (b)
        insert into t values (2, 11, 21, 1234)";
    script(&client, lines).await;
    (client, table)
}

async fn write(client: &Client, table: &Table, write: KvWrite) -> Result<KvReply, RequestError> {
    client.node.write(table, write, None).await
}

async fn values(node: &breccia_node::Node, table: &Table) -> Vec<Bytes> {
    let page = node.scan(table, Scan { limit: 10, ..Scan::default() }).await.unwrap();
    page.rows.into_iter().map(|row| row.value).collect()
}

async fn stored(client: &Client, table: &Table) -> Vec<Bytes> {
    values(&client.node.scans().reading_stored(), table).await
}

/// Runs a script with the row executor, and then with the analytical engine.
async fn in_both_executors(client: &Client, lines: &str) {
    for is_analytical in [false, true] {
        let mut client = client.clone();
        client.options.is_analytical = is_analytical;
        script(&client, lines).await;
    }
}

#[tokio::test]
async fn columns_change_without_a_rewrite_by_themselves_and_in_a_transaction() {
    let reshaped = r#"select * from t order by id => 1|10|20|7|null; 2|11|21|7|null
        select sum(a), sum(b), sum(secret) from t => 41|21|14
        select id from t where b = 10 => 1
        select id from t where a = 21 => 2
        select _value from t where id = 1 => {"id":1,"b":10,"a":20,"secret":7}
        select max(_value) from t => {"id":2,"b":11,"a":21,"secret":7}"#;
    for is_in_block in [false, true] {
        let (client, table) = mixed().await;
        let before = stored(&client, &table).await;
        // These queries also cache their columns.
        let lines = "select sum(a), sum(b), sum(secret) from t => 21|41|2468
            select count(*) from t where _value like '%1234%' => 2";
        in_both_executors(&client, lines).await;
        if is_in_block {
            let block = client.begin(Isolation::ReadCommitted);
            script(&block, RESHAPE).await;
            in_both_executors(&block, reshaped).await;
            in_both_executors(&client, lines).await;
            script(&block, "commit").await;
        } else {
            script(&client, RESHAPE).await;
        }
        in_both_executors(&client, reshaped).await;
        assert_eq!(stored(&client, &table).await, before);
        let shown =
            [r#"{"id":1,"b":10,"a":20,"secret":7}"#, r#"{"id":2,"b":11,"a":21,"secret":7}"#];
        assert_eq!(values(&client.node, &table).await, shown);
        assert_eq!(client.node.get(&table, b"1").await.unwrap().unwrap().value, shown[0]);
    }
}

#[tokio::test]
async fn statements_write_and_index_rows_that_are_older_than_their_columns() {
    for statement in [
        "update t set a = a + secret",
        "update t set a = (select t.a + t.secret from generate_series(1, 1))",
        "insert into t (id) values (1), (2) on conflict (id) do update set a = t.a + t.secret",
        "insert into t (id, b) values (3, 10), (4, 11) on conflict (b) do update set a = t.a + t.secret",
    ] {
        for isolation in [None, Some(Isolation::ReadCommitted), Some(Isolation::Serializable)] {
            let (client, _) = mixed().await;
            script(&client, RESHAPE).await;
            script(&client, "create index on t (secret)").await;
            if let Some(isolation) = isolation {
                let lines = format!(
                    "select a from t order by id for update => 20; 21\n{statement}\ncommit"
                );
                script(&client.begin(isolation), &lines).await;
            } else {
                script(&client, statement).await;
            }
            let lines = "select * from t order by id => 1|10|27|7|null; 2|11|28|7|null
                select id from t where a = 27 => 1
                select count(*) from t where secret = 7 => 2
                insert into t (id, b) values (3, 10) => error 23505";
            in_both_executors(&client, lines).await;
        }
    }
}

#[tokio::test]
async fn guards_compare_the_rows_that_clients_see() {
    let (client, table) = mixed().await;
    let before = values(&client.node, &table).await;
    script(&client, RESHAPE).await;
    for (id, former) in [1, 2].into_iter().zip(before) {
        let key = Bytes::from(id.to_string());
        let read = async || client.node.get(&table, &key).await.unwrap().unwrap();
        let row = |unique: i32| Bytes::from(format!(r#"{{"id":{id},"b":{unique},"a":0}}"#));
        let swap = |old, new| table.compare_and_set(key.clone(), Some(old), Some(new));
        let seen = read().await;
        let failed = KvReply::Swapped { swapped: false, actual: Some(seen.value.clone()) };
        assert_eq!(write(&client, &table, swap(former.clone(), row(0))).await, Ok(failed));
        let check = async |expected| {
            let step =
                Step::Check { table: table.to_ref(), key: key.clone(), expected: Some(expected) };
            let steps = vec![TableStep { table: Arc::clone(&table), step }];
            client.node.transactions().commit(steps, None).await.is_ok()
        };
        assert!(check(seen.value.clone()).await && !check(former).await);

        let tags = RowPattern::Tags(Vec::from_iter(tag_of(RowKind::Plain, &seen)));
        let condition = Condition { required: Some(tags), forbidden: None };
        let put = table.put(key.clone(), row(100 + id)).only_if(condition);
        assert!(write(&client, &table, put.clone()).await.is_ok());
        assert_eq!(write(&client, &table, put).await, Err(RequestError::GuardFailed { index: 0 }));
        // The order of the members and the space between them do not matter.
        let respelled = format!(r#"{{ "a": 0, "b": {}, "id": {id} }}"#, 100 + id).into();
        let swapped = KvReply::Swapped { swapped: true, actual: None };
        assert_eq!(write(&client, &table, swap(respelled, row(200 + id))).await, Ok(swapped));
        assert_eq!(read().await.value, row(200 + id));
    }
    script(&client, "insert into t (id, b) values (3, 201) => error 23505").await;
}

#[tokio::test]
async fn vacuum_full_removes_the_values_of_dropped_columns() {
    let (client, table) = mixed().await;
    script(&client, RESHAPE).await;
    let shown = values(&client.node, &table).await;
    let secrets = async || {
        let rows = stored(&client, &table).await;
        rows.iter().filter(|row| row.windows(4).any(|it| it == b"1234")).count()
    };
    script(&client, "vacuum t\nvacuum (full false) t").await;
    assert_eq!(secrets().await, 2);
    script(&client, "vacuum full => VACUUM").await;
    assert_eq!(secrets().await, 0);
    assert_eq!(values(&client.node, &table).await, shown);
    in_both_executors(&client, "select id from t where a = 20 => 1").await;
}

#[tokio::test]
async fn a_feed_delivers_all_rows_in_their_new_form_and_no_dropped_value() {
    for is_in_block in [false, true] {
        let (client, _) = mixed().await;
        script(&client, "alter table t set (changes = '1h')").await;
        let feeds = client.node.feeds();
        let mut reader = feeds.open("t", Bytes::new(), Part::ALL, Start::Now).await.unwrap();
        script(&client, "update t set a = 12 where id = 2").await;
        let alter = "alter table t drop secret, add x int default 7";
        if is_in_block {
            script(&client.begin(Isolation::ReadCommitted), &format!("{alter}\ncommit")).await;
        } else {
            script(&client, alter).await;
        }
        let mut rows = Vec::new();
        while rows.len() < 3 {
            let changes = reader.next_page(Duration::from_secs(30)).await.unwrap().changes;
            for change in changes {
                let Event::Put { row, .. } = change.event else { panic!("{change:?}") };
                rows.push(row.value);
            }
        }
        rows.sort();
        let second = r#"{"id":2,"a":12,"b":21,"x":7}"#;
        assert_eq!(rows, [r#"{"id":1,"a":10,"b":20,"x":7}"#, second, second]);
    }
}

/// The answers are those of PostgreSQL 18.
#[tokio::test]
async fn nan_infinities_and_distant_dates_are_stored_indexed_and_sorted() {
    let client = Client::new(&node().await);
    let lines = "create table t (id int primary key, f float8, d date, z timestamptz, a real[])
        insert into t values (1, 'NaN', 'infinity', '-infinity', '{NaN,-inf}'), \
            (2, '-inf', '4713-01-01 BC', '0044-03-15 10:00+01 BC', null), \
            (3, 1.5, '2026-02-01', '2026-02-01 00:00Z', null), \
            (4, 'inf', '5874897-12-31', '100000-01-01 00:00Z', null)
        insert into t values (5, 0, null, '294276-01-01 00:00Z') => error 0A000
        create table k (d date primary key)
        insert into k values ('infinity') => error 0A000";
    script(&client, lines).await;
    let queries = "select id from t order by f limit 9 => 2; 3; 4; 1
        select id from t order by d desc limit 9 => 1; 4; 3; 2
        select id from t order by z limit 9 => 1; 2; 3; 4
        select id from t where f > 2 order by id => 1; 4
        select id from t where f = 'NaN' => 1
        select id from t where d > '2030-01-01' order by id => 1; 4
        select id from t where d = 'infinity' => 1
        select id from t where z < '2000-01-01' order by id => 1; 2
        select min(f), max(f), sum(f), min(d), max(d) from t => -Infinity|NaN|NaN|4713-01-01 BC|infinity
        select id % 2, min(f), max(f) from t group by 1 order by 1 => 0|-Infinity|Infinity; 1|1.5|NaN
        select z, isfinite(d), a from t where id < 3 order by id => \
            -infinity|f|{NaN,-Infinity}; 0044-03-15 09:00:00+00 BC|t|null";
    in_both_executors(&client, queries).await;
    script(&client, "create index on t (f)\ncreate index on t (d)\ncreate index on t (z)").await;
    in_both_executors(&client, queries).await;
    let table = client.node.table("t").await.unwrap();
    let rows = values(&client.node, &table).await;
    assert_eq!(
        rows[0],
        r#"{"id":1,"f":"NaN","d":"infinity","z":"-infinity","a":["NaN","-Infinity"]}"#
    );
    assert_eq!(
        rows[1],
        r#"{"id":2,"f":"-Infinity","d":"4713-01-01 BC","z":"0044-03-15T09:00:00Z BC","a":null}"#
    );
    write(&client, &table, table.put("2".into(), rows[1].clone())).await.unwrap();
}

#[tokio::test]
async fn a_damaged_row_is_named_by_every_reader_and_can_be_replaced() {
    let client = Client::new(&node().await);
    script(&client, "create table t (id int primary key, n int)").await;
    // Only a restore stores rows without checking them.
    let schema = client.node.catalog().exported_schema("t").await.unwrap();
    let staged = client.node.replacements().stage("t", None, false).await.unwrap();
    let tables = client.node.typed_tables();
    tables.restore_schema("t", staged.id, None).await.unwrap();
    let damaged = Bytes::from_static(b"\xff\x01\x02\0\x01\x091");
    write(&client, &staged, staged.put(format!("{:019}", 1).into(), damaged)).await.unwrap();
    tables.restore_schema("t", staged.id, Some(schema)).await.unwrap();
    let mut options = PublishOptions::default();
    options.allow_empty = true;
    let table = client.node.replacements().publish("t", options).await.unwrap().table;

    let get = client.node.get(&table, b"1").await.unwrap_err().to_string();
    assert!(get.contains("0000000001") && get.contains("damaged (SQLSTATE XX001)"), "{get}");
    for sql in
        ["select n from t where id = 1", "select sum(n) from t", "update t set n = 1 where id = 1"]
    {
        let error = client.run(sql).await.unwrap_err();
        assert!(format!("{error:?}").contains("the stored row is damaged"), "{sql}: {error:?}");
    }
    write(&client, &table, table.put("1".into(), r#"{"id":1,"n":2}"#.into())).await.unwrap();
    script(&client, "select sum(n) from t => 2").await;
}

#[tokio::test]
async fn the_limits_of_a_page_apply_to_the_rows_that_clients_see() {
    let client = Client::new(&node().await);
    let lines = format!(
        "create table t (id int primary key) with (shard_key = (id))
        insert into t select generate_series(1, 2000)
        alter table t add wide text default '{}'
        create table v (id int primary key, wide text) with (versioned)
        insert into v values (1, repeat('x', 900000))
        {}alter table v drop wide",
        "x".repeat(8_000),
        "update v set wide = wide || 'y'\n".repeat(6),
    );
    script(&client, &lines).await;
    let table = client.node.table("t").await.unwrap();
    let (mut next, mut rows) = (Some(Scan { limit: 2_000, ..Scan::default() }), 0);
    while let Some(scan) = next {
        let page = client.node.scan(&table, scan.clone()).await.unwrap();
        assert!(page.rows.len() < 1_000, "{}", page.rows.len());
        rows += page.rows.len();
        next = page.cursor.map(|cursor| Scan { cursor: Some(cursor), ..scan });
    }
    assert_eq!(rows, 2_000);
    let table = client.node.table("v").await.unwrap();
    let history = History { key: "1".into(), from: Timestamp::MIN, to: Timestamp::MAX, limit: 10 };
    assert_eq!(client.node.history(&table, history).await.unwrap().len(), 7);
}

#[tokio::test]
async fn the_values_of_a_column_that_a_recovery_has_lost_never_appear_in_another() {
    let client = crate::blocks::client().await;
    let node = &client.node;
    let older = node.catalog().schema_of(node.table("t").await.unwrap().id).unwrap();
    script(&client, "alter table t add lost text").await;
    // The catalog returns to the older schema, but the shards keep the newer rows.
    let staged = node.replacements().stage("t", None, false).await.unwrap();
    let row = r#"{"id":1,"n":10,"lost":"secret"}"#;
    node.write(&staged, staged.put("1".into(), row.into()), None).await.unwrap();
    let restored = RestoredSchema { schema: (*older).clone(), counters: Vec::new() };
    node.typed_tables().restore_schema("t", staged.id, Some(restored)).await.unwrap();
    node.replacements().publish("t", Default::default()).await.unwrap();
    let payload = breccia_meta::encode_write(&MetaWrite::Rules { change: RulesChange::Recover });
    let command = Command { service: breccia_meta::SERVICE_ID, request_id: None, payload };
    node.transactions().send_raw(ShardId::META, command).await.unwrap().unwrap();

    script(&client, "select * from t => 1|10").await;
    let lines = "alter table t rename n to m\nalter table t add other text => error 55000";
    crate::blocks::begin(&client, lines).await.roll_back_to(0).await;
    script(&client, "alter table t add other text default 'new'\nselect * from t => 1|10|new")
        .await;
}
