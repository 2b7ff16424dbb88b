//! Queries and reductions see whole transactions over REST and gRPC, and in the Rust client.

use std::sync::Arc;

use breccia_api::v1::parameterized_sql_client::ParameterizedSqlClient;
use breccia_api::v1::query_response::Event;
use breccia_api::v1::sql_client::SqlClient;
use breccia_api::{CONSISTENCY_METADATA, v1};
use breccia_client::Client;
use breccia_shard::reduce::Count;
use breccia_testkit::phases::{Phased, keys_apart, transfer};
use breccia_types::reduce::Scope;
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
async fn reads_wait_for_a_half_applied_transaction_with_or_without_the_name_snapshot() {
    let server = Running::start().await;
    server.create("t", "plain").await;
    let table = server.node.table("t").await.expect("a table");
    let tables = [table.clone(), table];
    // The resolver finishes such a transaction after a second.
    let apply_half = async |prefix| {
        let keys = keys_apart(&server.node, &tables[0], prefix);
        Phased::prepare(&server.node, transfer(&tables, &keys, 1)).await.decide().await;
    };
    let post = async |body: Value| {
        server.send("POST", "/v1/sql", &[JSON, SNAPSHOT], body.to_string().as_bytes()).await
    };

    apply_half("a").await;
    assert_eq!(server.post("/v1/sql", &json!({ "sql": COUNT })).await.ok()["rows"][0]["n"], 2);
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

    apply_half("e").await;
    let (counted, _) = server
        .node
        .reduce_with(&tables[0], &Count, &Scope::default(), &Arc::default())
        .await
        .expect("counts");
    assert_eq!(counted, Some(10));

    apply_half("f").await;
    let join =
        "select count(*) as n from t a join t b on b._key = a._key || '' where a._key >= 'f'";
    assert_eq!(post(json!({ "sql": join })).await.ok()["rows"][0]["n"], 2);
    let plan = post(json!({ "sql": "explain select _key from t where _key = 'a0'" })).await;
    assert!(plan.text().contains("Executor: rows"), "{}", plan.text());
}
