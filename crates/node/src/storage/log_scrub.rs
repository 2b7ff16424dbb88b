//! The scrub of the Raft log, which a node otherwise may not read until its next start.

use std::ops::ControlFlow;
use std::time::Duration;

use breccia_replication::SharedLog;
use breccia_store::{Engine, StoreError};
use breccia_types::Timestamp;
use serde::{Deserialize, Serialize};

use super::scrub::{BYTES_PER_SECOND_MIN, is_due, paced};

/// The node's record of the last result.
const RECORD: &str = "scrubbed-log";

/// The result of the last complete verification of the log.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LogScrub {
    intact_at: Option<Timestamp>,
    pub(super) damage: Option<String>,
}

impl LogScrub {
    /// Reads the last result. Without one, the log is due.
    pub(super) fn load(engine: &dyn Engine) -> Self {
        let stored = engine.get_node_record(RECORD).ok().flatten().unwrap_or_default();
        serde_json::from_slice(&stored).unwrap_or_default()
    }

    /// Verifies the log if it is due. A damaged log is always due, because the damaged entries may
    /// have been purged. `wait` pauses for the given time, and returns whether the node is stopping.
    pub(super) fn run_pass(
        &mut self,
        engine: &dyn Engine,
        log: &SharedLog,
        now: Timestamp,
        wait: &dyn Fn(Duration) -> bool,
    ) -> Result<(), StoreError> {
        if !is_due(self.intact_at, now) {
            return Ok(());
        }
        *self = match log.verify_files(&mut paced(BYTES_PER_SECOND_MIN, wait)) {
            Ok(ControlFlow::Break(())) => return Ok(()),
            Ok(ControlFlow::Continue(())) => Self { intact_at: Some(now), damage: None },
            Err(StoreError::CorruptLog { detail }) => {
                tracing::error!(%detail, "the Raft log is damaged; run `breccia doctor`");
                Self { intact_at: None, damage: Some(detail) }
            }
            Err(error) => return Err(error),
        };
        engine.put_node_record(RECORD, &serde_json::to_vec(self).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use breccia_replication::SharedLogOptions;
    use breccia_store::{Durability, LogOp, LogStore, MemoryEngine, RocksLog, RocksLogOptions};

    use super::*;

    #[test]
    fn damage_in_a_table_or_blob_file_is_remembered_until_it_is_gone() {
        for extension in ["sst", "blob"] {
            let directory = tempfile::tempdir().expect("a directory");
            let store = RocksLog::open(directory.path(), &RocksLogOptions::default());
            let (store, engine) = (store.expect("opens"), MemoryEngine::default());
            let put = |key, bytes| LogOp::Put { key: vec![key], value: vec![7; bytes] };
            store.write(&[put(1, 400), put(2, 4_000)], Durability::Synced).expect("writes");
            let log = SharedLog::open(Arc::new(store), &SharedLogOptions::default(), |_| {});
            let log = log.expect("opens");
            let is_damaged_on = |day: i64| {
                let now = Timestamp::from_micros(day * 86_400_000_000);
                LogScrub::load(&engine).run_pass(&engine, &log, now, &|_| false).expect("scrubs");
                LogScrub::load(&engine).damage.is_some()
            };
            assert!(!is_damaged_on(1));
            let record = engine.get_node_record(RECORD).expect("reads").expect("the record");
            assert_eq!(record, r#"{"intact_at":86400000000,"damage":null}"#);

            let files = fs::read_dir(directory.path()).expect("lists").flatten();
            let file =
                files.map(|it| it.path()).find(|it| it.extension() == Some(extension.as_ref()));
            let file = file.expect("the scrub has flushed the log");
            let invert_byte = || {
                let mut bytes = fs::read(&file).expect("reads");
                *bytes.get_mut(200).expect("a byte") ^= 0xff;
                fs::write(&file, bytes).expect("writes");
            };
            invert_byte();
            assert!(!is_damaged_on(3), "the log is not due");
            assert!(is_damaged_on(4), "{extension}");
            invert_byte();
            assert!(!is_damaged_on(4));
        }
    }
}
