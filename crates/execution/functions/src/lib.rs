//! User-defined functions in WebAssembly. A function is deployed once, is known to every node, and
//! runs within limits on the nodes that store the rows.
//!
//! | kind | is called with | runs on | can |
//! |---|---|---|---|
//! | read | keys and arguments | any replica of the shard that can serve the read | read the rows of one slot |
//! | write | keys and arguments | every replica, in the order of the log | read and change the rows of one slot, atomically |
//! | reduce | batches of rows | every shard; states are combined on the way back | read the rows that are passed to it |
//!
//! [`Module`] runs a module on its own. To run functions, a node must be opened with
//! [`FunctionService`] and [`with_functions`]. Its front ends deploy and call functions through
//! [`Functions`]. A module is identified by the digest of its bytes, and a call uses the same
//! version of a function on all nodes.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

mod aggregate;
mod error;
mod functions;
mod modules;
mod reduction;
mod runtime;
mod service;

pub use aggregate::Aggregate;
pub use error::FunctionError;
pub use functions::{Asked, Functions};
pub use modules::Modules;
pub use reduction::{REDUCTION_ID, with_functions};
pub use runtime::{Batch, Call, Change, Module, Reducer, Shard, Visit, Written};
pub use service::{FunctionService, FunctionVersion, SERVICE_ID};
