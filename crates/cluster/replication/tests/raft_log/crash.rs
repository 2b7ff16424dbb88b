//! A loss of power takes back what was not acknowledged, and nothing else.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use breccia_raft::{Ballot, Change, LogId};
use breccia_replication::FsyncPolicy;
use breccia_replication::raft::log::{SharedLog, SharedLogOptions};
use breccia_store::{MemoryLog, RocksLog, RocksLogOptions};
use breccia_types::{LogIndex, ReplicaId};

use crate::support::{
    Group, SHARD, append, ballot, blank, blanks, eventually, group, group_of, large, large_of,
    log_id, log_ids, open_default, open_to_fail, policy, positions, rocks, submit,
};

/// One operation of the script that is cut short everywhere.
#[derive(Clone, Copy)]
enum Step {
    Promise(u64),
    Append(u64, u64, u64),
    /// An entry so large that a purge of it is written at once.
    Large(u64, u64),
    Truncate(u64),
    /// Entries take the place of those from the first on, all in one write.
    Replace(u64, u64, u64),
    Reset(u64, u64),
    Purge(u64),
    Begin(u64, u64),
}

const SCRIPT: [Step; 24] = [
    Step::Promise(1),
    Step::Append(1, 1, 3),
    Step::Append(1, 4, 6),
    Step::Truncate(4),
    Step::Append(2, 5, 7),
    Step::Replace(3, 6, 7),
    Step::Promise(3),
    Step::Purge(2),
    Step::Large(3, 8),
    Step::Append(3, 9, 9),
    Step::Purge(8),
    Step::Purge(9),
    Step::Append(3, 10, 12),
    Step::Truncate(10),
    Step::Purge(20),
    Step::Append(4, 21, 22),
    Step::Begin(5, 30),
    Step::Begin(5, 31),
    Step::Append(5, 32, 33),
    Step::Reset(6, 20),
    Step::Append(6, 21, 22),
    Step::Purge(22),
    Step::Purge(30),
    Step::Begin(7, 40),
];

/// What a group must be found to be.
#[derive(Debug, Clone, Default)]
struct Model {
    promised: Ballot,
    /// Every entry there ever was and that was not taken back, purged ones included.
    history: BTreeMap<u64, LogId>,
    last: LogId,
    purged: LogId,
}

impl Step {
    async fn perform(self, group: &Group, model: &Model) {
        let changes = match self {
            Self::Purge(index) => return group.purge(model.at(index)).expect("purges"),
            Self::Begin(term, index) => return group.begin(log_id(term, index)).expect("begins"),
            Self::Promise(term) => vec![Change::Promise(ballot(term))],
            Self::Append(term, first, last) => vec![Change::Append(blanks(term, first..=last))],
            Self::Large(term, index) => vec![Change::Append(vec![large_of(term, index, 2 << 20)])],
            Self::Truncate(index) => vec![Change::Truncate(model.at(index))],
            Self::Replace(term, first, last) => {
                let truncate = Change::Truncate(model.at(first - 1));
                vec![truncate, Change::Append(blanks(term, first..=last))]
            }
            Self::Reset(term, index) => vec![Change::Reset(log_id(term, index))],
        };
        group.write(changes).expect("is queued").await.expect("is written");
    }

    /// Whether it survives once it is done, and so does all before it.
    const fn is_synced(self, fsync: FsyncPolicy) -> bool {
        match self {
            Self::Promise(_) => true,
            Self::Purge(_) | Self::Begin(..) => false,
            _ => matches!(fsync, FsyncPolicy::Always),
        }
    }
}

impl Model {
    fn step(&mut self, step: Step) {
        match step {
            Step::Promise(term) => self.promised = ballot(term),
            Step::Append(term, first, last) => {
                self.history.extend((first..=last).map(|index| (index, log_id(term, index))));
                self.last = log_id(term, last);
            }
            Step::Large(term, index) => self.step(Step::Append(term, index, index)),
            Step::Truncate(index) => {
                self.history.retain(|present, _| *present <= index);
                self.last = self.at(index);
            }
            Step::Replace(term, first, last) => {
                self.step(Step::Truncate(first - 1));
                self.step(Step::Append(term, first, last));
            }
            Step::Purge(index) => {
                self.purged = self.at(index);
                self.last = self.last.max(self.purged);
            }
            Step::Reset(term, index) | Step::Begin(term, index) => {
                self.history.clear();
                (self.purged, self.last) = (log_id(term, index), log_id(term, index));
            }
        }
    }

    /// The entry at an index, or one that the leader of the last has there.
    fn at(&self, index: u64) -> LogId {
        let beyond = LogId::new(self.last.ballot, LogIndex::new(index));
        self.history.get(&index).copied().unwrap_or(beyond)
    }
}

/// Whether what is found is what the model says, but for purges that were put off.
fn is_as(found: &Group, model: &Model) -> bool {
    let (purged, last) = found.ends();
    let expected = model.history.range(purged.index.get() + 1..).map(|(_, log_id)| *log_id);
    found.restore().expect("reads").0 == model.promised
        && last == model.last
        && purged <= model.purged
        && log_ids(found) == expected.collect::<Vec<_>>()
}

/// Does the first `steps` steps, loses power, and looks. Returns how many writes could have
/// been kept, of which `kept` were.
async fn cut(steps: usize, kept: usize, fsync: FsyncPolicy) -> usize {
    let store = Arc::new(MemoryLog::default());
    let log = open_to_fail(&store, &policy(fsync));
    let before = group(&log);
    let mut models = vec![Model::default()];
    let mut acknowledged = 0;
    for (at, step) in SCRIPT.iter().take(steps).enumerate() {
        let mut model = models.last().expect("the first").clone();
        step.perform(&before, &model).await;
        if matches!(step, Step::Purge(_) | Step::Begin(..)) {
            settle(&log, SCRIPT.len() + at).await;
        }
        if step.is_synced(fsync) {
            acknowledged = at + 1;
        }
        model.step(*step);
        models.push(model);
    }
    let unsynced = store.unsynced();
    let store = Arc::new(store.crash(kept));
    drop((before, log));

    let log = open_default(&store);
    let found = group(&log);
    let is_known = models[acknowledged..].iter().any(|model| is_as(&found, model));
    let positions = positions(&found);
    assert!(is_known, "after {steps} steps and {kept} kept writes, {fsync:?}: {positions:?}");
    let next = found.ends().1.index.get() + 1;
    append(&found, vec![blank(9, next)]).await;
    unsynced
}

/// Waits until nothing waits for the writer: what another replica writes comes out of the queue.
async fn settle(log: &SharedLog, other: usize) {
    let other = group_of(log, SHARD, ReplicaId::new(u64::try_from(other).expect("is small")));
    other.begin(log_id(1, 1)).expect("begins");
    let is_written = || log.groups().expect("reads").contains(&other.key());
    eventually("the queue is empty", is_written).await;
}

#[tokio::test]
async fn a_crash_loses_only_what_was_not_acknowledged_at_every_point() {
    for fsync in [FsyncPolicy::Always, FsyncPolicy::Never] {
        let mut crashes = 0;
        for steps in 0..=SCRIPT.len() {
            let mut kept = 0;
            while kept <= cut(steps, kept, fsync).await {
                kept += 1;
                crashes += 1;
            }
        }
        assert!(crashes > SCRIPT.len() * 3 / 2, "{crashes}");
    }
}

#[tokio::test]
async fn an_entry_that_was_not_acknowledged_is_lost_and_its_user_is_never_told_otherwise() {
    let store = Arc::new(MemoryLog::default());
    let log = open_to_fail(&store, &SharedLogOptions::default());
    let before = group(&log);
    append(&before, blanks(1, 1..=2)).await;
    store.hold();
    let flushed = submit(&before, vec![blank(1, 3)]);
    eventually("the writer stands still", || store.held() == 1).await;
    let after = Arc::new(store.crash(usize::MAX));
    flushed.await.expect_err("is not written");
    drop((before, log));
    let log = open_default(&after);
    assert_eq!(positions(&group(&log)), [(1, 1), (1, 2)]);
}

#[tokio::test]
async fn a_torn_tail_of_the_file_loses_only_the_entry_in_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let copy = tempfile::tempdir().expect("a directory");
    let log = open_default(&rocks(directory.path()));
    let before = group(&log);
    for index in 1..=3 {
        append(&before, vec![large(index, 1_000)]).await;
    }
    copy_files(directory.path(), copy.path());
    let wal = largest_wal(copy.path());
    let length = fs::metadata(&wal).expect("exists").len();
    let file = fs::OpenOptions::new().write(true).open(&wal).expect("opens");
    file.set_len(length - 100).expect("truncates");
    drop(file);

    let log = open_default(&rocks(copy.path()));
    let after = group(&log);
    assert_eq!(positions(&after), [(1, 1), (1, 2)]);
    append(&after, vec![blank(2, 3)]).await;
    drop((after, log));
    let log = open_default(&rocks(copy.path()));
    assert_eq!(positions(&group(&log)), [(1, 1), (1, 2), (2, 3)]);
}

#[tokio::test]
async fn damage_in_the_middle_of_the_file_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let copy = tempfile::tempdir().expect("a directory");
    let log = open_default(&rocks(directory.path()));
    let before = group(&log);
    for index in 1..=3 {
        append(&before, vec![large(index, 1_000)]).await;
    }
    copy_files(directory.path(), copy.path());
    let wal = largest_wal(copy.path());
    let mut bytes = fs::read(&wal).expect("reads");
    let second = bytes.windows(9).position(|window| window == [2; 9]).expect("the second entry");
    bytes[second] ^= 1;
    fs::write(&wal, bytes).expect("writes");
    let error = RocksLog::open(copy.path(), &RocksLogOptions::default()).err();
    let error = error.expect("is refused").to_string();
    assert!(error.contains("the log is corrupt"), "{error}");
}

fn copy_files(from: &std::path::Path, to: &std::path::Path) {
    for entry in fs::read_dir(from).expect("lists") {
        let file = entry.expect("lists").path();
        let name = file.file_name().expect("a name");
        if name != "LOCK" {
            fs::copy(&file, to.join(name)).expect("copies");
        }
    }
}

fn largest_wal(path: &std::path::Path) -> std::path::PathBuf {
    let files = fs::read_dir(path).expect("lists").map(|entry| entry.expect("lists").path());
    files
        .filter(|file| file.extension().is_some_and(|extension| extension == "log"))
        .max_by_key(|file| fs::metadata(file).expect("exists").len())
        .expect("a write-ahead file")
}
