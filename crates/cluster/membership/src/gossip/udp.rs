//! A chitchat transport over a UDP socket that the caller has already bound.
//!
//! chitchat normally binds its own socket. A node must bind first, to learn the port or find out
//! that it is in use, because it also serves peers on the same TCP port.

use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::sealing::{DATAGRAM_BYTES_MAX, Halves, Sealing};

/// Consecutive failures after which the socket is considered broken.
const FAILURES_MAX: u32 = 100;
/// How long to wait after a failure.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// A transport that hands its socket to the first caller of `open`.
pub(super) struct BoundUdp {
    socket: Mutex<Option<UdpSocket>>,
    sealing: watch::Receiver<Sealing>,
}

impl BoundUdp {
    pub(super) const fn new(socket: UdpSocket, sealing: watch::Receiver<Sealing>) -> Self {
        Self { socket: Mutex::new(Some(socket)), sealing }
    }
}

#[async_trait]
impl Transport for BoundUdp {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = self.socket.lock().take();
        let socket = socket.ok_or_else(|| anyhow::anyhow!("the socket is already in use"))?;
        let received = vec![0; DATAGRAM_BYTES_MAX].into_boxed_slice();
        let (sealing, halves) = (self.sealing.clone(), Halves::default());
        Ok(Box::new(GossipSocket { socket, received, sealing, halves, failures: 0 }))
    }
}

struct GossipSocket {
    socket: UdpSocket,
    received: Box<[u8]>,
    sealing: watch::Receiver<Sealing>,
    halves: Halves,
    failures: u32,
}

#[async_trait]
impl Socket for GossipSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let datagrams = self.sealing.borrow().pack(message.serialize_to_vec())?;
        for datagram in datagrams {
            self.socket.send_to(&datagram, to).await?;
        }
        Ok(())
    }

    /// Cancel-safe: a datagram is taken and decoded in one poll.
    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        loop {
            let (length, from) = match self.socket.recv_from(&mut self.received).await {
                Ok(received) => received,
                Err(error) if self.failures < FAILURES_MAX => {
                    self.failures += 1;
                    debug!(%error, "cannot receive gossip");
                    sleep(FAILURE_PAUSE).await;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            self.failures = 0;
            let datagram = self.received.get(..length).unwrap_or_default();
            let message = self.sealing.borrow().unpack(datagram, from, &mut self.halves);
            let Some(message) = message else {
                debug!(%from, length, "gossip is incomplete or not sealed with the cluster's keys");
                continue;
            };
            match ChitchatMessage::deserialize(&mut message.as_slice()) {
                Ok(message) => return Ok((from, message)),
                Err(error) => warn!(%from, length, %error, "cannot decode a gossip message"),
            }
        }
    }
}
