//! A cluster in one process, on free ports.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use breccia_node::{
    MembershipKind, Node, NodeConfig, OpenError, Peering, ShardOverview, ShardRole,
};
use breccia_store::StoreError;
use futures::future::join_all;
use tempfile::TempDir;

use crate::waiting::{PATIENCE, wait_until};

/// How many shards a new cluster has.
pub const SHARDS: u32 = 4;
const MEMORY_BYTES: usize = 64 << 20;

/// A node that joins others, or founds a cluster if there are none.
pub fn config(path: &Path, join: &[&Node]) -> NodeConfig {
    let peering = Peering {
        listen: "127.0.0.1:0".to_owned(),
        advertise: None,
        join: join.iter().map(|node| node.cluster().peer_address()).collect(),
        zone: String::new(),
        membership: MembershipKind::default(),
    };
    NodeConfig { shards: join.is_empty().then_some(SHARDS), peering: Some(peering), ..single(path) }
}

/// A node that stands alone.
pub fn single(path: &Path) -> NodeConfig {
    NodeConfig { memory_bytes: MEMORY_BYTES, ..NodeConfig::new(path) }
}

/// Opens a node that stands alone, in a directory that comes with it.
pub async fn alone() -> (TempDir, Node) {
    let directory = tempfile::tempdir().expect("a directory");
    let node = Node::open(single(directory.path())).await.expect("opens");
    (directory, node)
}

/// Nodes, and the directories of their data.
pub struct Cluster {
    /// The nodes; the first one founded the cluster.
    pub nodes: Vec<Node>,
    /// Their directories, in the same order.
    pub directories: Vec<TempDir>,
}

impl Cluster {
    /// Starts a cluster.
    pub async fn start(count: usize) -> Self {
        Self::start_with(count, |_| {}).await
    }

    /// Starts a cluster of nodes whose configuration was changed.
    pub async fn start_with(count: usize, change: impl Fn(&mut NodeConfig)) -> Self {
        // Shown when a test fails, as RUST_LOG asks.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let log = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer();
        let _ = log.try_init();
        let mut cluster = Self { nodes: Vec::new(), directories: Vec::new() };
        for _ in 0..count {
            cluster.join_with(&change).await;
        }
        cluster
    }

    /// Starts one more node.
    pub async fn join(&mut self) {
        self.join_with(&|_| {}).await;
    }

    /// Starts one more node, whose configuration was changed.
    pub async fn join_with(&mut self, change: &impl Fn(&mut NodeConfig)) {
        let directory = tempfile::tempdir().expect("a directory");
        let known: Vec<&Node> = self.nodes.iter().take(1).collect();
        let mut config = config(directory.path(), &known);
        change(&mut config);
        let node = Node::open(config).await.expect("opens");
        self.nodes.push(node);
        self.directories.push(directory);
    }

    /// See [`settled`].
    pub async fn settled(&self, voters: usize, learners: usize) {
        settled(self.first(), voters, learners).await;
    }

    /// Waits until every shard has three voters and every node leads one.
    pub async fn spread(&self) {
        self.settled(3, 0).await;
        let leads_one = |node: &Node| {
            let placement = node.placement();
            placement.shards().any(|(shard, _)| node.leads(shard))
        };
        wait_until("every node leads a shard", async || self.nodes.iter().all(leads_one)).await;
    }

    /// Waits until no replica has moved for as long as several looks of the driver take.
    pub async fn at_rest(&self) {
        let node = self.first();
        let since = Cell::new((node.placement().epoch(), Instant::now()));
        wait_until("the replicas stay where they are", async || {
            let epoch = node.placement().epoch();
            if epoch != since.get().0 {
                since.set((epoch, Instant::now()));
            }
            since.get().1.elapsed() > Duration::from_secs(3)
        })
        .await;
    }

    /// Ends all nodes.
    pub async fn shut_down(self) {
        shut_down(&self.nodes).await;
    }

    fn first(&self) -> &Node {
        self.nodes.first().expect("a node")
    }
}

/// Waits until every shard has a leader and so many replicas that vote, however far they lag.
pub async fn voting(node: &Node, voters: usize) {
    every_shard(node, |shard| has_voters(shard, voters)).await;
}

/// Waits until every shard has so many voters and learners and a leader, on every node's word,
/// and nothing lags.
pub async fn settled(node: &Node, voters: usize, learners: usize) {
    every_shard(node, |shard| {
        has_voters(shard, voters)
            && count(shard, ShardRole::Learner) == learners
            && shard.replicas.iter().all(|replica| replica.lag == Some(0))
    })
    .await;
}

async fn every_shard(node: &Node, is_so: impl Fn(&ShardOverview) -> bool) {
    wait_until("every shard has its replicas", async || {
        node.reports().overview().await.expect("an overview").shards.iter().all(&is_so)
    })
    .await;
}

fn has_voters(shard: &ShardOverview, voters: usize) -> bool {
    shard.leader.is_some()
        && count(shard, ShardRole::Leader) + count(shard, ShardRole::Follower) == voters
}

fn count(shard: &ShardOverview, role: ShardRole) -> usize {
    shard.replicas.iter().filter(|replica| replica.role == Some(role)).count()
}

/// Ends nodes at once: none waits for one that has ended.
pub async fn shut_down(nodes: impl IntoIterator<Item = &Node>) {
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}

/// Opens a node whose directory is let go shortly.
pub async fn open_again(config: impl Fn() -> NodeConfig) -> Node {
    let began = Instant::now();
    loop {
        match Node::open(config()).await {
            Ok(node) => return node,
            Err(OpenError::Store(StoreError::InUse { .. })) if began.elapsed() < PATIENCE => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(error) => panic!("cannot reopen a node: {error}"),
        }
    }
}

/// An address of loopback at which nobody listens, and none of those that are taken.
pub fn free_address(taken: &[String]) -> String {
    // Other tests could take the port before it is used, so each process has its own IP address.
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let host = std::net::Ipv4Addr::new(127, 128 | high, middle, low);
    loop {
        let socket = std::net::TcpListener::bind((host, 0)).expect("a port");
        let address = socket.local_addr().expect("an address").to_string();
        if !taken.contains(&address) {
            return address;
        }
    }
}

/// Splits every shard once, one after another.
pub async fn split_all(node: &Node) {
    for (shard, _) in node.placement().shards() {
        node.splits().split(shard, None).await.expect("splits");
    }
}

/// Waits until the parents of all splits are retired, and their children are trimmed.
pub async fn trimmed(node: &Node) {
    let is_done =
        async || node.splits().split_status().await.is_ok_and(|it| it.unfinished.is_empty());
    wait_until("every shard is trimmed", is_done).await;
}
