//! TLS below the greetings: which connections are made by it, and what it has proved.
//!
//! A port takes TLS and plain text until proofs are asked for, and a while longer: nodes hear of it
//! one after the other. Connections from before go on until what was under way has ended.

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

/// How long connections from before a change of keys go on.
pub const RENEWED_WITHIN: Duration = Duration::from_secs(10);

/// How a node speaks with others.
#[derive(Debug, Clone, Default)]
pub struct Security {
    /// What it shows them and expects of them; it speaks plain text without.
    pub tls: Option<PeerTls>,
    /// Whether others are refused that do not prove who they are. Until then they are dialed in
    /// plain text: they may have no keys yet.
    pub is_required: bool,
}

pub(crate) type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// What TLS has shown of the other side of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Evidence {
    pub(crate) is_private: bool,
    /// Its certificate, and those of its issuers.
    pub(crate) chain: Vec<CertificateDer<'static>>,
}

/// A node's security, and since when it is that.
#[derive(Clone)]
pub(crate) struct Secured {
    security: Security,
    asks_from: Instant,
    /// Another node asks for proofs already: this one was away when that was agreed on.
    pub(crate) is_behind: bool,
}

impl Default for Secured {
    fn default() -> Self {
        Self::new(Security::default(), Duration::ZERO)
    }
}

impl Secured {
    /// Others may still come without a proof for a while.
    pub(crate) fn new(security: Security, without_proof_for: Duration) -> Self {
        Self { security, asks_from: Instant::now() + without_proof_for, is_behind: false }
    }

    /// Whether others must prove who they are, by now or soon.
    pub(crate) const fn is_required(&self) -> bool {
        self.security.is_required
    }

    /// Whether others must prove who they are by now.
    pub(crate) fn asks_for_proof(&self) -> bool {
        self.security.is_required && Instant::now() >= self.asks_from
    }

    /// Whether others are dialed in plain text.
    pub(crate) const fn dials_plain(&self) -> bool {
        !(self.security.is_required || self.is_behind) || self.security.tls.is_none()
    }

    /// Whether a connection that another node has made may stay.
    pub(crate) fn keeps(&self, shown: &Evidence) -> bool {
        let is_guest = shown.is_private && shown.chain.is_empty();
        let is_trusted = || self.security.tls.as_ref().is_some_and(|tls| tls.trusts(&shown.chain));
        !self.asks_for_proof() || is_guest || is_trusted()
    }

    /// What the greetings of the side that dialed go through.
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

    /// The same for the side that was dialed; `asked` hears for whom, if TLS says it.
    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
        asked: impl FnOnce(Named),
    ) -> io::Result<(Socket, Evidence)> {
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 || first != [FIRST_BYTE] {
            return Ok((Either::Left(socket), Evidence::default()));
        }
        let stream = peers::accept(self.security.tls.as_ref(), socket, asked).await?;
        let evidence = Evidence { is_private: true, chain: peers::shown(&stream) };
        Ok((Either::Right(stream), evidence))
    }
}

impl Evidence {
    /// Whether it is enough for a node that says so of itself. Who belongs to no cluster may come without
    /// a certificate, and is asked for a join token.
    pub(crate) fn proves(&self, cluster: ClusterId, theirs: (NodeId, Option<ClusterId>)) -> bool {
        match self.chain.first() {
            Some(certificate) => peers::is_of(certificate, (cluster, theirs.0)),
            None => self.is_private && theirs.1.is_none(),
        }
    }
}
