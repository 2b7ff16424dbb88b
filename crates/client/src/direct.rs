//! Sends the rows of an import to the leaders of their shards, for the command line.
//!
//! This is only a shortcut. Every row that a leader does not confirm goes back to the caller, once
//! that leader can no longer write it, and the caller sends it in an ordinary import.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use breccia_api::{FUTURE_VERSIONS_METADATA, TABLE_ID_METADATA, v1};
use breccia_ring::slot_of;
use breccia_types::limits::DIRECT_IMPORT_LEASE;
use futures::future::{join_all, ready};
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Streaming;
use tonic::metadata::AsciiMetadataValue;

use crate::client::Client;
use crate::code::Code;
use crate::error::Error;
use crate::import::{ImportRow, ImportSummary, summary_of};
use crate::node::Node;
use crate::tables::TableDescription;
use crate::topology::{Address, Topology};

/// How often the leaders are looked up.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for looking up the leaders, for a probe, and for the headers of a response.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader may take for its share.
const SHARE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node that has failed gets no rows.
const AVOIDED_FOR: Duration = Duration::from_secs(30);
/// The allowance for a node whose clock runs slower than this machine's.
pub(crate) const LEASE_MARGIN: Duration = Duration::from_secs(1);

/// Rows in their order, divided into messages.
pub type RowMessages = Vec<Vec<ImportRow>>;

/// The options of direct imports.
#[derive(Debug, Clone, Copy)]
pub struct DirectOptions {
    /// Write only the rows whose keys are absent.
    pub if_absent: bool,
    /// Write versions that are more than 366 days in the future.
    pub future_versions: bool,
}

/// The leaders that accept the rows of one table.
#[derive(Debug)]
pub struct Leaders {
    client: Client,
    table: TableDescription,
    options: DirectOptions,
    cluster_id: String,
    known: Mutex<KnownLeaders>,
}

#[derive(Debug, Default)]
struct KnownLeaders {
    topology: Arc<Topology>,
    /// The nodes that have accepted an empty import, and have not failed since.
    usable: BTreeMap<Address, Node>,
    failed_at: HashMap<Address, Instant>,
}

/// Rows that are divided so that all rows of a key are together.
#[derive(Debug)]
pub struct Division {
    /// The rows of each usable leader.
    pub shares: Vec<LeaderShare>,
    /// The rows without a usable leader.
    pub others: RowMessages,
}

/// The rows for one leader.
#[derive(Debug)]
pub struct LeaderShare {
    node: Node,
    messages: RowMessages,
}

/// What a leader has done with its share.
#[derive(Debug, Default)]
pub struct ShareOutcome {
    /// The outcome of the rows that are not returned.
    pub summary: ImportSummary,
    /// The rows that must be sent again.
    pub returned: RowMessages,
    /// Whether the call broke, so that any of the returned rows may have been written.
    pub is_broken: bool,
}

/// A direct import that has not received rows yet.
struct OpenImport {
    rows: oneshot::Sender<RowMessages>,
    events: Streaming<v1::ImportResponse>,
}

impl Leaders {
    /// Connects to the nodes at their advertised addresses. Returns `None` unless at least two of
    /// them accept direct imports into the table.
    pub async fn find(
        client: &Client,
        table: &TableDescription,
        options: DirectOptions,
    ) -> Option<Self> {
        let nodes = client.nodes().await.ok().filter(|list| list.nodes.len() > 1)?;
        let leaders = Self {
            client: client.clone(),
            table: table.clone(),
            options,
            cluster_id: nodes.cluster,
            known: Mutex::default(),
        };
        leaders.refresh().await;
        (leaders.count() > 1).then_some(leaders)
    }

    /// The number of usable nodes.
    pub fn count(&self) -> usize {
        self.known.lock().usable.len()
    }

    /// Follows splits, changes of leaders and new nodes, for as long as it is polled.
    pub async fn follow(&self) -> Infallible {
        loop {
            sleep(REFRESH_INTERVAL).await;
            self.refresh().await;
        }
    }

    async fn refresh(&self) {
        let Ok(topology) = self.client.0.ask(CONTACT_TIMEOUT).await else { return };
        let untried = self.known.lock().update(topology);
        join_all(untried.into_iter().map(|address| self.probe(address))).await;
    }

    /// Sends an empty import, because an address can lead to another server from this machine.
    async fn probe(&self, address: Address) {
        let probing = async {
            let node = Node::new(Arc::clone(&address), &self.client.0.config).ok()?;
            self.open(&node).await?.send(Vec::new()).await.ok()?;
            Some(node)
        };
        if let Ok(Some(node)) = timeout(CONTACT_TIMEOUT, probing).await {
            self.known.lock().usable.insert(Arc::clone(&address), node);
        } else {
            self.avoid(&address);
        }
    }

    /// Divides rows by their leaders. If their order matters, the caller must finish all of them
    /// before it sends the next division, in which a key may have another leader.
    pub fn divide(&self, messages: RowMessages) -> Division {
        let known = self.known.lock();
        let mut shares: BTreeMap<Option<&Address>, RowMessages> = BTreeMap::new();
        for message in messages {
            let mut parts: BTreeMap<Option<&Address>, Vec<ImportRow>> = BTreeMap::new();
            for row in message {
                let slot = slot_of(self.table.options.partition, &row.0.key);
                parts.entry(known.topology.leader_of(slot)).or_default().push(row);
            }
            for (leader, rows) in parts {
                let leader = leader.filter(|leader| known.usable.contains_key(*leader));
                shares.entry(leader).or_default().push(rows);
            }
        }
        let mut division = Division { shares: Vec::new(), others: Vec::new() };
        for (leader, messages) in shares {
            match leader.and_then(|leader| known.usable.get(leader)) {
                Some(node) => division.shares.push(LeaderShare { node: node.clone(), messages }),
                None => division.others.extend(messages),
            }
        }
        division
    }

    /// Sends a share to its leader. Writing its rows twice must have the same result as writing
    /// them once.
    pub async fn send(&self, LeaderShare { node, messages }: LeaderShare) -> ShareOutcome {
        let Some(import) = self.open(&node).await else {
            self.avoid(&node.address);
            return ShareOutcome { returned: messages, ..ShareOutcome::default() };
        };
        let lease = Instant::now() + DIRECT_IMPORT_LEASE;
        match timeout(SHARE_TIMEOUT, import.send(messages.clone())).await {
            Ok(Ok(summary)) => {
                // Over a slow link, the end of every share would be sent twice.
                if Instant::now() > lease {
                    self.avoid(&node.address);
                }
                let returned = rows_at(messages, &summary.rows_returned);
                return ShareOutcome { summary, returned, is_broken: false };
            }
            // The node itself has ended the import.
            Ok(Err(Error::Refused { code, .. })) if code != Code::Other => {}
            _ => sleep_until(lease + LEASE_MARGIN).await,
        }
        self.avoid(&node.address);
        ShareOutcome { summary: ImportSummary::default(), returned: messages, is_broken: true }
    }

    /// Starts an import, and waits for the response headers, which prove that its lease has begun.
    async fn open(&self, node: &Node) -> Option<OpenImport> {
        let direct = v1::DirectImport {
            table: self.table.name.clone(),
            cluster: self.cluster_id.clone(),
            if_absent: self.options.if_absent,
        };
        let first = v1::ImportRequest { direct: Some(direct), ..Default::default() };
        let (rows, receiver) = oneshot::channel::<RowMessages>();
        let later = stream::once(receiver).flat_map(|rows| stream::iter(rows.unwrap_or_default()));
        let later = later.map(|rows| v1::ImportRequest {
            rows: rows.into_iter().map(|row| row.0).collect(),
            ..Default::default()
        });
        let mut request = tonic::Request::new(stream::once(ready(first)).chain(later));
        request.metadata_mut().insert(TABLE_ID_METADATA, self.table.id.get().into());
        if self.options.future_versions {
            let allow = AsciiMetadataValue::from_static("allow");
            request.metadata_mut().insert(FUTURE_VERSIONS_METADATA, allow);
        }
        let response = timeout(CONTACT_TIMEOUT, node.import().import(request)).await.ok()?.ok()?;
        Some(OpenImport { rows, events: response.into_inner() })
    }

    fn avoid(&self, address: &Address) {
        let mut known = self.known.lock();
        known.usable.remove(address);
        known.failed_at.insert(Arc::clone(address), Instant::now());
    }
}

impl KnownLeaders {
    /// Adopts a topology, and returns the nodes to probe.
    fn update(&mut self, topology: Arc<Topology>) -> Vec<Address> {
        self.usable.retain(|address, _| topology.nodes().contains(address));
        self.failed_at.retain(|_, at| at.elapsed() < AVOIDED_FOR);
        let mut untried = topology.nodes().to_vec();
        untried.retain(|it| !self.usable.contains_key(it) && !self.failed_at.contains_key(it));
        self.topology = topology;
        untried
    }
}

impl OpenImport {
    /// Sends all rows, and checks that the summary accounts for each of them.
    async fn send(self, messages: RowMessages) -> Result<ImportSummary, Error> {
        let sent: usize = messages.iter().map(Vec::len).sum();
        // If the call has ended, its events say why.
        let _ = self.rows.send(messages);
        let summary = summary_of(self.events, None).await?;
        let counted = summary.rows_written + summary.rows_skipped + summary.rows_failed;
        if counted + summary.rows_returned.len() as u64 != sent as u64 {
            return Err(Error::Unreadable { what: "an import whose summary lacks rows" });
        }
        Ok(summary)
    }
}

/// Keeps the rows at these ascending positions.
fn rows_at(mut messages: RowMessages, positions: &[u64]) -> RowMessages {
    let mut position = 0;
    messages.retain_mut(|rows| {
        rows.retain(|_| {
            let is_kept = positions.binary_search(&position).is_ok();
            position += 1;
            is_kept
        });
        !rows.is_empty()
    });
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_positions_of_returned_rows_count_across_messages() {
        let rows = |lines: &[u64]| -> Vec<ImportRow> {
            lines.iter().map(|line| ImportRow::put("k", "v").line(*line)).collect()
        };
        let messages = vec![rows(&[0, 1]), rows(&[2]), rows(&[3, 4, 5])];
        assert_eq!(rows_at(messages, &[1, 3, 5]), [rows(&[1]), rows(&[3, 5])]);
    }
}
