//! One shard that receives the commands of transactions, for the tests in the submodules.

mod decisions;
mod edits;
mod formats;
mod locking;
mod spills;
mod tables;

use std::ops::RangeInclusive;
use std::sync::Arc;

use breccia_monoid::Monoid;
use breccia_ring::slot_of;
use breccia_store::{
    Durability, Engine, MemoryEngine, ShardEngine, SlotFilter, SlotRules, Transaction, key,
};
use breccia_types::kv::{Expiry, KvWrite, Row};
use breccia_types::table::{RowKind, TRANSACTIONS_TABLE_ID, TableRef};
use breccia_types::transaction::Step;
use breccia_types::{
    Command, Entry, Level, NodeId, Outcome, Partition, Rejected, RequestId, ShardId, Slot, TableId,
    Timestamp,
};
use bytes::Bytes;

use super::*;
use crate::kv::{self, KvService};
use crate::rules::RulesService;
use crate::split::Child;
use crate::{Service, Services, ShardMachine, upgrade};

const SHARD: ShardId = ShardId::new(1);
const PLAIN: TableRef = TableRef::new(TableId::new(16), RowKind::Plain);
const VERSIONED: TableRef = TableRef::new(TableId::new(17), RowKind::Versioned);
const SUMS: TableRef = TableRef::new(TableId::new(18), RowKind::Monoid);
const ID: Option<RequestId> = Some(RequestId::new([1; 16]));

struct Replica {
    engine: Arc<MemoryEngine>,
    rows: Arc<dyn ShardEngine>,
    machine: ShardMachine,
    /// The time of the last entry. Entries are one second apart.
    seconds: i64,
}

impl Replica {
    fn new() -> Self {
        let mut replica = Self::open(Arc::default(), SHARD, 0);
        replica.apply(vec![upgrade::raise_to(Level::KNOWN)]);
        replica
    }

    fn open(engine: Arc<MemoryEngine>, shard: ShardId, seconds: i64) -> Self {
        let rows = engine.open_shard(shard).expect("opens");
        let machine = ShardMachine::open(Arc::clone(&rows), services()).expect("opens");
        Self { engine, rows, machine, seconds }
    }

    fn child(&self, id: u32, slots: RangeInclusive<u16>) -> Self {
        let id = ShardId::new(id);
        let child = Child { parent: SHARD, is_lower: slots.contains(&0), slots: slots.clone() };
        let records = child.records(self.rows.as_ref(), |_| Bytes::new()).expect("reads");
        let filter = SlotFilter::new(slots, SlotRules::default());
        self.engine.derive_shard((SHARD, id), filter, records).expect("splits");
        Self::open(Arc::clone(&self.engine), id, self.seconds)
    }

    /// Applies an entry, and checks that a restart or a snapshot would yield the same lock table.
    fn apply(&mut self, commands: Vec<Command>) -> Vec<Outcome> {
        self.seconds += 1;
        let index = self.machine.applied().index.next();
        let entry = Entry { index, timestamp: at(self.seconds), commands };
        let mut prepared = self.machine.prepare(&[entry]).expect("applies");
        let batch = std::mem::take(&mut prepared.batch);
        self.engine.write(&[(self.rows.shard(), batch)], Durability::Buffered).expect("writes");
        let outcomes = self.machine.commit(prepared).remove(0);
        let loaded = LockTable::load(self.rows.as_ref()).expect("loads");
        assert!(*self.machine.locks().read() == loaded, "the cache differs from the rows");
        outcomes
    }

    fn try_send(&mut self, request: &Request, id: Option<RequestId>) -> Result<Reply, Rejected> {
        let outcome = self.apply(vec![request.command(id)]).remove(0);
        outcome.map(|reply| Reply::decode(reply).expect("decodes"))
    }

    fn send(&mut self, request: &Request) -> Reply {
        self.try_send(request, None).expect("is not rejected")
    }

    /// Prepares a part, and returns the finish for a decision that follows at once.
    fn hold(&mut self, id: u64, steps: &[Step]) -> Finish {
        let reply = self.send(&prepare(id, steps));
        let prepared_at = at(self.seconds);
        assert_eq!(reply, Reply::Prepared { at: prepared_at });
        let verdict = Verdict::Commit { prepared_at, decided_at: prepared_at.next() };
        Finish { attempt: attempt(id), verdict }
    }

    fn finish(&mut self, finishes: &[Finish]) {
        let reply = self.send(&Request::Finish(finishes.to_vec()));
        assert_eq!(reply, Reply::Done { shard: self.rows.shard() });
    }

    fn write(&mut self, write: &KvWrite) -> Outcome {
        self.apply(vec![kv_command(write)]).remove(0)
    }

    fn row(&self, table: TableRef, key: &'static str) -> Option<Row> {
        let mut transaction = Transaction::new(self.rows.as_ref());
        transaction.begin(at(self.seconds));
        transaction.get_with_version(table, &key.into()).expect("reads")
    }

    fn value(&self, table: TableRef, key: &'static str) -> Option<Bytes> {
        self.row(table, key).map(|row| row.value)
    }

    /// The raw keys and stored values of a table.
    fn stored(&self, table: TableId) -> Vec<[Vec<u8>; 2]> {
        let mut cursor = self.rows.cursor(key::bounds_of_prefix(table, RowKind::Plain, &[]));
        let mut rows = Vec::new();
        cursor.seek_to_first();
        while let Some((raw, stored)) = cursor.item() {
            rows.push([raw.to_vec(), stored.to_vec()]);
            cursor.next();
        }
        rows
    }
}

fn services() -> Services {
    Services::new([Arc::new(KvService) as Arc<dyn Service>, Arc::new(RulesService)])
}

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_micros(seconds * 1_000_000)
}

fn attempt(id: u64) -> Attempt {
    Attempt { expires_at: at(120), id, coordinator: NodeId::new(9), home: Slot::from_crc(5) }
}

/// The key `a` is in slot 15,495, and `b` in slot 3,300.
fn slot(key: &[u8]) -> Slot {
    slot_of(Partition::WholeKey, key)
}

fn placed(steps: &[Step]) -> Vec<PlacedStep> {
    let place = |(index, step): (u32, &Step)| PlacedStep {
        index,
        slot: step.key().map(|key| slot(key)).unwrap_or_default(),
        step: step.clone(),
    };
    (10..).zip(steps).map(place).collect()
}

fn prepare(id: u64, steps: &[Step]) -> Request {
    let steps = placed(steps);
    Request::Prepare(Prepare {
        attempt: attempt(id),
        shard: SHARD,
        waits: false,
        steps,
        spills: None,
    })
}

fn decide(id: u64, intent: Intent) -> Request {
    Request::Decide(Decide { attempt: attempt(id), shard: SHARD, identity: Identity(7), intent })
}

fn other_shard() -> Participant {
    Participant { slots: 16_000..=16_383, prepared_at: at(1) }
}

fn commit_across(id: u64, steps: &[Step]) -> Request {
    decide(id, Intent::Commit { steps: placed(steps), participants: vec![other_shard()] })
}

fn commit_alone(id: u64, steps: &[Step]) -> Request {
    decide(id, Intent::Commit { steps: placed(steps), participants: Vec::new() })
}

fn kv_command(write: &KvWrite) -> Command {
    Command { service: kv::SERVICE_ID, request_id: None, payload: kv::codec::encode_write(write) }
}

fn put(table: TableRef, key: &'static str, value: impl Into<Bytes>) -> KvWrite {
    KvWrite::Put {
        table,
        key: key.into(),
        value: value.into(),
        expiry: Expiry::Never,
        version: None,
    }
}

fn delete(table: TableRef, key: &'static str) -> KvWrite {
    KvWrite::Delete { table, key: key.into(), expiry: Expiry::Never, version: None }
}

fn swap(key: &'static str, expected: Option<&'static str>, new: Option<&'static str>) -> KvWrite {
    let [expected, new] = [expected, new].map(|value| value.map(Bytes::from));
    KvWrite::CompareAndSet { table: PLAIN, key: key.into(), expected, new, expiry: Expiry::Never }
}

fn sum(number: u32) -> Bytes {
    let monoid: Monoid = "sum:i64".parse().expect("a monoid");
    monoid.parse_operand(number.to_string().as_bytes()).expect("an operand").into()
}

fn merge(key: &'static str, number: u32) -> KvWrite {
    KvWrite::Merge { table: SUMS, key: key.into(), operand: sum(number), expiry: Expiry::Never }
}

fn set(key: &'static str, value: impl Into<Bytes>) -> Step {
    Step::Write(put(PLAIN, key, value))
}

fn check(key: &'static str, expected: Option<&'static str>) -> Step {
    Step::Check { table: PLAIN, key: key.into(), expected: expected.map(Bytes::from) }
}
