//! Transactions through REST and gRPC.

mod client;
mod isolation;

use breccia_api::v1;
use breccia_api::v1::key_value_client::KeyValueClient;
use breccia_api::v1::multiplex_client::MultiplexClient;
use breccia_api::v1::transaction_command::{Check, Step};
use breccia_testkit::waiting::wait_until;
use breccia_types::{AccessMode, Grant, Right};
use prost::Message;
use serde_json::{Value, json};
use tonic::Code;

use crate::support::{JSON, Running};

const PATH: &str = "/v1/transactions";

async fn start() -> Running {
    let server = Running::start().await;
    server.create("t", "plain").await;
    server.create("prices", "versioned").await;
    server.create("sold", "monoid:sum:i64").await;
    server
}

fn put(key: &str, value: &str) -> Value {
    json!({ "table": "t", "op": "put", "key": key, "value": value })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_over_three_kinds_of_table_is_applied_once_or_not_at_all() {
    let server = start().await;
    server.put("/v1/tables/t/rows/cart", b"shoe").await.ok();
    let order = json!({ "commands": [
        { "table": "sold", "op": "merge", "key": "shoe", "operand": "1" },
        { "table": "t", "op": "delete", "key": "cart" },
        { "table": "t", "op": "check", "key": "cart", "expected": "shoe" },
        { "table": "t", "op": "check", "key": { "base64": "/w==" }, "expected": null },
        { "table": "t", "op": "put", "key": "order", "value": "shoe", "ttl_ms": 3_600_000 },
        { "table": "prices", "op": "cas", "key": "shoe", "new": "9" },
    ]});
    let headers = [JSON, ("idempotency-key", "order-17")];
    let first = server.send("POST", PATH, &headers, order.to_string().as_bytes()).await.ok();
    let retry = server.send("POST", PATH, &headers, order.to_string().as_bytes()).await.ok();
    assert_eq!(first, retry);
    let other = json!({ "commands": [order["commands"][0]] }).to_string();
    server.send("POST", PATH, &headers, other.as_bytes()).await.problem(422, "request-id-reused");

    server.get("/v1/tables/t/rows/cart").await.problem(404, "no-such-row");
    assert!(server.get("/v1/tables/t/rows/order").await.ok()["expires_at_micros"].is_i64());
    let price = server.get("/v1/tables/prices/rows/shoe").await.ok();
    assert_eq!(price["version_micros"], first["committed_at_micros"]);

    server.delete("/v1/tables/prices/rows/shoe").await.ok();
    let detail = server.post(PATH, &order).await.problem(409, "guard-failed");
    assert!(detail.contains("command 2"), "{detail}");
    server.get("/v1/tables/prices/rows/shoe").await.problem(404, "no-such-row");
    assert_eq!(server.get("/v1/tables/sold/rows/shoe").await.ok()["presented"], 1);

    let metrics = server.get("/metrics").await;
    assert!(metrics.text().contains(r#"method="POST /v1/transactions",status="200"} 2"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_parameter_other_than_the_timeout_is_rejected() {
    let server = start().await;
    let body = json!({ "commands": [put("_wA", "1")] });
    let response = server.post(&format!("{PATH}?key_encoding=base64url"), &body).await;
    let detail = response.problem(400, "invalid-argument");
    assert!(detail.contains("key_encoding"), "{detail}");
    server.get("/v1/tables/t/rows/_wA").await.problem(404, "no-such-row");
    server.post(&format!("{PATH}?timeout_ms=30000"), &body).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_in_one_command_is_explained_and_leaves_no_write_or_lock() {
    let server = start().await;
    let long = "k".repeat(65_536);
    for (mistake, hint) in [
        (json!({ "table": "t", "op": "check", "key": "k" }), "command 2: set `expected`"),
        (json!({ "table": "t", "op": "check", "key": "k", "value": "" }), "unknown field `value`"),
        (json!({ "table": "t", "op": "put", "key": "k", "vlaue": "" }), "unknown field `vlaue`"),
        (json!({ "table": "t", "op": "put", "key": "k" }), "command 2"),
        (json!({ "table": "t", "op": "get", "key": "k" }), "expected one of `check`, `put`"),
        (json!({ "table": "t", "key": "k" }), "missing field `op`"),
        (json!({ "op": "delete", "key": "k" }), "missing field `table`"),
        (json!(7), "an object with the fields table and op"),
        (json!({ "table": "t", "op": "merge", "key": "k", "operand": "1" }), "monoid"),
        (json!({ "table": "sold", "op": "merge", "key": "k", "operand": "x" }), "command 2"),
        (json!({ "table": "sold", "op": "check", "key": "k", "expected": null }), "monoid"),
        (json!({ "table": "t", "op": "check", "key": long, "expected": null }), "key-too-long"),
        (json!({ "table": "redis", "op": "delete", "key": "k" }), "Redis"),
        (json!({ "table": "typo", "op": "delete", "key": "k" }), "unknown-table"),
    ] {
        let body = json!({ "commands": [put("a", "1"), put("b", "1"), mistake] });
        let response = server.post(PATH, &body).await;
        assert_eq!(response.json()["actor"], "fix", "{hint}");
        assert!(response.text().contains(hint), "{hint} is not in {}", response.text());
    }
    for (body, hint) in [
        (json!({ "commands": [] }), "no commands"),
        (json!({}), "missing field `commands`"),
        (json!({ "commands": [put("a", "1")], "table": "t" }), "unknown field `table`"),
    ] {
        let detail = server.post(PATH, &body).await.problem(400, "invalid-argument");
        assert!(detail.contains(hint), "{detail}");
    }
    assert_eq!(server.node.transactions().metrics().locks, 0);
    assert_eq!(server.get("/v1/tables/t/rows").await.ok()["rows"], json!([]));
}

fn request(steps: impl IntoIterator<Item = Option<Step>>) -> v1::TransactRequest {
    let commands = steps.into_iter().map(|step| v1::TransactionCommand { table: "t".into(), step });
    v1::TransactRequest { commands: commands.collect(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_tells_an_empty_value_from_no_row_and_accepts_transactions_on_a_stream() {
    let server = start().await;
    server.post(PATH, &json!({ "commands": [put("a", ""), put("b", "1")] })).await.ok();
    let mut rows = KeyValueClient::new(server.channel().await);
    let check = |expected| Some(Step::Check(Check { key: "a".into(), expected }));
    let write = |command| Some(Step::Write(v1::Command { command }));
    let delete = v1::command::Delete { key: "b".into(), version_micros: None };
    let delete = write(Some(v1::command::Command::Delete(delete)));
    for (step, code) in [
        (check(None), Code::Aborted),
        (None, Code::InvalidArgument),
        (write(None), Code::InvalidArgument),
    ] {
        let status = rows.transact(request([delete.clone(), step])).await.expect_err("rejected");
        assert_eq!(status.code(), code, "{status}");
        assert!(status.message().contains("command 1"), "{status}");
    }
    server.get("/v1/tables/t/rows/b").await.ok();

    let call = v1::MultiplexedCall {
        method: "/breccia.v1.KeyValue/Transact".into(),
        request: request([delete, check(Some("".into()))]).encode_to_vec().into(),
        ..Default::default()
    };
    let calls = futures::stream::iter([v1::CallsRequest { calls: vec![call] }]);
    let stream = MultiplexClient::new(server.channel().await).calls(calls).await.expect("opens");
    let message = stream.into_inner().message().await.expect("no failure").expect("a result");
    assert_eq!(message.results[0].error, None);
    server.get("/v1/tables/t/rows/b").await.problem(404, "no-such-row");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_has_a_denied_transaction_but_not_a_permitted_one() {
    let (_directory, node) = breccia_testkit::cluster::alone().await;
    let server = Running::serve(node.clone(), |config| config).await;
    server.create("t", "plain").await;
    for (user, right) in [("root", Right::Admin), ("reader", Right::Read)] {
        node.access().create_user(user).await.expect("created");
        node.access().set_grant(user, Grant::everywhere(right), true).await.expect("granted");
    }
    node.access().create_token("root", None).await.expect("a token");
    let token = node.access().create_token("reader", None).await.expect("a token").secret;
    node.access().set_access_mode(AccessMode::Required).await.expect("secured");
    let bearer = format!("Bearer {token}");
    let headers = [JSON, ("authorization", bearer.as_str())];
    let check = json!({ "table": "t", "op": "check", "key": "a", "expected": null });
    for (command, status) in [(check, 200), (put("a", "1"), 403)] {
        let body = json!({ "commands": [command] }).to_string();
        assert_eq!(server.send("POST", PATH, &headers, body.as_bytes()).await.status, status);
    }
    wait_until("only the denial is recorded", async || {
        let records = node.access().audit_records(100).await.expect("records").items;
        records.iter().filter(|it| it.user == "reader").map(|it| &*it.action).eq(["write t"])
    })
    .await;
    node.shutdown().await;
}
