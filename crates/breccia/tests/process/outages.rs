//! Outages with a known date or cause are announced or prevented.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use breccia_testkit::process::{
    Cluster, Node, Process, Signal, breccia, run_with, start, wait_until_balanced,
};
use breccia_testkit::waiting::{PATIENCE, wait_for, wait_until};
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

const DAY: u64 = 24 * 60 * 60;
const TLS: [&str; 4] = ["--tls-cert", "tls.pem", "--tls-key", "tls.key"];

/// Writes a key and a chain whose certificates last so many seconds. Returns the present time.
fn write_chain(folder: &Path, lifetimes: &[u64]) -> u64 {
    let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    let key = rcgen::KeyPair::generate().expect("a key");
    let chain = lifetimes.iter().map(|seconds| {
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a name");
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now + seconds);
        params.self_signed(&key).expect("signs").pem()
    });
    fs::write(folder.join("tls.pem"), chain.collect::<String>()).expect("writes");
    fs::write(folder.join("tls.key"), key.serialize_pem()).expect("writes");
    now
}

#[test]
fn a_certificate_is_reported_by_every_node_before_and_after_it_expires() {
    let folders = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let other = start(folders[0].path(), None);
    let folder = folders[1].path();
    let now = write_chain(folder, &[7 * DAY, 9 * DAY]);
    let node = Node::start_with(folder, &[&TLS[..], &["--join", &other.peer]].concat());
    let expiry = "breccia_certificate_expiry_timestamp_seconds";
    assert_eq!(node.metric(expiry), now + 7 * DAY);
    assert_eq!(node.metric("breccia_certificate_issuer_expiry_timestamp_seconds"), now + 9 * DAY);
    let doctor_says = |code, text: &str| {
        wait_for(text, || {
            let said = other.run(&["doctor", "--json"]);
            said.code == code && said.out.contains(text)
        });
    };
    doctor_says(0, "(--tls-cert) expires at");
    doctor_says(0, "has an issuer that is valid only until");

    // The node loads the file within five seconds.
    write_chain(folder, &[12]);
    doctor_says(6, "(--tls-cert) expired at");
    other.run(&["secure", "mixed"]).ok();
    wait_for("`cert status` shows the expiry", || {
        node.run(&["cert", "status"]).out.contains("(--tls-cert) expired at")
    });

    fs::write(folder.join("tls.key"), "").expect("writes");
    doctor_says(6, "cannot be reloaded: tls.key has no private key");
    let now = write_chain(folder, &[90 * DAY]);
    wait_for("the certificate is renewed", || node.metric(expiry) == now + 90 * DAY);
    assert!(!other.run(&["doctor", "--json"]).ok().contains("--tls-cert"));
}

#[test]
fn a_probe_fails_for_a_node_that_is_down_or_has_no_leaders() {
    let folders = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    for folder in &folders {
        write_chain(folder.path(), &[DAY]);
    }
    let voter = Node::start_with(folders[0].path(), &TLS);
    let joining = [&TLS[..], &["--join", &voter.peer]].concat();
    let learner = Node::start_with(folders[1].path(), &joining);
    let address = voter.http.clone();
    let probe = || run_with(folders[0].path(), &["probe", &address, &learner.http], b"");
    wait_for("both nodes are serving", || probe().code == 0);
    voter.end_by(Signal::KILL);
    let said = probe();
    assert!(said.code == 1 && said.out.contains(&format!("{address} is not serving")), "{said:?}");
    wait_for("the learner has no leaders", || probe().out.contains("503 Service Unavailable"));
}

#[tokio::test]
async fn grpc_health_keeps_a_node_in_service_that_is_not_fully_ready() {
    let folder = tempfile::tempdir().expect("a folder");
    // The cluster is bootstrapped while the node can still write.
    assert!(start(folder.path(), None).end_by(Signal::TERM).success());
    let node = Node::start_with(folder.path(), &["--disk-reserve", "1000000GiB"]);
    let endpoint = Endpoint::from_shared(format!("http://{}", node.http)).expect("an address");
    let client = HealthClient::new(endpoint.connect().await.expect("connects"));
    let status = async |service: &str| {
        let request = HealthCheckRequest { service: service.to_owned() };
        client.clone().check(request).await.expect("responds").into_inner().status()
    };
    wait_until("it is not ready", async || status("ready").await == ServingStatus::NotServing)
        .await;
    wait_until("it is serving", async || status("").await == ServingStatus::Serving).await;
    assert_eq!(status("ready").await, ServingStatus::NotServing);
}

#[test]
fn a_streaming_query_survives_the_planned_stop_of_another_node() {
    const ROWS: usize = 40_000;
    let mut cluster = Cluster::start();
    let stopping = cluster.nodes.remove(0);
    let node = &cluster.nodes[0];
    let folder = tempfile::tempdir().expect("a folder");
    let ids: Vec<_> = (0..ROWS).map(|id| id.to_string()).collect();
    fs::write(folder.path().join("log.csv"), format!("id\n{}\n", ids.join("\n"))).expect("writes");
    let import = ["import", "log", "log.csv", "--key", "{id}", "--server", &node.http];
    run_with(folder.path(), &import, b"").ok();
    wait_until_balanced(node);

    // The result exceeds all buffers, so the query runs for as long as its output is not read.
    let sql = "select rpad(cast(id as text), 2000, '.') from log";
    let mut command = breccia(folder.path());
    command.args(["sql", "--format", "ndjson", sql, "--server", &node.http]).stdout(Stdio::piped());
    let mut query = Process::start(&mut command).expect("starts");
    let mut lines = BufReader::new(query.pipes().stdout.take().expect("piped")).lines();
    lines.next().expect("a row").expect("reads");
    wait_for("safe-to-stop mentions the query", || {
        let said = node.run(&["safe-to-stop", &stopping.peer]);
        said.code == 0 && said.err.contains("a query has been reading from this node")
    });

    std::thread::scope(|scope| {
        let stopped = scope.spawn(move || stopping.end_by(Signal::TERM));
        wait_for("no second node may stop", || node.run(&["safe-to-stop", &node.peer]).code == 1);
        let later = node.run(&["sql", "--format", "ndjson", "select id from log"]).ok();
        assert_eq!(later.lines().count(), ROWS);
        assert!(!stopped.is_finished(), "the node waits for the first query");
        assert_eq!(1 + lines.map_while(Result::ok).count(), ROWS);
        assert!(query.wait(PATIENCE).expect("waits").expect("ends").success());
        assert!(stopped.join().expect("ends").success());
    });
}
