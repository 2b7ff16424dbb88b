//! Queries and key-value requests on typed tables.

use std::sync::Arc;

use breccia_node::{Credentials, Node};
use breccia_postgres_dialect::explain::Options;
use breccia_schema::{Alteration, Column, ColumnId, Modifier, Schema, Type};
use breccia_shard::rules::TableRules;
use breccia_shard::schema_rules::SchemaRule;
use breccia_types::kv::{KvWrite, Scan};
use breccia_types::reduce::KeyRange;
use breccia_types::transaction::Step;
use breccia_types::{AccessMode, Grant, Right, Table};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Client, node};

/// The answers of PostgreSQL 18 to these statements, in this order.
const ANSWERS: &str = include_str!("reads.txt");

const CREATE: &str = "create table t (a int, b int, n int, primary key (a, b))";
const FILL: &str = "insert into t select i / 100, i % 100, i from generate_series(0, 599) i";

async fn client_after(statements: &[&str]) -> Client {
    let client = Client::new(&node().await);
    for sql in statements {
        client.run(sql).await.unwrap();
    }
    client
}

#[tokio::test]
async fn columns_of_every_type_have_the_values_and_the_order_of_postgresql() {
    let client = client_after(&[]).await;
    for case in ANSWERS.trim_end().split("\n\n") {
        let (sql, expected) = case.split_once("\n=> ").unwrap();
        assert_eq!(client.run(sql).await.as_deref(), Ok(expected), "{sql}");
    }
}

#[tokio::test]
async fn lookups_by_keys_and_indexes_of_every_type_run_in_the_row_executor() {
    let client = client_after(&[
        "create table t (s varchar(9), c char(3), u uuid, d date, z timestamptz, i int2, n int,
         primary key (s, c, u, d, z, i))",
        "insert into t values ('a/b', 'c', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '2026-02-01',
         '2026-02-01 10:00+01', -1, 7)",
        "create index on t (n)",
    ])
    .await;
    let prefix = "s = 'a/b' and c = 'c ' and u = 'A0EEBC999C0B4EF8BB6D6BB9BD380A11'
                  and d = '2026-02-01' and z = '2026-02-01 09:00Z'";
    for (condition, route) in [
        (format!("{prefix} and i = -1"), "Index Scan using t_pkey on t  (rows=1 shards=1)"),
        (format!("{prefix} and i in (-1, 2)"), "(i = ANY (ARRAY[-1, 2]))"),
        (format!("{prefix} order by i desc limit 1"), "sort by i DESC, limit"),
        ("n = 7".to_owned(), "Index Scan using t_n_idx"),
    ] {
        let sql = format!("select n from t where {condition}");
        let plan = client.explain(&sql).await;
        assert!(plan.contains(route) && plan.ends_with("Executor: rows"), "{sql}: {plan}");
        assert_eq!(client.answer(&sql).await, "7");
    }
}

#[tokio::test]
async fn conditions_and_sorts_on_the_primary_key_read_few_rows() {
    let mut client = client_after(&[CREATE, FILL]).await;
    for (clauses, rows_max) in [
        ("where a = 1 and b = 2", 1),
        ("where a in (1, 2) and b in (3, 4, 5)", 6),
        ("where a = 1 and b > 89", 10),
        ("order by a, b limit 1", 16),
        ("where a = 2 order by b desc limit 1", 16),
    ] {
        let sql = format!("select * from t {clauses}");
        for (is_analytical, executor) in [(false, "Executor: rows"), (true, "Executor: analytical")]
        {
            client.options.is_analytical = is_analytical;
            let plan =
                client.explain_with(&sql, Options { analyzes: true, ..Options::default() }).await;
            let count = |rest: &str| rest.split([' ', ')']).next().unwrap().parse::<u64>().unwrap();
            let read: u64 = plan.split(" read=").skip(1).map(count).sum();
            assert!((1..=rows_max).contains(&read) && plan.contains(executor), "{sql}\n{plan}");
        }
    }
}

fn condition(dice: &mut StdRng, depth: u32) -> String {
    let operator = ["=", "=", "=", "<", "<=", ">", ">=", "<>"][dice.random_range(0..8)];
    let text = ["", "a", "a/", "a-", "a%2F", "b"][dice.random_range(0..6)];
    let number = dice.random_range(-3..3);
    match dice.random_range(if depth == 0 { 0..4 } else { 3..8 }) {
        0 => format!("s {operator} '{text}'"),
        1 => format!("i {operator} {number}"),
        2 => format!("e {operator} '{text}'"),
        3 => format!("s = '{text}' and i in ({number}, 1)"),
        4 => format!("({} or {})", condition(dice, depth - 1), condition(dice, depth - 1)),
        _ => format!("{} and {}", condition(dice, depth - 1), condition(dice, depth - 1)),
    }
}

#[tokio::test]
async fn a_primary_key_changes_no_result() {
    let client = client_after(&[
        "create table keyed (s text, i int, e text, primary key (s, i, e))",
        "insert into keyed select s, i, e from unnest(array['', 'a', 'a/', 'a-', 'a%2F']) s,
         generate_series(-2, 2) i, unnest(array['', 'a', 'a/', 'a-']) e",
        "create table heap as select * from keyed",
    ])
    .await;
    let mut dice = StdRng::seed_from_u64(1);
    for round in 0..40 {
        let order =
            ["s, i, e", "i desc, e desc, s", "i, e desc, s", "e, i, s"][dice.random_range(0..4)];
        let limit = [1, 2, 100][dice.random_range(0..3)];
        let clauses =
            format!("where {} order by {order} limit {limit}", condition(&mut dice, round % 3));
        let expected = client.run(&format!("select * from heap {clauses}")).await.unwrap();
        for source in ["keyed", "(select * from keyed) q"] {
            let sql = format!("select * from {source} {clauses}");
            assert_eq!(client.answer(&sql).await, expected, "{sql}");
        }
    }
}

/// Gives the shards a schema of which the node does not learn, and starts no pass.
async fn install(node: &Node, table: &Table, schema: Schema) {
    // A shard ignores older rules than its own, whose revision is a timestamp.
    let revision = (1 << 60) + schema.revision;
    let rule = SchemaRule {
        renames: 0,
        name: table.name.clone(),
        partition: table.options.partition,
        is_versioned: false,
        schema: Arc::new(schema),
    };
    let rules = TableRules {
        revision,
        typed: [(table.id, revision)].into(),
        schemas: [(table.id, rule)].into(),
        ..TableRules::default()
    };
    for shard in node.reductions().shards_of(table, &KeyRange::default()) {
        node.transactions().send_raw(shard, rules.command()).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_shard_reads_under_its_own_schema_or_rejects_the_query() {
    let client = client_after(&[CREATE, "insert into t values (1, 1, 1)"]).await;
    let node = &client.node;
    let table = node.table("t").await.unwrap();
    node.write(&table, table.put("1/2".into(), r#"{"a":1,"b":2}"#.into()), None).await.unwrap();
    assert_eq!(client.answer("select n from t where a = 1 and b = 2").await, "null");
    // This query also caches the column.
    assert_eq!(client.answer("select sum(n) from t").await, "1");

    let add = |name: &str| {
        let column = Column::new(ColumnId(0), name, Type::INT4, Modifier::NONE);
        Alteration::AddColumn { column, fill: Some("7".into()) }
    };
    let schema = node.catalog().schema_of(table.id).unwrap().alter(&[add("x")]).unwrap();
    install(node, &table, schema.clone()).await;
    let values = r#"{"a":1,"b":1,"n":1,"x":7}; {"a":1,"b":2,"x":7}"#;
    assert_eq!(client.answer("select _value from t where a = 1 order by b").await, values);
    assert_eq!(client.answer("select sum(n) from t").await, "1");

    let rename = Alteration::RenameColumn { from: "n".into(), to: "m".into() };
    install(node, &table, schema.alter(&[rename, add("n")]).unwrap()).await;
    assert_eq!(client.answer("select sum(n) from t").await, "error 40001");
    assert_eq!(client.answer("select sum(b) from t").await, "3");
}

#[tokio::test]
async fn a_renamed_column_has_all_its_values_from_the_moment_it_exists() {
    let client = client_after(&[CREATE, FILL]).await;
    let first_answer = async |sql: &str| loop {
        let answer = client.answer(sql).await;
        if !["error 42703", "error 40001"].contains(&answer.as_str()) {
            break answer;
        }
        tokio::task::yield_now().await;
    };
    let (_, by_key, count) = tokio::join!(
        async { client.run("alter table t rename n to m").await.unwrap() },
        first_answer("select m from t where a = 5 and b = 99"),
        first_answer("select count(m) from t"),
    );
    assert_eq!([by_key, count], ["599", "600"]);
}

#[tokio::test]
async fn requests_accept_short_keys_and_permissions_apply_to_stored_ones() {
    let client = client_after(&[CREATE, FILL]).await;
    let node = &client.node;
    let table = node.table("t").await.unwrap();
    let stored = format!("{:019}/{:019}", 4, 2);
    assert_eq!(node.get(&table, b"4/2").await.unwrap().unwrap().key, stored);
    let both = format!("select n from t where _key in ('4/2', '{stored}')");
    assert_eq!(client.answer(&both).await, "402");
    let scan = Scan { prefix: "4/".into(), from: Some("4/97".into()), ..Scan::default() };
    assert_eq!(node.scan(&table, scan).await.unwrap().rows.len(), 3);

    let delete = |_: usize, table: &Table| Ok(Step::Write(table.delete("0/7".into())));
    node.transactions().commit_named(&["t"], &delete, None).await.unwrap();
    let prefix =
        KvWrite::DeleteRange { table: table.to_ref(), from: "1/".into(), to: Some("10".into()) };
    node.write(&table, prefix, None).await.unwrap();
    assert_eq!(node.count(&table).await, Ok(499));

    for name in ["admin", "reader"] {
        node.access().create_user(name).await.unwrap();
    }
    node.access().set_grant("admin", Grant::everywhere(Right::Admin), true).await.unwrap();
    node.access().create_token("admin", None).await.unwrap();
    for prefix in ["0000000000000000004/", "5/"] {
        let grant = Grant { right: Right::Read, on: Some("t".into()), prefix: Some(prefix.into()) };
        node.access().set_grant("reader", grant, true).await.unwrap();
    }
    let secret = node.access().create_token("reader", None).await.unwrap().secret;
    node.access().set_access_mode(AccessMode::Mixed).await.unwrap();
    let identity =
        node.access().sign_in(Credentials { user: None, secret, from: None }).await.unwrap();
    let reader = Client::new(&node.asked_by(identity));
    assert!(reader.node.get(&table, b"4/2").await.unwrap().is_some());
    assert_eq!(reader.node.get(&table, b"5/2").await.unwrap_err().code(), "not-permitted");
    assert_eq!(reader.answer("select count(*) from t where a = 4").await, "100");
    assert_eq!(reader.answer("select n from t where a = 5").await, "error 42501");
}
