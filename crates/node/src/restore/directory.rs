//! The states of a data directory during a restore.
//!
//! ```text
//! <data>/RESTORING      exists from the first write until the restore is complete; locked (flock)
//! <data>/restored.json  {"format":1,"store":<text>,"backup":<u64>,"from_cluster":<16 numbers>,
//!                        "taken_at":<microseconds>,"cluster":<16 numbers>,"is_secured":<bool>}
//! ```
//!
//! The last step writes the node's identity into `RESTORING` and renames it to `node.json`, so the
//! directory never has both files. Every version of Breccia rejects a directory that has contents
//! but no `node.json`. A restore removes files only while `RESTORING` exists, so it never removes
//! data that a node has served.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use breccia_types::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use super::error::RestoreError;
use super::scratch::SCRATCH_PREFIX;
use crate::storage::directory::{
    DATABASE_DIRECTORY, IDENTITY_FILE, RESTORING_FILE, create, restored_identity,
};

/// The format version of the record.
pub(super) const FORMAT: u32 = 1;
const RECORD_FILE: &str = "restored.json";
/// The names that an interrupted restore can leave, apart from its marker and scratch directory.
const LEFTOVERS: [&str; 8] = [
    DATABASE_DIRECTORY,
    RECORD_FILE,
    "cluster-keys.json",
    "cluster-keys.json.new",
    "ca.pem",
    "ca.pem.new",
    // Versions up to 0.3.0 use these names for unfinished files.
    "cluster-keys.new",
    "ca.new",
];

/// The record of a completed restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) format: u32,
    /// The URL or absolute path of the backup's store.
    pub(super) store: String,
    pub(super) backup: u64,
    pub(super) from_cluster: ClusterId,
    /// The time of the backup, in microseconds since 1970.
    pub(super) taken_at: i64,
    pub(super) cluster: ClusterId,
    pub(super) is_secured: bool,
}

impl Record {
    pub(super) fn write(&self, data_dir: &Path) -> io::Result<()> {
        let mut file = File::create(data_dir.join(RECORD_FILE))?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        sync_directory(data_dir)
    }
}

/// The contents of a directory that a restore accepts.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Contents {
    /// The directory is empty or does not exist.
    Empty,
    /// A restore has begun, and has written these entries besides its marker.
    Partial(Vec<PathBuf>),
    /// A restore has completed.
    Restored(Record),
}

/// Returns whether a node's data directory was created by [`restore`](super::restore), or has
/// bootstrapped a cluster from a [`ClusterRestore`](super::ClusterRestore).
#[must_use]
pub fn was_restored(data_dir: &Path) -> bool {
    data_dir.join(RECORD_FILE).exists()
}

/// Determines the state of a directory without changing it.
pub(super) fn inspect(path: &Path) -> Result<Contents, RestoreError> {
    let listed = fs::read_dir(path).and_then(|entries| {
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names.collect::<io::Result<Vec<_>>>()
    });
    let mut names = match listed {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Contents::Empty),
        listed => listed.map_err(RestoreError::at(path))?,
    };
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    if has(IDENTITY_FILE) && has(RECORD_FILE) {
        let file = path.join(RECORD_FILE);
        return read_record(&file).map(Contents::Restored).map_err(RestoreError::at(&file));
    }
    let is_marked = has(RESTORING_FILE);
    names.retain(|name| name != "lost+found" && name != RESTORING_FILE);
    let is_leftover =
        |name: &String| LEFTOVERS.contains(&name.as_str()) || name.starts_with(SCRATCH_PREFIX);
    match is_marked {
        false if names.is_empty() => Ok(Contents::Empty),
        true if names.iter().all(is_leftover) => {
            Ok(Contents::Partial(names.iter().map(|name| path.join(name)).collect()))
        }
        _ => Err(RestoreError::NotEmpty { path: path.to_owned() }),
    }
}

fn read_record(file: &Path) -> io::Result<Record> {
    let record: Record = serde_json::from_slice(&fs::read(file)?)?;
    if record.format != FORMAT {
        let found = record.format;
        return Err(io::Error::other(format!(
            "it has format {found}, but this version reads format {FORMAT}; start the node \
             without --restore"
        )));
    }
    Ok(record)
}

/// A directory that this process is restoring into.
pub(super) struct Claim {
    path: PathBuf,
    marker: File,
}

impl Claim {
    /// Marks and locks a directory that is empty or partially restored, and removes what an earlier
    /// attempt has left in it.
    pub(super) fn take(path: &Path) -> Result<Self, RestoreError> {
        let in_use = || RestoreError::InUse { path: path.to_owned() };
        let is_new = match inspect(path)? {
            Contents::Empty => true,
            Contents::Partial(_) => false,
            Contents::Restored(_) => return Err(in_use()),
        };
        create(path).map_err(RestoreError::at(path))?;
        let file = path.join(RESTORING_FILE);
        let marker = match File::options().write(true).create_new(is_new).open(&file) {
            // Another restore has begun or completed since the inspection.
            Err(error)
                if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) =>
            {
                return Err(in_use());
            }
            opened => opened.map_err(RestoreError::at(&file))?,
        };
        match marker.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(in_use()),
            Err(TryLockError::Error(error)) => return Err(RestoreError::at(&file)(error)),
        }
        // Only an inspection under the lock is conclusive.
        let leftovers = match inspect(path) {
            Ok(Contents::Partial(leftovers)) => leftovers,
            changed => {
                if is_new {
                    fs::remove_file(&file).map_err(RestoreError::at(&file))?;
                }
                return Err(changed.err().unwrap_or_else(in_use));
            }
        };
        sync_directory(path).map_err(RestoreError::at(path))?;
        for leftover in leftovers {
            let removed = match leftover.is_dir() {
                true => fs::remove_dir_all(&leftover),
                false => fs::remove_file(&leftover),
            };
            removed.map_err(RestoreError::at(&leftover))?;
        }
        Ok(Self { path: path.to_owned(), marker })
    }

    /// Turns the directory into the data directory of `node`. All other contents must be durable.
    pub(super) fn complete(self, node: NodeId, record: &Record) -> Result<(), RestoreError> {
        let Self { path, mut marker } = self;
        let mut complete = || {
            record.write(&path)?;
            // An earlier attempt may have been interrupted after it wrote its identity.
            marker.set_len(0)?;
            marker.write_all(&restored_identity(node, record.cluster)?)?;
            marker.sync_all()?;
            fs::rename(path.join(RESTORING_FILE), path.join(IDENTITY_FILE))?;
            sync_directory(&path)
        };
        complete().map_err(RestoreError::at(&path))
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::directory::{Directory, DirectoryError};

    fn record() -> Record {
        Record {
            format: FORMAT,
            store: "s3://b".to_owned(),
            backup: 41,
            from_cluster: ClusterId::new([1; 16]),
            taken_at: 5,
            cluster: ClusterId::new([2; 16]),
            is_secured: false,
        }
    }

    #[test]
    fn a_kill_just_before_the_rename_leaves_a_restore_that_can_be_repeated() {
        let data = tempfile::tempdir().expect("a directory");
        let path = data.path();
        fs::write(path.join(RESTORING_FILE), [b'x'; 500]).expect("writes");
        fs::write(path.join(RECORD_FILE), "{").expect("writes");
        fs::create_dir_all(path.join("db/inner")).expect("creates");
        assert!(matches!(Directory::open(path), Err(DirectoryError::Restoring { .. })));

        let claim = Claim::take(path).expect("claims");
        assert_eq!(inspect(path).expect("inspects"), Contents::Partial(Vec::new()));
        assert!(matches!(Claim::take(path), Err(RestoreError::InUse { .. })));
        claim.complete(NodeId::new(7), &record()).expect("completes");
        assert_eq!(inspect(path).expect("inspects"), Contents::Restored(record()));
        let opened = Directory::open(path).expect("opens");
        assert_eq!((opened.node, opened.cluster), (NodeId::new(7), Some(record().cluster)));
    }

    #[test]
    fn files_that_no_unfinished_restore_wrote_are_never_removed() {
        let cases: [&[&str]; 4] = [
            &["db", IDENTITY_FILE],
            &["db", RECORD_FILE],
            &["db", RESTORING_FILE, "thesis.txt"],
            &["db", RESTORING_FILE, IDENTITY_FILE],
        ];
        for names in cases {
            let data = tempfile::tempdir().expect("a directory");
            for name in names {
                fs::write(data.path().join(name), "").expect("writes");
            }
            let claimed = Claim::take(data.path());
            assert!(matches!(claimed, Err(RestoreError::NotEmpty { .. })), "{names:?}");
            assert_eq!(fs::read_dir(data.path()).expect("lists").count(), names.len());
        }
    }

    #[test]
    fn a_record_of_format_1_is_read() {
        let data = tempfile::tempdir().expect("a directory");
        let (from, new) = ([1; 16], [2; 16]);
        let stored = format!(
            r#"{{"format":1,"backup":41,"from_cluster":{from:?},"taken_at":5,"cluster":{new:?},
                "is_secured":false,"store":"s3://b"}}"#
        );
        fs::write(data.path().join(RECORD_FILE), stored).expect("writes");
        assert_eq!(read_record(&data.path().join(RECORD_FILE)).expect("reads"), record());
    }
}
