//! The state that all parts of a TCP transport share: this node's identity and its connections.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use breccia_types::NodeId;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::transport::{Lane, Peer};
use breccia_types::ClusterId;

use super::config::Config;
use super::connection::{CloseReason, Connection, ConnectionContext, ConnectionSide};
use super::greeting::{Identity, Purpose, Rejection};
use super::handshake::{self, Established, HandshakeError, Standing};
use super::inquiry::Responder;
use super::limits::{REFUSALS_REMEMBERED, REFUSALS_REMEMBERED_FOR};
use super::metrics::Metrics;
use super::peers::RemoteNode;
use super::secure::{RENEWED_WITHIN, SecurityState, Socket};
use super::sightings::{HandshakeJudge, NodeRun, Sightings};
use super::status::RejectedConnection;

pub(crate) struct TransportState {
    pub(crate) config: Config,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) remotes: Mutex<BTreeMap<NodeId, Arc<RemoteNode>>>,
    pub(crate) sightings: Sightings,
    pub(crate) responder: OnceLock<Responder>,
    /// Canceled when the transport stops accepting new work.
    pub(crate) closing: CancellationToken,
    /// All tasks of the transport.
    pub(crate) tasks: TaskTracker,
    pub(crate) working: TaskTracker,
    run: u64,
    own: Mutex<OwnIdentity>,
    secured: Mutex<SecurityState>,
    connections: Mutex<BTreeMap<u64, Arc<Connection>>>,
    last_connection: AtomicU64,
    /// Recent rejections, each with the time at which it last occurred.
    rejected: Mutex<VecDeque<(Instant, RejectedConnection)>>,
}

/// The parts of this node's identity that can change.
struct OwnIdentity {
    cluster: Option<ClusterId>,
    address: String,
}

/// Why a connection to an address could not be established.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DialError {
    /// The node is not in the address book.
    #[error("its address is not known")]
    NoAddress,
    /// The address could not be resolved, or nothing is listening on it.
    #[error("{address}: {kind}")]
    Connect {
        /// The address.
        address: String,
        /// The error from the operating system.
        kind: io::ErrorKind,
    },
    /// The address could not be reached in time.
    #[error("timed out connecting to {address}")]
    ConnectTimedOut {
        /// The address.
        address: String,
    },
    /// The handshake with the process at the address failed.
    #[error("{address}: {source}")]
    Handshake {
        /// The address.
        address: String,
        /// The reason for the failure.
        source: HandshakeError,
    },
    /// This node joined a cluster while it was connecting.
    #[error("this node joined a cluster while connecting")]
    Adopted,
    /// The minimum version was raised above the peer's while connecting.
    #[error("its version is too old for the cluster")]
    Outdated,
    /// This node is shutting down.
    #[error("this node is shutting down")]
    ShutDown,
}

impl TransportState {
    pub(crate) fn new(config: Config) -> Arc<Self> {
        let run = rand::random();
        let own = NodeRun {
            node: config.node,
            incarnation: config.incarnation,
            run,
            address: config.address.clone(),
        };
        Arc::new(Self {
            metrics: Arc::default(),
            remotes: Mutex::default(),
            sightings: Sightings::new(own),
            responder: OnceLock::new(),
            closing: CancellationToken::new(),
            tasks: TaskTracker::new(),
            working: TaskTracker::new(),
            run,
            own: Mutex::new(OwnIdentity {
                cluster: config.cluster,
                address: config.address.clone(),
            }),
            secured: Mutex::default(),
            connections: Mutex::default(),
            last_connection: AtomicU64::new(0),
            rejected: Mutex::default(),
            config,
        })
    }

    pub(crate) fn identity(&self) -> Identity {
        let own = self.own.lock();
        Identity {
            cluster: own.cluster,
            peer: Peer { node: self.config.node, incarnation: self.config.incarnation },
            run: self.run,
            address: own.address.clone(),
        }
    }

    /// Sets the advertised address, unless the configuration specifies one.
    pub(crate) fn set_address(&self, address: String) {
        let mut own = self.own.lock();
        if own.address.is_empty() {
            self.sightings.set_own_address(&address);
            own.address = address;
        }
    }

    /// Joins a cluster, and closes the existing connections because their handshakes identified
    /// this node as a non-member. If the node already belongs to another cluster, returns that
    /// cluster as the error.
    pub(crate) fn adopt(&self, cluster: ClusterId) -> Result<(), ClusterId> {
        let mut own = self.own.lock();
        match own.cluster {
            Some(other) if other != cluster => return Err(other),
            Some(_) => return Ok(()),
            None => own.cluster = Some(cluster),
        }
        drop(own);
        for connection in self.connections() {
            connection.close(CloseReason::Adopted);
        }
        Ok(())
    }

    /// From now on, rejects nodes that do not support this protocol version.
    pub(crate) fn require_version(&self, version: u8) {
        if self.sightings.require_version(version) {
            let connections = self.connections();
            let old = connections.iter().filter(|connection| connection.version < version);
            old.for_each(|connection| connection.close(CloseReason::TooOld));
        }
    }

    pub(crate) fn secured(&self) -> SecurityState {
        self.secured.lock().clone()
    }

    /// Replaces all connections with ones that use the new keys. Work in progress on the existing
    /// connections is given time to finish.
    pub(crate) fn secure(self: &Arc<Self>, secured: SecurityState) {
        let dials_plain = secured.dials_plain();
        let dialed_plain = std::mem::replace(&mut *self.secured.lock(), secured).dials_plain();
        if dials_plain && dialed_plain && !self.secured().is_required() {
            return;
        }
        let before = self.connections();
        let is_dialed =
            |connection: &&Arc<Connection>| matches!(connection.side, ConnectionSide::Dialed);
        before.iter().filter(is_dialed).for_each(|connection| connection.drain());
        let shared = Arc::clone(self);
        self.tasks.spawn(async move {
            let pause = || shared.closing.run_until_cancelled(tokio::time::sleep(RENEWED_WITHIN));
            if pause().await.is_none() {
                return;
            }
            before
                .iter()
                .filter(is_dialed)
                .for_each(|connection| connection.close(CloseReason::Renewed));
            // After a second pause, the peers have replaced their connections too.
            if pause().await.is_some() {
                let (secured, connections) = (shared.secured(), shared.connections());
                let accepted = connections.iter().filter(|connection| !is_dialed(connection));
                let unproved = accepted.filter(|connection| !secured.keeps(&connection.evidence));
                unproved.for_each(|connection| connection.close(CloseReason::Renewed));
            }
        });
    }

    pub(crate) fn connections(&self) -> Vec<Arc<Connection>> {
        self.connections.lock().values().cloned().collect()
    }

    pub(crate) fn context(&self) -> ConnectionContext {
        ConnectionContext {
            metrics: Arc::clone(&self.metrics),
            timing: self.config.timing,
            closing: self.closing.clone(),
            working: self.working.clone(),
        }
    }

    /// Connects to a node in the address book.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        node: NodeId,
        lane: Lane,
    ) -> Result<Arc<Connection>, DialError> {
        let address = self.remotes.lock().get(&node).map(|remote| remote.address());
        let address = address.ok_or(DialError::NoAddress)?;
        let purpose = match lane {
            Lane::Control => Purpose::Control,
            Lane::Bulk => Purpose::Bulk,
        };
        let ours = self.identity();
        let greeting = self.greet(&address, &ours, purpose, Some(node));
        let greeted = self.closing.run_until_cancelled(greeting).await;
        let (socket, established) = greeted.unwrap_or(Err(DialError::ShutDown))?;
        let connection =
            Connection::new(&established, lane, ConnectionSide::Dialed, self.context());
        self.start(Arc::clone(&connection), (socket, &address), (ours, &established), None)?;
        Ok(connection)
    }

    /// Connects to an address and performs the handshake.
    pub(crate) async fn greet(
        &self,
        address: &str,
        ours: &Identity,
        purpose: Purpose,
        expects: Option<NodeId>,
    ) -> Result<(Socket, Established), DialError> {
        let version_min = self.sightings.version_min();
        match self.greet_requiring(version_min, address, ours, purpose, expects).await {
            Err(DialError::Handshake { address, source }) => {
                if matches!(source, HandshakeError::Rejected(Rejection::Unproved { .. })) {
                    self.secured.lock().is_behind = true;
                }
                Err(self.handshake_failed(address, source))
            }
            greeted => greeted,
        }
    }

    /// Like [`Self::greet`], with a given lowest protocol version. A rejection is not recorded.
    pub(crate) async fn greet_requiring(
        &self,
        version_min: u8,
        address: &str,
        ours: &Identity,
        purpose: Purpose,
        expects: Option<NodeId>,
    ) -> Result<(Socket, Established), DialError> {
        if self.closing.is_cancelled() {
            return Err(DialError::ShutDown);
        }
        self.metrics.connects_attempted.increment();
        let timing = self.config.timing;
        let connecting = TcpStream::connect(address);
        let connected = tokio::time::timeout(timing.connect_max, connecting).await;
        let address = address.to_owned();
        let Ok(connected) = connected else { return Err(DialError::ConnectTimedOut { address }) };
        let no_delay = connected.and_then(|socket| socket.set_nodelay(true).map(|()| socket));
        let socket = match no_delay {
            Ok(socket) => socket,
            Err(error) => return Err(DialError::Connect { address, kind: error.kind() }),
        };
        // The peer has either proved its identity through TLS, or is not required to.
        let judge = HandshakeJudge {
            sightings: &self.sightings,
            found_at: &address,
            asked: None,
            version_min,
        };
        let secured = self.secured();
        let greeting = async {
            let mut socket = secured.dial(socket, ours.cluster, expects).await?;
            let greeted = handshake::dial(&mut socket, ours, purpose, expects, &judge).await;
            greeted.map(|established| (socket, established))
        };
        let greeted = tokio::time::timeout(timing.handshake_max, greeting).await;
        let greeted = greeted.unwrap_or(Err(HandshakeError::TimedOut));
        greeted.map_err(|source| DialError::Handshake { address, source })
    }

    /// Registers a connection and starts its task. `room` is the permit that an incoming connection
    /// holds against the limit of accepted connections.
    pub(crate) fn start(
        self: &Arc<Self>,
        connection: Arc<Connection>,
        (socket, address): (Socket, &str),
        (ours, established): (Identity, &Established),
        room: Option<OwnedSemaphorePermit>,
    ) -> Result<(), DialError> {
        let id = self.last_connection.fetch_add(1, Ordering::Relaxed);
        {
            // Check under the lock, because adoption and shutdown change their state before they
            // list the connections.
            let mut connections = self.connections.lock();
            if self.closing.is_cancelled() {
                return Err(DialError::ShutDown);
            }
            if self.own.lock().cluster != ours.cluster {
                return Err(DialError::Adopted);
            }
            if connection.version < self.sightings.version_min() {
                return Err(DialError::Outdated);
            }
            connections.insert(id, Arc::clone(&connection));
        }
        if established.standing == Standing::Members {
            let seen = NodeRun::of(&established.theirs, address);
            if let Err(rejection) = self.sightings.admit(seen, &connection) {
                self.connections.lock().remove(&id);
                return Err(self.handshake_failed(address.to_owned(), rejection.into()));
            }
        }
        let shared = Arc::clone(self);
        self.tasks.spawn(async move {
            let _room = room;
            Arc::clone(&connection).run(socket).await;
            shared.sightings.forget(&connection);
            shared.connections.lock().remove(&id);
        });
        Ok(())
    }

    /// Converts a handshake error, and records it for the status and the log if it is a rejection.
    pub(crate) fn handshake_failed(&self, address: String, source: HandshakeError) -> DialError {
        if let HandshakeError::Rejected(rejection) = &source {
            self.note(&address, rejection);
        }
        DialError::Handshake { address, source }
    }

    fn note(&self, address: &str, rejection: &Rejection) {
        self.metrics.rejections.increment();
        let noted =
            RejectedConnection { address: address.to_owned(), rejection: rejection.clone() };
        let mut rejected = self.rejected.lock();
        // Deduplicate by reason, because a node dials from a different port each time.
        rejected.retain(|(last, _)| last.elapsed() < REFUSALS_REMEMBERED_FOR);
        if let Some((last, _)) = rejected.iter_mut().find(|(_, of)| of.rejection == *rejection) {
            *last = Instant::now();
            return;
        }
        if rejected.len() >= REFUSALS_REMEMBERED {
            rejected.pop_front();
        }
        rejected.push_back((Instant::now(), noted));
        drop(rejected);
        match rejection {
            Rejection::Closing => tracing::debug!(address, %rejection, "connection rejected"),
            _ => tracing::error!(address, %rejection, "connection rejected"),
        }
    }

    pub(crate) fn rejected(&self) -> Vec<RejectedConnection> {
        let rejected = self.rejected.lock();
        let lately = rejected.iter().filter(|(last, _)| last.elapsed() < REFUSALS_REMEMBERED_FOR);
        lately.map(|(_, rejected)| rejected.clone()).collect()
    }
}
