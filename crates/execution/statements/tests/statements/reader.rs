//! The reads of the row executor: their rows, their cost and their consistency.

use std::sync::{Arc, OnceLock};

use breccia_node::{Credentials, Node};
use breccia_postgres_dialect::reading::{
    Access, Comparison, Condition, Found, Path, Read, Reader, Retreat,
};
use breccia_postgres_dialect::write::{Host, Isolation};
use breccia_postgres_dialect::{QuerySyntax, UserTable, analyze, local};
use breccia_postgres_values::Value;
use breccia_sql::postgres::user_table;
use breccia_statements::open_reader;
use breccia_testkit::cluster::{SHARDS, split_all};
use breccia_testkit::phases::{Phased, keys_apart, transfer};
use breccia_testkit::waiting::wait_until;
use breccia_types::access::Grant;
use breccia_types::{AccessMode, Column, Right, Table, TableKind, TableOptions};
use futures::future::join_all;

use crate::cluster::{Client, cluster, node, show};

const ITEMS: &str = "
    create table items (id int primary key, kind int, price numeric(6, 2), code text unique);
    create index on items (kind, price);
    create index on items (kind);
    insert into items select n, n % 3, nullif(n * 37 % 600, 0) / 4.0, 'c' || n
        from generate_series(1, 600) n";

async fn run_all(client: &Client, statements: &str) {
    for statement in statements.split(';') {
        client.run(statement.trim()).await.unwrap_or_else(|error| panic!("{statement}: {error}"));
    }
}

/// Returns the rows of a query and its first read, unless the row executor retreats.
async fn try_small(client: &Client, sql: &str) -> Option<(String, Found)> {
    let host = client.host().await;
    let analyzed = analyze(&QuerySyntax::parse(sql).unwrap(), &[], &host.scope()).unwrap();
    let mut reader = client.statements.reader(&analyzed.tables, client.request(&host, sql))?;
    let executed =
        local::execute(&analyzed, &client.parameters, &host, &mut *reader).await.unwrap()?;
    let found = executed.reads.into_iter().find_map(|read| read.found?.ok()).unwrap_or_default();
    Some((show(&executed.rows, &analyzed.query.outputs).join("; "), found))
}

/// Like [`try_small`], and asserts that the analytical engine returns the same rows.
async fn small(client: &Client, sql: &str) -> (String, Found) {
    let (rows, found) = try_small(client, sql).await.unwrap_or_else(|| panic!("retreats: {sql}"));
    let mut analytical = client.clone();
    analytical.options.is_analytical = true;
    assert_eq!(rows, analytical.answer(sql).await, "{sql}");
    (rows, found)
}

async fn describe(node: &Node, name: &str) -> Arc<UserTable> {
    Arc::new(user_table(node, &node.table(name).await.unwrap()))
}

fn open(node: &Node, table: &Arc<UserTable>) -> Box<dyn Reader> {
    open_reader(node.clone(), std::slice::from_ref(table), None, false).unwrap()
}

/// A read of the first two columns.
fn read(table: &Arc<UserTable>, path: Path, condition: Condition) -> Read {
    let table = Arc::clone(table);
    let access =
        Access { table, path, columns: vec![0, 1], order: Vec::new(), prepared: OnceLock::new() };
    Read { access: Arc::new(access), condition, limit: None, found: None }
}

fn read_key(table: &Arc<UserTable>, id: i64) -> Read {
    read(
        table,
        Path::Key,
        Condition::Compare { column: 0, comparison: Comparison::Equal, value: id.into() },
    )
}

async fn untyped(node: &Node, name: &str, kind: TableKind, columns: &str) -> Arc<Table> {
    let columns = columns.split_whitespace().map(|name| Column {
        name: name[..1].to_owned(),
        column_type: name[2..].parse().unwrap(),
        nullable: true,
    });
    let options = TableOptions { kind, columns: columns.collect(), ..TableOptions::default() };
    node.create_table(name, options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_reads_one_page_and_a_unique_value_asks_two_shards() {
    let cluster = cluster().await;
    cluster.spread().await;
    run_all(&Client::new(&cluster.nodes[0]), ITEMS).await;
    for node in &cluster.nodes {
        let client = Client::new(node);
        for page in [
            "where kind = 1 order by price",
            "where kind = 1 order by price desc",
            "where kind = 0 and price > 20.005 order by price desc nulls last",
            "where kind = 0 order by price nulls first",
            "where kind = 1 order by id desc",
            "where kind = 2 and id > 300 order by id",
            "where kind = 2 order by price, id",
            "where id > 17 order by id",
            "where id < 500 order by id desc",
        ] {
            let (_, found) = small(&client, &format!("select * from items {page} limit 20")).await;
            assert!(found.is_cut && found.rows.len() == 20, "{page}");
            assert!(found.rows_read <= 3 * 20 + SHARDS as usize, "{page}: {}", found.rows_read);
        }
        small(&client, "select id from items where kind in (0, 2) and code like '%7' order by price, id limit 30").await;
        small(&client, "select id from items where kind = 2 order by code desc limit 5").await;
        small(&client, "select id from items where code in ('c5', 'c77', 'none') order by id")
            .await;
        for (code, expected) in [("c7", "7"), ("none", "")] {
            let (rows, found) =
                small(&client, &format!("select id from items where code = '{code}'")).await;
            assert_eq!(rows, expected);
            assert!(found.shards <= 2 && found.rows_read <= 1, "{found:?}");
        }
    }
    let client = Client::new(&cluster.nodes[1]);
    run_all(
        &client,
        "update items set code = 'moved' where id = 7; delete from items where id = 8",
    )
    .await;
    for (code, expected) in [("c7", ""), ("c8", ""), ("moved", "7")] {
        let (rows, found) =
            small(&client, &format!("select id from items where code = '{code}'")).await;
        assert_eq!((rows.as_str(), found.shards <= 2), (expected, true));
    }
    cluster.shut_down().await;
}

#[tokio::test]
async fn every_type_has_the_values_and_the_order_of_the_analytical_engine() {
    let client = Client::new(&node().await);
    let statements = r#"
        create table t (id int primary key, b bool, r real, f float8, n numeric, d numeric(5, 1),
            c char(4), v varchar(9), y bytea, day date, t time, ts timestamptz, i interval, u uuid,
            j json, jb jsonb, a char(2)[], wide numeric(50, 2));
        insert into t values (1, true, 0.1, -0.0, 1.50, -2, 'a', 'é"', '\x00ff', '2026-02-01',
            '09:30:00.5', '2026-02-01 09:30Z', '1 day', '0b7e5c1a-93d4-4f6e-8a21-5c0d9e3f7b42',
            '"1"', '{"k": [1.0, "x"]}', array['x', null], 3);
        insert into t (id) values (2)"#;
    run_all(&client, statements).await;
    small(&client, "select *, _key, _value from t where id in (1, 2, 3) order by id").await;
    for (column, equal, above) in [
        ("f", "0", "1e-300"),
        ("d", "-2", "-1.99"),
        ("c", "'a  '", "'a!'"),
        ("y", r"'\x00ff'", r"'\x01'"),
        ("day", "'2026-02-01'", "'infinity'"),
        ("t", "'09:30:00.5'", "'09:30:01'"),
        ("ts", "'2026-02-01 10:30+01'", "'2026-02-01 09:30:00.000001Z'"),
        ("u", "'0B7E5C1A93D44F6E8A215C0D9E3F7B42'", "'0c000000-0000-0000-0000-000000000000'"),
    ] {
        client.run(&format!("create index on t ({column})")).await.unwrap();
        for (condition, expected) in [
            (format!("{column} = {equal}"), "1"),
            (format!("{column} >= {equal} and {column} < {above}"), "1"),
            (format!("{column} > {equal} and {column} <= {above}"), ""),
            (format!("{column} is null"), "2"),
        ] {
            assert_eq!(
                small(&client, &format!("select id from t where {condition}")).await.0,
                expected
            );
        }
    }
}

#[tokio::test]
async fn untyped_tables_of_every_kind_are_read_and_a_row_that_does_not_fit_retreats() {
    let node = node().await;
    let client = Client::new(&node);
    let columns = "n:integer d:decimal(4,1) j:json t:timestamp";
    let plain = untyped(&node, "plain", TableKind::Plain, columns).await;
    let versioned = untyped(&node, "versioned", TableKind::Versioned, columns).await;
    for table in [&plain, &versioned, node.redis_table()] {
        for (key, row) in [
            ("a", r#"{"n":0}"#),
            ("a", r#"{"n":1.0,"d":"2.5","j":"1","t":"2026-02-01T09:30:00Z"}"#),
            ("b", r#"{"j":{"k":1},"n":2,"n":3}"#),
        ] {
            node.write(table, table.put(key.into(), row.into()), None).await.unwrap();
        }
        for rest in ["where _key = 'a'", "where _key like 'b%'", "order by _key desc limit 2"] {
            let sql = format!("select *, _value from {} {rest}", table.name);
            assert_ne!(small(&client, &sql).await.0, "");
        }
    }
    let monoid = "mean:i64".parse().unwrap();
    let means = untyped(&node, "means", TableKind::Monoid(monoid), "").await;
    for operand in [b"1", b"2"] {
        let merge = means.merge("a".into(), monoid.parse_operand(operand).unwrap().into());
        node.write(&means, merge, None).await.unwrap();
    }
    small(&client, "select _value, _number, _count from means where _key = 'a'").await;

    node.write(&plain, plain.put("c".into(), r#"{"n":"x"}"#.into()), None).await.unwrap();
    assert!(try_small(&client, "select n from plain where _key = 'c'").await.is_none());
    assert_eq!(small(&client, "select d from plain where _key = 'c'").await.0, "null");
}

#[tokio::test]
async fn the_rows_of_a_transaction_replace_the_stored_ones_in_every_kind_of_read() {
    let client = Client::new(&node().await);
    run_all(&client, ITEMS).await;
    let block = client.begin(Isolation::ReadCommitted);
    let changes = "delete from items where id < 30;
        delete from items where kind = 1 and price < 10;
        update items set price = 0.01, code = 'new' where id = 100;
        insert into items values (0, 1, 0.02, 'c5')";
    run_all(&block, changes).await;
    for (sql, expected) in [
        ("select id from items order by id limit 1", Some("0")),
        ("select id from items where kind = 1 order by price limit 2", Some("100; 0")),
        ("select id from items where kind = 1 order by price limit 12", None),
        ("select id from items where id > 0 order by id limit 5", None),
        (
            "select id from items where code in ('c5', 'c6', 'c100', 'new') order by id",
            Some("0; 100"),
        ),
        ("select code from items where id in (0, 1, 100) order by id", Some("c5; new")),
    ] {
        let (rows, _) = small(&block, sql).await;
        assert!(expected.is_none_or(|expected| rows == expected), "{sql}: {rows}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reads_its_idle_followers_and_misses_no_acknowledged_write() {
    const PAGE: &str = "select id, price from items where kind = 1 order by price limit 20";
    let cluster = cluster().await;
    let clients = Vec::from_iter(cluster.nodes.iter().map(Client::new));
    run_all(&clients[0], ITEMS).await;
    // The logs of the shards that change their leaders end with an entry without commands.
    cluster.spread().await;
    for (round, writer) in clients.iter().cycle().take(6).enumerate() {
        // The rows of the other nodes' pages are saved only if one node reads all shards.
        for client in &clients {
            let reads_one_page = async || try_small(client, PAGE).await.unwrap().1.rows_read == 20;
            wait_until("the followers are read", reads_one_page).await;
        }
        let id = 3 * round + 1;
        writer.run(&format!("update items set price = -{id} where id = {id}")).await.unwrap();
        let pages = clients.iter().cycle().take(12).map(|client| try_small(client, PAGE));
        for (rows, _) in join_all(pages).await.into_iter().map(Option::unwrap) {
            assert!(rows.starts_with(&format!("{id}|-{id}.00;")), "{rows}");
        }
    }
    cluster.shut_down().await;
}

#[tokio::test]
async fn earlier_answers_are_replaced_if_their_shard_has_changed() {
    let node = node().await;
    let client = Client::new(&node);
    run_all(&client, "create table t (id int primary key, n int); insert into t select n, 0 from generate_series(1, 40) n").await;
    let table = describe(&node, "t").await;
    let mut reader = open(&node, &table);
    let mut reads = Vec::new();
    for round in 1..=3 {
        client.run(&format!("update t set n = {round}")).await.unwrap();
        reads.extend((1..=40).map(|id| read_key(&table, id)));
        reader.fetch(&mut reads).await.unwrap();
        for read in &reads {
            assert_eq!(
                read.found.as_ref().unwrap().as_ref().unwrap().rows[0][1],
                Value::Int(round)
            );
        }
    }
}

#[tokio::test]
async fn a_unique_value_that_has_moved_since_an_earlier_round_is_found() {
    let node = node().await;
    let client = Client::new(&node);
    run_all(
        &client,
        "create table t (id int primary key, n int unique); insert into t values (1, 0)",
    )
    .await;
    let table = describe(&node, "t").await;
    let mut reader = open(&node, &table);
    let condition =
        Condition::Compare { column: 1, comparison: Comparison::Equal, value: 7.into() };
    let mut reads = vec![read(&table, Path::Unique(0), condition)];
    reader.fetch(&mut reads).await.unwrap();
    client.run("update t set n = 7").await.unwrap();
    reads.push(read_key(&table, 1));
    reader.fetch(&mut reads).await.unwrap();
    for read in reads {
        assert_eq!(read.found.unwrap().unwrap().rows, [[Value::Int(1), Value::Int(7)]]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_retreats_after_a_split_or_a_change_of_the_schema() {
    let cluster = cluster().await;
    let node = &cluster.nodes[0];
    let client = Client::new(node);
    run_all(&client, "create table t (id int primary key, n int); insert into t values (1, 1)")
        .await;
    let table = describe(node, "t").await;
    let mut reader = open(node, &table);
    let mut reads = vec![read_key(&table, 1)];
    reader.fetch(&mut reads).await.unwrap();
    split_all(node).await;
    reads.push(read_key(&table, 1));
    assert_eq!(reader.fetch(&mut reads).await, Err(Retreat::Unsupported));

    let mut reader = open(node, &table);
    client.run("alter table t rename n to m").await.unwrap();
    assert_eq!(reader.fetch(&mut [read_key(&table, 1)]).await, Err(Retreat::Unsupported));
    cluster.shut_down().await;
}

#[tokio::test]
async fn a_node_remembers_that_a_table_is_not_small() {
    let node = node().await;
    let client = Client::new(&node);
    run_all(&client, "create table t (id int primary key, n int); insert into t select n, n from generate_series(1, 1100) n").await;
    let table = describe(&node, "t").await;
    let mut reader = open(&node, &table);
    assert!(reader.may_be_small(&table));
    let mut reads = [read(&table, Path::Whole, Condition::IsNull(1))];
    assert_eq!(reader.fetch(&mut reads).await, Err(Retreat::TooLarge));
    assert!(!open(&node, &table).may_be_small(&table));
}

#[tokio::test]
async fn a_user_with_a_prefix_reads_only_the_rows_of_that_prefix() {
    let node = node().await;
    let statements =
        "create table t (tenant text, id int, code text unique, primary key (tenant, id));
        create table secret (id int primary key);
        insert into t values ('a', 1, 'x'), ('b', 1, 'y')";
    run_all(&Client::new(&node), statements).await;
    let access = node.access();
    for (user, grant) in [
        ("root", Grant::everywhere(Right::Admin)),
        ("ada", Grant { right: Right::Read, on: Some("t".into()), prefix: Some("a/".into()) }),
    ] {
        access.create_user(user).await.unwrap();
        access.set_grant(user, grant, true).await.unwrap();
        access.create_token(user, None).await.unwrap();
    }
    access.set_access_mode(AccessMode::Required).await.unwrap();
    let secret = access.create_token("ada", None).await.unwrap().secret;
    let identity = access.sign_in(Credentials { user: None, secret, from: None }).await.unwrap();
    let user = Client::new(&node.asked_by(identity));
    for (condition, expected) in [
        ("tenant = 'a'", "x"),
        ("tenant = 'a' and id = 1", "x"),
        ("tenant = 'a' and code = 'x'", "x"),
        ("tenant = 'a' and code = 'y'", ""),
    ] {
        assert_eq!(
            small(&user, &format!("select code from t where {condition}")).await.0,
            expected
        );
    }
    for condition in ["tenant = 'b'", "tenant in ('a', 'b') and id = 1", "code = 'y'", "code = 'z'"]
    {
        let sql = format!("select code from t where {condition}");
        assert_eq!(user.answer(&sql).await, "error 42501", "{sql}");
    }
    assert!(
        open_reader(user.node.clone(), &[describe(&node, "secret").await], None, false).is_none()
    );
}

#[tokio::test]
async fn a_search_waits_only_for_prepared_writes_whose_old_or_new_row_it_returns() {
    let client = Client::new(&node().await);
    let node = &client.node;
    let table = untyped(node, "t", TableKind::Plain, "n:integer").await;
    let tables = [Arc::clone(&table), table];
    let keys = keys_apart(node, &tables[0], "key");
    node.transactions().commit(transfer(&tables, &keys, 1).into(), None).await.unwrap();
    node.transactions().pause_resolver(true);
    let phased = Phased::prepare(node, transfer(&tables, &keys, 2)).await;
    let decision = phased.decide().await;
    let select = |n: i64| format!("select n from t where _key like 'key%' and n = {n}");
    assert_eq!(small_rows(&client, &select(2)).await.as_deref(), Some("2"));
    for n in [-1, -2] {
        assert_eq!(small_rows(&client, &select(n)).await, None, "it waits, and then retreats");
    }
    phased.finish(&decision).await;
    assert_eq!(small_rows(&client, &select(-2)).await.as_deref(), Some("-2"));
}

async fn small_rows(client: &Client, sql: &str) -> Option<String> {
    try_small(client, sql).await.map(|(rows, _)| rows)
}
