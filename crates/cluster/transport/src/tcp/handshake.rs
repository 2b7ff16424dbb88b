//! The handshake: the exchange of greetings at the start of a connection.
//!
//! Each side validates the other independently and sends it the verdict, so that both can report
//! the reason for a rejection. A peer's identity is recorded only after the echo has proved that
//! the peer is alive.

use std::env::consts::ARCH;
use std::io;

use breccia_types::wire::DecodeError;
use breccia_types::{ClusterId, Level, NodeId};
use bytes::Bytes;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::greeting::{
    Confirm, Hello, Identity, PROTOCOL_VERSION_MAX, PROTOCOL_VERSION_MIN, Purpose, Rejection,
    Welcome,
};
use super::limits::GREETING_BYTES_MAX;
use super::secure::TlsEvidence;

const MAGIC: [u8; 4] = *b"BRCT";

/// Why the handshake of a connection failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// One side rejected the other.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// TLS authentication failed.
    #[error("{reason}")]
    Tls {
        /// The reason for the failure.
        reason: String,
    },
    /// The peer does not use this protocol.
    #[error("the peer is not a Breccia node")]
    NotANode,
    /// A greeting cannot be decoded.
    #[error("cannot decode a handshake message")]
    Malformed(#[from] DecodeError),
    /// A greeting's checksum is wrong.
    #[error("a handshake message is corrupted")]
    Corrupted,
    /// The peer responded to a greeting that was not sent on this connection.
    #[error("the peer responded to a different handshake")]
    OtherEcho,
    /// The handshake timed out.
    #[error("the handshake timed out")]
    TimedOut,
    /// The connection failed.
    #[error("the connection failed during the handshake: {kind}")]
    Io {
        /// The kind of I/O error.
        kind: io::ErrorKind,
    },
}

/// The result of a successful handshake.
#[derive(Debug, Clone)]
pub(crate) struct Established {
    pub(crate) theirs: Identity,
    pub(crate) standing: Standing,
    pub(crate) epoch: u32,
    /// The negotiated protocol version.
    pub(crate) version: u8,
    /// The evidence of the peer's identity that TLS provided.
    pub(crate) evidence: TlsEvidence,
}

/// The relationship between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// Both nodes belong to the same cluster.
    Members,
    /// At least one node belongs to no cluster, or a probe found another cluster.
    Strangers,
}

/// Validates a peer's identity, including its incarnation and run against earlier observations.
pub(crate) trait Judge {
    fn judge(&self, theirs: &Identity) -> Result<(), Rejection>;

    /// Checks that the peer has proved its identity, if this node's cluster requires that.
    fn judge_proof(&self, _theirs: &Identity, _ours: Option<ClusterId>) -> Result<(), Rejection> {
        Ok(())
    }

    /// Called when a peer expected a different node at this address.
    fn on_misdirected(&self, _from: &Identity, _expected: NodeId) {}

    /// The lowest protocol version that this side currently accepts.
    fn version_min(&self) -> u8 {
        PROTOCOL_VERSION_MIN
    }
}

/// Performs the handshake as the dialing side.
pub(crate) async fn dial<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
    ours: &Identity,
    purpose: Purpose,
    expects: Option<NodeId>,
    judge: &impl Judge,
) -> Result<Established, HandshakeError> {
    let hello = Hello {
        version_min: judge.version_min(),
        version_max: PROTOCOL_VERSION_MAX,
        purpose,
        identity: ours.clone(),
        expects,
        nonce: rand::random(),
    };
    write(socket, &hello.encode()).await?;
    let welcome = Welcome::decode(read(socket).await?)?;
    if welcome.echo != hello.nonce {
        return Err(HandshakeError::OtherEcho);
    }
    if let Some(rejection) = welcome.rejection {
        // TLS has authenticated the peer only if this side named the node that it expects.
        let standing = judge_welcome(&hello, welcome.version, &welcome.identity).ok();
        return Err(credit(rejection, standing.filter(|_| expects.is_some())));
    }
    let theirs = welcome.identity;
    let judged = judge_architecture(welcome.architecture)
        .and_then(|()| judge_welcome(&hello, welcome.version, &theirs))
        .and_then(|standing| judge_member(judge, purpose, standing, &theirs).map(|()| standing));
    let rejection = judged.as_ref().err().cloned();
    write(socket, &Confirm { echo: welcome.nonce, rejection }.encode()).await?;
    let (epoch, version) = (welcome.epoch, welcome.version);
    let evidence = TlsEvidence::default();
    Ok(Established { theirs, standing: judged?, epoch, version, evidence })
}

/// Performs the handshake as the accepting side.
pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
    ours: &Identity,
    judge: &impl Judge,
) -> Result<(Established, Purpose), HandshakeError> {
    let hello = Hello::decode(read(socket).await?)?;
    let purpose = hello.purpose;
    let theirs = &hello.identity;
    if let Some(expected) = hello.expects.filter(|expected| *expected != ours.peer.node) {
        judge.on_misdirected(theirs, expected);
    }
    let judged = judge_hello(&hello, ours, judge.version_min())
        .and_then(|standing| judge.judge_proof(theirs, ours.cluster).map(|()| standing))
        .and_then(|standing| judge_member(judge, purpose, standing, theirs).map(|()| standing));
    let version = hello.version_max.min(PROTOCOL_VERSION_MAX);
    let has_architecture = Level::new(version.into()) >= Level::SMALL_STATEMENTS;
    let welcome = Welcome {
        version,
        identity: ours.clone(),
        echo: hello.nonce,
        nonce: rand::random(),
        epoch: rand::random(),
        rejection: judged.as_ref().err().cloned(),
        architecture: has_architecture.then(|| ARCH.to_owned()),
    };
    write(socket, &welcome.encode()).await?;
    let standing = judged?;
    let confirm = Confirm::decode(read(socket).await?)?;
    if confirm.echo != welcome.nonce {
        return Err(HandshakeError::OtherEcho);
    }
    if let Some(rejection) = confirm.rejection {
        return Err(credit(rejection, Some(standing)));
    }
    let theirs = hello.identity;
    let epoch = welcome.epoch;
    let evidence = TlsEvidence::default();
    Ok((Established { theirs, standing, epoch, version, evidence }, purpose))
}

/// Converts the peer's rejection into an error. A node that is told of its ban stops for good, so
/// only a member of its cluster is believed.
fn credit(rejection: Rejection, standing: Option<Standing>) -> HandshakeError {
    match rejection {
        Rejection::Banned { .. } if standing != Some(Standing::Members) => HandshakeError::NotANode,
        rejection => rejection.into(),
    }
}

fn judge_hello(hello: &Hello, ours: &Identity, version_min: u8) -> Result<Standing, Rejection> {
    let accepting = (version_min, PROTOCOL_VERSION_MAX);
    let dialing = (hello.version_min, hello.version_max);
    if dialing.0 > accepting.1 || dialing.1 < accepting.0 {
        return Err(Rejection::NoCommonVersion { dialing, accepting });
    }
    if let Some(expected) = hello.expects
        && expected != ours.peer.node
    {
        return Err(Rejection::OtherNode { expected, found: ours.peer.node });
    }
    judge_clusters(hello.purpose, &hello.identity, ours)
}

fn judge_welcome(hello: &Hello, version: u8, theirs: &Identity) -> Result<Standing, Rejection> {
    let dialing = (hello.version_min, hello.version_max);
    if version < dialing.0 || version > dialing.1 {
        return Err(Rejection::NoCommonVersion { dialing, accepting: (version, version) });
    }
    if let Some(expected) = hello.expects
        && expected != theirs.peer.node
    {
        return Err(Rejection::OtherNode { expected, found: theirs.peer.node });
    }
    judge_clusters(hello.purpose, &hello.identity, theirs)
}

fn judge_architecture(theirs: Option<String>) -> Result<(), Rejection> {
    match theirs.filter(|theirs| theirs != ARCH) {
        Some(accepting) => {
            Err(Rejection::OtherArchitecture { dialing: ARCH.to_owned(), accepting })
        }
        None => Ok(()),
    }
}

fn judge_clusters(
    purpose: Purpose,
    dialing: &Identity,
    accepting: &Identity,
) -> Result<Standing, Rejection> {
    match (dialing.cluster, accepting.cluster) {
        (Some(one), Some(other)) if one == other => Ok(Standing::Members),
        (Some(dialing_cluster), Some(accepting_cluster)) if purpose != Purpose::Probe => {
            Err(Rejection::OtherCluster {
                dialing: dialing.peer.node,
                dialing_cluster,
                accepting: accepting.peer.node,
                accepting_cluster,
            })
        }
        _ => Ok(Standing::Strangers),
    }
}

/// Validates members only. A non-member can claim any id, so its identity is neither checked
/// against the known members nor recorded.
fn judge_member(
    judge: &impl Judge,
    purpose: Purpose,
    standing: Standing,
    theirs: &Identity,
) -> Result<(), Rejection> {
    match (standing, purpose) {
        (Standing::Strangers, _) | (_, Purpose::Probe) => Ok(()),
        (Standing::Members, _) => judge.judge(theirs),
    }
}

pub(super) async fn write<S: AsyncWrite + Unpin>(
    socket: &mut S,
    body: &[u8],
) -> Result<(), HandshakeError> {
    let length = u16::try_from(body.len()).unwrap_or(u16::MAX);
    let mut greeting = Vec::with_capacity(body.len() + 10);
    greeting.extend_from_slice(&MAGIC);
    greeting.extend_from_slice(&length.to_be_bytes());
    greeting.extend_from_slice(&crc32c::crc32c(body).to_be_bytes());
    greeting.extend_from_slice(body);
    socket.write_all(&greeting).await?;
    Ok(())
}

pub(super) async fn read<S: AsyncRead + Unpin>(socket: &mut S) -> Result<Bytes, HandshakeError> {
    let mut magic = [0; MAGIC.len()];
    socket.read_exact(&mut magic).await?;
    if magic != MAGIC {
        return Err(HandshakeError::NotANode);
    }
    let length = usize::from(socket.read_u16().await?);
    let crc = socket.read_u32().await?;
    if length > GREETING_BYTES_MAX {
        return Err(HandshakeError::NotANode);
    }
    let mut body = vec![0; length];
    socket.read_exact(&mut body).await?;
    if crc32c::crc32c(&body) != crc {
        return Err(HandshakeError::Corrupted);
    }
    Ok(body.into())
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        match breccia_tls::describe(&error) {
            Some(reason) => Self::Tls { reason },
            None => Self::Io { kind: error.kind() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::Peer;

    const VICTIM: NodeId = NodeId::new(1);
    const OTHER: NodeId = NodeId::new(2);

    struct AcceptAll;

    impl Judge for AcceptAll {
        fn judge(&self, _: &Identity) -> Result<(), Rejection> {
            Ok(())
        }
    }

    fn identity(node: NodeId, cluster: Option<u8>) -> Identity {
        let cluster = cluster.map(|byte| ClusterId::new([byte; 16]));
        Identity { cluster, peer: Peer { node, incarnation: 1 }, run: 1, address: String::new() }
    }

    /// Whether the victim believes a peer of this cluster that dials it and reports a ban.
    async fn believes_dialer(cluster: Option<u8>) -> bool {
        let (mut near, mut far) = tokio::io::duplex(4_096);
        let hello = Hello {
            version_min: PROTOCOL_VERSION_MIN,
            version_max: PROTOCOL_VERSION_MAX,
            purpose: Purpose::Probe,
            identity: identity(OTHER, cluster),
            expects: None,
            nonce: 5,
        };
        let peer = async {
            write(&mut far, &hello.encode()).await.expect("writes");
            let welcome = Welcome::decode(read(&mut far).await.expect("reads")).expect("decodes");
            let rejection = Some(Rejection::Banned { node: VICTIM });
            write(&mut far, &Confirm { echo: welcome.nonce, rejection }.encode()).await
        };
        let ours = identity(VICTIM, Some(7));
        let (accepted, _) = tokio::join!(accept(&mut near, &ours, &AcceptAll), peer);
        matches!(accepted, Err(HandshakeError::Rejected(_)))
    }

    /// Whether the victim believes the ban from whatever it finds at an address.
    async fn believes_listener(found: Identity, expects: Option<NodeId>) -> bool {
        let (mut near, mut far) = tokio::io::duplex(4_096);
        let peer = async {
            let hello = Hello::decode(read(&mut far).await.expect("reads")).expect("decodes");
            let welcome = Welcome {
                version: PROTOCOL_VERSION_MAX,
                identity: found,
                echo: hello.nonce,
                nonce: 5,
                epoch: 6,
                rejection: Some(Rejection::Banned { node: VICTIM }),
                architecture: None,
            };
            write(&mut far, &welcome.encode()).await
        };
        let ours = identity(VICTIM, Some(7));
        let dialing = dial(&mut near, &ours, Purpose::Control, expects, &AcceptAll);
        matches!(tokio::join!(dialing, peer).0, Err(HandshakeError::Rejected(_)))
    }

    /// Returns the welcome that a dialing node with this highest version receives.
    async fn welcome_for(version_max: u8) -> Welcome {
        let (mut near, mut far) = tokio::io::duplex(4_096);
        let hello = Hello {
            version_min: PROTOCOL_VERSION_MIN,
            version_max,
            purpose: Purpose::Control,
            identity: identity(OTHER, Some(7)),
            expects: None,
            nonce: 5,
        };
        let peer = async move {
            write(&mut far, &hello.encode()).await.expect("writes");
            Welcome::decode(read(&mut far).await.expect("reads")).expect("decodes")
        };
        let ours = identity(VICTIM, Some(7));
        tokio::join!(accept(&mut near, &ours, &AcceptAll), peer).1
    }

    #[tokio::test]
    async fn nodes_with_different_architectures_reject_each_other() {
        assert_eq!(welcome_for(PROTOCOL_VERSION_MIN).await.architecture, None);
        let usual = welcome_for(PROTOCOL_VERSION_MAX).await;
        assert_eq!(usual.architecture.as_deref(), Some(ARCH));
        let (mut near, mut far) = tokio::io::duplex(4_096);
        let peer = async {
            let hello = Hello::decode(read(&mut far).await.expect("reads")).expect("decodes");
            let welcome = Welcome { echo: hello.nonce, architecture: Some("m68k".into()), ..usual };
            write(&mut far, &welcome.encode()).await.expect("writes");
            Confirm::decode(read(&mut far).await.expect("reads")).expect("decodes").rejection
        };
        let ours = identity(OTHER, None);
        let (dialed, told) =
            tokio::join!(dial(&mut near, &ours, Purpose::Probe, None, &AcceptAll), peer);
        let rejection =
            Rejection::OtherArchitecture { dialing: ARCH.into(), accepting: "m68k".into() };
        assert_eq!(dialed.err(), Some(rejection.clone().into()));
        assert_eq!(told, Some(rejection));
    }

    #[tokio::test]
    async fn only_a_member_of_its_cluster_can_tell_a_node_that_it_is_banned() {
        assert!(believes_dialer(Some(7)).await);
        assert!(!believes_dialer(None).await);
        assert!(!believes_dialer(Some(8)).await);

        assert!(believes_listener(identity(OTHER, Some(7)), Some(OTHER)).await);
        assert!(!believes_listener(identity(OTHER, Some(7)), None).await);
        assert!(!believes_listener(identity(OTHER, None), Some(OTHER)).await);
        assert!(!believes_listener(identity(OTHER, Some(8)), Some(OTHER)).await);
    }
}
