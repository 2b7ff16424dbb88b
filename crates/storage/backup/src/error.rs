//! The errors of making, reading and deleting backups.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use breccia_types::{ClusterId, ShardId};

use crate::limits::FORMAT;

/// Why an operation on backups failed. In all variants, `store` is the store's URL or path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The URL or the S3 settings are invalid.
    #[error("cannot use {url:?} for backups: {reason}")]
    InvalidLocation {
        /// The URL as it was given, unless it may contain credentials.
        url: String,
        /// What is wrong.
        reason: String,
    },
    /// The key file cannot be read or written, or contains no key.
    #[error("cannot use the backup key file {}: {reason}", path.display())]
    InvalidKey {
        /// The key file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The store did not respond, or failed for a reason that has no variant of its own.
    #[error("the backup store {store} is unreachable or failing ({reason}); check it and retry")]
    Unreachable {
        /// The store.
        store: String,
        /// The underlying error.
        reason: String,
    },
    /// The store has no space left.
    #[error("the backup store {store} is full ({reason}); free some space or keep fewer backups")]
    Full {
        /// The store.
        store: String,
        /// The underlying error.
        reason: String,
    },
    /// The store is read-only or denies access.
    #[error(
        "the backup store {store} is read-only or denies access ({reason}); check its permissions \
         and the credentials"
    )]
    ReadOnly {
        /// The store.
        store: String,
        /// The underlying error.
        reason: String,
    },
    /// The store contains no complete backup.
    #[error("there are no complete backups in {store}; check the URL")]
    NoBackups {
        /// The store.
        store: String,
    },
    /// The store contains no complete backup with this number.
    #[error("there is no complete backup {number} in {store}; choose one from the list of backups")]
    NoSuchBackup {
        /// The store.
        store: String,
        /// The requested number.
        number: u64,
    },
    /// The store contains backups of several clusters, and the URL names none of them.
    #[error(
        "{store} contains backups of several clusters ({}); add the id of one to the URL, as in \
         {store}/ID",
        clusters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    SeveralClusters {
        /// The store.
        store: String,
        /// The clusters that have complete backups.
        clusters: Vec<ClusterId>,
    },
    /// The URL ends in the id of another cluster.
    #[error("{store} belongs to another cluster than {cluster}; remove the id from the URL")]
    OtherCluster {
        /// The store.
        store: String,
        /// The cluster that tried to use the store.
        cluster: ClusterId,
    },
    /// An object is missing or is not what was written.
    #[error("the backup object {object} {damage}")]
    Damaged {
        /// The object's name, relative to the store.
        object: String,
        /// What is wrong with the object.
        damage: Damage,
        /// The shard that needs the object. `None` for a `done` object.
        shard: Option<ShardId>,
    },
    /// The backup was encrypted with another key.
    #[error(
        "wrong key: backup {number} was encrypted with the key whose fingerprint is {needed}, but \
         the given key has {given}; use the original key file"
    )]
    WrongKey {
        /// The backup.
        number: u64,
        /// The fingerprint of the backup's key.
        needed: String,
        /// The fingerprint of the given key.
        given: String,
    },
    /// The backup is encrypted, but no key was given.
    #[error(
        "backup {number} is encrypted; set --backup-key to the key whose fingerprint is {needed}"
    )]
    KeyRequired {
        /// The backup.
        number: u64,
        /// The fingerprint of the backup's key.
        needed: String,
    },
    /// A key was given, but the backup is not encrypted and could therefore be a forgery.
    #[error(
        "backup {number} is not encrypted, so the key cannot authenticate it; if it was made \
         without a key, set the backup key to \"none\""
    )]
    NotEncrypted {
        /// The backup.
        number: u64,
    },
    /// This node's key is not the coordinator's.
    #[error(
        "this node's backup key ({given}) differs from the coordinator's ({needed}); give all \
         nodes the same key file"
    )]
    KeysDiffer {
        /// The fingerprint of the coordinator's key, or `none`.
        needed: String,
        /// The fingerprint of this node's key, or `none`.
        given: String,
    },
    /// The backup was written by a newer version of Breccia.
    #[error(
        "backup {number} has format {format}, but this version of Breccia reads only up to format \
         {FORMAT}; use a newer version"
    )]
    NewerFormat {
        /// The backup.
        number: u64,
        /// The backup's format.
        format: u32,
    },
    /// Another attempt has taken this backup's number, or a later backup has begun.
    #[error("backup {number} was superseded by another backup; start a new one")]
    Superseded {
        /// The backup that cannot complete.
        number: u64,
    },
    /// The store records a recovery in which this node took no part.
    #[error(
        "{store} records a `breccia recover` that this node does not know of, so the node must not \
         change backups; the cluster continues on other nodes, so stop this one"
    )]
    Fenced {
        /// The store.
        store: String,
    },
    /// This node cannot see the marker that the coordinator wrote.
    #[error(
        "this node does not see the start of backup {number} in {store}; all nodes must use the \
         same bucket or a shared directory"
    )]
    NotShared {
        /// The store.
        store: String,
        /// The backup.
        number: u64,
    },
    /// The backup has no such shard or file.
    #[error("backup {number} does not contain {what}")]
    NotInBackup {
        /// The backup.
        number: u64,
        /// The shard or file.
        what: String,
    },
    /// The given shards or files do not form a valid backup.
    #[error("cannot make the backup: {reason}")]
    Invalid {
        /// What is wrong.
        reason: String,
    },
    /// A local file, outside the store, cannot be read or written.
    #[error("cannot read or write {}: {reason}", path.display())]
    Local {
        /// The file or directory.
        path: PathBuf,
        /// The kind of the underlying error.
        kind: io::ErrorKind,
        /// The underlying error.
        reason: String,
    },
    /// A library failed, or the process is shutting down.
    #[error("internal error while working on a backup: {reason}")]
    Internal {
        /// The underlying error.
        reason: String,
    },
}

/// What is wrong with an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Damage {
    /// The object does not exist.
    Missing,
    /// The object is shorter or longer than it was.
    Length {
        /// The length that was written.
        expected_bytes: u64,
        /// The length in the store.
        found_bytes: u64,
    },
    /// The object's contents were changed, or are those of another object.
    Altered,
}

impl Error {
    /// Returns the name of the missing or damaged object, if that is the cause.
    #[must_use]
    pub fn damaged_object(&self) -> Option<&str> {
        match self {
            Self::Damaged { object, .. } => Some(object),
            _ => None,
        }
    }

    /// Returns the shard whose object is missing or damaged, if that is the cause.
    #[must_use]
    pub fn shard(&self) -> Option<ShardId> {
        match self {
            Self::Damaged { shard, .. } => *shard,
            _ => None,
        }
    }

    /// Returns whether the error concerns only one backup, so that others may still be usable.
    pub(crate) fn concerns_one_backup(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. }
                | Self::NoSuchBackup { .. }
                | Self::WrongKey { .. }
                | Self::KeyRequired { .. }
                | Self::NotEncrypted { .. }
                | Self::NewerFormat { .. }
        )
    }

    pub(crate) fn damaged(object: &str, damage: Damage, shard: Option<ShardId>) -> Self {
        Self::Damaged { object: object.to_owned(), damage, shard }
    }

    pub(crate) fn local(path: &Path, error: &io::Error) -> Self {
        Self::Local { path: path.to_owned(), kind: error.kind(), reason: error.to_string() }
    }

    pub(crate) fn internal(reason: impl fmt::Display) -> Self {
        Self::Internal { reason: reason.to_string() }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("is missing"),
            Self::Length { expected_bytes, found_bytes } => {
                write!(f, "is damaged: it has {found_bytes} bytes instead of {expected_bytes}")
            }
            Self::Altered => f.write_str("is damaged: its contents are not what was written"),
        }
    }
}
