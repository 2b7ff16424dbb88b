//! No kind of write gives two rows the same unique value.

mod builds;

use std::fmt::Debug;
use std::sync::Arc;

use breccia_node::typed::Definition;
use breccia_node::{Credentials, Node, NodeConfig, StatementId, TableStep};
use breccia_ring::slot_of;
use breccia_schema::{
    Assignment, Column, ColumnId, Function, IndexForm, Key, Modifier, Program, Schema, Type, Value,
};
use breccia_shard::edits::Programs;
use breccia_shard::kv::condition::tag_of;
use breccia_shard::transactions::{Attempt, PlacedStep, Prepare, Reply, Request};
use breccia_shard::unique::UNCLAIMED;
use breccia_testkit::cluster::{Cluster, split_all};
use breccia_testkit::phases::{Phased, blocked, keys_apart};
use breccia_types::condition::{Condition, RowPattern};
use breccia_types::edit::{Action, Edit, IfAbsent, IfPresent};
use breccia_types::kv::{Expiry, KvReply, KvWrite, Row};
use breccia_types::transaction::Step;
use breccia_types::{
    AccessMode, Grant, RequestError, RequestId, Right, Table, TableKind, TableOptions, Timestamp,
};
use bytes::Bytes;
use futures::future::join_all;

use crate::support::key;

const ID: RequestId = RequestId::new([1; 16]);

async fn in_memory() -> Node {
    Node::open(NodeConfig { shards: Some(4), ..NodeConfig::in_memory() }).await.expect("opens")
}

fn schema(is_unique: bool) -> Schema {
    let columns = vec![Column::new(ColumnId(1), "n", Type::INT8, Modifier::NONE)];
    let mut schema = Schema::new(columns, Vec::new(), Key::Opaque).expect("is valid");
    if is_unique {
        schema.add_unique("u".into(), IndexForm::plain(&[ColumnId(1)]), true);
    }
    schema
}

async fn create_with(node: &Node, schema: Schema, kind: TableKind) -> Arc<Table> {
    let options = TableOptions { kind, ..TableOptions::default() };
    let definition = Definition { options, schema, feed: None };
    node.typed_tables().create("numbers", definition).await.expect("creates")
}

pub(crate) async fn create(node: &Node) -> Arc<Table> {
    create_with(node, schema(true), TableKind::Plain).await
}

fn json(n: u32) -> Bytes {
    format!(r#"{{"n":{n}}}"#).into()
}

pub(crate) async fn put(
    node: &Node,
    table: &Table,
    row: u32,
    n: u32,
) -> Result<KvReply, RequestError> {
    node.write(table, table.put(key(row), json(n)), None).await
}

/// Gives each row its own number.
pub(crate) async fn fill(node: &Node, table: &Table, rows: u32) {
    let puts = (0..rows).map(|row| table.put(key(row), json(row))).collect();
    for result in node.write_many(table, puts).await {
        result.expect("writes");
    }
}

async fn holder(node: &Node, table: &Table, n: u32) -> Option<Row> {
    let schema = node.catalog().schema_of(table.id).expect("is typed");
    let value = schema.uniques[0].value_of(&schema, &[Value::Int(n.into())]).expect("is valid");
    node.transactions().holders(table, value.as_slice()).await.expect("reads").remove(0)
}

fn edit(table: &Arc<Table>, row: u32, n: u32, action: &Action) -> TableStep {
    let action = Arc::new(Action { revision: Some(1), ..action.clone() });
    let edit = Edit { row: json(n), ..Edit::new(table.to_ref(), key(row), action) };
    TableStep { table: Arc::clone(table), step: Step::Edit(edit) }
}

fn insert() -> Action {
    Action { if_absent: IfAbsent::Insert, if_present: IfPresent::Fail, ..Action::default() }
}

fn increment() -> Vec<Assignment> {
    let function = Function::named("+", &[Type::INT8; 2]).expect("is listed");
    let arguments = vec![Program::Column(0), Program::Constant(Value::Int(1))];
    vec![Assignment { column: 0, program: Program::Call { function, arguments } }]
}

#[track_caller]
pub(crate) fn assert_duplicate<T: Debug>(result: Result<T, RequestError>, row: u32) {
    let Err(RequestError::Violation(violation)) = result else { panic!("{result:?}") };
    assert_eq!(violation.state, "23505");
    assert_eq!(violation.constraint.as_deref(), Some("u"));
    assert_eq!(key(row), violation.key);
}

#[tokio::test]
async fn random_writes_and_sweeps_agree_with_a_model() {
    for kind in [TableKind::Plain, TableKind::Versioned] {
        let node = in_memory().await;
        let table = create_with(&node, schema(true), kind).await;
        let mut seed = 83_u32;
        let mut draw = |bound: u32| {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (seed >> 16) % bound
        };
        let mut model: [Option<u32>; 5] = [None; 5];
        for round in 0..100_u32 {
            let mut next = model;
            let mut steps = Vec::new();
            for _ in 0..=draw(3) {
                let row = draw(5);
                let n = Some(draw(7)).filter(|n| *n < 5);
                next[row as usize] = n;
                let write = match n {
                    Some(n) => table.put(key(row), json(n)),
                    None if draw(2) == 0 => table.put(key(row), "{}".into()),
                    None => table.delete(key(row)),
                };
                steps.push(TableStep { table: Arc::clone(&table), step: Step::Write(write) });
            }
            let result = node.transactions().commit(steps, None).await;
            if (0..5).all(|n| next.iter().filter(|it| **it == Some(n)).count() < 2) {
                result.expect("commits");
                model = next;
            } else {
                assert!(matches!(result, Err(RequestError::Violation(it)) if it.state == "23505"));
            }
            if round.is_multiple_of(20) {
                node.transactions().sweep_entries().await;
            }
            for n in 0..5 {
                let expected = (0..5_u32).find(|row| model[*row as usize] == Some(n)).map(key);
                assert_eq!(holder(&node, &table, n).await.map(|row| row.key), expected, "{round}");
            }
        }
    }
}

#[tokio::test]
async fn key_value_writes_keep_their_replies_and_apply_once() {
    let node = in_memory().await;
    let table = create(&node).await;
    let write = |write: KvWrite| node.write(&table, write, None);
    let first = node.write(&table, table.put(key(0), json(0)), Some(ID)).await.expect("writes");
    assert_duplicate(put(&node, &table, 1, 0).await, 1);
    let swap = table.compare_and_set(key(0), Some(json(0)), Some(json(1)));
    assert_eq!(write(swap).await, Ok(KvReply::Swapped { swapped: true, actual: None }));
    assert_eq!(node.write(&table, table.put(key(0), json(0)), Some(ID)).await, Ok(first));
    let reused = node.write(&table, table.put(key(0), json(9)), Some(ID)).await;
    assert_eq!(reused, Err(RequestError::RequestIdReused));
    let late = table.compare_and_set(key(0), Some(json(0)), Some(json(2)));
    assert_eq!(write(late).await, Ok(KvReply::Swapped { swapped: false, actual: Some(json(1)) }));

    let row = node.get(&table, &key(0)).await.expect("reads").expect("exists");
    let tags = RowPattern::Tags(Vec::from_iter(tag_of(table.to_ref().kind, &row)));
    let unchanged = Condition { required: Some(tags), forbidden: None };
    write(table.put(key(0), json(2)).only_if(unchanged.clone())).await.expect("writes");
    let late = write(table.put(key(0), json(3)).only_if(unchanged)).await;
    assert_eq!(late, Err(RequestError::GuardFailed { index: 0 }));

    let batch = vec![table.delete(key(0)), table.delete(key(0)), table.put(key(0), json(4))];
    let Ok(KvReply::Batch(replies)) = write(KvWrite::Batch(batch)).await else { panic!("fails") };
    assert_eq!(replies[..2], [true, false].map(|existed| KvReply::Deleted { existed }));
    assert_duplicate(put(&node, &table, 1, 4).await, 1);
    let expired = table.put(key(0), json(4)).expiring(Expiry::At(node.clock().now()));
    write(expired).await.expect("writes");
    put(&node, &table, 1, 4).await.expect("takes the value over");
}

#[tokio::test]
async fn an_import_rejects_only_its_duplicates_and_keeps_its_order() {
    let node = in_memory().await;
    let table = create(&node).await;
    let puts = [[0, 0], [1, 1], [2, 0], [0, 5], [3, 0], [4, 4]];
    let mut writes = puts.map(|[row, n]| table.put(key(row), json(n))).to_vec();
    writes.push(table.put(key(1), json(7)).only_if(Condition::ABSENT));
    let mut results = node.write_many(&table, writes).await;
    assert_eq!(results.pop(), Some(Err(RequestError::GuardFailed { index: 0 })));
    assert_duplicate(results.remove(2), 2);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(holder(&node, &table, 0).await.map(|row| row.key), Some(key(3)));
}

#[tokio::test]
async fn programs_claim_their_results_and_a_conflict_with_an_arbiter_keeps_the_request_id() {
    let node = in_memory().await;
    let table = create(&node).await;
    fill(&node, &table, 2).await;
    let transactions = node.transactions();
    let programs = Programs { filter: None, assignments: increment() }.encode();
    let add = Action { if_present: IfPresent::Update, programs, ..Action::default() };
    assert_duplicate(transactions.edit(vec![edit(&table, 0, 0, &add)], None).await, 0);
    let both = || vec![edit(&table, 0, 0, &add), edit(&table, 1, 0, &add)];
    for result in join_all((0..4).map(|_| transactions.edit(both(), None))).await {
        result.expect("commits");
    }
    assert_eq!(holder(&node, &table, 5).await.map(|row| row.key), Some(key(1)));

    let id = Some(StatementId::new(ID, b"insert"));
    let steps = |row, n| vec![edit(&table, row, n, &insert())];
    let conflict = transactions.edit_with_arbiters(steps(2, 5), id, &[1]).await;
    assert_eq!(conflict, Err(RequestError::GuardFailed { index: 0 }));
    let first = transactions.edit(steps(2, 6), id).await.expect("commits");
    // A retry with another generated key must not take its first row for a duplicate.
    assert_eq!(transactions.edit(steps(3, 6), id).await, Ok(first));
}

#[tokio::test]
async fn a_value_that_a_row_was_only_forecast_to_gain_is_no_duplicate() {
    let node = in_memory().await;
    let table = create(&node).await;
    node.transactions().pause_resolver(true);
    let step = |step| TableStep { table: Arc::clone(&table), step };
    let [one, other] = keys_apart(&node, &table, "row");
    // An attempt that waits visits the shards in a fixed order.
    for [own, rival] in [[&one, &other], [&other, &one]] {
        node.write(&table, table.put(rival.clone(), json(1)), None).await.expect("writes");
        let swap = table.compare_and_set(own.clone(), Some(json(0)), Some(json(1)));
        let steps = vec![step(Step::Write(swap))];
        let result = node.transactions().commit(steps.clone(), None).await;
        assert_eq!(result.err(), Some(RequestError::GuardFailed { index: 0 }));

        let check =
            Step::Check { table: table.to_ref(), key: rival.clone(), expected: Some(json(1)) };
        let held =
            Phased::prepare(&node, [step(check), step(Step::Write(table.delete(own.clone())))])
                .await;
        let waiting = blocked([&node], node.transactions().commit(steps, None)).await;
        held.commit().await;
        assert_eq!(waiting.await.err(), Some(RequestError::GuardFailed { index: 0 }));
        node.write(&table, table.delete(rival.clone()), None).await.expect("deletes");
    }
}

#[tokio::test]
async fn a_shard_rejects_an_unclaimed_value_and_an_explicit_version() {
    let node = in_memory().await;
    let table = create_with(&node, schema(true), TableKind::Versioned).await;
    let slot = slot_of(table.options.partition, &key(0));
    let shard = node.placement().shard_of(slot);
    let attempt = Attempt { expires_at: Timestamp::MAX, id: 1, coordinator: node.id(), home: slot };
    for step in [Step::Write(table.put(key(0), json(0))), edit(&table, 0, 0, &insert()).step] {
        let steps = vec![PlacedStep { index: 0, slot, step }];
        let prepare =
            Request::Prepare(Prepare { attempt, shard, waits: false, steps, spills: None });
        let outcome = node.transactions().send_raw(shard, prepare.command(None)).await;
        assert_eq!(outcome, Ok(Ok(Reply::RowChanged { index: UNCLAIMED }.encode())));
    }
    let dated = table.put(key(0), json(0)).at_version(node.clock().now());
    let result = node.write(&table, dated, None).await;
    assert!(matches!(result, Err(RequestError::Violation(it)) if it.state == "0A000"));
}

#[tokio::test]
async fn a_writer_learns_that_a_value_is_taken_but_cannot_read_its_row() {
    let node = in_memory().await;
    let table = create(&node).await;
    fill(&node, &table, 1).await;
    node.access().create_user("root").await.expect("creates");
    node.access().set_grant("root", Grant::everywhere(Right::Admin), true).await.expect("grants");
    node.access().create_token("root", None).await.expect("a token");
    node.access().set_access_mode(AccessMode::Required).await.expect("sets");
    node.access().create_user("ada").await.expect("creates");
    node.access().set_grant("ada", Grant::everywhere(Right::Write), true).await.expect("grants");
    let secret = node.access().create_token("ada", None).await.expect("a token").secret;
    let identity = node.access().sign_in(Credentials { user: None, secret, from: None }).await;
    let writer = node.asked_by(identity.expect("signs in"));
    assert_duplicate(put(&writer, &table, 1, 0).await, 1);
    assert_eq!(holder(&writer, &table, 0).await.map(|row| row.value), Some(Bytes::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_three_nodes_wins_each_value_and_a_split_keeps_the_entries() {
    let cluster = Cluster::start_with(3, |it| it.shards = it.shards.map(|_| 2)).await;
    cluster.settled(3, 0).await;
    let node = &cluster.nodes[0];
    let table = create(node).await;
    for other in &cluster.nodes {
        other.catalog().refresh_tables().await.expect("refreshes");
    }
    for n in 0..8 {
        // The former holder races the two rows that would take its stale entry over.
        put(node, &table, 3 * n, n).await.expect("writes");
        node.write(&table, table.delete(key(3 * n)), None).await.expect("deletes");
        let racing = (3 * n..).zip(&cluster.nodes).map(|(row, via)| put(via, &table, row, n));
        let results = join_all(racing).await;
        assert_eq!(results.iter().flatten().count(), 1, "{results:?}");
    }
    split_all(node).await;
    for n in 0..8 {
        assert_duplicate(put(node, &table, 99, n).await, 99);
    }
    cluster.shut_down().await;
}
