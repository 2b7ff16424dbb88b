//! Accepts and limits client connections, for any protocol.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use breccia_resources::descriptors::{self, ClientSlot};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

/// After this much silence the operating system probes a client, as it does for Redis. That frees
/// the connections of clients that have vanished, and keeps the others alive in firewalls.
const KEEPALIVE: Duration = Duration::from_secs(300);
/// Bytes that the kernel queues for a client beyond those in flight. By default it takes megabytes,
/// which count against a container's memory and hide how fast the client reads.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 256 << 10;
/// The pause after the operating system failed to accept a connection.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A port logs at most one warning in this time, however many connections it rejects.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A listening port that limits its connections.
pub(crate) struct Port {
    listener: TcpListener,
    counts: Arc<ConnectionCounts>,
    /// The bytes that a rejected client receives.
    rejection: &'static [u8],
    last_warning: Option<Instant>,
}

/// The connections of one port.
#[derive(Debug)]
pub(crate) struct ConnectionCounts {
    configured_max: usize,
    open: AtomicUsize,
    rejected: AtomicU64,
}

/// A connection that is within the limit.
pub(crate) struct Accepted {
    pub(crate) stream: TcpStream,
    pub(crate) peer: SocketAddr,
    pub(crate) slot: ConnectionSlot,
}

/// Counts one connection against the limits until it is dropped.
pub(crate) struct ConnectionSlot {
    counts: Arc<ConnectionCounts>,
    _descriptor: ClientSlot,
}

impl Port {
    pub(crate) fn new(
        listener: TcpListener,
        configured_max: usize,
        rejection: &'static [u8],
    ) -> Self {
        let (open, rejected) = Default::default();
        let counts = Arc::new(ConnectionCounts { configured_max, open, rejected });
        if counts.max() < configured_max {
            tracing::info!(
                address = ?listener.local_addr().ok(),
                connections_max = counts.max(),
                open_files_max = descriptors::limit(),
                "the limit on open files restricts the number of connections; raise it with \
                 ulimit -n"
            );
        }
        Self { listener, counts, rejection, last_warning: None }
    }

    pub(crate) const fn counts(&self) -> &Arc<ConnectionCounts> {
        &self.counts
    }

    /// Waits for the next connection. Returns `None` if it was rejected. Cancel-safe.
    pub(crate) async fn accept(&mut self) -> Option<Accepted> {
        loop {
            let (stream, peer) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    if self.may_warn() {
                        tracing::warn!(%error, "cannot accept connections");
                    }
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Some(slot) = self.take_slot() else {
                self.reject(&stream, peer);
                return None;
            };
            match set_up(&stream) {
                Ok(()) => return Some(Accepted { stream, peer, slot }),
                Err(error) => tracing::debug!(%peer, %error, "a connection failed during setup"),
            }
        }
    }

    fn take_slot(&self) -> Option<ConnectionSlot> {
        if self.counts.open() >= self.counts.max() {
            return None;
        }
        let descriptor = ClientSlot::try_take()?;
        self.counts.open.fetch_add(1, Ordering::Relaxed);
        Some(ConnectionSlot { counts: Arc::clone(&self.counts), _descriptor: descriptor })
    }

    fn reject(&mut self, stream: &TcpStream, peer: SocketAddr) {
        self.counts.rejected.fetch_add(1, Ordering::Relaxed);
        if self.may_warn() {
            tracing::warn!(
                %peer,
                open = self.counts.open(),
                open_files_max = descriptors::limit(),
                "rejecting connections: too many are open"
            );
        }
        // Tokio does not know yet that a new socket is ready, so this bypasses it. Unread input
        // would turn the close into a reset, which can discard the message.
        let socket = SockRef::from(stream);
        let _read = io::Read::read(&mut &*socket, &mut [0; 4 << 10]);
        let _sent = socket.send(self.rejection);
    }

    fn may_warn(&mut self) -> bool {
        let is_due = self.last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.last_warning = Some(Instant::now());
        }
        is_due
    }
}

impl ConnectionCounts {
    pub(crate) fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// The configured maximum, or less if the limit on open files requires it.
    pub(crate) fn max(&self) -> usize {
        descriptors::connections_max(self.configured_max)
    }

    pub(crate) fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.counts.open.fetch_sub(1, Ordering::Relaxed);
    }
}

fn set_up(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))
}
