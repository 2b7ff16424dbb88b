//! `insert`, `update` and `delete` give PostgreSQL's results in each of their forms.

use std::time::Duration;

use breccia_node::Credentials;
use breccia_postgres_dialect::write::{Outcome, WriteOptions};
use breccia_postgres_values::{Type, Value};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::{
    AccessMode, Column, ColumnType, Grant, RequestId, Right, TableKind, TableOptions,
};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Client, cluster, node};

/// The answers of PostgreSQL 18 to these statements, in this order.
const ANSWERS: &str = include_str!("writes.txt");

const SHORT: WriteOptions = WriteOptions {
    is_non_atomic: false,
    skips_short_paths: false,
    is_analytical: false,
    lock_timeout: None,
};
const GENERAL: WriteOptions = WriteOptions { skips_short_paths: true, ..SHORT };
const NON_ATOMIC: WriteOptions = WriteOptions { is_non_atomic: true, ..SHORT };

const CREATE: &str = "create table t (id int primary key, n int, s text)";
const FILL: &str = "insert into t select i, 0, 'a' from generate_series(1, 8) i";

/// A client of a new node, with eight rows in `t`.
async fn filled(options: WriteOptions) -> Client {
    let mut client = Client::new(&node().await);
    client.options = options;
    expect(&client, &[[CREATE, "CREATE TABLE"], [FILL, "INSERT 0 8"]]).await;
    client
}

async fn expect(client: &Client, cases: &[[&str; 2]]) {
    for [sql, expected] in cases {
        assert_eq!(client.answer(sql).await, *expected, "{sql} with {:?}", client.options);
    }
}

#[tokio::test]
async fn writes_have_the_answers_of_postgresql_with_and_without_short_paths() {
    let mut wrong = Vec::new();
    for options in [SHORT, GENERAL] {
        let mut client = Client::new(&node().await);
        client.options = options;
        for case in ANSWERS.trim_end().split("\n\n") {
            let (sql, expected) = case.split_once("\n=> ").unwrap();
            let result = client.run(sql).await;
            if result.clone().unwrap_or_else(|it| format!("error {}", it.state())) != expected {
                wrong.push(format!("{case}\nfound {result:?} with {options:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[tokio::test]
async fn seeded_updates_give_the_same_rows_in_all_forms() {
    let values = [
        "n = n + id",
        "n = coalesce(nullif(n, #), #), s = s || #",
        "n = case n % 3 when 0 then null when 1 then # else greatest(id, #) end",
        "s = upper(s), n = length(s)",
    ];
    let filters = [
        "id = #",
        "id > # and id <= 6",
        "# >= id and n is distinct from #",
        "(n between 1 and #) is not true",
        "n not in (#, 0) or s like '%#'",
        "_key like '%#'",
    ];
    let clients = join_all([SHORT, GENERAL, NON_ATOMIC].map(filled)).await;
    let mut random = StdRng::seed_from_u64(7);
    for _ in 0..16 {
        let value = values[random.random_range(0..values.len())];
        let filter = filters[random.random_range(0..filters.len())];
        let number = random.random_range(0..10_u8).to_string();
        let sql = format!("update t set {value} where {filter}").replace('#', &number);
        let mut results = Vec::new();
        for client in &clients {
            let tag = client.run(&sql).await.unwrap();
            results.push([tag, client.run("select * from t order by id").await.unwrap()]);
        }
        assert!(results.iter().all(|result| *result == results[0]), "{sql}: {results:#?}");
    }
}

#[tokio::test]
async fn prepared_writes_by_key_are_light_and_others_use_indexes() {
    let client = filled(SHORT).await;
    client.run("create index on t (s)").await.unwrap();
    let host = client.host().await;
    for sql in [
        "update t set n = n + $2 where id = $1 returning n",
        "insert into t values ($1, $2) on conflict (id) do update set n = t.n + excluded.n",
        "delete from t where id = $1 and n < $2",
    ] {
        let write = host.analyze(sql).unwrap();
        assert!(write.last_write().is_some_and(|it| it.is_by_key() && it.is_light), "{sql}");
        assert_eq!(write.parameters, [Type::INT4; 2]);
    }
    assert!(
        !host
            .analyze("update t set s = repeat('x', $1) where id = 1")
            .unwrap()
            .last_write()
            .unwrap()
            .is_light
    );
    for [sql, expected] in [
        ["update t set n = n + 1 where id = 1", "one command"],
        ["update t set s = upper(s) where id = 1", "guarded rows"],
        ["update t set n = n + d from (select 1 d) v where id = d", "the shards evaluate"],
        ["delete from t where s = 'b'", "Index Scan using t_s_idx"],
    ] {
        let plan = client.explain(sql).await;
        assert!(plan.contains(expected), "{plan}");
    }
    expect(&client, &[["select sum(n), min(s) from t", "0|a"]]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_through_three_nodes_lose_no_update() {
    let cluster = cluster().await;
    let clients = Vec::from_iter(cluster.nodes.iter().map(Client::new));
    expect(&clients[0], &[[CREATE, "CREATE TABLE"], [FILL, "INSERT 0 8"]]).await;
    let increments = [
        "update t set n = n + 1 where id = 1",
        "update t set n = n + 1 where id < 5",
        "update t set n = n + 1, s = lower(s) where id in (1, 2)",
        "insert into t values (1) on conflict (id) do update set n = t.n + 1, s = lower(t.s)",
    ];
    let claim = "update t set s = 'claimed' where id > 6 and s = 'a'";
    let statements = increments.repeat(2).into_iter().chain([claim]);
    let runs = statements.flat_map(|sql| clients.iter().map(move |client| client.run(sql)));
    let tags = Vec::from_iter(join_all(runs).await.into_iter().map(Result::unwrap));
    let mut claims = tags[24..].to_vec();
    claims.sort();
    assert_eq!(claims, ["UPDATE 0", "UPDATE 0", "UPDATE 2"]);
    expect(&clients[1], &[["select n from t where id < 6 order by id", "24; 12; 6; 6; 0"]]).await;
    drop(clients);
    cluster.shut_down().await;
}

#[tokio::test]
async fn a_retry_returns_the_first_result_although_it_finds_other_rows() {
    for options in [SHORT, GENERAL, NON_ATOMIC] {
        let mut client = filled(options).await;
        for (id, case) in (1_u8..).zip([
            ["insert into t values (9, 1) returning id + 1", "10; INSERT 0 1"],
            ["update t set n = n + 1 where id = 9 returning n * 2", "4; UPDATE 1"],
            ["delete from t where n = 0", "DELETE 8"],
        ]) {
            client.request_id = Some(RequestId::new([id; 16]));
            expect(&client, &[case, case]).await;
        }
        client.request_id = Some(RequestId::new([9; 16]));
        let sql = "update t set n = n + 1 returning old.n";
        expect(&client, &[[sql, "2; UPDATE 1"], [sql, "error 40003"], ["select n from t", "3"]])
            .await;
    }
}

/// Each recent one has left a marker.
async fn commits_across_shards(client: &Client) -> u64 {
    let transactions = client.node.transactions();
    wait_until("all commits are settled", async || transactions.metrics().decisions == 0).await;
    transactions.markers(1_000)
}

#[tokio::test]
async fn a_write_of_a_fixed_key_needs_no_second_phase_for_its_request_id() {
    let mut client = filled(SHORT).await;
    let before = commits_across_shards(&client).await;
    let increments = [
        ["update t set n = n + 1 where id = 1", "UPDATE 1"],
        ["insert into t values (1) on conflict (id) do update set n = t.n + 1", "INSERT 0 1"],
    ];
    for (id, case) in (1_u8..).zip(increments.repeat(8)) {
        client.request_id = Some(RequestId::new([id; 16]));
        expect(&client, &[case, case]).await;
    }
    assert!(commits_across_shards(&client).await <= before);
    expect(&client, &[["select sum(n) from t", "16"]]).await;
    let host = client.host().await;
    for sql in [
        "insert into t values (1), (2)",
        "insert into t (n) values (1)",
        "delete from t where id = pg_backend_pid()",
        "delete from t where _key = $1::date::text",
    ] {
        assert!(host.analyze(sql).unwrap().last_write().unwrap().fixed_key.is_none(), "{sql}");
    }
}

#[tokio::test]
async fn a_retry_finds_its_result_after_the_table_has_got_a_primary_key() {
    let owner = Client::new(&node().await);
    let mut client = owner.clone();
    for change in ["create table t as select 1 id, 0 n", "alter table t add primary key (id)"] {
        owner.run(change).await.unwrap();
        for id in 1..=8 {
            client.request_id = Some(RequestId::new([id; 16]));
            let answer = client.answer("update t set n = n + 1 where id = 1 returning n").await;
            assert_eq!(answer, format!("{id}; UPDATE 1"));
        }
    }
}

#[tokio::test]
async fn a_retried_load_returns_its_first_count_although_its_query_would_fail() {
    let mut client = filled(NON_ATOMIC).await;
    let other = client.clone();
    other.run("create table u (n int)").await.unwrap();
    client.request_id = Some(RequestId::new([1; 16]));
    for _ in 0..2 {
        expect(&client, &[["insert into u select 1 / (n + 1) from t", "INSERT 0 8"]]).await;
        other.run("update t set n = -1 where id = 1").await.unwrap();
    }
}

#[tokio::test]
async fn an_outdated_or_canceled_write_changes_nothing() {
    let client = filled(SHORT).await;
    let sql = "insert into t values (9)";
    for change in ["truncate t", "alter table t add column x int"] {
        let host = client.host().await;
        let write = host.analyze(sql).unwrap();
        client.run(change).await.unwrap();
        let outcome = client.statements.write(&write, client.request(&host, sql)).await;
        assert!(matches!(outcome, Ok(Outcome::Outdated)), "{change}: {outcome:?}");
    }
    client.cancel.cancel();
    expect(&client, &[[sql, "error 57014"], ["select count(*) from t", "0"]]).await;
}

#[tokio::test]
async fn a_thousand_wide_rows_fit_a_statement() {
    let mut client = filled(SHORT).await;
    let columns = String::from_iter((0..20).map(|column| format!("c{column} int, ")));
    client.run(&format!("create table w ({columns} id serial primary key)")).await.unwrap();
    let row =
        |row: usize| Vec::from_iter((1..=20).map(|at| format!("${}", 20 * row + at))).join(", ");
    let rows = Vec::from_iter((0..1_000).map(row)).join("), (");
    client.parameters = (0..20_000).map(Value::Int).collect();
    let returned = String::from_iter((0..1_000).map(|row| format!("{}|{}; ", row + 1, 20 * row)));
    let inserted = client.run(&format!("insert into w values ({rows}) returning id, c0")).await;
    assert_eq!(inserted.unwrap(), returned + "INSERT 0 1000");
}

#[tokio::test]
async fn an_update_keeps_the_expiry_even_under_another_key() {
    let client = filled(SHORT).await;
    let table = client.node.table("t").await.unwrap();
    let key = |id: u8| format!("{id:019}");
    let expiry = Expiry::After(Duration::from_secs(3_600));
    let value = r#"{"id":1}"#.into();
    let put =
        KvWrite::Put { table: table.to_ref(), key: key(1).into(), value, expiry, version: None };
    client.node.write(&table, put, None).await.unwrap();
    let before = client.node.get(&table, key(1).as_bytes()).await.unwrap().unwrap();
    for change in ["n = 1", "s = upper(s)", "id = id + 1"] {
        assert_eq!(client.answer(&format!("update t set {change}")).await, "UPDATE 8");
    }
    let after = client.node.get(&table, key(2).as_bytes()).await.unwrap().unwrap();
    assert_eq!(after.expires_at.unwrap(), before.expires_at.unwrap());
}

#[tokio::test]
async fn untyped_and_monoid_tables_accept_only_deletions() {
    for options in [SHORT, NON_ATOMIC] {
        let client = filled(options).await;
        let node = &client.node;
        let column = Column { name: "n".into(), column_type: ColumnType::Integer, nullable: true };
        let declared = TableOptions { columns: vec![column], ..TableOptions::default() };
        let plain = node.create_table("plain", declared).await.unwrap();
        let kind = TableKind::Monoid("count".parse().unwrap());
        let counting = TableOptions { kind, ..TableOptions::default() };
        let counts = node.create_table("counts", counting).await.unwrap();
        let TableKind::Monoid(monoid) = counts.options.kind else { panic!("not a monoid") };
        for n in ["1", "2", "3"] {
            let put = plain.put(n.into(), format!(r#"{{"n":{n}}}"#).into());
            node.write(&plain, put, None).await.unwrap();
            let operand = monoid.parse_operand(n.as_bytes()).unwrap();
            node.write(&counts, counts.merge(n.into(), operand.into()), None).await.unwrap();
        }
        node.write(&plain, plain.put("bad".into(), vec![0xff].into()), None).await.unwrap();
        let cases = [
            ["delete from plain where n > 5", "error 22000"],
            ["delete from plain where _key like 'b%'", "DELETE 1"],
            ["delete from plain where _key = repeat('x', 100000)", "DELETE 0"],
            ["delete from plain where n > 1", "DELETE 2"],
            ["delete from plain returning *", "1|1; DELETE 1"],
            ["delete from counts where _number = 2", "DELETE 1"],
            ["delete from counts where _key = '1'", "DELETE 1"],
            ["select _key from counts", "3"],
            ["insert into counts values ('a')", "error 0A000"],
        ];
        expect(&client, &cases).await;
        let error = client.run("update plain set n = 1").await.unwrap_err();
        assert!(error.hint().unwrap().contains("alter table plain set (typed = true)"));
    }
}

#[tokio::test]
async fn a_user_writes_only_the_permitted_keys() {
    let owner = filled(SHORT).await;
    let node = &owner.node;
    let prefix = Grant { right: Right::Write, on: Some("t".into()), prefix: Some("-".into()) };
    let mut secrets = Vec::new();
    for (name, grant) in [
        ("admin", Grant::everywhere(Right::Admin)),
        ("reader", Grant::everywhere(Right::Read)),
        ("negative", prefix),
    ] {
        node.access().create_user(name).await.unwrap();
        node.access().set_grant(name, grant, true).await.unwrap();
        secrets.push(node.access().create_token(name, None).await.unwrap().secret);
    }
    node.access().set_access_mode(AccessMode::Mixed).await.unwrap();
    let mut users = Vec::new();
    for secret in secrets {
        let identity = node.access().sign_in(Credentials { user: None, secret, from: None }).await;
        users.push(Client::new(&node.asked_by(identity.unwrap())));
    }
    expect(&users[1], &[["delete from t where n = 7", "error 42501"]]).await;
    let cases = [
        ["insert into t values (-1), (9)", "error 42501"],
        ["insert into t values (-1)", "INSERT 0 1"],
        ["update t set n = upper(s)::int where id = 1", "error 42501"],
        ["delete from t where id = 1 returning *", "error 42501"],
        ["delete from t where id = -1", "DELETE 1"],
    ];
    expect(&users[2], &cases).await;
}
