//! Groups share fsyncs; the policy says when there are any.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use breccia_raft::{Change, LogEntry, WriteNumber};
use breccia_replication::FsyncPolicy;
use breccia_replication::raft::log::{LogError, LogUser, SharedLog, Supplied};
use breccia_store::MemoryLog;
use breccia_types::{ReplicaId, ShardId};
use parking_lot::Mutex;

use crate::support::{
    Group, append, ballot, blank, blanks, eventually, group, group_of, large, log_id, open,
    open_default, policy, positions, rocks, submit,
};

/// A replica whose proposals gather until the log asks for them.
struct Proposer {
    group: Group,
    gathered: Mutex<Vec<LogEntry>>,
    asked: AtomicUsize,
}

impl Proposer {
    fn new(log: &SharedLog, shard: u32) -> Arc<Self> {
        let group = group_of(log, ShardId::new(shard), ReplicaId::new(1));
        Arc::new(Self { group, gathered: Mutex::default(), asked: AtomicUsize::new(0) })
    }

    fn ask(self: &Arc<Self>) {
        self.group.ask(Arc::clone(self) as Arc<dyn LogUser>);
    }

    fn asked(&self) -> usize {
        self.asked.load(Ordering::Relaxed)
    }
}

impl LogUser for Proposer {
    fn supply(&self) -> Supplied {
        self.asked.fetch_add(1, Ordering::Relaxed);
        let gathered = std::mem::take(&mut *self.gathered.lock());
        let count = gathered.len();
        let _flushed = submit(&self.group, gathered);
        Supplied { proposals: count, replicas: 1 }
    }

    fn on_durable(&self, _number: WriteNumber) {
        panic!("writes nothing in its own name");
    }

    fn on_log_failed(&self, error: LogError) {
        panic!("{error}");
    }
}

fn fsyncs(log: &SharedLog) -> u64 {
    read(&log.counters().fsyncs)
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

#[tokio::test]
async fn many_groups_share_an_fsync() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    let first = group(&log);
    store.hold();
    let mut flushed = vec![submit(&first, vec![blank(1, 1)])];
    eventually("the writer stands still", || store.held() == 1).await;
    for shard in 100..164 {
        let group = group_of(&log, ShardId::new(shard), ReplicaId::new(1));
        for index in 1..=20 {
            flushed.push(submit(&group, vec![blank(1, index)]));
        }
    }
    store.release();
    for flushed in flushed {
        flushed.await.expect("is written");
    }
    assert_eq!(fsyncs(&log), 2);
    assert_eq!(read(&log.counters().entries), 1 + 64 * 20);
    assert_eq!(read(&log.counters().operations), 1 + 64 * 20);
    assert!(read(&log.counters().bytes) > 1_281 * 21);
}

#[tokio::test]
async fn groups_on_rocksdb_share_fsyncs() {
    let directory = tempfile::tempdir().expect("a directory");
    let log = open_default(&rocks(directory.path()));
    for round in 1..=10 {
        let mut flushed = Vec::new();
        for shard in 0..64 {
            let group = group_of(&log, ShardId::new(shard), ReplicaId::new(1));
            flushed.push(submit(&group, blanks(1, round * 2 - 1..=round * 2)));
        }
        for flushed in flushed {
            flushed.await.expect("is written");
        }
    }
    let (entries, fsyncs) = (read(&log.counters().entries), fsyncs(&log));
    assert_eq!(entries, 64 * 20);
    assert!(fsyncs * 4 < 640, "{fsyncs} fsyncs for 640 appends");
}

#[tokio::test]
async fn what_gathers_while_the_log_writes_is_asked_for_once_and_shares_the_next_fsync() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    let first = group(&log);
    store.hold();
    let flushed = submit(&first, vec![blank(1, 1)]);
    eventually("the writer stands still", || store.held() == 1).await;
    let proposers: Vec<_> = (100..110).map(|shard| Proposer::new(&log, shard)).collect();
    for proposer in &proposers {
        proposer.ask();
        proposer.gathered.lock().extend(blanks(1, 1..=5));
    }
    assert!(proposers.iter().all(|proposer| proposer.asked() == 0));
    store.release();
    flushed.await.expect("is written");
    eventually("the writer goes on", || read(&log.counters().entries) == 51).await;
    append(&first, vec![blank(1, 2)]).await;
    for proposer in &proposers {
        assert_eq!(proposer.asked(), 1);
        assert_eq!(positions(&proposer.group).len(), 5);
    }
    assert_eq!(fsyncs(&log), 3);
    assert_eq!(read(&log.counters().operations), 1 + 10 + 1);
}

#[tokio::test]
async fn a_log_that_has_nothing_to_write_asks_at_once() {
    let log = open_default(&Arc::new(MemoryLog::default()));
    let proposer = Proposer::new(&log, 1);
    for round in 1..=3 {
        proposer.gathered.lock().push(blank(1, round));
        proposer.ask();
        eventually("the entry is written", || read(&log.counters().entries) == round).await;
    }
    assert_eq!(proposer.asked(), 3);
}

#[tokio::test]
async fn a_log_is_full_while_much_waits_for_the_writer_and_takes_more_in_all_the_same() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    let group = group(&log);
    store.hold();
    let mut flushed = vec![submit(&group, vec![blank(1, 1)])];
    eventually("the writer stands still", || store.held() == 1).await;
    for index in 2..=17 {
        assert!(!group.is_full(), "before entry {index}");
        flushed.push(submit(&group, vec![large(index, 1 << 20)]));
    }
    assert!(group.is_full());
    flushed.push(submit(&group, vec![blank(1, 18)]));
    store.release();
    for flushed in flushed {
        flushed.await.expect("is written");
    }
    assert!(!group.is_full());
}

#[tokio::test]
async fn purges_and_new_beginnings_wait_for_no_fsync() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    let group = group(&log);
    append(&group, blanks(1, 1..=9)).await;
    let before = fsyncs(&log);
    group.purge(log_id(1, 9)).expect("purges");
    eventually("the purge is written", || store.unsynced() == 1).await;
    group.begin(log_id(1, 20)).expect("begins");
    eventually("the beginning is written", || store.unsynced() == 2).await;
    assert_eq!(fsyncs(&log), before);
    log.close();
    assert_eq!(store.unsynced(), 0);
}

#[tokio::test]
async fn what_a_replica_writes_at_once_takes_one_fsync() {
    let store = Arc::new(MemoryLog::default());
    let log = open_default(&store);
    let group = group(&log);
    append(&group, blanks(1, 1..=9)).await;
    let (promise, truncate) = (Change::Promise(ballot(2)), Change::Truncate(log_id(1, 4)));
    let changes = vec![promise, truncate, Change::Append(blanks(2, 5..=6))];
    group.write(changes).expect("is queued").await.expect("is written");
    assert_eq!((fsyncs(&log), read(&log.counters().operations)), (2, 2));
    assert_eq!(positions(&group), [(1, 1), (1, 2), (1, 3), (1, 4), (2, 5), (2, 6)]);
}

#[tokio::test]
async fn a_policy_of_never_syncs_only_votes() {
    let store = Arc::new(MemoryLog::default());
    let log = open(&store, &policy(FsyncPolicy::Never));
    let group = group(&log);
    append(&group, blanks(1, 1..=9)).await;
    assert_eq!((fsyncs(&log), store.unsynced()), (0, 1));
    group.save_vote(ballot(1)).await.expect("saves");
    assert_eq!((fsyncs(&log), store.unsynced()), (1, 0));
}

#[tokio::test]
async fn a_policy_of_an_interval_syncs_in_the_background() {
    let store = Arc::new(MemoryLog::default());
    let log = open(&store, &policy(FsyncPolicy::Interval(Duration::from_millis(20))));
    let group = group(&log);
    append(&group, blanks(1, 1..=9)).await;
    eventually("the append is synced", || store.unsynced() == 0).await;
    assert!(fsyncs(&log) >= 1);
    assert_eq!(positions(&group).len(), 9);
}
