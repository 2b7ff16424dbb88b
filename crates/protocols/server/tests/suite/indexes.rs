//! The REST routes for indexes, on one node.

use breccia_testkit::waiting::wait_until;
use breccia_types::{AccessMode, Grant, Right};
use serde_json::json;

use crate::support::Running;

#[tokio::test(flavor = "multi_thread")]
async fn creating_and_dropping_an_index_can_be_repeated() {
    let server = Running::start().await;
    let columns = json!([{ "name": "a/b", "type": "text" }, { "name": "c", "type": "integer" }]);
    server.post("/v1/tables", &json!({ "name": "t", "columns": columns })).await;
    let path = "/v1/tables/t/indexes";
    let definition = json!({ "columns": ["a/b", "c"] });
    for (status, created) in [(201, true), (200, false)] {
        let response = server.post(path, &definition).await;
        assert_eq!(response.status, status, "{}", response.text());
        assert_eq!(response.json()["created"], created);
    }
    wait_until("the index is built", async || {
        server.get(path).await.ok()["indexes"][0]["state"] == "ready"
    })
    .await;
    assert_eq!(server.get("/v1/indexes").await.ok()["indexes"][0]["name"], "a/b,c");

    server.post(path, &json!({ "columns": [] })).await.problem(400, "invalid-argument");
    server.post("/v1/tables/none/indexes", &definition).await.problem(404, "unknown-table");
    server.get("/v1/tables/none/indexes").await.problem(404, "unknown-table");
    for dropped in [true, false] {
        assert_eq!(server.delete(&format!("{path}/a%2Fb,c")).await.ok()["dropped"], dropped);
    }
    assert_eq!(server.get(path).await.ok(), json!({ "indexes": [] }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_hides_the_row_count_from_a_user_who_cannot_read_the_whole_table() {
    let server = Running::start().await;
    let columns = json!([{ "name": "a", "type": "integer" }]);
    server.post("/v1/tables", &json!({ "name": "t", "columns": columns })).await;
    server.put("/v1/tables/t/rows/secret", br#"{"a":1}"#).await.ok();
    let path = "/v1/tables/t/indexes";
    server.post(path, &json!({ "columns": ["a"] })).await;
    wait_until("the index is built", async || {
        server.get(path).await.ok()["indexes"][0]["state"] == "ready"
    })
    .await;

    let partial = Grant { right: Right::Read, on: Some("t".into()), prefix: Some("own/".into()) };
    // The administrator comes first, because a cluster cannot be secured without one.
    for (user, grant, rows) in [
        ("root", Grant::everywhere(Right::Admin), 1),
        ("reader", Grant::everywhere(Right::Read), 1),
        ("writer", Grant::everywhere(Right::Write), 0),
        ("tenant", partial, 0),
    ] {
        server.node.access().create_user(user).await.expect("created");
        server.node.access().set_grant(user, grant, true).await.expect("granted");
        let token = server.node.access().create_token(user, None).await.expect("a token");
        if user == "root" {
            server.node.access().set_access_mode(AccessMode::Required).await.expect("secured");
        }
        let bearer = format!("Bearer {}", token.secret);
        for path in [path, "/v1/indexes"] {
            let listed = server.send("GET", path, &[("authorization", &bearer)], b"").await.ok();
            assert_eq!(listed["indexes"][0]["rows"], rows, "{user} {path}");
        }
    }
}
