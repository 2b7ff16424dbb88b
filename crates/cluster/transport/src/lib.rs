//! Messages between nodes: calls with one reply, and bidirectional streams.
//!
//! All traffic between nodes except gossip goes through the [`Transport`] trait: the entries and
//! votes of the shards' logs, snapshots and forwarded requests. There are two implementations:
//! [`tcp`] connects processes, and [`memory`] connects nodes within one process and lets tests
//! inject faults.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod transport;

pub mod stream;

pub mod methods;

pub mod memory;
pub mod tcp;

pub use memory::{Faults, MemoryNetwork, MemoryTransport};
pub use methods::MethodTable;
pub use stream::{Duplex, MessageReceiver, MessageSender, duplex};
pub use tcp::TcpTransport;
pub use transport::{
    Access, Call, Handler, Lane, Method, Open, Peer, Refusal, Transport, TransportError,
};
