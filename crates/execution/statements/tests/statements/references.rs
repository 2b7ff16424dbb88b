//! Foreign keys under concurrency, permissions, request ids and large statements.

use std::sync::Arc;

use breccia_node::Credentials;
use breccia_postgres_dialect::statement::{Command, Statement, parse};
use breccia_postgres_dialect::write::Host;
use breccia_postgres_dialect::write::Isolation::{ReadCommitted, RepeatableRead, Serializable};
use breccia_postgres_values::Result;
use breccia_types::{AccessMode, Grant, RequestId, Right};
use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, stream};

use crate::cluster::{Client, cluster, node};
use crate::transactions::play_at;

const CREATE: [&str; 4] = [
    "create table parent (id int primary key, code text unique, n int)",
    "create table child (id int primary key, parent int references parent, \
     code text references parent (code))",
    "create table owned (id int primary key, \
     parent int references parent on delete cascade on update cascade)",
    "create table late (id int primary key, \
     parent int references parent deferrable initially deferred)",
];
const FILL: &str = "insert into parent values (1, 'a'), (2, 'b')";

async fn family(client: Client) -> Client {
    for sql in CREATE.into_iter().chain([FILL]) {
        client.run(sql).await.unwrap();
    }
    client
}

async fn copy(client: &Client, sql: &str, data: &'static str) -> Result<u64> {
    let Some(Statement::Command { command: Command::CopyFrom(copy), .. }) = parse(sql)?.pop()
    else {
        panic!("{sql}");
    };
    let host = client.host().await;
    let target = Arc::new(copy.resolve(&host.scope())?);
    let data = stream::iter([Bytes::from(data)]).boxed();
    client.statements.copy(target, data, client.request(&host, sql)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_of_parents_and_children_wait_for_each_other_at_every_level() {
    let client = family(Client::new(&node().await)).await;
    for schedule in include_str!("references.txt").split("\n\n").skip(1) {
        for isolation in [ReadCommitted, RepeatableRead, Serializable] {
            play_at(&client, schedule, isolation).await;
            for sql in ["delete from child", "delete from late", "delete from parent", FILL] {
                client.run(sql).await.unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_inserts_and_deletions_through_all_nodes_leave_no_orphan() {
    let cluster = cluster().await;
    let clients = Vec::from_iter(cluster.nodes.iter().map(Client::new));
    family(clients[0].clone()).await;
    for id in 10..40 {
        clients[0].run(&format!("insert into parent values ({id})")).await.unwrap();
        let statements = [
            format!("insert into child values ({id}, {id})"),
            format!("delete from parent where id = {id}"),
            format!("insert into owned values ({id}, {id})"),
        ];
        let running =
            statements.iter().enumerate().map(|(at, sql)| clients[(at + id) % 3].answer(sql));
        let answers = join_all(running).await;
        let winners = [["INSERT 0 1", "error 23503"], ["error 23503", "DELETE 1"]];
        assert!(winners.iter().any(|winner| *winner == answers[..2]), "{answers:?}");
    }
    let orphans = "select count(*) from owned where parent not in (select id from parent)";
    assert_eq!(clients[1].answer(orphans).await, "0");
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_and_actions_need_no_permission_on_the_other_table() {
    let node = node().await;
    let owner = family(Client::new(&node)).await;
    let access = node.access();
    access.create_user("root").await.unwrap();
    access.set_grant("root", Grant::everywhere(Right::Admin), true).await.unwrap();
    access.create_token("root", None).await.unwrap();
    access.set_access_mode(AccessMode::Required).await.unwrap();
    let mut users = Vec::new();
    for table in ["owned", "parent"] {
        access.create_user(table).await.unwrap();
        for right in [Right::Read, Right::Write] {
            let grant = Grant { right, on: Some(table.into()), prefix: None };
            access.set_grant(table, grant, true).await.unwrap();
        }
        let secret = access.create_token(table, None).await.unwrap().secret;
        let identity = access.sign_in(Credentials { user: None, secret, from: None }).await;
        users.push(Client::new(&node.asked_by(identity.unwrap())));
    }
    owner.run("insert into child values (1, 2)").await.unwrap();
    for (user, sql, expected) in [
        (0, "insert into owned values (1, 1)", "INSERT 0 1"),
        (0, "insert into owned select 2, 1", "INSERT 0 1"),
        (0, "insert into owned values (3, 3)", "error 23503"),
        (1, "update parent set id = 5 where id = 1", "UPDATE 1"),
        (0, "select parent from owned", "5; 5"),
        (1, "delete from parent where id = 2", "error 23503"),
        (1, "delete from parent where id = 5", "DELETE 1"),
        (0, "select count(*) from owned", "0"),
    ] {
        assert_eq!(users[user].answer(sql).await, expected, "{sql}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_and_the_non_atomic_mode_are_checked_too() {
    let mut client = family(Client::new(&node().await)).await;
    for is_non_atomic in [false, true] {
        client.options.is_non_atomic = is_non_atomic;
        for table in ["owned", "late"] {
            let error = copy(&client, &format!("copy {table} from stdin"), "1\t1\n2\t3\n").await;
            assert_eq!(error.unwrap_err().state().as_str(), "23503");
        }
        assert_eq!(copy(&client, "copy owned from stdin", "1\t1\n2\t\\N\n").await, Ok(2));
        assert_eq!(client.answer("insert into child select 1, 3").await, "error 23503");
        assert_eq!(client.answer("update owned set parent = 3").await, "error 23503");
        assert_eq!(client.answer("delete from parent").await, "DELETE 2");
        assert_eq!(client.answer("delete from owned returning id").await, "2; DELETE 1");
        client.run(FILL).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_under_a_request_id_changes_nothing_again() {
    let mut client = family(Client::new(&node().await)).await;
    for (id, sql, expected) in [
        (1, "insert into owned values (1, 1)", "INSERT 0 1"),
        (2, "insert into child values (1, null, 'b')", "INSERT 0 1"),
        (3, "delete from parent where id = 1", "DELETE 1"),
        (
            4,
            "with new as (insert into parent values (3) returning id) \
             insert into owned select id, id from new",
            "INSERT 0 1",
        ),
    ] {
        client.request_id = Some(RequestId::new([id; 16]));
        for _ in 0..2 {
            assert_eq!(client.answer(sql).await, expected, "{sql}");
        }
    }
    assert_eq!(client.answer("select * from owned").await, "3|3");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_spills_checks_and_cascades_all_its_rows() {
    let client = family(Client::new(&node().await)).await;
    client.run("insert into parent select g from generate_series(3, 18000) g").await.unwrap();
    let open = client.begin(ReadCommitted);
    let fill = "insert into owned select g, 1 + g / 2 from generate_series(1, 35999) g";
    assert_eq!(open.answer(fill).await, "INSERT 0 35999");
    let mark = open.transaction.as_ref().unwrap().savepoint();
    assert_eq!(open.answer("insert into owned values (0, 0)").await, "error 23503");
    open.roll_back_to(mark).await;
    assert_eq!(open.answer("delete from parent where id = 2").await, "DELETE 1");
    open.run("commit").await.unwrap();
    assert_eq!(client.answer("delete from parent where id > 3").await, "DELETE 17997");
    assert_eq!(client.answer("select id from owned order by id").await, "1; 4; 5");
}
