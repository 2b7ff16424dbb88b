//! Detects a Raft log that has lost synced writes, for example because a job that rotates `*.log`
//! files has deleted or emptied its write-ahead file.
//!
//! RocksDB opens such a log without an error, and the node would forget its votes and entries. The
//! data's database therefore records a sequence number that the log is known to have reached.

use breccia_replication::SharedLog;
use breccia_store::{Engine, LogStore, StoreError};

/// The node's record of that sequence number, in decimal.
const RECORD: &str = "log-floor";

/// Fails if the log ends before the recorded sequence number.
pub(super) fn check(engine: &dyn Engine, log: &dyn LogStore) -> Result<(), StoreError> {
    let (floor, found) = (read(engine)?, log.synced_sequence());
    if found >= floor {
        return Ok(());
    }
    let detail = format!(
        "it ends at change {found}, but had reached {floor}, so a file log/*.log was deleted, \
         truncated or replaced"
    );
    Err(StoreError::CorruptLog { detail })
}

/// Records the log's current sequence number. Blocks on the disk.
pub(super) fn raise(engine: &dyn Engine, log: &SharedLog) -> Result<(), StoreError> {
    let sequence = log.synced_sequence();
    if sequence <= read(engine)? {
        return Ok(());
    }
    engine.put_node_record(RECORD, sequence.to_string().as_bytes())
}

fn read(engine: &dyn Engine) -> Result<u64, StoreError> {
    let Some(stored) = engine.get_node_record(RECORD)? else { return Ok(0) };
    str::from_utf8(&stored).ok().and_then(|text| text.parse().ok()).ok_or_else(|| {
        StoreError::CorruptLog { detail: format!("the node's record {RECORD} is not a number") }
    })
}
