//! Lets a database resume after a transient I/O error.
//!
//! RocksDB treats a full disk as a *hard* error: it rejects writes until it is resumed. Any other
//! I/O error is *fatal*, and only reopening the database clears it, which would discard the write
//! buffers under running replicas. The listener in `resumable.cc` makes transient errors hard.
//!
//! Resuming relies on nothing that failed, in particular not on a failed fsync: it writes all write
//! buffers to new files, and replaces the write-ahead file and a manifest whose write failed.

use std::ffi::c_char;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::Options;

use crate::error::StoreError;
use crate::transient::transient_remedy;

use super::Database;
use super::flush::background_failures;

unsafe extern "C" {
    fn breccia_register_resumable(
        name: *const c_char,
        is_transient: unsafe extern "C" fn(*const u8, usize, bool) -> bool,
    );
}

/// RocksDB's default options, with the listener.
pub(crate) fn resumable_options() -> Result<Options, StoreError> {
    static REGISTER: Once = Once::new();
    // SAFETY: the name is a C string, and `is_transient` has the type that the C++ declares.
    REGISTER.call_once(|| unsafe {
        breccia_register_resumable(c"BrecciaResumable".as_ptr(), is_transient);
    });
    let options = Options::default().get_options_from_string("listeners=BrecciaResumable");
    options.map_err(|error| StoreError::from_rocks_log(&error, "configure RocksDB"))
}

/// # Safety
/// `message` must point to `length` readable bytes.
unsafe extern "C" fn is_transient(message: *const u8, length: usize, is_compaction: bool) -> bool {
    // SAFETY: the caller guarantees it.
    let error = String::from_utf8_lossy(unsafe { std::slice::from_raw_parts(message, length) });
    let is_transient = transient_remedy(&error).is_some();
    if is_transient && is_compaction {
        tracing::warn!(%error, "a compaction failed and will be retried");
    }
    is_transient
}

/// Tracks whether a database needs to be resumed.
#[derive(Debug, Default)]
pub(crate) struct Resumption {
    /// How many background jobs had failed when it was last resumed.
    failures: AtomicU64,
}

impl Resumption {
    /// Whether a flush or compaction has failed since the database was last resumed.
    pub(crate) fn is_due(&self, database: &Database) -> bool {
        background_failures(database) != self.failures.load(Ordering::Relaxed)
    }

    /// Resumes the database if it is stopped.
    pub(crate) fn resume(&self, database: &Database) -> Result<(), StoreError> {
        let failures = background_failures(database);
        database.resume().map_err(|error| match error.kind() {
            // After a full disk RocksDB checks for free space by itself, every few seconds.
            rocksdb::ErrorKind::Busy => StoreError::DiskFull { detail: error.into_string() },
            _ => StoreError::from_rocks_log(&error, "resuming writes"),
        })?;
        self.failures.store(failures, Ordering::Relaxed);
        Ok(())
    }
}
