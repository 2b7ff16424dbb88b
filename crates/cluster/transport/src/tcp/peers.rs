//! The address book, which holds the address at which each node is dialed.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use breccia_types::NodeId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::transport::Lane;

use super::connection::CloseReason;
use super::greeting::Identity;
use super::limits::CALL_BYTES_PER_PEER_MAX;
use super::link::Link;
use super::shared::TransportState;
use super::status::PeerStatus;

/// A cheap handle to a transport's address book. Changes apply from the next connection on.
#[derive(Clone)]
pub struct Peers {
    pub(crate) shared: Arc<TransportState>,
}

/// A node that can be dialed.
pub(crate) struct RemoteNode {
    address: Mutex<String>,
    control: Arc<Link>,
    bulk: Arc<Link>,
    /// The remaining capacity for the bodies of calls that wait for replies, in bytes.
    pub(crate) budget: Arc<Semaphore>,
}

impl Peers {
    /// Sets a node's address as `host:port`, which is resolved each time the node is dialed. A new
    /// address ends any pause after failed attempts at the old one. An established connection is
    /// kept.
    pub fn set(&self, node: NodeId, address: impl Into<String>) {
        let address = address.into();
        let mut remotes = self.shared.remotes.lock();
        let remote = remotes.entry(node).or_insert_with(|| RemoteNode::new(node));
        let old = std::mem::replace(&mut *remote.address.lock(), address.clone());
        if old != address {
            remote.control.end_pause();
            remote.bulk.end_pause();
        }
    }

    /// Records the advertised address of a member that dialed this node, unless the member already
    /// has an address. A node with an outdated view of the cluster can thus respond to a member
    /// that it does not know yet.
    pub(super) fn learn(&self, theirs: &Identity, from: SocketAddr) {
        let address = match theirs.address.parse::<SocketAddr>() {
            // A wildcard address cannot be dialed, so use the connection's source IP.
            Ok(listening) if listening.ip().is_unspecified() => {
                SocketAddr::new(from.ip(), listening.port()).to_string()
            }
            _ if theirs.address.is_empty() => return,
            _ => theirs.address.clone(),
        };
        let node = theirs.peer.node;
        let mut remotes = self.shared.remotes.lock();
        remotes.entry(node).or_insert_with(|| {
            let remote = RemoteNode::new(node);
            *remote.address.lock() = address;
            remote
        });
    }

    /// Removes a node, and closes this node's connections to it.
    pub fn remove(&self, node: NodeId) {
        let removed = self.shared.remotes.lock().remove(&node);
        if let Some(remote) = removed {
            remote.control.remove();
            remote.bulk.remove();
        }
    }

    /// Closes all connections with a node, and rejects its handshakes from now on with
    /// [`Rejection::Banned`](super::Rejection::Banned). The caller must persist the ban.
    pub fn ban(&self, node: NodeId) {
        if self.shared.sightings.ban(node) {
            let connections = self.shared.connections();
            let banned = connections.iter().filter(|connection| connection.peer.node == node);
            banned.for_each(|connection| connection.close(CloseReason::Banned));
        }
    }

    /// The address at which a node is dialed.
    #[must_use]
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.shared.remotes.lock().get(&node).map(|remote| remote.address())
    }

    /// All nodes and their addresses, ordered by node id.
    #[must_use]
    pub fn all(&self) -> Vec<(NodeId, String)> {
        let remotes = self.shared.remotes.lock();
        remotes.iter().map(|(node, remote)| (*node, remote.address())).collect()
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.all()).finish()
    }
}

impl RemoteNode {
    fn new(node: NodeId) -> Arc<Self> {
        Arc::new(Self {
            address: Mutex::default(),
            control: Link::new(node, Lane::Control),
            bulk: Link::new(node, Lane::Bulk),
            budget: Arc::new(Semaphore::new(CALL_BYTES_PER_PEER_MAX)),
        })
    }

    pub(crate) fn address(&self) -> String {
        self.address.lock().clone()
    }

    pub(crate) fn link(&self, lane: Lane) -> &Arc<Link> {
        match lane {
            Lane::Control => &self.control,
            Lane::Bulk => &self.bulk,
        }
    }

    pub(crate) fn status(&self) -> PeerStatus {
        PeerStatus {
            node: self.control.node,
            address: self.address(),
            control: self.control.status(),
            bulk: self.bulk.status(),
            call_bytes_waiting: CALL_BYTES_PER_PEER_MAX
                .saturating_sub(self.budget.available_permits()),
        }
    }
}
