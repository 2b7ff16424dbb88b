//! Rows of typed tables, in a codec and in a shard.

mod packed;

use breccia_schema::{
    Alteration, Assignment, Change, Check, Column, ColumnId, Function, Key, Modifier, Program,
    Rewrite, Schema, SqlState, Type, Value,
};
use breccia_store::{Durability, Engine, MemoryEngine};
use breccia_types::kv::Expiry;
use breccia_types::table::{RowKind, TableRef};
use breccia_types::{Command, Entry, Level, RequestId, ShardId, Timestamp};
use proptest::prelude::{ProptestConfig, proptest};
use proptest::test_runner::RngSeed;

use super::*;
use crate::cells::{CellReader, Scalar};
use crate::kv::{self, KvService};
use crate::rules::{RulesService, TableRules};
use crate::schema_rules::SchemaRule;
use crate::{Service, Services, ShardMachine, upgrade};

const SHARD: ShardId = ShardId::new(1);
const TABLE: TableRef = TableRef::new(TableId::new(16), RowKind::Plain);

fn column(id: u16, name: &str, ty: Type) -> Column {
    Column::new(ColumnId(id), name, ty, Modifier::NONE)
}

fn on_n(operator: &str, right: Program) -> Program {
    let function = Function::named(operator, &[Type::INT4; 2]).unwrap();
    Program::Call { function, arguments: vec![Program::Column(1), right] }
}

/// `id text primary key, n integer check (n >= 0), note text`
fn stock() -> Schema {
    let columns = vec![
        column(1, "id", Type::TEXT),
        column(2, "n", Type::INT4),
        column(3, "note", Type::TEXT),
    ];
    let program = on_n(">=", Program::Constant(Value::Int(0)));
    let checks =
        vec![Check { name: "enough".into(), sql: "n >= 0".into(), program, is_not_valid: false }];
    Schema::new(columns, checks, Key::Columns { name: "pk".into(), columns: vec![ColumnId(1)] })
        .unwrap()
}

/// Returns the first phase of a change as feature level 26 makes it, which rewrites JSON rows.
pub(crate) fn rewriting(before: &Schema, alterations: &[Alteration]) -> Schema {
    let first = before.alter(alterations).unwrap();
    let is_checked = matches!(first.change, Some(Change::Check { .. }));
    let new = if is_checked { first.advanced() } else { first.clone() };
    let mut rewrites = new.rewrites().to_vec();
    for old in &before.columns {
        match new.column_with_id(old.id) {
            None => rewrites.push(Rewrite::Drop { name: old.name.clone() }),
            Some(column) if column.name == old.name => {}
            Some(_) => rewrites.push(Rewrite::Rename { column: old.id, from: old.name.clone() }),
        }
    }
    for column in &new.columns {
        let fill = |json: &str| Rewrite::Fill { column: column.id, json: json.to_owned() };
        rewrites.extend(column.lineage.fill().map(fill));
    }
    let change = (!rewrites.is_empty()).then_some(Change::Rewrite(rewrites));
    let target = Schema { change, ..new.renewed() };
    if is_checked {
        Schema { change: Some(Change::Check { target: target.into() }), ..first }
    } else {
        target
    }
}

/// Returns `ok`, the rewritten row, or the SQLSTATE, for a row with the key `k`.
fn admit(schema: &Schema, row: &str) -> String {
    let mut codec = RowCodec::new(Arc::new(schema.clone()));
    match codec.admit(b"k", row.as_bytes()) {
        Ok(None) => "ok".to_owned(),
        Ok(Some(rewritten)) => {
            assert_eq!(codec.admit(b"k", &rewritten), Ok(None), "a rewrite is idempotent");
            String::from_utf8(rewritten).unwrap()
        }
        Err(violation) => violation.state,
    }
}

fn assert_queries_read(column: &Column, json: &str, value: &Value) {
    assert_eq!(column.decode(json).as_ref(), Ok(value), "{json}");
    let mut reader = CellReader::default();
    reader.push("a", column.mirror_type(), Some(column.locator()));
    assert!(reader.read(format!(r#"{{"a":{json}}}"#).as_bytes()).is_ok(), "{json}");
    match reader.scalar(0).unwrap() {
        Scalar::Text(cell) => assert_eq!(column.decode_cell(&cell).as_ref(), Ok(value), "{json}"),
        other => assert_eq!(other == Scalar::Null, value.is_null(), "{json}"),
    }
}

fn round_trip(column: &Column, value: &Value) -> String {
    let mut json = String::new();
    column.encode(value, &mut json).unwrap();
    assert_queries_read(column, &json, value);
    json
}

#[test]
fn members_are_accepted_as_the_fixture_says_and_fit_their_mirror_types() {
    let fixture = include_str!("../../testdata/members-v1.txt");
    for line in fixture.lines().filter(|line| !line.starts_with('#')) {
        let fields: Vec<_> = line.split(" | ").collect();
        let mut words = fields[0].split(' ');
        let ty = words.next().and_then(Type::from_name).unwrap();
        let arguments: Vec<i32> = words.map(|word| word.parse().unwrap()).collect();
        let column = Column::new(ColumnId(1), "a", ty, Modifier::new(ty, &arguments).unwrap());
        let json = fields[1];
        assert_eq!(column.verify(json), column.decode(json).map(drop), "{line}");
        let integer = column.decode(json).ok().filter(|value| matches!(value, Value::Int(_)));
        assert_eq!(column.integer(json).map(Value::Int), integer, "{line}");
        let found = match column.decode(json) {
            Ok(value) => {
                assert_queries_read(&column, json, &value);
                round_trip(&column, &value)
            }
            Err(error) => format!("!{}", error.state()),
        };
        assert_eq!(found, if fields[2] == "=" { json } else { fields[2] }, "{line}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn text_that_resembles_json_round_trips(text in r#"(null|[1a "\\\n\x01\[\]]){0,4}"#) {
        round_trip(&column(1, "a", Type::TEXT), &text.as_str().into());
        round_trip(&column(1, "a", Type::JSONB), &serde_json::to_string(&text).unwrap().into());
        if serde_json::from_str::<serde_json::Value>(&text).is_ok() {
            round_trip(&column(1, "a", Type::JSON), &text.into());
        }
    }
}

#[test]
fn values_that_a_row_cannot_embed_are_quoted_or_rejected_by_name() {
    let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
    round_trip(&column(1, "a", Type::JSONB), &deep.into());
    let modifier = Modifier::new(Type::NUMERIC, &[5, 2]).unwrap();
    let nan = column(1, "a", Type::NUMERIC).decode(r#""NaN""#).unwrap();
    let nan =
        Column::new(ColumnId(1), "a", Type::NUMERIC, modifier).encode(&nan, &mut String::new());
    assert_eq!(nan.unwrap_err().state(), SqlState::FEATURE_NOT_SUPPORTED);
}

#[test]
fn a_row_must_fit_the_columns_the_constraints_and_its_key() {
    for (row, expected) in [
        (r#" { "n" : 1, "\u0069d" : "\u006b" } "#, "ok"),
        (r#"{"id":"k","n":null}"#, "ok"),
        (r#"{"n":"high"}"#, "22P02"),
        (r#"{"n":-1}"#, "23502"),
        (r#"{"id":"k","n":-1}"#, "23514"),
        (r#"{"id":"other"}"#, "23000"),
        (r#"{"id":"k","m":1}"#, "42703"),
        (r#"{"id":"k","n":1,"n":-1}"#, "42701"),
        (r#"{"id":"k"} 1"#, "22P02"),
        ("[]", "22P02"),
    ] {
        assert_eq!(admit(&stock(), row), expected, "{row}");
    }
}

/// yugabyte-db#4127.
#[test]
fn an_update_keeps_the_other_columns_and_is_checked() {
    let mut codec = RowCodec::new(Arc::new(stock()));
    let row = br#"{"note":"x","id":"k","n":1}"#;
    let add = [Assignment { column: 1, program: on_n("+", Program::Argument(0)) }];
    let mut update = |amount| codec.assign(b"k", row, &add, &[Value::Int(amount)]);
    assert_eq!(update(2).unwrap(), br#"{"id":"k","n":3,"note":"x"}"#);
    assert_eq!(update(-2).unwrap_err().constraint.as_deref(), Some("enough"));
    assert_eq!(update(i32::MAX.into()).unwrap_err().state, "22003");
}

#[test]
fn an_update_gives_the_same_row_for_every_layout() {
    let mut codec = RowCodec::new(Arc::new(stock()));
    let add = [Assignment { column: 1, program: on_n("+", Program::Argument(0)) }];
    for row in [
        r#"{"id":"k","n":10,"note":null}"#,
        r#"{"id":"k","n":10,"note":null} "#,
        r#"{"id":"k","n": 10,"note":null}"#,
        r#"{"id":"k","\u006e":10,"note":null}"#,
        r#"{"id":"k","note":null,"n":10}"#,
        r#"{"id":"k","n":10}"#,
    ] {
        for amount in [-10, 1, 990] {
            let updated = codec.assign(b"k", row.as_bytes(), &add, &[Value::Int(amount)]).unwrap();
            let expected = format!(r#"{{"id":"k","n":{},"note":null}}"#, 10 + amount);
            assert_eq!(updated, expected.as_bytes(), "{row}");
        }
        let refused = codec.assign(b"k", row.as_bytes(), &add, &[Value::Int(-11)]);
        assert_eq!(refused.unwrap_err().state, "23514", "{row}");
    }
}

/// cockroach#90174 and yugabyte-db#33765.
#[test]
fn a_row_that_races_a_new_column_gets_its_default_or_fails() {
    let adding = |is_not_null, fill: Option<&str>| {
        let column = Column { is_not_null, ..column(0, "x", Type::INT4) };
        rewriting(&stock(), &[Alteration::AddColumn { column, fill: fill.map(String::from) }])
    };
    let row = r#"{"id":"k"}"#;
    assert_eq!(admit(&adding(true, None), row), "23502");
    assert_eq!(admit(&adding(true, Some("7")), row), r#"{"id":"k","n":null,"note":null,"x":7}"#);
    assert_eq!(admit(&adding(false, Some("7")), r#"{"id":"k","x":null}"#), "ok");
}

#[test]
fn each_phase_of_a_change_accepts_its_own_forms() {
    let alterations = [
        Alteration::DropColumn { name: "n".into() },
        Alteration::Retype { name: "note".into(), ty: Type::INT2, modifier: Modifier::NONE },
        Alteration::RenameColumn { from: "note".into(), to: "x".into() },
    ];
    let checking = rewriting(&stock(), &alterations);
    let phases = [checking.clone(), checking.advanced(), checking.advanced().advanced()];
    for (row, expected) in [
        (r#"{"id":"k","n":1,"note":"5"}"#, ["ok", r#"{"id":"k","x":5}"#, "42703"]),
        (r#"{"id":"k","note":"40000"}"#, ["22003", "22003", "42703"]),
        (r#"{"id":"k","x":5}"#, ["42703", "ok", "ok"]),
        (r#"{"id":"k","x":5,"note":"6"}"#, ["42703", "42701", "42703"]),
    ] {
        assert_eq!(phases.each_ref().map(|schema| admit(schema, row)), expected, "{row}");
    }
}

#[test]
fn a_conversion_fails_for_a_row_that_it_would_misread() {
    for (from, ty, json, expected) in [
        (Type::FLOAT4, Type::FLOAT8, "0.5", "ok"),
        (Type::FLOAT4, Type::FLOAT8, "0.1", "0A000"),
        (Type::TEXT, Type::JSONB, r#""word""#, "22P02"),
        (Type::TEXT, Type::DATE, r#""2026-02-01""#, "ok"),
        (Type::TEXT, Type::DATE, r#""today""#, "0A000"),
    ] {
        let schema = Schema::new(vec![column(1, "a", from)], Vec::new(), Key::Generated).unwrap();
        let retype = Alteration::Retype { name: "a".into(), ty, modifier: Modifier::NONE };
        let checking = schema.alter(&[retype]).unwrap();
        assert_eq!(admit(&checking, &format!(r#"{{"a":{json}}}"#)), expected, "{json}");
    }
}

#[test]
fn text_that_becomes_jsonb_is_stored_as_json() {
    let retype =
        Alteration::Retype { name: "note".into(), ty: Type::JSONB, modifier: Modifier::NONE };
    let casting = stock().alter(&[retype]).unwrap().advanced();
    assert_eq!(admit(&casting, r#"{"id":"k","note":"[1]"}"#), r#"{"id":"k","n":null,"note":[1]}"#);
}

#[test]
fn a_rejection_has_a_stable_format() {
    let bytes = Bytes::from_static(b"\0\x01\x0523502\x01t\x01k\x01\x01c\0\x03why\0");
    let Err(RequestError::Violation(violation)) = accepted(bytes.clone()) else { panic!() };
    assert_eq!(violation.to_string(), r#"table "t", row "k", column "c": why (SQLSTATE 23502)"#);
    assert!(matches!(rejection(&violation), WriteError::Undone { reply } if reply == bytes));
}

/// Opens the shard as after a restart, applies one entry, and returns `ok` or a SQLSTATE for each
/// command.
fn apply(engine: &MemoryEngine, commands: Vec<Command>) -> Vec<String> {
    let services = Services::new([Arc::new(KvService) as Arc<dyn Service>, Arc::new(RulesService)]);
    let machine = ShardMachine::open(engine.open_shard(SHARD).unwrap(), services).unwrap();
    let timestamp = machine.applied().timestamp.max(Timestamp::from_micros(1));
    let entry = Entry { index: machine.applied().index.next(), timestamp, commands };
    let mut prepared = machine.prepare(&[entry]).unwrap();
    engine.write(&[(SHARD, prepared.batch)], Durability::Buffered).unwrap();
    let states = prepared.outcomes.remove(0).into_iter().map(|it| match accepted(it.unwrap()) {
        Err(RequestError::Violation(violation)) => violation.state,
        _ => "ok".to_owned(),
    });
    states.collect()
}

fn install(schema: Schema) -> Command {
    let revision = schema.revision;
    let rule = SchemaRule {
        renames: 0,
        name: "stock".into(),
        partition: Default::default(),
        is_versioned: false,
        schema: Arc::new(schema),
    };
    TableRules {
        revision,
        typed: [(TABLE.id, revision)].into(),
        schemas: [(TABLE.id, rule)].into(),
        ..TableRules::default()
    }
    .command()
}

fn put(key: &'static str, n: i32) -> KvWrite {
    let value = format!(r#"{{"id":"{key}","n":{n}}}"#).into();
    KvWrite::Put { table: TABLE, key: key.into(), value, expiry: Expiry::Never, version: None }
}

fn command(write: &KvWrite) -> Command {
    Command { service: kv::SERVICE_ID, request_id: None, payload: kv::codec::encode_write(write) }
}

#[test]
fn a_rejected_command_writes_nothing_and_does_not_fail_its_neighbors() {
    let engine = MemoryEngine::default();
    let swap = KvWrite::CompareAndSet {
        table: TABLE,
        key: "d".into(),
        expected: None,
        new: Some("{}".into()),
        expiry: Expiry::Never,
    };
    let with_id =
        |write: KvWrite| Command { request_id: Some(RequestId::new([1; 16])), ..command(&write) };
    apply(&engine, vec![upgrade::raise_to(Level::TYPED_TABLES)]);
    let commands = vec![
        command(&put("a", -1)),
        install(stock()),
        command(&KvWrite::Batch(vec![put("b", 1), put("c", -1)])),
        command(&swap),
        command(&put("e", 1)),
    ];
    assert_eq!(apply(&engine, commands), ["ok", "ok", "23514", "23502", "ok"]);
    let rename = Alteration::RenameColumn { from: "n".into(), to: "m".into() };
    let renaming = install(rewriting(&stock(), &[rename]));
    let commands = vec![with_id(put("f", -1)), renaming, with_id(put("f", 1))];
    assert_eq!(apply(&engine, commands), ["23514", "ok", "ok"]);

    let shard = engine.open_shard(SHARD).unwrap();
    let get = |key: &str| Transaction::new(shard.as_ref()).get(TABLE, key.as_bytes()).unwrap();
    assert_eq!(["b", "c", "d", "e"].map(|key| get(key).is_some()), [false, false, false, true]);
    assert_eq!(get("f").unwrap().value, r#"{"id":"f","m":1,"note":null}"#);
}
