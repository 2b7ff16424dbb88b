//! Verifies table files against the checksums that RocksDB stored with each block when it wrote them.

use std::ffi::{CStr, CString, c_char, c_int};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use breccia_types::ShardId;

use crate::error::StoreError;

use super::Database;
use super::table_files::table_files;

const OPERATION: &str = "verifying a file";
const MESSAGE_BYTES_MAX: usize = 1024;
const INTACT: c_int = 0;
const CORRUPT: c_int = 1;
/// The system's message for a sector that the disk cannot read.
pub(super) const BAD_SECTOR: &str = "Input/output error";

unsafe extern "C" {
    fn breccia_verify_file(
        path: *const c_char,
        is_direct: bool,
        message: *mut c_char,
        capacity: usize,
    ) -> c_int;
}

/// Where a verification reads a file from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadFrom {
    /// The page cache, as a process that copies the file does.
    PageCache,
    /// The disk itself, if the file system supports direct reads. The page cache is left as it is.
    Disk,
}

/// Verifies the table files of a column family, and attributes any damage to `shard`. See
/// [`ShardEngine::verify_files`](crate::ShardEngine::verify_files).
pub(crate) fn verify_family(
    database: &Database,
    family: &str,
    shard: ShardId,
    on_file: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, StoreError> {
    for file in table_files(database, family) {
        let path = database.path().join(&file.name);
        // A file that a compaction has replaced in the meantime no longer matters.
        if let Err(error) = verify_file(shard, &path, ReadFrom::Disk)
            && table_files(database, family).iter().any(|current| current.name == file.name)
        {
            let detail = format!("{} is missing", path.display());
            let is_missing = matches!(path.try_exists(), Ok(false));
            return Err(if is_missing { StoreError::Corrupt { shard, detail } } else { error });
        }
        if on_file(file.bytes).is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Reads every block of a table file, and returns [`StoreError::Corrupt`] if one is damaged.
pub(super) fn verify_file(shard: ShardId, path: &Path, from: ReadFrom) -> Result<(), StoreError> {
    let c_path = CString::new(path.as_os_str().as_bytes())
        .map_err(|error| StoreError::from_io(&error.into(), OPERATION))?;
    let (mut message, is_direct) = ([0_u8; MESSAGE_BYTES_MAX], from == ReadFrom::Disk);
    // SAFETY: the path is a C string, and the function writes at most `capacity` bytes.
    let status = unsafe {
        breccia_verify_file(c_path.as_ptr(), is_direct, message.as_mut_ptr().cast(), message.len())
    };
    let message = CStr::from_bytes_until_nul(&message).unwrap_or_default().to_string_lossy();
    if status == INTACT {
        Ok(())
    } else if status == CORRUPT || message.contains(BAD_SECTOR) {
        tracing::warn!(path = %path.display(), %message, "a file fails verification");
        // The directory is often temporary, but a file keeps its name when it is exported.
        let name = path.file_name().unwrap_or_default().display();
        let fault =
            if status == CORRUPT { "does not match its checksums" } else { "is unreadable" };
        Err(StoreError::Corrupt { shard, detail: format!("file {name} {fault}") })
    } else if is_direct {
        verify_file(shard, path, ReadFrom::PageCache)
    } else {
        Err(StoreError::from_io(&std::io::Error::other(message), OPERATION))
    }
}
