//! The edits of statements: their waits, retries and permissions.

use std::sync::Arc;

use breccia_node::typed::Definition;
use breccia_node::{Credentials, Node, StatementId, TableStep};
use breccia_schema::{Column, ColumnId, Function, Key, Modifier, Program, Schema, Type, Value};
use breccia_shard::edits::{Assignment, Programs};
use breccia_testkit::phases::{Phased, blocked};
use breccia_types::edit::{Action, Edit, IfAbsent, IfPresent, RETURNED_BYTES_MAX, Report};
use breccia_types::transaction::Step;
use breccia_types::{AccessMode, Grant, RequestError, RequestId, Right, Table, TableOptions};
use futures::future::try_join_all;

use super::{commit, create, get, in_memory, key, put, puts};

async fn create_typed(node: &Node) -> Arc<Table> {
    let columns = vec![Column::new(ColumnId(1), "n", Type::INT8, Modifier::NONE)];
    let schema = Schema::new(columns, Vec::new(), Key::Opaque).expect("is valid");
    let definition = Definition { options: TableOptions::default(), schema, feed: None };
    node.typed_tables().create("t", definition).await.expect("creates")
}

fn insert() -> Action {
    Action {
        revision: Some(1),
        if_absent: IfAbsent::Insert,
        if_present: IfPresent::Fail,
        ..Action::default()
    }
}

fn increment() -> Action {
    let function = Function::named("+", &[Type::INT8; 2]).expect("is listed");
    let arguments = vec![Program::Column(0), Program::Constant(Value::Int(1))];
    let add = Assignment { column: 0, program: Program::Call { function, arguments } };
    let programs = Programs { filter: None, assignments: vec![add] }.encode();
    Action { if_present: IfPresent::Update, programs, report: Report::Row, ..insert() }
}

fn edits(table: &Arc<Table>, eighths: &[u16], action: Action) -> Vec<TableStep> {
    let action = Arc::new(action);
    let step = |eighth: &u16| {
        let edit = Edit::new(table.to_ref(), key(*eighth), Arc::clone(&action));
        let step = Step::Edit(Edit { row: r#"{"n":1}"#.into(), ..edit });
        TableStep { table: Arc::clone(table), step }
    };
    eighths.iter().map(step).collect()
}

fn id(number: u8) -> StatementId {
    StatementId::new(RequestId::new([number; 16]), b"update")
}

#[tokio::test]
async fn increments_wait_for_locks_and_never_fail_from_contention() {
    let node = in_memory().await;
    let table = create_typed(&node).await;
    let held = Phased::prepare(&node, puts(&table, &[0, 2], r#"{"n":100}"#)).await;
    let all = try_join_all((0..30_u8).map(|number| {
        let eighths: &[u16] = if number.is_multiple_of(5) { &[4, 2] } else { &[2] };
        let id = number.is_multiple_of(3).then(|| id(number));
        node.transactions().edit(edits(&table, eighths, increment()), id)
    }));
    let waiting = blocked([&node], all).await;
    held.commit().await;
    waiting.await.expect("commits");
    assert_eq!(get(&node, &table, 2).await, Some(r#"{"n":130}"#.into()));
}

#[tokio::test]
async fn a_retry_gets_the_first_result_whatever_its_edits_are() {
    let node = in_memory().await;
    let table = create_typed(&node).await;
    let transactions = node.transactions();
    let run =
        |eighths: &[u16], action, id| transactions.edit(edits(&table, eighths, action), Some(id));
    assert_eq!(transactions.recall(id(1)).await, Ok(None));
    let outdated = run(&[6, 0], Action { revision: Some(9), ..insert() }, id(1)).await;
    assert_eq!(outdated, Err(RequestError::SchemaChanged { id: table.id }));
    let first = run(&[6, 0], increment(), id(1)).await.expect("commits");
    assert!(first.changed.iter().map(|it| it.key.clone()).eq([key(6), key(0)]));
    for eighths in [&[6_u16, 0][..], &[2], &[]] {
        assert_eq!(run(eighths, insert(), id(1)).await.as_ref(), Ok(&first));
    }
    assert_eq!(transactions.recall(id(1)).await, Ok(Some(first)));
    let other = StatementId::new(RequestId::new([1; 16]), b"delete");
    assert_eq!(run(&[2], insert(), other).await, Err(RequestError::RequestIdReused));

    let empty = run(&[], insert(), id(2)).await.expect("commits");
    assert_eq!(run(&[2], insert(), id(2)).await, Ok(empty));
    assert_eq!(transactions.metrics().locks, 0);
    assert_eq!(get(&node, &table, 2).await, None);
}

#[tokio::test]
async fn a_misfit_or_too_many_returned_rows_change_no_shard() {
    let node = in_memory().await;
    let table = create_typed(&node).await;
    let misfit = commit(&node, [put(&table, 0, "{}"), put(&table, 2, "{}"), put(&table, 4, "x")]);
    assert!(matches!(misfit.await, Err(RequestError::Violation(it)) if it.table == "t"));
    assert_eq!(get(&node, &table, 2).await, None);

    let large = create(&node, "large", "plain").await;
    let half = "x".repeat(RETURNED_BYTES_MAX / 2);
    commit(&node, puts(&large, &[0, 2], &half)).await.expect("commits");
    let delete = Action { if_present: IfPresent::Delete, report: Report::Row, ..Action::default() };
    let result = node.transactions().edit(edits(&large, &[0, 2], delete), None).await;
    assert!(matches!(result, Err(RequestError::Violation(it)) if it.state == "54000"));
    assert_eq!(node.transactions().metrics().locks, 0);
    assert!(get(&node, &large, 0).await.is_some());
}

#[tokio::test]
async fn a_writer_gets_no_rows_from_programs_reports_or_the_request_id_of_another_user() {
    let node = in_memory().await;
    let table = create_typed(&node).await;
    node.access().create_user("root").await.expect("creates");
    node.access().set_grant("root", Grant::everywhere(Right::Admin), true).await.expect("grants");
    node.access().create_token("root", None).await.expect("a token");
    node.access().set_access_mode(AccessMode::Required).await.expect("sets");
    node.access().create_user("ada").await.expect("creates");
    let grant = Grant { right: Right::Write, on: Some("t".into()), prefix: Some("0-".into()) };
    node.access().set_grant("ada", grant, true).await.expect("grants");
    let secret = node.access().create_token("ada", None).await.expect("a token").secret;
    let identity = node.access().sign_in(Credentials { user: None, secret, from: None }).await;
    let writer = node.asked_by(identity.expect("signs in"));
    for steps in [
        edits(&table, &[0, 2], insert()),
        edits(&table, &[0], Action { report: Report::Row, ..insert() }),
        edits(&table, &[0], Action { report: Report::Nothing, ..increment() }),
    ] {
        let error = writer.transactions().edit(steps, None).await.expect_err("is denied");
        assert_eq!(error.code(), "not-permitted");
    }
    writer.transactions().edit(edits(&table, &[0], insert()), None).await.expect("inserts");
    node.transactions().edit(edits(&table, &[2], increment()), Some(id(1))).await.expect("commits");
    assert_eq!(writer.transactions().recall(id(1)).await, Err(RequestError::RequestIdReused));
}
