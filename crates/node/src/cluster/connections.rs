//! Lists and interrupts the PostgreSQL connections of any node.
//!
//! A client cancels through a new connection, which a load balancer may send to any node.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::connection::{Connection, Connections, Signal, names_node};
use breccia_types::lock::Lock;
use breccia_types::{Member, NodeId, RequestError, Right};
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};

use crate::cluster::control::{Answer, Ask, AskError};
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub(crate) enum ConnectionRequest {
    List { viewer: Viewer },
    Find { process_id: i32 },
    Signal { process_id: i32, signal: Signal },
}

/// A user, and what they may see of the connections of others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Viewer {
    user: Option<String>,
    sees_others: bool,
    sees_statements: bool,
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
            // In this order, a user who is removed in between does not pass for an anonymous one.
            let user = self.node.access().signed_in();
            self.node.access().check_signed_in()?;
            let has = |right| user.as_ref().is_none_or(|user| user.has(right));
            let viewer = Viewer {
                sees_others: has(Right::Observe),
                sees_statements: has(Right::Admin),
                user: user.map(|user| user.name),
            };
            let list = async |member: Member| {
                let request = ConnectionRequest::List { viewer: viewer.clone() };
                (member.node, self.ask_about_connections(member.node, request).await)
            };
            let mut all = Connections::default();
            let mut locks = Vec::new();
            for (node, listed) in join_all(self.node.members().into_iter().map(list)).await {
                match listed {
                    Ok((connections, their_locks)) => {
                        all.open.extend(connections);
                        locks.extend(their_locks);
                    }
                    Err(_) => all.unreachable.push(node),
                }
            }
            all.open.sort_unstable_by_key(|connection| connection.process_id);
            Ok(Connections { locks: locks.into_iter().collect(), ..all })
        })
    }

    /// Interrupts the connection that has a process id. Returns whether it exists.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] unless the caller owns the connection or may `operate`, and
    /// [`RequestError::InvalidArgument`] if a node does not respond.
    pub fn signal_connection(
        &self,
        process_id: i32,
        signal: Signal,
    ) -> BoxFuture<'_, Result<bool, RequestError>> {
        Box::pin(async move {
            let mut found = Vec::new();
            let nodes = self.node.members().into_iter().map(|member| member.node);
            for node in nodes.filter(|node| names_node(process_id, *node)) {
                let listed =
                    self.ask_about_connections(node, ConnectionRequest::Find { process_id });
                let (listed, _) = listed.await.map_err(|error| invalid(not_asked(node, &error)))?;
                found.extend(listed.into_iter().map(|connection| (node, connection)));
            }
            let Some((node, connection)) = found.pop() else { return Ok(false) };
            if !found.is_empty() {
                return Err(invalid(format!("several nodes have a connection {process_id}")));
            }
            let sender = self.node.clone();
            let signaling = async move {
                let request = ConnectionRequest::Signal { process_id, signal };
                let sent = sender.cluster().ask_about_connections(node, request).await;
                sent.map(|_| true).map_err(|error| RequestError::internal(not_asked(node, &error)))
            };
            if belongs_to(&connection, self.node.identity.user()) {
                return signaling.await;
            }
            self.node.access().check_right(Right::Operate)?;
            let verb = if signal == Signal::Cancel { "cancel" } else { "terminate" };
            let action = format!("{verb} connection {process_id} of {:.200}", connection.user);
            self.node.access().audited(action, signaling).await
        })
    }

    async fn ask_about_connections(
        &self,
        node: NodeId,
        request: ConnectionRequest,
    ) -> Result<(Vec<Connection>, Vec<Lock>), AskError> {
        match self.ask_node(node, Ask::Connections { request }, RESPONSE_WITHIN).await? {
            Answer::Connections { connections, locks } => Ok((connections, locks)),
            _ => Err(AskError::unexpected()),
        }
    }
}

impl ConnectionRequest {
    pub(crate) fn serve(self, local: &dyn LocalConnections) -> Vec<Connection> {
        match self {
            Self::List { viewer } => {
                local.list(None).into_iter().filter_map(|it| viewer.view(it)).collect()
            }
            Self::Find { process_id } => local.list(Some(process_id)),
            Self::Signal { process_id, signal } => {
                local.signal(process_id, signal);
                Vec::new()
            }
        }
    }
}

impl Viewer {
    fn view(&self, mut connection: Connection) -> Option<Connection> {
        let is_own = belongs_to(&connection, self.user.as_deref());
        connection.statement.take_if(|_| !is_own && !self.sees_statements);
        (is_own || self.sees_others).then_some(connection)
    }
}

fn belongs_to(connection: &Connection, user: Option<&str>) -> bool {
    connection.is_authenticated && user == Some(&connection.user)
}

fn not_asked(node: NodeId, error: &AskError) -> String {
    match error {
        AskError::Unsupported => format!("cannot reach the connections of node {node}: {error}"),
        _ => format!("node {node} does not respond; see `breccia doctor`"),
    }
}

const fn invalid(reason: String) -> RequestError {
    RequestError::InvalidArgument { argument: "", reason }
}

impl Node {
    /// Returns `None` if the node has no PostgreSQL port.
    pub(crate) fn local_connections(&self) -> Option<Arc<dyn LocalConnections>> {
        self.inner.shared.connections.lock().as_ref()?.upgrade()
    }
}
