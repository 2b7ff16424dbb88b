//! Statements beside other features. `docs/internals/typed-interactions.md` lists the rules.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::Credentials;
use breccia_postgres_dialect::write::Isolation::ReadCommitted;
use breccia_postgres_values::Error;
use breccia_testkit::phases::{Phased, keys_apart, transfer};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::History;
use breccia_types::{AccessMode, Column, ColumnType, Grant, Right, TableOptions, Timestamp};

use crate::cluster::{Client, cluster, node};
use crate::ddl::script;

fn convertible() -> TableOptions {
    let column = Column { name: "n".into(), column_type: ColumnType::Integer, nullable: true };
    TableOptions { columns: vec![column], ..TableOptions::default() }
}

/// Cancels a statement once its pass has ended in all shards but one, and returns its error.
async fn canceled(owner: &Client, sql: &str) -> Error {
    let mut client = Client::new(&owner.node);
    client.options.is_non_atomic = true;
    let canceling = async {
        wait_until("the pass waits for one shard", async || {
            let passes = owner.node.passes().list().await.unwrap();
            passes.iter().any(|pass| pass.end.is_none() && pass.shards_done + 1 == pass.shards)
        })
        .await;
        client.cancel.cancel();
    };
    let (result, ()) = tokio::join!(client.run(sql), canceling);
    let error = result.unwrap_err();
    assert_eq!(error.state().as_str(), "57014", "{error}");
    error
}

#[tokio::test]
async fn a_canceled_update_reports_its_rows_and_a_canceled_check_leaves_no_constraint() {
    let node = node().await;
    let client = Client::new(&node);
    script(&client, "create table t as select 0 as n, u from generate_series(1, 200) u").await;
    // A prepared transaction holds up every pass in its shard.
    node.transactions().pause_resolver(true);
    let table = node.table("t").await.unwrap();
    let keys = keys_apart(&node, &table, "key");
    let held = Phased::prepare(&node, transfer(&[Arc::clone(&table), table], &keys, 5)).await;
    let error = canceled(&client, "update t set n = n + 1").await;
    canceled(&client, "create unique index concurrently on t (u)").await;
    held.commit().await;

    // This pass comes after any page that the canceled one might still have applied.
    script(&client, "alter table t add check (n < 9)\ninsert into t values (2, 1)").await;
    let changed: u32 = client.answer("select count(*) from t where n = 1").await.parse().unwrap();
    assert!((1..200).contains(&changed), "{changed}");
    assert!(
        error.detail().unwrap().starts_with(&format!("{changed} rows were changed")),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_lock_timeout_ends_waits_for_locks_and_nothing_else() {
    let node = node().await;
    let mut client = Client::new(&node);
    script(&client, "create table t as select 0 as n from generate_series(1, 20)").await;
    node.transactions().pause_resolver(true);
    let table = node.table("t").await.unwrap();
    let keys = keys_apart(&node, &table, "key");
    node.write(&table, table.put(keys[1].clone(), r#"{"n":0}"#.into()), None).await.unwrap();
    let held = Phased::prepare(&node, transfer(&[Arc::clone(&table), table], &keys, 5)).await;
    client.options.lock_timeout = Some(Duration::from_millis(1));
    let locked = String::from_utf8_lossy(&keys[1]);
    let lines = format!(
        "update t set n = 1 where _key = '{locked}' => error 55P03
        update t set n = 1 => error 55P03
        alter table t add check (n < 9) => error 55P03"
    );
    script(&client, &lines).await;
    assert!(node.transactions().metrics().lock_wait_time < Duration::from_secs(2));
    held.commit().await;
    script(&client, "update t set n = 9 where n = 0 => UPDATE 20").await;
}

#[tokio::test]
async fn each_form_of_update_adds_one_version_and_a_rewrite_keeps_their_timestamps() {
    let mut client = Client::new(&node().await);
    let lines = "create table t (id text primary key, n int) with (versioned)
        insert into t values ('k', 1)
        update t set n = n + 1 where id = 'k'
        update t set n = n + length(upper(id))";
    script(&client, lines).await;
    client.options.is_non_atomic = true;
    script(&client, "update t set n = n + 1\ndelete from t => DELETE 1").await;
    let table = client.node.table("t").await.unwrap();
    let history =
        || History { key: "k".into(), from: Timestamp::MIN, to: Timestamp::MAX, limit: 9 };
    let before = client.node.history(&table, history()).await.unwrap();

    let lines = "alter table t add check (n > 1) => error 23514
        alter table t rename n to units
        select count(*) from t => 0";
    script(&client, lines).await;
    let after = client.node.history(&table, history()).await.unwrap();
    assert_eq!([before.len(), after.len()], [5, 5]);
    for (position, units) in [None, Some(4), Some(3), Some(2), Some(1)].into_iter().enumerate() {
        let expected = units.map(|units| format!(r#"{{"id":"k","units":{units}}}"#));
        assert_eq!(after[position].value.as_deref(), expected.as_ref().map(String::as_bytes));
        assert_eq!(after[position].version, before[position].version);
    }
}

/// citus#2149
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_column_has_the_same_time_in_all_rows_and_replicas() {
    let cluster = cluster().await;
    let node = &cluster.nodes[0];
    // The test client's clock stands still, so a time from any other clock would differ.
    let lines = "create table t as select n from generate_series(1, 40) n
        alter table t add added timestamptz default now()
        select count(*) from t where added = now() => 40";
    script(&Client::new(node), lines).await;
    for (shard, _) in node.placement().shards() {
        let check = node.cluster().check(shard, false).await.unwrap();
        assert!(check.has_majority && check.differing_tables.is_empty(), "{check:?}");
    }
    cluster.shut_down().await;
}

#[tokio::test]
async fn sql_changes_neither_redis_databases_nor_the_tables_of_services() {
    let node = node().await;
    let mut client = Client::new(&node);
    // A deletion by key is still a transaction, and any other is a pass.
    client.options.is_non_atomic = true;
    node.services().service_table("shop.Shop", "owned", &convertible()).await.unwrap();
    for [table, cause] in [["redis", "redis"], ["owned", "shop.shop"]] {
        for sql in ["delete from # where _key = 'k'", "delete from #", "truncate #", "drop table #"]
        {
            let sql = sql.replace('#', table);
            let error = client.run(&sql).await.expect_err(&sql);
            assert!(error.message().to_lowercase().contains(cause), "{sql}: {error}");
        }
    }
    let error = client.run("alter table owned set (typed = true)").await.unwrap_err();
    assert!(error.message().contains("shop.Shop"), "{error}");
    script(&client, "alter table redis set (typed = true) => error 55000").await;
}

#[tokio::test]
async fn definitions_need_manage_and_those_that_check_or_copy_rows_need_access_to_them() {
    let node = node().await;
    let owner = Client::new(&node);
    node.create_table("plain", convertible()).await.unwrap();
    script(&owner, "create table t as select 1 as id, 2 as n\ncreate index i on t (n)").await;
    let mut secrets = Vec::new();
    for (name, rights) in [
        ("admin", vec![Right::Admin]),
        ("writer", vec![Right::Read, Right::Write]),
        ("manager", vec![Right::Manage]),
    ] {
        node.access().create_user(name).await.unwrap();
        for right in rights {
            node.access().set_grant(name, Grant::everywhere(right), true).await.unwrap();
        }
        secrets.push(node.access().create_token(name, None).await.unwrap().secret);
    }
    node.access().set_access_mode(AccessMode::Mixed).await.unwrap();
    let mut users = Vec::new();
    for secret in secrets {
        let identity = node.access().sign_in(Credentials { user: None, secret, from: None }).await;
        users.push(Client::new(&node.asked_by(identity.unwrap())));
    }
    let [admin, writer, manager] = &users[..] else { panic!("three users") };
    for sql in [
        "create table copied as select n from t",
        "alter table t add check (n < 5000)",
        "alter table t add unique (n)",
        "create unique index on t (id, n)",
        "alter table t alter n set not null",
        "alter table plain set (typed = true)",
        "alter table plain alter n type smallint",
        "alter table t add primary key (id)",
    ] {
        for user in [writer, manager] {
            assert_eq!(user.answer(sql).await, "error 42501", "{sql}");
            assert_eq!(user.begin(ReadCommitted).answer(sql).await, "error 42501", "{sql}");
        }
        script(admin, sql).await;
    }
    for sql in [
        "create table u (n int)",
        "alter table t add k int",
        "alter table t rename k to m",
        "alter table t set (changes = '1h')",
        "create index on t (m)",
        "drop index i",
        "truncate t",
        "drop table t",
    ] {
        assert_eq!(writer.answer(sql).await, "error 42501", "{sql}");
        assert_eq!(writer.begin(ReadCommitted).answer(sql).await, "error 42501", "{sql}");
        script(manager, sql).await;
    }
    script(&owner, "create table t as select 1 as id, 2 as n").await;
    script(&writer.begin(ReadCommitted), "alter table t drop n => error 42501").await;
    let manage = Grant::everywhere(Right::Manage);
    for lines in [
        "create table v (n int)\ninsert into v values (1) => error 42501",
        "truncate t",
        "alter table t drop n",
        "drop table t",
    ] {
        let block = manager.begin(ReadCommitted);
        script(&block, lines).await;
        node.access().set_grant("manager", manage.clone(), false).await.unwrap();
        assert!(block.run("commit").await.is_err(), "{lines}");
        node.access().set_grant("manager", manage.clone(), true).await.unwrap();
    }
    script(&owner, "select * from t => 1|2\nselect * from v => error 42P01").await;
}

#[tokio::test]
async fn only_a_drop_ends_grants_and_a_block_leaves_those_of_the_new_tables_creator() {
    let node = node().await;
    let access = node.access();
    let owner = Client::new(&node);
    let grants = [Right::Read, Right::Write, Right::Manage]
        .map(|right| Grant { on: Some("t".to_owned()), ..Grant::everywhere(right) });
    for name in ["job", "reader"] {
        access.create_user(name).await.unwrap();
    }
    let secret = access.create_token("job", None).await.unwrap().secret;
    let identity = access.sign_in(Credentials { user: None, secret, from: None }).await.unwrap();
    let job = Client::new(&node.asked_by(identity));
    let recreate = "drop table t\ncreate table t (n int)\ncommit";
    for (client, lines, left) in [
        (job.begin(ReadCommitted), "create table t (n int)\ncommit", [3, 3]),
        (job.begin(ReadCommitted), "truncate t\ncommit", [3, 3]),
        (job.begin(ReadCommitted), recreate, [3, 0]),
        (owner.begin(ReadCommitted), recreate, [0, 0]),
        (job.begin(ReadCommitted), "drop table t\ncommit", [0, 0]),
        (Client::new(&node), "create table t (n int)\nalter table t add primary key (n)", [3, 3]),
        (job, "drop table t", [0, 0]),
    ] {
        for grant in &grants {
            access.set_grant("job", grant.clone(), true).await.unwrap();
            access.set_grant("reader", grant.clone(), true).await.unwrap();
        }
        script(&client, lines).await;
        let users = access.users().await.unwrap();
        assert_eq!(Vec::from_iter(users.iter().map(|user| user.grants.len())), left, "{lines}");
    }
}
