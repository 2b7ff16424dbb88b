//! The REST routes for statistics, on one node.

use std::time::Duration;

use breccia_types::{AccessMode, Grant, Right};
use serde_json::{Value, json};

use crate::support::Running;

fn pluck(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().expect("a list").iter().map(|item| item[field].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_sees_only_the_tables_and_keys_that_they_may_read() {
    let server = Running::start().await;
    server.node.activity().slow.set_threshold(Some(Duration::ZERO));
    for table in ["orders", "hidden"] {
        server.create(table, "plain").await;
        for key in ["a1", "b1", "b1"] {
            server.put(&format!("/v1/tables/{table}/rows/{key}"), key.as_bytes()).await.ok();
        }
    }
    let all = server.get("/v1/busy?table=orders").await.ok();
    assert_eq!(pluck(&all["keys"], "key"), ["b1", "a1"]);
    assert_eq!(pluck(&all["keys"], "writes"), [2, 1]);
    let traffic = server.get("/v1/traffic?span=day").await.ok();
    assert_eq!(pluck(&traffic["periods"], "writes").iter().flat_map(Value::as_u64).sum::<u64>(), 6);

    let on_prefix =
        Grant { right: Right::Read, on: Some("orders".into()), prefix: Some("a".into()) };
    let mut bearer = String::new();
    for (name, grants) in [
        ("root", vec![Grant::everywhere(Right::Admin)]),
        ("anna", vec![Grant::everywhere(Right::Observe), on_prefix]),
    ] {
        server.node.access().create_user(name).await.expect("created");
        for grant in grants {
            server.node.access().set_grant(name, grant, true).await.expect("granted");
        }
        bearer = format!(
            "Bearer {}",
            server.node.access().create_token(name, None).await.expect("a token").secret
        );
    }
    server.node.access().set_access_mode(AccessMode::Required).await.expect("secured");
    let get = async |path| server.send("GET", path, &[("authorization", &bearer)], b"").await.ok();

    let stats = get("/v1/stats").await;
    assert_eq!(pluck(&stats["tables"], "name"), ["orders"]);
    assert_eq!(stats["tables"][0]["total"]["rows"], 2);
    assert_eq!(pluck(&stats["tables"][0]["largest"], "key"), ["a1"]);
    assert_eq!(pluck(&get("/v1/busy").await["keys"], "key"), ["a1"]);
    let slow = get("/v1/slow").await;
    assert_eq!(
        json!(pluck(&slow["requests"], "table")),
        json!([null, null, null, "orders", "orders", "orders"])
    );
    assert_eq!(json!(pluck(&slow["requests"], "key")), json!([null, null, null, null, null, "a1"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_rejected_with_their_cause() {
    let server = Running::start().await;
    server.get("/v1/stats?table=nowhere").await.problem(404, "unknown-table");
    for path in ["/v1/slow?limit=0", "/v1/busy?limit=1001", "/v1/traffic?span=week"] {
        server.get(path).await.problem(400, "invalid-argument");
    }
    for shard in ["s999", "meta", "3"] {
        let compacted = server.post("/v1/tables/redis/compact", &json!({ "shard": shard })).await;
        compacted.problem(400, "invalid-argument");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_is_truncated_between_characters() {
    let server = Running::start().await;
    server.create("t", "versioned").await;
    server.put("/v1/tables/t/rows/k", "aäöü".as_bytes()).await.ok();
    for (bytes, value, length) in [(4, "aä", json!(7)), (7, "aäöü", Value::Null)] {
        for (path, pointer) in [("", "/rows/0"), ("/k", ""), ("/k/history", "/versions/0")] {
            let body =
                server.get(&format!("/v1/tables/t/rows{path}?value_bytes_max={bytes}")).await.ok();
            let row = body.pointer(pointer).expect("a row");
            assert_eq!((&row["value"], &row["value_bytes"]), (&json!(value), &length), "{path}");
        }
    }
}
