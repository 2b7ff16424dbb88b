//! The interface through which the rest of a node learns about other nodes.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::watch;

use crate::view::{Load, View};

/// The liveness and addresses of all nodes, as this node sees them.
#[async_trait]
pub trait Membership: Send + Sync + 'static {
    /// Subscribes to the view. The channel closes when the view can no longer change: the last
    /// handle was dropped, or gossip has stopped after [`Membership::leave`] or a failure.
    fn watch(&self) -> watch::Receiver<Arc<View>>;

    /// Announces this node's client addresses for HTTP and the Redis protocol.
    fn set_client_addresses(&self, http: Option<SocketAddr>, resp: Option<SocketAddr>);

    /// Announces this node's load.
    fn set_load(&self, load: Load);

    /// Announces that this process is exiting, so that other nodes need not detect it, and stops.
    /// Returns after a few gossip intervals, which gives the announcement time to spread.
    /// Cancel-safe: once polled, the operation continues in the background.
    async fn leave(&self);
}
