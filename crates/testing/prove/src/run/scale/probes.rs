//! Measures how soon writes, SQL, the creation of tables and the readiness check all work.

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use breccia_api::v1::Shard;
use breccia_client::{Client, ImportRow, TableOptions};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream;
use http_body_util::Full;
use hyper::Request;
use hyper::http::request::Builder;
use serde_json::{Value, json};

use crate::clients::HttpConnection;
use crate::retry::retry;
use crate::workload::slot_of;

/// A table that never changes, so that its count is known.
const TABLE: &str = "counted";
const ROWS: u64 = 1_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The requests that must succeed in a working cluster.
pub(super) struct Probes {
    /// The HTTP addresses of the nodes that must work.
    pub(super) nodes: Vec<SocketAddr>,
    /// The data shards.
    pub(super) shards: Vec<Shard>,
    /// How long each request is retried.
    pub(super) within: Duration,
}

/// The time after which each kind of request had succeeded.
pub(super) struct Recovery {
    writes: Duration,
    query: Duration,
    table: Duration,
    /// Readiness is checked last, so this is also the time after which everything worked.
    pub(super) ready: Duration,
}

/// Creates and fills the table that the probes count. The call is safe to retry.
pub(super) async fn create_counted_table(client: &Client) -> Result<()> {
    // An earlier attempt may have created the table.
    let _ = client.create_table(TABLE, TableOptions::default()).await;
    let rows = (0..ROWS).map(|row| ImportRow::put(row.to_string(), row.to_string())).collect();
    let table = client.table(TABLE).await?;
    let summary = table.import(stream::iter([rows])).deadline(REQUEST_TIMEOUT).await?;
    ensure!(summary.rows_written == ROWS, "some rows were rejected");
    Ok(())
}

impl Probes {
    /// Retries each request until it succeeds, and returns the times since `start`.
    pub(super) async fn run(&self, start: Instant) -> Result<Recovery> {
        let first = *self.nodes.first().context("no node is running")?;
        let last = *self.nodes.last().context("no node is running")?;
        let pairs = self.shards.iter().zip(self.nodes.iter().cycle());
        let writing = try_join_all(pairs.map(|(shard, node)| self.write(shard, *node)));
        let (writes, query, table) = tokio::try_join!(
            timed(start, writing),
            timed(start, self.count(last)),
            timed(start, self.create_table(first)),
        )?;
        // Any earlier, a node could be ready only because it has not noticed a failure yet.
        let checking = try_join_all(self.nodes.iter().map(|node| self.until_ready(*node)));
        let ready = timed(start, checking).await?;
        Ok(Recovery { writes, query, table, ready })
    }

    async fn write(&self, shard: &Shard, node: SocketAddr) -> Result<Bytes> {
        let slots = shard.slot_first..=shard.slot_last;
        let mut keys = (0..u32::MAX).map(|number| format!("probe-{number}"));
        let key = keys.find(|key| slots.contains(&slot_of(key))).context("a shard has no slots")?;
        let path = format!("/v1/tables/redis/rows/{key}");
        let attempt = || send(node, Request::put(&path), "written".to_owned());
        let written = retry(self.within, attempt).await;
        written.with_context(|| format!("{} accepts no write", shard.name))
    }

    /// Retries a query that fails, but not one whose result is wrong.
    async fn count(&self, node: SocketAddr) -> Result<()> {
        let query = json!({ "sql": format!("select count(*) as total from {TABLE}") });
        let attempt = || send(node, post("/v1/sql"), query.to_string());
        let body = retry(self.within, attempt).await.context("SQL fails")?;
        let result: Value = serde_json::from_slice(&body)?;
        let total = result.pointer("/rows/0/total").and_then(Value::as_u64);
        ensure!(total == Some(ROWS), "SQL did not count {ROWS} rows: {result}");
        Ok(())
    }

    async fn create_table(&self, node: SocketAddr) -> Result<Bytes> {
        let attempt = || {
            let table = json!({ "name": format!("probe_{}", rand::random::<u32>()) });
            send(node, post("/v1/tables"), table.to_string())
        };
        retry(self.within, attempt).await.context("no table can be created")
    }

    async fn until_ready(&self, node: SocketAddr) -> Result<Bytes> {
        let attempt = || send(node, Request::get("/health/ready"), String::new());
        retry(self.within, attempt).await.context("a node is not ready")
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { writes, query, table, ready } = self;
        write!(
            f,
            "writes worked after {writes:.1?}, SQL after {query:.1?}, table creation after \
             {table:.1?}, and all nodes were ready after {ready:.1?}"
        )
    }
}

async fn timed<T>(start: Instant, work: impl Future<Output = Result<T>>) -> Result<Duration> {
    work.await?;
    Ok(start.elapsed())
}

fn post(path: &str) -> Builder {
    Request::post(path).header("content-type", "application/json")
}

/// Sends a request on a new connection, and returns the body of a successful response.
async fn send(node: SocketAddr, request: Builder, body: String) -> Result<Bytes> {
    let request = request.header("host", node.to_string()).body(Full::new(Bytes::from(body)))?;
    let mut connection = HttpConnection::open(node, REQUEST_TIMEOUT).await?;
    let reply = connection.send(request, REQUEST_TIMEOUT).await?;
    ensure!(
        (200..300).contains(&reply.status),
        "{node} responds with status {}: {}",
        reply.status,
        String::from_utf8_lossy(&reply.body)
    );
    Ok(reply.body)
}
