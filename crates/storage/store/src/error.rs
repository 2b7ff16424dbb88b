//! The errors of the store.

use breccia_types::ShardId;
use thiserror::Error;

use crate::export::ExportFault;
use crate::transient::{FREE_QUOTA, FREE_SPACE, WAIT, transient_remedy};

/// A failure of the store. Data that does not exist is never an error.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The shard's data on disk is damaged, and must no longer be trusted.
    #[error("shard {shard} is corrupt: {detail}")]
    Corrupt {
        /// The shard.
        shard: ShardId,
        /// The damage that the engine found.
        detail: String,
    },
    /// The log is damaged, so no shard of this node can be trusted.
    #[error(
        "the log is corrupt: {detail}; in a cluster, restart this node with an empty data \
         directory, and otherwise restore a backup"
    )]
    CorruptLog {
        /// The damage that the database found.
        detail: String,
    },
    /// All or part of an existing database is missing.
    #[error(
        "the database is missing: {detail}; mount its disk, restore it from a backup, or choose \
         another data directory"
    )]
    Missing {
        /// A description of the missing files.
        detail: String,
    },
    /// The disk is full.
    #[error("the disk is full: {detail}")]
    DiskFull {
        /// The engine's error message.
        detail: String,
    },
    /// The quota of the node's user is used up.
    #[error("the disk quota is used up: {detail}")]
    QuotaUsedUp {
        /// The engine's error message.
        detail: String,
    },
    /// Another I/O error occurred.
    #[error("{operation} failed: {detail}")]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The engine's error message.
        detail: String,
    },
    /// The shard is not on this node.
    #[error("shard {shard} is not on this node")]
    NoSuchShard {
        /// The shard.
        shard: ShardId,
    },
    /// The data has a format that this version cannot read.
    #[error("{what} has format {found}; this version reads format {known}")]
    UnknownFormat {
        /// A description of the record.
        what: &'static str,
        /// The format byte found.
        found: u8,
        /// The format byte that this version supports.
        known: u8,
    },
    /// A shard or its log contains data that only a newer version of Breccia supports.
    #[error("this node's version is too old for the shard: {detail}; upgrade this node")]
    TooOld {
        /// A description of the unsupported data.
        detail: String,
    },
    /// An export cannot be imported because one of its files is invalid. Nothing has changed, and
    /// the export must be fetched again.
    #[error("cannot import file {file} of the exported shard: {fault}")]
    BadExport {
        /// The file's name.
        file: String,
        /// The problem with the file.
        fault: ExportFault,
    },
    /// The shard changed between two reads, so their results do not form a consistent snapshot.
    #[error("shard {shard} changed while it was being read")]
    Overtaken {
        /// The shard.
        shard: ShardId,
    },
    /// Another process has the data directory open.
    #[error("{path} is in use by another process; stop it first, or choose another data directory")]
    InUse {
        /// The directory.
        path: String,
    },
    /// The system is short of file descriptors, memory or another resource. Nothing is damaged.
    #[error("{operation} failed temporarily: {detail}")]
    Transient {
        /// The operation that failed.
        operation: &'static str,
        /// The engine's error message.
        detail: String,
    },
}

impl StoreError {
    /// Whether the cause can go away by itself, so that the operation is worth retrying. A write
    /// can be retried once the database has recovered.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::DiskFull { .. } | Self::QuotaUsedUp { .. } | Self::Transient { .. })
    }

    /// Returns the message of a transient error, followed by its remedy, or `None` for other
    /// errors.
    #[must_use]
    pub fn transient_reason(&self) -> Option<String> {
        let remedy = match self {
            Self::DiskFull { .. } => FREE_SPACE,
            Self::QuotaUsedUp { .. } => FREE_QUOTA,
            Self::Transient { detail, .. } => transient_remedy(detail).unwrap_or(WAIT),
            _ => return None,
        };
        Some(format!("{self}; {remedy}"))
    }

    /// The [`transient_reason`](Self::transient_reason), if the disk or the quota is full.
    #[must_use]
    pub fn disk_full(&self) -> Option<String> {
        self.transient_reason().filter(|_| !matches!(self, Self::Transient { .. }))
    }

    pub(crate) fn from_io(error: &std::io::Error, operation: &'static str) -> Self {
        let detail = error.to_string();
        match error.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
                Self::DiskFull { detail }
            }
            _ if transient_remedy(&detail).is_some() => Self::Transient { operation, detail },
            _ => Self::Io { operation, detail },
        }
    }

    pub(crate) fn from_rocks(
        error: &rocksdb::Error,
        operation: &'static str,
        shard: ShardId,
    ) -> Self {
        match Self::from_rocks_log(error, operation) {
            Self::CorruptLog { detail } => Self::Corrupt { shard, detail },
            other => other,
        }
    }

    pub(crate) fn from_rocks_log(error: &rocksdb::Error, operation: &'static str) -> Self {
        let detail = error.as_ref().to_owned();
        // The cause comes first: RocksDB reports some files that it cannot open as corrupt.
        match transient_remedy(&detail) {
            Some(FREE_SPACE) => Self::DiskFull { detail },
            Some(FREE_QUOTA) => Self::QuotaUsedUp { detail },
            Some(_) => Self::Transient { operation, detail },
            _ if error.kind() == rocksdb::ErrorKind::Corruption => Self::CorruptLog { detail },
            _ if detail.contains("NoSpace") => Self::DiskFull { detail },
            _ if detail.contains("No such file")
                && [".sst", ".blob"].iter().any(|end| detail.contains(end)) =>
            {
                Self::CorruptLog { detail }
            }
            _ => Self::Io { operation, detail },
        }
    }
}
