//! The consistency level `snapshot` over REST and gRPC, and in the Rust client.

use breccia_api::v1::parameterized_sql_client::ParameterizedSqlClient;
use breccia_api::v1::query_response::Event;
use breccia_api::v1::sql_client::SqlClient;
use breccia_api::{CONSISTENCY_METADATA, v1};
use breccia_client::Client;
use breccia_testkit::phases::{Phased, keys_apart, transfer};
use futures::TryStreamExt;
use serde_json::{Value, json};
use tonic::{Request, Response, Streaming};

use crate::support::{JSON, Running};

const SNAPSHOT: (&str, &str) = (CONSISTENCY_METADATA, "snapshot");
const COUNT: &str = "select count(*) as n from t";

fn consistent<M>(message: M) -> Request<M> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(SNAPSHOT.0, SNAPSHOT.1.parse().expect("ASCII"));
    request
}

async fn only_row(mut response: Response<Streaming<v1::QueryResponse>>) -> Value {
    let mut lines = Vec::new();
    while let Some(message) = response.get_mut().message().await.expect("runs") {
        if let Some(Event::Rows(rows)) = message.event {
            lines.extend(rows);
        }
    }
    serde_json::from_slice(&lines).expect("one row")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_honor_snapshot_and_other_reads_reject_it() {
    let server = Running::start().await;
    server.create("t", "plain").await;
    server.node.transactions().pause_resolver(true);
    let table = server.node.table("t").await.expect("a table");
    let tables = [table.clone(), table];
    let apply_half = async |prefix| {
        let keys = keys_apart(&server.node, &tables[0], prefix);
        Phased::prepare(&server.node, transfer(&tables, &keys, 1)).await.decide().await;
    };
    let post = async |body: Value| {
        server.send("POST", "/v1/sql", &[JSON, SNAPSHOT], body.to_string().as_bytes()).await
    };

    apply_half("a").await;
    assert_eq!(server.post("/v1/sql", &json!({ "sql": COUNT })).await.ok()["rows"][0]["n"], 1);
    assert_eq!(post(json!({ "sql": COUNT })).await.ok()["rows"][0]["n"], 2);

    apply_half("b").await;
    let query = v1::QueryRequest { sql: COUNT.to_owned(), ..Default::default() };
    let response = SqlClient::new(server.channel().await).query(consistent(query.clone())).await;
    assert_eq!(only_row(response.expect("starts")).await["n"], 4);

    apply_half("c").await;
    let query = v1::ParameterizedQueryRequest { query: Some(query), parameters: Vec::new() };
    let mut client = ParameterizedSqlClient::new(server.channel().await);
    assert_eq!(only_row(client.query(consistent(query)).await.expect("starts")).await["n"], 6);

    apply_half("d").await;
    let client = Client::connect([server.address.to_string()]).await.expect("connects");
    let rows = client.sql(COUNT).consistent().rows::<Value>().try_collect::<Vec<_>>().await;
    assert_eq!(rows.expect("runs"), [json!({ "n": 8 })]);

    let lookup = post(json!({ "sql": "select _key from t where _key = 'a0'" })).await;
    assert_eq!(lookup.ok()["rows"], json!([{ "_key": "a0" }]));
    let plan = post(json!({ "sql": "explain select _key from t where _key = 'a0'" })).await;
    assert!(plan.text().contains("Executor: analytical"), "{}", plan.text());
    let partial = post(json!({ "sql": COUNT, "allow_partial": true })).await;
    assert!(partial.problem(400, "invalid-argument").contains("partial result"));
    for path in ["/v1/tables/t/rows", "/v1/tables/t/rows/a0"] {
        let response = server.send("GET", path, &[SNAPSHOT], b"").await;
        assert!(response.problem(400, "invalid-argument").contains("only SQL"), "{path}");
    }
}
