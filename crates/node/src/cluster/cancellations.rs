//! Passes a client's request to cancel a statement to the node that runs the statement.
//!
//! A PostgreSQL client cancels through a new connection, which a load balancer may send to any node.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::NodeId;
use futures::future::BoxFuture;

use crate::cluster::control::Ask;
use crate::node::Node;

const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Cancels the statement of the connection that has this secret key, if there is one.
pub(crate) type CancelHandler = dyn Fn(u64) + Send + Sync;

/// A front end's registration for forwarded cancellations, which lasts until it is dropped.
pub struct Cancellations {
    node: Node,
    /// The node holds only a weak reference, because the handler may hold the node.
    _handler: Arc<CancelHandler>,
}

impl Cancellations {
    /// Passes the keys that other nodes forward to `handler`, which must not block.
    #[must_use]
    pub fn listen(node: Node, handler: Arc<CancelHandler>) -> Self {
        *node.inner.shared.cancel_handler.lock() = Some(Arc::downgrade(&handler));
        Self { node, _handler: handler }
    }

    /// Sends a key to a member, at most once. The result does not reveal whether the key is valid.
    pub fn forward(&self, to: NodeId, key: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) =
                self.node.cluster().ask_node(to, Ask::Cancel { key }, FORWARD_TIMEOUT).await
            {
                tracing::debug!(node = %to, %error, "cannot forward a cancellation");
            }
        })
    }

    pub(crate) fn deliver(node: &Node, key: u64) {
        let handler = node.inner.shared.cancel_handler.lock().clone();
        if let Some(handler) = handler.and_then(|handler| handler.upgrade()) {
            handler(key);
        }
    }
}
