//! The transport's status, as reported to operators.

use std::time::Duration;

use breccia_types::NodeId;

use super::greeting::Rejection;
use super::metrics::Counts;

/// The transport's state, for operators and metrics.
#[derive(Debug, Clone)]
pub struct Status {
    /// Counts since the start.
    pub counts: Counts,
    /// Every node in the address book, by id.
    pub peers: Vec<PeerStatus>,
    /// The connections that were rejected with a stated reason in the last minute, one per distinct
    /// reason. Nodes retry every few seconds, so a rejection that is no longer listed has stopped
    /// occurring.
    pub rejected: Vec<RejectedConnection>,
}

/// The state of the connections to a peer.
#[derive(Debug, Clone)]
pub struct PeerStatus {
    /// The node.
    pub node: NodeId,
    /// The address at which the peer is dialed.
    pub address: String,
    /// The connection for small messages.
    pub control: LinkStatus,
    /// The connection for bulk data.
    pub bulk: LinkStatus,
    /// The bytes of calls that wait for the peer's replies. Each call counts as at least 1 KiB.
    pub call_bytes_waiting: usize,
}

/// The state of an outgoing connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkStatus {
    /// There is no connection, because there is nothing to send.
    Idle,
    /// The connection is being established.
    Connecting,
    /// The connection is established.
    Connected {
        /// The incarnation of the peer.
        incarnation: u64,
        /// The age of the connection.
        since: Duration,
    },
    /// Connecting failed, and the link waits before the next attempt.
    Pausing {
        /// The time until the next attempt is allowed.
        left: Duration,
        /// The reason why the last attempt or the last connection failed.
        reason: String,
    },
}

/// A connection that one side rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedConnection {
    /// The address that was dialed, or from which the connection came.
    pub address: String,
    /// The reason for the rejection.
    pub rejection: Rejection,
}
