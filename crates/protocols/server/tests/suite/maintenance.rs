//! The REST routes for maintenance and backups, on one node.

use breccia_node::backup::{BackupConfig, BackupLocation};
use breccia_testkit::cluster::Cluster;
use breccia_testkit::waiting::wait_until;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{JSON, Running};

/// A cluster of one node that has a row, and the node's directory.
async fn one_node() -> (Running, Vec<TempDir>) {
    let Cluster { mut nodes, directories } = Cluster::start(1).await;
    let server = Running::serve(nodes.remove(0), |config| config).await;
    server.create("t", "plain").await;
    server.put("/v1/tables/t/rows/k", b"v").await.ok();
    (server, directories)
}

/// Starts a backup or a drill, and returns the member of the status that reports its end.
async fn run(server: &Running, path: &str, member: &str) -> Value {
    let started = server.send("POST", path, &[], b"").await;
    assert_eq!(started.status, 202, "{}", started.text());
    let number = started.json()["number"].as_u64().expect("a number");
    let result = async || server.get("/v1/backups/status").await.ok()[member].clone();
    wait_until(member, async || result().await["number"].as_u64() >= Some(number)).await;
    result().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_has_nothing_to_move_or_recover_and_is_not_safe_to_stop() {
    let (server, _directories) = one_node().await;
    let nodes = server.get("/v1/nodes").await.ok();
    let id = nodes["nodes"][0]["id"].as_str().expect("an id");

    let plan = server.post("/v1/plan", &json!({})).await.ok();
    assert_eq!((&plan["moves"], &plan["replicas_min"]), (&json!([]), &json!(1)), "{plan}");
    assert_eq!(plan["load"]["enabled"], true, "{plan}");
    server.send("PUT", "/v1/settings", &[JSON], br#"{"balance_load":false}"#).await.ok();
    server.node.activity().slots.backfill(&[7], 1_000);
    let load = async || server.post("/v1/plan", &json!({})).await.ok()["load"].clone();
    wait_until("a hot slot is reported", async || load().await["notes"][0].is_string()).await;
    let load = load().await;
    assert_eq!(load["enabled"], false, "{load}");
    assert_eq!(load["nodes"][0]["requests_per_second"], 100, "{load}");
    server
        .post("/v1/plan", &json!({ "drain": ["nowhere"] }))
        .await
        .problem(400, "invalid-argument");

    let stop = server.get(&format!("/v1/nodes/{id}/safe-to-stop")).await;
    assert_eq!((stop.status, &stop.json()["safe"]), (409, &json!(false)), "{}", stop.text());
    assert!(stop.json()["needed_by"].as_array().expect("shards").contains(&json!("s0")));
    server.get("/v1/nodes/nowhere/safe-to-stop").await.problem(400, "invalid-argument");

    for lost in [id, "nowhere"] {
        let request = json!({ "lost": [lost], "confirm": true });
        server.post("/v1/recover", &request).await.problem(400, "invalid-argument");
    }
    server.get("/v1/tables/t/rows/k").await.ok();
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_counts_the_rows_of_a_shard_and_rejects_an_unknown_one() {
    let (server, _directories) = one_node().await;
    let shards = server.get("/v1/shards").await.ok();
    let mut rows = 0;
    for shard in shards["shards"].as_array().expect("shards") {
        let check = server.post("/v1/check", &json!({ "shard": shard["name"] })).await.ok();
        assert_eq!((&check["shard"], &check["equal"]), (&shard["name"], &json!(true)), "{check}");
        assert_eq!(check["replicas"][0]["verdict"], "equal", "{check}");
        if shard["name"] != "meta" {
            rows += check["replicas"][0]["rows"].as_u64().expect("a count");
        }
    }
    assert!(rows >= 1);
    for shard in ["s9999", "7", "s", ""] {
        server.post("/v1/check", &json!({ "shard": shard })).await.problem(400, "invalid-argument");
    }
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_made_listed_drilled_and_scheduled() {
    let (server, _directories) = one_node().await;
    assert_eq!(server.get("/v1/backups/status").await.ok()["url"], Value::Null);
    let rejected = server.send("POST", "/v1/backups", &[], b"").await;
    assert!(
        rejected.status >= 400 && rejected.text().contains("backup-url"),
        "{}",
        rejected.text()
    );

    let store = tempfile::tempdir().expect("a folder");
    server
        .node
        .backups()
        .enable_backups(BackupConfig::new(BackupLocation::directory(store.path()), None));
    let backup = run(&server, "/v1/backups", "last_complete").await;
    let list = server.get("/v1/backups").await.ok();
    assert_eq!(list["backups"][0]["number"], backup["number"], "{list}");
    assert_eq!(list["backups"][0]["bytes"], backup["bytes"], "{list}");
    let drill = run(&server, "/v1/backups/drill", "last_drill").await;
    assert_eq!((&drill["backup"], &drill["failure"]), (&backup["number"], &Value::Null), "{drill}");

    let pin = format!("/v1/backups/pin?number={}", backup["number"]);
    for (method, is_pinned) in [("PUT", true), ("DELETE", false)] {
        assert_eq!(server.send(method, &pin, &[], b"").await.ok()["pinned"], is_pinned);
        assert_eq!(server.get("/v1/backups").await.ok()["backups"][0]["pinned"], is_pinned);
        server
            .send(method, "/v1/backups/pin?number=9", &[], b"")
            .await
            .problem(400, "invalid-argument");
    }
    assert_eq!(
        server.send("POST", "/v1/backups/cancel", &[], b"").await.ok()["number"],
        Value::Null
    );

    let seconds = backup["taken_at_micros"].as_i64().expect("a time") / 1_000_000;
    let metrics = server.get("/metrics").await;
    let gauge = format!("\nbreccia_backup_last_timestamp_seconds {seconds}\n");
    assert!(metrics.text().contains(&gauge), "{}", metrics.text());
    assert!(!metrics.text().contains("\nbreccia_backup_drill_last_timestamp_seconds 0\n"));

    let path = "/v1/backups/schedule";
    let schedule =
        json!({ "interval_seconds": 3600, "keep_seconds": 7200, "keep_daily_seconds": null });
    server.send("PUT", path, &[JSON], schedule.to_string().as_bytes()).await.ok();
    let never = br#"{"interval_seconds": 0}"#;
    server.send("PUT", path, &[JSON], never).await.problem(400, "invalid-argument");
    assert_eq!(server.get("/v1/backups/status").await.ok()["schedule"], schedule);
    server.delete(path).await.ok();
    assert_eq!(server.get("/v1/backups/status").await.ok()["schedule"], Value::Null);
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verifying_a_backup_returns_its_counts_or_names_the_damage() {
    let (server, _directories) = one_node().await;
    let verify = async |query: &str| {
        server.send("POST", &format!("/v1/backups/verify{query}"), &[], b"").await
    };
    assert!(verify("").await.problem(400, "invalid-argument").contains("backup-url"));
    let store = tempfile::tempdir().expect("a folder");
    server
        .node
        .backups()
        .enable_backups(BackupConfig::new(BackupLocation::directory(store.path()), None));
    run(&server, "/v1/backups", "last_complete").await;
    server.put("/v1/tables/t/rows/later", b"v").await.ok();
    let backup = run(&server, "/v1/backups", "last_complete").await;

    let (newest, first) = tokio::join!(verify(""), verify("?number=1&timeout_ms=60000"));
    let (newest, first) = (newest.ok(), first.ok());
    for member in ["number", "taken_at_micros", "shards", "bytes"] {
        assert_eq!(newest[member], backup[member], "{member}");
    }
    assert_eq!((&first["rows"], &newest["rows"]), (&json!(1), &json!(2)));
    verify("?number=9").await.problem(400, "invalid-argument");

    let list = server.get("/v1/backups").await.ok();
    let cluster = list["backups"][0]["cluster"].as_str().expect("an id");
    std::fs::remove_dir_all(store.path().join(cluster).join("data/2")).expect("removes pieces");
    let damaged = verify("").await;
    assert!(damaged.status >= 500 && damaged.text().contains("data/2/"), "{}", damaged.text());
    verify("?number=1").await.ok();
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_is_split_and_the_policy_is_changed() {
    let (server, _directories) = one_node().await;
    let split = server.post("/v1/splits", &json!({ "shard": "s0", "at": 10 })).await.ok();
    assert_eq!(split["children"][1]["slot_first"], 10, "{split}");
    for request in [json!({ "shard": "s0" }), json!({ "shard": "s1", "at": 70_000 })] {
        server.post("/v1/splits", &request).await.problem(400, "invalid-argument");
    }
    let policy = br#"{"above_bytes": 2000000}"#;
    server.send("PUT", "/v1/splits/policy", &[JSON], policy).await.ok();
    assert_eq!(server.get("/v1/splits").await.ok()["above_bytes"], 2_000_000);
    server.get("/v1/tables/t/rows/k").await.ok();
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintenance_periods_are_validated_listed_and_ended() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.peering.as_mut().expect("a cluster").zone = "a".to_owned();
    })
    .await;
    let server = Running::serve(cluster.nodes.remove(0), |config| config).await;
    let start = async |path: &str, seconds: u64| {
        let body = json!({ "seconds": seconds }).to_string();
        server.send("PUT", path, &[JSON], body.as_bytes()).await
    };
    let until =
        async || server.get("/v1/nodes").await.ok()["nodes"][0]["maintenance_until_micros"].clone();
    let zone = "/v1/zones/a/maintenance";
    let node = format!("/v1/nodes/{}/maintenance", server.node.id());
    for seconds in [0, 86_401, u64::MAX] {
        start(zone, seconds).await.problem(400, "invalid-argument");
    }
    let unknown = start("/v1/zones/b/maintenance", 60).await.problem(400, "invalid-argument");
    assert!(unknown.contains("its zones are a"), "{unknown}");
    server.delete("/v1/nodes/nowhere/maintenance").await.problem(400, "invalid-argument");
    server.get("/v1/zones/b/safe-to-stop").await.problem(400, "invalid-argument");
    assert_eq!(server.get("/v1/zones/a/safe-to-stop").await.status, 409);
    let mistaken = server.get("/v1/nodes/a/safe-to-stop").await.problem(400, "invalid-argument");
    assert!(mistaken.contains("--zone"), "{mistaken}");

    start(zone, 3_600).await.ok();
    let both = start(&node, 86_400).await.ok();
    assert_eq!(server.get("/v1/maintenance").await.ok(), both);
    assert_eq!(both["periods"][0]["zone"], "a");
    assert_eq!(until().await, both["periods"][1]["until_micros"]);
    server.delete(&node).await.ok();
    assert_eq!(until().await, both["periods"][0]["until_micros"]);
    for _ in 0..2 {
        assert_eq!(server.delete(zone).await.ok(), json!({ "periods": [] }));
    }
    assert_eq!(until().await, Value::Null);
    server.node.shutdown().await;
}
