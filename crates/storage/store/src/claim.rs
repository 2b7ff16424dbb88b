//! An exclusive lock on a database's directory.
//!
//! RocksDB has its own lock, but it renames and removes the current owner's log files before it
//! checks that lock. The store's own recovery steps also change the directory before RocksDB opens
//! it.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use crate::error::StoreError;

const FILE: &str = "CLAIM";
const OPERATION: &str = "locking the database directory";

/// A directory that no other process may open. The claim is released when the last clone is dropped
/// or the process exits.
#[derive(Clone)]
pub(crate) struct Claim {
    /// `None` if the disk is too full even for an empty file. Only RocksDB's lock applies then.
    _locked: Option<Arc<File>>,
}

impl Claim {
    /// Claims a directory, and creates it if necessary.
    ///
    /// # Errors
    /// [`StoreError::InUse`] if it is claimed, by this process or another; [`StoreError::Io`].
    pub(crate) fn of(folder: &Path) -> Result<Self, StoreError> {
        let failed = |error: std::io::Error| StoreError::from_io(&error, OPERATION);
        fs::create_dir_all(folder).map_err(failed)?;
        let mut options = File::options();
        let file = match options.write(true).create(true).truncate(false).open(folder.join(FILE)) {
            Err(error)
                if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
            {
                return Ok(Self { _locked: None });
            }
            opened => opened.map_err(failed)?,
        };
        match file.try_lock() {
            Ok(()) => Ok(Self { _locked: Some(Arc::new(file)) }),
            Err(TryLockError::WouldBlock) => {
                Err(StoreError::InUse { path: folder.display().to_string() })
            }
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }
}
