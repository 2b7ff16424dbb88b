//! One node's view of the cluster's nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use breccia_types::NodeId;
use tokio::time::Instant;

/// Maximum number of nodes in a view. At this limit, the node that has been dead longest is
/// forgotten. If no node is dead, new nodes are ignored.
pub const MEMBERS_MAX: usize = 1_000;
/// The longest name of a zone, in bytes. A node with a longer one appears without a zone.
pub const ZONE_BYTES_MAX: usize = 255;

/// Identifies one run of a node's process. A later run has a larger number, and supersedes all
/// earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Incarnation(u64);

impl Incarnation {
    /// Creates an incarnation. Use a counter on disk that increases at each start, or the start
    /// time in microseconds.
    #[must_use]
    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }

    /// The raw number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "i{}", self.0)
    }
}

/// All known nodes, including the local one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct View {
    /// The nodes, by id.
    pub members: BTreeMap<NodeId, Member>,
}

impl View {
    /// Whether a node is known and is neither suspected nor dead.
    #[must_use]
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.state == MemberState::Alive)
    }

    /// The nodes that are alive.
    pub fn alive(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.members
            .iter()
            .filter(|(_, member)| member.state == MemberState::Alive)
            .map(|(node, member)| (*node, member))
    }

    /// The nodes that are dead, and since when.
    pub fn dead(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.members.iter().filter_map(|(node, member)| match member.state {
            MemberState::Dead { since } => Some((*node, since)),
            MemberState::Alive | MemberState::Suspect { .. } => None,
        })
    }
}

/// The known state of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's latest run.
    pub incarnation: Incarnation,
    /// The information that the node last announced.
    pub info: NodeInfo,
    /// The node's liveness.
    pub state: MemberState,
}

/// Whether a node is alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    /// The node has been heard from recently.
    Alive,
    /// The node has not been heard from recently, and is probably dead. Prefer other nodes for work
    /// that they can do.
    Suspect {
        /// Time at which the node was first suspected.
        since: Instant,
    },
    /// The node has been silent for a long time, or has announced that it is leaving.
    Dead {
        /// Time at which the node was first suspected, or left.
        since: Instant,
    },
}

/// The information that a node announces about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// The TCP address for other nodes. Gossip uses the same port over UDP.
    pub peer_addr: SocketAddr,
    /// The address for HTTP and gRPC clients, if there is one.
    pub http_addr: Option<SocketAddr>,
    /// The address for Redis clients, if there is one.
    pub resp_addr: Option<SocketAddr>,
    /// The node's failure zone, or empty if none is configured. At most [`ZONE_BYTES_MAX`] bytes.
    pub zone: String,
    /// The node's load.
    pub load: Load,
}

impl NodeInfo {
    /// A node of which only the address is known.
    #[must_use]
    pub fn at(peer_addr: SocketAddr) -> Self {
        Self {
            peer_addr,
            http_addr: None,
            resp_addr: None,
            zone: String::new(),
            load: Load::default(),
        }
    }
}

/// The shard counts and disk usage that a node reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Load {
    /// The number of replicas that the node holds.
    pub shards: u64,
    /// The number of shards that the node leads.
    pub leaders: u64,
    /// Free space on the file system of the node's data directory, in bytes.
    pub disk_free_bytes: u64,
    /// Total size of the file system of the node's data directory, in bytes.
    pub disk_bytes: u64,
}
