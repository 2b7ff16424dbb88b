//! The members of a cluster, as every node knows them.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Member {
    /// The node's id.
    pub node: NodeId,
    /// A number that increases every time the node's process starts.
    pub incarnation: u64,
    /// The address for other nodes, as `host:port`.
    pub peer: String,
    /// The address for gRPC and REST, as `host:port`.
    pub http: String,
    /// The address for the Redis protocol, as `host:port`.
    pub resp: String,
    /// The node's failure domain, or empty if none is configured. The replicas of a shard are
    /// placed in different zones if there are enough zones.
    pub zone: String,
    /// Whether the node is active or draining.
    pub status: MemberStatus,
}

/// The lifecycle status of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberStatus {
    /// The node holds replicas.
    #[default]
    Active,
    /// The node's replicas are being moved away so that the node can be removed.
    Draining,
}
