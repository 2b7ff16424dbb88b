//! A shard's log as a Raft group.
//!
//! ```text
//! propose -> proposals ..log writer collects..> proposing ─┐           ┌─> log, then on_durable
//! read    -> reading ──────────────────────────────────────┼> replica ─┼─> peers
//! another node -> receive ─────────────────────────────────┘           └─> applying -> machine
//! ```
//!
//! [`breccia_raft`] makes all consensus decisions but performs no I/O. This module drives it, and
//! connects it to the disk and the network.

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
mod recovery;

mod cut;
mod hold;
mod pin;

mod proposals;

mod clock;
mod duties;
mod progress;
mod published;
mod retention;
mod supervise;
mod threads;
mod ticker;

mod peers;
mod receive;
mod wire;

mod freshness;
mod proofs;
mod snapshot;
mod transfer;

#[cfg(test)]
mod tests;

pub use breccia_raft::{Ballot, ChangeRefused, ForcedMembership, LogId, ReadMode};
pub use change::{ChangeError, PROMOTE_LAG_MAX, ReplicaChange};
pub use compaction::LogLimits;
pub use cut::{CutError, CutToken};
pub use group::RaftGroup;
pub use hold::{HOLD_MAX, Held};
pub use machine::{
    MachineSource, ReplicaMachine, ReplicaStore, bootstrap_position, founding_position,
    position_index, restored_position,
};
pub use opening::OpenError;
pub use pin::Pin;
pub use pool::ApplyPool;
pub use recovery::LogSummary;
pub use replicas::{Replicas, ReplicasConfig};
pub use retention::{LogRetention, RetentionLimits};
pub use shared::GroupHealth;
pub use status::{GroupStatus, Leadership, Members, MembersVersion, PeerStatus, Role};
pub use timing::Timing;
pub use transfer::{SnapshotsSent, TrafficLimits};
