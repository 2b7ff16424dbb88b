//! The public handle of a TCP transport.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use breccia_types::{ClusterId, Level, NodeId};
use bytes::Bytes;
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::time::Instant;

use crate::stream::Duplex;
use crate::transport::{Call, Handler, Lane, Open, Peer, Transport, TransportError};

use super::config::Config;
use super::connection::CloseReason;
use super::greeting::{PROTOCOL_VERSION_MAX, Purpose, Rejection};
use super::handshake::HandshakeError;
use super::limits::{CONNECTIONS_PER_CALL_MAX, CONTROL_CALL_BYTES_MAX, FRAME_BODY_BYTES_MAX};
use super::listener::{ListenError, Listener};
use super::peers::{Peers, RemoteNode};
use super::secure::{Security, SecurityState};
use super::served::call_charge;
use super::shared::{DialError, TransportState};
use super::sightings::Misdirected;
use super::status::Status;

/// The time allowed at shutdown for sending replies that are already queued.
const FLUSH_MAX: Duration = Duration::from_millis(500);

/// Communicates with other nodes over TCP. Clones share the same transport.
///
/// The transport needs a tokio runtime. Its connections run as tasks of the runtime that first
/// called it.
#[derive(Clone)]
pub struct TcpTransport {
    shared: Arc<TransportState>,
}

/// The node that was found at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dialed {
    /// The node's id and incarnation.
    pub peer: Peer,
    /// The node's cluster; `None` if it belongs to none yet.
    pub cluster: Option<ClusterId>,
    /// The address that the node advertises; may be empty.
    pub address: String,
    /// Whether the node is this process, reached at one of its own addresses.
    pub is_own: bool,
}

/// The node already belongs to another cluster, and membership is permanent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("this node already belongs to cluster {ours} and cannot join {offered}")]
pub struct AnotherCluster {
    /// The node's cluster.
    pub ours: ClusterId,
    /// The cluster that the node was asked to join.
    pub offered: ClusterId,
}

impl TcpTransport {
    /// Creates a transport that has no peers and is not listening yet.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self { shared: TransportState::new(config) }
    }

    /// The address book.
    #[must_use]
    pub fn peers(&self) -> Peers {
        Peers { shared: Arc::clone(&self.shared) }
    }

    /// Binds to `address` (`host:port`; port 0 selects a free port). `handler` serves incoming
    /// connections once [`Listener::run`] is running.
    ///
    /// # Errors
    /// [`ListenError`].
    pub async fn listen(
        &self,
        address: &str,
        handler: Arc<dyn Handler>,
    ) -> Result<Listener, ListenError> {
        Listener::bind(Arc::clone(&self.shared), address, handler).await
    }

    /// Identifies the node at an address. Takes at most `connect_max` plus `handshake_max`.
    ///
    /// # Errors
    /// [`DialError`].
    pub async fn dial(&self, address: &str) -> Result<Dialed, DialError> {
        let ours = self.shared.identity();
        let (_, established) = self.shared.greet(address, &ours, Purpose::Probe, None).await?;
        let theirs = established.theirs;
        Ok(Dialed {
            peer: theirs.peer,
            cluster: theirs.cluster,
            is_own: theirs.peer == ours.peer && theirs.run == ours.run,
            address: theirs.address,
        })
    }

    /// If the node at an address runs an older version, returns the lowest protocol version that it
    /// accepts, which is the feature level of its cluster. Takes as long as [`Self::dial`].
    pub async fn level_of_older_node(&self, address: &str) -> Option<Level> {
        let ours = self.shared.identity();
        let greeting =
            self.shared.greet_requiring(PROTOCOL_VERSION_MAX, address, &ours, Purpose::Probe, None);
        let Err(DialError::Handshake { source, .. }) = greeting.await else { return None };
        match source {
            HandshakeError::Rejected(Rejection::NoCommonVersion { accepting, .. })
                if accepting.1 < PROTOCOL_VERSION_MAX =>
            {
                Some(Level::new(accepting.0.into()))
            }
            _ => None,
        }
    }

    /// Answers the questions that other nodes send with [`inquire`](super::inquire). `respond` must
    /// not block. Only the first call has an effect.
    pub fn answer_inquiries(&self, respond: impl Fn(&[u8]) -> Vec<u8> + Send + Sync + 'static) {
        let _ = self.shared.responder.set(Box::new(respond));
    }

    /// Makes this node a member of its first cluster. Existing connections are replaced, because
    /// their handshakes identified the node as a non-member.
    ///
    /// # Errors
    /// [`AnotherCluster`].
    pub fn adopt(&self, cluster: ClusterId) -> Result<(), AnotherCluster> {
        self.shared.adopt(cluster).map_err(|ours| AnotherCluster { ours, offered: cluster })
    }

    /// The last connection on which a cluster member expected a different node at this address.
    #[must_use]
    pub fn misdirected(&self) -> Option<Misdirected> {
        self.shared.sightings.misdirected()
    }

    /// Installs the first keys, or replaces the current ones. Peers that have not learned of the
    /// keys yet may connect without a certificate during `without_proof_for`.
    pub fn secure(&self, security: Security, without_proof_for: Duration) {
        self.shared.secure(SecurityState::new(security, without_proof_for));
    }

    /// From now on, rejects nodes that do not support this feature level. A node that supports a
    /// level speaks the protocol version with the same number.
    pub fn require_level(&self, level: Level) {
        self.shared.require_version(u8::try_from(level.get()).unwrap_or(u8::MAX));
    }

    /// The transport's current status.
    #[must_use]
    pub fn status(&self) -> Status {
        let remotes = self.shared.remotes.lock();
        let peers = remotes.values().map(|remote| remote.status()).collect();
        drop(remotes);
        Status { counts: self.shared.metrics.counts(), peers, rejected: self.shared.rejected() }
    }

    /// Stops accepting new work, serves the calls in progress for at most `grace`, and then closes
    /// all connections. Streams are lost. The transport cannot be used afterwards.
    pub async fn shutdown(&self, grace: Duration) {
        let shared = &self.shared;
        let deadline = Instant::now() + grace;
        shared.closing.cancel();
        for connection in shared.connections() {
            connection.say_goodbye();
        }
        shared.working.close();
        let _ = tokio::time::timeout_at(deadline, shared.working.wait()).await;
        for connection in shared.connections() {
            connection.outbox.finish();
        }
        shared.tasks.close();
        let flushed = deadline.max(Instant::now() + FLUSH_MAX.min(grace));
        let _ = tokio::time::timeout_at(flushed, shared.tasks.wait()).await;
        for connection in shared.connections() {
            connection.close(CloseReason::ShutDown);
        }
        shared.tasks.wait().await;
    }

    fn remote(&self, node: NodeId) -> Result<Arc<RemoteNode>, TransportError> {
        let unreachable =
            |error: DialError| TransportError::Unreachable { node, reason: error.to_string() };
        if self.shared.closing.is_cancelled() {
            return Err(unreachable(DialError::ShutDown));
        }
        let remote = self.shared.remotes.lock().get(&node).cloned();
        remote.ok_or_else(|| unreachable(DialError::NoAddress))
    }

    async fn send_call(self, to: NodeId, call: Call) -> Result<Bytes, TransportError> {
        let deadline = Instant::now() + call.timeout;
        check_length(to, &call.body)?;
        let remote = self.remote(to)?;
        let charge = call_charge(call.body.len());
        let Ok(share) = Arc::clone(&remote.budget).try_acquire_many_owned(charge) else {
            self.shared.metrics.calls_busy.increment();
            return Err(TransportError::Busy { node: to });
        };
        let share = Arc::new(share);
        let is_large = call.body.len() > CONTROL_CALL_BYTES_MAX;
        let link = remote.link(if is_large { Lane::Bulk } else { Lane::Control });
        for _ in 0..CONNECTIONS_PER_CALL_MAX {
            let connection = link.connection(&self.shared, deadline).await?;
            if let Some(outcome) = connection.call(call.clone(), deadline, share.clone()).await {
                return outcome;
            }
        }
        Err(link.unreachable("connections close as soon as they are established"))
    }

    async fn open_stream(self, to: NodeId, open: Open) -> Result<Duplex, TransportError> {
        let timing = self.shared.config.timing;
        let deadline = Instant::now() + timing.connect_max + timing.handshake_max;
        check_length(to, &open.header)?;
        let remote = self.remote(to)?;
        let link = remote.link(open.lane);
        for _ in 0..CONNECTIONS_PER_CALL_MAX {
            let connection = link.connection(&self.shared, deadline).await?;
            let Some(room) = connection.outbox.room(open.header.len()).await else { continue };
            drop(room);
            if let Some(duplex) = connection.open_stream(open.method, open.header.clone()) {
                return Ok(duplex);
            }
        }
        Err(link.unreachable("connections close as soon as they are established"))
    }
}

impl Transport for TcpTransport {
    fn call(&self, to: NodeId, call: Call) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        Box::pin(self.clone().send_call(to, call))
    }

    fn open(&self, to: NodeId, open: Open) -> BoxFuture<'static, Result<Duplex, TransportError>> {
        Box::pin(self.clone().open_stream(to, open))
    }
}

impl fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let config = &self.shared.config;
        f.debug_struct("TcpTransport").field("config", config).finish_non_exhaustive()
    }
}

fn check_length(node: NodeId, body: &Bytes) -> Result<(), TransportError> {
    let bytes_max = FRAME_BODY_BYTES_MAX;
    if body.len() > bytes_max { Err(TransportError::TooLarge { node, bytes_max }) } else { Ok(()) }
}
