//! The REST routes for indexes, on one node.

use breccia_testkit::waiting::wait_until;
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
