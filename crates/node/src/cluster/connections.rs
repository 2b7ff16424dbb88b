//! Lists and interrupts the PostgreSQL connections of any node.
//!
//! A client cancels through a new connection, which a load balancer may send to any node.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::connection::{Connection, Connections, Signal};
use breccia_types::{NodeId, RequestError, Right};
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};

use crate::cluster::control::{Answer, Ask};
use crate::handles::ClusterHandle;
use crate::node::Node;

const RESPONSE_WITHIN: Duration = Duration::from_secs(2);

/// The connections to this node. No method may block.
pub trait LocalConnections: Send + Sync {
    /// Cancels the statement of the connection that has this secret key, if there is one.
    fn cancel(&self, key: u64);

    /// Returns all connections, or the one with a process id.
    fn list(&self, process_id: Option<i32>) -> Vec<Connection>;

    /// Interrupts a connection, if it exists.
    fn signal(&self, process_id: i32, signal: Signal);
}

/// A request about the connections of a node. The sender has checked the permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub(crate) enum ConnectionRequest {
    List { process_id: Option<i32> },
    Signal { process_id: i32, signal: Signal },
}

impl ClusterHandle {
    /// Offers this node's connections to the cluster. The node holds only a weak reference, because
    /// they may hold the node.
    pub fn offer_connections(&self, local: &Arc<dyn LocalConnections>) {
        *self.node.inner.shared.connections.lock() = Some(Arc::downgrade(local));
    }

    /// Sends a key to a member, at most once. The result does not reveal whether the key is valid.
    pub fn forward_cancel(&self, to: NodeId, key: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = self.ask_node(to, Ask::Cancel { key }, RESPONSE_WITHIN).await {
                tracing::debug!(node = %to, %error, "cannot forward a cancellation");
            }
        })
    }

    /// Returns the caller's connections, or all with the permission `observe`. Statements contain
    /// values, so only an administrator sees those of others.
    ///
    /// # Errors
    /// [`RequestError::Unauthenticated`].
    pub fn connections(&self) -> BoxFuture<'_, Result<Connections, RequestError>> {
        Box::pin(async move {
            let nodes = self.node.members().into_iter().map(|member| member.node);
            let lists = join_all(nodes.map(async |node| (node, self.list_on(node, None).await)));
            let mut all = Connections::default();
            for (node, list) in lists.await {
                match list {
                    Some(list) => all.open.extend(list),
                    None => all.unreachable.push(node),
                }
            }
            // In this order, a user who is removed in between does not pass for an anonymous one.
            let user = self.node.access().signed_in();
            self.node.access().check_signed_in()?;
            let has = |right| user.as_ref().is_none_or(|user| user.has(right));
            all.open.retain(|connection| has(Right::Observe) || self.owns(connection));
            for connection in all.open.iter_mut().filter(|it| !has(Right::Admin) && !self.owns(it))
            {
                connection.statement = None;
            }
            Ok(all)
        })
    }

    /// Interrupts the connection to one of `nodes` that has a process id. Returns whether it exists.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] unless the caller owns the connection or may `operate`, and
    /// [`RequestError::InvalidArgument`] if a node does not respond.
    pub fn signal_connection(
        &self,
        nodes: Vec<NodeId>,
        process_id: i32,
        signal: Signal,
    ) -> BoxFuture<'_, Result<bool, RequestError>> {
        let failed = |reason| RequestError::InvalidArgument { argument: "", reason };
        let silent =
            move |node| failed(format!("node {node} does not respond; see `breccia doctor`"));
        Box::pin(async move {
            let mut found = Vec::new();
            for node in nodes {
                let list =
                    self.list_on(node, Some(process_id)).await.ok_or_else(|| silent(node))?;
                found.extend(list.into_iter().map(|connection| (node, connection)));
            }
            let Some((node, connection)) = found.pop() else { return Ok(false) };
            if !found.is_empty() {
                return Err(failed(format!("several nodes have a connection {process_id}")));
            }
            let is_own = self.owns(&connection);
            if !is_own {
                self.node.access().check_right(Right::Operate)?;
            }
            let request = ConnectionRequest::Signal { process_id, signal };
            let asking = self.ask_node(node, Ask::Connections { request }, RESPONSE_WITHIN);
            asking.await.map_err(|_| silent(node))?;
            if !is_own {
                let verb = if signal == Signal::Cancel { "cancel" } else { "terminate" };
                let action = format!("{verb} connection {process_id} of {}", connection.user);
                self.node.access().audit(action).await;
            }
            Ok(true)
        })
    }

    async fn list_on(&self, node: NodeId, process_id: Option<i32>) -> Option<Vec<Connection>> {
        let request = ConnectionRequest::List { process_id };
        match self.ask_node(node, Ask::Connections { request }, RESPONSE_WITHIN).await {
            Ok(Answer::Connections { connections }) => Some(connections),
            _ => None,
        }
    }

    fn owns(&self, connection: &Connection) -> bool {
        connection.is_authenticated && self.node.identity.user() == Some(&connection.user)
    }
}

impl ConnectionRequest {
    pub(crate) fn serve(self, local: &dyn LocalConnections) -> Vec<Connection> {
        match self {
            Self::List { process_id } => local.list(process_id),
            Self::Signal { process_id, signal } => {
                local.signal(process_id, signal);
                Vec::new()
            }
        }
    }
}

impl Node {
    /// Returns `None` if the node has no PostgreSQL port.
    pub(crate) fn local_connections(&self) -> Option<Arc<dyn LocalConnections>> {
        self.inner.shared.connections.lock().as_ref()?.upgrade()
    }
}
