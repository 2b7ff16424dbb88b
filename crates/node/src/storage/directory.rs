//! A node's data directory: its layout, its format version and the node's identity.
//!
//! ```text
//! <data>/node.json   {"format":2,"node_id":<u64>,"initialised":<bool>,"incarnation":<u64>,
//!                     "cluster":<32 hexadecimal digits, or null>,"joining":<bool>,"forming":<bool>}
//! <data>/db/         the shards' RocksDB database
//! <data>/log/        the log's RocksDB database
//! <data>/snapshots/  snapshots on their way to and from other nodes
//! <data>/scratch/    cached columns and spilled rows of queries, removed at each start
//! <data>/disk-probe  a block that is synced twice a second, to compare the disks of nodes
//! <data>/restore/    the files of shards that are being fetched from a backup
//! ```
//!
//! A directory of any other format is rejected. So is one that has the file `RESTORING` instead of
//! `node.json`, because a restore into it has not finished.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use breccia_resources::atomic_file::{self, Readers};
use breccia_types::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The data directory format that this version reads and writes.
const FORMAT: u32 = 2;
pub(crate) const IDENTITY_FILE: &str = "node.json";
/// The file that marks an unfinished restore.
pub(crate) const RESTORING_FILE: &str = "RESTORING";
pub(crate) const DATABASE_DIRECTORY: &str = "db";
const LOG_DIRECTORY: &str = "log";
const SNAPSHOTS_DIRECTORY: &str = "snapshots";
/// A place for temporary files. The node empties it when it starts, so a crash leaves nothing behind.
pub(crate) const TEMPORARY_DIRECTORY: &str = "snapshots/incoming";
const SCRATCH_DIRECTORY: &str = "scratch";

/// A data directory that belongs to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Directory {
    pub(crate) node: NodeId,
    /// The number of the current run of the node, once `begin_run` has been called.
    pub(crate) incarnation: u64,
    /// The cluster that the node belongs to or has started to join.
    pub(crate) cluster: Option<ClusterId>,
    /// Whether the node was first started to join a cluster, rather than to bootstrap one.
    pub(crate) is_joining: bool,
    /// Whether the node is among the first of a cluster that does not have its replicas yet.
    pub(crate) is_forming: bool,
    pub(crate) path: PathBuf,
    pub(crate) database: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) snapshots: PathBuf,
    pub(crate) scratch: PathBuf,
    /// Whether the database and the log have been opened before, and therefore must exist.
    pub(crate) is_initialised: bool,
}

/// Why a data directory cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// The directory or one of its files cannot be read or written.
    #[error("cannot use {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The directory has a format that this version cannot read.
    #[error(
        "{path} has format {found}, but this version of breccia reads format {FORMAT}; use the \
         version that wrote it, or choose another data directory"
    )]
    Format {
        /// The directory.
        path: PathBuf,
        /// The directory's format version.
        found: u32,
    },
    /// The identity file, `node.json`, is damaged.
    #[error(
        "{path} is damaged ({reason}); restore it from a backup, or choose another data directory"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// The directory is not empty and is not a data directory.
    #[error(
        "{path} is not empty and is not a breccia data directory; choose an empty or new directory"
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
    },
    /// A restore into the directory is running or was interrupted.
    #[error(
        "{path} contains an unfinished restore of a backup; start the node with --restore again, \
         or remove the directory's contents"
    )]
    Restoring {
        /// The directory.
        path: PathBuf,
    },
}

#[derive(Serialize, Deserialize)]
struct Identity {
    format: u32,
    node_id: u64,
    #[serde(default)]
    initialised: bool,
    #[serde(default)]
    incarnation: u64,
    #[serde(default)]
    cluster: Option<String>,
    #[serde(default)]
    joining: bool,
    #[serde(default)]
    forming: bool,
}

impl Directory {
    /// Opens a data directory. If there is none, creates it with a random node id.
    pub(crate) fn open(path: &Path) -> Result<Self, DirectoryError> {
        let at = |path: &Path| {
            let path = path.to_owned();
            move |source| DirectoryError::Io { path, source }
        };
        create(path).map_err(at(path))?;
        let file = path.join(IDENTITY_FILE);
        let identity = match fs::read(&file) {
            Ok(bytes) => read_identity(path, &file, &bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if path.join(RESTORING_FILE).exists() {
                    return Err(DirectoryError::Restoring { path: path.to_owned() });
                }
                if !is_empty(path).map_err(at(path))? {
                    return Err(DirectoryError::Foreign { path: path.to_owned() });
                }
                let identity = Identity {
                    format: FORMAT,
                    node_id: rand::random(),
                    initialised: false,
                    incarnation: 0,
                    cluster: None,
                    joining: false,
                    forming: false,
                };
                write_identity(&file, &identity).map_err(at(&file))?;
                identity
            }
            Err(source) => return Err(DirectoryError::Io { path: file, source }),
        };
        let cluster = match identity.cluster.as_deref().map(ClusterId::parse) {
            Some(None) => {
                let reason = "the cluster id is not valid".to_owned();
                return Err(DirectoryError::Damaged { path: file, reason });
            }
            known => known.flatten(),
        };
        Ok(Self {
            node: NodeId::new(identity.node_id),
            incarnation: identity.incarnation,
            cluster,
            is_joining: identity.joining,
            is_forming: identity.forming,
            path: path.to_owned(),
            database: path.join(DATABASE_DIRECTORY),
            log: path.join(LOG_DIRECTORY),
            snapshots: path.join(SNAPSHOTS_DIRECTORY),
            scratch: path.join(SCRATCH_DIRECTORY),
            is_initialised: identity.initialised,
        })
    }

    /// Increments the incarnation. Call this after the databases are open, which ensures that no
    /// other process uses the directory, and before contacting any other node.
    pub(crate) fn begin_run(&mut self) -> Result<(), DirectoryError> {
        self.incarnation += 1;
        self.write()
    }

    /// Records that the node is joining a cluster, so that it never bootstraps one.
    pub(crate) fn set_joining(&mut self) -> Result<(), DirectoryError> {
        if self.is_joining {
            return Ok(());
        }
        self.is_joining = true;
        self.write()
    }

    /// Records whether the node must wait for its cluster to form, also after a restart.
    pub(crate) fn set_forming(&mut self, is_forming: bool) -> Result<(), DirectoryError> {
        self.is_forming = is_forming;
        self.write()
    }

    /// Records the node's cluster, so that it never joins another one.
    pub(crate) fn set_cluster(&mut self, cluster: ClusterId) -> Result<(), DirectoryError> {
        self.cluster = Some(cluster);
        self.write()
    }

    /// Records that the database and the log are complete. From now on they must exist.
    pub(crate) fn set_initialised(&mut self) -> Result<(), DirectoryError> {
        if self.is_initialised {
            return Ok(());
        }
        self.is_initialised = true;
        self.write()
    }

    fn write(&self) -> Result<(), DirectoryError> {
        let file = self.path.join(IDENTITY_FILE);
        let identity = Identity {
            format: FORMAT,
            node_id: self.node.get(),
            initialised: self.is_initialised,
            incarnation: self.incarnation,
            cluster: self.cluster.map(|cluster| cluster.to_string()),
            joining: self.is_joining,
            forming: self.is_forming,
        };
        write_identity(&file, &identity).map_err(|source| DirectoryError::Io { path: file, source })
    }
}

/// The contents of the identity file of a restored node that has not been started yet.
pub(crate) fn restored_identity(node: NodeId, cluster: ClusterId) -> io::Result<Vec<u8>> {
    let identity = Identity {
        format: FORMAT,
        node_id: node.get(),
        // The first start creates the log.
        initialised: false,
        incarnation: 0,
        cluster: Some(cluster.to_string()),
        joining: false,
        forming: false,
    };
    Ok(serde_json::to_vec(&identity)?)
}

/// Creates a directory if necessary, and syncs its parents. Otherwise a power failure could lose
/// the directory entry, and with it all contents.
pub(crate) fn create(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|path| !path.exists()).count();
    fs::create_dir_all(&path)?;
    // Sync even if the directory existed: its creator may have crashed before the sync.
    for parent in path.ancestors().skip(1).take(missing.max(1)) {
        match File::open(parent) {
            // A parent that this process cannot read was created by another user.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            opened => opened?.sync_all()?,
        }
    }
    Ok(())
}

fn read_identity(path: &Path, file: &Path, bytes: &[u8]) -> Result<Identity, DirectoryError> {
    let identity: Identity = serde_json::from_slice(bytes).map_err(|error| {
        DirectoryError::Damaged { path: file.to_owned(), reason: error.to_string() }
    })?;
    if identity.format != FORMAT {
        return Err(DirectoryError::Format { path: path.to_owned(), found: identity.format });
    }
    Ok(identity)
}

/// Writes the identity file atomically.
fn write_identity(file: &Path, identity: &Identity) -> io::Result<()> {
    atomic_file::write(file, &serde_json::to_vec(identity)?, Readers::Default)
}

/// Whether a directory is empty, apart from `lost+found` and the remains of an interrupted first
/// start.
fn is_empty(path: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        if name != "node.json.new" && name != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_identity() {
        let data = tempfile::tempdir().expect("a directory");
        let first = Directory::open(&data.path().join("new")).expect("opens");
        assert_eq!(Directory::open(&data.path().join("new")).expect("opens"), first);
    }

    #[test]
    fn a_directory_of_another_version_is_refused_by_its_number() {
        let data = tempfile::tempdir().expect("a directory");
        fs::write(data.path().join(IDENTITY_FILE), r#"{"format":7,"node_id":1}"#).expect("writes");
        let error = Directory::open(data.path()).expect_err("another format");
        assert!(matches!(error, DirectoryError::Format { found: 7, .. }), "{error}");
    }

    #[test]
    fn a_directory_that_holds_something_else_is_left_alone() {
        let data = tempfile::tempdir().expect("a directory");
        fs::write(data.path().join("thesis.txt"), "words").expect("writes");
        let error = Directory::open(data.path()).expect_err("foreign");
        assert!(matches!(error, DirectoryError::Foreign { .. }), "{error}");
    }

    #[test]
    fn a_torn_identity_is_named_and_never_replaced() {
        let data = tempfile::tempdir().expect("a directory");
        fs::write(data.path().join(IDENTITY_FILE), "{\"form").expect("writes");
        let error = Directory::open(data.path()).expect_err("damaged");
        assert!(matches!(error, DirectoryError::Damaged { .. }), "{error}");
    }
}
