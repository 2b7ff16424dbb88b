//! The TLS layer below the handshake: which connections use TLS, and what it proves about a peer.
//!
//! A port accepts both TLS and plain text until certificates are required, and for a grace period
//! afterwards, because nodes learn of the requirement at different times. Existing connections stay
//! open so that their work in progress can finish.

use std::io;
use std::time::Duration;

use breccia_tls::PeerTls;
use breccia_tls::peers::{self, FIRST_BYTE, Named};
use breccia_types::{ClusterId, NodeId};
use rustls::pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsStream;
use tokio_util::either::Either;

/// The time for which existing connections stay open after the keys change.
pub const RENEWED_WITHIN: Duration = Duration::from_secs(10);

/// The security settings for a node's connections to its peers.
#[derive(Debug, Clone, Default)]
pub struct Security {
    /// The certificate that the node presents and the CAs that it trusts. `None` means plain text.
    pub tls: Option<PeerTls>,
    /// Whether peers that do not prove their identity are rejected. Until this is set, peers are
    /// dialed in plain text, because they may have no keys yet.
    pub is_required: bool,
}

pub(crate) type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// The evidence of a peer's identity that TLS provided.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TlsEvidence {
    pub(crate) is_private: bool,
    /// The peer's certificate, followed by those of its issuers.
    pub(crate) chain: Vec<CertificateDer<'static>>,
}

/// A node's security settings, and the time from which they are enforced.
#[derive(Clone)]
pub(crate) struct SecurityState {
    security: Security,
    asks_from: Instant,
    /// Whether a peer already requires certificates, which means that this node missed the change.
    pub(crate) is_behind: bool,
}

impl Default for SecurityState {
    fn default() -> Self {
        Self::new(Security::default(), Duration::ZERO)
    }
}

impl SecurityState {
    /// Peers may still connect without a certificate during `without_proof_for`.
    pub(crate) fn new(security: Security, without_proof_for: Duration) -> Self {
        Self { security, asks_from: Instant::now() + without_proof_for, is_behind: false }
    }

    /// Whether peers must prove their identity, now or after the grace period.
    pub(crate) const fn is_required(&self) -> bool {
        self.security.is_required
    }

    /// Whether peers must prove their identity now.
    pub(crate) fn asks_for_proof(&self) -> bool {
        self.security.is_required && Instant::now() >= self.asks_from
    }

    /// Whether peers are dialed in plain text.
    pub(crate) const fn dials_plain(&self) -> bool {
        !(self.security.is_required || self.is_behind) || self.security.tls.is_none()
    }

    /// Whether an accepted connection may stay open.
    pub(crate) fn keeps(&self, shown: &TlsEvidence) -> bool {
        let is_guest = shown.is_private && shown.chain.is_empty();
        let is_trusted = || self.security.tls.as_ref().is_some_and(|tls| tls.trusts(&shown.chain));
        !self.asks_for_proof() || is_guest || is_trusted()
    }

    /// Wraps an outgoing socket in TLS, unless peers are dialed in plain text.
    pub(crate) async fn dial(
        &self,
        socket: TcpStream,
        cluster: Option<ClusterId>,
        expected: Option<NodeId>,
    ) -> io::Result<Socket> {
        match self.security.tls.as_ref().filter(|_| !self.dials_plain()) {
            Some(tls) => Ok(Either::Right(tls.dial(socket, cluster.zip(expected)).await?)),
            None => Ok(Either::Left(socket)),
        }
    }

    /// Wraps an incoming socket in TLS if the peer starts a TLS handshake. `asked` is called with
    /// the node that the peer expects, if the handshake names one.
    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
        asked: impl FnOnce(Named),
    ) -> io::Result<(Socket, TlsEvidence)> {
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 || first != [FIRST_BYTE] {
            return Ok((Either::Left(socket), TlsEvidence::default()));
        }
        let stream = peers::accept(self.security.tls.as_ref(), socket, asked).await?;
        let evidence = TlsEvidence { is_private: true, chain: peers::shown(&stream) };
        Ok((Either::Right(stream), evidence))
    }
}

impl TlsEvidence {
    /// Whether this evidence proves the identity that a peer claims. A node that belongs to no
    /// cluster may connect without a certificate, and must then present a join token.
    pub(crate) fn proves(&self, cluster: ClusterId, theirs: (NodeId, Option<ClusterId>)) -> bool {
        match self.chain.first() {
            Some(certificate) => peers::is_of(certificate, (cluster, theirs.0)),
            None => self.is_private && theirs.1.is_none(),
        }
    }
}
