//! A shard's log as a Raft group.
//!
//! ```text
//! propose -> proposals ..asked by the log's writer..> proposing ─┐           ┌─> log, then on_durable
//! read    -> reading ────────────────────────────────────────────┼> replica ─┼─> peers
//! another node -> receive ───────────────────────────────────────┘           └─> applying -> machine
//! ```
//!
//! What the replicas of a group agree on, and when, is decided by [`breccia_raft`], which knows
//! neither disks nor networks; this is what drives it.

pub mod codec;
pub mod log;

pub mod group;
pub mod replicas;

pub mod change;
pub mod compaction;
pub mod machine;
pub mod opening;
pub mod pool;
pub mod reading;
pub mod shared;
pub mod status;
pub mod timing;

mod replica;

mod applying;
mod installing;
mod proposing;

mod proposals;

mod clock;
mod duties;
mod progress;
mod published;
mod supervise;
mod threads;
mod ticker;

mod peers;
mod receive;
mod wire;

mod freshness;
mod snapshot;
mod transfer;
mod vouchers;

#[cfg(test)]
mod tests;

pub use breccia_raft::ReadMode;
pub use change::{ChangeError, PROMOTE_LAG_MAX, ReplicaChange};
pub use compaction::LogLimits;
pub use group::RaftGroup;
pub use machine::{
    MachineSource, ReplicaMachine, ReplicaStore, bootstrap_position, position_index,
};
pub use opening::OpenError;
pub use pool::ApplyPool;
pub use replicas::{Replicas, ReplicasConfig};
pub use shared::GroupHealth;
pub use status::{GroupStatus, Leadership, Members, MembersVersion, PeerStatus, Role};
pub use timing::Timing;
pub use transfer::{SnapshotsSent, TrafficLimits};
