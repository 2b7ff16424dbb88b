//! Statements: edits of a typed table, whose results must survive every fault.

use std::sync::Arc;

use breccia_schema::{Column, ColumnId, Function, Key, Modifier, Program, Schema, Type, Value};
use breccia_shard::edits::{Assignment, Programs, encode_arguments};
use breccia_shard::schema_rules::SchemaRule;
use breccia_shard::transactions::{Identity, Intent, Request};
use breccia_transactions::{Transaction, is_unknown};
use breccia_types::edit::{self, Edit, IfAbsent, IfPresent, Report};
use breccia_types::transaction::Step;
use breccia_types::{Partition, RequestError};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::rows::Table::Stock;
use crate::rows::{Action, KEYS, Operation, UNBALANCED};
use crate::run::{Run, parts};
use crate::workload::chaos_in;
use crate::world::{Message, World};
use crate::{SEEDS, setting};

pub(crate) fn schema_rule() -> SchemaRule {
    let columns = vec![Column::new(ColumnId(1), "n", Type::INT8, Modifier::NONE)];
    let schema = Arc::new(Schema::new(columns, Vec::new(), Key::Opaque).unwrap());
    SchemaRule {
        name: "stock".into(),
        partition: Partition::WholeKey,
        is_versioned: false,
        renames: 0,
        schema,
    }
}

pub(crate) fn edit_of(Operation { row, action }: Operation) -> Edit {
    let function = Function::named("+", &[Type::INT8; 2]).unwrap();
    let arguments = vec![Program::Column(0), Program::Argument(0)];
    let add = Assignment { column: 0, program: Program::Call { function, arguments } };
    let amount = if let Action::Add(amount) | Action::Insert(amount) = action { amount } else { 0 };
    let if_present = match action {
        Action::Add(_) => IfPresent::Update,
        Action::Insert(_) => IfPresent::Fail,
        _ => IfPresent::Delete,
    };
    let action = edit::Action {
        revision: Some(1),
        if_absent: if if_present == IfPresent::Delete { IfAbsent::Skip } else { IfAbsent::Insert },
        if_present,
        programs: Programs { filter: None, assignments: vec![add] }.encode(),
        arguments: encode_arguments(&[Value::Int(amount)]),
        report: Report::Row,
        ..edit::Action::default()
    };
    let edit = Edit::new(Stock.to_ref(), row.name().clone(), Arc::new(action));
    Edit { row: format!(r#"{{"n":{amount}}}"#).into(), ..edit }
}

/// Whether an order is like the commit of a SQL transaction, whose edits ask for no reports.
pub(crate) const fn is_unreported(order: usize) -> bool {
    order % 3 == 2
}

/// Lets the request id select the home. Some retries of a commit find no rows to change.
pub(crate) fn plan(world: &World, call: usize, transaction: &mut Transaction) {
    let order = world.judge.calls[call].order;
    for placed in &mut transaction.steps {
        if is_unreported(order)
            && let Step::Edit(edit) = &mut placed.step
        {
            Arc::make_mut(&mut edit.action).report = Report::Nothing;
        }
    }
    if transaction.request_id.is_some() && transaction.steps[0].is_edit() {
        transaction.home = Some(Stock.row(order % KEYS).slot());
        transaction.identity = Identity::default();
        if world.decisions.contains_key(&order) && call.is_multiple_of(2) {
            transaction.steps.clear();
        }
    } else if world.has_statements && is_unreported(order) && transaction.steps[0].is_edit() {
        transaction.home = Some(transaction.steps[0].slot);
    }
}

pub(crate) fn random_statement(random: &mut StdRng) -> Vec<Operation> {
    let from = Stock.row(random.random_range(0..UNBALANCED));
    let to = Stock.row(random.random_range(0..UNBALANCED));
    let amount = random.random_range(1..1_000_000);
    let mut operations = vec![from.merge(-2 * amount), to.merge(amount), from.merge(amount)];
    match amount % 4 {
        0 => operations.push(insert(UNBALANCED)),
        1 => operations.push(Stock.row(UNBALANCED).set(None)),
        2 => return vec![Stock.row(UNBALANCED).merge(amount)],
        _ => {}
    }
    operations
}

const fn insert(key: usize) -> Operation {
    Operation { row: Stock.row(key), action: Action::Insert(1) }
}

#[test]
fn random_statements_apply_once_and_return_the_rows_of_their_commit() {
    let seeds = 0..setting("BRECCIA_SEEDS").unwrap_or(SEEDS / 2);
    let mut violations = 0;
    for seed in setting("BRECCIA_SEED").map_or(seeds, |seed| seed..seed + 1) {
        let run = Run::new(seed);
        run.world().has_statements = true;
        let mut run = chaos_in(run, None);
        run.verify();
        for call in &run.world().judge.calls {
            violations += u32::from(matches!(call.report, Some(Err(RequestError::Violation(_)))));
        }
    }
    assert!(violations > 0 || setting("BRECCIA_SEED").is_some());
}

#[test]
fn an_increment_is_one_command_that_is_not_repeated_after_a_lost_response() {
    let mut run = Run::new(0);
    let row = Stock.row(3);
    run.world().mutes = Message::is_decide;
    assert!(is_unknown(&run.join(run.start(vec![row.merge(1)], false)).unwrap_err()));
    assert_eq!(run.world().steps, 2);
    assert_eq!(run.world().replica_of(row).get(row), Some(1));
    run.verify();
}

#[test]
fn a_coordinator_has_the_rows_although_the_response_to_its_decision_is_lost() {
    let mut run = Run::new(0);
    run.world().mutes = Message::is_decide;
    run.join(run.start(vec![insert(0), insert(4)], false)).unwrap();
    run.verify();
}

#[test]
fn a_prepare_whose_copy_got_the_rows_leads_to_another_attempt() {
    let mut run = Run::new(0);
    run.world().holds = Message::is_prepare;
    let call = run.start(vec![insert(0), insert(4)], false);
    run.until(|world| !world.held.is_empty());
    let copy = Message { number: u64::MAX, ..run.world().held[0].clone() };
    run.world().arrive(copy);
    run.world().release();
    run.join(call).unwrap();
    run.verify();
}

#[test]
fn a_retry_never_reports_its_own_rows_as_duplicates() {
    let mut run = Run::new(0);
    let committed = run.join(run.start(vec![insert(2), insert(4)], true)).unwrap();
    run.world().holds = |message| {
        let Some(Request::Decide(decide)) = &message.request else { return false };
        matches!(decide.intent, Intent::Violated { .. })
    };
    assert!(is_unknown(&run.join(run.call(0)).unwrap_err()));
    run.world().release();
    for _ in 0..2 {
        assert_eq!(run.join(run.call(0)), Ok(committed));
    }
    let other = run.join(run.start(vec![insert(0), insert(4)], true));
    assert!(matches!(other, Err(RequestError::Violation(_))), "{other:?}");
    assert!(parts(&run.world()).is_empty());
    run.verify();
}
