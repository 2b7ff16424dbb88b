//! How a replica applies the steps of a repair that race with commits.

use std::sync::Arc;

use breccia_shard::commit::indexes::{
    Build, IndexFunction, IndexRef, IndexService, IndexStates, MaintainedIndex, Phase, Repair,
};
use breccia_shard::commit::{Call, Commit, CommitService};
use breccia_shard::{Service, Services, ShardMachine};
use breccia_store::{Durability, Engine, MemoryEngine, ShardEngine, key};
use breccia_types::id::digest;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{Command, Entry, LogIndex, ShardId, TableId, Timestamp};
use bytes::Bytes;

const SHARD: ShardId = ShardId::new(0);
const OF: IndexRef = IndexRef { table: TableId::new(16), index: TableId::new(17) };
const UNNAMED: MaintainedIndex = MaintainedIndex { of: OF, function: None };

struct Replica {
    /// The index as the steps name it.
    index: MaintainedIndex,
    engine: MemoryEngine,
    shard: Arc<dyn ShardEngine>,
    machine: ShardMachine,
}

impl Replica {
    fn new() -> Self {
        let engine = MemoryEngine::default();
        let shard = engine.open_shard(SHARD).expect("opens");
        let services = [Arc::new(CommitService) as Arc<dyn Service>, Arc::new(IndexService)];
        let machine = ShardMachine::open(Arc::clone(&shard), Services::new(services));
        Self { index: UNNAMED, engine, shard, machine: machine.expect("opens") }
    }

    fn apply(&mut self, command: Command) -> Bytes {
        let index = LogIndex::new(self.machine.applied().index.get() + 1);
        let entry = Entry { index, timestamp: Timestamp::from_micros(1), commands: vec![command] };
        let mut prepared = self.machine.prepare(&[entry]).expect("applies");
        let batch = std::mem::take(&mut prepared.batch);
        self.engine.write(&[(SHARD, batch)], Durability::Volatile).expect("writes");
        self.machine.commit(prepared).remove(0).remove(0).expect("a reply")
    }

    /// Commits a row. The entry that a real function would write is left out.
    fn put(
        &mut self,
        id: TableId,
        (key, value): (&'static str, &'static str),
        named: &[MaintainedIndex],
    ) {
        let (table, key, value) = (TableRef::new(id, RowKind::Plain), key.into(), value.into());
        let put = KvWrite::Put { table, key, value, expiry: Expiry::Never, version: None };
        let calls = vec![Call { writes: vec![put], ..Call::default() }];
        self.apply(Commit { lanes: Vec::new(), calls, indexes: named.to_vec() }.command());
    }

    /// A step that is computed from the present state.
    fn step(&self, next: Phase, added: &[(&'static str, &str)]) -> Command {
        let added = added.iter().map(|(key, value)| ((*key).into(), digest(value.as_bytes())));
        let revision = self.states().revision(OF);
        Repair { index: self.index, revision, next, removed: Vec::new(), added: added.collect() }
            .command()
    }

    fn states(&self) -> IndexStates {
        IndexStates::read(self.shard.as_ref()).expect("reads")
    }

    fn has_entry(&self, entry: &str) -> bool {
        self.shard.get(&key::row(OF.index, entry.as_bytes())).expect("reads").is_some()
    }
}

fn building() -> Phase {
    Phase::Building(Build::default())
}

#[test]
fn a_step_adds_no_entry_for_a_row_that_has_changed_since_its_snapshot() {
    let mut replica = Replica::new();
    replica.put(OF.table, ("a\0", "1"), &[]);
    replica.put(OF.table, ("b\0", "1"), &[]);
    replica.apply(replica.step(building(), &[]));
    let last = replica.step(Phase::Ready, &[("x\0a\0", "1"), ("x\0b\0", "1"), ("x\0c\0", "1")]);
    replica.put(OF.table, ("b\0", "2"), &[UNNAMED]);
    assert!(Repair::was_applied(&replica.apply(last.clone())));
    assert_eq!(
        ["x\0a\0", "x\0b\0", "x\0c\0"].map(|it| replica.has_entry(it)),
        [true, false, false]
    );
    assert!(!Repair::was_applied(&replica.apply(last)), "a duplicate has no effect");
}

#[test]
fn a_late_step_is_rejected_after_a_commit_that_bypassed_the_index() {
    let mut replica = Replica::new();
    replica.apply(replica.step(building(), &[]));
    let late = replica.step(Phase::Ready, &[]);
    replica.put(TableId::new(99), ("a\0", "1"), &[]);
    assert_eq!(replica.states().phase(OF), Some(&building()), "that was another table");
    replica.put(OF.table, ("a\0", "1"), &[]);
    assert_eq!(replica.states().phase(OF), Some(&Phase::Stale));
    // The next leader's build is in the same phase as the one that the step belongs to.
    replica.apply(replica.step(building(), &[]));
    assert!(!Repair::was_applied(&replica.apply(late)));
    assert_eq!(replica.states().phase(OF), Some(&building()));
}

fn computed_by(function: &str) -> MaintainedIndex {
    MaintainedIndex { of: OF, function: Some(IndexFunction::named(function)) }
}

#[test]
fn an_index_is_ready_only_for_its_function_and_until_another_one_writes() {
    let mut replica = Replica { index: computed_by("a"), ..Replica::new() };
    replica.apply(replica.step(Phase::Ready, &[]));
    replica.put(OF.table, ("a\0", "1"), &[computed_by("a")]);
    assert_eq!(replica.states().phase_for(computed_by("a")), &Phase::Ready);
    assert_eq!(replica.states().phase_for(computed_by("b")), &Phase::Stale);
    replica.put(OF.table, ("a\0", "2"), &[computed_by("b")]);
    assert_eq!(replica.states().phase_for(computed_by("a")), &Phase::Stale);
}

#[test]
fn the_stored_functions_keep_their_format() {
    let mut replica = Replica { index: computed_by("a"), ..Replica::new() };
    let function = digest(b"a");
    let step = replica.step(Phase::Ready, &[]);
    assert_eq!(step.payload, [&[2, 16, 17, 1][..], &function, &[0, 3, 0, 0]].concat());
    replica.apply(step);
    let stored = replica.shard.get(&key::own(b"indexes")).expect("reads").expect("a record");
    assert_eq!(stored, [&[2, 1, 16, 17, 1][..], &function, &[1, 3]].concat());
    let commit = Commit { indexes: vec![replica.index], ..Commit::default() };
    assert_eq!(commit.command().payload, [&[5, 0, 0, 1, 16, 17, 1][..], &function].concat());
}

#[test]
fn the_stored_states_keep_their_format() {
    let mut replica = Replica::new();
    let build = Build { cursor: "k".into(), checked: 5, is_readable: true, ..Build::default() };
    let step = replica.step(Phase::Building(build), &[]);
    assert_eq!(step.payload[..], [1, 16, 17, 0, 2, 1, 1, b'k', 5, 1, 0, 0, 0]);
    replica.apply(step);
    let stored = replica.shard.get(&key::own(b"indexes")).expect("reads").expect("a record");
    assert_eq!(stored[..], [1, 1, 16, 17, 1, 2, 1, 1, b'k', 5, 1, 0]);
}
