//! Reads of the database under which the log changes.

use std::sync::Arc;

use breccia_raft::Change;
use breccia_replication::raft::log::SharedLog;
use breccia_store::{
    Bounds, Durability, LogOp, LogRow, LogStore, MemoryLog, ScanLimits, StoreError, Usage,
};
use bytes::Bytes;
use futures::executor::block_on;
use parking_lot::Mutex;

use crate::support::{Group, append, blank, forgetful, group, large, log_id, open, positions};

type Interruption = Box<dyn FnOnce() + Send>;

/// A database whose next scan is followed by something before its rows are returned.
#[derive(Default)]
struct Interrupted {
    inner: MemoryLog,
    next: Mutex<Option<Interruption>>,
}

impl LogStore for Interrupted {
    fn write(&self, ops: &[LogOp], durability: Durability) -> Result<(), StoreError> {
        self.inner.write(ops, durability)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.inner.sync()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.inner.get(key)
    }

    fn scan(&self, bounds: &Bounds, limits: ScanLimits) -> Result<Vec<LogRow>, StoreError> {
        let rows = self.inner.scan(bounds, limits);
        let interruption = self.next.lock().take();
        if let Some(interruption) = interruption {
            interruption();
        }
        rows
    }

    fn last_key(&self, bounds: &Bounds) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.last_key(bounds)
    }

    fn range_bytes(&self, bounds: &Bounds) -> Result<u64, StoreError> {
        self.inner.range_bytes(bounds)
    }

    fn recover(&self) -> Result<(), StoreError> {
        self.inner.recover()
    }

    fn is_disk_full(&self) -> bool {
        self.inner.is_disk_full()
    }

    fn usage(&self) -> Usage {
        self.inner.usage()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush()
    }
}

/// A log of ten entries, most of them only in the database.
async fn ten_entries() -> (Arc<Interrupted>, SharedLog, Group) {
    let store = Arc::new(Interrupted::default());
    let log = open(&store, &forgetful());
    let group = group(&log);
    for index in 1..=10 {
        append(&group, vec![large(index, 32 << 10)]).await;
    }
    (store, log, group)
}

#[tokio::test]
async fn a_read_under_which_entries_are_replaced_returns_the_new_ones() {
    let (store, _log, group) = ten_entries().await;
    let writer = group.clone();
    *store.next.lock() = Some(Box::new(move || {
        let replaced = vec![Change::Truncate(log_id(1, 3)), Change::Append(vec![blank(2, 4)])];
        block_on(writer.write(replaced).expect("is queued")).expect("is written");
    }));
    assert_eq!(positions(&group), [(1, 1), (1, 2), (1, 3), (2, 4)]);
    assert!(store.next.lock().is_none());
}

#[tokio::test]
async fn a_read_under_which_entries_are_purged_returns_what_is_left() {
    let (store, _log, group) = ten_entries().await;
    let writer = group.clone();
    *store.next.lock() = Some(Box::new(move || {
        block_on(append(&writer, vec![large(11, 2 << 20), blank(1, 12)]));
        writer.purge(log_id(1, 7)).expect("purges");
    }));
    let found: Vec<_> = positions(&group).into_iter().map(|(_, index)| index).collect();
    assert_eq!(found, [8, 9, 10]);
    assert!(store.next.lock().is_none());
}

#[tokio::test]
async fn a_read_under_which_the_log_begins_anew_returns_what_it_has_since() {
    for after in [2, 50] {
        let (store, _log, group) = ten_entries().await;
        let writer = group.clone();
        *store.next.lock() = Some(Box::new(move || {
            writer.begin(log_id(2, after)).expect("begins");
            block_on(append(&writer, vec![blank(2, after + 1)]));
        }));
        assert_eq!(positions(&group), [(2, after + 1)]);
        assert!(store.next.lock().is_none());
    }
}
