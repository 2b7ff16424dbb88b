//! Examines a database's directory before it is opened, and explains why opening it has failed.

use std::path::{Path, PathBuf};

use breccia_types::ShardId;
use rocksdb::Options;

use super::{Database, IfMissing, NODE_FAMILY, RocksEngine};
use crate::error::StoreError;

/// Rejects a directory whose database is required but missing, or is incomplete. RocksDB would
/// create a new database there and remove the files of the old one.
pub(crate) fn refuse_remains(path: &Path, new: IfMissing) -> Result<(), StoreError> {
    if RocksEngine::exists(path) {
        return Ok(());
    }
    let detail = match (new, first_remains(path)) {
        (_, Some(file)) => format!("{} exists, but the file CURRENT does not", file.display()),
        (IfMissing::Refuse, None) => format!("there is no database in {}", path.display()),
        (IfMissing::Create, None) => return Ok(()),
    };
    Err(StoreError::Missing { detail })
}

/// Returns a file that can contain rows, if there is one. A manifest alone is left over from a
/// database whose creation never finished: `CURRENT` is written after the first manifest and before
/// any row.
fn first_remains(path: &Path) -> Option<PathBuf> {
    let mut files = std::fs::read_dir(path).ok()?.filter_map(Result::ok).map(|file| file.path());
    files.find(|file| file.extension().is_some_and(|end| end == "sst" || end == "log"))
}

pub(super) fn existing_families(options: &Options, path: &Path) -> Result<Vec<String>, StoreError> {
    let mut names = if RocksEngine::exists(path) {
        Database::list_cf(options, path).map_err(|error| open_error(&error, path))?
    } else {
        vec![rocksdb::DEFAULT_COLUMN_FAMILY_NAME.to_owned()]
    };
    if !names.iter().any(|name| name == NODE_FAMILY) {
        names.push(NODE_FAMILY.to_owned());
    }
    Ok(names)
}

pub(super) fn open_error(error: &rocksdb::Error, path: &Path) -> StoreError {
    in_use(error, path).unwrap_or_else(|| {
        StoreError::from_rocks(error, "opening the database", ShardId::default())
    })
}

/// Returns [`StoreError::InUse`] if RocksDB reports that another process has the directory open.
pub(crate) fn in_use(error: &rocksdb::Error, path: &Path) -> Option<StoreError> {
    let detail: &str = error.as_ref();
    let is_locked = detail.contains("lock") && detail.contains("LOCK");
    is_locked.then(|| StoreError::InUse { path: path.display().to_string() })
}
