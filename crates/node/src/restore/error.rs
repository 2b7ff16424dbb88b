//! The error of restoring, verifying or reading a backup.

use std::io;
use std::path::{Path, PathBuf};

use breccia_meta::MetaError;
use breccia_store::StoreError;
use breccia_types::{ClusterId, Level, ShardId, Timestamp, instant};
use thiserror::Error;

use crate::base::keys::KeysError;
use crate::storage::replicas::HoldError;

/// Why a backup cannot be restored, verified or read. The message says what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backup cannot be fetched: the store is unavailable, the key is wrong, or an object is
    /// missing or damaged.
    #[error("{message}")]
    Backup {
        /// The cause and, after damage, the newest backup that does not depend on the object.
        message: String,
        /// The cause alone.
        cause: Box<breccia_backup::Error>,
    },
    /// The objects of a shard are intact, but the files that they contain are not a valid shard.
    #[error(
        "shard {shard} of backup {backup} is unreadable ({reason}); use `breccia backup verify` to \
         find an earlier backup that is intact"
    )]
    Unreadable {
        /// The backup's number.
        backup: u64,
        /// The shard.
        shard: ShardId,
        /// A description of the damage.
        reason: String,
    },
    /// The backup has a feature level that this version does not support.
    #[error(
        "backup {backup} has feature level {level}, but this version supports up to {}; use \
         breccia {version} or later",
        Level::KNOWN
    )]
    Level {
        /// The backup's number.
        backup: u64,
        /// The backup's feature level.
        level: Level,
        /// The version of Breccia that made the backup.
        version: String,
    },
    /// The backup does not have the requested shard.
    #[error("backup {backup} has no shard {shard}")]
    UnknownShard {
        /// The backup's number.
        backup: u64,
        /// The shard.
        shard: ShardId,
    },
    /// The backup does not have the requested table.
    #[error("backup {backup} has no table named {name}")]
    UnknownTable {
        /// The backup's number.
        backup: u64,
        /// The table's name.
        name: String,
    },
    /// The backups do not have the changes that lead up to the requested moment.
    #[error("cannot restore to {}: {reason}", instant::show(*moment))]
    NotCovered {
        /// The requested moment.
        moment: Timestamp,
        /// The cause, and the nearest backups.
        reason: String,
    },
    /// No backup has been made since the requested moment.
    #[error(
        "no backup has the changes up to {} yet; run `breccia backup now` after that moment, and \
         try again",
        instant::show(*moment)
    )]
    NoLaterBackup {
        /// The requested moment.
        moment: Timestamp,
    },
    /// Versions were requested from a table that is not versioned.
    #[error("table {name} is not versioned; read its rows instead")]
    NotVersioned {
        /// The table's name.
        name: String,
    },
    /// The data directory has contents that did not come from a restore.
    #[error("{path} is not empty; restore into an empty or new directory")]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The data directory was restored from another store or cluster than the requested one.
    #[error(
        "{path} is not empty: it was restored from {store}/{cluster}; restore into an empty or new \
         directory, or start the node without --restore"
    )]
    OtherSource {
        /// The directory.
        path: PathBuf,
        /// The store from which the directory was restored.
        store: String,
        /// The cluster whose backup was restored.
        cluster: ClusterId,
    },
    /// The data directory was restored from another backup than the requested one.
    #[error(
        "{path} was already restored from backup {present}, not from backup {asked}; restore into \
         an empty or new directory"
    )]
    OtherBackup {
        /// The directory.
        path: PathBuf,
        /// The number of the backup that was restored.
        present: u64,
        /// The number of the requested backup.
        asked: u64,
    },
    /// The node has found a cluster that was not restored on several nodes.
    #[error(
        "this node or one of its peers belongs to an existing cluster, so nothing was restored; \
         start the node without --restore, or stop all nodes in --peers and start them with empty \
         data directories"
    )]
    ClusterExists,
    /// The node's cluster is being restored from another backup than the requested one.
    #[error(
        "the cluster is being restored from backup {backup} in {store}; give every node the same \
         --restore and --backup"
    )]
    SourcesDiffer {
        /// The store from which the cluster is being restored.
        store: String,
        /// The number of that backup.
        backup: u64,
    },
    /// The node's cluster is being restored, but the node was not given the backup.
    #[error("the cluster is being restored; start this node with the --restore of the others")]
    SourceRequired,
    /// The node keeps its data in memory.
    #[error("a restore needs a data directory")]
    NoDirectory,
    /// A restored replica cannot be opened.
    #[error(transparent)]
    Replica(#[from] HoldError),
    /// Another restore into the data directory is running.
    #[error("another restore into {path} is running; wait for it to finish, or stop it")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The disk does not have enough free space.
    #[error(
        "the disk of {path} has {free_bytes} bytes free, but {needed_bytes} are needed; free some \
         space, or choose a directory on another disk"
    )]
    Space {
        /// The directory.
        path: PathBuf,
        /// The free space, in bytes.
        free_bytes: u64,
        /// The size of the data and the disk reserve, in bytes.
        needed_bytes: u64,
    },
    /// A local file or directory cannot be read or written.
    #[error("cannot use {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The local database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The CA of the new cluster cannot be created.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// A blocking task panicked or was canceled.
    #[error("a background task did not finish: {reason}")]
    Thread {
        /// A description of the cause.
        reason: String,
    },
}

impl RestoreError {
    /// Whether the backup itself is damaged, so that a retry cannot succeed.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Backup { cause, .. } => cause.damaged_object().is_some(),
            Self::Unreadable { .. } => true,
            _ => false,
        }
    }

    /// Returns a function that converts an I/O error at `path`.
    pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { path, source }
    }
}

/// A shard of a backup, as errors name it.
#[derive(Debug, Clone, Copy)]
pub(super) struct BackupShard {
    pub(super) backup: u64,
    pub(super) shard: ShardId,
}

impl BackupShard {
    pub(super) fn unreadable(self, reason: impl ToString) -> RestoreError {
        let Self { backup, shard } = self;
        RestoreError::Unreadable { backup, shard, reason: reason.to_string() }
    }

    /// Distinguishes damage in the shard from a failure of the local disk.
    pub(super) fn store_error(self, error: StoreError) -> RestoreError {
        match error {
            StoreError::BadExport { file, fault } => {
                self.unreadable(format!("file {file}: {fault}"))
            }
            StoreError::Corrupt { .. } | StoreError::UnknownFormat { .. } => self.unreadable(error),
            error => error.into(),
        }
    }

    pub(super) fn replica_error(self, error: HoldError) -> RestoreError {
        match error {
            HoldError::Store(error) => self.store_error(error),
            error => error.into(),
        }
    }

    pub(super) fn meta_error(self, error: MetaError) -> RestoreError {
        match error {
            MetaError::Store(error) => self.store_error(error),
            error => self.unreadable(error),
        }
    }
}
