//! No other interface breaks a foreign key.

use breccia_client::Client;
use serde_json::json;

use super::Served;
use crate::support::NDJSON;

#[tokio::test(flavor = "multi_thread")]
async fn only_sql_changes_the_tables_of_a_foreign_key() {
    let served = Served::start().await;
    let mut connection = served.connect().await;
    connection
        .check(&[
            ("create table parent (id int primary key)", ""),
            ("create table child (id int primary key, parent int references parent)", ""),
            ("insert into parent values (1); insert into child values (1, 1)", ""),
        ])
        .await;

    let http = &served.http;
    let orphan = r#"{"id":2,"parent":9}"#;
    let line = json!({ "key": "2", "value": orphan }).to_string();
    let batch = json!({ "commands": [{ "op": "delete", "key": "1" }] });
    for answer in [
        http.put("/v1/tables/child/rows/2", orphan.as_bytes()).await,
        http.delete("/v1/tables/parent/rows/1").await,
        http.post("/v1/tables/parent/batch", &batch).await,
        http.send("POST", "/v1/tables/child/import", &[NDJSON], line.as_bytes()).await,
        http.delete("/v1/tables/parent").await,
        http.post("/v1/statements", &json!({ "sql": "insert into child values (2, 9)" })).await,
    ] {
        assert!(answer.status >= 400 && answer.text().contains("foreign key"), "{}", answer.text());
    }

    let client = Client::connect([http.address.to_string()]).await.expect("a client");
    let child = client.table("child").await.expect("a table");
    let parent = client.table("parent").await.expect("a table");
    for error in [
        child.put("2", orphan).await.err(),
        parent.delete("1").await.err(),
        client.transact().put(&child, "2", orphan).await.err(),
    ] {
        assert!(
            error.as_ref().is_some_and(|it| it.to_string().contains("foreign key")),
            "{error:?}"
        );
    }
    connection.check(&[("table parent; table child", "1,1|1")]).await;
}
