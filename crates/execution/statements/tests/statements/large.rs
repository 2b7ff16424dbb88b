//! Statements and transactions that exceed the buffer. Wide rows do so with little work.

use std::time::{Duration, Instant};

use breccia_node::{Node, RequestContext};
use breccia_postgres_dialect::write::Isolation::{ReadCommitted, RepeatableRead, Serializable};
use breccia_testkit::cluster::split_all;
use breccia_testkit::waiting::wait_until;
use breccia_types::{RequestError, RequestId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::blocks::copy;
use crate::cluster::{Client, cluster, node};
use crate::ddl::script;

/// The rows of `w` exceed a transaction's 16 MiB by a quarter.
const FILL: &str =
    "create table w (id int primary key, n int, u int unique, pad text default repeat('x', 500000))
    create index on w (n)
    insert into w select g, g, g from generate_series(1, 40) g => INSERT 0 40";
const SUM: &str = "select count(*), sum(n) from w";

async fn filled(node: &Node) -> Client {
    let client = Client::new(node);
    script(&client, FILL).await;
    client
}

async fn until_no_spills(node: &Node) {
    let is_clean = async || node.transactions().stored().await.is_ok_and(|it| it.parts == 0);
    wait_until("no spill remains", is_clean).await;
}

/// A statement for the table `T`.
fn statement(random: &mut StdRng) -> String {
    let k = random.random_range(1..50);
    let few = random.random_range(0..3);
    match random.random_range(0..14) {
        0 => format!("update T set n = n + {k}"),
        1 => format!("update T set n = length(md5(n::text)) + n where id > {few}"),
        2 => format!("update T set u = u + 1000 * {k} + 1000000 where u < 1000000"),
        3 => format!(
            "update T set n = n + 1 from generate_series(1, 2) g where g > 0 and id > {few}"
        ),
        4 => format!(
            "update T set n = (select count(*) from T other where other.n < T.n) where id > {few}"
        ),
        5 => format!("delete from T where id % 7 = {few}"),
        6 => format!(
            "insert into T (id, n) select g, {k} from generate_series(1, 44) g on conflict do nothing"
        ),
        7 => format!(
            "insert into T (id, n) select g, {k} from generate_series(1, 44) g \
             on conflict (id) do update set n = T.n + excluded.n"
        ),
        8 => "insert into T (id, n) select g % 44 + 1, 0 from generate_series(0, 44) g \
              on conflict (id) do update set n = 1"
            .to_owned(),
        9 => format!("update T set id = -id where id > {few} and -id not in (select id from T)"),
        10 => format!("update T set n = 100 / (id - {k})"),
        11 => format!("insert into T (id, u) values ({k} + 100, {k})"),
        12 => format!(
            "insert into T (id, u) values ({k} + 200, {k}) on conflict (u) do update set n = 0"
        ),
        _ => format!("update T set n = n - 1 where id = {k} returning n"),
    }
}

fn queries(random: &mut StdRng) -> [String; 4] {
    let k = random.random_range(1..45);
    [
        "select string_agg(concat_ws(':', id, n, u), ' ' order by id) from T".to_owned(),
        format!("select id from T where n >= {k} order by n, id limit 5"),
        format!("select id, n from T where id in ({k}, -{k}) order by id"),
        format!("select id from T where u = {k}"),
    ]
}

/// Runs a statement on the wide table and on its narrow twin, and returns the common answer.
async fn on_both(client: &Client, sql: &str) -> String {
    let narrow = client.answer(&sql.replace('T', "twin")).await;
    assert_eq!(client.answer(&sql.replace('T', "w")).await, narrow, "{sql}");
    narrow
}

#[tokio::test(flavor = "multi_thread")]
async fn random_transactions_give_the_same_results_whether_or_not_they_spill() {
    let mut random = StdRng::seed_from_u64(1);
    for (isolation, options) in [(ReadCommitted, ""), (Serializable, "with (versioned)")] {
        let node = node().await;
        let client = Client::new(&node);
        for (name, width) in [("w", 500_000), ("twin", 1)] {
            let columns = format!(
                "id int primary key, n int, u int unique, pad text default repeat('x', {width})"
            );
            let lines = format!(
                "create table {name} ({columns}) {options}
                create index on {name} (n)
                insert into {name} select g, g, g from generate_series(1, 40) g"
            );
            script(&client, &lines).await;
        }
        let mut open = client.begin(isolation);
        let transaction = open.transaction.clone().unwrap();
        let mut marks = vec![0];
        for _ in 0..12 {
            let mark = transaction.savepoint();
            let sql = statement(&mut random);
            let answer = open.answer(&sql.replace('T', "twin")).await;
            assert_eq!(open.answer(&sql.replace('T', "w")).await, answer, "{sql}");
            let choice = random.random_range(0..8);
            if answer.starts_with("error") {
                open.roll_back_to(mark).await;
            } else if choice == 0 {
                marks.truncate(random.random_range(1..=marks.len()));
                open.roll_back_to(*marks.last().unwrap()).await;
            } else if choice < 3 {
                marks.push(mark);
            }
            transaction.release_savepoints(*marks.last().unwrap());
            open.options.is_analytical = random.random();
            for sql in queries(&mut random) {
                on_both(&open, &sql).await;
            }
        }
        let [all, ..] = queries(&mut random);
        let expected = on_both(&open, &all).await;
        script(&open, "commit").await;
        assert_eq!(on_both(&client, &all).await, expected);
        for sql in queries(&mut random) {
            on_both(&client, &sql).await;
        }
        until_no_spills(&node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_narrow_rows_are_written_atomically_and_draw_each_identity_once() {
    let client = Client::new(&node().await);
    let lines = "create table t (id serial primary key, n int check (n < 200000))
        insert into t (n) select g from generate_series(1, 101000) g => INSERT 0 101000
        select min(id), max(id) from t => 1|101000
        update t set n = n + 99000 => error 23514
        select max(n), count(*) from t => 101000|101000";
    script(&client, lines).await;
    let open = client.begin(ReadCommitted);
    script(&open, "delete from t where id <= 100900").await;
    let claim = "select id from t order by id limit 90000 offset 1 for update skip locked";
    script(&client, &format!("select count(*), min(id) from ({claim}) free => 99|100902")).await;
    drop(open);
    until_no_spills(&client.node).await;
    assert!(client.node.request_memory().usage().reserved_bytes < 1 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn spilled_rows_stay_locked_and_hidden_until_the_commit_or_a_rollback() {
    let client = filled(&node().await).await;
    let node = &client.node;
    script(&client, "insert into w (id, n, pad) values (99, 0, '')").await;
    let open = client.begin(ReadCommitted);
    script(&open, "select n from w where id = 1 for update").await;
    let mark = open.transaction.as_ref().unwrap().savepoint();
    let all = "update w set n = n + 100, u = u + 100 where id < 99 => UPDATE 40";
    script(&open, all).await;
    // The next write spills the last chunk.
    script(&open, "delete from w where id = 0").await;
    let locks = node.transactions().metrics().locks;
    assert!(locks < 10, "{locks} locks remain in memory");
    let free = "select count(*) from (select from w for update skip locked) free";
    let lines = format!(
        "{SUM} => 41|820
        {free} => 1
        select n from w where id = 2 for share nowait => error 55P03
        update w set n = 0 where id = 99 => UPDATE 1"
    );
    script(&client, &lines).await;
    script(&client.begin(ReadCommitted), "lock table w in share mode nowait => error 55P03").await;
    let table = node.table("w").await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(1);
    let deleting = node.write(&table, table.delete(format!("{:019}", 2).into()), None);
    let result = RequestContext::default().with_deadline(deadline.into()).scope(deleting).await;
    assert!(matches!(result, Err(RequestError::LockTimeout { .. })), "{result:?}");

    let waiter = client.start("update w set n = n + 1 where id = 2").await;
    open.roll_back_to(mark).await;
    assert_eq!(waiter.await.unwrap(), "UPDATE 1");
    script(&client, &format!("{free} => 40")).await;
    script(&open, all).await;
    let waiter = client.start("update w set n = n + 1 where id = 2 returning n").await;
    let duplicate = client.start("insert into w (id, u, pad) values (98, 103, '')").await;
    script(&open, "commit").await;
    assert_eq!(waiter.await.unwrap(), "104; UPDATE 1");
    assert_eq!(duplicate.await.unwrap(), "error 23505");
    script(&client, &format!("{SUM} => 41|4822")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_over_a_spilled_row_is_found() {
    let client = filled(&node().await).await;
    script(&client, "create table other as select 1 as n").await;
    let [large, small] = [(); 2].map(|()| client.begin(ReadCommitted));
    script(&large, "update w set n = 0").await;
    script(&small, "update other set n = 2").await;
    let waiting = large.start("update other set n = 3").await;
    script(&small, "update w set n = 1 where id = 1 => error 40P01").await;
    small.roll_back_to(0).await;
    assert_eq!(waiting.await.unwrap(), "UPDATE 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_update_continues_on_the_newest_rows() {
    let client = filled(&node().await).await;
    for assignment in ["n = n + 1", "n = n + length(md5(n::text)) - 31"] {
        script(&client, "update w set n = id where id > 37").await;
        let holder = client.begin(ReadCommitted);
        script(&holder, "update w set n = 500 where id = 38\nupdate w set n = -1 where id = 39")
            .await;
        let waiting = client.start(&format!("update w set {assignment} where n > 0")).await;
        script(&holder, "commit").await;
        assert_eq!(waiting.await.unwrap(), "UPDATE 39");
        script(&client, "select n from w where id > 37 order by id => 501; -1; 41").await;
    }
    script(&client, "select sum(n - id) from w where id <= 37 => 74").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_conflicts_with_spilled_rows_on_either_side() {
    let client = filled(&node().await).await;
    script(&client, "create table other (n int)").await;
    let large = client.begin(RepeatableRead);
    script(&large, "select n from w where id = 1").await;
    script(&client, "update w set n = n where id = 1").await;
    script(&large, "update w set n = 0\ncommit => error 40001").await;
    let reader = client.begin(Serializable);
    script(&reader, "select n from w where id = 1 => 1").await;
    script(&client, "update w set n = 0").await;
    script(
        &reader,
        &format!("{SUM} => 40|820\ninsert into other values (1)\ncommit => error 40001"),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_of_a_large_statement_gets_its_first_count() {
    let mut client = filled(&node().await).await;
    for (id, sql, first, again) in [
        (1, "update w set n = n + 1", "UPDATE 40", "UPDATE 40"),
        (
            2,
            "update w set n = n + 1 returning 1 + 1",
            &("2; ".repeat(40) + "UPDATE 40"),
            "error 40003",
        ),
        (3, "delete from w where id > 2", "DELETE 38", "DELETE 38"),
    ] {
        client.request_id = Some(RequestId::new([id; 16]));
        assert_eq!(client.answer(sql).await, first);
        assert_eq!(client.answer(sql).await, again);
    }
    script(&client, &format!("{SUM} => 2|7")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canceled_statement_and_a_dropped_transaction_leave_nothing() {
    let client = filled(&node().await).await;
    let mut endless = client.clone();
    endless.cancel = client.cancel.child_token();
    let sql = "insert into w (id) select generate_series(100, 2e9::int) => error 57014";
    let writing = script(&endless, sql);
    let canceling = async {
        let has_spilled = async || client.node.transactions().stored().await.unwrap().parts > 0;
        wait_until("the statement has spilled", has_spilled).await;
        endless.cancel.cancel();
    };
    tokio::join!(writing, canceling);
    script(&client.begin(ReadCommitted), "delete from w => DELETE 40").await;
    until_no_spills(&client.node).await;
    script(&client, &format!("{SUM} => 40|820")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_see_and_respect_spilled_rows() {
    let client = filled(&node().await).await;
    let block = client.begin(ReadCommitted);
    let lines = "alter table w add extra int
        update w set extra = id
        alter table w alter extra set not null
        create table copied (id int primary key, n int, pad text)
        insert into copied select id, n, pad from w
        update copied set n = n + 1 from generate_series(1, 2) => UPDATE 40
        update w set n = 0
        create index on w (extra)
        select id from w where extra = 7 => 7
        alter table w add other int default 2
        select sum(n), sum(other) from w => 0|80
        truncate w
        commit";
    script(&block, lines).await;
    script(&client, &format!("{SUM} => 0|null\nselect sum(n) from copied => 860")).await;
    until_no_spills(&client.node).await;
    let block = client.begin(ReadCommitted);
    script(&block, "update copied set n = 0").await;
    let truncating = client.start("truncate copied").await;
    script(&block, "commit").await;
    assert_eq!(truncating.await.unwrap(), "TRUNCATE TABLE");
    script(&client, "select count(*) from copied => 0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_transaction_outlasts_transfers_and_splits_but_not_its_node() {
    let mut cluster = cluster().await;
    cluster.spread().await;
    let client = filled(&cluster.nodes[0]).await;
    let open = client.begin(ReadCommitted);
    script(&open, "update w set n = n + 1").await;
    cluster.nodes[1].cluster().hand_over().await;
    split_all(&client.node).await;
    let data = String::from_iter((41..=80).map(|id| format!("{id}\t1\t{id}\n")));
    assert_eq!(copy(&open, "copy w (id, n, u) from stdin", data).await, Ok(40));
    script(&open, &format!("{SUM} => 80|900\ncommit")).await;
    script(&client, &format!("{SUM} => 80|900\nselect id from w where u = 77 => 77")).await;

    let lost = Client::new(&cluster.nodes[2]).begin(ReadCommitted);
    script(&lost, "delete from w where id <= 40").await;
    cluster.nodes.pop().unwrap().shutdown().await;
    script(&client, "update w set n = 0 where id = 1 => UPDATE 1").await;
    until_no_spills(&client.node).await;
    script(&client, &format!("{SUM} => 80|898")).await;
    drop(lost);
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_concurrent_schema_change_does_not_wait_for_a_spill() {
    let client = filled(&node().await).await;
    let open = client.begin(ReadCommitted);
    script(&open, "update w set n = 0").await;
    script(&client, "select from w for key share nowait => error 55P03").await;
    script(&client, "create unique index concurrently on w (id, u)").await;
    script(&open, "commit => error 40001").await;
    script(&client, &format!("{SUM} => 40|820")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spilled_row_keeps_its_unique_value_beyond_its_former_expiry() {
    let client = Client::new(&node().await);
    let lines = "create table e (id int primary key, u int unique, pad text) with (ttl = '8s')
        insert into e values (1, 1)";
    script(&client, lines).await;
    let open = client.begin(ReadCommitted);
    let lines = "update e set pad = repeat('x', 5000000)
        insert into e values (3, 3)";
    script(&open, lines).await;
    let has_expired = async || client.answer("select count(*) from e").await == "0";
    wait_until("the stored row has expired", has_expired).await;
    let rejections = || client.node.transactions().metrics().guard_failed;
    let earlier = rejections();
    let committing = async {
        wait_until("the insert has met the spill", async || rejections() > earlier).await;
        script(&open, "commit").await;
    };
    let inserting = script(&client, "insert into e values (2, 1) => error 23505");
    tokio::join!(committing, inserting);
}
