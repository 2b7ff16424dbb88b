//! Transfers a shard's snapshot to another replica.
//!
//! ```text
//! sender                                         receiver
//!   opens the stream                          ->
//!                                             <- verdict: ready or refused
//!   exports the shard
//!   manifest: ballot, position, names and sizes ->
//!   for each file: chunks, then its checksum  -> writes into its own directory
//!                                             <- verdict: done or refused
//! ```
//!
//! The receiver installs a snapshot only after all files are complete, verified and synced. After
//! any failure, it removes the directory, and the sender starts again from the beginning.

mod manifest;
mod receive;
mod send;
mod traffic;

pub(crate) use receive::{receive, refuse};
pub(crate) use send::{Route, SendError, offer};
pub(crate) use traffic::Traffic;
pub use traffic::{SnapshotsSent, TrafficLimits};
