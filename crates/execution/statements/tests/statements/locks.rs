//! Row locks, beside other writers and changes of leaders.

use std::time::{Duration, Instant};

use breccia_node::{RequestContext, TableStep};
use breccia_postgres_dialect::write::Isolation::ReadCommitted;
use breccia_testkit::cluster::split_all;
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::transaction::Step;
use breccia_types::{RequestError, RequestId, TableOptions};
use futures::future::join_all;

use crate::cluster::{Client, cluster, node};
use crate::ddl::script;

pub(crate) const FILL: &str = "create table t (id int primary key, n int)
    insert into t select g, g from generate_series(1, 40) g";
const LOCKED: &str = "select string_agg(id::text, ' ' order by id) from t
    where id not in (select id from t for update skip locked)";

pub(crate) async fn begin(client: &Client, lines: &str) -> Client {
    let open = client.begin(ReadCommitted);
    script(&open, lines).await;
    open
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_locks_exactly_the_rows_that_it_returns() {
    let mut client = Client::new(&node().await);
    script(&client, FILL).await;
    script(&client, "create table u as select * from t").await;
    let join = "select t.n from t left join u on u.id = t.n + 1 where t.id = 4";
    for is_analytical in [false, true] {
        client.options.is_analytical = is_analytical;
        for (sql, answer, locked) in [
            ("select n from t where id in (1, 99) for update", "1", "1"),
            ("select n + 1 from t where id = 1 for share nowait", "2", "1"),
            ("select id from t where n = 7 for no key update", "7", "7"),
            ("select n from t order by -n for key share limit 2", "40; 39", "39 40"),
            ("select n from t order by -n for update skip locked limit 1 + 1", "40; 39", "39 40"),
            ("select 1 from t, t x where x.id = t.n + 1 and t.id = 4 for update", "1", "4 5"),
            ("select 1 from t, t x where x.id = t.n + 1 and t.id = 4 for update of x", "1", "5"),
            ("select n from u where id = (select id from t where n = 3 for share)", "3", "3"),
            ("insert into u select * from t where id = 2 for update", "INSERT 0 1", "2"),
            ("update t set n = 0 where id = 1 and n = 0", "UPDATE 0", "null"),
            (format!("{join} for update of t").as_str(), "4", "4"),
            (format!("{join} for update").as_str(), "error 0A000", "null"),
            ("select * from t x for update of t", "error 42P01", "null"),
            ("select * from t for update skip locked limit -1", "error 2201W", "null"),
            ("select count(*) from t for update", "error 0A000", "null"),
            ("select distinct n from t for update", "error 0A000", "null"),
            ("select id from t union select 1 for update", "error 0A000", "null"),
            ("select 1 union (select id from t for update)", "error 0A000", "null"),
            ("select * from (select * from t) s for update", "error 0A000", "null"),
            ("select (select 1 from t where id = u.id for update) from u", "error 0A000", "null"),
            ("select 1 limit (select n from t where id = 1 for update)", "error 0A000", "null"),
        ] {
            let open = client.begin(ReadCommitted);
            assert_eq!(open.answer(sql).await, answer, "{sql}");
            assert_eq!(client.answer(LOCKED).await, locked, "{sql}");
            open.roll_back_to(0).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn puts_and_transactions_by_key_wait_for_a_lock_but_gets_do_not() {
    let client = Client::new(&node().await);
    let node = &client.node;
    let table = node.create_table("kv", TableOptions::default()).await.unwrap();
    let put = |key: &'static str, value: &'static str| table.put(key.into(), value.into());
    for key in ["a", "b"] {
        node.write(&table, put(key, "1"), None).await.unwrap();
    }
    let open = begin(
        &client,
        "select _key from kv where _key = 'a' for update\ndelete from kv where _key = 'b'",
    )
    .await;
    let step = |key| TableStep { table: table.clone(), step: Step::Write(put(key, "3")) };
    let steps = || Vec::from(["b", "c", "d", "e", "f"].map(step));
    let brief = || {
        RequestContext::default().with_deadline((Instant::now() + Duration::from_secs(1)).into())
    };
    let range =
        KvWrite::DeleteRange { table: table.to_ref(), from: "a".into(), to: Some("b".into()) };
    let result = brief().scope(node.write(&table, put("a", "2"), None)).await;
    assert!(matches!(result, Err(RequestError::LockTimeout { .. })), "{result:?}");
    // The other shards have applied their share.
    let result = brief().scope(node.write(&table, range, None)).await;
    assert!(matches!(result, Err(RequestError::OutcomeUnknown { .. })), "{result:?}");
    let result = brief().scope(node.transactions().commit(steps(), None)).await;
    assert!(matches!(result, Err(RequestError::LockTimeout { .. })), "{result:?}");
    let committing = async {
        // A waiting transaction holds no row that the owner of the lock could need.
        script(&open, "select count(*) from kv => 1").await;
        assert_eq!(node.get(&table, b"b").await.unwrap().unwrap().value, "1");
        script(&open, "commit").await;
    };
    let (one, several, ()) = tokio::join!(
        node.write(&table, put("a", "2"), None),
        node.transactions().commit(steps(), None),
        committing
    );
    assert!(one.is_ok() && several.is_ok(), "{one:?}, {several:?}");
    script(&client, "select _value from kv where _key <= 'b' order by _key => 2; 3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_by_key_takes_its_turn_at_a_row_that_is_never_free() {
    let client = Client::new(&node().await);
    let node = &client.node;
    let table = node.create_table("kv", TableOptions::default()).await.unwrap();
    node.write(&table, table.put("a".into(), "1".into()), None).await.unwrap();
    let read = "select _value from kv where _key = 'a' for update";
    let first = begin(&client, read).await;
    let step = |key: &'static str| TableStep {
        table: table.clone(),
        step: Step::Write(table.put(key.into(), "2".into())),
    };
    let queueing = async {
        let is_queued = async || node.transactions().locks().iter().any(|it| !it.is_granted);
        wait_until("the transaction waits", is_queued).await;
        let last = client.begin(ReadCommitted);
        let waiting = last.start(read).await;
        script(&first, "commit").await;
        assert_eq!(waiting.await.unwrap(), "2");
    };
    let steps = Vec::from(["a", "b", "c", "d", "e"].map(step));
    tokio::join!(node.transactions().commit(steps, None), queueing).0.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_lock_waits_for_a_query_that_moves_on_to_another_row() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    for first in 1..=8 {
        let writer = begin(&client, &format!("update t set n = 0 where id = {first}")).await;
        let [reader, locker] = [(); 2].map(|()| client.begin(ReadCommitted));
        let reading =
            reader.start("select id from t where n > 0 order by id limit 1 for update").await;
        let locking = locker.start("lock table t in exclusive mode").await;
        script(&writer, "commit").await;
        assert_eq!(reading.await.unwrap(), (first + 1).to_string());
        let waits = async || client.node.transactions().locks().iter().any(|it| !it.is_granted);
        script(&reader, "update t set n = n where id > 20").await;
        wait_until("the table lock waits", waits).await;
        assert!(!locking.is_finished());
        script(&reader, "commit").await;
        assert_eq!(locking.await.unwrap(), "LOCK TABLE");
        script(&locker, "commit").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pass_waits_for_a_lock_without_holding_back_other_writes() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let holder = begin(&client, "update t set n = 100 where id = 1").await;
    let mut bulk = client.clone();
    bulk.options.is_non_atomic = true;
    let writing = async {
        wait_until("a page waits", async || client.node.transactions().metrics().lock_waiters > 0)
            .await;
        let table = client.node.table("t").await.unwrap();
        for id in 41..60 {
            let put =
                table.put(format!("{id:019}").into(), format!(r#"{{"id":{id},"n":0}}"#).into());
            client.node.write(&table, put, None).await.unwrap();
        }
        assert_eq!(client.node.transactions().metrics().lock_timeouts, 0);
        script(&holder, "commit").await;
    };
    tokio::join!(script(&bulk, "update t set n = n + 1 where n > 0"), writing);
    script(&client, "select n from t where id = 1 => 101").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_waits_for_the_writes_that_are_in_the_log() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let increment = "update t set n = n + 1 where id = 1";
    let alone = (0..3).map(async |_| {
        for _ in 0..60 {
            script(&client, increment).await;
        }
    });
    let locking = (0..2).map(async |_| {
        for _ in 0..30 {
            begin(&client, &format!("{increment}\ncommit")).await;
        }
    });
    tokio::join!(join_all(alone), join_all(locking));
    script(&client, "select n from t where id = 1 => 241").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_statements_on_many_rows_do_not_deadlock() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let writers = (0..4).map(async |_| {
        for _ in 0..10 {
            begin(&client, "update t set n = n + 1\ncommit").await;
        }
    });
    join_all(writers).await;
    script(&client, "select min(n - id), max(n - id) from t => 40|40").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_across_nodes_fails_one_transaction() {
    let cluster = cluster().await;
    let clients = Vec::from_iter(cluster.nodes.iter().map(Client::new));
    script(&clients[0], FILL).await;
    let update = |id: usize| format!("update t set n = 0 where id = {}", 1 + id % 3);
    let all = join_all((0..3).map(async |at| begin(&clients[at], &update(at)).await)).await;
    let update = &update;
    let ends = all.into_iter().enumerate().map(async |(at, open)| {
        match open.answer(&update(at + 1)).await {
            answer if answer == "UPDATE 1" => open.answer("commit").await,
            error => error,
        }
    });
    let mut ends = join_all(ends).await;
    ends.sort();
    assert_eq!(ends, ["COMMIT", "COMMIT", "error 40P01"]);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_times_out_or_is_canceled_leaves_the_queue() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    let holder = begin(&client, "update t set n = 0 where id = 20").await;
    let mut hasty = Client::new(&client.node);
    hasty.options.lock_timeout = Some(Duration::from_millis(1));
    let lines = "update t set n = 1 => error 55P03
        select * from t where id = 20 for share => error 55P03
        update t set n = 1 where id <> 20 => UPDATE 39";
    script(&hasty, lines).await;
    let canceled = Client::new(&client.node);
    let waiting = canceled.start("delete from t").await;
    canceled.cancel.cancel();
    assert_eq!(waiting.await.unwrap(), "error 57014");
    script(&holder, "commit").await;
    assert_eq!(client.answer(LOCKED).await, "null");
    script(&client, "select sum(n) from t => 39").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_of_a_statement_that_has_waited_gets_its_result() {
    let client = Client::new(&node().await);
    script(&client, FILL).await;
    for (id, sql, answer) in [
        (1, "update t set n = n + 1 where id = 1 returning n", "101; UPDATE 1"),
        (
            2,
            "delete from t where id in (select min(id) from t union select 0) returning n",
            "100; DELETE 1",
        ),
        (
            3,
            "delete from t where id = (select id from t order by id limit 1 for update) returning n",
            "100; DELETE 1",
        ),
    ] {
        let holder = begin(&client, "update t set n = 100 where id < 3").await;
        let mut caller = client.clone();
        caller.request_id = Some(RequestId::new([id; 16]));
        let waiting = caller.start(sql).await;
        script(&holder, "commit").await;
        assert_eq!(waiting.await.unwrap(), answer);
        assert_eq!(caller.answer(sql).await, answer);
    }
    script(&client, "select count(*) from t => 38").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_waiters_outlast_transfers_splits_and_the_restart_of_another_node() {
    let mut cluster = cluster().await;
    cluster.spread().await;
    let client = Client::new(&cluster.nodes[0]);
    script(&client, &format!("{FILL}\ncreate table u (n int)")).await;
    let lines = "update t set n = 0 where id <= 10
        select count(*) from (select from t where id <= 20 for share) s
        lock table u";
    let holder = begin(&client, lines).await;
    let waiter = client.start("update t set n = n + 100 where id in (5, 15)").await;
    let locked = Vec::from_iter((1..=20).map(|id| id.to_string())).join(" ");
    for step in 0..4 {
        match step {
            0 | 1 => cluster.nodes[step].cluster().hand_over().await,
            2 => split_all(&client.node).await,
            _ => cluster.nodes.pop().unwrap().shutdown().await,
        }
        assert_eq!(client.answer(LOCKED).await, locked, "step {step}");
        script(
            &client.begin(ReadCommitted),
            "lock table u in row share mode nowait => error 55P03",
        )
        .await;
    }
    script(&holder, "update t set n = 1 where id = 15\ninsert into u values (1)\ncommit").await;
    assert_eq!(waiter.await.unwrap(), "UPDATE 2");
    script(&client, "select n from t where id in (5, 15) order by id => 100; 101").await;
    assert_eq!(client.answer(LOCKED).await, "null");
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_has_lost_a_lock_cannot_commit() {
    let client = Client::new(&node().await);
    script(&client, &format!("{FILL}\ncreate table u (n int)")).await;
    for (lock, then) in [
        ("select n from t where id = 1 for update", "commit"),
        ("select n from t where id = 1 for update\ninsert into u values (1)", "commit"),
        ("select n from t where id = 1 for share", "update t set n = 0 where id = 1"),
        ("update t set n = 0 where id = 1", "commit"),
        ("update t set n = 0", "commit"),
        ("lock table t", "commit"),
    ] {
        let open = begin(&client, lock).await;
        client.node.transactions().lose_row_locks();
        assert_eq!(open.answer(then).await, "error 40001", "{lock}");
    }
    script(&client, "select sum(n) from t => 820\nselect count(*) from u => 0").await;
    // The loss of locks that it has released does not matter.
    let open = begin(&client, "update t set n = 0").await;
    open.roll_back_to(0).await;
    client.node.transactions().lose_row_locks();
    script(&open, "update t set n = 0 where id = 1\ncommit").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rows_of_a_node_that_has_stopped_become_free() {
    let mut cluster = cluster().await;
    let [client, other] = [0, 2].map(|at| Client::new(&cluster.nodes[at]));
    script(&client, FILL).await;
    let holder = begin(&other, "update t set n = 0").await;
    cluster.nodes.pop().unwrap().shutdown().await;
    script(&client, "update t set n = n + 1\nselect sum(n) from t => 860").await;
    drop((holder, other));
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_that_is_inserted_again_loses_its_expiry_and_one_that_expires_fails_the_commit() {
    let client = Client::new(&node().await);
    script(&client, "create table e (id text primary key, n int)").await;
    let node = &client.node;
    let table = node.table("e").await.unwrap();
    let put = async |key: &'static str, lifetime| {
        let expiry = Expiry::At(node.clock().now().saturating_add(lifetime));
        let value = format!(r#"{{"id":"{key}","n":1}}"#).into();
        let put =
            KvWrite::Put { table: table.to_ref(), key: key.into(), value, expiry, version: None };
        node.write(&table, put, None).await.unwrap();
    };
    put("kept", Duration::from_secs(3600)).await;
    put("new", Duration::from_secs(3600)).await;
    let lines = "update e set n = 2
        delete from e where id = 'new'
        insert into e values ('new', 3)
        update e set n = n + 1
        commit";
    begin(&client, lines).await;
    for (key, expires) in [("kept", true), ("new", false)] {
        let row = node.get(&table, key.as_bytes()).await.unwrap().unwrap();
        assert_eq!(row.expires_at.is_some(), expires, "{key}");
    }
    let mut lifetime = Duration::from_millis(200);
    let open = loop {
        put("brief", lifetime).await;
        let open = client.begin(ReadCommitted);
        if open.answer("update e set n = 2 where id = 'brief'").await == "UPDATE 1" {
            break open;
        }
        lifetime *= 2;
    };
    wait_until("the row has expired", async || node.get(&table, b"brief").await.unwrap().is_none())
        .await;
    script(&open, "commit => error 40001").await;
}
