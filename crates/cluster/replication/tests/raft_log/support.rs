//! A log on a database, a replica that writes to it, and the entries that tests put into it.

use std::collections::VecDeque;
use std::future::Future;
use std::ops::{Deref, Range, RangeInclusive};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_raft::{Ballot, Change, Content, LogEntry, LogId, LogIds, Write, WriteNumber};
use breccia_replication::FsyncPolicy;
use breccia_replication::raft::log::{
    GroupLog, LogError, LogUser, SharedLog, SharedLogOptions, Supplied,
};
use breccia_store::{LogStore, MemoryLog, RocksLog, RocksLogOptions, StoreError};
use breccia_types::{LogIndex, ReplicaId, ShardId};
use bytes::Bytes;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::oneshot;

pub(crate) const SHARD: ShardId = ShardId::new(3);
pub(crate) const REPLICA: ReplicaId = ReplicaId::new(7);

/// What a write comes to.
pub(crate) type Flushed = Pin<Box<dyn Future<Output = Result<(), LogError>> + Send>>;

pub(crate) fn open(store: &Arc<impl LogStore>, options: &SharedLogOptions) -> SharedLog {
    let store = Arc::clone(store) as Arc<dyn LogStore>;
    SharedLog::open(store, options, |event| panic!("{event:?}")).expect("starts")
}

pub(crate) fn open_default(store: &Arc<impl LogStore>) -> SharedLog {
    open(store, &SharedLogOptions::default())
}

/// A log that may fail.
pub(crate) fn open_to_fail(store: &Arc<impl LogStore>, options: &SharedLogOptions) -> SharedLog {
    let store = Arc::clone(store) as Arc<dyn LogStore>;
    SharedLog::open(store, options, |_| {}).expect("starts")
}

pub(crate) fn policy(fsync: FsyncPolicy) -> SharedLogOptions {
    SharedLogOptions { fsync, ..SharedLogOptions::default() }
}

/// No memory for what is written already, beyond what each group has anyway.
pub(crate) fn forgetful() -> SharedLogOptions {
    SharedLogOptions { tail_bytes_max: 0, ..SharedLogOptions::default() }
}

pub(crate) fn rocks(path: &Path) -> Arc<RocksLog> {
    Arc::new(RocksLog::open(path, &RocksLogOptions::default()).expect("opens"))
}

/// A database that can be closed and opened again: what was written is still there.
pub(crate) enum Disk {
    Memory(Arc<MemoryLog>),
    Rocks(TempDir),
}

impl Disk {
    pub(crate) fn both() -> [Self; 2] {
        let directory = tempfile::tempdir().expect("a directory");
        [Self::Memory(Arc::default()), Self::Rocks(directory)]
    }

    pub(crate) fn open(&self) -> SharedLog {
        self.open_with(&SharedLogOptions::default())
    }

    pub(crate) fn open_with(&self, options: &SharedLogOptions) -> SharedLog {
        match self {
            Self::Memory(store) => open(store, options),
            Self::Rocks(directory) => open(&rocks(directory.path()), options),
        }
    }
}

/// A replica that does nothing but write to its log and read it. Clones write as one.
#[derive(Clone)]
pub(crate) struct Group {
    log: GroupLog,
    writes: Arc<Writes>,
}

/// Who is told of the replica's writes.
#[derive(Default)]
struct Writes(Mutex<OnTheWay>);

#[derive(Default)]
struct OnTheWay {
    /// The number of the last write.
    last: u64,
    /// Oldest first.
    waiting: VecDeque<(WriteNumber, Told)>,
}

type Told = oneshot::Sender<Result<(), LogError>>;

pub(crate) fn group(log: &SharedLog) -> Group {
    group_of(log, SHARD, REPLICA)
}

pub(crate) fn group_of(log: &SharedLog, shard: ShardId, replica: ReplicaId) -> Group {
    Group { log: log.group(shard, replica).expect("loads"), writes: Arc::default() }
}

impl Deref for Group {
    type Target = GroupLog;

    fn deref(&self) -> &GroupLog {
        &self.log
    }
}

impl Group {
    /// Queues changes as one write; awaiting what is returned waits until they are as durable as
    /// the policy wants.
    pub(crate) fn write(&self, changes: Vec<Change>) -> Result<Flushed, LogError> {
        let (told, receiver) = oneshot::channel();
        // Held meanwhile, so that writes are queued in the order of their numbers.
        let mut on_the_way = self.writes.0.lock();
        on_the_way.last += 1;
        let number = WriteNumber::new(on_the_way.last);
        self.log.write(Write { number, changes }, Arc::clone(&self.writes) as Arc<dyn LogUser>)?;
        on_the_way.waiting.push_back((number, told));
        Ok(Box::pin(async move { receiver.await.expect("is told") }))
    }

    pub(crate) async fn save_vote(&self, promised: Ballot) -> Result<(), LogError> {
        self.write(vec![Change::Promise(promised)])?.await
    }

    /// Takes entries back, without waiting until that is durable.
    pub(crate) fn truncate_after(&self, after: LogId) -> Result<(), LogError> {
        self.write(vec![Change::Truncate(after)]).map(drop)
    }

    /// All entries of a range.
    pub(crate) fn read_all(&self, range: Range<u64>) -> Result<Vec<LogEntry>, LogError> {
        self.log.read(LogIndex::new(range.start)..LogIndex::new(range.end), usize::MAX)
    }

    /// The last purged entry, and the last entry.
    pub(crate) fn ends(&self) -> (LogId, LogId) {
        let names = self.log.restore().expect("reads").1.unwrap_or_default();
        (names.base(), names.last())
    }
}

impl Writes {
    /// Every write is reported once, and in order.
    fn next(&self) -> (WriteNumber, Told) {
        self.0.lock().waiting.pop_front().expect("a write")
    }
}

impl LogUser for Writes {
    fn supply(&self) -> Supplied {
        panic!("never asks");
    }

    fn on_durable(&self, number: WriteNumber) {
        let (expected, told) = self.next();
        assert_eq!(number, expected);
        // Whoever waited may have gone away.
        let _ = told.send(Ok(()));
    }

    fn on_log_failed(&self, error: LogError) {
        let _ = self.next().1.send(Err(error));
    }
}

pub(crate) const fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(ballot(term), LogIndex::new(index))
}

pub(crate) const fn ballot(term: u64) -> Ballot {
    Ballot::new(term, REPLICA)
}

pub(crate) const fn blank(term: u64, index: u64) -> LogEntry {
    LogEntry { id: log_id(term, index), content: Content::Blank }
}

pub(crate) fn blanks(term: u64, indexes: RangeInclusive<u64>) -> Vec<LogEntry> {
    indexes.map(|index| blank(term, index)).collect()
}

/// An entry of the first term.
pub(crate) fn large(index: u64, bytes: usize) -> LogEntry {
    large_of(1, index, bytes)
}

pub(crate) fn large_of(term: u64, index: u64, bytes: usize) -> LogEntry {
    let fill = u8::try_from(index % 251).expect("is small");
    let content = Content::Commands(Bytes::from(vec![fill; bytes]));
    LogEntry { id: log_id(term, index), content }
}

/// Queues entries; awaiting what is returned waits until they are as durable as the policy
/// wants.
pub(crate) fn submit(group: &Group, entries: Vec<LogEntry>) -> Flushed {
    group.write(vec![Change::Append(entries)]).expect("is queued")
}

pub(crate) async fn append(group: &Group, entries: Vec<LogEntry>) {
    submit(group, entries).await.expect("is written");
}

/// Queues a group's first entry, and makes the store fail once that entry is written. The writer's
/// own thread injects the error, so no background sync can come in between.
pub(crate) fn fail_after_first_entry(group: &Group, store: &Arc<MemoryLog>, error: StoreError) {
    let changes = vec![Change::Append(vec![blank(1, 1)])];
    let user: Arc<dyn LogUser> = Arc::new(FailAfterWrite { store: Arc::clone(store), error });
    group.log.write(Write { number: WriteNumber::new(1), changes }, user).expect("is queued");
}

struct FailAfterWrite {
    store: Arc<MemoryLog>,
    error: StoreError,
}

impl LogUser for FailAfterWrite {
    fn supply(&self) -> Supplied {
        panic!("never asks");
    }

    fn on_durable(&self, _number: WriteNumber) {
        self.store.fail(self.error.clone());
    }

    fn on_log_failed(&self, error: LogError) {
        panic!("{error}");
    }
}

pub(crate) fn entries(group: &Group) -> Vec<LogEntry> {
    group.read_all(0..u64::MAX).expect("reads")
}

pub(crate) fn log_ids(group: &Group) -> Vec<LogId> {
    entries(group).into_iter().map(|entry| entry.id).collect()
}

/// Terms and indexes of what the log has.
pub(crate) fn positions(group: &Group) -> Vec<(u64, u64)> {
    log_ids(group).into_iter().map(|id| (id.ballot.term, id.index.get())).collect()
}

/// The names of entries that follow `base`, each taken in by itself.
pub(crate) fn names(base: LogId, entries: &[LogEntry]) -> LogIds {
    let mut names = LogIds::new(base);
    for entry in entries {
        names.extend(entry.id.ballot, entry.id.index);
    }
    names
}

/// Waits until a condition holds, and fails if it does not within ten seconds.
pub(crate) async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < Duration::from_secs(10), "{what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
