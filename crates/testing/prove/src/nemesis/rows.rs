//! Rows outside the checked histories, which are written and read as part of a fault.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use breccia_testkit::data::random_bytes;
use bytes::Bytes;
use futures::future::join_all;
use http_body_util::Full;
use hyper::Request;
use tokio::time::sleep;

use crate::clients::{HttpConnection, Targets};
use crate::cluster::Cluster;

/// Rows that use up what full disks have left: so many that each shard has some, their bytes, how
/// long one may take, and how often they are written at most.
const BALLAST_ROWS: usize = 24;
const BALLAST_BYTES: usize = 256 << 10;
pub(super) const BALLAST_WITHIN: Duration = Duration::from_millis(700);
const BALLAST_ROUNDS_MAX: usize = 20;
/// Rows that are deleted at the end, and their bytes.
const GONE_ROWS: usize = 600;
const GONE_BYTES: usize = 100_000;
/// What a node may take that has next to no rows, how much of that its rows may, and how soon after
/// the others were deleted.
const ROOM_BYTES: u64 = 128 << 20;
const ROOM_OF_ROWS_BYTES: u64 = 40 << 20;
const ROOM_WITHIN: Duration = Duration::from_secs(120);
// Or deleted rows that stay would not be noticed.
const _: () = assert!(ROOM_OF_ROWS_BYTES < GONE_ROWS as u64 * GONE_BYTES as u64);
/// How long many rows may take to be written, read or deleted.
pub(super) const ROWS_WITHIN: Duration = Duration::from_secs(60);
/// The pause before a row is written or read again.
const PAUSE: Duration = Duration::from_millis(100);

/// The rows that [`exhaust`] writes.
pub(super) const BALLAST: Rows =
    Rows { name: "ballast", count: BALLAST_ROWS, bytes: BALLAST_BYTES, lives: None };

/// Some rows of one kind.
pub(super) struct Rows {
    pub(super) name: &'static str,
    pub(super) count: usize,
    pub(super) bytes: usize,
    pub(super) lives: Option<Duration>,
}

impl Rows {
    fn path(&self, row: usize) -> String {
        format!("/v1/tables/redis/rows/{}-{row}", self.name)
    }

    pub(super) async fn ask(
        targets: &Targets,
        node: usize,
        request: hyper::http::request::Builder,
        body: Vec<u8>,
    ) -> Option<u16> {
        let node = targets.nodes.get(node % targets.nodes.len())?;
        let request = request.header("host", node.http.to_string());
        let request = request.body(Full::from(Bytes::from(body))).ok()?;
        let mut connection = HttpConnection::open(node.http, targets.deadline).await.ok()?;
        let reply = connection.send(request, targets.deadline).await.ok()?;
        Some(reply.status)
    }

    /// Whether a row was written, by one attempt at one node.
    async fn is_written(&self, targets: &Targets, node: usize, row: usize) -> bool {
        let lives = self.lives.map(|lives| format!("?ttl_ms={}", lives.as_millis()));
        let path = format!("{}{}", self.path(row), lives.unwrap_or_default());
        let body = random_bytes(row as u64, self.bytes);
        Self::ask(targets, node, Request::put(path), body).await == Some(200)
    }

    /// Writes all of them, however often each must be tried.
    pub(super) async fn write(&self, targets: &Targets, within: Duration) -> Result<()> {
        let start = Instant::now();
        for row in 0..self.count {
            let mut node = row;
            while !self.is_written(targets, node, row).await {
                if start.elapsed() > within {
                    bail!("{} was not written within {within:?}", self.path(row));
                }
                node += 1;
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    /// Makes sure that every node has every row.
    pub(super) async fn check(&self, targets: &Targets, within: Duration) -> Result<()> {
        let start = Instant::now();
        for node in 0..targets.nodes.len() {
            for row in 0..self.count {
                loop {
                    match Self::ask(targets, node, Request::get(self.path(row)), Vec::new()).await {
                        Some(200) => break,
                        Some(404) => bail!("{} is missing on node {node}", self.path(row)),
                        _ if start.elapsed() > within => {
                            bail!("cannot read {} from node {node}", self.path(row));
                        }
                        _ => sleep(PAUSE).await,
                    }
                }
            }
        }
        Ok(())
    }

    /// Deletes all of them.
    pub(super) async fn delete(&self, targets: &Targets, within: Duration) -> Result<()> {
        let start = Instant::now();
        for row in 0..self.count {
            let mut node = row;
            let path = self.path(row);
            let is_gone = |status| matches!(status, Some(200 | 204 | 404));
            while !is_gone(Self::ask(targets, node, Request::delete(&path), Vec::new()).await) {
                if start.elapsed() > within {
                    bail!("{path} was not deleted within {within:?}");
                }
                node += 1;
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }
}

/// Writes many rows, deletes them one by one, and waits until every node has given their room back.
///
/// # Errors
/// If one still has too much after two minutes, or rows cannot be written.
pub async fn check_room(cluster: &Cluster) -> Result<()> {
    let gone = Rows { name: "gone", count: GONE_ROWS, bytes: GONE_BYTES, lives: None };
    let targets = cluster.targets(ROWS_WITHIN);
    gone.write(&targets, ROWS_WITHIN).await?;
    gone.delete(&targets, ROWS_WITHIN).await?;
    let start = Instant::now();
    loop {
        let (taken, of_rows) = (cluster.disk_bytes(), cluster.row_bytes());
        if taken.iter().all(|bytes| *bytes <= ROOM_BYTES)
            && of_rows.iter().all(|bytes| *bytes <= ROOM_OF_ROWS_BYTES)
        {
            return Ok(());
        }
        if start.elapsed() > ROOM_WITHIN {
            bail!(
                "{ROOM_WITHIN:?} after all rows were deleted, the nodes still use {taken:?} bytes, \
                 of which {of_rows:?} are in row files"
            );
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Writes until no shard takes a write any more: nodes whose disks are full have room yet in files
/// that they have made before.
pub(super) async fn exhaust(targets: &Targets) -> Result<()> {
    for _ in 0..BALLAST_ROUNDS_MAX {
        let writes = (0..BALLAST_ROWS).map(|row| BALLAST.is_written(targets, row, row));
        if !join_all(writes).await.contains(&true) {
            return Ok(());
        }
    }
    bail!("shards still accept writes although the disks of most nodes are full")
}
