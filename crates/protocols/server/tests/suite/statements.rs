//! SQL writes through REST and the Rust client.

use breccia_client::{Client, RequestId};
use breccia_types::{AccessMode, Grant, Right};
use serde_json::{Value, json};

use crate::support::{JSON, PATIENCE, Running};

const PATH: &str = "/v1/statements";
const CREATE: &str = "create table t (id int primary key, n numeric check (n >= 0), tags text[])";

#[tokio::test(flavor = "multi_thread")]
async fn rest_returns_exact_rows_or_a_sqlstate() {
    let server = Running::start().await;
    let create = json!({ "sql": CREATE });
    assert!(server.post("/v1/sql", &create).await.problem(422, "invalid-query").contains(PATH));
    assert_eq!(server.post(PATH, &create).await.ok()["tag"], "CREATE TABLE");
    let tags = json!(["a\"\\", null, "NULL"]);
    let sql = "insert into t values ($1, $2, $3) returning n, tags";
    let insert = json!({ "sql": sql, "parameters": [1, "12345678901234567.890", tags] });
    let keyed = [JSON, ("idempotency-key", "first")];
    for _ in 0..2 {
        let response = server.send("POST", PATH, &keyed, insert.to_string().as_bytes()).await;
        assert_eq!(response.ok()["rows"][0]["tags"], tags);
        assert!(response.text().contains(r#""n":12345678901234567.890"#), "{}", response.text());
    }
    let truncate = server.send("POST", PATH, &keyed, br#"{"sql":"truncate t"}"#).await;
    assert_eq!(truncate.json()["sqlstate"], "0A000");
    for (body, status, state) in [
        (json!({ "sql": "update t set n = -1" }), 422, "23514"),
        (json!({ "sql": "delete from t; select 1" }), 422, "0A000"),
        (json!({ "sql": "delete from t where id = $1" }), 422, "42P02"),
        (json!({ "sql": "delete from t where id = $1", "parameters": [[1]] }), 422, "42804"),
        (json!({ "sql": "begin" }), 422, "0A000"),
        (insert, 409, "23505"),
    ] {
        let response = server.post(PATH, &body).await;
        response.problem(status, "statement-failed");
        assert_eq!(response.json()["sqlstate"], state, "{body}");
    }

    let own = Grant { right: Right::Write, on: Some("t".into()), prefix: None };
    for (user, grant) in [("root", Grant::everywhere(Right::Admin)), ("writer", own)] {
        server.node.access().create_user(user).await.expect("created");
        server.node.access().set_grant(user, grant, true).await.expect("granted");
    }
    server.node.access().create_token("root", None).await.expect("a token");
    let token = server.node.access().create_token("writer", None).await.expect("a token");
    server.node.access().set_access_mode(AccessMode::Required).await.expect("secured");
    let bearer = format!("Bearer {}", token.secret);
    for (sql, status) in [
        ("insert into t values (2)", 200),
        ("drop table t", 403),
        ("insert into t values (3); delete from t where id = 2", 200),
        ("insert into t values (4); delete from t where id = 1 returning n", 403),
    ] {
        let body = json!({ "sql": sql }).to_string();
        let headers = [JSON, ("authorization", bearer.as_str())];
        assert_eq!(server.send("POST", PATH, &headers, body.as_bytes()).await.status, status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_repeats_cancels_and_lists_statements() -> anyhow::Result<()> {
    let server = Running::start().await;
    let client = Client::connect([server.address.to_string()]).await?;
    client.execute(CREATE).await?;
    assert_eq!(client.execute("insert into t values (1, 0), (2, 0)").await?.tag, "INSERT 0 2");
    for _ in 0..2 {
        let update = client.execute("update t set n = n + 1 where id = $1 returning n").param(1);
        let executed = update.request_id(RequestId::named(b"once")).await?;
        assert_eq!(executed.rows::<Value>()?, [json!({ "n": 1 })]);
    }
    let slow = client.execute("insert into t select 3, 0 from pg_sleep(1000)").deadline(PATIENCE);
    let error = slow.cancel_on(async {}).await.expect_err("is canceled");
    assert_eq!(error.sqlstate(), Some("57014"), "{error}");
    assert!(error.to_string().contains("user request"), "{error}");

    assert_eq!(client.execute("update t set n = n + 1").non_atomic().await?.count, 2);
    let pass = client.passes().await?.remove(0);
    assert_eq!(client.cancel_pass(pass.id).await?.state, "done");
    assert_eq!(server.get("/v1/passes").await.ok()["passes"][0]["rows_changed"], 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_takes_lists_and_declared_types() {
    let server = Running::start().await;
    let day = json!({ "type": "date", "value": "2026-03-01" });
    for (sql, parameters, count) in [
        ("create table t (id int primary key, due date)", json!([]), 0),
        ("insert into t select i, $1 + i from generate_series(1, 9) i", json!([day]), 9),
        ("delete from t where id in ($1)", json!([[]]), 0),
        ("delete from t where id in ($1)", json!([[1, "2", 10]]), 2),
        ("delete from t where id = any($1)", json!([[3]]), 1),
        ("update t set due = null where due in (?)", json!([["2026-03-05", "2026-03-06"]]), 2),
        ("delete from t where id not in ($1) and due is null", json!([[4]]), 1),
    ] {
        let result = server.post(PATH, &json!({ "sql": sql, "parameters": parameters })).await;
        assert_eq!(result.ok()["count"], count, "{sql}");
    }
    let left = json!({ "sql": "select array_agg(id order by id) as ids from t" });
    assert_eq!(server.post("/v1/sql", &left).await.ok()["rows"][0]["ids"], json!([4, 6, 7, 8, 9]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rest_import_does_not_turn_a_json_string_into_a_number() {
    let server = Running::start().await;
    server.post(PATH, &json!({ "sql": "create table t (j jsonb)" })).await.ok();
    let lines = ["1", "\"1\""].map(|it| json!({ "value": { "j": it } }).to_string()).join("\n");
    let ndjson = [("content-type", "application/x-ndjson")];
    server.send("POST", "/v1/tables/t/import", &ndjson, lines.as_bytes()).await.ok();
    let delete = json!({ "sql": r#"delete from t where j = '"1"'"# });
    assert_eq!(server.post(PATH, &delete).await.ok()["count"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_statements_of_a_request_are_one_transaction() -> anyhow::Result<()> {
    let server = Running::start().await;
    let client = Client::connect([server.address.to_string()]).await?;
    client.execute(CREATE).await?;
    let sql = "insert into t values ($1, 5); update t set n = n - $2 returning n;";
    let request = |amount: i32| client.execute(sql).param(1).param(amount);
    for (failing, state) in [
        (request(6), "23514"),
        (request(1).param(3), "42P02"),
        (request(1).non_atomic(), "0A000"),
        (request(1).request_id(RequestId::named(b"once")), "0A000"),
    ] {
        assert_eq!(failing.await.expect_err("fails").sqlstate(), Some(state));
    }
    assert_eq!(request(2).await?.rows::<Value>()?, [json!({ "n": 3 })]);
    assert_eq!(client.execute("delete from t where n = 3").await?.count, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_by_name_has_the_table_with_its_unique_constraints_and_its_copies() {
    let server = Running::start().await;
    for sql in [CREATE, "alter table t add unique (n, id)", "create table t2 (id int)"] {
        server.post(PATH, &json!({ "sql": sql })).await.ok();
    }
    let staged = server.post("/v1/tables/t/stage", &json!({})).await;
    assert!(staged.status < 300, "{}", staged.text());
    let listed = server.get("/v1/tables?name=t").await.ok();
    let tables = listed["tables"].as_array().expect("tables");
    assert_eq!(tables.iter().map(|it| it["name"].clone()).collect::<Vec<_>>(), ["t", "t:next"]);
    let uniques = json!([{ "name": "t_n_id_key", "columns": ["n", "id"] }]);
    assert_eq!(tables[0]["schema"]["uniques"], uniques);
    assert_eq!(server.get("/v1/tables?name=none").await.ok()["tables"], json!([]));
}
