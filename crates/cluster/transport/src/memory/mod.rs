//! The transport between nodes within one process, for tests.
//!
//! Traffic between any two nodes can be cut, delayed, held or lost, separately in each direction.
//! Everything runs in tokio tasks on tokio's clock, and all randomness comes from one seed. On a
//! single-threaded runtime with a paused clock, the same seed therefore produces the same run.
//!
//! Unlike the TCP transport, this one has no connections and no budgets, and all nodes belong to
//! one cluster. The credit that a receiver returns to its sender, and the notification that a
//! receiver was dropped, arrive immediately and are not affected by faults.

mod call;
mod faults;
mod network;
mod stream;

pub use faults::Faults;
pub use network::{MemoryNetwork, MemoryTransport};
