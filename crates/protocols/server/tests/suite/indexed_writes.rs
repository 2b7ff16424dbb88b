//! Indexes follow the writes of every protocol. Most cases are bugs that other systems have had.

use std::sync::atomic::{AtomicU64, Ordering};

use breccia_server::resp;
use breccia_testkit::redis::{Connection, Reply};
use breccia_testkit::waiting::wait_until;
use serde_json::{Value, json};

use crate::support::{ANALYTICAL, JSON, NDJSON, Running};

const ONE: &str = r#"{"n":1}"#;
const TWO: &str = r#"{"n":2}"#;

/// Redis commands, and the keys with `n = 1` after them.
const COMMANDS: &str = r#"
    mset a {"n":1} b {"n":2} text hello                   | a
    rename a c                                            | c
    copy c b replace                                      | b c
    setrange b 5 2                                        | c
    append c x                                            |
    set c {"n":1}; sadd set m; sunionstore c set          |
    set c {"n":1}; hset hash n 1; rename hash c           |
    set c {"n":1}                                         | c
    multi; del c; set c {"n":1}; set d {"n":1}; exec      | c d
    eval redis.call('rename',KEYS[1],KEYS[2]) 2 d e       | c e
    getdel e; set b {"n":1} nx                            | c
    multi; flushdb; set c {"n":1}; exec                   | c
"#;

/// The ends of queries whose results must not depend on an index.
const CLAUSES: [&str; 14] = [
    "where f = 0.0 order by _key",
    "where f = -0.0 order by _key",
    "where f < 0.0 order by _key",
    "where f > -0.0 order by _key",
    "order by f, _key limit 5",
    "order by n, _key limit 10",
    "order by n desc, _key limit 5",
    "order by n nulls first, _key limit 5",
    "order by n desc nulls last, _key limit 10",
    "where n = 1.5 order by _key",
    "where n < 1.5 order by _key",
    "where s > 'LONG3' and s < 'LONG7' order by _key",
    "where s like 'LONG1%' order by _key",
    "order by s, _key limit 2",
];

async fn create_index(server: &Running, table: &str, column: &str) {
    let path = format!("/v1/tables/{table}/indexes");
    let created = server.post(&path, &json!({ "columns": [column] })).await;
    assert_eq!(created.status, 201, "{}", created.text());
    wait_until("the index is built", async || {
        let listed = server.get(&path).await.ok();
        listed["indexes"].as_array().expect("indexes").iter().all(|it| it["state"] == "ready")
    })
    .await;
}

/// Declares the columns `n`, `f` and `s`, and creates an index on `n`.
async fn index_n(server: &Running, table: &str) {
    let columns = [("n", "integer"), ("f", "float"), ("s", "text")];
    let columns = columns.map(|(name, of)| json!({ "name": name, "type": of }));
    let body = json!({ "columns": columns }).to_string();
    let path = format!("/v1/tables/{table}/columns");
    server.send("PUT", &path, &[JSON], body.as_bytes()).await.ok();
    create_index(server, table, "n").await;
    let sql = format!(r#"explain select _key from "{table}" where n = 1"#);
    let plan = server.post("/v1/sql", &json!({ "sql": sql })).await;
    assert!(plan.text().contains("Index Scan using n on"), "{}", plan.text());
}

/// Starts a server with an indexed table `t`.
async fn start(kind: &str) -> Running {
    let server = Running::start().await;
    server.create("t", kind).await;
    index_n(&server, "t").await;
    server
}

async fn put(server: &Running, key: &str, value: &str) {
    server.put(&format!("/v1/tables/t/rows/{key}"), value.as_bytes()).await.ok();
}

/// Returns the keys in the result of a query, separated by spaces.
async fn keys(server: &Running, body: Value) -> String {
    let result = server.post("/v1/sql", &body).await.ok();
    let rows = result["rows"].as_array().expect("rows");
    rows.iter().map(|row| row["_key"].as_str().expect("a key")).collect::<Vec<_>>().join(" ")
}

/// Returns the keys of the rows with `n = 1`.
async fn ones(server: &Running, table: &str) -> String {
    let sql = format!(r#"select _key from "{table}" where n = 1 order by _key"#);
    // Some Redis strings are not JSON.
    keys(server, json!({ "sql": sql, "skip_unfit_rows": table != "t" })).await
}

/// Connects to a Redis endpoint of the server, and selects database 1, which gets an index.
async fn redis(server: &Running) -> Connection {
    let config = resp::Config::new(([127, 0, 0, 1], 0).into());
    let endpoint = resp::Server::bind(server.node.clone(), config).await.expect("a free port");
    let address = endpoint.local_addr();
    tokio::spawn(endpoint.run(server.stop.clone()));
    let mut connection = Connection::open(address).await.expect("connects");
    server.node.catalog().table_now("redis:1").await.expect("is created");
    index_n(server, "redis:1").await;
    run(&mut connection, "select 1").await;
    connection
}

/// Runs commands that are separated by semicolons.
async fn run(connection: &mut Connection, commands: &str) {
    for command in commands.split(';') {
        let words: Vec<_> = command.split_whitespace().collect();
        let replies = connection.ask(&words).await.expect("replies");
        assert!(!replies.iter().any(|it| matches!(it, Reply::Error(_))), "{command}: {replies:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_follow_redis_keys_that_are_renamed_edited_or_replaced_by_collections() {
    let server = Running::start().await;
    let mut redis = redis(&server).await;
    for (commands, expected) in COMMANDS.lines().filter_map(|line| line.split_once('|')) {
        run(&mut redis, commands).await;
        assert_eq!(ones(&server, "redis:1").await, expected.trim(), "{commands}");
    }
    // A long string is stored in pages once a bit is set. Bit 47 is the last one of the digit.
    let long = format!(r#"{{"n":1,"s":"{}"}}"#, "x".repeat(10_000));
    run(&mut redis, &format!("set long {long}; setbit long 47 0")).await;
    assert_eq!(ones(&server, "redis:1").await, "c");
    run(&mut redis, "setbit long 47 1").await;
    assert_eq!(ones(&server, "redis:1").await, "c long");
}

#[tokio::test(flavor = "multi_thread")]
async fn expire_and_persist_keep_a_row_findable_for_as_long_as_it_lives() {
    let server = Running::start().await;
    let mut redis = redis(&server).await;
    // On a slow machine, a key may expire before its life is extended.
    wait_until("both keys outlive their first expiry", async || {
        run(&mut redis, &format!("set kept {ONE} px 300; persist kept")).await;
        run(&mut redis, &format!("set longer {ONE} px 300; expire longer 3600")).await;
        run(&mut redis, &format!("set gone {ONE}; pexpire gone 301")).await;
        redis.ask(&["exists", "kept", "longer"]).await.expect("replies") == [Reply::Number(2)]
    })
    .await;
    wait_until("the last key expires", async || {
        redis.ask(&["exists", "gone"]).await.expect("replies") == [Reply::Number(0)]
    })
    .await;
    assert_eq!(ones(&server, "redis:1").await, "kept longer");
}

#[tokio::test(flavor = "multi_thread")]
async fn flushdb_empties_the_index_of_its_database_and_flushall_those_of_all() {
    let server = Running::start().await;
    let mut redis = redis(&server).await;
    index_n(&server, "redis").await;
    for (commands, expected) in [
        (format!("set a {ONE}; select 0; set b {ONE}; flushdb"), ["", "a"]),
        (format!("set b {ONE}; select 1; flushdb"), ["b", ""]),
        (format!("set a {ONE}; flushall"), ["", ""]),
        (format!("set a {ONE}; select 0; set b {TWO}"), ["", "a"]),
    ] {
        run(&mut redis, &commands).await;
        let found = [ones(&server, "redis").await, ones(&server, "redis:1").await];
        assert_eq!(found, expected, "{commands}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_during_writes_returns_no_row_that_was_deleted_or_has_expired() {
    const ROWS: u64 = 40;
    let server = start("plain").await;
    let ended = AtomicU64::new(0);
    put(&server, &ROWS.to_string(), ONE).await;
    let writing = async {
        for key in 0..ROWS {
            put(&server, &format!("{key:02}"), ONE).await;
            if key.is_multiple_of(2) {
                server.delete(&format!("/v1/tables/t/rows/{key:02}")).await.ok();
            } else {
                put(&server, &format!("{key:02}?ttl_ms=1"), ONE).await;
                let path = format!("/v1/tables/t/rows/{key:02}");
                wait_until("the row expires", async || server.get(&path).await.status == 404).await;
            }
            ended.store(key + 1, Ordering::SeqCst);
        }
    };
    let reading = async {
        let mut first_live = 0;
        while first_live < ROWS {
            first_live = ended.load(Ordering::SeqCst);
            let found = ones(&server, "t").await;
            let found: Vec<u64> = found.split(' ').map(|it| it.parse().expect("a key")).collect();
            assert!(found[0] >= first_live && found.ends_with(&[ROWS]), "{first_live}: {found:?}");
        }
    };
    tokio::join!(writing, reading);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_that_is_dropped_and_created_again_returns_each_imported_row_once() {
    let server = start("plain").await;
    let lines = ["a", "b", "a"].map(|key| json!({ "key": key, "value": ONE }).to_string());
    server.send("POST", "/v1/tables/t/import", &[NDJSON], lines.join("\n").as_bytes()).await.ok();
    assert_eq!(ones(&server, "t").await, "a b");
    server.delete("/v1/tables/t/indexes/n").await.ok();
    put(&server, "b", TWO).await;
    put(&server, "c", ONE).await;
    create_index(&server, "t", "n").await;
    assert_eq!(ones(&server, "t").await, "a c");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_newest_version_is_found_in_whatever_order_the_versions_arrive() {
    let server = start("versioned").await;
    for (version, value, expected) in [
        (20, Some(ONE), "a"),
        (10, Some(TWO), "a"),
        (15, None, "a"),
        (20, Some(TWO), ""),
        (30, None, ""),
        (25, Some(ONE), ""),
        (30, Some(ONE), "a"),
    ] {
        let path = format!("/v1/tables/t/rows/a?version_micros={version}");
        let written = match value {
            Some(value) => server.put(&path, value.as_bytes()).await,
            None => server.delete(&path).await,
        };
        written.ok();
        assert_eq!(ones(&server, "t").await, expected, "{value:?} at {version}");
    }
}

#[cfg(feature = "functions")]
#[tokio::test(flavor = "multi_thread")]
async fn entries_follow_the_writes_of_a_function() {
    // Writes `{"n":1}` to the first key of the call.
    const MODULE: &str = r#"(module
        (import "breccia" "put" (func $put (param i32 i32 i32 i32)))
        (memory (export "memory") 1)
        (data (i32.const 0) "{\"n\":1}")
        (func (export "breccia_alloc") (param i32) (result i32) (i32.const 1024))
        (func (export "breccia_write") (param i32 i32) (result i64)
            (call $put (i32.const 1032) (i32.load (i32.const 1028)) (i32.const 0) (i32.const 7))
            (i64.const 0)))"#;
    let server = start("plain").await;
    let headers = [("content-type", "text/plain")];
    let deployed = server.send("PUT", "/v1/functions/one", &headers, MODULE.as_bytes()).await;
    assert_eq!(deployed.status, 201, "{}", deployed.text());
    put(&server, "a", TWO).await;
    server.post("/v1/tables/t/call/one", &json!({ "keys": ["a"] })).await.ok();
    assert_eq!(ones(&server, "t").await, "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn zeros_nulls_fractions_and_long_texts_match_the_same_rows_as_in_a_scan() {
    let server = Running::start().await;
    // All rows share a shard, so that each limit ends within its entries.
    let created = server.post("/v1/tables", &json!({ "name": "t", "partition": "before::" })).await;
    assert_eq!(created.status, 201, "{}", created.text());
    index_n(&server, "t").await;
    server.delete("/v1/tables/t/indexes/n").await.ok();
    let long = "x".repeat(300);
    for row in 0..12 {
        let n = [Some(2), None, Some(1)][row % 3];
        let f = [0.0, -0.0, 1.0, -1.0][row % 4];
        let value = json!({ "n": n, "f": f, "s": format!("{long}{}", 11 - row) });
        put(&server, &format!("k:{row}"), &value.to_string()).await;
    }
    let mut expected = Vec::new();
    for clause in CLAUSES {
        let sql = format!("select _key from t {}", clause.replace("LONG", &long));
        expected.push((keys(&server, json!({ "sql": sql })).await, sql));
    }
    for column in ["n", "f", "s"] {
        create_index(&server, "t", column).await;
    }
    for (scanned, sql) in expected {
        let analytical = format!("{ANALYTICAL} {sql}");
        assert_eq!(keys(&server, json!({ "sql": analytical })).await, scanned, "{sql}");
        assert_eq!(keys(&server, json!({ "sql": sql })).await, scanned, "{sql}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_of_a_collection_is_no_column_and_a_binary_string_does_not_vanish() {
    let server = Running::start().await;
    let mut redis = redis(&server).await;
    server.delete("/v1/tables/redis:1/indexes/n").await.ok();
    let columns =
        r#"{"columns":[{"name":"type","type":"text"},{"name":"count","type":"integer"}]}"#;
    server.send("PUT", "/v1/tables/redis:1/columns", &[JSON], columns.as_bytes()).await.ok();
    run(&mut redis, r#"hset u type admin count 7 name Ada; set j {"type":"hash","count":3}"#).await;
    for column in ["type", "count"] {
        for (clause, expected) in [
            ("where type = 'hash'", "j"),
            ("where count = 3", "j"),
            ("where type is null", "u"),
            ("order by type nulls first limit 1", "u"),
        ] {
            let sql = format!(r#"select _key from "redis:1" {clause}"#);
            assert_eq!(keys(&server, json!({ "sql": sql })).await, expected, "{clause}");
        }
        create_index(&server, "redis:1", column).await;
    }
    let sum = json!({ "reduction": "sum:i64", "field": "count" });
    assert_eq!(server.post("/v1/tables/redis:1/reduce", &sum).await.ok()["result"], 3);
    run(&mut redis, "setbit binary 0 1").await;
    let all = json!({ "sql": r#"select _key, _value from "redis:1""# });
    let problem = server.post("/v1/sql", &all).await.problem(422, "unfit-row");
    assert!(problem.contains(r#""binary" does not fit: _value is not valid UTF-8"#), "{problem}");
}
