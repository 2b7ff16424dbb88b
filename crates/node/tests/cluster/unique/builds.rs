//! Unique constraints through schema changes, copies and restores, and the removal of entries.

use breccia_meta::MetaWrite;
use breccia_meta::rules::RulesChange;
use breccia_node::passes::{BulkEdit, PassEnd, PassId, PassRange};
use breccia_node::typed::RestoredSchema;
use breccia_node::{Node, PublishOptions, Severity, TableStep};
use breccia_ring::slot_of;
use breccia_schema::{Alteration, ColumnId, IndexForm, Modifier, Type, Value};
use breccia_shard::kv;
use breccia_shard::unique::{ENTRIES, EntryId};
use breccia_testkit::phases::{Phased, blocked, keys_apart};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::{Expiry, KvWrite};
use breccia_types::transaction::Step;
use breccia_types::{Command, RequestError, ShardId, Table, TableKind};

use super::{
    assert_duplicate, create, create_with, fill, holder, in_memory, increment, json, put, schema,
};
use crate::passes::{ended, running};
use crate::support::key;

fn add() -> Alteration {
    Alteration::AddUnique {
        name: "u".into(),
        form: IndexForm::plain(&[ColumnId(1)]),
        is_constraint: true,
    }
}

async fn start(node: &Node, table: &Table, alteration: Alteration) -> PassId {
    let from = node.catalog().schema_of(table.id).expect("is typed");
    let to = from.alter(&[alteration]).expect("alters");
    running(node.passes().start_change(table, Some(from.revision), to, None).await)
}

async fn alter(node: &Node, table: &Table, alteration: Alteration) {
    assert_eq!(ended(node, start(node, table, alteration).await).await.end, Some(PassEnd::Done));
}

async fn assert_finds_duplicate(node: &Node, pass: PassId) {
    assert_eq!(ended(node, pass).await.error().expect("fails").state().to_string(), "23505");
}

#[tokio::test]
async fn a_build_finds_a_duplicate_that_was_prepared_earlier_and_covers_concurrent_writes() {
    let node = in_memory().await;
    let table = create_with(&node, schema(false), TableKind::Plain).await;
    fill(&node, &table, 600).await;
    let [one, other] = keys_apart(&node, &table, "late");
    let puts = [table.put(one, json(700)), table.put(other.clone(), json(7))];
    let steps = puts.map(|put| TableStep { table: table.clone(), step: Step::Write(put) });
    let held = Phased::prepare(&node, steps).await;
    let decision = held.decide().await;
    let pass = start(&node, &table, add()).await;
    held.finish(&decision).await;
    assert_finds_duplicate(&node, pass).await;
    node.write(&table, table.put(other.clone(), json(8)), None).await.expect("is allowed again");
    node.write(&table, table.delete(other), None).await.expect("deletes");

    let moving = async {
        for row in 0..40 {
            put(&node, &table, row, 1_000 + row).await.expect("gives its value up");
            put(&node, &table, 1_000 + row, row).await.expect("takes the value");
        }
    };
    tokio::join!(alter(&node, &table, add()), moving);
    for n in (0..600).chain(1_000..1_040) {
        assert!(holder(&node, &table, n).await.is_some(), "{n}");
    }
}

async fn lose_entry(node: &Node, table: &Table, n: u32) {
    let schema = node.catalog().schema_of(table.id).expect("is typed");
    let value = schema.uniques[0].value_of(&schema, &[Value::Int(n.into())]).expect("is valid");
    let key = EntryId { table: table.id, value: value.expect("is not null") }.key();
    let shard = node.placement().shard_of(slot_of(ENTRIES.partition, &key));
    let delete =
        KvWrite::Delete { table: ENTRIES.table, key, expiry: Expiry::Never, version: None };
    let payload = kv::codec::encode_write(&delete);
    let command = Command { service: kv::SERVICE_ID, request_id: None, payload };
    node.transactions().send_raw(shard, command).await.expect("sends").expect("applies");
    assert!(holder(node, table, n).await.is_none());
}

/// The manual's recipe for verifying and rebuilding a constraint.
#[tokio::test]
async fn a_second_constraint_finds_duplicates_and_replaces_lost_entries() {
    let node = in_memory().await;
    let table = create(&node).await;
    fill(&node, &table, 2).await;
    lose_entry(&node, &table, 0).await;
    lose_entry(&node, &table, 1).await;
    put(&node, &table, 9, 0).await.expect("creates a duplicate");
    let second = || Alteration::AddUnique {
        name: "v".into(),
        form: IndexForm::plain(&[ColumnId(1)]),
        is_constraint: true,
    };
    assert_finds_duplicate(&node, start(&node, &table, second()).await).await;

    // One entry is still missing, and the other names the deleted row.
    node.write(&table, table.delete(key(9)), None).await.expect("deletes");
    alter(&node, &table, second()).await;
    alter(&node, &table, Alteration::DropConstraint { name: "u".into() }).await;
    alter(&node, &table, Alteration::RenameConstraint { from: "v".into(), to: "u".into() }).await;
    node.transactions().sweep_entries().await;
    for n in 0..2 {
        assert_duplicate(put(&node, &table, 9, n).await, 9);
    }
}

#[tokio::test]
async fn an_import_loses_no_row_to_a_constraint_that_is_added_meanwhile() {
    let node = in_memory().await;
    let table = create_with(&node, schema(false), TableKind::Plain).await;
    let [one, other] = keys_apart(&node, &table, "row");
    node.transactions().pause_resolver(true);
    let deletes = [one, other.clone()].map(|key| Step::Write(table.delete(key)));
    let held =
        Phased::prepare(&node, deletes.map(|step| TableStep { table: table.clone(), step })).await;
    let importing =
        blocked([&node], node.write_many(&table, vec![table.put(other, json(1))])).await;
    start(&node, &table, add()).await;
    node.catalog().table_now("numbers").await.expect("has its new schema in every shard");
    held.commit().await;
    let results = importing.await;
    assert!(matches!(results[..], [Ok(_) | Err(RequestError::Busy { .. })]), "{results:?}");
}

#[tokio::test]
async fn a_constraint_survives_a_conversion_and_no_pass_updates_its_column() {
    let node = in_memory().await;
    let table = create(&node).await;
    fill(&node, &table, 5).await;
    let edit = BulkEdit::Programs { filter: None, assignments: increment(), arguments: Vec::new() };
    let started = node.passes().start_edit(&table, Some(1), PassRange::default(), edit, None).await;
    assert!(matches!(started, Err(RequestError::Violation(it)) if it.state == "0A000"));
    let retype = Alteration::Retype { name: "n".into(), ty: Type::TEXT, modifier: Modifier::NONE };
    alter(&node, &table, retype).await;
    alter(&node, &table, Alteration::RenameColumn { from: "n".into(), to: "m".into() }).await;
    assert_duplicate(node.write(&table, table.put(key(9), r#"{"m":"3"}"#.into()), None).await, 9);
    assert!(node.catalog().indexes_of(table.id)[0].is_enabled());
}

#[tokio::test]
async fn a_constraint_has_exactly_one_index_and_leaves_no_entries_behind() {
    let node = in_memory().await;
    let table = create(&node).await;
    let names =
        || Vec::from_iter(node.catalog().indexes_of(table.id).into_iter().map(|index| index.name));
    node.indexes().drop("numbers", "n").await.expect_err("belongs to the constraint");
    node.indexes().create("numbers", &["n".to_owned()], Some("mine")).await.expect("creates");
    assert_eq!(names(), ["mine"]);
    node.indexes().drop("numbers", "mine").await.expect("drops");
    assert_eq!(names(), ["(unique) u"]);

    fill(&node, &table, 20).await;
    node.write(&table, table.delete(key(0)), None).await.expect("deletes");
    put(&node, &table, 1, 99).await.expect("writes");
    assert_eq!(node.transactions().sweep_entries().await, 2);
    alter(&node, &table, Alteration::DropConstraint { name: "u".into() }).await;
    assert_eq!(node.transactions().sweep_entries().await, 19);
    assert_eq!(node.transactions().sweep_entries().await, 0);
    assert!(names().is_empty());
}

#[tokio::test]
async fn a_restored_copy_gets_its_own_entries_and_a_rollback_finds_the_old_ones() {
    let node = in_memory().await;
    let live = create(&node).await;
    put(&node, &live, 0, 50).await.expect("writes");
    let staged = node.replacements().stage("numbers", None, false).await.expect("stages");
    let tables = node.typed_tables();
    tables.restore_schema("numbers", staged.id, None).await.expect("removes");
    fill(&node, &staged, 10).await;
    let restored = RestoredSchema { schema: schema(true), counters: Vec::new() };
    tables.restore_schema("numbers", staged.id, Some(restored)).await.expect("restores");
    put(&node, &staged, 20, 3).await.expect_err("is rejected during and after the rebuild");
    node.replacements().publish("numbers", PublishOptions::default()).await.expect("publishes");
    let table = node.table("numbers").await.expect("exists");
    assert_duplicate(put(&node, &table, 20, 3).await, 20);
    put(&node, &table, 20, 50).await.expect("writes");

    assert_eq!(node.transactions().sweep_entries().await, 0);
    node.replacements().discard_writes(true).roll_back("numbers", None).await.expect("rolls back");
    let table = node.table("numbers").await.expect("exists");
    assert_duplicate(put(&node, &table, 20, 50).await, 20);
    put(&node, &table, 20, 3).await.expect("writes");
}

/// A recovery leaves such a row behind if it loses the `add column` that the row needs.
#[tokio::test]
async fn a_verification_fails_at_a_row_whose_values_it_cannot_read() {
    let node = in_memory().await;
    let live = create(&node).await;
    let staged = node.replacements().stage(&live.name, None, false).await.expect("stages");
    let tables = node.typed_tables();
    tables.restore_schema("numbers", staged.id, None).await.expect("removes");
    for (row, value) in [(0, r#"{"n":null}"#), (1, r#"{"n":1,"note":"x"}"#)] {
        node.write(&staged, staged.put(key(row), value.into()), None).await.expect("writes");
    }
    let restored = RestoredSchema { schema: schema(true), counters: Vec::new() };
    tables.restore_schema("numbers", staged.id, Some(restored)).await.expect("restores");

    let mut failed = None;
    wait_until("the verification ends", async || {
        let passes = node.passes().list().await.expect("lists");
        failed = passes.into_iter().find(|pass| pass.end.is_some());
        failed.is_some()
    })
    .await;
    let row = String::from_utf8_lossy(&key(1)).into_owned();
    let reason = format!("Row \"{row}\", column \"note\": the table has no such column.");
    assert_eq!(failed.expect("has ended").reason(), Some(reason));
    let duplicate = put(&node, &staged, 2, 1).await;
    assert!(matches!(duplicate, Err(RequestError::ShardUnavailable { .. })), "{duplicate:?}");
    let findings = node.reports().doctor().await.expect("findings");
    let message = format!("no new unique values in table {}", staged.name);
    assert!(findings.iter().any(|it| it.message.contains(&message)), "{findings:?}");
}

#[tokio::test]
async fn doctor_reports_a_table_whose_verification_has_failed_until_its_constraint_is_dropped() {
    let node = in_memory().await;
    let table = create(&node).await;
    fill(&node, &table, 1).await;
    lose_entry(&node, &table, 0).await;
    put(&node, &table, 9, 0).await.expect("creates a duplicate");
    let recover = MetaWrite::Rules { change: RulesChange::Recover };
    let command = Command {
        service: breccia_meta::SERVICE_ID,
        request_id: None,
        payload: breccia_meta::encode_write(&recover),
    };
    node.transactions().send_raw(ShardId::META, command).await.expect("sends").expect("applies");

    let is_reported = async || {
        let findings = node.reports().doctor().await.expect("findings");
        let mut critical = findings.iter().filter(|it| it.severity == Severity::Critical);
        critical.any(|it| it.message.contains("no new unique values in table numbers"))
    };
    wait_until("doctor reports the table", is_reported).await;
    let error = put(&node, &table, 1, 1).await.expect_err("is rejected").to_string();
    assert!(error.contains(r#"table "numbers" accepts no new unique values"#), "{error}");
    alter(&node, &table, Alteration::DropConstraint { name: "u".into() }).await;
    put(&node, &table, 1, 1).await.expect("writes");
    assert!(!is_reported().await);
}
