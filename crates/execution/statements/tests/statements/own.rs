//! Breccia's own functions, table functions and copies of tables.

use std::sync::Arc;

use breccia_functions::{Functions, Modules};
use breccia_node::{Credentials, Node, NodeConfig, PublishOptions};
use breccia_postgres_dialect::write::{Host, Isolation, Outcome};
use breccia_postgres_dialect::{QuerySyntax, analyze};
use breccia_shard::reduce::Reductions;
use breccia_sql::{Limits, Sql, with_stages};
use breccia_statements::{PassEvaluator, Statements};
use breccia_testkit::cluster::{Cluster, SHARDS};
use breccia_types::monoid::Monoid;
use breccia_types::{
    AccessMode, Column, FunctionLimits, Grant, Right, Table, TableKind, TableOptions,
};

use crate::cluster::{Client, show};

const TOTAL: &str = include_str!("../../../../../examples/functions/text/total.wat");
/// Queries and their answers, in the form that [`check`] takes.
const QUERIES: &str = include_str!("own.txt");
const POSTS: [&str; 4] = [
    r#"{"id":1,"score":2.25,"at":"2026-01-01T00:00:00Z","size":42,"tags":["rust","sql"],
        "nums":[3,10],"cart":[{"n":2},{"n":5}]}"#,
    r#"{"id":2,"score":-1.5,"at":"2026-01-07T00:00:00Z","size":"XL","tags":["go"],"nums":[7]}"#,
    r#"{"id":3,"score":0,"at":"2026-01-08T00:00:00Z","size":true,"tags":[],"nums":[]}"#,
    r#"{"id":4,"at":"2026-03-01T00:00:00Z","size":2.5}"#,
];

fn options(kind: TableKind, columns: &str) -> TableOptions {
    let columns = columns.split(' ').filter_map(|column| column.split_once(':'));
    let column = |(name, ty): (&str, &str)| Column {
        name: name.to_owned(),
        column_type: ty.parse().unwrap(),
        nullable: true,
    };
    TableOptions { kind, columns: columns.map(column).collect(), ..TableOptions::default() }
}

/// Writes rows whose keys are their positions.
async fn put(node: &Node, table: &Table, rows: &[&'static str]) {
    for (key, row) in rows.iter().enumerate() {
        node.write(table, table.put(key.to_string().into(), (*row).into()), None).await.unwrap();
    }
}

async fn stage(node: &Node, rows: &[&'static str]) {
    let options = options(TableKind::Plain, "n:integer");
    put(node, &node.replacements().stage("daily", Some(options), true).await.unwrap(), rows).await;
}

async fn replace(node: &Node, rows: &[&'static str]) {
    stage(node, rows).await;
    node.replacements().publish("daily", PublishOptions::default()).await.unwrap();
}

async fn fill(functions: &Functions) {
    let node = functions.node();
    let columns = "id:integer score:float at:timestamp size:json tags:json nums:json";
    let posts = node.create_table("posts", options(TableKind::Plain, columns)).await.unwrap();
    put(node, &posts, &POSTS).await;
    let rates = node.create_table("rates", options(TableKind::Versioned, "price:float")).await;
    let rates = rates.unwrap();
    put(node, &rates, &[r#"{"price":10}"#]).await;
    put(node, &rates, &[r#"{"price":12}"#]).await;
    let monoid: Monoid = "countmin".parse().unwrap();
    let searches = node.create_table("searches", options(TableKind::Monoid(monoid), "")).await;
    let searches = searches.unwrap();
    for (day, word) in [("mon", "shoes"), ("mon", "7"), ("mon", "shoes"), ("tue", "shoes")] {
        let operand = monoid.parse_operand(word.as_bytes()).unwrap();
        node.write(&searches, searches.merge(day.into(), operand.into()), None).await.unwrap();
    }
    replace(node, &[r#"{"n":1}"#, r#"{"n":2}"#]).await;
    replace(node, &[r#"{"n":2}"#, r#"{"n":3}"#]).await;
    stage(node, &[r#"{"n":4}"#]).await;
    functions.deploy("total", FunctionLimits::default(), TOTAL.into()).await.unwrap();
}

async fn filled() -> Functions {
    let modules = Modules::new();
    let mut config = NodeConfig { shards: Some(SHARDS), ..NodeConfig::in_memory() };
    config.reduce.reductions = with_stages(Reductions::default(), Arc::clone(&modules));
    let node = Node::open(config).await.unwrap();
    node.passes().set_evaluator(Arc::new(PassEvaluator));
    let functions = Functions::new(node, modules);
    fill(&functions).await;
    functions
}

fn client_of(functions: &Functions) -> Client {
    let node = functions.node();
    let mut client = Client::new(node);
    client.sql = Sql::new(node.clone(), functions.clone(), Limits::default());
    client.statements = Statements::new(node.clone(), &client.sql);
    client
}

/// Runs lines such as `select 1 => 1`, and reports all that have another answer.
async fn check(client: &Client, lines: &str) {
    let mut wrong = Vec::new();
    for line in lines.lines().map(str::trim) {
        let (sql, expected) = line.split_once(" => ").unwrap();
        match client.run(sql).await {
            Ok(found) if found == expected => {}
            Err(error) if format!("error {}", error.state()) == expected => {}
            found => wrong.push(format!("{line}\n  found {found:?}")),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_have_their_recorded_answers_on_three_nodes() {
    let modules = Modules::new();
    let cluster = Cluster::start_with(3, |config| {
        config.reduce.reductions = with_stages(Reductions::default(), Arc::clone(&modules));
    })
    .await;
    cluster.settled(3, 0).await;
    let functions = Functions::new(cluster.nodes[0].clone(), modules);
    fill(&functions).await;
    let mut client = client_of(&functions);
    for is_analytical in [false, true] {
        client.options.is_analytical = is_analytical;
        check(&client, QUERIES).await;
    }
}

#[tokio::test]
async fn results_are_described_with_their_types() {
    let host = client_of(&filled().await).host().await;
    for (query, expected) in [
        ("select * from states('searches')", "_key text, _value text, _state bytea"),
        ("select * from public.\"daily:previous\"", "_key text, n bigint"),
        (
            "select merge(_state), present(merge(_state)), frequency(merge(_state), $1) \
             from states('searches')",
            "merge bytea, present text, frequency bigint",
        ),
        (
            "select median(id), approx_distinct(tags), total(id), first_value(at order by id) \
             from posts",
            "median double precision, approx_distinct bigint, total text, \
             first_value timestamp without time zone",
        ),
        (
            "select json_int_array(tags, $1), _value -> 'a' a, tags -> 0 b, round(id, 1) from posts",
            "json_int_array bigint[], a text, b jsonb, round numeric",
        ),
    ] {
        let analyzed = analyze(&QuerySyntax::parse(query).unwrap(), &[], &host.scope()).unwrap();
        let columns = analyzed.query.outputs.iter().map(|it| format!("{} {}", it.name, it.ty));
        assert_eq!(Vec::from_iter(columns).join(", "), expected);
    }
}

#[tokio::test]
async fn unusual_calls_have_an_answer_or_an_error() {
    let lines = r#"select json_int(_value, 'cart.' || id - 1 || '.n') from posts where id = 1 => 2
        select round(1.5::float8, 1), round(1e308::float8, 1), round(5::float8, -400) => 1.5|1e+308|0
        select approx_distinct(score), approx_distinct(size), median(id::numeric) from posts => 3|4|2.5
        select median(x) from (values ('NaN'::float8), (1), (2)) v(x) => 2
        select median(10 / (id - 1)) filter (where id > 1) from posts => 5
        select first_value(size order by score desc nulls last) from posts => 42
        select public.total(id order by id) from posts => error 0A000
        select approx_percentile_cont(id, 0.5, 1000) over () from posts limit 1 => 2.5
        select approx_percentile_cont(id, 0.5, 1e15::bigint) from posts => error 0A000
        select approx_percentile_cont_with_weight(id, 1, 0.5, 1001) over () from posts => error 0A000
        select approx_percentile_cont(id, 2) from posts => error 22003
        select total(distinct id) from posts => error 0A000
        select total(id) over (rows 1 preceding) from posts => error 0A000
        select total(1, 2, 3) from posts => error 42883
        select total(size) from posts => error 22000
        select id from posts where total(id) = '1' => error 42803
        select first_value(id) from posts => error 42809
        select median(0.5) within group (order by id) from posts => error 42883
        select json_text(_value, 'a..b') from posts => error 22023
        select json_text(_value, '$.a[*]') from posts => error 22023
        select unnest(size) from posts => error 22023
        select unnest(nums) from posts => error 22023
        select present('\x00') => error 22000
        select frequency('\x00', 'a') => error 22000
        select merge(_key::bytea) from posts => error 22000
        select * from states('posts') => error 42809
        select * from members('posts') => error 42809
        select * from "posts:previous" => error 42P01
        select * from pg_catalog."daily:previous" => error 42P01
        select * from "daily:previous" for update => error 0A000
        delete from "daily:previous" => error 42809"#;
    check(&client_of(&filled().await), lines).await;
}

#[tokio::test]
async fn a_built_in_function_takes_precedence_unless_the_call_names_the_schema() {
    let functions = filled().await;
    for name in ["sign", "mean", "order"] {
        functions.deploy(name, FunctionLimits::default(), TOTAL.into()).await.unwrap();
    }
    let lines = r#"select sign(id) from posts where id = 2 => 1
        select public.sign(id), "order"(id) from posts => 10|10
        select mean(id) from posts => error 42883"#;
    check(&client_of(&functions), lines).await;
}

#[tokio::test]
async fn aggregates_start_on_the_shards() {
    let client = client_of(&filled().await);
    for (query, expected) in [
        ("select merge(_state) from states('searches')", "View: states"),
        ("select total(id) from posts", "Scan on posts"),
        ("select median(id) from posts group by score", "Scan on posts"),
        ("select approx_distinct(json_text(_value, 'size')) from posts", "Scan on posts"),
        ("select first_value(id order by at) from posts", "Scan on posts"),
        ("select sum(n) from \"daily:previous\"", "Scan on \"daily:previous\""),
    ] {
        let plan = client.explain(query).await;
        assert!(plan.contains(expected) && plan.contains("partial aggregate"), "{query}\n{plan}");
    }
}

#[tokio::test]
async fn writes_and_transactions_can_use_them() {
    let client = client_of(&filled().await);
    let lines = r#"create table days as select _key as day, _state as state from states('searches') => SELECT 2
        select frequency(merge(state), 'shoes') from days => 3
        create table t (id int primary key, x float8) => CREATE TABLE
        insert into t select n, n from "daily:previous" => INSERT 0 2
        insert into t select 3, median(x) from generate_series(1, 4) x returning x => 2.5; INSERT 0 1
        insert into t values (4, (select total(x)::int from generate_series(1, 4) x)) => INSERT 0 1
        update t set x = round(x / 3, 1) + json_int('[1]', '0') where id = 4 returning x => 4.3; UPDATE 1
        alter table t add check (round(x, 1) > 0) => error 0A000"#;
    check(&client, lines).await;
    let lines = r#"insert into t values (5, 0) => INSERT 0 1
        select total(id), median(id) from t => 15|3
        create table u as select total(n) from "daily:previous" => SELECT 1
        select public.total(total), (select count(*) from "daily:previous") from u => 3|2
        select count(*) from states('searches') => 2
        commit => COMMIT"#;
    check(&client.begin(Isolation::ReadCommitted), lines).await;
    let lines = r#"select n from "daily:previous" where _key = '0' => 1"#;
    check(&client.begin(Isolation::Serializable), lines).await;
}

#[tokio::test]
async fn an_analyzed_statement_uses_the_current_function_and_previous_copy() {
    let functions = filled().await;
    let client = client_of(&functions);
    check(&client, "create table t (sum text) => CREATE TABLE").await;
    let sql = r#"insert into t select total(n) from "daily:previous" returning sum"#;
    let host = client.host().await;
    let write = host.analyze(sql).unwrap();
    let run = async || {
        let outcome = client.statements.write(&write, client.request(&host, sql)).await.unwrap();
        let Outcome::Done(written) = outcome else { panic!("the table has changed") };
        show(&written.rows, write.outputs.as_deref().unwrap())
    };
    assert_eq!(run().await, ["3"]);
    let negated = TOTAL.replace("(i64.add (local.get $sum)", "(i64.sub (local.get $sum)");
    functions.deploy("total", FunctionLimits::default(), negated.into()).await.unwrap();
    assert_eq!(run().await, ["-3"]);
    replace(functions.node(), &[r#"{"n":9}"#]).await;
    assert_eq!(run().await, ["-5"]);
}

#[tokio::test]
async fn states_need_the_permission_to_read_and_a_previous_copy_also_that_to_manage() {
    let functions = filled().await;
    let node = functions.node();
    let access = node.access();
    access.create_user("admin").await.unwrap();
    access.set_grant("admin", Grant::everywhere(Right::Admin), true).await.unwrap();
    access.create_token("admin", None).await.unwrap();
    access.create_user("shop").await.unwrap();
    for (table, prefix) in [("daily", "1"), ("searches", "mon")] {
        let grant =
            Grant { right: Right::Read, on: Some(table.into()), prefix: Some(prefix.into()) };
        access.set_grant("shop", grant, true).await.unwrap();
    }
    let secret = access.create_token("shop", None).await.unwrap().secret;
    access.set_access_mode(AccessMode::Mixed).await.unwrap();
    let identity = access.sign_in(Credentials { user: None, secret, from: None }).await.unwrap();
    let client = client_of(&functions.at(node.asked_by(identity)));
    let lines = r#"select total(n) from "daily:previous" where _key = '1' => error 42501
        select frequency(_state, 'shoes') from states('searches') where _key = 'mon' => 2
        select merge(_state) from states('searches') => error 42501
        select * from versions('rates') => error 42P01"#;
    check(&client, lines).await;
    let manage = Grant { right: Right::Manage, on: Some("daily".into()), prefix: None };
    access.set_grant("shop", manage, true).await.unwrap();
    let lines = r#"select total(n) from "daily:previous" where _key = '1' => 2
        select n from "daily:previous" => error 42501"#;
    check(&client, lines).await;
}
