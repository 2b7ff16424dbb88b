//! Tracks the liveness, addresses and load of the other nodes.
//!
//! All state that needs consensus is in the meta shard. Gossip still works when that shard is
//! unreachable, for example because every node has restarted at a new address. If the network
//! blocks UDP between nodes, a static list replaces gossip. It contains the members from the meta
//! shard, each of which counts as alive while there is a connection to it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use breccia_membership::{
    GossipConfig, GossipMembership, GossipTiming, Incarnation, Link, Load, MemberState, Membership,
    NodeInfo, Sealing, StaticConfig, StaticMembership, View,
};
use breccia_meta::ClusterState;
use breccia_replication::raft::Leadership;
use breccia_resources::tasks::TaskMonitor;
use breccia_transport::tcp::{LinkStatus, TcpTransport};
use breccia_types::{Member, NodeId, ShardId};
use futures::future::join_all;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::base::view::ClusterView;
use crate::cluster::control::{Ask, ask};
use crate::config::MembershipKind;
use crate::handles::ClusterHandle;
use crate::storage::maintenance::disk_space;
use crate::storage::replicas::ShardMap;

/// How often a starting node resolves its own name.
const RESOLVE_INTERVAL: Duration = Duration::from_millis(500);
/// How often a node announces its load.
const LOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How often the connections to the nodes on the static list are checked.
const LINKS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node on the static list may be disconnected before it counts as dead.
const DEAD_AFTER: Duration = Duration::from_secs(5);

/// The failure detector's current view of the other nodes.
pub(crate) type Views = watch::Receiver<Arc<View>>;

/// The address on which a node listens for gossip, and the keys that encrypt it.
pub(crate) type Listening = (SocketAddr, watch::Receiver<Sealing>);

/// Detects which other nodes are alive, by gossip or with a static list.
#[derive(Clone)]
pub(crate) struct FailureDetector {
    pub(crate) membership: Arc<dyn Membership>,
    /// The static list; `None` with gossip.
    list: Option<Arc<StaticMembership>>,
}

/// Resolves the address that this node advertises. An orchestrator may publish a name only after
/// the node has started, or still have its previous address, so with `waits`, this waits for an
/// address of this machine.
pub(crate) async fn own_address(advertised: &str, waits: bool) -> Option<SocketAddr> {
    let (is_final, mut is_logged) = (!waits || advertised.parse::<SocketAddr>().is_ok(), false);
    loop {
        match resolve(advertised).await {
            Ok(address) if is_final || UdpSocket::bind((address.ip(), 0)).await.is_ok() => {
                return Some(address);
            }
            Err(error) if is_final => {
                tracing::warn!(
                    %error, address = advertised,
                    "cannot resolve this node's peer address; failure detection is disabled"
                );
                return None;
            }
            _ if is_logged => {}
            _ => tracing::info!(
                "waiting for {advertised} to resolve to this machine; behind NAT, advertise an IP \
                 address instead"
            ),
        }
        is_logged = true;
        tokio::time::sleep(RESOLVE_INTERVAL).await;
    }
}

/// Starts the failure detector. The node also works without one, so errors are only logged.
pub(crate) async fn start(
    kind: MembershipKind,
    (own, address): (&Member, SocketAddr),
    listening: Listening,
    state: &ClusterState,
    join: &[String],
) -> Option<FailureDetector> {
    let info = NodeInfo { zone: own.zone.clone(), ..NodeInfo::at(address) };
    match kind {
        MembershipKind::Gossip => {
            let gossip = gossip(info, own, listening, state, join).await;
            gossip.map(|gossip| FailureDetector { membership: Arc::new(gossip), list: None })
        }
        MembershipKind::Static => {
            let list = Arc::new(StaticMembership::start(StaticConfig {
                node: own.node,
                incarnation: Incarnation::new(own.incarnation),
                info,
                peers: BTreeMap::new(),
                dead_after: DEAD_AFTER,
            }));
            let membership: Arc<dyn Membership> = Arc::<StaticMembership>::clone(&list);
            Some(FailureDetector { membership, list: Some(list) })
        }
    }
}

/// Starts gossip, on the UDP port with the same number as the node's peer port.
async fn gossip(
    info: NodeInfo,
    own: &Member,
    (listening, sealing): Listening,
    state: &ClusterState,
    join: &[String],
) -> Option<GossipMembership> {
    let others = state.members.values().filter(|member| member.node != own.node);
    let mut seeds: Vec<String> = others.map(|member| member.peer.clone()).collect();
    seeds.extend(join.iter().cloned());
    let config = GossipConfig {
        cluster: state.id.to_string(),
        node: own.node,
        incarnation: Incarnation::new(own.incarnation),
        info,
        seeds,
        timing: GossipTiming::default(),
    };
    let socket = match UdpSocket::bind(listening).await {
        Ok(socket) => socket,
        Err(error) => {
            tracing::warn!(
                %error, address = %listening,
                "cannot bind the UDP socket; gossip is disabled"
            );
            return None;
        }
    };
    let started = GossipMembership::start_sealed(config, socket, sealing).await;
    started.inspect_err(|error| tracing::warn!(%error, "cannot start gossip")).ok()
}

async fn resolve(address: &str) -> std::io::Result<SocketAddr> {
    let resolved = tokio::net::lookup_host(address).await?.next();
    resolved.ok_or_else(|| std::io::Error::other("the name resolves to no address"))
}

/// The liveness of a node according to the failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Heard {
    /// The node is alive.
    Lately,
    /// The node has been silent.
    Nothing {
        /// The duration of the silence, in seconds.
        seconds: u64,
    },
}

/// The failure detector's information about another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watched {
    /// The node's id.
    pub node: NodeId,
    /// Whether the node is alive.
    pub heard: Heard,
    /// The load that the node last announced; all zero if it has no way to announce it.
    pub load: Load,
}

impl ClusterHandle {
    /// Returns the failure detector's information about the other members, without contacting them.
    /// The result is empty if no failure detector is running.
    ///
    /// The meta shard decides who is a member. Gossip remembers a removed node for a day, and knows
    /// nothing of a member that has been down since this node started.
    #[must_use]
    pub fn watched(&self) -> Vec<Watched> {
        let Some(views) = &self.node.inner.cluster.views else { return Vec::new() };
        let view = Arc::clone(&views.borrow());
        let Some(state) = self.node.inner.shared.view.state() else { return Vec::new() };
        let never = Heard::Nothing { seconds: self.node.inner.started.elapsed().as_secs() };
        let others = state.members.keys().filter(|node| **node != self.node.id());
        others
            .map(|node| {
                let seen = view.members.get(node);
                Watched {
                    node: *node,
                    heard: seen.map_or(never, |seen| Heard::new(seen.state)),
                    load: seen.map(|seen| seen.info.load).unwrap_or_default(),
                }
            })
            .collect()
    }

    /// The liveness of another node, if the failure detector knows it.
    pub(crate) fn heard(&self, node: NodeId) -> Option<Heard> {
        let view = Arc::clone(&self.node.inner.cluster.views.as_ref()?.borrow());
        Some(Heard::new(view.members.get(&node)?.state))
    }
}

impl Heard {
    fn new(state: MemberState) -> Self {
        match state {
            MemberState::Alive => Self::Lately,
            MemberState::Suspect { since } | MemberState::Dead { since } => {
                Self::Nothing { seconds: since.elapsed().as_secs() }
            }
        }
    }
}

impl FailureDetector {
    /// Updates the static list, if there is one, from the members and their connections, until
    /// stopped.
    pub(crate) async fn keep_list(
        self,
        own: NodeId,
        cluster: Arc<ClusterView>,
        network: TcpTransport,
        stop: CancellationToken,
    ) {
        let Some(list) = self.list else { return };
        let keeping = async {
            loop {
                if let Some(state) = cluster.state() {
                    let others = state.members.values().filter(|member| member.node != own);
                    list.set_peers(resolved(others).await);
                }
                report_links(&list, &network).await;
                tokio::time::sleep(LINKS_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(keeping).await;
    }
}

/// The members whose addresses can be resolved.
async fn resolved(members: impl Iterator<Item = &Member>) -> BTreeMap<NodeId, NodeInfo> {
    let resolving = members.map(async |member| {
        let address = timeout(LINKS_INTERVAL, resolve(&member.peer)).await.ok()?.ok()?;
        let info = NodeInfo {
            zone: member.zone.clone(),
            http_addr: member.http.parse().ok(),
            resp_addr: member.resp.parse().ok(),
            ..NodeInfo::at(address)
        };
        Some((member.node, info))
    });
    join_all(resolving).await.into_iter().flatten().collect()
}

async fn report_links(list: &StaticMembership, network: &TcpTransport) {
    let looking = network.status().peers.into_iter().map(async |peer| match peer.control {
        LinkStatus::Connected { incarnation, .. } => {
            list.report(peer.node, Link::Up(Incarnation::new(incarnation)));
        }
        LinkStatus::Pausing { .. } | LinkStatus::Connecting => list.report(peer.node, Link::Down),
        // An idle link says nothing about liveness, so send a request to open a connection.
        LinkStatus::Idle => {
            let _ = ask(network, peer.node, &Ask::Led, LINKS_INTERVAL).await;
        }
    });
    join_all(looking).await;
}

/// A node's latest known address: from gossip if that is about a later incarnation than the
/// registered one, and from the meta shard otherwise.
pub(crate) fn address_of(member: &Member, view: Option<&View>) -> String {
    let seen = view.and_then(|view| view.members.get(&member.node));
    match seen {
        Some(seen) if seen.incarnation.get() > member.incarnation => {
            seen.info.peer_addr.to_string()
        }
        _ => member.peer.clone(),
    }
}

/// Reports a failure if gossip ends before the node stops. Its library spawns its own task, so the
/// only sign of a panic is that the channel of views closes.
pub(crate) async fn report_exit(mut views: Views, monitor: TaskMonitor, stop: CancellationToken) {
    stop.run_until_cancelled(async { while views.changed().await.is_ok() {} }).await;
    if !stop.is_cancelled() {
        monitor.record("gossip", "stopped unexpectedly");
    }
}

/// Announces this node's load and client addresses until stopped, and then announces that it is
/// leaving.
pub(crate) async fn tell(
    membership: Arc<dyn Membership>,
    shards: ShardMap,
    data_dir: Option<PathBuf>,
    own: watch::Receiver<Member>,
    stop: CancellationToken,
) {
    loop {
        membership.set_load(load(&shards, data_dir.as_ref()));
        let member = own.borrow().clone();
        membership.set_client_addresses(member.http.parse().ok(), member.resp.parse().ok());
        if stop.run_until_cancelled(tokio::time::sleep(LOAD_INTERVAL)).await.is_none() {
            membership.leave().await;
            return;
        }
    }
}

fn load(shards: &ShardMap, data_dir: Option<&PathBuf>) -> Load {
    let shards = shards.load();
    let held = shards.iter().filter(|(shard, _)| **shard != ShardId::META);
    let led = held.clone().filter(|(_, held)| held.group.leadership() == Leadership::Own);
    let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    let space = data_dir.and_then(|path| disk_space(path).ok()).unwrap_or_default();
    Load {
        shards: count(held.count()),
        leaders: count(led.count()),
        disk_free_bytes: space.free_bytes,
        disk_bytes: space.all_bytes,
    }
}
