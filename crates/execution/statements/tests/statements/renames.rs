//! Tables and sequences that get other names.

use std::time::Duration;

use breccia_node::{Credentials, PublishOptions};
use breccia_postgres_dialect::write::Isolation;
use breccia_types::changes::{Event, Part, Start};
use breccia_types::{AccessMode, Grant, RequestError, Right, TableOptions};
use bytes::Bytes;

use crate::blocks::{begin, client};
use crate::cluster::{Client, cluster};
use crate::ddl::script;

const SWAP: &str = "alter table t rename to aside
    alter table u rename to t
    alter table aside rename to u";

#[tokio::test]
async fn a_table_keeps_its_rows_and_the_names_of_its_parts() {
    let client = client().await;
    let lines = "alter table t add unique (n), add m int
        create index on t (m)
        alter table t rename to u => ALTER TABLE
        select * from t => error 42P01
        insert into u (n) values (30) returning id => 3; INSERT 0 1
        insert into u (n) values (30) => error 23505
        update u set m = 7 where n = 20 => UPDATE 1
        select id from u where m = 7 => 2
        select relname from pg_class where relnamespace = 2200 and relname !~ 'redis' order by 1 => t_id_seq; t_m_idx; t_n_key; t_pkey; u
        create table t (id serial)
        select pg_get_serial_sequence('t', 'id') => public.t_id_seq1
        drop table t
        alter sequence t_id_seq rename to u_id_seq
        alter table t_pkey rename to u_pkey
        create table t (id serial primary key)
        select relname from pg_class where relkind = 'S' order by 1 => t_id_seq; u_id_seq
        alter table u rename to t => error 42P07
        alter table u rename to t_n_key => error 42P07
        alter sequence u rename to v => error 42809
        alter table if exists missing rename to v => ALTER TABLE";
    script(&client, lines).await;
    let error = client.run("insert into u values (null)").await.unwrap_err();
    assert_eq!(error.table(), Some("u"));
}

#[tokio::test(flavor = "multi_thread")]
async fn others_see_a_swap_only_at_its_commit_and_no_request_keeps_the_old_name() {
    let cluster = cluster().await;
    let [client, other] = [0, 1].map(|at| Client::new(&cluster.nodes[at]));
    let lines = "create table t (id int primary key, n int unique)
        create table u (id int primary key, n int unique)
        insert into t values (1, 10)";
    script(&client, lines).await;
    let old = other.node.table("t").await.unwrap();
    let block = begin(&client, &format!("{SWAP}\ninsert into t select id, n + 1 from u")).await;
    script(&block, "select n from t => 11\nselect n from u => 10").await;
    script(&other, "select n from t => 10\nselect count(*) from u => 0").await;
    let node = &other.node;
    let putting = node.on_table("t", async |named| {
        node.write(&named.table, named.table.put("2".into(), r#"{"id":2,"n":20}"#.into()), None)
            .await
    });
    let (put, ()) = tokio::join!(putting, script(&block, "commit"));
    put.unwrap();
    script(&other, "select n from t order by id => 11; 20\nselect n from u => 10").await;

    let outdated = RequestError::TableDropped { id: old.id };
    assert_eq!(node.get(&old, b"1").await, Err(outdated.clone()));
    assert_eq!(node.multi_get(&old, &["1".into(), "2".into()]).await, Err(outdated.clone()));
    assert_eq!(node.count(&old).await, Err(outdated.clone()));
    assert_eq!(node.write(&old, old.delete("1".into()), None).await, Err(outdated));
}

#[tokio::test]
async fn renames_combine_with_all_other_definitions_and_with_rollbacks() {
    const TABLES: &str = "select tablename from pg_tables where schemaname = 'public' and tablename <> 'redis' order by 1";
    for (lines, outcome) in [
        (
            "alter table t rename to old\ncreate table t as select n + 1 as n from old",
            "old; t\nselect sum(n) from t => 32\nselect sum(n) from old => 30",
        ),
        (
            "create table new as select 1 as n\ndrop table t\nalter table new rename to t",
            "t\nselect n from t => 1\ninsert into t values (2)",
        ),
        (
            "truncate t\ninsert into t (n) values (5)\nalter table t rename to u",
            "u\nselect * from u => 3|5",
        ),
        (
            "alter table t rename to u\nalter table u alter n type text\nalter table u add m int",
            "u\nselect n || '!' from u where id = 1 => 10!",
        ),
        (
            "update t set n = 0\nalter table t rename to u\ncreate index on u (n)\ndelete from u where id = 1",
            "u\nselect id from u where n = 0 => 2",
        ),
        ("alter table t rename to u\nalter table u rename to t", "t\nselect sum(n) from t => 30"),
        (
            "alter table t rename to u\ncreate table t (a int)\ndrop table u",
            "t\nselect count(a) from t => 0",
        ),
        (
            "alter table t rename to u\ntruncate u\nalter table u rename to v",
            "v\nselect count(*) from v => 0",
        ),
    ] {
        let client = client().await;
        begin(&client, lines).await.roll_back_to(0).await;
        script(&client, &format!("{TABLES} => t\nselect sum(n) from t => 30")).await;
        script(&client, "alter sequence t_id_seq restart with 3").await;
        begin(&client, &format!("{lines}\ncommit")).await;
        script(&client, &format!("{TABLES} => {outcome}")).await;
    }
}

#[tokio::test]
async fn a_snapshot_has_a_table_that_its_transaction_has_renamed() {
    let block = client().await.begin(Isolation::RepeatableRead);
    script(&block, "alter table t rename to u\nselect sum(n) from u => 30\ncommit").await;
}

#[tokio::test]
async fn a_feed_and_a_previous_copy_follow_their_table() {
    let client = client().await;
    let node = &client.node;
    node.create_table("plain", TableOptions::default()).await.unwrap();
    node.replacements().stage("plain", None, false).await.unwrap();
    script(&client, "alter table plain rename to other => error 55006").await;
    let mut options = PublishOptions::default();
    options.allow_empty = true;
    node.replacements().publish("plain", options).await.unwrap();
    script(&client, "alter table plain rename to other").await;
    node.replacements().roll_back("other", None).await.unwrap();
    let table = node.table("other").await.unwrap();
    node.write(&table, table.put("k".into(), "v".into()), None).await.unwrap();
    script(&client, "select _key from other => k\nalter table t set (changes = '1h')").await;

    let open = async |name, start| node.feeds().open(name, Bytes::new(), Part::ALL, start).await;
    let mut reader = open("t", Start::Now).await.unwrap();
    let cursor = reader.next_page(Duration::ZERO).await.unwrap().cursor;
    script(&client, "delete from t where id = 1\nalter table t rename to u").await;
    script(&client, "delete from u where id = 2").await;
    let ended = reader.next_page(Duration::ZERO).await;
    assert!(matches!(ended, Err(RequestError::FeedChanged { .. })), "{ended:?}");
    let mut reader = open("u", Start::After(cursor)).await.unwrap();
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(reader.next_page(Duration::from_secs(30)).await.unwrap().changes);
    }
    assert!(events.iter().all(|it| matches!(it.event, Event::Delete { .. })), "{events:?}");
}

#[tokio::test]
async fn grants_follow_their_table_and_a_rename_gives_no_access_to_it() {
    let owner = client().await;
    let access = owner.node.access();
    script(&owner, "create table u as select 7 as n").await;
    let on = |right, table: &str| Grant { right, on: Some(table.to_owned()), prefix: None };
    let mut users = Vec::new();
    for (name, grants) in [
        ("admin", vec![Grant::everywhere(Right::Admin)]),
        ("reader", vec![on(Right::Read, "t"), Grant::everywhere(Right::Manage)]),
    ] {
        access.create_user(name).await.unwrap();
        for grant in grants {
            access.set_grant(name, grant, true).await.unwrap();
        }
        users.push(access.create_token(name, None).await.unwrap().secret);
    }
    access.set_access_mode(AccessMode::Mixed).await.unwrap();
    let sign_in = async |secret| {
        let identity = access.sign_in(Credentials { user: None, secret, from: None }).await;
        Client::new(&owner.node.asked_by(identity.unwrap()))
    };
    let reader = sign_in(users.remove(1)).await;
    script(&reader, "alter table u rename to v => error 42501").await;
    begin(&sign_in(users.remove(0)).await, &format!("{SWAP}\ncommit")).await;
    script(&reader, "select sum(n) from u => 30\nselect n from t => error 42501").await;
}
