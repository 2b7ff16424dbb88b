//! Cuts: the state of several shards at one instant, captured on chosen replicas while they serve.
//!
//! The coordinator (`coordinator.rs`) sends one message per node and round (`protocol.rs`):
//!
//! 1. *Prepare.* The chosen replicas name their leaders. For a backup they also flush, so that
//!    little is left to flush at the cut. The coordinator then measures the round trip to all
//!    nodes, which determines how long writes may be held (`hold.rs`).
//! 2. *Close.* Each leader holds back proposals, and responds with the end of its log.
//! 3. *Pin.* Each chosen replica promises to stop applying at that index. As soon as it is there,
//!    it starts the cut's action (`jobs.rs`), and continues once the action has captured its state.
//! 4. *Open.* Each leader confirms that it has led and held without interruption, and resumes.
//! 5. *Settle.* The chosen replicas confirm that they have captured their states.
//!
//! All shards were closed at the moment between the second round and the fourth. A write after the
//! cut was therefore committed after that moment, and so was every write that depends on it. If a
//! round fails, the cut is void and is attempted again under a new id. Holds, pins and their
//! results all expire, so a coordinator that dies leaves nothing behind.
//!
//! A cut can have a transaction whose parts are not all finished. Each export therefore lists its
//! parts and open decisions (`unfinished.rs`), from which a backup records the missing finishes.

mod coordinator;
mod hold;
mod jobs;
mod pace;
mod protocol;
#[cfg(test)]
mod tests;
mod unfinished;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use breccia_replication::raft::CutToken;
use breccia_types::{NodeId, ShardId, Timestamp};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub(crate) use coordinator::{CutCoordinator, CutGuard, CutPlan, Target};
pub(crate) use jobs::{Cuts, ExportGuard};
pub(crate) use protocol::{Action, CutParticipant, CutRequest, CutResponse, Failure, FailureKind};
pub(crate) use unfinished::{Unfinished, missing_finishes};

/// The random id of one attempt at a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct CutId(u64);

/// A valid cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cut {
    pub(crate) id: CutId,
    /// The time of the cut. No command in the cut has a later timestamp.
    pub(crate) timestamp: Timestamp,
    /// An upper bound on the time for which writes waited.
    pub(crate) held: Duration,
}

impl CutCoordinator {
    /// Cuts the shards, and has the chosen replica of each export its files at the cut. When this
    /// returns, the contents of all exports are fixed, but their files may not be complete yet.
    /// Dropping the guard stops and removes the exports that have not been taken.
    ///
    /// # Errors
    /// A description of the cause, if a chosen replica is unavailable or every attempt was void.
    pub(crate) fn cut_for_backup(
        &self,
        chosen: BTreeMap<ShardId, NodeId>,
    ) -> BoxFuture<'_, Result<(Cut, CutGuard), String>> {
        Box::pin(async move {
            let targets = chosen.into_iter().map(|(shard, node)| Target { shard, node }).collect();
            let plan = CutPlan { targets, action: Action::Export, needs_all: true };
            let made = self.make_cut(&plan).await?;
            Ok((made.cut, made.guard))
        })
    }
}

impl CutParticipant {
    /// Waits until this node's export of a shard is complete, and takes ownership of it. An export
    /// that is not taken within ten minutes of its completion is removed, and so is one whose wait
    /// is dropped.
    ///
    /// # Errors
    /// A description of the cause, if the export has failed, has expired or was already taken.
    pub(crate) fn take_export(
        &self,
        cut: CutId,
        shard: ShardId,
    ) -> BoxFuture<'_, Result<(ExportGuard, Unfinished), String>> {
        Box::pin(async move {
            let taken = self.cuts.take_export(cut, shard).await;
            taken.map_err(|failure| format!("cannot export shard {shard}: {}", failure.reason))
        })
    }

    /// The directory in which this node exports a shard for a cut.
    pub(crate) fn export_path(&self, cut: CutId, shard: ShardId) -> PathBuf {
        self.exports_directory.join(format!("cut-{cut}-{shard}"))
    }
}

impl CutId {
    const fn token(self) -> CutToken {
        CutToken::new(self.0)
    }
}

impl fmt::Display for CutId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
