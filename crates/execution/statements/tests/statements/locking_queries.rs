//! The ways in which statements save calls for their locks, none of which may change a result.

use std::sync::Arc;

use breccia_node::{LockError, LockOptions};
use breccia_postgres_dialect::write::Host;
use breccia_postgres_dialect::write::Isolation::{ReadCommitted, RepeatableRead};
use breccia_postgres_dialect::{Analyzed, QuerySyntax, analyze, local};
use breccia_postgres_values::Value;
use breccia_reader::Options;
use breccia_shard::unique::Location;
use breccia_types::RequestError;
use breccia_types::lock::RowMode;
use futures::future::join_all;

use crate::cluster::{Client, TestHost, cluster, node};
use crate::ddl::script;
use crate::locks::{FILL, begin};

fn analyzed(sql: &str, host: &TestHost) -> Arc<Analyzed> {
    Arc::new(analyze(&QuerySyntax::parse(sql).unwrap(), &[], &host.scope()).unwrap())
}

fn numbers(rows: &[Vec<Value>]) -> Vec<i64> {
    rows.iter().flatten().map(|value| value.int().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_by_key_waits_only_for_a_row_that_it_would_return() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let holder = begin(&client, "update t set n = 0 where id = 1").await;
    for (sql, answer) in [
        ("select n from t where id = 1 and n = 0 for update nowait", ""),
        ("select n from t where id = 1 for update skip locked", ""),
        ("select n from t where id = 1 for update nowait", "error 55P03"),
    ] {
        assert_eq!(client.answer(sql).await, answer, "{sql}");
    }
    let waiting = client.start("select n from t where id = 1 for update").await;
    script(&holder, "commit").await;
    assert_eq!(waiting.await.unwrap(), "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_by_key_without_a_result_locks_its_table_but_no_row() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    for condition in ["id = 99", "id = 1 and n = 0"] {
        let open = client.begin(ReadCommitted);
        assert_eq!(open.answer(&format!("select n from t where {condition} for update")).await, "");
        script(&client, "select n from t where id = 1 for update nowait => 1").await;
        begin(&client, "lock table t in exclusive mode nowait => error 55P03").await;
        open.roll_back_to(0).await;
    }
    let holder = begin(&client, "lock table t\ninsert into t values (99, 99)").await;
    let waiting = client.start("select n from t where id = 99 for update").await;
    script(&holder, "commit").await;
    assert_eq!(waiting.await.unwrap(), "99");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_by_key_waits_for_a_table_lock_although_its_row_is_absent() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let holder = begin(&client, "lock table t in share mode\ninsert into t values (99, 99)").await;
    let waiting = client.start("delete from t where id = 99").await;
    script(&holder, "commit").await;
    assert_eq!(waiting.await.unwrap(), "DELETE 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_since_the_snapshot_fails_without_waiting_for_the_holder() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    for sql in [
        "select n from t where id = 1 for update",
        "select n from t for update skip locked",
        "delete from t where id = 1",
    ] {
        let late = client.begin(RepeatableRead);
        script(&late, "select n from t where id = 2").await;
        script(&client, "update t set n = n + 1 where id = 1").await;
        let holder = begin(&client, "select n from t where id = 1 for share").await;
        let running = late.start(sql).await;
        assert!(running.is_finished(), "{sql}");
        assert_eq!(running.await.unwrap(), "error 40001", "{sql}");
        script(&holder, "commit").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_does_not_return_a_locked_row_for_another_revision() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let table = client.node.table("t").await.unwrap();
    let location = Location { table: table.to_ref(), partition: table.options.partition };
    let revision = client.node.catalog().schema_of(table.id).map(|schema| schema.revision);
    let options = LockOptions { reads: true, revision, ..LockOptions::default() };
    let rows = [(format!("{:019}", 1).into(), RowMode::Update)];
    let lock = async || {
        let locks = client.node.transactions().row_locks();
        let result = locks.lock_rows(location, &rows, options, &mut |_, _| true).await;
        locks.release_all(false).done().await;
        result
    };
    assert!(lock().await.unwrap()[0].row.is_some());
    script(&client, "alter table t rename n to m").await;
    let result = lock().await;
    assert!(matches!(result, Err(LockError::Request(RequestError::SchemaChanged { .. }))));
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_omit_locked_rows_from_a_search_that_skips_them() {
    let cluster = cluster().await;
    cluster.spread().await;
    let client = Client::new(&cluster.nodes[0]);
    script(&client, &format!("{FILL}\ncreate index on t (n)")).await;
    let holder =
        begin(&client, "select count(*) from (select from t where n <= 30 for share) s").await;
    let table = client.node.table("t").await.unwrap().id;
    let locks = client.node.transactions().row_locks();
    let host = client.host().await;
    for order in ["id", "n"] {
        let query = analyzed(&format!("select id from t order by {order} limit 2"), &host);
        for (mode, expected) in [(RowMode::Update, [31, 32]), (RowMode::Share, [1, 2])] {
            let skipper = Some(locks.skipper(table, mode));
            let options = Options { skips_locked: true, skipper, ..Options::default() };
            let mut reader =
                breccia_reader::open(client.node.clone(), &query.tables, options).unwrap();
            let executed = local::execute(&query, &client.parameters, &host, &mut *reader).await;
            assert_eq!(numbers(&executed.unwrap().unwrap().rows), expected, "{order}, {mode:?}");
        }
    }
    script(&holder, "select id from t order by n limit 1 for update skip locked => 1").await;
    // Only the rows that the query would lock may be omitted.
    let lines = "select id from t where n = (select min(n) + 34 from t) for update skip locked => 35
        select t.id from t join t x on x.id = t.n - 35 order by 1 limit 1 for update of t skip locked => 36";
    script(&client, lines).await;
    drop(holder);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_statement_gets_the_rows_of_each_execution_of_its_locking_subqueries() {
    let mut client = Client::new(&node().await);
    script(&client, FILL).await;
    let host = client.host().await;
    let sql = "select t.n + (select n from t where id = $2 for share) from t
        where id in (select id from t where id between $1 and 40 for update skip locked limit 2)
        order by 1";
    let query = analyzed(sql, &host);
    for (from, added, expected) in [
        (40, 1, &[41][..]),
        (41, 1, &[]),
        (40, 2, &[42]),
        (39, 3, &[42, 43]),
        (41, 4, &[]),
        (40, 5, &[45]),
    ] {
        client.parameters = [from, added].map(Value::Int).into();
        let open = client.begin(ReadCommitted);
        let rows = open.statements.locked_rows(&query, open.request(&host, sql)).await.unwrap();
        assert_eq!(numbers(&rows), expected, "{from}, {added}");
        open.roll_back_to(0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_claim_each_job_once() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let claim = "update t set n = -n
        where id = (select id from t where n > 0 order by id limit 1 for update skip locked)";
    let workers = (0..8).map(async |_| {
        let mut claimed = 0;
        while client.answer(claim).await == "UPDATE 1" {
            claimed += 1;
        }
        claimed
    });
    assert_eq!(join_all(workers).await.into_iter().sum::<i32>(), 40);
    script(&client, "select sum(n) from t => -820").await;
}
