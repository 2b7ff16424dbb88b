//! Limits of connections and bodies, and the end of the server.

use breccia_api::v1;
use breccia_api::v1::key_value_client::KeyValueClient;
use breccia_node::{Node, NodeConfig};
use breccia_testkit::waiting::wait_until;
use futures::future::try_join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::support::{Answer, NDJSON, PATIENCE, Running, head};

#[tokio::test(flavor = "multi_thread")]
async fn one_connection_too_many_is_told_so_and_closed() {
    let server = Running::start_with(|mut config| {
        config.connections_max = 1;
        config
    })
    .await;
    let mut first = TcpStream::connect(server.address).await.expect("a connection");
    first.write_all(b"GET /health/live HTTP/1.1\r\nhost: t\r\n\r\n").await.expect("sent");
    let mut byte = [0];
    first.read_exact(&mut byte).await.expect("an answer");

    let mut second = TcpStream::connect(server.address).await.expect("a connection");
    let refused = Answer::read(&mut second).await;
    assert_eq!(refused.status, 503);
    assert_eq!(refused.headers["content-length"], refused.body.len().to_string());

    drop(first);
    let accepted = async { while !is_served(&server).await {} };
    timeout(PATIENCE, accepted).await.expect("the place of the first is free again");
}

/// Whether a new connection is taken. One that is refused may break off in any way.
async fn is_served(server: &Running) -> bool {
    let mut answer = Vec::new();
    let Ok(mut stream) = TcpStream::connect(server.address).await else {
        return false;
    };
    let request = head("GET", "/health/live", &[]) + "\r\n";
    let sent = stream.write_all(request.as_bytes()).await.is_ok();
    let read = stream.read_to_end(&mut answer).await.is_ok();
    sent && read && answer.starts_with(b"HTTP/1.1 200")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_is_too_long_is_refused_before_it_is_sent() {
    let server = Running::start().await;
    server.create("t", "plain").await;
    let mut stream = TcpStream::connect(server.address).await.expect("a connection");
    let length = [("content-length", "80000000")];
    let head = head("PUT", "/v1/tables/t/rows/k", &length) + "\r\n";
    stream.write_all(head.as_bytes()).await.expect("sent");
    Answer::read_checked(&mut stream, "PUT", "/v1/tables/t/rows/k")
        .await
        .problem(413, "body-too-long");
}

/// The uploads that wait for memory must leave flow-control window to the one that has it.
#[tokio::test(flavor = "multi_thread")]
async fn large_uploads_on_one_connection_take_turns() {
    let node = Node::open(NodeConfig { memory_bytes: 64 << 20, ..NodeConfig::in_memory() }).await;
    let server = Running::serve(node.expect("a node"), |config| config).await;
    let client = KeyValueClient::new(server.channel().await);
    let content = Some(v1::put_request::Content::Value(vec![7; 16 << 20].into()));
    let put =
        v1::PutRequest { table: "redis".into(), key: "k".into(), content, ..Default::default() };
    try_join_all((0..6).map(async |_| client.clone().put(put.clone()).await))
        .await
        .expect("written");
    assert_eq!(server.node.request_memory().usage().evictions, 0);
}

/// A paused stream of small pages used to be suspended in the middle of reading its next page.
#[tokio::test(flavor = "multi_thread")]
async fn paused_grpc_scans_hold_up_no_other_scan() {
    let server = Running::start().await;
    let rows: String =
        (0..100).map(|key| format!("{{\"key\":\"{key}\",\"value\":\"v\"}}\n")).collect();
    server.send("POST", "/v1/tables/redis/import", &[NDJSON], rows.as_bytes()).await.ok();
    let endpoint = Endpoint::from_shared(format!("http://{}", server.address)).expect("a uri");
    let channel = endpoint.initial_stream_window_size(1).connect().await.expect("a connection");
    let scan = v1::ScanRequest { table: "redis".into(), page_rows: 5, ..Default::default() };
    let mut paused = Vec::new();
    for _ in 0..40 {
        paused.push(KeyValueClient::new(channel.clone()).scan(scan.clone()).await.expect("starts"));
        let page = server.get("/v1/tables/redis/rows").await.ok();
        assert_eq!(page["rows"].as_array().map(Vec::len), Some(100));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_streams_hold_no_memory() {
    let server = Running::start().await;
    let mut health = HealthClient::new(server.channel().await);
    let _watch = health.watch(HealthCheckRequest::default()).await.expect("starts");
    let is_free = async || server.node.request_memory().usage().reserved_bytes == 0;
    wait_until("the stream has released its memory", is_free).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reductions_that_are_not_read_keep_no_slot() {
    let server = Running::start().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", server.address)).expect("a uri");
    let channel = endpoint.initial_stream_window_size(1).connect().await.expect("a connection");
    let count = v1::ReduceRequest {
        table: "redis".into(),
        reduction: "count".into(),
        ..Default::default()
    };
    let mut unread = Vec::new();
    for _ in 0..breccia_server::http::limits::SCANS_OPEN_MAX + 20 {
        unread.push(
            KeyValueClient::new(channel.clone()).reduce(count.clone()).await.expect("starts"),
        );
        let body = serde_json::json!({ "reduction": "count" });
        server.post("/v1/tables/redis/reduce", &body).await.ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_in_flight_are_answered_when_the_server_ends() {
    let mut server = Running::start().await;
    server.create("t", "plain").await;
    let row = b"{\"key\":\"a\",\"value\":\"1\"}";
    let mut stream = TcpStream::connect(server.address).await.expect("a connection");
    let length = [NDJSON, ("content-length", "23"), ("expect", "100-continue")];
    let head = head("POST", "/v1/tables/t/import", &length) + "\r\n";
    stream.write_all(head.as_bytes()).await.expect("sent");
    // The server asks for the body: the request is in its hands.
    let mut interim = [0; 25];
    stream.read_exact(&mut interim).await.expect("an interim answer");
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");

    server.stop.cancel();
    assert_eq!(row.len(), 23);
    stream.write_all(row).await.expect("sent");
    let answer = Answer::read_checked(&mut stream, "POST", "/v1/tables/t/import").await;
    assert_eq!(answer.ok()["rows_written"], 1);
    let ended = timeout(PATIENCE, &mut server.task).await.expect("the server ends");
    ended.expect("no panic").expect("no error");
    TcpStream::connect(server.address).await.expect_err("nobody listens");
}
