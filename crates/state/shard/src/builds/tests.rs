//! Builds and sweeps in one shard, with writes between the planning of a step and its application.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use breccia_store::{Durability, Engine, MemoryEngine, ShardBatch, ShardEngine};
use breccia_types::kv::{Direction, Expiry, KvWrite};
use breccia_types::{
    ColumnType, Command, Entry, IndexColumn, IndexId, Level, Partition, ShardId, Timestamp,
};
use bytes::Bytes;

use super::rows::STEP_ROWS_MAX;
use super::*;
use crate::kv::{self, KvService};
use crate::rules::{RulesService, TableRules};
use crate::upgrade::raise_to;
use crate::{Service, Services, ShardMachine};

const SHARD: ShardId = ShardId::new(1);
const TABLE: TableId = TableId::new(16);
const INDEX: IndexId = IndexId::new(17);

struct Replica {
    engine: MemoryEngine,
    shard: Arc<dyn ShardEngine>,
    rule: IndexRule,
    now: Timestamp,
}

impl Replica {
    fn new(is_versioned: bool) -> Self {
        Self::at_level(is_versioned, Level::KNOWN)
    }

    fn at_level(is_versioned: bool, level: Level) -> Self {
        let engine = MemoryEngine::default();
        let shard = engine.open_shard(SHARD).expect("opens");
        let columns = vec![IndexColumn {
            name: "n".into(),
            column_type: ColumnType::Integer,
            former_name: None,
            locator: None,
        }];
        let indexes = vec![Index { id: INDEX, name: "n".into(), columns }];
        let rule = IndexRule { partition: Partition::WholeKey, is_versioned, indexes };
        let mut replica = Self { engine, shard, rule, now: Timestamp::from_micros(1) };
        replica.apply(vec![raise_to(level)]);
        replica
    }

    /// Opens the state machine anew for each entry, as after a restart.
    fn apply(&mut self, commands: Vec<Command>) {
        let services: [Arc<dyn Service>; 3] =
            [Arc::new(KvService), Arc::new(RulesService), Arc::new(BuildService)];
        let machine = ShardMachine::open(Arc::clone(&self.shard), Services::new(services));
        let machine = machine.expect("opens");
        let entry = Entry { index: machine.applied().index.next(), timestamp: self.now, commands };
        let prepared = machine.prepare_up_to(&[entry], Some(b"position")).expect("applies");
        assert!(prepared.outcomes.iter().flatten().all(Result::is_ok));
        self.write(prepared.batch);
        self.now = Timestamp::from_micros(self.now.as_micros() + 1_000_000);
    }

    fn write(&self, batch: ShardBatch) {
        self.engine.write(&[(SHARD, batch)], Durability::Buffered).expect("writes");
    }

    fn put(&mut self, rows: Range<usize>, number: u32) {
        self.apply(self.puts(rows, &number.to_string()));
    }

    fn puts(&self, rows: Range<usize>, number: &str) -> Vec<Command> {
        let table = self.rule.table(TABLE);
        let put = |row| {
            let value = format!(r#"{{"n":{number}}}"#).into();
            let put =
                KvWrite::Put { table, key: key(row), value, expiry: Expiry::Never, version: None };
            Command {
                service: kv::SERVICE_ID,
                request_id: None,
                payload: kv::codec::encode_write(&put),
            }
        };
        rows.map(put).collect()
    }

    /// Deletes rows as a range deletion does that is too large to remove its entries at once.
    fn delete_range(&self, rows: Range<usize>) {
        let mut transaction = Transaction::new(self.shard.as_ref());
        let from = key(rows.start);
        let to = key(rows.end);
        transaction.delete_range(self.rule.table(TABLE), &from, Some(&to)).expect("deletes");
        on_range_deleted(&mut transaction, INDEX, &from, Some(&to)).expect("records");
        self.write(transaction.into_batch());
    }

    fn install(&mut self, revision: u64) {
        let indexes = BTreeMap::from([(TABLE, self.rule.clone())]);
        self.apply(vec![TableRules { revision, indexes, ..TableRules::default() }.command()]);
    }

    fn plan(&self) -> Option<Command> {
        let work = unfinished(self.shard.as_ref()).expect("reads").pop()?;
        let step = next_step(self.shard.as_ref(), self.now, TABLE, &work.rule, &work.index, 2_048);
        step.expect("plans").map(|step| step.command())
    }

    fn entries(&self) -> Vec<Vec<u8>> {
        let mut entries = Vec::new();
        let transaction = Transaction::new(self.shard.as_ref());
        let read = transaction.scan_raw(&bounds_of_index(INDEX), Direction::Forward, |raw, _| {
            entries.push(raw.to_vec());
            Ok::<_, StoreError>(ControlFlow::Continue(()))
        });
        read.expect("reads");
        entries
    }

    fn is_readable(&self) -> bool {
        is_readable(self.shard.as_ref(), INDEX).expect("reads")
    }

    fn missing(&self) -> u64 {
        count_missing(self.shard.as_ref(), self.now, TABLE, &self.rule).expect("reads")
    }

    /// Applies the remaining steps, and expects exactly one valid entry for each row.
    #[track_caller]
    fn finish_with(&mut self, rows: usize) {
        while let Some(step) = self.plan() {
            self.apply(vec![step]);
        }
        assert!(self.is_readable());
        assert_eq!(self.missing(), 0);
        assert_eq!(self.entries().len(), rows);
    }
}

fn key(row: usize) -> Bytes {
    format!("{row:05}").into()
}

#[test]
fn a_late_or_repeated_step_indexes_the_current_rows() {
    for is_versioned in [false, true] {
        let mut replica = Replica::new(is_versioned);
        replica.put(0..200, 1);
        (0..40).for_each(|version| replica.put(70..71, version));
        replica.install(1);
        let step = replica.plan().expect("a step");
        replica.put(100..STEP_ROWS_MAX + 200, 2);
        replica.apply(vec![step.clone(), step]);
        assert!(!replica.is_readable(), "a step stays bounded although its range has grown");
        replica.finish_with(STEP_ROWS_MAX + 200);
    }
}

#[test]
fn a_sweep_keeps_the_entries_of_rows_that_return_and_finds_a_later_deletion() {
    let mut replica = Replica::new(false);
    replica.put(0..50, 1);
    replica.install(1);
    replica.delete_range(10..20);
    assert!(replica.is_readable());
    assert_eq!(replica.missing(), 0);
    let step = replica.plan().expect("a step");
    replica.put(10..12, 1);
    replica.put(12..14, 2);
    replica.delete_range(30..35);
    replica.apply(vec![step]);
    replica.finish_with(39);
}

#[test]
fn a_shard_that_misses_the_drop_of_an_index_deletes_it_with_the_next_rules() {
    let mut replica = Replica::new(false);
    replica.put(0..100, 1);
    replica.install(1);
    let step = replica.plan().expect("a step");
    let original = replica.rule.clone();
    replica.rule.indexes.iter_mut().for_each(|index| index.id = IndexId::new(18));
    replica.install(3);
    replica.apply(vec![step]);
    replica.rule = original;
    replica.install(2);
    assert!(!replica.is_readable() && replica.entries().is_empty());

    // A recovery can bring back an index whose drop the meta shard has lost.
    replica.put(0..100, 2);
    replica.install(4);
    replica.finish_with(100);
}

#[test]
fn a_missing_entry_is_found_beside_a_surplus_one_and_a_rebuild_adds_it() {
    let mut replica = Replica::new(false);
    replica.put(0..10, 1);
    replica.install(1);
    replica.delete_range(0..1);
    let mut batch = ShardBatch::default();
    batch.delete(replica.entries().pop().expect("an entry"));
    replica.write(batch);
    assert_eq!(replica.missing(), 1);
    replica.apply(vec![Step::rebuild(TABLE, INDEX).command()]);
    assert!(!replica.is_readable());
    replica.finish_with(9);
}

#[test]
fn a_renamed_column_keeps_the_entries_of_rows_with_either_name() {
    let mut replica = Replica::new(false);
    replica.install(1);
    replica.put(0..100, 1);
    let entries = replica.entries();
    for (revision, name, former) in [(2, "m", "n"), (3, "n", "m")] {
        let column = &mut replica.rule.indexes[0].columns[0];
        column.name = name.into();
        column.former_name = Some(former.into());
        replica.install(revision);
        assert!(replica.is_readable());
        assert_eq!(replica.missing(), 0);
        assert_eq!(replica.entries(), entries);
    }
}

#[test]
fn whole_numbers_with_a_point_get_their_entries_when_the_level_rises() {
    let mut replica = Replica::at_level(false, Level::SQL_TRANSACTIONS);
    replica.install(1);
    replica.apply(replica.puts(0..100, "5.0"));
    let misfits = bounds_of_misfits(INDEX);
    assert!(replica.entries().iter().all(|entry| *entry < misfits.upper));
    replica.finish_with(100);
    // The writes around the raise share its batch.
    let raise = vec![raise_to(Level::SAFE_DEFAULTS)];
    replica.apply([replica.puts(0..1, "6.0"), raise, replica.puts(1..2, "1e3")].concat());
    assert!(!replica.is_readable());
    replica.finish_with(100);
    assert!(replica.entries().iter().all(|entry| *entry >= misfits.upper));
}

#[test]
fn an_index_without_misfits_stays_readable_when_the_level_rises() {
    let mut replica = Replica::at_level(false, Level::SQL_TRANSACTIONS);
    replica.install(1);
    replica.put(0..100, 5);
    replica.apply(vec![raise_to(Level::SAFE_DEFAULTS)]);
    assert!(replica.is_readable());
}

#[test]
fn an_index_on_the_metadata_of_redis_collections_is_rebuilt_when_the_level_rises() {
    let mut replica = Replica::at_level(false, Level::SQL_TRANSACTIONS);
    replica.rule.indexes[0].columns[0].name = "count".into();
    let table = breccia_types::redis::Database::SPREAD.table_id();
    let indexes = BTreeMap::from([(table, replica.rule.clone())]);
    replica.apply(vec![TableRules { revision: 1, indexes, ..TableRules::default() }.command()]);
    let mut batch = ShardBatch::default();
    let entry = crate::entries::Prefix::new(INDEX).with(&crate::cells::Scalar::Integer(3));
    batch.put(entry.as_bytes().to_vec(), row::encode(&[], None));
    replica.write(batch);
    replica.apply(vec![raise_to(Level::SAFE_DEFAULTS)]);
    assert!(replica.entries().is_empty());
}
