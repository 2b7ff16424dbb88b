//! Non-atomic statements and schema changes survive faults, and report exactly what they did.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::passes::{
    BulkEdit, PassEnd, PassId, PassRange, PassRequest, PassStatus, Started,
};
use breccia_node::{Credentials, Node, NodeConfig, PublishOptions, RequestContext};
use breccia_schema::{Alteration, Assignment, Function, Modifier, Program, Schema, Type, Value};
use breccia_testkit::cluster::{Cluster, open_again, single, split_all};
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::Scan;
use breccia_types::{AccessMode, Grant, RequestError, RequestId, Right, ShardId, Table};
use tokio::time::Instant;

use crate::indexes::{checked_rows, create_index, create_offers};
use crate::support::key;

/// Creates the table `offers` with the columns `price` and `stock`, and converts it.
pub(crate) async fn create_typed_offers(node: &Node, rows: u32) -> Arc<Table> {
    let table = create_offers(node, rows).await;
    let schema = Schema::converting(&table.options).expect("can be converted");
    let id = running(node.passes().start_change(&table, None, schema, None).await);
    assert_eq!(ended(node, id).await.end, Some(PassEnd::Done));
    node.table("offers").await.expect("exists")
}

/// Starts an update that stays paused, because no node has an evaluator.
pub(crate) async fn start_paused(node: &Node) -> PassId {
    let edit = BulkEdit::Computed { source: "s".into(), inputs: vec![0], targets: vec![0] };
    running(start(node, edit, None).await)
}

pub(crate) async fn ended(node: &Node, id: PassId) -> PassStatus {
    let status = node.passes().wait(id, Duration::from_secs(60)).await.expect("waits");
    assert!(status.end.is_some(), "{status:?}");
    status
}

fn increment() -> BulkEdit {
    let function = Function::named("+", &[Type::INT8; 2]).expect("is listed");
    let arguments = vec![Program::Column(0), Program::Constant(Value::Int(1))];
    let assignments =
        vec![Assignment { column: 0, program: Program::Call { function, arguments } }];
    BulkEdit::Programs { filter: None, assignments, arguments: Vec::new() }
}

async fn start(
    node: &Node,
    edit: BulkEdit,
    request: Option<PassRequest>,
) -> Result<Started, RequestError> {
    let table = node.table("offers").await?;
    let revision = node.catalog().schema_of(table.id).map(|schema| schema.revision);
    node.passes().start_edit(&table, revision, PassRange::default(), edit, request).await
}

async fn alter(node: &Node, alteration: Alteration) -> PassId {
    let table = node.table("offers").await.expect("exists");
    let from = node.catalog().schema_of(table.id).expect("is typed");
    let to = from.alter(&[alteration]).expect("alters");
    running(node.passes().start_change(&table, Some(from.revision), to, None).await)
}

/// Renames `price` to `cost`, and rewrites all rows as for a table with a feed.
async fn rewrite(node: &Node) -> PassId {
    let table = node.table("offers").await.expect("exists");
    let from = node.catalog().schema_of(table.id).expect("is typed");
    let mut to = from.alter(&[rename()]).expect("alters");
    to.republish_rows(&from);
    running(node.passes().start_change(&table, Some(from.revision), to, None).await)
}

fn rename() -> Alteration {
    Alteration::RenameColumn { from: "price".into(), to: "cost".into() }
}

#[track_caller]
pub(crate) fn running(started: Result<Started, RequestError>) -> PassId {
    let Ok(Started::Running(id)) = started else { panic!("{started:?}") };
    id
}

async fn sum(node: &Node, column: &str) -> u64 {
    let table = node.table("offers").await.expect("exists");
    let page = node.scan(&table, Scan { limit: 1_000, ..Scan::default() }).await.expect("scans");
    let parsed = page.rows.iter().map(|it| serde_json::from_slice::<serde_json::Value>(&it.value));
    parsed.filter_map(|row| row.expect("is JSON")[column].as_u64()).sum()
}

async fn in_memory() -> Node {
    Node::open(NodeConfig { shards: Some(2), ..NodeConfig::in_memory() }).await.expect("opens")
}

#[tokio::test]
async fn a_retry_finds_its_pass_and_a_failure_reports_the_changed_rows() {
    let node = in_memory().await;
    let table = create_typed_offers(&node, 600).await;
    let before = sum(&node, "price").await;
    let request = |text: &str| Some(PassRequest::new(RequestId::new([1; 16]), text.as_bytes()));
    for _ in 0..2 {
        let id = running(start(&node, increment(), request("one")).await);
        assert_eq!(ended(&node, id).await.rows_changed, 600);
        assert_eq!(sum(&node, "price").await, before + 600);
    }
    assert_eq!(start(&node, increment(), request("two")).await, Err(RequestError::RequestIdReused));
    let stale =
        node.passes().start_edit(&table, Some(99), PassRange::default(), increment(), None).await;
    assert_eq!(stale, Ok(Started::Outdated));

    let largest = table.put(key(50), format!(r#"{{"price":{}}}"#, i64::MAX).into());
    node.write(&table, largest, None).await.expect("writes");
    let before = sum(&node, "price").await;
    let status = ended(&node, running(start(&node, increment(), None).await)).await;
    assert_eq!(sum(&node, "price").await, before + status.rows_changed);
    let error = status.error().expect("has failed");
    assert_eq!(error.state().to_string(), "22003");
    assert!(error.detail().is_some_and(|it| it.contains(r#""key-00050", column "price""#)));
}

#[tokio::test]
async fn a_pass_ends_when_it_is_canceled_or_its_table_is_replaced_or_dropped() {
    let node = in_memory().await;
    create_typed_offers(&node, 10).await;
    let id = start_paused(&node).await;
    node.passes().cancel(id).await.expect("cancels");
    assert_eq!(ended(&node, id).await.end, Some(PassEnd::Canceled));

    let id = start_paused(&node).await;
    let staged = node.replacements().stage("offers", None, false).await.expect("stages");
    node.write(&staged, staged.put(key(0), "{}".into()), None).await.expect("writes");
    node.replacements().publish("offers", PublishOptions::default()).await.expect("publishes");
    assert_eq!(ended(&node, id).await.end, Some(PassEnd::TableGone));

    let id = start_paused(&node).await;
    node.drop_table("offers").await.expect("drops");
    assert_eq!(ended(&node, id).await.end, Some(PassEnd::TableGone));
}

#[tokio::test]
async fn a_failed_check_lifts_its_restriction_and_names_rows_only_to_their_readers() {
    let node = in_memory().await;
    let table = create_typed_offers(&node, 10).await;
    let id = alter(&node, Alteration::SetNotNull { name: "stock".into(), is_not_null: true }).await;
    let names_rows = |status: PassStatus| format!("{:?}", status.error()).contains("key-0");
    assert!(names_rows(ended(&node, id).await));
    node.write(&table, table.put(key(0), "{}".into()), None).await.expect("is allowed again");

    node.access().create_user("root").await.expect("creates");
    node.access().set_grant("root", Grant::everywhere(Right::Admin), true).await.expect("grants");
    node.access().create_token("root", None).await.expect("a token");
    node.access().set_access_mode(AccessMode::Required).await.expect("sets");
    node.access().create_user("ada").await.expect("creates");
    node.access().set_grant("ada", Grant::everywhere(Right::Write), true).await.expect("grants");
    let secret = node.access().create_token("ada", None).await.expect("a token").secret;
    let identity = node.access().sign_in(Credentials { user: None, secret, from: None }).await;
    let writer = node.asked_by(identity.expect("signs in"));
    assert!(!names_rows(ended(&writer, id).await));
    let started = start(&writer, increment(), None).await;
    let Err(RequestError::KeysNotPermitted(denial)) = started else { panic!("{started:?}") };
    assert_eq!(denial.missing, [Right::Read]);
    let canceled = writer.passes().cancel(start_paused(&node).await).await;
    assert!(matches!(canceled, Err(RequestError::NotPermitted { .. })), "{canceled:?}");
}

#[tokio::test]
async fn a_rename_keeps_an_index_a_new_type_rebuilds_it_and_a_drop_removes_it() {
    let node = in_memory().await;
    create_typed_offers(&node, 50).await;
    let first = create_index(&node, "price").await.index.id;
    let retype =
        Alteration::Retype { name: "cost".into(), ty: Type::TEXT, modifier: Modifier::NONE };
    for (alteration, is_same, rows) in [
        (Alteration::SetDefault { name: "price".into(), default: None }, Some(true), 100),
        (rename(), Some(true), 100),
        (retype, Some(false), 100),
        (Alteration::DropColumn { name: "cost".into() }, None, 50),
    ] {
        assert_eq!(ended(&node, alter(&node, alteration).await).await.end, Some(PassEnd::Done));
        let indexes = node.indexes().list(None).await.expect("lists");
        assert_eq!(indexes.first().map(|status| status.index.id == first), is_same);
        assert_eq!(checked_rows(&node).await, rows);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewrite_waits_for_disk_space_and_continues_after_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = || NodeConfig { shards: Some(1), ..single(directory.path()) };
    let node = open_again(config).await;
    create_typed_offers(&node, 300).await;
    create_index(&node, "price").await;
    assert_eq!(checked_rows(&node).await, 600);
    let before = sum(&node, "price").await;
    // Only the rewrite of a table with a feed must be completed.
    node.feeds().set_retention("offers", Some(Duration::from_hours(1))).await.expect("starts");
    node.shutdown().await;
    drop(node);

    let node = open_again(|| NodeConfig { disk_reserve_bytes: Some(1 << 60), ..config() }).await;
    let id = rewrite(&node).await;
    wait_until("doctor shows the pause", async || {
        let findings = node.reports().doctor().await.expect("checks");
        findings.iter().any(|it| it.message.contains("paused pass") && it.advice.contains("disk"))
    })
    .await;
    assert_eq!(node.passes().metrics().paused_shards, 1);
    node.passes().cancel(id).await.expect("is ignored");
    node.shutdown().await;
    drop(node);

    let node = open_again(config).await;
    assert_eq!(ended(&node, id).await.end, Some(PassEnd::Done));
    assert_eq!(sum(&node, "cost").await, before);
    // Each row now also has one change in the feed.
    assert_eq!(checked_rows(&node).await, 900);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewrite_that_only_packs_rows_can_be_canceled() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = || NodeConfig { shards: Some(1), ..single(directory.path()) };
    let node = open_again(config).await;
    create_typed_offers(&node, 300).await;
    let before = sum(&node, "price").await;
    node.shutdown().await;
    drop(node);

    let node = open_again(|| NodeConfig { disk_reserve_bytes: Some(1 << 60), ..config() }).await;
    let id = rewrite(&node).await;
    node.passes().cancel(id).await.expect("cancels");
    assert_eq!(ended(&node, id).await.end, Some(PassEnd::Canceled));
    assert_eq!(sum(&node, "cost").await, before);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_finish_exactly_once_while_a_shard_is_split_and_their_node_stops() {
    let mut cluster = Cluster::start_with(3, |it| it.shards = it.shards.map(|_| 1)).await;
    cluster.settled(3, 0).await;
    let node = cluster.nodes[2].clone();
    create_typed_offers(&node, 1_000).await;
    let before = sum(&node, "price").await;
    let (started, ()) = tokio::join!(start(&node, increment(), None), split_all(&node));
    assert_eq!(ended(&node, running(started)).await.rows_changed, 1_000);
    let stopped = cluster.nodes.remove(0);
    let id = rewrite(&stopped).await;
    stopped.shutdown().await;
    assert_eq!(ended(&node, id).await.rows_changed, 1_000);
    assert_eq!(sum(&node, "cost").await, before + 1_000);
    assert_eq!(checked_rows(&node).await, 1_000);
    cluster.shut_down().await;
}

#[tokio::test]
async fn a_change_cannot_take_a_schema_beyond_its_size_limit() {
    let node = in_memory().await;
    let table = create_typed_offers(&node, 1).await;
    let from = node.catalog().schema_of(table.id).expect("is typed");
    let rename = Alteration::RenameColumn { from: "price".into(), to: "x".repeat(1 << 20) };
    let to = from.alter(&[rename]).expect("alters");
    let started = node.passes().start_change(&table, Some(from.revision), to, None).await;
    assert!(matches!(started, Err(RequestError::Violation(it)) if it.state == "54000"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schema_change_does_not_start_while_a_shard_is_unavailable() {
    let mut cluster = Cluster::start_with(3, |config| config.replicas = Some(1)).await;
    let table = create_typed_offers(&cluster.nodes[0], 1).await;
    let has_only_data =
        |node: &Node| !node.leads(ShardId::META) && !node.cluster().led_shards().is_empty();
    wait_until("a shard has moved away from the meta shard", async || {
        cluster.at_rest().await;
        let placement = cluster.nodes[0].placement();
        cluster.nodes.iter().any(has_only_data)
            && placement.shards().all(|(shard, _)| placement.replicas(shard).len() == 1)
    })
    .await;
    let victim = cluster.nodes.iter().position(has_only_data).expect("exists");
    cluster.nodes.remove(victim).shutdown().await;

    let node = &cluster.nodes[0];
    let from = node.catalog().schema_of(table.id).expect("is typed");
    let to = from.alter(&[rename()]).expect("alters");
    let context = RequestContext::default().with_deadline(Instant::now() + Duration::from_secs(1));
    let started =
        context.scope(node.passes().start_change(&table, Some(from.revision), to, None)).await;
    assert!(matches!(started, Err(RequestError::ShardUnavailable { .. })), "{started:?}");
    node.catalog().refresh_tables().await.expect("the meta shard is available");
    assert_eq!(node.catalog().schema_of(table.id), Some(from));
    cluster.shut_down().await;
}
