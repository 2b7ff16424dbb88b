//! A replica with its disk and its shard.

use std::collections::VecDeque;

use breccia_raft::{
    Ballot, Change, Content, Entries, LogEntry, LogId, LogIds, Moment, Output, Pace, Raft,
    Restored, StoredMembership, Write, WriteNumber,
};
use breccia_types::{LogIndex, ReplicaId};
use bytes::Bytes;

/// What a shard holds: here, the names and commands of the entries that it has applied.
#[derive(Debug, Clone, Default)]
pub(crate) struct Shard {
    pub(crate) position: LogId,
    pub(crate) membership: StoredMembership,
    pub(crate) applied: Vec<(LogId, Bytes)>,
}

/// The log as it lies on a disk.
#[derive(Debug, Clone, Default)]
struct Disk {
    promised: Ballot,
    base: LogId,
    entries: VecDeque<LogEntry>,
}

pub(crate) struct Replica {
    pub(crate) id: ReplicaId,
    /// `None` while it is down.
    pub(crate) raft: Option<Raft>,
    durable: Disk,
    /// With what is on its way to the disk.
    written: Disk,
    on_the_way: VecDeque<Write>,
    durable_shard: Shard,
    /// The last entry that was known to be committed while all writes were durable.
    committed: LogId,
    pub(crate) shard: Shard,
    /// Whether it is about to apply an entry.
    pub(crate) applies: bool,
    /// How its clock differs: an offset, and how much faster it runs, in millionths.
    pub(crate) offset: u64,
    pub(crate) drift: u64,
}

impl Disk {
    fn write(&mut self, change: &Change) {
        match change {
            Change::Promise(ballot) => self.promised = *ballot,
            Change::Truncate(after) => self.entries.retain(|entry| entry.id.index <= after.index),
            // What was cut off meanwhile stays so.
            Change::Append(entries) => {
                let kept = entries.iter().filter(|entry| entry.id.index > self.base.index);
                self.entries.extend(kept.cloned());
            }
            Change::Reset(to) => {
                self.base = *to;
                self.entries.clear();
            }
        }
    }

    fn purge(&mut self, upto: LogId) {
        if upto.index > self.base.index {
            self.base = upto;
            self.entries.retain(|entry| entry.id.index > upto.index);
        }
    }
}

impl Entries for Disk {
    fn get(&self, first: LogIndex, _bytes_max: usize) -> Option<Vec<LogEntry>> {
        // Every seventh look finds nothing in memory.
        if first.get() % 7 == 3 { None } else { Some(self.read(first)) }
    }
}

impl Disk {
    fn from(&self, first: LogIndex) -> impl Iterator<Item = &LogEntry> {
        let begin = self.entries.front().map_or(0, |entry| entry.id.index.get());
        let skipped = usize::try_from(first.get().saturating_sub(begin)).expect("few entries");
        self.entries.iter().skip(skipped)
    }

    fn read(&self, first: LogIndex) -> Vec<LogEntry> {
        self.from(first).take(5).cloned().collect()
    }
}

impl Replica {
    pub(crate) fn new(id: ReplicaId, shard: Shard, (offset, drift): (u64, u64)) -> Self {
        let disk = Disk { base: shard.position, ..Disk::default() };
        Self {
            id,
            raft: None,
            durable: disk.clone(),
            written: disk,
            on_the_way: VecDeque::new(),
            durable_shard: shard.clone(),
            committed: LogId::default(),
            shard,
            applies: false,
            offset,
            drift,
        }
    }

    pub(crate) fn start(&mut self, now: Moment, pace: Pace, seed: u64) {
        let disk = &mut self.durable;
        let position = self.shard.position;
        // The shard holds what a snapshot or its own flush left; a log that does not lead there
        // begins anew after it.
        let is_in_log = disk.base.index <= position.index
            && (disk.base == position || disk.entries.iter().any(|entry| entry.id == position));
        if !is_in_log {
            disk.write(&Change::Reset(position));
        }
        let mut log = LogIds::new(disk.base);
        let mut memberships = Vec::new();
        for entry in &disk.entries {
            log.extend(entry.id.ballot, entry.id.index);
            if let Content::Members(membership) = &entry.content
                && entry.id.index > position.index
            {
                let membership = membership.clone();
                memberships.push(StoredMembership { log_id: Some(entry.id), membership });
            }
        }
        let restored = Restored {
            promised: disk.promised,
            log,
            applied: position.index,
            membership: self.shard.membership.clone(),
            memberships,
        };
        self.written = disk.clone();
        let raft = self.raft.insert(Raft::start(self.id, pace, seed, restored, now));
        raft.recall_committed(self.committed);
    }

    /// Loses what was not durable.
    pub(crate) fn crash(&mut self) {
        self.applies = false;
        self.raft = None;
        self.on_the_way.clear();
        self.written = self.durable.clone();
        self.shard = self.durable_shard.clone();
    }

    /// Takes what is to be written, if anything is; it is on its way to the disk then.
    pub(crate) fn take_write(&mut self) -> bool {
        let Some(write) = self.raft.as_mut().and_then(Raft::take_write) else { return false };
        for change in &write.changes {
            self.written.write(change);
        }
        self.on_the_way.push_back(write);
        true
    }

    /// The disk has taken the oldest writes, up to so many.
    pub(crate) fn sync(&mut self, writes: u64) -> Option<WriteNumber> {
        let mut last = None;
        for _ in 0..writes {
            let Some(write) = self.on_the_way.pop_front() else { break };
            for change in &write.changes {
                self.durable.write(change);
            }
            last = Some(write.number);
        }
        last
    }

    /// What is to be done, and whether there is an entry to be applied that was not before.
    pub(crate) fn take_output(&mut self) -> Option<(Output, bool)> {
        let raft = self.raft.as_mut()?;
        let output = raft.take_output(&self.written);
        if self.on_the_way.is_empty() {
            self.committed = raft.last_committed();
        }
        let begins = !self.applies && raft.to_apply() > self.shard.position.index;
        self.applies |= begins;
        Some((output, begins))
    }

    pub(crate) fn read(&self, first: LogIndex) -> Vec<LogEntry> {
        self.written.read(first)
    }

    /// Applies one entry more, if there is one. Returns it.
    pub(crate) fn apply(&mut self) -> Option<LogEntry> {
        let raft = self.raft.as_mut()?;
        let next = self.shard.position.index.next();
        if next > raft.to_apply() {
            return None;
        }
        let entry = self.written.from(next).next().expect("what is committed is here").clone();
        assert_eq!(entry.id.index, next);
        self.shard.position = entry.id;
        match &entry.content {
            Content::Blank => {}
            Content::Commands(commands) => self.shard.applied.push((entry.id, commands.clone())),
            Content::Members(membership) => {
                let membership = membership.clone();
                self.shard.membership = StoredMembership { log_id: Some(entry.id), membership };
            }
        }
        raft.on_applied(next);
        Some(entry)
    }

    /// Flushes the shard, and perhaps cuts the log up to there.
    pub(crate) fn flush(&mut self, cuts: bool) {
        self.durable_shard = self.shard.clone();
        let position = self.shard.position;
        if let Some(raft) = self.raft.as_mut().filter(|_| cuts) {
            raft.on_purged(position);
            self.written.purge(position);
            self.durable.purge(position);
        }
    }

    /// Installs another replica's shard.
    pub(crate) fn install(&mut self, shard: Shard, now: Moment) {
        let raft = self.raft.as_mut().expect("it runs");
        (self.shard, self.durable_shard) = (shard.clone(), shard.clone());
        raft.on_installed(now, Some((shard.position, shard.membership)));
    }

    pub(crate) fn has_durable(&self, id: LogId) -> bool {
        self.durable_shard.position.index >= id.index
            || self.durable.from(id.index).next().is_some_and(|entry| entry.id == id)
    }
}
