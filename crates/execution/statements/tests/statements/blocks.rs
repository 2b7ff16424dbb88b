//! Definitions and loads inside transaction blocks, as pgbench, pandas and Alembic send them.

use std::sync::Arc;

use breccia_postgres_dialect::statement::{Command, Statement, parse};
use breccia_postgres_dialect::write::{Host, Isolation};
use breccia_postgres_values::SqlState;
use breccia_testkit::waiting::wait_until;
use breccia_types::TableId;
use bytes::Bytes;
use futures::{StreamExt, stream};

use crate::cluster::{Client, cluster, node};
use crate::ddl::script;

/// Returns a client of a node whose table `t` has two rows.
pub(crate) async fn client() -> Client {
    let client = Client::new(&node().await);
    let lines = "create table t (id serial primary key, n int)
        insert into t (n) values (10), (20)";
    script(&client, lines).await;
    client
}

pub(crate) async fn begin(client: &Client, lines: &str) -> Client {
    let block = client.begin(Isolation::ReadCommitted);
    script(&block, lines).await;
    block
}

pub(crate) async fn copy(client: &Client, sql: &str, data: String) -> Result<u64, SqlState> {
    let Some(Statement::Command { command: Command::CopyFrom(copy), .. }) =
        parse(sql).unwrap().pop()
    else {
        panic!("{sql}")
    };
    let host = client.host().await;
    let target = Arc::new(copy.resolve(&host.scope()).unwrap());
    let data = stream::iter([Bytes::from(data)]).boxed();
    client.statements.copy(target, data, client.request(&host, sql)).await.map_err(|it| it.state())
}

async fn id_of(client: &Client, name: &str) -> TableId {
    TableId::new(client.host().await.scope().catalog.table(name).unwrap().id)
}

fn take_warnings(client: &Client) -> usize {
    client.notices.lock().unwrap().drain(..).filter(|it| it.state() == SqlState::WARNING).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn pandas_replaces_a_table_only_at_the_commit() {
    let cluster = cluster().await;
    let client = Client::new(&cluster.nodes[0]);
    let other = Client::new(&cluster.nodes[1]);
    script(&client, "create table frame as select 'old' as b").await;
    let lines = "DROP TABLE frame
        select * from frame => error 42P01
        CREATE TABLE frame (index BIGINT, a BIGINT, b TEXT)
        CREATE INDEX ix_frame_index ON frame (index)
        INSERT INTO frame (index, a, b) VALUES (0::BIGINT, 5::BIGINT, 'new'::VARCHAR)
        select b from frame where index = 0 => new";
    let abandoned = begin(&client, lines).await;
    let private = id_of(&abandoned, "frame").await;
    let writer = other.start("insert into frame values ('unblocked')").await;
    drop(abandoned);
    assert_eq!(writer.await.unwrap(), "INSERT 0 1");
    wait_until("the copy is gone", async || client.node.catalog().schema_of(private).is_none())
        .await;

    let block = begin(&client, lines).await;
    script(&other, "select b from frame order by b => old; unblocked").await;
    script(&block, "commit").await;
    script(&other, "select * from frame => 0|5|new\ndrop index ix_frame_index").await;
    assert_eq!(take_warnings(&client), 0);
}

#[tokio::test]
async fn pgbench_and_dumps_load_tables_and_add_their_keys() {
    let client = client().await;
    let lines = "update t set n = 0
        truncate table t restart identity
        create index on t (n)
        insert into t (n) select n from generate_series(5, 7) as n => INSERT 0 3
        CREATE TABLE public.u (id integer NOT NULL, n text)";
    let block = begin(&client, lines).await;
    let data = "1\ta\n2\tb\n".to_owned();
    assert_eq!(copy(&block, "copy u from stdin with (freeze on)", data).await, Ok(2));
    let lines = "ALTER TABLE ONLY public.u ADD CONSTRAINT u_pkey PRIMARY KEY (id)
        ALTER TABLE ONLY public.u ADD CONSTRAINT u_n_key UNIQUE (n)
        ALTER TABLE u RENAME n TO k
        select k from u where id = 2 => b";
    script(&block, lines).await;
    script(&client, "select sum(n) from t => 30\nselect k from u where id = 2 => error 42P01")
        .await;
    script(&block, "commit").await;
    let lines = "select * from t order by id => 1|5; 2|6; 3|7
        drop index t_n_idx
        insert into u values (1, 'c') => error 23505";
    script(&client, lines).await;
    let duplicate = client.run("insert into u values (3, 'a')").await.unwrap_err();
    assert_eq!(duplicate.table(), Some("u"));
    assert_eq!(take_warnings(&client), 0);
}

#[tokio::test]
async fn a_new_table_takes_more_rows_than_a_transaction() {
    let client = client().await;
    let block = begin(&client, "create table big (s text)").await;
    let transaction = block.transaction.as_ref().unwrap();
    let empty = transaction.savepoint();
    for _ in 0..34 {
        script(&block, "insert into big values (repeat('x', 500000))").await;
    }
    assert_eq!(transaction.roll_back_to(empty).unwrap_err().state().as_str(), "0A000");
    let lines = "insert into big select repeat('x', 500000) from generate_series(1, 8)
        commit";
    script(&block, lines).await;
    script(&client, "select count(*) from big => 42").await;
}

#[tokio::test]
async fn a_large_copy_into_an_empty_table_never_discards_a_concurrent_insert() {
    let client = client().await;
    script(&client, "create table big (n int, s text default repeat('x', 500000))").await;
    for has_rival in [true, false] {
        script(&client, "truncate big").await;
        let block = begin(&client, "update t set n = n + 1").await;
        assert_eq!(copy(&block, "copy big (n) from stdin", "1\n".repeat(34)).await, Ok(34));
        if has_rival {
            script(&client, "insert into big values (0, '')").await;
        }
        assert_eq!(block.answer("commit").await, if has_rival { "error 40001" } else { "COMMIT" });
        let count = client.answer("select count(*) from big").await;
        assert_eq!(count, if has_rival { "1" } else { "34" });
    }
    script(&client, "select sum(n) from t => 32").await;
}

#[tokio::test]
async fn a_savepoint_brings_back_tables_and_their_buffered_rows() {
    let client = client().await;
    let block = begin(&client, "create table u as select 1 as n\ninsert into u values (2)").await;
    assert_eq!(copy(&block, "copy t from stdin", "3\t30\n".to_owned()).await, Ok(1));
    script(&client, "select sum(n) from t => 30").await;
    let transaction = block.transaction.as_ref().unwrap();
    let mark = transaction.savepoint();
    for lines in [
        "drop table t, u\ncreate table v (n int)",
        "truncate t, u\ninsert into u values (9)",
        "alter table t drop n",
        "alter table u add check (n > 1) => error 23514",
        "alter table u add primary key (n)",
    ] {
        script(&block, lines).await;
        assert_eq!(transaction.roll_back_to(mark), Ok(()), "{lines}");
    }
    script(&block, "insert into u values (2)\ncommit").await;
    let lines = "select sum(n) from t => 60
        select sum(n) from u => 5
        select * from v => error 42P01";
    script(&client, lines).await;
}

#[tokio::test]
async fn a_conflicting_definition_fails_the_commit_before_any_row_changes() {
    let client = client().await;
    for (own, rival) in [
        ("create table u (n int)", "create table u (n int, m int)"),
        ("truncate u", "create unique index concurrently on u (n)"),
        ("truncate u", "create index on u (m)"),
        ("create index on u (n, m)", "create unique index concurrently on u (m, n)"),
    ] {
        let block = begin(&client, &format!("delete from t\ncreate table v (n int)\n{own}")).await;
        script(&client, rival).await;
        assert_eq!(block.answer("commit").await, "error 40001", "{own}");
    }
    script(&client, "select count(*) from t => 2\nselect * from v => error 42P01").await;
}

#[tokio::test]
async fn a_transaction_alters_a_table_that_it_has_locked_and_keeps_the_locks() {
    let client = client().await;
    let lines = "select n from t where id = 1 for update => 10
        insert into t values (3, 30)
        lock table t in share mode
        alter table t add m int default 1 check (m > 0)
        alter table t add unique (n)";
    let block = begin(&client, lines).await;
    let writer = client.start("update t set n = n + 1 where id = 1").await;
    script(&block, "update t set n = 15 where id = 1\ncommit").await;
    assert_eq!(writer.await.unwrap(), "UPDATE 1");
    script(&client, "select n from t order by id => 16; 20; 30").await;
}

#[tokio::test]
async fn rows_move_between_tables_in_one_commit() {
    let client = client().await;
    let block = begin(&client, "create table archive as select * from t\ndelete from t").await;
    script(&client, "create unique index concurrently on t (n)").await;
    script(&block, "commit => error 40001").await;
    script(&client, "select * from archive => error 42P01\ncreate table u as select 0 as n").await;
    begin(&client, "truncate u\ninsert into u select n from t\ndelete from t\ncommit").await;
    script(&client, "select sum(n) from u => 30\nselect count(*) from t => 0").await;
}

/// Two such transactions could both commit, each having replaced a table that the other had read.
#[tokio::test]
async fn a_table_is_not_replaced_where_a_validation_would_not_hold() {
    let client = client().await;
    script(&client, "create table u as select 1 as n, 2 as m").await;
    for replacement in ["truncate u", "drop table u", "alter table u alter m type text"] {
        for access in ["select n from t where id = 1", "update t set n = 0 where id = 2"] {
            let block = client.begin(Isolation::Serializable);
            script(&block, &format!("{access}\n{replacement}\ncommit => error 0A000")).await;
        }
    }
    script(&client, "select sum(n) from t => 30\nselect * from u => 1|2").await;
}

#[tokio::test]
async fn a_large_load_commits_beside_a_snapshot() {
    let client = client().await;
    script(&client, "create table big (n int, s text default repeat('x', 500000))").await;
    let block = client.begin(Isolation::RepeatableRead);
    script(&block, "select n from t where id = 1").await;
    assert_eq!(copy(&block, "copy big (n) from stdin", "1\n".repeat(34)).await, Ok(34));
    script(&block, "select count(*) from big => 34\ncommit").await;
    script(&client, "select count(*) from big => 34").await;
}

#[tokio::test]
async fn snapshots_and_locks_allow_new_tables_and_the_rows_of_private_copies() {
    let client = client().await;
    for (isolation, lines) in [
        (Isolation::Serializable, "create table u as select n from t where id = 1"),
        (Isolation::ReadCommitted, "select * from t for update\ncreate table v (n int)"),
        (Isolation::ReadCommitted, "select * from t for update\ndrop table v"),
        (
            Isolation::Serializable,
            "truncate t\ninsert into t values (5, 50)\nselect n from t where id = 5 for update",
        ),
    ] {
        let block = client.begin(isolation);
        script(&block, lines).await;
        script(&block, "commit").await;
    }
    script(&client, "select * from t => 5|50\nselect n from u => 10").await;
}
