//! The greetings in which both sides of a new connection identify themselves, and their encoding.
//!
//! The dialing side sends *hello*, the accepting side *welcome*, and the dialing side *confirm*.
//! Frames follow after that. Each of the three greetings has this format:
//!
//! ```text
//! "BRCT" | length u16 BE | CRC-32C of the body, u32 BE | body of that length, at most 1 KiB
//! ```
//!
//! Body fields use the encodings of `breccia_types::wire`. `run`, nonces and echoes are 8 bytes.
//!
//! ```text
//! hello    1 | lowest version u8 | highest version u8 | purpose u8 | identity
//!            | option: expected node | nonce
//! welcome  2 | version u8 | identity | echo of hello's nonce | nonce | epoch, 4 bytes BE
//!            | option: rejection | architecture, from version 29 on
//! confirm  3 | echo of welcome's nonce | option: rejection
//!
//! identity   option: cluster, 16 bytes | node | incarnation | run | address
//! purpose    0 control, 1 bulk, 2 probe
//! rejection  1 | lowest u8 | highest u8 | lowest u8 | highest u8           no common version
//!            2 | node | cluster, 16 bytes | node | cluster, 16 bytes       another cluster
//!            3 | expected node | found node                                another node
//!            4 | node | incarnation | seen incarnation | where seen        stale
//!            5 | node | incarnation | where seen | where found             twin
//!            6                                                             closing
//!            7 | node                                                      unproved
//!            8 | node                                                      banned
//!            9 | architecture of the dialing node | of the accepting node  another architecture
//! ```
//!
//! The echoes prove that the peer is alive and is responding on this connection, so a recorded
//! greeting cannot be replayed. If the cluster requires certificates, the peer's identity is proved
//! by the preceding TLS handshake (`secure.rs`).

use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{ClusterId, Level, NodeId};
use bytes::Bytes;
use thiserror::Error;

use super::limits::ADDRESS_BYTES_MAX;
use crate::transport::Peer;

/// The lowest protocol version that this build supports.
pub(crate) const PROTOCOL_VERSION_MIN: u8 = Level::PREVIOUS_RELEASE.get().to_le_bytes()[0];
/// The highest protocol version that this build supports. All versions use the same frames; a
/// node's version announces that it supports the feature level with the same number.
pub(crate) const PROTOCOL_VERSION_MAX: u8 = Level::KNOWN.get().to_le_bytes()[0];

/// The identity that one side of a connection claims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    /// `None` if the node belongs to no cluster yet.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) peer: Peer,
    /// A random number chosen when the process starts, which distinguishes a node from its copy.
    pub(crate) run: u64,
    /// The address that the node advertises; may be empty.
    pub(crate) address: String,
}

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Control,
    Bulk,
    /// The connection only identifies the node at an address.
    Probe,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) version_min: u8,
    pub(crate) version_max: u8,
    pub(crate) purpose: Purpose,
    pub(crate) identity: Identity,
    pub(crate) expects: Option<NodeId>,
    pub(crate) nonce: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Welcome {
    pub(crate) version: u8,
    pub(crate) identity: Identity,
    pub(crate) echo: u64,
    pub(crate) nonce: u64,
    pub(crate) epoch: u32,
    pub(crate) rejection: Option<Rejection>,
    /// The processor architecture, if the version has that field.
    pub(crate) architecture: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Confirm {
    pub(crate) echo: u64,
    pub(crate) rejection: Option<Rejection>,
}

/// Why one side of a new connection rejects the other.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Rejection {
    /// The two builds have no protocol version in common. Update the older one.
    #[error(
        "the connecting node supports versions {} to {} of the protocol, but the accepting node \
         supports {} to {}; update the older node, as \"Upgrade\" in the manual describes",
        dialing.0, dialing.1, accepting.0, accepting.1
    )]
    NoCommonVersion {
        /// The lowest and highest versions of the dialing node.
        dialing: (u8, u8),
        /// The lowest and highest versions of the accepting node.
        accepting: (u8, u8),
    },
    /// The two nodes belong to different clusters, so an address is wrong.
    #[error(
        "{dialing} belongs to cluster {dialing_cluster}, but connected to {accepting}, which \
         belongs to cluster {accepting_cluster}"
    )]
    OtherCluster {
        /// The node that dialed.
        dialing: NodeId,
        /// The cluster of the dialing node.
        dialing_cluster: ClusterId,
        /// The node that was dialed.
        accepting: NodeId,
        /// The cluster of the accepting node.
        accepting_cluster: ClusterId,
    },
    /// The node at the address is not the expected one.
    #[error("{expected} was expected at the address, but {found} is there")]
    OtherNode {
        /// The expected node.
        expected: NodeId,
        /// The node that responded.
        found: NodeId,
    },
    /// A later incarnation of the node has already been seen. Either the connection dates from
    /// before the node's restart, or the node's data directory was copied and both copies are
    /// running.
    #[error(
        "{node} was seen at {seen_at} as incarnation {seen}; incarnation {incarnation} is \
         outdated, or is running on a copy of the node's data directory"
    )]
    Stale {
        /// The node.
        node: NodeId,
        /// The incarnation that the connection claims.
        incarnation: u64,
        /// The highest incarnation that has been seen.
        seen: u64,
        /// The address at which the highest incarnation was seen.
        seen_at: String,
    },
    /// Two processes claim to be the same incarnation of the same node, so the node's data
    /// directory was copied. Stop one of them and remove its directory.
    #[error("{node} (incarnation {incarnation}) {}", describe_twin(seen_at, found_at))]
    Twin {
        /// The node.
        node: NodeId,
        /// The incarnation that the rejected process claims.
        incarnation: u64,
        /// The address at which the node was first seen.
        seen_at: String,
        /// The address of the rejected process.
        found_at: String,
    },
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Closing,
    /// The node did not present a certificate of the cluster.
    #[error(
        "{node} did not prove that it belongs to this cluster; start it with --join TOKEN, using a \
         token from `breccia join-token` on any other node"
    )]
    Unproved {
        /// The id that the node claims.
        node: NodeId,
    },
    /// A recovery has declared the node lost.
    #[error(
        "{node} was declared lost by `breccia recover` and cannot return to its cluster; to reuse \
         the machine, start it with an empty data directory and --join"
    )]
    Banned {
        /// The banned node.
        node: NodeId,
    },
    /// The nodes have different processors, on which a write function could have different results.
    #[error(
        "the connecting node runs on {dialing}, but the accepting node runs on {accepting}; all \
         nodes of a cluster must have the same processor architecture"
    )]
    OtherArchitecture {
        /// The architecture of the dialing node.
        dialing: String,
        /// The architecture of the accepting node.
        accepting: String,
    },
}

fn describe_twin(seen_at: &str, found_at: &str) -> String {
    match seen_at == found_at {
        true => format!(
            "has already run at {seen_at}: its data directory was reverted to an older copy; start \
             it with an empty data directory"
        ),
        false => {
            format!("is running at both {seen_at} and {found_at}: its data directory was copied")
        }
    }
}

impl Hello {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encoded(|to| {
            to.put_u8(1);
            to.put_u8(self.version_min);
            to.put_u8(self.version_max);
            to.put_u8(match self.purpose {
                Purpose::Control => 0,
                Purpose::Bulk => 1,
                Purpose::Probe => 2,
            });
            put_identity(to, &self.identity);
            to.put_option(self.expects, put_node);
            to.put_array(&self.nonce.to_be_bytes());
        })
    }

    pub(crate) fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let mut from = reader_of(body, 1)?;
        let version_min = from.take_u8()?;
        let version_max = from.take_u8()?;
        let purpose = match from.take_u8()? {
            0 => Purpose::Control,
            1 => Purpose::Bulk,
            2 => Purpose::Probe,
            tag => return Err(from.unknown("purpose", tag)),
        };
        let identity = take_identity(&mut from)?;
        let expects = from.take_option(take_node)?;
        let nonce = u64::from_be_bytes(from.take_array()?);
        from.finish()?;
        Ok(Self { version_min, version_max, purpose, identity, expects, nonce })
    }
}

impl Welcome {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encoded(|to| {
            to.put_u8(2);
            to.put_u8(self.version);
            put_identity(to, &self.identity);
            to.put_array(&self.echo.to_be_bytes());
            to.put_array(&self.nonce.to_be_bytes());
            to.put_array(&self.epoch.to_be_bytes());
            to.put_option(self.rejection.as_ref(), put_rejection);
            if let Some(architecture) = &self.architecture {
                put_text(to, architecture);
            }
        })
    }

    pub(crate) fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let mut from = reader_of(body, 2)?;
        let version = from.take_u8()?;
        let identity = take_identity(&mut from)?;
        let echo = u64::from_be_bytes(from.take_array()?);
        let nonce = u64::from_be_bytes(from.take_array()?);
        let epoch = u32::from_be_bytes(from.take_array()?);
        let rejection = from.take_option(take_rejection)?;
        let architecture = (from.remaining() > 0).then(|| from.take_text()).transpose()?;
        from.finish()?;
        Ok(Self { version, identity, echo, nonce, epoch, rejection, architecture })
    }
}

impl Confirm {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encoded(|to| {
            to.put_u8(3);
            to.put_array(&self.echo.to_be_bytes());
            to.put_option(self.rejection.as_ref(), put_rejection);
        })
    }

    pub(crate) fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let mut from = reader_of(body, 3)?;
        let echo = u64::from_be_bytes(from.take_array()?);
        let rejection = from.take_option(take_rejection)?;
        from.finish()?;
        Ok(Self { echo, rejection })
    }
}

fn encoded(put: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    put(&mut Writer::new(&mut out));
    out
}

fn reader_of(body: Bytes, kind: u8) -> Result<Reader, DecodeError> {
    let mut from = Reader::new(body);
    match from.take_u8()? {
        tag if tag == kind => Ok(from),
        tag => Err(from.unknown("greeting", tag)),
    }
}

fn put_identity(to: &mut Writer<'_>, identity: &Identity) {
    to.put_option(identity.cluster, put_cluster);
    put_node(to, identity.peer.node);
    to.put_varint(identity.peer.incarnation);
    to.put_array(&identity.run.to_be_bytes());
    put_text(to, &identity.address);
}

fn take_identity(from: &mut Reader) -> Result<Identity, DecodeError> {
    let cluster = from.take_option(take_cluster)?;
    let peer = Peer { node: take_node(from)?, incarnation: from.take_varint()? };
    let run = u64::from_be_bytes(from.take_array()?);
    Ok(Identity { cluster, peer, run, address: from.take_text()? })
}

fn put_rejection(to: &mut Writer<'_>, rejection: &Rejection) {
    match rejection {
        Rejection::NoCommonVersion { dialing, accepting } => {
            to.put_array(&[1, dialing.0, dialing.1, accepting.0, accepting.1]);
        }
        Rejection::OtherCluster { dialing, dialing_cluster, accepting, accepting_cluster } => {
            to.put_u8(2);
            put_node(to, *dialing);
            put_cluster(to, *dialing_cluster);
            put_node(to, *accepting);
            put_cluster(to, *accepting_cluster);
        }
        Rejection::OtherNode { expected, found } => {
            to.put_u8(3);
            put_node(to, *expected);
            put_node(to, *found);
        }
        Rejection::Stale { node, incarnation, seen, seen_at } => {
            to.put_u8(4);
            put_node(to, *node);
            to.put_varint(*incarnation);
            to.put_varint(*seen);
            put_text(to, seen_at);
        }
        Rejection::Twin { node, incarnation, seen_at, found_at } => {
            to.put_u8(5);
            put_node(to, *node);
            to.put_varint(*incarnation);
            put_text(to, seen_at);
            put_text(to, found_at);
        }
        Rejection::Closing => to.put_u8(6),
        Rejection::Unproved { node } => {
            to.put_u8(7);
            put_node(to, *node);
        }
        Rejection::Banned { node } => {
            to.put_u8(8);
            put_node(to, *node);
        }
        Rejection::OtherArchitecture { dialing, accepting } => {
            to.put_u8(9);
            put_text(to, dialing);
            put_text(to, accepting);
        }
    }
}

fn take_rejection(from: &mut Reader) -> Result<Rejection, DecodeError> {
    Ok(match from.take_u8()? {
        1 => Rejection::NoCommonVersion {
            dialing: (from.take_u8()?, from.take_u8()?),
            accepting: (from.take_u8()?, from.take_u8()?),
        },
        2 => Rejection::OtherCluster {
            dialing: take_node(from)?,
            dialing_cluster: take_cluster(from)?,
            accepting: take_node(from)?,
            accepting_cluster: take_cluster(from)?,
        },
        3 => Rejection::OtherNode { expected: take_node(from)?, found: take_node(from)? },
        4 => Rejection::Stale {
            node: take_node(from)?,
            incarnation: from.take_varint()?,
            seen: from.take_varint()?,
            seen_at: from.take_text()?,
        },
        5 => Rejection::Twin {
            node: take_node(from)?,
            incarnation: from.take_varint()?,
            seen_at: from.take_text()?,
            found_at: from.take_text()?,
        },
        6 => Rejection::Closing,
        7 => Rejection::Unproved { node: take_node(from)? },
        8 => Rejection::Banned { node: take_node(from)? },
        9 => Rejection::OtherArchitecture {
            dialing: from.take_text()?,
            accepting: from.take_text()?,
        },
        tag => return Err(from.unknown("rejection", tag)),
    })
}

fn put_node(to: &mut Writer<'_>, node: NodeId) {
    to.put_varint(node.get());
}

fn take_node(from: &mut Reader) -> Result<NodeId, DecodeError> {
    Ok(NodeId::new(from.take_varint()?))
}

fn put_cluster(to: &mut Writer<'_>, cluster: ClusterId) {
    to.put_array(cluster.as_bytes());
}

fn take_cluster(from: &mut Reader) -> Result<ClusterId, DecodeError> {
    Ok(ClusterId::new(from.take_array()?))
}

fn put_text(to: &mut Writer<'_>, text: &str) {
    let end = text.floor_char_boundary(ADDRESS_BYTES_MAX);
    to.put_bytes(text.get(..end).unwrap_or_default().as_bytes());
}

#[cfg(test)]
mod tests;
