//! Statements that define tables and indexes, on tables that have rows.

use std::time::Duration;

use breccia_node::IndexState;
use breccia_postgres_dialect::ddl::{DdlSyntax, Defined};
use breccia_types::{Column, ColumnType, RequestId, TableOptions};

use crate::cluster::{Client, node};

/// Runs lines of the form `statement => answer`. A statement without an answer must succeed.
pub(crate) async fn script(client: &Client, lines: &str) {
    for line in lines.lines().map(str::trim) {
        if let Some((sql, expected)) = line.split_once(" => ") {
            assert_eq!(client.answer(sql).await, expected, "{sql}");
        } else {
            client.run(line).await.unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }
}

#[tokio::test]
async fn all_actions_of_an_alter_table_take_effect_or_none() {
    let mut client = Client::new(&node().await);
    let lines = "create table t (id int primary key, old int, n int check (n > 0), s text)
        insert into t values (1, 0, 5, '10'), (2, 0, 6, 'ten')
        alter table t drop old, alter s type int using s::int => error 22P02
        alter table t drop old, add check (n > 5) => error 23514
        alter table t add k int not null => error 23502
        alter table t drop old, alter s type varchar(2) => error 22001
        update t set s = '20' where id = 2 returning * => 2|0|6|20; UPDATE 1
        alter table t drop old, alter s type int using s::int, add k int not null default 7
        select * from t order by id => 1|5|10|7; 2|6|20|7
        insert into t values (3, 0, 1) => error 23514";
    script(&client, lines).await;

    client.request_id = Some(RequestId::new([1; 16]));
    for _ in 0..2 {
        script(&client, "alter table t rename n to units => ALTER TABLE").await;
    }
    script(&client, "select sum(units) from t => 11").await;
}

#[tokio::test]
async fn a_primary_key_is_added_after_a_load_unless_rows_would_be_lost_or_changed() {
    let client = Client::new(&node().await);
    let lines = "create table t as select 1 / n from generate_series(-2, 0) n => error 22012
        create table t as select n from generate_series(1, 100) n => SELECT 100
        insert into t values (42)
        alter table t add primary key (n) => error 23505
        update t set n = null where n = 42 => UPDATE 2
        alter table t add primary key (n) => error 23502
        delete from t where n is null => DELETE 2
        alter table t add primary key (n) => ALTER TABLE
        insert into t values (7) => error 23505
        select count(*), sum(n) from t => 99|5008
        create table brief with (ttl = '1d') as select n from t where n < 3 => SELECT 2
        alter table brief add primary key (n) => ALTER TABLE
        insert into brief values (1) => error 23505
        create table kept with (versioned) as select n from t where n < 3 => SELECT 2
        alter table kept add primary key (n) => error 0A000";
    script(&client, lines).await;
}

#[tokio::test]
async fn truncate_keeps_the_definition_and_restarts_identities_on_request() {
    let client = Client::new(&node().await);
    let lines = "create table t (id serial primary key, n int)
        insert into t (n) values (5) returning id => 1; INSERT 0 1
        truncate t, missing => error 42P01
        select count(*) from t => 1
        create index on t (n)
        alter table t set (changes = '1h')";
    script(&client, lines).await;
    assert_eq!(client.node.indexes().list(Some("t")).await.unwrap()[0].state, IndexState::Ready);

    let lines = "truncate t => TRUNCATE TABLE
        insert into t (n) values (6) returning id > 1 => t; INSERT 0 1
        truncate t restart identity
        insert into t (n) values (7)
        select * from t => 1|7
        drop index t_n_idx => DROP INDEX
        drop index t_n_idx => error 42704";
    script(&client, lines).await;
    let table = client.node.table("t").await.unwrap();
    assert_eq!(client.node.feeds().retention(&table), Some(Duration::from_secs(3_600)));

    script(&client, "drop table if exists missing, t\nselect * from t => error 42P01").await;
    let notice = client.notices.lock().unwrap().pop().unwrap();
    assert_eq!(notice.message(), "table \"missing\" does not exist, skipping");
}

#[tokio::test]
async fn a_restart_moves_an_identity_past_explicit_values() {
    let lines = "create table t (id serial primary key, g int2 generated always as identity)
        insert into t (id) values (1), (2)
        insert into t default values => error 23505
        alter sequence t_id_seq restart with 3 => ALTER SEQUENCE
        alter table t alter column g restart 70 => ALTER TABLE
        insert into t default values returning * => 3|70; INSERT 0 1
        alter table t alter g restart
        alter table t alter id restart with 9 => error 55000
        alter table t alter x restart => error 42703
        alter table t alter g restart with 0 => error 22023
        alter table t alter g restart with 40000 => error 22023
        alter sequence t restart => error 42809
        alter sequence x restart => error 42P01
        alter sequence if exists x restart
        insert into t default values returning * => 4|1; INSERT 0 1
        alter table t alter g restart with 9, add n int
        alter sequence t_id_seq restart with 8 cycle
        insert into t default values returning id, g => 8|9; INSERT 0 1";
    script(&Client::new(&node().await), lines).await;
}

#[tokio::test]
async fn violations_show_the_duplicate_key_and_explain_an_unused_default() {
    let client = Client::new(&node().await);
    let lines = r#"create table t (a int, "B" text, n int not null default 0, primary key (a, "B"))
        insert into t values (1, 'x/y')"#;
    script(&client, lines).await;
    // The shard finds the first duplicate, and the node finds the second.
    for rows in ["(1, 'x/y')", "(1, 'x/y', 0), (2, 'z', null)"] {
        let error = client.run(&format!("insert into t values {rows}")).await.unwrap_err();
        assert_eq!(error.detail(), Some(r#"Key (a, "B")=(1, x/y) already exists."#));
    }
    let table = client.node.table("t").await.unwrap();
    for row in [r#"{"a":2,"B":"z"}"#, r#"{"a":2,"B":"z","n":null}"#] {
        let put = table.put("2/z".into(), row.into());
        let error = client.node.write(&table, put, None).await.unwrap_err().to_string();
        assert_eq!(error.contains("puts get no defaults"), !row.contains("null"), "{error}");
    }
}

#[tokio::test]
async fn a_table_is_converted_only_if_its_rows_fit() {
    let client = Client::new(&node().await);
    let column = Column { name: "n".to_owned(), column_type: ColumnType::Integer, nullable: true };
    let options = TableOptions { columns: vec![column], ..TableOptions::default() };
    let table = client.node.create_table("t", options).await.unwrap();
    let put =
        |row: &'static str| client.node.write(&table, table.put("k".into(), row.into()), None);
    put(r#"{"n":"high"}"#).await.unwrap();
    client.run("alter table t set (typed = true)").await.unwrap_err();
    script(&client, "alter table t add m int => error 0A000").await;

    put(r#"{"n":1}"#).await.unwrap();
    script(&client, "alter table t set (typed = true)\nalter table t add m int").await;
    put(r#"{"n":"high"}"#).await.unwrap_err();
    script(&client, "select n, m from t => 1|null").await;
}

#[tokio::test]
async fn a_statement_that_loses_a_race_must_be_analyzed_again() {
    let client = Client::new(&node().await);
    for sql in [
        "create table if not exists t (n int)",
        "alter table t add if not exists m int",
        "create index if not exists i on t (n)",
        "drop table if exists t",
    ] {
        let earlier = client.host().await;
        script(&client, sql).await;
        let syntax = DdlSyntax::parse(sql).unwrap();
        let defined = client.statements.define(&syntax, &[], client.request(&earlier, sql)).await;
        assert_eq!(defined, Ok(Defined::Outdated), "{sql}");
    }
}

#[tokio::test]
async fn a_request_id_is_rejected_if_a_retry_would_run_again() {
    let mut client = Client::new(&node().await);
    script(&client, "create table t (n int)").await;
    client.request_id = Some(RequestId::new([1; 16]));
    let lines = "truncate t => error 0A000
        drop table t => error 0A000
        alter table t add primary key (n) => error 0A000
        alter table t reset (changes) => error 0A000";
    script(&client, lines).await;
}
