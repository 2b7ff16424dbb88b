//! Spills: their rounds, their locks, their commit, and what readers see of them.

use std::collections::BTreeMap;

use breccia_store::{Bounds, Cursor, Reader};
use breccia_types::edit::{Action, Edit, Guard, IfAbsent, IfPresent};
use breccia_types::table::SPILLS_TABLE_ID;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::formats::bytes as hex;
use super::*;
use crate::transactions::spills::{Round, SpillCommand, SpillId, SpillRef, Undone, WithSpills};
use crate::unique::ENTRIES;

const SPILL: SpillId = SpillId { owner: 3, number: 1 };
const DONE: Reply = Reply::Done { shard: SHARD };
const UNLOCKED_ROW: Reply = Reply::RowChanged { index: UNLOCKED };

type Rows = BTreeMap<String, String>;

/// A transaction's side of one spill.
struct Writer(SpillRef);

impl Writer {
    fn new(table: TableRef) -> Self {
        Self(SpillRef { id: SPILL, table, round: 0, undone: Undone::default() })
    }

    /// Returns the next round. An empty value deletes its row.
    fn round<K: AsRef<str>>(&mut self, savepoint: u64, writes: &[(K, K)]) -> Request {
        let edit = |(key, value): &(K, K)| {
            let value = value.as_ref().to_owned();
            let (if_absent, if_present) = match value.as_str() {
                "" => (IfAbsent::Skip, IfPresent::Delete),
                _ => (IfAbsent::Insert, IfPresent::Replace),
            };
            let action = Arc::new(Action { if_absent, if_present, ..Action::default() });
            let edit = Edit::new(self.0.table, key.as_ref().to_owned().into(), action);
            Step::Edit(Edit { row: value.into(), ..edit })
        };
        let steps = placed(&Vec::from_iter(writes.iter().map(edit)));
        self.0.round += 1;
        let node = NodeId::new(9);
        let spill = self.0.clone();
        let round = Round { spill, shard: SHARD, node, revision: None, savepoint, steps };
        Request::Spill(SpillCommand::Write(round))
    }

    fn prepare(&self, id: u64) -> Request {
        let spills = Some((vec![self.0.clone()], Slot::default()));
        Request::Prepare(Prepare {
            attempt: attempt(id),
            shard: SHARD,
            waits: false,
            steps: Vec::new(),
            spills,
        })
    }

    fn commit(&self, replica: &mut Replica) {
        let Reply::Prepared { at } = replica.send(&self.prepare(1)) else { panic!("is declined") };
        let verdict = Verdict::Commit { prepared_at: at, decided_at: at.next() };
        replica.finish(&[Finish { attempt: attempt(1), verdict }]);
    }
}

fn drain() -> Request {
    Request::Spill(SpillCommand::Drain(SPILL))
}

/// Returns the rows that a reader with these spills sees.
fn rows(replica: &Replica, table: TableRef, own: &[SpillRef]) -> Rows {
    let stored = replica.rows.as_ref();
    let state = WithSpills::new(stored).and_committed().unwrap().and_own(stored, own).unwrap();
    let state = state.expect("the shard has the spills");
    let mut rows = Rows::new();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let visiting = Transaction::new(state.reader()).visit(table, b"", None, |key, value| {
        rows.insert(text(key), text(value));
        std::ops::ControlFlow::Continue(())
    });
    visiting.unwrap();
    rows
}

#[test]
fn a_spilled_row_is_locked_and_invisible_until_its_commit_is_drained() {
    let mut replica = Replica::new();
    replica.write(&put(PLAIN, "a", "old")).unwrap();
    let mut writer = Writer::new(PLAIN);
    assert_eq!(replica.send(&writer.round(0, &[("a", "new"), ("b", "added")])), DONE);
    let range = KvWrite::DeleteRange { table: PLAIN, from: "x".into(), to: None };
    let assert_locked = |replica: &mut Replica| {
        for write in [put(PLAIN, "a", "1"), delete(PLAIN, "b"), range.clone()] {
            assert!(matches!(replica.write(&write), Err(Rejected::Locked { .. })), "{write:?}");
        }
        assert_eq!(replica.send(&commit_alone(7, &[set("b", "1")])), UNLOCKED_ROW);
        replica.write(&put(PLAIN, "c", "free")).unwrap();
    };
    assert_locked(&mut replica);
    assert_eq!(rows(&replica, PLAIN, &[])["a"], "old");
    assert_eq!(replica.send(&drain()), DONE);
    writer.commit(&mut replica);
    assert_eq!(replica.send(&Request::Spill(SpillCommand::Discard(SPILL))), DONE);
    assert_locked(&mut replica);
    assert_eq!(replica.value(PLAIN, "a").unwrap(), "old");
    assert_eq!(rows(&replica, PLAIN, &[])["a"], "new");
    assert_eq!(replica.send(&drain()), DONE);
    assert_eq!(replica.value(PLAIN, "b").unwrap(), "added");
    assert!(replica.machine.locks().is_empty() && replica.stored(SPILLS_TABLE_ID).is_empty());
}

#[test]
fn a_repeated_round_changes_nothing_and_a_missing_one_prevents_the_commit() {
    let mut replica = Replica::new();
    let mut writer = Writer::new(PLAIN);
    let rounds = ["1", "2", "3", "4"].map(|value| writer.round(0, &[("a", value)]));
    for round in [&rounds[0], &rounds[1], &rounds[0]] {
        assert_eq!(replica.send(round), DONE);
    }
    assert_eq!(rows(&replica, PLAIN, &[SpillRef { round: 2, ..writer.0.clone() }])["a"], "2");
    assert_eq!(replica.send(&rounds[3]), UNLOCKED_ROW);
    assert_eq!(replica.send(&writer.prepare(1)), UNLOCKED_ROW);
    // A late copy of the first round brings a discarded spill back, but not its other rounds.
    replica.send(&Request::Spill(SpillCommand::Discard(SPILL)));
    assert_eq!(replica.send(&rounds[2]), UNLOCKED_ROW);
    assert_eq!(replica.send(&rounds[0]), DONE);
    assert_eq!(replica.send(&writer.prepare(2)), UNLOCKED_ROW);
}

#[test]
fn a_round_claims_an_entry_that_a_sweep_has_deleted() {
    let mut replica = Replica::new();
    let mut round = Writer::new(PLAIN).round::<&str>(0, &[]);
    let store = Action { if_absent: IfAbsent::Insert, ..Action::default() };
    let store = Edit::new(ENTRIES.table, "entry".into(), Arc::new(store));
    let Request::Spill(SpillCommand::Write(Round { steps, .. })) = &mut round else { panic!() };
    *steps = placed(&[Step::Edit(Edit { guard: Guard::Value(Some("stale".into())), ..store })]);
    assert_eq!(replica.send(&round), DONE);
}

#[test]
fn a_committed_spill_is_discarded_with_its_table() {
    let mut replica = Replica::new();
    let mut writer = Writer::new(PLAIN);
    replica.send(&writer.round(0, &[("a", "new")]));
    writer.commit(&mut replica);
    replica.write(&KvWrite::DropTable { table: PLAIN }).unwrap();
    assert_eq!(replica.send(&Request::Spill(SpillCommand::Discard(SPILL))), DONE);
    assert!(replica.machine.locks().is_empty() && replica.stored(SPILLS_TABLE_ID).is_empty());
}

#[test]
fn a_guard_passes_an_open_spill_and_then_holds_back_its_prepare() {
    let mut replica = Replica::new();
    let mut writer = Writer::new(PLAIN);
    replica.send(&writer.round(0, &[("a", "new")]));
    let reader = replica.hold(2, &[check("a", None)]);
    assert_eq!(replica.send(&writer.prepare(1)), Reply::Conflict);
    replica.finish(&[reader]);
    assert!(matches!(replica.send(&writer.prepare(1)), Reply::Prepared { .. }));
    assert!(replica.machine.locks().has_pending_write(PLAIN.id, b"a"));
    assert_eq!(replica.send(&prepare(3, &[check("a", None)])), Reply::Conflict);
    replica.finish(&[Finish { attempt: attempt(1), verdict: Verdict::Discard }]);
    assert!(!replica.machine.locks().has_pending_write(PLAIN.id, b"a"));
    assert_eq!(rows(&replica, PLAIN, &[]), Rows::new());
    assert!(matches!(replica.send(&writer.prepare(4)), Reply::Prepared { .. }));
}

#[test]
fn readers_see_the_same_rows_at_each_step_of_a_drain() {
    for table in [PLAIN, VERSIONED] {
        let mut replica = Replica::new();
        let mut writer = Writer::new(table);
        let writes = Vec::from_iter((0..5).map(|key| (key.to_string(), "x".repeat(600_000))));
        replica.send(&writer.round(0, &writes));
        writer.commit(&mut replica);
        let expected = Rows::from_iter(writes);
        for reply in [Reply::Draining, Reply::Draining, DONE] {
            assert!(rows(&replica, table, &[]) == expected);
            assert_eq!(replica.send(&drain()), reply);
            // A drained row is free, and its later writes count.
            replica.write(&put(table, "0", expected["0"].clone())).unwrap();
        }
        assert!(rows(&replica, table, &[]) == expected);
    }
}

#[test]
fn random_rounds_and_rollbacks_read_like_the_rows_that_they_leave() {
    let mut random = StdRng::seed_from_u64(1);
    for table in [PLAIN, VERSIONED].into_iter().cycle().take(100) {
        let mut replica = Replica::new();
        let mut model = Rows::new();
        for key in ["1", "3", "5", "55", "8"] {
            replica.write(&put(table, key, "stored")).unwrap();
            model.insert(key.to_owned(), "stored".to_owned());
        }
        let mut writer = Writer::new(table);
        let mut savepoints = vec![(0, model.clone())];
        replica.send(&writer.round::<&str>(0, &[]));
        for step in 0..12 {
            match random.random_range(0..6) {
                0 => savepoints.push((writer.0.round, model.clone())),
                1 => {
                    savepoints.truncate(random.random_range(1..=savepoints.len()));
                    let (round, saved) = savepoints.last().unwrap();
                    model.clone_from(saved);
                    if *round < writer.0.round {
                        writer.0.undone.add(round + 1, writer.0.round);
                    }
                }
                _ => {
                    let key = random.random_range(0..9).to_string();
                    let value = if random.random() { step.to_string() } else { String::new() };
                    let round = writer.round(savepoints.last().unwrap().0, &[(&key, &value)]);
                    assert_eq!(replica.send(&round), DONE);
                    model.insert(key, value);
                    model.retain(|_, value| !value.is_empty());
                }
            }
            assert_eq!(rows(&replica, table, std::slice::from_ref(&writer.0)), model);
        }
        writer.commit(&mut replica);
        let layered = WithSpills::new(replica.rows.as_ref()).and_committed().unwrap();
        let before = walk(layered.reader(), table, step_seed(&model));
        drop(layered);
        assert_eq!(replica.send(&drain()), DONE);
        assert_eq!(rows(&replica, table, &[]), model);
        assert_eq!(walk(replica.rows.as_ref(), table, step_seed(&model)), before);
    }
}

fn step_seed(model: &Rows) -> u64 {
    model.keys().map(|key| key.parse::<u64>().unwrap()).sum()
}

/// Returns what a cursor over a part of a table finds in seeded moves.
fn walk(state: &dyn Reader, table: TableRef, seed: u64) -> Vec<Option<[Vec<u8>; 2]>> {
    let mut random = StdRng::seed_from_u64(seed);
    let position = |key: u8| key::position(table.id, table.kind, key.to_string().as_bytes());
    let mut cursor = state.cursor(Bounds { lower: position(2), upper: position(8) });
    let mut step = |cursor: &mut dyn Cursor| {
        let moves = if cursor.item().is_some() { 10 } else { 4 };
        match random.random_range(0..moves) {
            0 => cursor.seek(&position(random.random_range(0..10))),
            1 => cursor.seek_for_prev(&position(random.random_range(0..10))),
            2 => cursor.seek_to_first(),
            3 => cursor.seek_to_last(),
            4..7 => cursor.next(),
            _ => cursor.prev(),
        }
        cursor.item().map(|(raw, stored)| [raw.to_vec(), stored.to_vec()])
    };
    cursor.seek_to_first();
    (0..60).map(|_| step(cursor.as_mut())).collect()
}

#[test]
fn commands_and_records_have_a_stable_format() {
    let mut replica = Replica::new();
    let mut writer = Writer::new(PLAIN);
    writer.0.undone.add(5, 6);
    let round = writer.round(0, &[("a", "1")]);
    let id = "0000000000000003 00000001";
    for (request, fixture) in [
        (
            Request::Spill(SpillCommand::Undo(writer.0.clone())),
            format!("01 09 02 {id} 1000 01 010506"),
        ),
        (Request::Spill(SpillCommand::Discard(SPILL)), format!("01 09 03 {id}")),
        (drain(), format!("01 09 04 {id}")),
        (writer.prepare(1), format!("01 08 A 01 00 00 01 {id} 1000 01 010506 0000")),
    ] {
        assert_eq!(request.encode(), hex(&fixture), "{fixture}");
        assert_eq!(Request::decode(request.encode()), Ok(request));
    }
    let head = hex(&format!("01 06 09 01 {id} 1000 01 010506 01 09 00 00 01"));
    assert!(round.encode().starts_with(&head), "{:x}", round.encode());
    assert_eq!(Request::decode(round.encode()).as_ref(), Ok(&round));
    replica.send(&round);
    writer.commit(&mut replica);
    let record = [
        format!("0000000a {id} 00000010 61"),
        "10 01 01 01 80000000001e8480 01 1000 0161 0131 0000".to_owned(),
    ];
    assert_eq!(replica.stored(SPILLS_TABLE_ID), [record.map(|it| hex(&it).to_vec())]);
    let state = "02 80000000002dc6c0 80000000002dc6c1 0400000008";
    let spills = hex(&format!("01 01 {id} 09 1000 01 010506 00 00 {state}"));
    assert_eq!(replica.rows.get(&key::own(b"spills")), Ok(Some(spills)));
}
