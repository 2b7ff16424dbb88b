//! The replicated log of each shard, with the interface [`ShardConsensus`].
//!
//! The code that proposes a command does not depend on the number of replicas. The only
//! implementation is [`raft`]: each shard is a separate Raft group, and all groups on a node share
//! one log, so that one fsync covers all pending writes.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod consensus;
pub mod fsync;
pub mod raft;

pub use consensus::{
    ApplyError, ConsensusStatus, LeaderHint, Proposal, ProposeError, ReadBarrier, ReadError,
    ShardConsensus,
};
pub use fsync::FsyncPolicy;
pub use raft::log::{
    GroupKey, LogError, LogEvent, SharedLog, SharedLogCounters, SharedLogOptions, SyncTimes,
};
