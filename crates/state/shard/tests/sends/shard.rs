//! A shard in memory that applies commits and keeps its log.

use std::ops::RangeInclusive;
use std::sync::Arc;

use breccia_shard::commit::pending::{self, CallId, Counts, PendingCall, Queue};
use breccia_shard::commit::{Call, Commit, CommitService, Committed, Lane};
use breccia_shard::split::Child;
use breccia_shard::{Service, Services, ShardMachine};
use breccia_store::{Durability, Engine, MemoryEngine, ShardBatch, ShardEngine, Transaction, key};
use breccia_types::{Entry, LogIndex, ShardId, Slot, Timestamp};
use bytes::Bytes;

const SHARD: ShardId = ShardId::new(0);

pub(crate) struct Shard {
    engine: MemoryEngine,
    rows: Arc<dyn ShardEngine>,
    machine: ShardMachine,
    log: Vec<Entry>,
}

impl Shard {
    pub(crate) fn new() -> Self {
        let engine = MemoryEngine::default();
        let rows = engine.open_shard(SHARD).expect("a shard");
        let services = Services::new([Arc::new(CommitService) as Arc<dyn Service>]);
        let machine = ShardMachine::open(Arc::clone(&rows), services).expect("opens");
        Self { engine, rows, machine, log: Vec::new() }
    }

    /// Another replica, which applies the whole log in one batch.
    pub(crate) fn replica(&self) -> Self {
        let mut replica = Self::new();
        if !self.log.is_empty() {
            replica.apply_entries(&self.log);
        }
        replica
    }

    pub(crate) fn view(&self, now: Timestamp) -> Transaction<'_> {
        let mut view = Transaction::new(self.rows.as_ref());
        view.begin(now);
        view
    }

    /// A commit of calls that were decided on the current state in the lane of a slot.
    pub(crate) fn commit_of(&self, slot: Slot, calls: Vec<Call>) -> Commit {
        let lane = Lane::of(slot);
        Commit::new(vec![(lane, self.machine.commits().of(lane))], calls)
    }

    pub(crate) fn apply(&mut self, commit: &Commit, now: Timestamp) -> Committed {
        let index = LogIndex::new(self.machine.applied().index.get() + 1);
        self.apply_entries(&[Entry { index, timestamp: now, commands: vec![commit.command()] }])
    }

    fn apply_entries(&mut self, entries: &[Entry]) -> Committed {
        let mut prepared = self.machine.prepare(entries).expect("applies");
        self.write(std::mem::take(&mut prepared.batch));
        self.log.extend_from_slice(entries);
        let outcome = self.machine.commit(prepared).into_iter().flatten().last();
        Committed::decode(outcome.expect("an outcome").expect("a reply")).expect("decodes")
    }

    pub(crate) fn calls(&self, queue: Queue) -> Vec<PendingCall> {
        pending::first(&self.view(Timestamp::MIN), CallId::first(queue), usize::MAX).expect("reads")
    }

    pub(crate) fn counts(&self) -> Counts {
        Counts::read(&self.view(Timestamp::MIN)).expect("reads")
    }

    /// The shard's own records whose names start with a prefix.
    pub(crate) fn records(&self, prefix: &[u8]) -> Vec<(Vec<u8>, Bytes)> {
        self.view(Timestamp::MIN).own_first(prefix, usize::MAX).expect("reads")
    }

    /// Deletes the shard's own records whose names start with a prefix, bypassing the log.
    pub(crate) fn erase(&self, prefix: &[u8]) {
        let mut batch = ShardBatch::default();
        for (name, _) in self.records(prefix) {
            batch.delete(key::own(&name));
        }
        self.write(batch);
    }

    /// Keeps only the records that a child of a split with these slots has.
    pub(crate) fn become_child(&self, slots: RangeInclusive<u16>) {
        let child = Child { parent: SHARD, is_lower: true, slots };
        self.write(child.records(self.rows.as_ref(), |_| Bytes::new()).expect("reads"));
    }

    fn write(&self, batch: ShardBatch) {
        self.engine.write(&[(SHARD, batch)], Durability::Volatile).expect("writes");
    }
}
