//! `on conflict` on unique constraints.

use breccia_node::Credentials;
use breccia_postgres_dialect::write::Isolation;
use breccia_types::{AccessMode, Grant, RequestId, Right};
use futures::future::join_all;

use crate::cluster::{Client, node};

const CREATE: &str = "create table t (id serial primary key, s text unique, n int default 1)";
const UPSERT: &str =
    "insert into t (s) values ('a') on conflict (s) do update set n = t.n + 1 returning n";

/// The file has the answers of PostgreSQL 18.
#[tokio::test]
async fn conflicts_on_unique_columns_have_the_answers_of_postgresql() {
    let client = Client::new(&node().await);
    for case in include_str!("conflicts.txt").trim_end().split("\n\n") {
        let (sql, expected) = case.split_once("\n=> ").unwrap();
        assert_eq!(client.answer(sql).await, expected, "{sql}");
    }
}

#[tokio::test]
async fn concurrent_upserts_of_one_value_all_succeed_and_their_retries_change_nothing() {
    let client = Client::new(&node().await);
    client.run(CREATE).await.unwrap();
    let mut clients = vec![client.clone(); 6];
    for (id, client) in (1_u8..).zip(&mut clients) {
        client.request_id = Some(RequestId::new([id; 16]));
    }
    let mut answers = join_all(clients.iter().map(|it| it.answer(UPSERT))).await;
    assert_eq!(join_all(clients.iter().map(|it| it.answer(UPSERT))).await, answers);
    answers.sort();
    assert_eq!(answers, Vec::from_iter((1..=6).map(|n| format!("{n}; INSERT 0 1"))));
    assert_eq!(client.answer("select s, n from t").await, "a|6");
}

#[tokio::test]
async fn a_duplicate_value_is_shown_only_to_a_user_who_may_read_the_table() {
    let node = node().await;
    let owner = Client::new(&node);
    let create = r#"create table t (id int primary key, a int, "B" text, unique ("B", a))"#;
    owner.run(create).await.unwrap();
    owner.run("insert into t values (1, 1, 'x'), (2, 2, 'x')").await.unwrap();
    let insert = "insert into t values (3, 1, 'x'), (4, 4, 'y')";
    let expected = Some(r#"Key ("B", a)=(x, 1) already exists."#);
    for sql in [
        insert,
        "update t set a = a - 1 where id = 2",
        "update t set id = 5, a = 1 where a = 2",
        "insert into t values (2, 9, 'z') on conflict (id) do update set a = 1",
    ] {
        for client in [owner.clone(), owner.begin(Isolation::ReadCommitted)] {
            assert_eq!(client.run(sql).await.unwrap_err().detail(), expected, "{sql}");
        }
    }

    node.access().create_user("root").await.unwrap();
    node.access().set_grant("root", Grant::everywhere(Right::Admin), true).await.unwrap();
    node.access().create_token("root", None).await.unwrap();
    node.access().set_access_mode(AccessMode::Required).await.unwrap();
    node.access().create_user("ada").await.unwrap();
    for right in [Right::Write, Right::Read] {
        node.access().set_grant("ada", Grant::everywhere(right), true).await.unwrap();
        let secret = node.access().create_token("ada", None).await.unwrap().secret;
        let identity = node.access().sign_in(Credentials { user: None, secret, from: None }).await;
        let user = Client::new(&node.asked_by(identity.unwrap()));
        for client in [user.begin(Isolation::ReadCommitted), user] {
            let error = client.run(insert).await.unwrap_err();
            assert_eq!(error.state().as_str(), "23505");
            assert_eq!(error.detail() == expected, right == Right::Read, "{error:?}");
        }
    }
}

#[tokio::test]
async fn a_load_with_a_repeated_value_inserts_nothing() {
    let mut client = Client::new(&node().await);
    client.run(CREATE).await.unwrap();
    client.options.is_non_atomic = true;
    let load = "insert into t (s) select i % 50 from generate_series(0, 50) i";
    assert_eq!(client.answer(load).await, "error 23505");
    assert_eq!(client.answer(&load.replace("(0,", "(1,")).await, "INSERT 0 50");
}

#[tokio::test]
async fn an_update_of_a_unique_column_stays_atomic_in_the_non_atomic_mode() {
    let mut client = Client::new(&node().await);
    client.run(CREATE).await.unwrap();
    client.run("insert into t (s) values ('a'), ('b')").await.unwrap();
    client.options.is_non_atomic = true;
    assert_eq!(client.answer("update t set s = 'c'").await, "error 23505");
    assert_eq!(client.answer("update t set s = s || 'x'").await, "UPDATE 2");
    assert_eq!(client.answer("select s from t order by s").await, "ax; bx");
}

#[tokio::test]
async fn an_upsert_in_a_block_reports_another_constraint_only_if_its_arbiter_is_free() {
    let client = Client::new(&node().await);
    client.run("create table t (a int unique, b int unique)").await.unwrap();
    for n in 0..10 {
        let sql = format!("insert into t values ({n}, {n}) on conflict (b) do nothing");
        let racing = async {
            while client.begin(Isolation::ReadCommitted).run(&sql).await.unwrap() != "INSERT 0 0" {}
        };
        tokio::join!(async { client.run(&sql).await.unwrap() }, racing);
    }
    let sql = "insert into t values (0, 10) on conflict (b) do nothing";
    assert_eq!(client.begin(Isolation::ReadCommitted).answer(sql).await, "error 23505");
}

#[tokio::test]
async fn a_row_is_found_by_its_unique_column_through_an_index() {
    let client = Client::new(&node().await);
    client.run(CREATE).await.unwrap();
    let plan = client.explain("delete from t where s = 'a'").await;
    assert!(plan.contains("Index Scan using t_s_key"), "{plan}");
}
