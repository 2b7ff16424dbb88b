//! A cluster of processes at fixed addresses, whose links, disks and clocks can be made to fail.
//!
//! This module returns errors where [`process`](crate::process) panics, so that a failed run can
//! keep its logs and data.

mod authority;
mod damage;
mod disk;
mod network;
mod node;
mod operator;
mod overview;
mod recovery;
mod splits;
mod syncs;
mod zones;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use futures::future::OptionFuture;
use tempfile::TempDir;

use self::authority::Rotating;
pub use self::disk::Fill;
use self::disk::SmallDisk;
pub use self::network::CLIENTS;
use self::network::Network;
use self::node::Node;
pub use self::node::set_wall_clock;
pub use self::operator::Operator;
pub use self::overview::ShardLeader;
pub use self::syncs::Syncs;
use crate::process::{Signal, peak_resident_bytes, reset_peak_resident_bytes};

/// The memory budget of each node, in bytes.
pub const MEMORY_BUDGET_BYTES: usize = 64 << 20;
/// Each node's limit on open files: the usual default of a login shell.
pub const OPEN_FILES_MAX: u64 = 1_024;
/// The port for the PostgreSQL protocol, if [`ClusterConfig::more`] has `--postgres`.
pub const POSTGRES_PORT: u16 = 7432;

const HTTP_PORT: u16 = 7400;
const RESP_PORT: u16 = 7379;
const PEER_PORT: u16 = 7500;
/// How often something is looked at that is waited for.
const POLL_EVERY: Duration = Duration::from_millis(25);
/// How long a question about the cluster's state may take.
const OVERVIEW_DEADLINE: Duration = Duration::from_secs(2);
/// The disk that a node gets if disks are to be filled.
const SMALL_DISK_MEBIBYTES: u32 = 512;

/// Where a node serves clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address {
    /// gRPC and REST.
    pub http: SocketAddr,
    /// The Redis protocol.
    pub resp: SocketAddr,
}

/// What a cluster is to be.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// The `breccia` binary.
    pub binary: PathBuf,
    /// How many nodes.
    pub nodes: usize,
    /// How many shards.
    pub shards: u32,
    /// Whether each node gets a network of its own, so that links can be cut. The process must
    /// have entered its own namespaces.
    pub has_network: bool,
    /// Whether each node gets a small disk of its own, likewise.
    pub has_small_disks: bool,
    /// Whether the binary has the service by which clients are to ask.
    pub has_service: bool,
    /// Whether nodes speak TLS among themselves, by a CA that is replaced all the time.
    pub has_tls: bool,
    /// More arguments for `serve`. In them, `{ip}` stands for the node's IP address.
    pub more: Vec<String>,
}

/// A running cluster. Its processes end with it.
pub struct Cluster {
    config: ClusterConfig,
    nodes: Vec<Node>,
    network: Option<Network>,
    disks: Vec<SmallDisk>,
    folder: TempDir,
    rotating: Option<Rotating>,
}

impl Cluster {
    /// Starts the nodes, the first one by itself, the others joining it.
    ///
    /// # Errors
    /// If a process cannot be started or does not get ready.
    pub async fn start(config: ClusterConfig, ready_within: Duration) -> Result<Self> {
        Self::start_with(config, &[], ready_within).await
    }

    /// Starts the nodes as [`Cluster::start`] does, with additional environment variables.
    ///
    /// # Errors
    /// If a process cannot be started or does not get ready.
    pub async fn start_with(
        config: ClusterConfig,
        environment: &[(String, String)],
        ready_within: Duration,
    ) -> Result<Self> {
        Self::set_up(config, environment)?.start_all(ready_within).await
    }

    fn set_up(config: ClusterConfig, environment: &[(String, String)]) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("breccia-prove-").tempdir()?;
        let network = match config.has_network {
            true => Some(Network::set_up(config.nodes).context("cannot set up the network")?),
            false => None,
        };
        let (mut nodes, mut disks) = (Vec::new(), Vec::new());
        for number in 0..config.nodes {
            let home = folder.path().join(format!("node-{number}"));
            std::fs::create_dir(&home)?;
            if config.has_small_disks {
                disks.push(SmallDisk::mount(home.join("disk"), SMALL_DISK_MEBIBYTES)?);
            }
            let at = match &network {
                Some(_) => Network::address(number),
                None => loopback(number),
            };
            let data = home.join(if config.has_small_disks { "disk/data" } else { "data" });
            nodes.push(Node::new(number, home, data, at, environment.to_vec()));
        }
        Ok(Self { config, nodes, network, disks, folder, rotating: None })
    }

    async fn start_all(mut self, ready_within: Duration) -> Result<Self> {
        for number in 0..self.nodes.len() {
            if number > 0 {
                self.join(number, ready_within).await?;
                continue;
            }
            self.start_node(number)?;
            self.until_ready(number, ready_within).await?;
            if self.config.has_tls {
                authority::secure(&self.node(0)?.address).await?;
            }
        }
        self.rotating = self.config.has_tls.then(|| Rotating::start(self.addresses()));
        Ok(self)
    }

    /// Starts a node without data, with a join token if it needs one. It keeps that for later starts, as in a
    /// file of settings.
    ///
    /// # Errors
    /// If it does not get ready in time.
    pub async fn join(&mut self, number: usize, within: Duration) -> Result<()> {
        // A rotation that begins ends the token.
        let _held = OptionFuture::from(self.rotating.as_ref().map(Rotating::hold)).await;
        if self.config.has_tls {
            self.node(number)?.token =
                Some(authority::join_token(&self.addresses(), within).await?);
        }
        self.start_node(number)?;
        self.until_ready(number, within).await
    }

    /// How often the CA was replaced, once that has happened again; `None` without TLS.
    ///
    /// # Errors
    /// If it does not happen in time.
    pub async fn rotations(&self, within: Duration) -> Result<Option<usize>> {
        let Some(rotating) = &self.rotating else { return Ok(None) };
        rotating.one_more(within).await.map(Some)
    }

    /// What it was started with.
    #[must_use]
    pub const fn config(&self) -> &ClusterConfig {
        &self.config
    }

    /// How many nodes there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Whether a node has been started, and has not been stopped since.
    #[must_use]
    pub fn is_started(&self, number: usize) -> bool {
        self.nodes.get(number).and_then(Node::id).is_some()
    }

    /// Starts a node that does not run.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn start_node(&mut self, number: usize) -> Result<()> {
        let all = self.nodes.iter();
        let peers: Vec<SocketAddr> =
            all.filter(|node| node.number != number).map(|node| node.peer).collect();
        let node = self.nodes.get_mut(number);
        node.with_context(|| format!("there is no node {number}"))?.start(
            &self.config,
            &peers,
            self.network.as_ref(),
        )
    }

    /// Ends a node at once, by SIGKILL, and waits until it has ended.
    ///
    /// # Errors
    /// If it had ended by itself, or cannot be waited for.
    pub async fn kill(&mut self, number: usize) -> Result<()> {
        let node = self.node(number)?;
        if let Some(how) = node.ended_by_itself() {
            bail!("node {number} exited before it was killed: {how}");
        }
        node.kill().await
    }

    /// Ends a node by SIGTERM. One that does not end in time is killed.
    ///
    /// # Errors
    /// If it did not end in time, or not with success.
    pub async fn terminate(&mut self, number: usize, within: Duration) -> Result<()> {
        self.node(number)?.terminate(within).await
    }

    /// Stops a node where it stands, by SIGSTOP.
    ///
    /// # Errors
    /// If it does not run.
    pub fn pause(&mut self, number: usize) -> Result<()> {
        self.node(number)?.signal(Signal::STOP)
    }

    /// Lets it go on.
    ///
    /// # Errors
    /// If it does not run.
    pub fn resume(&mut self, number: usize) -> Result<()> {
        self.node(number)?.signal(Signal::CONT)
    }

    /// Loses all that is on the disk of a node that does not run. When it starts again it
    /// joins the others.
    ///
    /// # Errors
    /// If the directory cannot be removed.
    pub fn wipe(&mut self, number: usize) -> Result<()> {
        self.node(number)?.wipe()
    }

    /// Has the clock of a node be so many seconds ahead from its next start on.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn set_clock(&mut self, number: usize, ahead: i64) -> Result<()> {
        self.node(number)?.clock_ahead = ahead;
        Ok(())
    }

    /// What the data of each node takes on its disk.
    #[must_use]
    pub fn disk_bytes(&self) -> Vec<u64> {
        self.nodes.iter().map(Node::disk_bytes).collect()
    }

    /// What the rows of each node take of that.
    #[must_use]
    pub fn row_bytes(&self) -> Vec<u64> {
        self.nodes.iter().map(Node::row_bytes).collect()
    }

    /// The most resident memory that each running node has had, in bytes.
    ///
    /// # Errors
    /// If a node has exited.
    pub fn peak_memory(&self) -> Result<Vec<usize>> {
        self.nodes.iter().filter_map(Node::id).map(|id| Ok(peak_resident_bytes(id)?)).collect()
    }

    /// Restarts the measurement of [`Cluster::peak_memory`].
    ///
    /// # Errors
    /// If a node has exited.
    pub fn reset_peak_memory(&self) -> Result<()> {
        Ok(self.nodes.iter().filter_map(Node::id).try_for_each(reset_peak_resident_bytes)?)
    }

    /// Whether the nodes have small disks.
    #[must_use]
    pub const fn has_small_disks(&self) -> bool {
        self.config.has_small_disks
    }

    /// Drops what one node sends to another. The connections stay open.
    ///
    /// # Errors
    /// If there is no network of its own.
    pub fn cut(&self, from: usize, to: usize) -> Result<()> {
        self.network()?.cut(from, to)
    }

    /// Blocks what one node sends to the peer port of another, as a firewall would. Unlike with
    /// [`Cluster::cut`], connections in the opposite direction keep working.
    ///
    /// # Errors
    /// If there is no network of its own.
    pub fn block_peer_port(&self, from: usize, to: usize) -> Result<()> {
        self.network()?.change_port_rule("add", from, to)
    }

    /// Undoes [`Cluster::block_peer_port`].
    ///
    /// # Errors
    /// If the port is not blocked.
    pub fn unblock_peer_port(&self, from: usize, to: usize) -> Result<()> {
        self.network()?.change_port_rule("delete", from, to)
    }

    /// Undoes every [`Cluster::cut`].
    ///
    /// # Errors
    /// If there is no network of its own.
    pub fn mend_network(&self) -> Result<()> {
        self.network()?.mend()
    }

    /// Fills a node's disk.
    ///
    /// # Errors
    /// If there are no small disks.
    pub fn fill_disk(&self, number: usize, fill: Fill) -> Result<()> {
        self.disk(number)?.fill(fill)
    }

    /// Makes room on it again.
    ///
    /// # Errors
    /// If there are no small disks.
    pub fn empty_disk(&self, number: usize) -> Result<()> {
        self.disk(number)?.empty()
    }

    /// Waits until a node says that it takes all requests.
    ///
    /// # Errors
    /// If it ends, or does not say so in time.
    pub async fn until_ready(&mut self, number: usize, within: Duration) -> Result<()> {
        let start = Instant::now();
        let node = self.node(number)?;
        while !node.is_ready(OVERVIEW_DEADLINE).await {
            if let Some(how) = node.ended_by_itself() {
                bail!("node {number} exited unexpectedly: {how}");
            }
            if start.elapsed() > within {
                bail!("node {number} did not become ready within {within:?}");
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Waits until every shard has a leader and a replica on every node that keeps up.
    ///
    /// # Errors
    /// If it takes longer, with what is missing.
    pub async fn until_whole(&self, within: Duration) -> Result<()> {
        let start = Instant::now();
        loop {
            let missing = overview::missing(&self.addresses(), OVERVIEW_DEADLINE).await;
            let Some(missing) = missing else { return Ok(()) };
            if start.elapsed() > within {
                bail!("the cluster did not become healthy within {within:?}: {missing}");
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Who leads which shard, as far as the nodes tell.
    pub async fn leaders(&self) -> Vec<ShardLeader> {
        overview::leaders(&self.addresses(), OVERVIEW_DEADLINE).await
    }

    /// Nodes that should run and have ended, and how.
    pub fn ended_by_themselves(&mut self) -> Vec<(usize, String)> {
        let nodes = self.nodes.iter_mut();
        nodes.filter_map(|node| Some((node.number, node.ended_by_itself()?))).collect()
    }

    /// Panics that the nodes' logs tell of.
    #[must_use]
    pub fn panics(&self) -> Vec<String> {
        self.nodes.iter().flat_map(Node::panics).collect()
    }

    /// Ends all nodes and removes what they kept.
    ///
    /// # Errors
    /// If the folder cannot be removed.
    pub async fn discard(mut self) -> Result<()> {
        self.end_all().await?;
        drop(self.disks);
        self.folder.close().context("cannot remove the nodes' data")
    }

    /// Ends all nodes and keeps their logs and data in the folder that is returned.
    ///
    /// # Errors
    /// If they cannot be kept.
    pub async fn keep(mut self) -> Result<PathBuf> {
        self.end_all().await?;
        let saved = self.disks.iter().try_for_each(SmallDisk::save);
        drop(self.disks);
        let folder = self.folder.keep();
        saved.with_context(|| format!("cannot keep all data in {}", folder.display()))?;
        Ok(folder)
    }

    /// Where logs and data are.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    async fn end_all(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.kill().await?;
        }
        Ok(())
    }

    fn node(&mut self, number: usize) -> Result<&mut Node> {
        self.nodes.get_mut(number).with_context(|| format!("there is no node {number}"))
    }

    fn node_at(&self, number: usize) -> Result<&Node> {
        self.nodes.get(number).with_context(|| format!("there is no node {number}"))
    }

    fn network(&self) -> Result<&Network> {
        self.network.as_ref().context("the nodes have no network of their own")
    }

    fn disk(&self, number: usize) -> Result<&SmallDisk> {
        self.disks.get(number).context("the nodes have no disks of their own")
    }

    /// Where the nodes serve clients, by their number.
    #[must_use]
    pub fn addresses(&self) -> Arc<[Address]> {
        self.nodes.iter().map(|node| node.address).collect()
    }
}

/// An address of this process and node alone. All of 127/8 is this machine, so that fixed ports
/// of one cluster are free whatever else runs here.
fn loopback(number: usize) -> IpAddr {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let random: u8 = rand::random_range(1..=250);
    let last = u8::try_from(number).unwrap_or(u8::MAX - 2) + 1;
    IpAddr::V4(Ipv4Addr::new(127, high ^ random, low, last))
}
