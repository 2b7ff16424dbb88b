//! The sequence functions.

use serde_json::json;

use super::Served;

#[tokio::test(flavor = "multi_thread")]
async fn the_last_values_belong_to_the_connection_and_survive_a_rollback() {
    let served = Served::start().await;
    let mut first = served.connect().await;
    first
        .check(&[
            ("create table t (id serial primary key, n int); create sequence s", ""),
            ("select lastval()", "55000"),
            ("select currval('s')", "55000"),
            ("select nextval('t')", "42809"),
            ("begin; select nextval('s'), nextval('s'); rollback", "1|2"),
            ("insert into t (n) values (1), (2), (3)", ""),
            ("select currval('s'), currval('t_id_seq'), lastval()", "2|3|3"),
        ])
        .await;
    served
        .connect()
        .await
        .check(&[("select currval('s')", "55000"), ("select nextval('s')", "3")])
        .await;
    first
        .check(&[
            ("select currval('s'), pg_sequence_last_value('s')", "2|3"),
            ("discard sequences; select lastval()", "55000"),
        ])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn setval_takes_any_expression_and_keeps_to_the_bounds() {
    let served = Served::start().await;
    let steps = [
        ("create table t (id serial primary key, n int); create sequence s maxvalue 9", ""),
        ("select setval('t_id_seq', coalesce(max(id), 1), max(id) is not null) from t", "1"),
        ("select * from pg_get_sequence_data('t_id_seq')", "1|f"),
        ("insert into t select i, 2 * i from generate_series(1, 20) i", ""),
        ("select setval(pg_get_serial_sequence('t', 'id'), max(id)) from t", "20"),
        ("select setval('t_id_seq', (select max(n) + 1 from t), false)", "41"),
        ("insert into t (n) values (0) returning id", "41"),
        ("set breccia.executor = analytical; select setval('t_id_seq', sum(n)) from t", "420"),
        ("select setval('s', 10)", "22003"),
        ("select setval('s', 9), currval('s'), setval('s', null)", "9|9|null"),
        ("select nextval('s')", "2200H"),
    ];
    served.connect().await.check(&steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_rows_draw_in_their_order_and_leave_no_gap() {
    let served = Served::start().await;
    let steps = [
        ("create table t (id int primary key, n bigint); create sequence s", ""),
        ("insert into t select nextval('s'), i from generate_series(1, 3000) i", ""),
        ("select count(*), nextval('s') from t where id = n", "3000|3001"),
        ("select n, nextval('s') from t order by n desc limit 2", "3000|3002,2999|3003"),
        ("select case when n = 2 then nextval('s') end from t where n < 3 order by n", "null,3004"),
        ("update t set n = nextval('s') where id > 1000", ""),
        ("select count(distinct n), max(n), nextval('s') from t", "3000|5004|5005"),
        ("create table u (id bigint default nextval('s'), n int)", ""),
        ("insert into u (n) values (1), (2) returning id", "5006,5007"),
        ("insert into u (n) select id from t; select count(distinct id) from u", "3002"),
    ];
    served.connect().await.check(&steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_draws_from_the_tables_that_it_has_created_or_emptied() {
    let served = Served::start().await;
    let steps = [
        ("begin; create table t (id serial primary key); create sequence s start 7", ""),
        ("select setval('t_id_seq', 5), nextval('s')", "5|7"),
        ("insert into t default values returning id; commit", "6"),
        ("begin; truncate t restart identity; select nextval('t_id_seq'); rollback", "1"),
        ("select nextval('t_id_seq') > 6, nextval('s') > 7", "t|t"),
    ];
    served.connect().await.check(&steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_writers_in_writable_transactions_change_a_sequence() {
    let served = Served::start().await;
    let steps = [
        ("create sequence s; create user ann password 'ann-secret'; grant select on s to ann", ""),
        ("begin read only; select nextval('s')", "25006"),
        ("rollback; begin read only; select setval('s', 5)", "25006"),
    ];
    served.connect().await.check(&steps).await;
    let steps = [
        ("select nextval('s')", "42501"),
        ("select setval('s', 5)", "42501"),
        ("select * from pg_get_sequence_data('s')", "1|f"),
    ];
    served.connect_as("ann", "ann-secret", "breccia").await.check(&steps).await;
    let query = served.http.post("/v1/sql", &json!({ "sql": "select nextval('s')" })).await;
    assert!(query.text().contains("read-only"), "{}", query.text());
    assert_eq!(served.connect().await.run("select nextval('s')").await, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sequence_continues_without_a_gap_under_other_options_or_another_owner() {
    let served = Served::start().await;
    let steps = [
        ("create sequence s; select nextval('s')", "1"),
        ("alter sequence s maxvalue 100", ""),
        ("select nextval('s')", "2"),
        ("alter sequence s increment 2", ""),
        ("select nextval('s')", "4"),
        ("create table t (id serial); insert into t default values", ""),
        ("alter sequence t_id_seq owned by none", ""),
        ("insert into t default values returning id", "2"),
        ("drop table t; select nextval('t_id_seq')", "3"),
    ];
    served.connect().await.check(&steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_value_is_repeated_while_a_sequence_changes_hands() {
    let served = Served::start().await;
    let (mut first, mut second) = (served.connect().await, served.connect().await);
    first.check(&[("create table t (id serial); select nextval('t_id_seq')", "1")]).await;
    first.check(&[("begin; alter sequence t_id_seq owned by none", "")]).await;
    let steps = [
        ("set statement_timeout = '300ms'", ""),
        ("select nextval('t_id_seq')", "57014"),
        ("reset statement_timeout", ""),
    ];
    second.check(&steps).await;
    first.check(&[("commit", "")]).await;
    second.check(&[("select nextval('t_id_seq')", "2")]).await;
}
