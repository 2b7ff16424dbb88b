//! After a failed write or sync nothing is written, and everybody hears of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use breccia_raft::{Change, LogId};
use breccia_replication::FsyncPolicy;
use breccia_replication::raft::log::{LogError, LogEvent, SharedLog, SharedLogOptions};
use breccia_store::{
    Bounds, Durability, LogOp, LogRow, LogStore, MemoryLog, ScanLimits, StoreError,
};

use crate::support::{
    append, ballot, blank, blanks, eventually, fail_after_first_entry, group, log_id, open_default,
    policy, submit,
};

/// A log that counts how often its hook was called.
fn counted(store: &Arc<MemoryLog>, options: &SharedLogOptions) -> (SharedLog, Arc<AtomicUsize>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let log = SharedLog::open(Arc::clone(store) as Arc<dyn LogStore>, options, move |event| {
        let LogEvent::Failed { error } = event else { panic!("{event:?}") };
        assert!(error.to_string().contains("out of service"), "{error}");
        counted.fetch_add(1, Ordering::Relaxed);
    });
    (log.expect("starts"), calls)
}

#[tokio::test]
async fn a_failed_write_fails_everyone_who_waits_and_all_that_comes_later() {
    let store = Arc::new(MemoryLog::default());
    let (log, calls) = counted(&store, &SharedLogOptions::default());
    let group = group(&log);
    append(&group, vec![blank(1, 1)]).await;
    store.hold();
    let mut flushed = vec![submit(&group, vec![blank(1, 2)])];
    eventually("the writer stands still", || store.held() == 1).await;
    for index in 3..=9 {
        flushed.push(submit(&group, vec![blank(1, index)]));
    }
    flushed.push(group.write(vec![Change::Promise(ballot(1))]).expect("is queued"));
    flushed.push(group.write(vec![Change::Truncate(log_id(1, 8))]).expect("is queued"));
    store.fail(StoreError::Io { operation: "write", detail: "told to".into() });
    store.release();
    for flushed in flushed {
        let error = flushed.await.expect_err("fails");
        assert!(matches!(error, LogError::OutOfService { .. }), "{error}");
    }
    eventually("the hook is called", || calls.load(Ordering::Relaxed) == 1).await;

    group.write(vec![Change::Append(vec![blank(1, 9)])]).err().expect("is out of service");
    group.save_vote(ballot(2)).await.expect_err("is out of service");
    group.truncate_after(LogId::default()).expect_err("is out of service");
    group.purge(log_id(1, 1)).expect_err("is out of service");
    group.begin(log_id(1, 1)).expect_err("is out of service");
    group.restore().expect_err("is out of service");
    log.destroy(crate::support::SHARD, crate::support::REPLICA).await.expect_err("is out");
    log.close();
    assert_eq!(calls.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_failed_background_sync_is_as_fatal() {
    let store = Arc::new(MemoryLog::default());
    let interval = policy(FsyncPolicy::Interval(Duration::from_millis(200)));
    let (log, calls) = counted(&store, &interval);
    let group = group(&log);
    let error = StoreError::Io { operation: "sync", detail: "told to".into() };
    fail_after_first_entry(&group, &store, error);
    eventually("the hook is called", || calls.load(Ordering::Relaxed) == 1).await;
    group.save_vote(ballot(2)).await.expect_err("is out of service");
    log.close();
    assert_eq!(calls.load(Ordering::Relaxed), 1);
}

/// The first rows of a database; its only group has nothing but entries.
fn rows(store: &MemoryLog, rows_max: usize) -> Vec<LogRow> {
    let all = Bounds { lower: vec![], upper: vec![0xff; 32] };
    store.scan(&all, ScanLimits { rows_max, bytes_max: usize::MAX }).expect("scans")
}

/// Flips a bit in the entry at an index.
fn damage(store: &MemoryLog, index: usize, at: usize) {
    let row = rows(store, index).pop().expect("a row");
    let mut value = row.value.to_vec();
    value[at] ^= 1;
    store.write(&[LogOp::Put { key: row.key, value }], Durability::Synced).expect("writes");
}

#[tokio::test]
async fn a_corrupt_entry_is_refused_by_name_at_any_byte() {
    for at in 0..9 {
        let store = Arc::new(MemoryLog::default());
        let log = open_default(&store);
        append(&group(&log), blanks(1, 1..=3)).await;
        drop(log);
        damage(&store, 3, at);
        let log = open_default(&store);
        let error = log.group(crate::support::SHARD, crate::support::REPLICA).err();
        let error = error.expect("is refused").to_string();
        assert!(error.contains("entry 3 of s3 r7 is corrupt"), "{error}");
    }
}

#[tokio::test]
async fn a_corrupt_entry_before_the_end_fails_the_read_that_meets_it() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    append(&group(&log), blanks(1, 1..=3)).await;
    drop(log);
    damage(&store, 2, 8);
    let log = open_default(&store);
    let group = group(&log);
    let error = group.read_all(1..4).expect_err("is corrupt");
    assert!(matches!(error, LogError::Corrupt { .. }));
    assert!(error.to_string().contains("entry 2 of s3 r7 is corrupt"), "{error}");
    assert_eq!(group.read_all(3..4).expect("reads").len(), 1);
}

#[tokio::test]
async fn an_entry_that_lies_under_a_wrong_key_is_refused() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    append(&group(&log), blanks(1, 1..=3)).await;
    drop(log);
    let [first, second] = rows(&store, 2).try_into().expect("two rows");
    let swapped = LogOp::Put { key: second.key, value: first.value.to_vec() };
    store.write(&[swapped], Durability::Synced).expect("writes");
    let log = open_default(&store);
    let error = group(&log).read_all(1..4).expect_err("is corrupt");
    assert!(error.to_string().contains("entry 2 of s3 r7 is corrupt"), "{error}");
}

#[tokio::test]
async fn a_missing_entry_fails_the_read_that_meets_it() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    append(&group(&log), blanks(1, 1..=5)).await;
    drop(log);
    let third = rows(&store, 3).pop().expect("a row");
    store.write(&[LogOp::Delete { key: third.key }], Durability::Synced).expect("writes");
    let log = open_default(&store);
    let group = group(&log);
    let error = group.read_all(1..5).expect_err("is missing");
    assert!(matches!(error, LogError::Missing { .. }));
    assert!(error.to_string().contains("entry 3 of s3 r7 is missing"), "{error}");
    assert_eq!(group.read_all(1..3).expect("reads").len(), 2);
    assert_eq!(group.read_all(4..6).expect("reads").len(), 2);
}
