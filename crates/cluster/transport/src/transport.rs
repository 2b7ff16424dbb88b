//! The interfaces of a transport: [`Transport`] for senders, and [`Handler`] for receivers.

use std::fmt;
use std::time::Duration;

use breccia_types::NodeId;
use bytes::Bytes;
use futures::future::BoxFuture;
use thiserror::Error;

use crate::stream::Duplex;

/// Sends calls and opens streams to other nodes.
pub trait Transport: Send + Sync + 'static {
    /// Sends a message and waits for its reply. Dropping the future abandons the reply, but the
    /// peer may still have processed the message.
    fn call(&self, to: NodeId, call: Call) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Opens a bidirectional stream. Either messages arrive in order and exactly once, or the
    /// stream ends with an error on both sides.
    fn open(&self, to: NodeId, open: Open) -> BoxFuture<'static, Result<Duplex, TransportError>>;
}

/// Serves calls and streams from other nodes.
pub trait Handler: Send + Sync + 'static {
    /// The peers that may use the method. The transport checks this before it delivers a message.
    fn access(&self, method: Method) -> Access {
        let _ = method;
        Access::Members
    }

    /// Serves a call. The future is dropped when the caller's timeout expires or its connection
    /// closes.
    fn on_call(
        &self,
        from: Peer,
        method: Method,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>>;

    /// Serves a stream until the future completes. The future is dropped when the connection
    /// closes.
    fn on_open(
        &self,
        from: Peer,
        method: Method,
        header: Bytes,
        duplex: Duplex,
    ) -> BoxFuture<'static, ()>;
}

/// The peers that may use a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Access {
    /// No peer: this node does not serve the method.
    Nobody,
    /// Nodes of the same cluster.
    Members,
    /// Members, and nodes that belong to no cluster yet. A certificate is needed if the cluster
    /// requires one.
    Anyone,
    /// Any peer that uses TLS. Intended for methods that return secrets, whose handlers authorize
    /// the caller themselves.
    Guests,
}

/// The number that selects the handler of a message. Each listening layer owns some numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Method(pub u8);

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "method {}", self.0)
    }
}

/// The connection that carries a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// The connection for small, latency-sensitive messages.
    Control,
    /// The connection for snapshots and other bulk data, which must not delay small messages.
    Bulk,
}

/// A message that expects a reply.
#[derive(Debug, Clone)]
pub struct Call {
    /// The method to call.
    pub method: Method,
    /// The content of the message.
    pub body: Bytes,
    /// The time limit for the reply, including the time to connect.
    pub timeout: Duration,
}

/// A request to open a stream.
#[derive(Debug, Clone)]
pub struct Open {
    /// The method that serves the stream.
    pub method: Method,
    /// The data that the peer receives before the first message.
    pub header: Bytes,
    /// The connection that carries the stream.
    pub lane: Lane,
}

/// The node at the other end of a connection, as established by the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Peer {
    /// The node's id.
    pub node: NodeId,
    /// The node's incarnation, which increases every time its process starts.
    pub incarnation: u64,
}

/// A handler's rejection of a call, in the encoding of the layer above.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal(pub Bytes);

/// Why a call or stream failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TransportError {
    /// The node is unreachable. It has not received the message.
    #[error("cannot reach {node}: {reason}")]
    Unreachable {
        /// The node.
        node: NodeId,
        /// The attempt that was made, and how it failed.
        reason: String,
    },
    /// Too many calls or streams are already pending for the node. It has not processed the
    /// message.
    #[error("too many requests are pending for {node}")]
    Busy {
        /// The node.
        node: NodeId,
    },
    /// The connection was lost after the message was sent. The peer may have processed it.
    #[error("the connection to {node} was lost")]
    Lost {
        /// The node.
        node: NodeId,
    },
    /// No reply arrived in time. The peer may have processed the message.
    #[error("{node} did not reply in time")]
    TimedOut {
        /// The node.
        node: NodeId,
    },
    /// The peer's handler rejected the message.
    #[error("{node} rejected the message")]
    Refused {
        /// The node.
        node: NodeId,
        /// The reason, in the encoding of the layer above.
        refusal: Refusal,
    },
    /// The peer does not serve the method. It has not processed the message.
    #[error("{node} does not serve {method}")]
    NotServed {
        /// The node.
        node: NodeId,
        /// The method.
        method: Method,
    },
    /// The method is restricted to nodes of the same cluster, and one side belongs to no cluster
    /// yet. The peer has not processed the message.
    #[error("{node} serves {method} only to members of its cluster")]
    NotAMember {
        /// The node.
        node: NodeId,
        /// The method.
        method: Method,
    },
    /// The message or its reply exceeds the maximum size of a frame.
    #[error("a message to {node}, or its reply, is longer than {bytes_max} bytes")]
    TooLarge {
        /// The node.
        node: NodeId,
        /// The maximum size of a frame's body, in bytes.
        bytes_max: usize,
    },
}
