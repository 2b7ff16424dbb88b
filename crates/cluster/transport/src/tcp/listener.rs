//! Accepts connections from other nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_resources::descriptors;
use thiserror::Error;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::transport::{Handler, Lane};

use super::connection::{Connection, ConnectionSide};
use super::greeting::{Identity, Purpose};
use super::handshake::{self, Established, HandshakeError, Standing};
use super::inquiry;
use super::limits::CONNECTIONS_ACCEPTED_MAX;
use super::peers::Peers;
use super::secure::Socket;
use super::shared::{DialError, TransportState};
use super::sightings::{HandshakeJudge, Misdirected, RequiredProof};

/// The pause after the operating system fails to accept a connection, for example because there are
/// no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A socket that listens for other nodes, and the handler that serves them.
pub struct Listener {
    socket: TcpListener,
    local_addr: SocketAddr,
    handler: Arc<dyn Handler>,
    shared: Arc<TransportState>,
    room: Arc<Semaphore>,
    /// Each connection holds a clone during its handshake.
    handshakes: Arc<()>,
}

/// Why a node cannot listen.
#[derive(Debug, Error)]
#[error("cannot listen on {address}")]
pub struct ListenError {
    /// The address.
    pub address: String,
    /// The error from the operating system.
    pub source: io::Error,
}

impl Listener {
    pub(crate) async fn bind(
        shared: Arc<TransportState>,
        address: &str,
        handler: Arc<dyn Handler>,
    ) -> Result<Self, ListenError> {
        let failed = |source| ListenError { address: address.to_owned(), source };
        let socket = TcpListener::bind(address).await.map_err(failed)?;
        let local_addr = socket.local_addr().map_err(failed)?;
        shared.set_address(local_addr.to_string());
        let room = Arc::new(Semaphore::new(CONNECTIONS_ACCEPTED_MAX));
        Ok(Self { socket, local_addr, handler, shared, room, handshakes: Arc::default() })
    }

    /// The listening address. If port 0 was requested, it has the port that was assigned.
    #[must_use]
    pub const fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Accepts connections until the transport shuts down.
    pub async fn run(self) {
        let closing = self.shared.closing.clone();
        closing.run_until_cancelled(self.accept_all()).await;
    }

    async fn accept_all(&self) {
        loop {
            match self.socket.accept().await {
                Ok((socket, from)) => self.on_accepted(socket, from),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connections");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn on_accepted(&self, socket: TcpStream, from: SocketAddr) {
        self.shared.metrics.accepted.increment();
        // Unauthenticated peers must not be able to exhaust the node's file descriptors.
        let may_start = Arc::strong_count(&self.handshakes) <= descriptors::handshakes_max();
        let room = Arc::clone(&self.room).try_acquire_owned().ok();
        let Some(room) = room.filter(|_| may_start) else {
            self.shared.metrics.turned_away.increment();
            return;
        };
        let (shared, handler) = (Arc::clone(&self.shared), Arc::clone(&self.handler));
        let handshake = Arc::clone(&self.handshakes);
        self.shared.tasks.spawn(async move {
            let _handshake = handshake;
            if let Err(error) = greet(&shared, (socket, room), from, handler).await {
                shared.metrics.greetings_failed.increment();
                tracing::debug!(%from, %error, "cannot establish an incoming connection");
            }
        });
    }
}

async fn greet(
    shared: &Arc<TransportState>,
    (mut socket, room): (TcpStream, OwnedSemaphorePermit),
    from: SocketAddr,
    handler: Arc<dyn Handler>,
) -> Result<(), DialError> {
    let address = from.to_string();
    if let Err(error) = socket.set_nodelay(true) {
        return Err(DialError::Connect { address, kind: error.kind() });
    }
    let ours = shared.identity();
    let greeting = async {
        if inquiry::intercept(&mut socket, shared.responder.get()).await {
            return Ok(None);
        }
        greet_within(shared, socket, &ours, &address).await.map(Some)
    };
    let greeting = tokio::time::timeout(shared.config.timing.handshake_max, greeting);
    let greeted = shared.closing.run_until_cancelled(greeting).await;
    let Some(greeted) = greeted else { return Err(DialError::ShutDown) };
    let (socket, established, purpose) = match greeted.unwrap_or(Err(HandshakeError::TimedOut)) {
        Ok(Some(greeted)) => greeted,
        Ok(None) => return Ok(()),
        Err(source) => return Err(shared.handshake_failed(address, source)),
    };
    let lane = match purpose {
        Purpose::Control => Lane::Control,
        Purpose::Bulk => Lane::Bulk,
        Purpose::Probe => return Ok(()),
    };
    let side = ConnectionSide::Accepted(handler);
    let connection = Connection::new(&established, lane, side, shared.context());
    shared.start(connection, (socket, &address), (ours, &established), Some(room))?;
    if established.standing == Standing::Members {
        Peers { shared: Arc::clone(shared) }.learn(&established.theirs, from);
    }
    Ok(())
}

async fn greet_within(
    shared: &TransportState,
    socket: TcpStream,
    ours: &Identity,
    found_at: &str,
) -> Result<(Socket, Established, Purpose), HandshakeError> {
    let secured = shared.secured();
    let on_asked = |(cluster, expected)| {
        if expected != ours.peer.node && !secured.is_required() {
            let join = "TOKEN (from `breccia join-token` on that cluster)".to_owned();
            shared.sightings.on_misdirected(Misdirected { cluster, join, expected });
        }
    };
    let (mut socket, evidence) = secured.accept(socket, on_asked).await?;
    let spares_members = !secured.asks_for_proof();
    let asked = secured.is_required().then_some(RequiredProof { shown: &evidence, spares_members });
    let version_min = shared.sightings.version_min();
    let judge = HandshakeJudge { sightings: &shared.sightings, found_at, asked, version_min };
    let (established, purpose) = handshake::accept(&mut socket, ours, &judge).await?;
    Ok((socket, Established { evidence, ..established }, purpose))
}
