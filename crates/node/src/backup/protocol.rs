//! The requests that a coordinator sends to the nodes, and how a node serves them.

use std::sync::Arc;

use breccia_backup::{Attempt, Receipt};
use breccia_meta::backups::DrillResult;
use breccia_types::ShardId;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{BackupProgress, Backups};
use crate::base::view::ClusterView;
use crate::cut::{CutId, CutParticipant, Unfinished};
use crate::restore::VerifyOptions;
use crate::storage::space::Disk;

/// The error of a backup in which nodes of 0.4.0 could hide half of a transaction.
pub(super) const NEEDS_UPGRADE: &str =
    "transactions across shards are running, and not all nodes are upgraded; upgrade the others";

/// The random id of a job, which the coordinator chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct JobId(u64);

/// A request about backups from one node to another. Every request can be repeated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub(crate) enum BackupRequest {
    /// Report the backup settings and the spare disk space.
    Probe,
    /// Start a job in the background.
    Start { id: JobId, job: Job },
    /// Report the state of a job, and keep the job running.
    Poll { id: JobId },
    /// Stop a job, and forget it.
    End { id: JobId },
    /// Report the progress of a backup that this node coordinates.
    Progress { number: u64 },
}

/// Work that a node does for a coordinator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "job", rename_all = "snake_case")]
pub(crate) enum Job {
    /// Upload shards that the node has exported.
    Upload {
        attempt: Attempt,
        cut: CutId,
        shards: Vec<ShardToUpload>,
        /// The position among the attempts at the backup, from 1.
        ordinal: u32,
        /// Whether the coordinator records missing finishes. Otherwise no decision may be open.
        #[serde(default)]
        records_finishes: bool,
    },
    /// Restore one shard of a backup, and read it.
    Drill { backup: u64, shard: ShardId },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardToUpload {
    pub(super) shard: ShardId,
    /// Whether pieces of the last backup may be reused.
    pub(super) reuses: bool,
}

/// The response to a [`BackupRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub(crate) enum BackupResponse {
    Probed {
        probe: Probe,
    },
    /// The state of a job, which has an outcome once it has ended.
    Polled {
        progress: BackupProgress,
        outcome: Option<Result<JobOutput, String>>,
    },
    /// The node does not have the job.
    UnknownJob,
    Progress {
        progress: BackupProgress,
    },
    Done,
}

/// A node's backup settings and disk space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(super) url: String,
    pub(super) key_fingerprint: Option<String>,
    /// The disk space that a drill may use.
    pub(super) spare_bytes: u64,
    /// The random id of the node's process; `None` while it stops.
    pub(super) process: Option<u64>,
}

/// What a job has produced.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "job", rename_all = "snake_case")]
pub(crate) enum JobOutput {
    Uploaded {
        receipts: Vec<Receipt>,
        /// A report for each shard, unless the node runs 0.4.0.
        #[serde(default)]
        unfinished: Vec<Unfinished>,
    },
    Drilled {
        result: DrillResult,
    },
}

impl JobId {
    pub(super) fn random() -> Self {
        Self(rand::random())
    }
}

/// This node's part in backups and drills.
#[derive(Clone)]
pub(crate) struct Worker {
    pub(crate) backups: Arc<Backups>,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) cuts: CutParticipant,
    pub(crate) disk: Disk,
    /// The settings for verifying all shards on this node's disk.
    pub(crate) verify_options: VerifyOptions,
}

impl Worker {
    pub(crate) fn serve(
        &self,
        request: BackupRequest,
    ) -> BoxFuture<'_, Result<BackupResponse, String>> {
        Box::pin(async move {
            let backups = &self.backups;
            Ok(match request {
                BackupRequest::Probe => {
                    let store = backups.store()?;
                    let process = *backups.process.get_or_init(rand::random);
                    let probe = Probe {
                        url: store.url(),
                        key_fingerprint: store.repository.key_fingerprint(),
                        spare_bytes: self.disk.spare_bytes().await?,
                        process: (!self.cuts.stop.is_cancelled()).then_some(process),
                    };
                    BackupResponse::Probed { probe }
                }
                BackupRequest::Start { id, job } => {
                    backups.jobs.start(self, id, job)?;
                    BackupResponse::Done
                }
                BackupRequest::Poll { id } => backups.jobs.poll(id),
                BackupRequest::End { id } => {
                    backups.jobs.end(id);
                    BackupResponse::Done
                }
                BackupRequest::Progress { number } => {
                    let (coordinated, progress) = *backups.coordinated.lock();
                    let progress =
                        if coordinated == number { progress } else { BackupProgress::default() };
                    BackupResponse::Progress { progress }
                }
            })
        })
    }
}
