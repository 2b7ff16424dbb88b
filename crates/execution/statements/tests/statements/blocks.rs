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
async fn client() -> Client {
    let client = Client::new(&node().await);
    let lines = "create table t (id serial primary key, n int)
        insert into t (n) values (10), (20)";
    script(&client, lines).await;
    client
}

async fn begin(client: &Client, lines: &str) -> Client {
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
    script(&other, "insert into frame values ('unblocked')").await;
    drop(abandoned);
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
        assert_eq!(transaction.roll_back_to(mark), Ok(Vec::new()), "{lines}");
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
        ("truncate u", "alter table u add k int"),
        ("truncate u", "create index on u (n)"),
        ("alter table u drop m", "truncate u"),
        ("drop table u", "drop table u\ncreate table u (n int)"),
    ] {
        let block = begin(&client, &format!("delete from t\ncreate table v (n int)\n{own}")).await;
        script(&client, rival).await;
        assert_eq!(block.answer("commit").await, "error 40001", "{own}");
    }
    script(&client, "select count(*) from t => 2\nselect * from v => error 42P01").await;
}

#[tokio::test]
async fn alembic_alters_a_live_table_at_once_but_a_rollback_loses_nothing() {
    let client = client().await;
    let lines = "ALTER TABLE t ADD COLUMN m BIGINT
        update t set m = 2 * n
        ALTER TABLE t ALTER COLUMN m SET NOT NULL
        ALTER TABLE t DROP COLUMN n
        insert into t values (3, 60) returning * => 3|60; INSERT 0 1
        select n from t => error 42703
        update t set n = 1 => error 42703
        alter table t add unique (n) => error 42703
        delete from t where id = 1
        alter table t add unique (m) => error 0A000";
    let block = begin(&client, lines).await;
    assert_eq!(take_warnings(&client), 3);
    assert_eq!(block.transaction.unwrap().roll_back_to(0).unwrap().len(), 1);
    script(&client, "select * from t order by id => 1|10|20; 2|20|40").await;
    begin(&client, "alter table t drop m\ninsert into t values (3, 3) => error 0A000").await;

    let block = begin(&client, "ALTER TABLE t DROP COLUMN n\nALTER TABLE t RENAME m TO n").await;
    script(&client, "select n_dropped, n from t where id = 1 => 10|20").await;
    script(&block, "update t set n = n + 1\ncommit").await;
    script(&client, "select * from t order by id => 1|21; 2|41").await;
}

#[tokio::test]
async fn an_error_after_a_lasting_change_is_not_reported_as_definite() {
    let client = client().await;
    let lines = "insert into t values (3, 0)\nalter table t add check (n > 0) => error 40003";
    begin(&client, lines).await;
    // Reusing the name takes two attempts, and only the first commits the row.
    let lines = "insert into t values (4, 0)
        alter table t drop n
        alter table t add n int not null => error 40003";
    begin(&client, lines).await;
    script(&client, "select id from t where id = 4 => 4").await;
    // A statement that commits nothing still has a definite error.
    let lines = "insert into t values (5, 0)
        alter table t add k int
        alter table t add check (id < 0) => error 23514";
    begin(&client, lines).await;
    let block = begin(&client, "alter table t add m int\ncreate table u (n int)").await;
    script(&client, "create table u (n int)").await;
    script(&block, "commit => error 40003").await;
}

#[tokio::test]
async fn an_alter_commits_a_backfill_but_never_an_overwritten_value() {
    let client = client().await;
    script(&client, "insert into t values (3, null)").await;
    let lines = "alter table t add m int default 0
        update t set m = id, n = coalesce(n, 30)
        alter table t alter n set not null
        update t set n = 100 * n
        alter table t rename n to cents => error 0A000";
    begin(&client, lines).await;
    script(&client, "select n, m from t order by id => 10|1; 20|2; 30|3").await;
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
async fn a_new_table_is_published_before_its_rows_leave_the_old_one() {
    let client = client().await;
    let block = begin(&client, "create table archive as select * from t\ndelete from t").await;
    script(&client, "alter table t add m int").await;
    script(&block, "commit => error 40003").await;
    script(&client, "select sum(n) from archive => 30\nselect sum(n) from t => 30").await;
}

#[tokio::test]
async fn rows_cannot_move_into_a_replaced_table_by_a_delete() {
    let client = client().await;
    script(&client, "create table u as select 0 as id, 0 as n, 'old' as s").await;
    for lines in [
        "truncate u\ninsert into u select id, n, 'new' from t",
        "truncate u\ninsert into u select g, 0, repeat('x', 500000) from generate_series(1, 8) g",
        "drop table u\ncreate table u as select * from t",
        "truncate u\ninsert into u values (1, 10, 'new')\nalter table u add primary key (id)",
    ] {
        let block = begin(&client, lines).await;
        script(&block, "delete from t\ninsert into t values (3, 0), (4, 0)").await;
        assert_eq!(block.answer("commit").await, "error 0A000", "{lines}");
        script(&client, "select sum(n) from t => 30\nselect s from u => old").await;
    }
    for lines in [
        "truncate u\ncreate index on u (n)\ndelete from t where id = 2",
        // Alembic changes the key of its version row.
        "truncate u\ninsert into u values (0, 0, '')\nupdate t set id = 5 where id = 1",
        "truncate u\ninsert into u select id, n, 'new' from t\ntruncate t",
    ] {
        script(&begin(&client, lines).await, "commit").await;
    }
    script(&client, "select * from u => 5|10|new\nselect count(*) from t => 0").await;
}

/// Two such transactions could both commit, each having replaced a table that the other had read.
#[tokio::test]
async fn a_table_is_not_replaced_where_a_validation_would_not_hold() {
    let client = client().await;
    script(&client, "create table u as select 1 as n, 2 as m").await;
    for replacement in [
        "truncate u",
        "drop table u",
        "truncate t\ninsert into t values (1, 11)",
        "alter table u drop m",
    ] {
        for (isolation, access) in [
            (Isolation::Serializable, "select n from t where id = 1"),
            (Isolation::RepeatableRead, "select n from t where id = 9"),
            (Isolation::Serializable, "update t set n = 0 where id = 2"),
        ] {
            let block = client.begin(isolation);
            script(&block, &format!("{access}\n{replacement}")).await;
            assert_eq!(block.answer("commit").await, "error 0A000", "{access}; {replacement}");
        }
    }
    let lines = "insert into t values (3, 30)\ntruncate u\ncommit => error 0A000";
    script(&client.begin(Isolation::Serializable), lines).await;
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
