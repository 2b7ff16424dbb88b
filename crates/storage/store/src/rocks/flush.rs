//! Flushes a column family without ever waiting indefinitely.
//!
//! With strict checks, a failed flush stops the database, and RocksDB reports the error to the
//! caller that is waiting. With lenient checks, RocksDB forgets a failed flush and would wait for
//! it forever.

use std::sync::Arc;
use std::time::Duration;

use rocksdb::{BoundColumnFamily, FlushOptions};

use crate::error::StoreError;

use super::Database;
use super::wal::CheckMode;

const FLUSH: &str = "flush";
/// The number of attempts to flush with lenient checks. Failures of other background jobs cannot be
/// distinguished from those of the flush, so one failure is not enough to give up.
const ATTEMPTS_MAX: usize = 4;
const POLL: Duration = Duration::from_millis(2);

/// Writes a family's write buffers to files, and waits for that.
pub(super) fn flush(
    database: &Database,
    family: &Arc<BoundColumnFamily<'_>>,
    checks: CheckMode,
) -> Result<(), StoreError> {
    let mut options = FlushOptions::default();
    options.set_allow_write_stall(true);
    options.set_wait(checks == CheckMode::Strict);
    for _ in 0..ATTEMPTS_MAX {
        let failures = background_failures(database);
        let asked = database.flush_cf_opt(family, &options);
        asked.map_err(|error| StoreError::from_rocks_log(&error, FLUSH))?;
        if checks == CheckMode::Strict {
            return Ok(());
        }
        while is_pending(database, family)? {
            if background_failures(database) != failures {
                break;
            }
            std::thread::sleep(POLL);
        }
        if !is_pending(database, family)? {
            return Ok(());
        }
    }
    let detail = "all attempts failed; see RocksDB's LOG file for the cause".to_owned();
    Err(StoreError::Io { operation: FLUSH, detail })
}

/// Whether the family has write buffers that are full and not in files yet.
pub(super) fn is_pending(
    database: &Database,
    family: &Arc<BoundColumnFamily<'_>>,
) -> Result<bool, StoreError> {
    let buffers = database.property_int_value_cf(family, "rocksdb.num-immutable-mem-table");
    let buffers = buffers.map_err(|error| StoreError::from_rocks_log(&error, FLUSH))?;
    Ok(buffers.is_some_and(|buffers| buffers > 0))
}

/// Returns the number of failed flushes and compactions of the database.
pub(super) fn background_failures(database: &Database) -> u64 {
    database.property_int_value("rocksdb.background-errors").ok().flatten().unwrap_or(0)
}
