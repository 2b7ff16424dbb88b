//! A real state machine on rows in memory, which can restart and split.

use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_shard::changes::record::{self, Recorded, Sequence};
use breccia_shard::kv::KvService;
use breccia_shard::rules::RulesService;
use breccia_shard::split::{Child, SealService};
use breccia_shard::transactions::Locks;
use breccia_shard::{Service, Services, ShardMachine};
use breccia_store::{
    Bounds, Durability, Engine, HeldSnapshot, MemoryEngine, Reader, ShardBatch, ShardEngine,
    SlotRules, Transaction, key, row,
};
use breccia_types::table::TRANSACTIONS_TABLE_ID;
use breccia_types::{Command, Entry, Outcome, ShardId, TableOptions, Timestamp};
use bytes::Bytes;

use crate::judge::Change;
use crate::rows::{Row, Table};

type RawRows = std::collections::BTreeMap<Vec<u8>, Vec<u8>>;

pub(crate) struct Replica {
    id: ShardId,
    engine: MemoryEngine,
    rows: Arc<dyn ShardEngine>,
    machine: ShardMachine,
    /// The rows at the last start, and the entries and outcomes since then.
    flushed: RawRows,
    log: Vec<Entry>,
    outcomes: Vec<Outcome>,
}

pub(crate) fn services() -> Services {
    let kv: Arc<dyn Service> = Arc::new(KvService);
    Services::new([kv, Arc::new(RulesService), Arc::new(SealService)])
}

pub(crate) fn read(state: &dyn Reader, row: Row) -> Option<i64> {
    let found = Transaction::new(state).get(row.table.to_ref(), row.name());
    found.unwrap().map(|found| row.table.decode(&found.value))
}

impl Replica {
    pub(crate) fn open(id: ShardId, flushed: RawRows) -> Self {
        let engine = MemoryEngine::default();
        let rows = engine.open_shard(id).unwrap();
        let mut batch = ShardBatch::default();
        for (raw, stored) in flushed.clone() {
            batch.put(raw, stored);
        }
        engine.write(&[(id, batch)], Durability::Volatile).unwrap();
        let machine = ShardMachine::open(Arc::clone(&rows), services()).unwrap();
        Self { id, engine, rows, machine, flushed, log: Vec::new(), outcomes: Vec::new() }
    }

    pub(crate) fn locks(&self) -> &Locks {
        self.machine.locks()
    }

    pub(crate) fn pin(&self) -> Arc<dyn HeldSnapshot> {
        Arc::clone(&self.rows).held_snapshot(self.time(), &[]).unwrap()
    }

    /// The entries since the last start.
    pub(crate) fn log(&self) -> &[Entry] {
        &self.log
    }

    /// The earliest timestamp that the next command can have.
    pub(crate) fn time(&self) -> Timestamp {
        self.machine.applied().timestamp
    }

    pub(crate) fn get(&self, row: Row) -> Option<i64> {
        read(self.rows.as_ref(), row)
    }

    pub(crate) fn apply(&mut self, command: &Command, at: Timestamp) -> Outcome {
        self.apply_entries(&[self.entry(command, at)]);
        self.outcomes.last().unwrap().clone()
    }

    /// Returns the outcome that a command would have, without applying it.
    pub(crate) fn predict(&self, command: &Command, at: Timestamp) -> Outcome {
        self.machine.prepare(&[self.entry(command, at)]).unwrap().outcomes[0][0].clone()
    }

    fn entry(&self, command: &Command, timestamp: Timestamp) -> Entry {
        Entry {
            index: self.machine.applied().index.next(),
            timestamp,
            commands: vec![command.clone()],
        }
    }

    fn apply_entries(&mut self, entries: &[Entry]) {
        let mut prepared = self.machine.prepare(entries).unwrap();
        let batch = std::mem::take(&mut prepared.batch);
        self.engine.write(&[(self.id, batch)], Durability::Volatile).unwrap();
        self.log.extend_from_slice(entries);
        self.outcomes.extend(self.machine.commit(prepared).into_iter().flatten());
    }

    /// Replays the log in batches of another size, and then rebuilds the locks from the rows.
    pub(crate) fn restart(&mut self, batch_entries: usize) {
        let mut replayed = Self::open(self.id, std::mem::take(&mut self.flushed));
        for entries in self.log.chunks(batch_entries) {
            replayed.apply_entries(entries);
        }
        assert_eq!(replayed.outcomes, self.outcomes, "outcomes depend on batching");
        assert_eq!(*replayed.locks().read(), *self.locks().read(), "locks depend on batching");
        let reopened = Self::open(self.id, replayed.raw_rows());
        assert_eq!(reopened.flushed, self.raw_rows(), "rows depend on batching");
        assert_eq!(*reopened.locks().read(), *self.locks().read(), "the cache differs from rows");
        *self = reopened;
    }

    /// Removes the markers, as a compaction does once they have expired.
    pub(crate) fn drop_markers(&mut self) {
        let mut rows = self.raw_rows();
        rows.retain(|raw, stored| {
            key::table_of(raw) != Some(TRANSACTIONS_TABLE_ID)
                || row::decode_head(stored).unwrap().expires_at.is_none()
        });
        *self = Self::open(self.id, rows);
    }

    /// Derives a child from this sealed shard.
    pub(crate) fn child(&self, id: ShardId, child: &Child) -> Self {
        let rules = SlotRules::of(&Table::ALL.map(|table| {
            breccia_types::Table::new(table.id(), String::new(), TableOptions::default())
        }));
        let mut rows = self.raw_rows();
        rows.retain(|raw, _| rules.slot_of(raw).is_none_or(|it| child.slots.contains(&it.get())));
        let copy = Self::open(id, rows);
        let records = child.records(self.rows.as_ref(), |_| Bytes::new()).unwrap();
        copy.engine.write(&[(id, records)], Durability::Volatile).unwrap();
        Self::open(id, copy.raw_rows())
    }

    /// The number of parts, decisions and markers that a compaction at this time would keep.
    pub(crate) fn records_at(&self, now: Timestamp) -> usize {
        let mut rows = self.raw_rows();
        rows.retain(|raw, _| key::table_of(raw) == Some(TRANSACTIONS_TABLE_ID));
        rows.values().filter(|stored| !row::decode_head(stored).unwrap().is_expired(now)).count()
    }

    pub(crate) fn changes(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        for table in Table::WITH_FEED {
            let from = Sequence::first_at(Timestamp::MIN);
            let visited = record::visit(self.rows.as_ref(), table.id(), from, |record| {
                let value = match record.change {
                    Recorded::Put { stored, .. } => {
                        Some(table.decode(&stored[row::decode_head(stored)?.bytes..]))
                    }
                    _ => None,
                };
                let row = Row::all().find(|it| it.table == table && Some(it.slot()) == record.slot);
                changes.push(Change { row: row.unwrap(), value, decided_at: record.decided_at });
                Ok(ControlFlow::Continue(()))
            });
            visited.unwrap();
        }
        changes
    }

    fn raw_rows(&self) -> RawRows {
        let mut rows = RawRows::new();
        let mut cursor = self.rows.cursor(Bounds::all());
        cursor.seek_to_first();
        while let Some((raw, stored)) = cursor.item() {
            rows.insert(raw.to_vec(), stored.to_vec());
            cursor.next();
        }
        rows
    }
}
