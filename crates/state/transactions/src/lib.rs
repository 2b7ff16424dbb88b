//! Two-phase commit across shards: the coordinator, and the resolution of abandoned transactions.
//!
//! The crate has no runtime, clock or I/O of its own. It reaches all of them through [`Cluster`], so
//! the simulation runs the same code as a node. The rules of a single shard are in
//! [`breccia_shard::transactions`], and `docs/internals/transactions.md` explains the protocol.
//!
//! This crate is internal to Breccia, and can change in any release. See "API stability" in
//! `docs/rust.md`.

mod cluster;

mod coordinator;
mod groups;
mod phases;
mod validator;

mod delivery;
mod resolver;
mod spills;

pub use cluster::{Cluster, is_unknown};
pub use coordinator::{Spilled, Transaction, commit, recall};
pub use resolver::{finish, resolve, settle};
pub use spills::{change_spill, drain, spill};
pub use validator::Validator;
