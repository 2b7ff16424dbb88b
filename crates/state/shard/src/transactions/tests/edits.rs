//! Edits, and plain writes to typed tables.

use std::time::Duration;

use breccia_schema::{
    Alteration, Column, ColumnId, Function, Key, Modifier, Program, Schema, Type, Value,
};
use breccia_types::Violation;
use breccia_types::edit::{
    Action, Changed, Edit, Guard, IfAbsent, IfPresent, RETURNED_BYTES_MAX, Report,
};

use super::formats::bytes as hex;
use super::*;
use crate::edits::{Assignment, Programs, encode_arguments};
use crate::rules::TableRules;
use crate::schema_rules::SchemaRule;
use crate::typed::tests::rewriting;

fn schema() -> Schema {
    let column = |id, name: &str| Column::new(ColumnId(id), name, Type::INT2, Modifier::NONE);
    Schema::new(vec![column(1, "n"), column(2, "other")], Vec::new(), Key::Opaque).unwrap()
}

fn install(replica: &mut Replica, schema: &Schema) {
    let mut rules = TableRules { revision: schema.revision, ..TableRules::default() };
    for table in [PLAIN, VERSIONED] {
        let rule = SchemaRule {
            renames: 0,
            name: "t".into(),
            partition: Partition::WholeKey,
            is_versioned: table == VERSIONED,
            schema: Arc::new(schema.clone()),
        };
        rules.typed.insert(table.id, schema.revision);
        rules.schemas.insert(table.id, rule);
    }
    replica.apply(vec![upgrade::raise_to(Level::TYPED_TABLES), rules.command()]);
}

/// Returns a shard whose typed tables have the row `a`, with `n` = 1.
fn typed() -> Replica {
    let mut replica = Replica::new();
    install(&mut replica, &schema());
    for table in [PLAIN, VERSIONED] {
        replica.write(&put(table, "a", row(1))).unwrap();
    }
    replica
}

fn row(n: i64) -> Bytes {
    format!(r#"{{"n":{n},"other":7}}"#).into()
}

fn action(if_present: IfPresent) -> Action {
    Action { revision: Some(1), if_present, report: Report::Row, ..Action::default() }
}

fn edit(key: &'static str, action: Action) -> Edit {
    Edit::new(PLAIN, key.into(), Arc::new(action))
}

fn insert(key: &'static str, n: i64, if_present: IfPresent) -> Edit {
    Edit { row: row(n), ..edit(key, Action { if_absent: IfAbsent::Insert, ..action(if_present) }) }
}

/// `set n = n + amount where n < 10`
fn add(key: &'static str, amount: i64) -> Edit {
    let call = |name, argument| Program::Call {
        function: Function::named(name, &[Type::INT2; 2]).unwrap(),
        arguments: vec![Program::Column(0), Program::Argument(argument)],
    };
    let assignments = vec![Assignment { column: 0, program: call("+", 1) }];
    let programs = Programs { filter: Some(call("<", 0)), assignments }.encode();
    let arguments = encode_arguments(&[Value::Int(10)]);
    let shared = Action { programs, arguments, ..action(IfPresent::Update) };
    Edit { arguments: encode_arguments(&[Value::Int(amount)]), ..edit(key, shared) }
}

fn with(mut edit: Edit, change: fn(&mut Action)) -> Edit {
    change(Arc::make_mut(&mut edit.action));
    edit
}

fn alone(edit: Edit) -> Request {
    commit_alone(1, &[Step::Edit(edit)])
}

fn rows(reply: Reply) -> Vec<Bytes> {
    match reply {
        Reply::PreparedEdits { changed, .. } | Reply::CommittedEdits { changed, .. } => {
            changed.into_iter().map(|changed| changed.row).collect()
        }
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn sorted_inserts_find_a_duplicate_at_any_place_in_their_range() {
    let keys = |prefix: &str| Vec::from_iter((100..200).map(|n| format!("{prefix}{n}")));
    let one = |key: &str| vec![key.to_owned()];
    for table in [PLAIN, VERSIONED] {
        let mut replica = typed();
        let mut load = |lists: &[Vec<String>]| {
            let step = |key: String| {
                Step::Edit(Edit { table, key: key.into(), ..insert("", 1, IfPresent::Fail) })
            };
            let steps: Vec<Step> = lists.iter().flatten().cloned().map(step).collect();
            replica.send(&commit_alone(1, &steps))
        };
        assert!(matches!(load(&[one("a"), keys("b")]), Reply::Violated { .. }));
        assert!(matches!(load(&[keys("A"), one("a")]), Reply::Violated { .. }));
        assert!(matches!(load(&[keys("A"), one("a"), keys("b")]), Reply::Violated { .. }));
        assert!(matches!(load(&[keys("b"), one("b199")]), Reply::Violated { .. }));
        assert_eq!(rows(load(&[keys("b")])).len(), 100);
    }
}

/// yugabyte-db#4127: an update keeps the other columns.
#[test]
fn edits_see_each_other_and_are_not_evaluated_again_at_the_finish() {
    let first = add("a", 4);
    let second = Edit { action: Arc::clone(&first.action), ..add("a", 6) };
    let edits = [
        first,
        second,
        Edit { guard: Guard::Changes(false), ..add("a", 1) },
        Edit { guard: Guard::Value(Some(row(11))), ..edit("a", action(IfPresent::Delete)) },
        insert("a", 2, IfPresent::Fail),
        insert("a", 3, IfPresent::Skip),
        insert("a", 4, IfPresent::Replace),
        add("b", 1),
    ];
    for table in [PLAIN, VERSIONED] {
        let steps = edits.clone().map(|edit| Step::Edit(Edit { table, ..edit }));
        let mut replica = typed();
        assert_eq!(rows(replica.send(&prepare(1, &steps))), [5, 11, 11, 2, 4].map(row));
        let prepared_at = at(replica.seconds);
        assert_eq!(replica.send(&prepare(1, &steps)), Reply::Prepared { at: prepared_at });
        assert_eq!(replica.value(table, "a"), Some(row(1)));
        assert!(matches!(replica.write(&put(table, "b", row(0))), Err(Rejected::Locked { .. })));
        install(&mut replica, &Schema { revision: 2, ..schema() });
        let verdict = Verdict::Commit { prepared_at, decided_at: prepared_at.next() };
        replica.finish(&[Finish { attempt: attempt(1), verdict }]);
        assert_eq!(replica.value(table, "a"), Some(row(4)));
        assert_eq!(replica.stored(table.id).len(), if table == VERSIONED { 2 } else { 1 });
    }
}

#[test]
fn a_failure_leaves_no_row_or_lock_and_only_a_violation_uses_up_the_request_id() {
    for (step, expected) in [
        (Step::Edit(insert("a", 1, IfPresent::Fail)), "23505"),
        (Step::Edit(insert("a", 99_999, IfPresent::Fail)), "22003"),
        (Step::Edit(add("a", 32_767)), "22003"),
        (Step::Edit(with(add("a", 1), |it| it.programs.truncate(2))), "XX000"),
        (set("a", row(99_999)), "22003"),
        (Step::Edit(with(add("a", 1), |it| it.revision = Some(2))), "schema"),
        (Step::Edit(with(add("a", 1), |it| it.revision = None)), "schema"),
        (Step::Edit(Edit { guard: Guard::Value(Some(row(2))), ..add("a", 1) }), "guard"),
        (Step::Edit(Edit { guard: Guard::Changes(true), ..add("c", 1) }), "guard"),
    ] {
        let mut replica = typed();
        let steps = [Step::Edit(insert("b", 1, IfPresent::Fail)), step];
        let reply = replica.send(&prepare(1, &steps));
        let found = match &reply {
            Reply::Violated { index: 11, violation } => violation.state.as_str(),
            Reply::SchemaChanged { .. } => "schema",
            Reply::RowChanged { index: 11 } => "guard",
            reply => panic!("{reply:?}"),
        };
        assert_eq!(found, expected);
        assert_eq!(replica.try_send(&commit_alone(2, &steps), ID).unwrap(), reply);
        assert!(replica.machine.locks().is_empty());
        assert_eq!(replica.value(PLAIN, "b"), None);
        let retried = replica.try_send(&alone(add("a", 1)), ID).unwrap();
        if matches!(reply, Reply::Violated { .. }) {
            assert_eq!(retried, reply);
        } else {
            assert_eq!(rows(retried), [row(2)]);
        }
    }
}

#[test]
fn an_update_keeps_the_expiry_unless_the_table_has_a_time_to_live() {
    let mut replica = typed();
    replica.send(&alone(with(add("a", 1), |it| it.expiry = Expiry::At(at(50)))));
    replica.send(&commit_alone(1, &[add("a", 1), add("a", 1)].map(Step::Edit)));
    assert_eq!(replica.row(PLAIN, "a").unwrap().expires_at, Some(at(50)));
    replica.send(&alone(with(add("a", 1), |it| it.expiry = Expiry::After(Duration::from_secs(1)))));
    assert_eq!(replica.row(PLAIN, "a").unwrap().expires_at, Some(at(replica.seconds + 1)));
    assert_eq!(rows(replica.send(&alone(insert("a", 0, IfPresent::Fail)))), [row(0)]);
    assert_eq!(replica.row(PLAIN, "a").unwrap().expires_at, None);
}

#[test]
fn written_and_returned_rows_have_the_form_of_the_rewrite_in_progress() {
    let mut replica = typed();
    let rename = Alteration::RenameColumn { from: "n".into(), to: "m".into() };
    install(&mut replica, &rewriting(&schema(), &[rename]));
    let deletion = edit("a", Action { revision: Some(2), ..action(IfPresent::Delete) });
    let renamed = r#"{"m":1,"other":7}"#;
    assert_eq!(rows(replica.send(&alone(deletion))), [renamed]);
    replica.send(&commit_alone(1, &[set("b", row(1))]));
    assert_eq!(replica.value(PLAIN, "b").unwrap(), renamed);
}

#[test]
fn untyped_rows_can_be_deleted_and_returned_up_to_a_limit() {
    let mut replica = Replica::new();
    replica.write(&merge("a", 3)).unwrap();
    replica.write(&put(PLAIN, "a", vec![0; RETURNED_BYTES_MAX])).unwrap();
    let deletion = edit("a", Action { revision: None, ..action(IfPresent::Delete) });
    let of_sum = alone(Edit { table: SUMS, ..deletion.clone() });
    assert_eq!(rows(replica.send(&of_sum)), [sum(3)]);
    assert!(matches!(replica.send(&of_sum), Reply::Committed(_)));
    let reply = replica.send(&alone(deletion.clone()));
    assert!(matches!(reply, Reply::Violated { violation, .. } if violation.state == "54000"));
    assert_eq!(rows(replica.send(&alone(with(deletion, |it| it.report = Report::Position)))), [""]);
}

#[test]
fn a_large_action_is_sent_once_but_counts_for_each_row() {
    let large = with(add("b", 1), |it| {
        it.arguments = encode_arguments(&[Value::Text("x".repeat(1 << 20).into())]);
    });
    let request = prepare(1, &vec![Step::Edit(large); 300]);
    assert!(request.encode().len() < 2 << 20);
    assert!(matches!(typed().send(&request), Reply::TooLarge { commands: 300, .. }));
}

#[test]
fn a_full_disk_allows_only_deletions_that_add_no_version() {
    let deletion = edit("a", action(IfPresent::Delete));
    assert!(alone(deletion.clone()).frees_space());
    for edit in
        [Edit { table: VERSIONED, ..deletion }, add("a", 1), insert("a", 1, IfPresent::Skip)]
    {
        assert!(!alone(edit).frees_space());
    }
}

#[test]
fn edits_and_their_replies_have_a_stable_format_and_need_their_feature_level() {
    let shared =
        Action { programs: "p".into(), arguments: "q".into(), ..action(IfPresent::Delete) };
    let first = Edit { row: "r".into(), guard: Guard::Changes(true), ..edit("a", shared) };
    let second = Edit { arguments: "s".into(), guard: Guard::Value(None), ..first.clone() };
    let changed = || vec![Changed { index: 4, key: "a".into(), row: "r".into() }];
    let violation = || Box::new(Violation { state: "2".into(), ..Violation::default() });
    for (request, fixture) in [
        (
            prepare(1, &[first, second].map(Step::Edit)),
            "010601 A 01 00 02 0a 3c87 03 1000 0161 01 0101 00 04 0170 0171 00 02 0172 00 0201 \
             0b 3c87 03 1000 0161 00 0172 0173 0100",
        ),
        (
            decide(
                1,
                Intent::CommitEdits { participants: vec![other_shard()], changed: changed() },
            ),
            "010602 A 01 0000000000000007 04 01 P 01 04 0161 0172",
        ),
        (
            decide(1, Intent::Violated { index: 4, table: PLAIN.id, violation: violation() }),
            "010602 A 01 0000000000000007 05 04 10 0132 000000000000",
        ),
        (
            decide(1, Intent::CommitValidated { participants: Vec::new(), at: at(1) }),
            "010602 A 01 0000000000000007 06 00 T",
        ),
    ] {
        let timeout = Some(std::time::Duration::from_millis(258));
        let limited = crate::transactions::with_lock_timeout(request.command(None), timeout);
        assert_eq!(limited.payload, hex(&fixture.replacen("0106", "01060700000102", 1)));
        assert_eq!(crate::transactions::lock_timeout_of(&limited), timeout);
        assert_eq!(Request::decode(limited.payload).as_ref(), Ok(&request));
        assert!(Request::decode(hex(&fixture.replacen("0106", "01", 1))).is_err());
        let fixture = hex(fixture);
        assert_eq!(request.encode(), fixture);
        assert!((0..fixture.len()).all(|end| Request::decode(fixture.slice(..end)).is_err()));
        assert_eq!(Request::decode(fixture), Ok(request));
    }
    let decision = Decision { attempt: attempt(1), at: at(1), participants: Vec::new() };
    for (reply, fixture) in [
        (Reply::PreparedEdits { at: at(1), changed: changed() }, "010b T 01 04 0161 0172"),
        (Reply::CommittedEdits { decision, changed: changed() }, "010c A T 00 01 04 0161 0172"),
        (Reply::Violated { index: 4, violation: violation() }, "010d 04 0132 000000000000"),
        (Reply::RowChanged { index: 4 }, "010e 04"),
        (Reply::SchemaChanged { table: PLAIN.id }, "010f 10"),
        (Reply::TooLarge { commands: 1, bytes: 2 }, "0110 01 02"),
    ] {
        assert_eq!(reply.encode(), hex(fixture));
        assert_eq!(Reply::decode(hex(fixture)), Ok(reply));
    }
}

#[test]
fn a_delayed_copy_of_declined_edits_does_not_commit() {
    let mut replica = typed();
    let steps = [Step::Edit(Edit { guard: Guard::Value(Some(row(2))), ..add("a", 1) })];
    let request = commit_alone(1, &steps);
    assert_eq!(replica.try_send(&request, ID).unwrap(), Reply::RowChanged { index: 10 });
    replica.write(&put(PLAIN, "a", row(2))).unwrap();
    assert_eq!(replica.try_send(&request, ID).unwrap(), Reply::Aborted);
    assert_eq!(rows(replica.try_send(&commit_alone(2, &steps), ID).unwrap()), [row(3)]);
}

#[test]
fn the_cost_of_programs_is_bounded_for_each_command_and_each_entry() {
    let costly = with(add("a", 1), |it| {
        let filter = Some(Program::IsNull(Program::Array(vec![Program::Argument(0); 600]).into()));
        it.programs = Programs { filter, assignments: Vec::new() }.encode();
        it.arguments = encode_arguments(&[Value::from("x".repeat(32 << 10))]);
    });
    let request = |rows: usize| commit_alone(1, &vec![Step::Edit(costly.clone()); rows]);
    let mut replica = typed();
    let reply = replica.send(&request(30));
    assert!(matches!(reply, Reply::Violated { violation, .. } if violation.state == "54000"));
    let outcomes = replica.apply(vec![request(20).command(None); 3]);
    assert!(matches!(Reply::decode(outcomes[1].clone().unwrap()), Ok(Reply::Committed(_))));
    assert!(matches!(outcomes[2], Err(Rejected::TooMuch { .. })));
}
