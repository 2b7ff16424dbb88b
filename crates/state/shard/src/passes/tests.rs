//! Passes in one shard, with other commands between the planning of a page and its application.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use breccia_schema::{
    Alteration, Assignment, Column, ColumnId, Error, Function, IndexForm, Key, Modifier, Program,
    Schema, Type, Value,
};
use breccia_store::{
    Durability, Engine, MemoryEngine, ShardEngine, SlotFilter, SlotRules, TableReader,
};
use breccia_types::kv::{Expiry, KvWrite, Row};
use breccia_types::transaction::Step;
use breccia_types::{
    Command, Entry, Level, NodeId, Outcome, Rejected, Retention, ShardId, Slot, Table, TableId,
    TableKind, TableOptions, Timestamp,
};

use super::page::Computed;
use super::*;
use crate::kv::{self, KvService};
use crate::rules::{RulesService, TableRules, encode};
use crate::schema_rules::SchemaRule;
use crate::split::Child;
use crate::transactions::{Attempt, Finish, PlacedStep, Prepare, Request, Verdict};
use crate::upgrade::raise_to;
use crate::{Service, Services, ShardMachine};

const SHARD: ShardId = ShardId::new(1);
const PHASE: PhaseId = PhaseId(7);
const HOUR: Duration = Duration::from_secs(3_600);

/// A shard with a table that has the integer columns `n` and `other`.
#[derive(Clone)]
struct Replica {
    engine: Arc<MemoryEngine>,
    shard: Arc<dyn ShardEngine>,
    table: Table,
    schema: Schema,
    rules: TableRules,
    now: Timestamp,
}

/// Doubles `n`.
struct Doubling;

impl RowEvaluator for Doubling {
    fn evaluate(
        &self,
        _: &Table,
        _: Option<&Arc<Schema>>,
        _: &[u8],
        page: &mut dyn RowPage,
    ) -> Result<(), Error> {
        page.for_each(&mut |row| match row.values[0] {
            Value::Int(n) => Ok(Some(vec![Value::Int(2 * n)])),
            _ => Err(Error::division_by_zero()),
        });
        Ok(())
    }
}

impl Replica {
    fn new(options: TableOptions) -> Self {
        let engine = Arc::new(MemoryEngine::default());
        let column = |id, name: &str| Column::new(ColumnId(id), name, Type::INT4, Modifier::NONE);
        let columns = vec![column(1, "n"), column(2, "other")];
        let mut replica = Self {
            shard: engine.open_shard(SHARD).expect("opens"),
            engine,
            table: Table::new(TableId::new(16), "t".into(), options),
            schema: Schema::new(columns, Vec::new(), Key::Opaque).expect("is valid"),
            rules: TableRules::default(),
            now: Timestamp::from_micros(1),
        };
        replica.apply(vec![raise_to(Level::KNOWN)]).expect("raises");
        replica.install();
        replica
    }

    /// Opens the state machine anew for each entry, as after a restart. Returns the last outcome.
    fn apply(&mut self, commands: Vec<Command>) -> Outcome {
        let services: [Arc<dyn Service>; 3] =
            [Arc::new(KvService), Arc::new(RulesService), Arc::new(PassService)];
        let machine = ShardMachine::open(Arc::clone(&self.shard), Services::new(services));
        let machine = machine.expect("opens");
        self.now = self.now.saturating_add(Duration::from_secs(1));
        let entry = Entry { index: machine.applied().index.next(), timestamp: self.now, commands };
        let mut prepared = machine.prepare_up_to(&[entry], Some(b"position")).expect("applies");
        let outcome = prepared.outcomes[0].pop().expect("an outcome");
        let batch = [(self.shard.shard(), prepared.batch)];
        self.engine.write(&batch, Durability::Buffered).expect("writes");
        outcome
    }

    fn install(&mut self) {
        self.rules.revision += 1;
        let rule = SchemaRule {
            renames: 0,
            name: "t".into(),
            partition: self.table.options.partition,
            is_versioned: self.table.options.kind == TableKind::Versioned,
            schema: Arc::new(self.schema.clone()),
        };
        self.rules.typed.insert(self.table.id, self.rules.revision);
        self.rules.schemas.insert(self.table.id, rule);
        self.apply(vec![self.rules.command()]).expect("installs");
    }

    fn write(&mut self, writes: &[KvWrite]) {
        let command = |write: &KvWrite| Command {
            service: kv::SERVICE_ID,
            request_id: None,
            payload: kv::codec::encode_write(write),
        };
        self.apply(writes.iter().map(command).collect()).expect("writes");
    }

    fn put(&mut self, rows: Range<u32>, value: &'static str) {
        let writes: Vec<_> = rows.map(|row| self.table.put(key(row), value.into())).collect();
        self.write(&writes);
    }

    fn start(&mut self, work: Work, range: PassRange) {
        let whole = Definition::new(&self.table, Some(self.schema.revision), work);
        let definition = Definition { range, ..whole }.encode();
        self.rules.passes.insert(PHASE, PassRule { definition, is_stopped: false });
        self.install();
    }

    fn alter(&mut self, alteration: Alteration, work: Work) {
        self.schema = crate::typed::tests::rewriting(&self.schema, &[alteration]);
        self.start(work, PassRange::default());
    }

    fn progress(&self) -> Progress {
        Progress::read(&Transaction::new(self.shard.as_ref()), PHASE).expect("reads").expect("runs")
    }

    fn plan(&self, rows: usize) -> Command {
        let definition = Definition::decode(self.rules.passes[&PHASE].definition.clone());
        let definition = definition.expect("decodes");
        let mut snapshot = Transaction::new(self.shard.as_ref());
        snapshot.begin(self.now);
        let from = self.progress().cursor;
        let mut page = Page::plan(&snapshot, PHASE, &definition, from, rows).expect("plans");
        let computed = page.compute(&snapshot, &definition, &self.table, Some(&Doubling));
        assert_eq!(computed, Ok(Ok(())));
        page.command()
    }

    /// Applies each remaining page twice, as if two leaders had proposed it.
    fn finish(&mut self) -> Progress {
        while self.progress().end.is_none() {
            self.apply(vec![self.plan(10); 2]).expect("applies");
        }
        self.progress()
    }

    fn child(&self, id: u32, slots: RangeInclusive<u16>) -> Self {
        let id = ShardId::new(id);
        let child = Child { parent: SHARD, is_lower: slots.contains(&0), slots: slots.clone() };
        let records = child.records(self.shard.as_ref(), |_| Bytes::new()).expect("reads");
        let filter = SlotFilter::new(slots, SlotRules::of([&self.table]));
        self.engine.derive_shard((SHARD, id), filter, records).expect("splits");
        Self { shard: self.engine.open_shard(id).expect("opens"), ..self.clone() }
    }

    fn row(&self, row: u32) -> Option<Row> {
        TableReader::new(self.shard.as_ref(), self.table.view(), self.now)
            .get(&key(row))
            .expect("reads")
    }

    fn number(&self, row: u32, column: &str) -> Option<i64> {
        member(&self.row(row)?.value, column)
    }

    /// Returns a column in all versions of a row, newest first.
    fn history(&self, row: u32, column: &str) -> Vec<Option<i64>> {
        let reader = TableReader::new(self.shard.as_ref(), self.table.view(), self.now);
        let versions = reader.history(&key(row), Timestamp::MIN, Timestamp::MAX, usize::MAX);
        versions.expect("reads").iter().map(|it| member(it.value.as_ref()?, column)).collect()
    }
}

fn key(row: u32) -> Bytes {
    format!("{row:04}").into()
}

fn member(row: &[u8], column: &str) -> Option<i64> {
    serde_json::from_slice::<serde_json::Value>(row).expect("is JSON")[column].as_i64()
}

fn increment() -> Work {
    let function = Function::named("+", &[Type::INT4; 2]).expect("is listed");
    let program =
        Program::Call { function, arguments: vec![Program::Column(0), Program::Argument(0)] };
    let assignments = vec![Assignment { column: 0, program }];
    Work::Edit(BulkEdit::Programs { filter: None, assignments, arguments: vec![Value::Int(1)] })
}

fn doubling() -> Work {
    Work::Edit(BulkEdit::Computed { source: "s".into(), inputs: vec![0], targets: vec![0] })
}

fn failures(progress: &Progress) -> Vec<String> {
    let Some(PassEnd::Failed(all)) = &progress.end else { panic!("{progress:?}") };
    all.iter()
        .map(|it| format!("{} {} {}", it.state, it.key, it.column.as_deref().unwrap_or("-")))
        .collect()
}

#[test]
fn repeated_pages_and_a_split_change_and_count_each_row_of_the_range_once() {
    let mut parent = Replica::new(TableOptions::default());
    parent.put(0..100, r#"{"n":1}"#);
    parent.start(increment(), PassRange { from: key(5), to: Some(key(95)) });
    let first = parent.plan(30);
    parent.apply(vec![first.clone()]).expect("applies");
    let mut children = [parent.child(2, 0..=7_999), parent.child(3, 8_000..=16_383)];
    let mut changed = 0;
    for child in &mut children {
        child.apply(vec![first.clone()]).expect("is ignored");
        changed += child.finish().rows_changed;
    }
    assert_eq!(changed, 90);
    for row in 0..100 {
        let found: Vec<_> = children.iter().filter_map(|child| child.number(row, "n")).collect();
        assert_eq!(found, [1 + i64::from((5..95).contains(&row))], "row {row}");
    }
}

#[test]
fn a_page_changes_nothing_after_a_stop_a_publish_or_another_schema() {
    for end in [PassEnd::Canceled, PassEnd::TableGone, PassEnd::Interrupted] {
        let mut replica = Replica::new(TableOptions::default());
        replica.put(0..2, r#"{"n":1}"#);
        replica.start(increment(), PassRange::default());
        replica.apply(vec![replica.plan(1)]).expect("applies");
        let late = replica.plan(1);
        match end {
            PassEnd::Canceled => {
                replica.rules.passes.get_mut(&PHASE).expect("runs").is_stopped = true
            }
            PassEnd::TableGone => replica.rules.retired = [replica.table.id].into(),
            _ => replica.schema.revision += 1,
        }
        replica.install();
        replica.apply(vec![late.clone()]).expect("applies");
        assert_eq!(replica.progress().end, Some(end));
        assert_eq!(replica.progress().rows_changed, 1);
        replica.rules.passes.clear();
        replica.install();
        assert_eq!(Progress::of_reply(&replica.apply(vec![late]).expect("applies")), Ok(None));
        assert_eq!(replica.number(1, "n"), Some(1));
    }
}

#[test]
fn an_update_keeps_the_expiry_and_stops_at_an_overflow() {
    let mut replica = Replica::new(TableOptions::default());
    replica.put(1..4, r#"{"n":1}"#);
    replica.put(2..3, r#"{"n":2147483647}"#);
    let at = replica.now.saturating_add(HOUR);
    let table = replica.table.to_ref();
    let value = r#"{"n":5}"#.into();
    replica.write(&[KvWrite::Put {
        table,
        key: key(0),
        value,
        expiry: Expiry::At(at),
        version: None,
    }]);
    replica.start(increment(), PassRange::default());
    assert_eq!(failures(&replica.finish()), ["22003 0002 n"]);
    assert_eq!(replica.progress().rows_changed, 2);
    assert_eq!([0, 1, 3].map(|row| replica.number(row, "n")), [6, 2, 1].map(Some));
    assert_eq!(replica.row(0).expect("exists").expires_at, Some(at));
}

#[test]
fn a_computed_value_is_stored_only_while_the_columns_that_it_read_are_unchanged() {
    let mut replica = Replica::new(TableOptions::default());
    replica.put(0..3, r#"{"n":1}"#);
    replica.put(3..4, "{}");
    replica.start(doubling(), PassRange::default());
    let page = replica.plan(10);
    replica.put(0..1, r#"{"n":1,"other":9}"#);
    replica.put(1..2, r#"{"n":50}"#);
    replica.apply(vec![page]).expect("applies");
    assert_eq!(replica.progress().cursor.key, key(1));
    assert_eq!(failures(&replica.finish()), ["22012 0003 -"]);
    assert_eq!([0, 1, 2].map(|row| replica.number(row, "n")), [2, 100, 2].map(Some));
    assert_eq!(replica.number(0, "other"), Some(9));
}

#[test]
fn a_check_waits_for_a_row_that_was_prepared_before_the_constraint() {
    let mut replica = Replica::new(TableOptions::default());
    replica.put(0..1, "{}");
    let expires_at = replica.now.saturating_add(Duration::from_secs(60));
    let slot = Slot::from_crc(5);
    let attempt = Attempt { expires_at, id: 1, coordinator: NodeId::new(9), home: slot };
    let step = Step::Write(replica.table.put(key(1), "{}".into()));
    let steps = vec![PlacedStep { index: 0, slot, step }];
    let prepare =
        Request::Prepare(Prepare { attempt, shard: SHARD, waits: false, steps, spills: None });
    replica.apply(vec![prepare.command(None)]).expect("prepares");
    let verdict = Verdict::Commit { prepared_at: replica.now, decided_at: replica.now.next() };
    replica.alter(Alteration::SetNotNull { name: "n".into(), is_not_null: true }, Work::Check);
    let page = replica.plan(10);
    assert_eq!(replica.apply(vec![page.clone()]), Err(Rejected::Locked { service: SERVICE_ID }));
    let finish = Request::Finish(vec![Finish { attempt, verdict }]).command(None);
    replica.apply(vec![finish, page]).expect("applies");
    assert_eq!(failures(&replica.progress()), ["23502 0000 n", "23502 0001 n"]);
}

#[test]
fn a_unique_build_claims_an_expired_row_that_a_prepared_update_brings_back() {
    for kind in [TableKind::Plain, TableKind::Versioned] {
        let mut replica = Replica::new(TableOptions { kind, ..TableOptions::default() });
        let table = replica.table.clone();
        let row = |n: u32| table.put(key(n), format!(r#"{{"n":{n}}}"#).into());
        let life = Duration::from_secs(20);
        replica.write(&[0, 1, 2, 4].map(|n| row(n).expiring(Expiry::After(life))));
        replica.write(&[row(3)]);
        let form = IndexForm::plain(&[ColumnId(1)]);
        let unique = Alteration::AddUnique { name: "u".into(), form, is_constraint: true };
        replica.alter(unique, Work::Check);

        let expires_at = replica.now.saturating_add(HOUR);
        let slot = Slot::from_crc(5);
        let attempt = Attempt { expires_at, id: 1, coordinator: NodeId::new(9), home: slot };
        let update = |index| PlacedStep { index, slot, step: Step::Write(row(index)) };
        let steps = [0, 1, 3, 4].map(update).to_vec();
        let prepare =
            Request::Prepare(Prepare { attempt, shard: SHARD, waits: false, steps, spills: None });
        replica.apply(vec![prepare.command(None)]).expect("prepares");
        replica.now = replica.now.saturating_add(life);
        replica.put(9..10, "{}");
        assert_eq!(replica.row(1), None);

        let definition = Definition::new(&table, Some(replica.schema.revision), Work::Check);
        let mut snapshot = Transaction::new(replica.shard.as_ref());
        snapshot.begin(replica.now);
        let from = Position { key: key(1), version: None };
        let planned = Page::plan(&snapshot, PHASE, &definition, from, 10).expect("plans");
        let page = Page { to: Some(key(4)), ..planned };
        let claims = page.claims(replica.shard.as_ref(), &definition).expect("reads");
        let claims = claims.expect("fits").expect("claims").claims;
        let mut keys = Vec::from_iter(claims.into_iter().map(|claim| claim.key));
        keys.sort();
        assert_eq!(keys, [key(1), key(3)], "{:?}", table.options.kind);
    }
}

#[test]
fn an_update_adds_a_version_and_a_deletion_adds_a_marker() {
    let filter = Some(Program::IsNull(Box::new(Program::Column(1))));
    let deletion = BulkEdit::Programs { filter, assignments: Vec::new(), arguments: Vec::new() };
    for (work, newest, changed) in [(increment(), Some(6), 2), (Work::Edit(deletion), None, 1)] {
        let mut replica =
            Replica::new(TableOptions { kind: TableKind::Versioned, ..TableOptions::default() });
        replica.put(0..3, r#"{"n":1,"other":1}"#);
        replica.put(0..1, r#"{"n":5}"#);
        replica.write(&[replica.table.delete(key(1))]);
        replica.start(work, PassRange::default());
        assert_eq!(replica.finish().rows_changed, changed);
        assert_eq!(replica.history(0, "n"), [newest, Some(5), Some(1)]);
    }
}

#[test]
fn a_rewrite_changes_exactly_the_kept_versions_in_place_over_several_pages() {
    let kept = PAGE_ROWS_MAX + 10;
    let mut replica = Replica::new(TableOptions {
        kind: TableKind::Versioned,
        ttl: Some(HOUR),
        retention: Retention { keep_versions: u32::try_from(kept).ok(), keep_for: None },
        ..TableOptions::default()
    });
    replica.write(&vec![replica.table.put(key(0), r#"{"n":1}"#.into()); kept + 100]);
    replica.put(1..2, r#"{"n":2}"#);
    let before = replica.row(1).expect("exists");
    replica.alter(Alteration::RenameColumn { from: "n".into(), to: "m".into() }, Work::Rewrite);
    assert_eq!(replica.finish().rows_changed, kept as u64 + 1);
    assert_eq!(replica.history(0, "m"), vec![Some(1); kept]);
    assert_eq!(replica.history(1, "m"), [Some(2)]);
    assert_eq!(replica.row(1).map(|row| Row { value: before.value.clone(), ..row }), Some(before));
}

#[test]
fn pages_definitions_and_progress_have_stable_formats() {
    let page = Page {
        phase: PHASE,
        table: TableId::new(16),
        needs_space: true,
        from: Position { key: "f".into(), version: Some(Timestamp::from_micros(1)) },
        to: Some("t".into()),
        computed: vec![Computed { key: "k".into(), guard: [b'g'; 16], result: Ok("v".into()) }],
    };
    let logged = "\x01\x07\x10\x01\x01f\x01\x02\x01\x01t\x01\x01kgggggggggggggggg\x01\x01v";
    assert_eq!(page.command().payload, logged);
    assert_eq!(Page::decode(logged.into()), Ok(page));

    let table = Replica::new(TableOptions::default()).table;
    let deletion =
        BulkEdit::Programs { filter: None, assignments: Vec::new(), arguments: Vec::new() };
    for (work, end) in [
        (Work::Check, "\x01"),
        (Work::Rewrite, "\x02"),
        (Work::Edit(deletion), "\x03\x00\x00\x00"),
        (doubling(), "\x04\x01s\x01\x00\x01\x00"),
    ] {
        let definition = Definition::new(&table, Some(5), work);
        let stored = format!("\x01\x10\x00\x00\x00\x00\x01\x05\x00\x00{end}");
        assert_eq!(definition.encode(), stored);
        assert_eq!(Definition::decode(stored.into()), Ok(definition));
    }

    let json = r#"{"started_at":1,"cursor":{"key":"Zg==","version":null},"rows_read":0,"rows_changed":0,"end":null}"#;
    let progress = Progress::new("f".into(), Timestamp::from_micros(1));
    assert_eq!(encode(&progress), format!("\x01{json}").into_bytes());
}

#[test]
fn a_page_ends_early_when_its_programs_are_costly() {
    let mut replica = Replica::new(TableOptions::default());
    replica.put(0..5, "{}");
    let filter = Some(Program::IsNull(Program::Array(vec![Program::Argument(0); 600]).into()));
    let arguments = vec![Value::from("x".repeat(32 << 10))];
    let edit = BulkEdit::Programs { filter, assignments: Vec::new(), arguments };
    replica.start(Work::Edit(edit), PassRange::default());
    replica.apply(vec![replica.plan(10)]).expect("applies");
    assert_eq!(replica.progress().cursor.key, key(2));
    assert_eq!(replica.finish().rows_read, 5);
}
