//! The metrics that the manual, the alerting rules and the dashboard use.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use breccia_client::Client;
use breccia_testkit::process::{Cluster, Node, peak_resident_bytes};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use futures::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const MANUAL: &str = include_str!("../../../../docs/monitoring.md");
const RESOURCES: &str = include_str!("../../../../docs/operate.md");
const ALERTS: &str = include_str!("../../../../packaging/monitoring/alerts.yaml");
const DASHBOARD: &str = include_str!("../../../../packaging/monitoring/dashboard.json");

fn metrics_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("breccia_") || word.starts_with("process_")).collect()
}

#[test]
fn every_metric_in_the_manual_the_alerts_and_the_dashboard_exists() {
    let cluster = Cluster::start();
    let node = &cluster.nodes[0];
    assert_eq!(Connection::open(&node.resp).ask(&["PING"]), "+PONG");
    let scraped = node.metrics();
    let samples = scraped.lines().filter(|line| !line.starts_with('#'));
    let existing: BTreeSet<_> = samples.flat_map(metrics_in).collect();
    let manual = [MANUAL, RESOURCES].concat();
    for used in [manual.as_str(), ALERTS, DASHBOARD].map(metrics_in) {
        let missing: Vec<_> = used.difference(&existing).collect();
        assert!(used.len() > 15 && missing.is_empty(), "{missing:?} among {used:?}");
    }
}

#[test]
fn the_rules_watch_the_metrics_that_the_manual_lists() {
    let rows = MANUAL.lines().filter(|line| line.starts_with("| `Breccia"));
    assert_eq!(rows.flat_map(metrics_in).collect::<BTreeSet<_>>(), metrics_in(ALERTS));
}

#[test]
fn every_alert_has_a_remedy_in_the_manual() {
    let alerts = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let listed = MANUAL.split('`').skip(1).step_by(2).filter(|code| code.starts_with("Breccia"));
    assert_eq!(alerts.collect::<BTreeSet<_>>(), listed.collect());
}

#[test]
fn the_process_metrics_agree_with_the_operating_system() {
    let now = || UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    let before = now();
    let (_folder, node) = Node::alone();
    // The boot time and the time since then are each rounded down.
    assert!((before - 2..=now()).contains(&node.metric("process_start_time_seconds")));
    let resident = node.metric("process_resident_memory_bytes");
    let peak = peak_resident_bytes(node.id()).expect("the node runs") as u64;
    assert!(resident.abs_diff(peak) < peak / 2, "{resident} against a peak of {peak}");
    let entries = |name| {
        std::fs::read_dir(format!("/proc/{}/{name}", node.id())).expect("lists").count() as u64
    };
    wait_for("the threads agree", || node.metric("process_threads") == entries("task"));
    // The scrape's own connection is counted.
    wait_for("the descriptors agree", || node.metric("process_open_fds") == entries("fd") + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_disk_space_of_request_ids_is_reported_without_that_of_the_rows() {
    const WRITES: u64 = 2_000;
    const VALUE_BYTES: usize = 1_000;
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--shards", "1"]);
    let of_shard = |name: &str| node.metric(&format!("breccia_shard_{name}_bytes{{shard=\"0\"}}"));
    node.run(&["table", "create", "t"]).ok();
    let client = Client::connect([node.http.as_str()]).await.expect("connects");
    let table = client.table("t").await.expect("exists");
    let mut random = StdRng::seed_from_u64(1);
    // The client gives each write a random id of 16 bytes, which the shard stores twice.
    let writes = (0..WRITES).map(|key| {
        let value: [u8; VALUE_BYTES] = random.random();
        table.put(key.to_string(), value.to_vec()).into_future()
    });
    try_join_all(writes).await.expect("writes");
    node.run(&["compact", "t"]).ok();

    wait_for("the ids are measured", || of_shard("request_id") > 24 * WRITES);
    let id_bytes = of_shard("request_id");
    assert!(id_bytes < 128 * WRITES, "{id_bytes}");
    assert!(of_shard("disk") > id_bytes + WRITES * VALUE_BYTES as u64);
}
