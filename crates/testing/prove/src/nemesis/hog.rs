//! Clients that take as many connections and as much memory from a node as they can.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use breccia_api::v1::ScanRequest;
use breccia_api::v1::key_value_client::KeyValueClient;
use breccia_resources::budget::resident_bytes_max;
use breccia_testkit::faults::{Address, MEMORY_BUDGET_BYTES, OPEN_FILES_MAX};
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

use super::rows::{ROWS_WITHIN, Rows};
use crate::clients::HttpConnection;
use crate::cluster::Cluster;

/// The rows that slow clients scan, and those that they read one at a time.
const MEDIUM: Rows = Rows { name: "hog-medium", count: 100, bytes: 100_000, lives: None };
const LARGE: Rows = Rows { name: "hog-large", count: 1, bytes: 4 << 20, lives: None };
const SCAN_PATH: &str = "/v1/tables/redis/rows?prefix=hog-medium";
/// Clients of each kind. Without limits, they would need several times the memory that is allowed.
const CLIENTS: usize = 18;
/// How long an ordinary scan may take beside them. It queues behind them for memory.
const SCAN_WITHIN: Duration = Duration::from_secs(90);
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// Runs slow, half-open and very large clients against a node, then adds more idle connections than
/// it has descriptors.
///
/// # Errors
/// If an ordinary scan fails beside them, or a node exceeds its bound on resident memory.
pub(super) async fn hog(cluster: &Cluster, node: usize, hold: Duration) -> Result<()> {
    let targets = cluster.targets(ROWS_WITHIN);
    let address = *targets.nodes.get(node).context("no such node")?;
    MEDIUM.write(&targets, ROWS_WITHIN).await?;
    LARGE.write(&targets, ROWS_WITHIN).await?;
    cluster.reset_peak_memory()?;

    let mut clients = JoinSet::new();
    start_greedy_clients(&mut clients, address);
    sleep(hold / 2).await;
    let scan = timeout(SCAN_WITHIN, scan_until_admitted(address.http)).await;
    scan.map_err(Into::into)
        .flatten()
        .context("an ordinary scan failed while greedy clients were running")?;
    for _ in 0..OPEN_FILES_MAX {
        clients.spawn(send_and_stall(address.http, Arc::default()));
        clients.spawn(send_and_stall(address.resp, Arc::default()));
    }
    sleep(hold / 2).await;
    clients.shutdown().await;

    let bound = resident_bytes_max(MEMORY_BUDGET_BYTES);
    let peaks = cluster.peak_memory()?;
    ensure!(
        peaks.iter().all(|peak| *peak <= bound),
        "resident memory reached {peaks:?} bytes, but the bound is {bound}"
    );
    MEDIUM.delete(&targets, ROWS_WITHIN).await?;
    LARGE.delete(&targets, ROWS_WITHIN).await
}

/// Retries a scan for as long as the node is busy.
async fn scan_until_admitted(address: SocketAddr) -> Result<()> {
    loop {
        let response = HttpConnection::get(address, SCAN_PATH, SCAN_WITHIN).await?;
        let body = String::from_utf8_lossy(&response.body);
        if response.status == 200 {
            return Ok(());
        }
        ensure!(body.contains(r#""code":"busy""#), "{body}");
    }
}

fn start_greedy_clients(clients: &mut JoinSet<()>, Address { http, resp }: Address) {
    let get = |path: &str| {
        format!("GET {path} HTTP/1.1\r\nhost: hog\r\naccept: application/x-ndjson\r\n\r\n")
    };
    let value = "v".repeat(LARGE.bytes);
    let length = value.len();
    let put = format!(
        "PUT /v1/tables/redis/rows/hog-large-0 HTTP/1.1\r\nhost: hog\r\ncontent-length: {length}\r\n\r\n{value}"
    );
    let set = format!("*3\r\n$3\r\nSET\r\n$11\r\nhog-large-0\r\n${length}\r\n{value}\r\n");
    let unfinished = |request: &str| request.split_at(request.len() - 10).0.to_owned();
    let stalled = [
        (http, get(SCAN_PATH)),
        (http, get("/v1/tables/redis/rows/hog-large-0").repeat(4)),
        (resp, "GET hog-large-0\r\n".repeat(4)),
        (resp, "GET hog-medium-1\r\n".repeat(100_000)),
        (http, "GET /v1/tables HT".to_owned()),
        (http, unfinished(&put)),
        (resp, unfinished(&set)),
    ];
    for (address, request) in stalled {
        let request: Arc<str> = request.into();
        for _ in 0..CLIENTS {
            clients.spawn(send_and_stall(address, Arc::clone(&request)));
        }
    }
    for (address, request) in [(http, put), (resp, set)] {
        let request: Arc<str> = request.into();
        for _ in 0..CLIENTS / 6 {
            clients.spawn(send_and_read(address, Arc::clone(&request)));
        }
    }
    for _ in 0..CLIENTS {
        clients.spawn(scan_and_stall(http));
    }
}

/// The node may reject or close any of these connections.
async fn send(address: SocketAddr, request: &str) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().ok()?;
    // Otherwise the kernel, not the node, would hold most of an unread response.
    socket.set_recv_buffer_size(16 << 10).ok()?;
    let mut stream = timeout(CONNECT_WITHIN, socket.connect(address)).await.ok()?.ok()?;
    stream.write_all(request.as_bytes()).await.ok()?;
    Some(stream)
}

async fn send_and_stall(address: SocketAddr, request: Arc<str>) {
    let _stream = send(address, &request).await;
    pending().await
}

async fn send_and_read(address: SocketAddr, request: Arc<str>) {
    if let Some(mut stream) = send(address, &request).await {
        let _closed = copy(&mut stream, &mut sink()).await;
    }
}

async fn scan_and_stall(address: SocketAddr) {
    let Ok(endpoint) = Endpoint::from_shared(format!("http://{address}")) else { return };
    let Ok(channel) = endpoint.initial_stream_window_size(16 << 10).connect().await else { return };
    let request =
        ScanRequest { table: "redis".into(), prefix: MEDIUM.name.into(), ..ScanRequest::default() };
    let mut client = KeyValueClient::new(channel);
    let _stream = client.scan(request).await;
    pending().await
}
