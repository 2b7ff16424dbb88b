//! Online backups of the whole cluster, their schedule and retention, and restore drills.
//!
//! Give every node the same location and key in [`NodeConfig::backups`](crate::NodeConfig::backups).
//! No request can name a destination. To read a backup, see
//! [`restore`](crate::restore).
//!
//! # Source layout
//!
//! A request only changes the record of backups in the meta shard (`admin/`). The leader of
//! the meta shard follows that record (`scheduler.rs`), and coordinates one backup
//! (`coordinator.rs`) or one drill (`drill.rs`) at a time. It starts jobs on the nodes and polls
//! them (`protocol.rs`), and a job stops when it is no longer polled (`jobs.rs`). If a sender or the
//! coordinator stops, the backup stays in the record as running, and the leader makes another
//! attempt at it (`attempt.rs`).

mod config;
mod status;

mod attempt;
mod coordinator;
pub(crate) mod decision;
mod drill;
mod scheduler;

mod jobs;
mod protocol;

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;

pub use breccia_backup::{
    Error as BackupError, Key as BackupKey, Listing as BackupListing, Location as BackupLocation,
    ShardSummary, Summary as BackupSummary,
};
pub use config::BackupConfig;
pub(crate) use config::Store;
pub(crate) use protocol::{BackupRequest, BackupResponse, Worker};
pub(crate) use scheduler::{CANCELED, Coordinator, RENUMBERED};
pub use status::{
    BackupProgress, BackupSchedule, BackupStatus, BackupTimes, CompletedBackup, Drill,
    FailedBackup, RunningBackup,
};

/// A node's state for backups.
#[derive(Default)]
pub(crate) struct Backups {
    store: ArcSwapOption<config::Store>,
    jobs: Arc<jobs::Jobs>,
    /// A random id, by which a coordinator notices that this node has restarted.
    process: OnceLock<u64>,
    /// The number and the progress of the latest backup that this node has coordinated.
    coordinated: Mutex<(u64, BackupProgress)>,
    /// Held during a requested verification, so that this node runs one at a time.
    pub(crate) verifying: tokio::sync::Mutex<()>,
}

impl Backups {
    /// Whether this node is still sending shards of a backup.
    pub(crate) fn is_uploading(&self, number: u64) -> bool {
        self.jobs.has_upload(number)
    }

    pub(crate) fn store(&self) -> Result<Arc<config::Store>, String> {
        self.store.load_full().ok_or_else(|| {
            "no backup settings; start every node with the same --backup-url and --backup-key"
                .to_owned()
        })
    }
}
