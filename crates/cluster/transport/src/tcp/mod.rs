//! The transport between processes: a custom framing protocol over TCP.
//!
//! ```text
//!  call, open ─► link ─► connection: pending calls, streams ─► outbox ─► one write
//!                                                                          │ TCP
//!  handler ◄─ served calls, streams ◄─ connection ◄─ frames ◄─ reader ◄────┘
//! ```
//!
//! A node opens one *control* connection to each peer that it sends to, which carries its calls and
//! small streams, and a *bulk* connection while it has bulk data to send. The peer responds on the
//! connection on which it received the request. `greeting` describes the handshake, `frame` the
//! messages that follow it, and `limits` their limits.

pub mod config;
pub mod limits;
pub mod status;

mod connection;
mod frame;
mod greeting;
mod handshake;
mod inquiry;
mod link;
mod listener;
mod metrics;
mod outbox;
mod peers;
mod pending;
mod reader;
mod secure;
mod served;
mod shared;
mod sightings;
mod streams;
mod transport;

#[cfg(test)]
mod tests;

pub use config::{Config, Timing};
pub use greeting::Rejection;
pub use handshake::HandshakeError;
pub use inquiry::inquire;
pub use listener::{ListenError, Listener};
pub use metrics::Counts;
pub use peers::Peers;
pub use secure::{RENEWED_WITHIN, Security};
pub use shared::DialError;
pub use sightings::Misdirected;
pub use status::{LinkStatus, PeerStatus, RejectedConnection, Status};
pub use transport::{AnotherCluster, Dialed, TcpTransport};
