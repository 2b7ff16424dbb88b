//! The events of a run in zones. Each fails unless the cluster's own reports show its effect.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use breccia_testkit::faults::Operator;

use super::ZONES;
use super::layout::{Layout, META};
use super::probes::{Probes, create_counted_table};
use crate::cluster::{Cluster, Fill};
use crate::example::connect;
use crate::nemesis::{Patience, output};
use crate::retry::{retry, retry_every};

/// The node that bootstraps the cluster. New nodes join it, so it is never drained.
const FOUNDER: usize = 0;
/// The pause between two readings of the layout, for each node that a reading has to ask.
const POLL_PAUSE_PER_NODE: Duration = Duration::from_millis(80);

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    KillZone,
    RestartZone,
    FillDisk,
    DrainNodes,
    FreeDisk,
    AddNodes,
    CompareReplicas,
}

impl Event {
    /// The disk stays full during the drains, so that their copies must avoid it.
    pub(super) const SEQUENCE: [Self; 7] = [
        Self::KillZone,
        Self::RestartZone,
        Self::FillDisk,
        Self::DrainNodes,
        Self::FreeDisk,
        Self::AddNodes,
        Self::CompareReplicas,
    ];
}

/// Causes the events of [`Event::SEQUENCE`].
pub(super) struct Scenario {
    patience: Patience,
    recovery_max: Duration,
    /// The node whose disk is full.
    full: Option<usize>,
}

impl Scenario {
    pub(super) const fn new(patience: Patience, recovery_max: Duration) -> Self {
        Self { patience, recovery_max, full: None }
    }

    /// Starts the first zone, which thus gets every vote, and then all other nodes at once.
    pub(super) async fn form(&self, cluster: &mut Cluster) -> Result<()> {
        self.start(cluster, &[FOUNDER]).await?;
        let [first, ..] = ZONES;
        let mut nodes = cluster.nodes_in(first);
        nodes.retain(|node| *node != FOUNDER);
        self.start(cluster, &nodes).await?;
        self.start_stopped(cluster).await?;
        self.until_settled(cluster).await?;
        let client = connect(&cluster.addresses()).await?;
        retry(self.patience.writable, || create_counted_table(&client)).await?;
        self.probes(cluster).await?.run(Instant::now()).await.map(drop)
    }

    /// Causes an event, and describes its effect.
    pub(super) async fn cause(&mut self, event: Event, cluster: &mut Cluster) -> Result<String> {
        match event {
            Event::KillZone => self.kill_zone(cluster).await,
            Event::RestartZone => {
                let nodes = self.start_stopped(cluster).await?;
                self.until_settled(cluster).await?;
                Ok(format!("restarted the nodes {nodes:?}, which caught up"))
            }
            Event::FillDisk => self.fill_disk(cluster).await,
            Event::DrainNodes => self.drain_nodes(cluster).await,
            Event::FreeDisk => {
                let node = self.full.take().context("no disk is full")?;
                cluster.empty_disk(node)?;
                self.until_settled(cluster).await?;
                Ok(format!("freed the disk of node {node}, which became ready"))
            }
            Event::AddNodes => self.add_nodes(cluster).await,
            Event::CompareReplicas => {
                command(cluster, &["check"]).await?;
                Ok("compared the replicas of every shard, which are equal".to_owned())
            }
        }
    }

    /// Kills the zone that has the leader of the meta shard.
    async fn kill_zone(&self, cluster: &mut Cluster) -> Result<String> {
        let before = self.until_settled(cluster).await?;
        let zone = before.zone_of(&before.meta()?.leader).context("the meta leader has no zone")?;
        let led = before.shards.iter().filter(|it| before.zone_of(&it.leader) == Some(zone));
        let leaders = led.count();
        let mut probes = self.probes(cluster).await?;
        let killed_at = Instant::now();
        cluster.kill_zone(zone).await?;
        probes.nodes = self.working(cluster);
        let recovery = probes.run(killed_at).await?;
        let limit = self.recovery_max;
        ensure!(recovery.ready <= limit, "the recovery took over {limit:?}: {recovery}");
        self.until(cluster, |layout| {
            for node in layout.nodes.iter().filter(|node| node.zone == zone) {
                ensure!(node.unreachable.is_some(), "node {} still responds", node.peer);
            }
            Ok(())
        })
        .await?;
        let nodes = cluster.nodes_in(zone).len();
        Ok(format!("killed zone {zone}, with {nodes} nodes and {leaders} leaders; {recovery}"))
    }

    /// Fills a disk in the last zone beyond its reserve.
    async fn fill_disk(&mut self, cluster: &Cluster) -> Result<String> {
        let before = self.until_settled(cluster).await?;
        let [.., zone] = ZONES;
        let node = self.busiest(cluster, &before, zone)?;
        let peer = cluster.peer(node)?;
        let replicas = before.held_at(peer)?.len();
        ensure!(replicas > 0, "node {node} has no replica that a full disk could affect");
        cluster.fill_disk(node, Fill::Low)?;
        self.full = Some(node);
        self.until(cluster, |layout| {
            let full = layout.node_at(peer)?;
            ensure!(full.read_only.is_some(), "node {node} does not report its full disk");
            ensure!(full.leaders == 0, "node {node} still leads {} shards", full.leaders);
            Ok(())
        })
        .await?;
        Ok(format!("filled the disk of node {node}, with {replicas} replicas; it became read-only"))
    }

    /// Drains, stops and erases a node of each zone that has another node with disk space.
    async fn drain_nodes(&self, cluster: &mut Cluster) -> Result<String> {
        let before = self.until(cluster, |_| Ok(())).await?;
        let full = self.full.context("no disk is full")?;
        let mut nodes = Vec::new();
        for zone in ZONES {
            if cluster.nodes_in(zone).iter().filter(|node| **node != full).count() > 1 {
                nodes.push(self.busiest(cluster, &before, zone)?);
            }
        }
        let moved = replicas_on(cluster, &before, &nodes)?;
        ensure!(moved > 0, "the nodes {nodes:?} have no replica to move; use more shards");
        for node in &nodes {
            let peer = cluster.peer(*node)?.to_string();
            let arguments = ["drain", "--no-wait", peer.as_str()];
            retry(self.patience.writable, || command(cluster, &arguments)).await?;
        }
        let after = self.until(cluster, |layout| check_drained(cluster, layout, &nodes)).await?;
        let full_peer = cluster.peer(full)?;
        let received = &after.held_at(full_peer)? - &before.held_at(full_peer)?;
        ensure!(received.is_empty(), "the full disk of node {full} received {received:?}");
        for node in &nodes {
            cluster.terminate(*node, self.patience.end).await?;
            cluster.wipe(*node)?;
        }
        let remaining = cluster.len() - nodes.len();
        self.until(cluster, |layout| {
            ensure!(layout.nodes.len() == remaining, "a drained node is still a member");
            Ok(())
        })
        .await?;
        Ok(format!("drained the nodes {nodes:?}; {moved} replicas moved, none to the full disk"))
    }

    async fn add_nodes(&self, cluster: &mut Cluster) -> Result<String> {
        let nodes = self.start_stopped(cluster).await?;
        let after = self.until_settled(cluster).await?;
        let received = replicas_on(cluster, &after, &nodes)?;
        ensure!(received > 0, "the new nodes {nodes:?} received no replica");
        Ok(format!("added the empty nodes {nodes:?}, which received {received} replicas"))
    }

    /// Starts all nodes that are not running, and returns them once they are ready.
    pub(super) async fn start_stopped(&self, cluster: &mut Cluster) -> Result<Vec<usize>> {
        let nodes: Vec<_> = (0..cluster.len()).filter(|node| !cluster.is_started(*node)).collect();
        self.start(cluster, &nodes).await?;
        Ok(nodes)
    }

    async fn start(&self, cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
        nodes.iter().try_for_each(|node| cluster.start_node(*node))?;
        for node in nodes {
            cluster.until_ready(*node, self.patience.ready).await?;
        }
        Ok(())
    }

    /// Returns the probes for the shards that exist now.
    pub(super) async fn probes(&self, cluster: &Cluster) -> Result<Probes> {
        let within = self.patience.writable;
        let operator = operator(cluster)?;
        let mut shards = retry(within, || operator.shards()).await?;
        shards.retain(|shard| shard.name != META);
        ensure!(!shards.is_empty(), "the cluster lists no data shards");
        Ok(Probes { nodes: self.working(cluster), shards, within })
    }

    /// Returns the HTTP addresses of the nodes that are running and have disk space.
    fn working(&self, cluster: &Cluster) -> Vec<SocketAddr> {
        let works = |node: usize| cluster.is_started(node) && self.full != Some(node);
        let addresses = cluster.addresses();
        let working = addresses.iter().enumerate().filter(|(node, _)| works(*node));
        working.map(|(_, address)| address.http).collect()
    }

    /// Returns the node of a zone with the most replicas, other than the founder and a full node.
    fn busiest(&self, cluster: &Cluster, layout: &Layout, zone: &str) -> Result<usize> {
        let mut nodes = cluster.nodes_in(zone);
        nodes.retain(|node| *node != FOUNDER && self.full != Some(*node));
        let replicas = |node: &usize| replicas_on(cluster, layout, &[*node]).unwrap_or(0);
        nodes.into_iter().max_by_key(replicas).with_context(|| format!("zone {zone} is too small"))
    }

    /// Waits until the plan has no moves left, and all running nodes and their replicas are healthy.
    async fn until_settled(&self, cluster: &Cluster) -> Result<Layout> {
        let operator = operator(cluster)?;
        let nodes = self.working(cluster).len();
        self.poll(cluster, || async {
            let plan = operator.plan().await?;
            ensure!(plan.moves.is_empty(), "the plan has {} moves left", plan.moves.len());
            ensure!(plan.stuck.is_empty(), "shards are stuck: {:?}", plan.stuck);
            let layout = Layout::read(&operator).await?;
            layout.check_settled(nodes)?;
            Ok(layout)
        })
        .await
    }

    /// Returns the first layout that passes a check.
    async fn until(
        &self,
        cluster: &Cluster,
        check: impl Fn(&Layout) -> Result<()>,
    ) -> Result<Layout> {
        let operator = operator(cluster)?;
        self.poll(cluster, || async {
            let layout = Layout::read(&operator).await?;
            check(&layout)?;
            Ok(layout)
        })
        .await
    }

    async fn poll<F: Future<Output = Result<Layout>>>(
        &self,
        cluster: &Cluster,
        attempt: impl FnMut() -> F,
    ) -> Result<Layout> {
        let pause = POLL_PAUSE_PER_NODE * u32::try_from(cluster.len())?;
        retry_every(pause, self.patience.whole, attempt).await
    }
}

fn check_drained(cluster: &Cluster, layout: &Layout, nodes: &[usize]) -> Result<()> {
    let left = replicas_on(cluster, layout, nodes)?;
    ensure!(left == 0, "the draining nodes {nodes:?} still have {left} replicas");
    for node in nodes {
        let id = &layout.node_at(cluster.peer(*node)?)?.id;
        let votes = layout.meta()?.replicas.iter().any(|it| it.node == *id && it.votes);
        ensure!(!votes, "the draining node {node} still votes in the meta shard");
    }
    Ok(())
}

/// Counts the replicas of data shards on some nodes.
fn replicas_on(cluster: &Cluster, layout: &Layout, nodes: &[usize]) -> Result<usize> {
    nodes.iter().map(|node| anyhow::Ok(layout.held_at(cluster.peer(*node)?)?.len())).sum()
}

/// Connects to the first node that is running.
fn operator(cluster: &Cluster) -> Result<Operator> {
    let node = (0..cluster.len()).find(|node| cluster.is_started(*node));
    cluster.operator(node.context("no node is running")?)
}

/// Runs a command of the binary against the founder.
async fn command(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let server = cluster.addresses().get(FOUNDER).context("there are no nodes")?.http.to_string();
    let mut arguments = arguments.to_vec();
    arguments.extend(["--server", server.as_str()]);
    output(&cluster.config().binary, cluster.folder(), &arguments).await
}
