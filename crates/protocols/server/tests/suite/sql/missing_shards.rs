//! A query names the shards that it cannot read, before its deadline passes.

use breccia_server::Extensions;
use breccia_server::http::Config;
use breccia_testkit::cluster::{Cluster, SHARDS};
use breccia_testkit::waiting::wait_until;
use breccia_types::ShardId;
use futures::future::join_all;
use serde_json::{Value, json};

use crate::support::{ANALYTICAL, Running};

const ROWS: u32 = 16;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_shard_is_named_by_the_error_or_by_the_coverage() {
    let extensions = Extensions::default();
    let mut cluster = Cluster::start_with(3, |config| {
        config.replicas = config.shards.map(|_| 1);
        extensions.extend(config);
    })
    .await;
    let node = cluster.nodes[0].clone();
    let server = Running::serve(node.clone(), |config| Config { extensions, ..config }).await;
    server.create("t", "plain").await;
    for key in 0..ROWS {
        server.put(&format!("/v1/tables/t/rows/{key}"), b"v").await.ok();
    }
    let shards_of_last = || {
        let placement = node.placement();
        let shards = placement.shards().map(|(shard, _)| shard);
        shards.filter(|shard| cluster.nodes[2].leads(*shard)).collect::<Vec<ShardId>>()
    };
    wait_until("the last node has a shard", async || !shards_of_last().is_empty()).await;
    cluster.at_rest().await;
    let lost = Vec::from_iter(shards_of_last().iter().map(ToString::to_string));
    cluster.nodes.remove(2).shutdown().await;

    let query = async |timeout_ms: u32, body: Value| {
        server.post(&format!("/v1/sql?timeout_ms={timeout_ms}"), &body).await
    };
    let names_one = |problem: String| {
        let is_named = |shard| problem.contains(&format!("shard {shard} is unavailable"));
        assert!(lost.iter().any(is_named), "{lost:?}: {problem}");
    };
    let count = "select count(*) as n from t";
    let partial = json!({ "sql": count, "allow_partial": true });
    wait_until("the other shards respond", async || {
        let response = query(4_000, partial.clone()).await;
        response.status == 200
            && response.json()["coverage"]["shards_answered"] == SHARDS as usize - lost.len()
    })
    .await;
    // With the shorter deadline, the row executor has no time to wait for the shard.
    let mut readable = Value::Null;
    for timeout_ms in [1_500, 4_000] {
        let result = query(timeout_ms, partial.clone()).await.ok();
        let missing = result["coverage"]["missing"].as_array().expect("a list").iter();
        assert_eq!(Vec::from_iter(missing.map(|it| format!("s{}", it["shard"]))), lost);
        readable = result["rows"][0]["n"].clone();
    }
    for prefix in ["", ANALYTICAL] {
        let whole = query(2_000, json!({ "sql": format!("{prefix} {count}") })).await;
        names_one(whole.problem(503, "shard-unavailable"));
    }
    let lookups = (0..ROWS).map(|key| {
        let sql = "select _value from t where _key = $1";
        query(2_000, json!({ "sql": sql, "parameters": [key.to_string()] }))
    });
    let (found, failed): (Vec<_>, Vec<_>) =
        join_all(lookups).await.into_iter().partition(|response| response.status == 200);
    assert!(readable == found.len() && !failed.is_empty(), "{readable} rows, but {found:?}");
    failed.iter().for_each(|response| names_one(response.problem(503, "shard-unavailable")));
    cluster.shut_down().await;
}
