//! Statistics of tables and requests, and compactions on request.
//!
//! Each node keeps its own figures. The node that receives a request collects them, and removes the
//! tables and keys that the caller may not see.

mod collector;
pub(crate) mod pace;
pub(crate) mod protocol;
mod replicas;
mod reports;
mod skew;

pub use breccia_activity::{BusyKey, Period, SlowRequest, Span, Stage, Stages};
pub use breccia_store::RangeStats;
pub(crate) use collector::Collector;
pub(crate) use replicas::{Inspector, Turns};
pub use reports::{AuditRecord, CompactedReplica, SlowEntry, TableStats};

/// Results from several nodes or shards, some of which may not have responded.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gathered<T> {
    /// The results.
    pub items: Vec<T>,
    /// The parts that the results do not cover.
    pub missing: Vec<Missing>,
}

/// A node or shard that did not respond.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Missing {
    /// The peer address of the node, the name of the shard, or both.
    pub part: String,
    /// The error.
    pub reason: String,
}
