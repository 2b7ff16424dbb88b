//! Which requests wait for a transaction, and what their retries do.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::route::slot_of;
use breccia_node::{Consistency, RequestContext, TableStep};
use breccia_shard::transactions::Reply;
use breccia_testkit::phases::{Phased, blocked};
use breccia_types::kv::KvWrite;
use breccia_types::table::Partition;
use breccia_types::{RequestError, RequestId, Table, TableKind, TableOptions};
use tokio::time::Instant;

use super::{
    ID, check, commit, create, get, in_memory, key, put, puts, resolve_all, rows, step, write,
};

#[tokio::test]
async fn gets_and_writes_wait_in_order_while_scans_and_stale_reads_pass() {
    let node = in_memory().await;
    let table = create(&node, "t", "plain").await;
    commit(&node, puts(&table, &[0, 2], "old")).await.expect("commits");
    let held = Phased::prepare(&node, puts(&table, &[0, 2], "new")).await;
    let decision = held.decide().await;
    write(&node, put(&table, 3, "free")).await;
    assert_eq!(rows(&node, &table).await, "0=new 2=old 3=free");
    let stale = node.reading(Consistency::Stale { max: Duration::from_secs(60) });
    assert_eq!(get(&stale, &table, 2).await, Some("old".into()));
    assert_eq!(node.get_at_once(&table, &key(2)), Ok(None));
    let reading = blocked([&node], get(&node, &table, 2)).await;
    held.finish(&decision).await;
    assert_eq!(reading.await, Some("new".into()));

    let held =
        Phased::prepare(&node, [put(&table, 0, "held"), check(&table, 2, Some("new"))]).await;
    assert_eq!(get(&node, &table, 2).await, Some("new".into()));
    let first = blocked([&node], write(&node, put(&table, 2, "first"))).await;
    // This guard could share the lock, but would then overtake the write.
    let steps = [put(&table, 4, "second"), check(&table, 2, Some("first"))];
    let second = blocked([&node], commit(&node, steps)).await;
    held.commit().await;
    tokio::join!(first, second).1.expect("commits");
    assert_eq!(rows(&node, &table).await, "0=held 2=first 3=free 4=second");
}

#[tokio::test]
async fn requests_wait_for_a_part_in_order_and_one_that_gives_up_is_never_applied() {
    let node = in_memory().await;
    let options = TableOptions { partition: Partition::HashTag, ..TableOptions::default() };
    let table = node.create_table("t", options).await.expect("creates");
    let put = |key: &'static str, value: &'static str| table.put(key.into(), value.into());
    let held = Phased::prepare(&node, ["a", "b"].map(|key| step(&table, put(key, "1")))).await;
    let reading = blocked([&node], node.get(&table, b"b")).await;
    let late = [put("{b}late", "0"), put("b", "0")];
    let lease = Instant::now() + Duration::from_millis(200);
    let results = node.write_imported(&table, late.iter().collect(), Some(lease)).await;
    let shard = node.placement().shard_of(slot_of(Partition::HashTag, b"b"));
    assert_eq!(results, vec![Err(RequestError::LockTimeout { shard }); 2]);
    let writes = vec![put("b", "2"), put("{b}next", "2")];
    let first = blocked([&node], node.write_many(&table, writes)).await;
    let second = blocked([&node], node.write(&table, put("{b}next", "3"), None)).await;
    held.commit().await;
    assert!(reading.await.expect("reads").is_some());
    second.await.expect("writes");
    assert!(first.await.iter().all(Result::is_ok));
    for (key, expected) in [("b", Some("2")), ("{b}next", Some("3")), ("{b}late", None)] {
        let row = node.get(&table, key.as_bytes()).await.expect("reads");
        assert_eq!(row.map(|row| row.value), expected.map(Into::into), "{key}");
    }
}

#[tokio::test]
async fn a_wait_that_times_out_writes_nothing_and_leaves_its_request_id_unused() {
    let node = in_memory().await;
    let table = create(&node, "t", "plain").await;
    let held = Phased::prepare(&node, puts(&table, &[0, 4], "held")).await;
    let steps = puts(&table, &[1, 2, 4], "late");
    let context = RequestContext::default().with_deadline(Instant::now() + Duration::from_secs(3));
    let late = context.scope(async { node.transactions().commit(steps.clone(), ID).await }).await;
    assert!(matches!(late, Err(RequestError::LockTimeout { .. })), "{late:?}");
    held.commit().await;
    assert_eq!(node.transactions().metrics().locks, 0);
    assert_eq!(rows(&node, &table).await, "0=held 4=held");
    node.transactions().commit(steps, ID).await.expect("commits");
    assert_eq!(rows(&node, &table).await, "0=held 1=late 2=late 4=late");
}

#[tokio::test]
async fn a_retry_gets_the_first_outcome_although_its_guard_has_changed() {
    let node = in_memory().await;
    let table = create(&node, "t", "plain").await;
    let transactions = node.transactions();
    let insert = vec![put(&table, 0, "a"), check(&table, 2, None), put(&table, 2, "a")];
    let committed = transactions.commit(insert.clone(), ID).await.expect("commits");
    assert_eq!(transactions.commit(insert.clone(), ID).await, Ok(committed));
    let reused = transactions.commit(puts(&table, &[0, 4], "b"), ID).await;
    assert_eq!(reused, Err(RequestError::RequestIdReused));

    let other_id = Some(RequestId::new([8; 16]));
    let failed = Err(RequestError::GuardFailed { index: 1 });
    assert_eq!(transactions.commit(insert.clone(), other_id).await, failed);
    write(&node, step(&table, table.delete(key(2)))).await;
    assert_eq!(transactions.commit(insert.clone(), other_id).await, failed);
    assert_eq!(transactions.commit(insert, ID).await, Ok(committed));
    assert_eq!(transactions.metrics().locks, 0);
    assert_eq!(rows(&node, &table).await, "0=a");
}

/// Merges share their locks, so the retry prepares beside the attempt whose response was lost.
#[tokio::test]
async fn a_retry_finishes_the_attempt_that_committed_and_discards_its_own_parts() {
    let node = in_memory().await;
    let table = create(&node, "t", "monoid:sum:i64").await;
    let steps = vec![add(&table, 0, "1"), add(&table, 2, "1")];
    let reply = Phased::prepare(&node, steps.clone()).await.try_decide(ID).await;
    let Reply::Committed(decision) = reply else { panic!("{reply:?}") };
    assert_eq!(node.transactions().commit(steps, ID).await.map(|it| it.at), Ok(decision.at));
    assert_eq!(node.transactions().metrics().locks, 0);
    assert_eq!(rows(&node, &table).await, "0=1 2=1");
}

#[tokio::test]
async fn a_coordinator_that_resumes_after_the_resolver_changes_no_row() {
    let node = in_memory().await;
    let table = create(&node, "t", "plain").await;
    let aborted = Phased::prepare(&node, puts(&table, &[0, 2], "aborted")).await;
    let decided = Phased::prepare(&node, puts(&table, &[4, 6], "decided")).await;
    let decision = decided.decide().await;
    resolve_all([&node]).await;
    assert_eq!(rows(&node, &table).await, "4=decided 6=decided");

    commit(&node, puts(&table, &[4, 6], "later")).await.expect("commits");
    assert_eq!(aborted.try_decide(None).await, Reply::Aborted);
    assert!(matches!(decided.prepare_again().await, Reply::Prepared { .. }));
    assert_eq!(decided.decide().await.at, decision.at);
    decided.finish(&decision).await;
    assert_eq!(node.transactions().metrics().locks, 0);
    assert_eq!(rows(&node, &table).await, "4=later 6=later");
}

#[tokio::test]
async fn merges_share_a_row_unless_it_is_deleted_or_its_table_has_a_feed() {
    let node = in_memory().await;
    let table = create(&node, "t", "monoid:sum:i64").await;
    let add_to_both = |operand| [add(&table, 0, operand), add(&table, 2, operand)];
    let delete = step(&table, table.delete(key(2)));
    let held = Phased::prepare(&node, add_to_both("1")).await;
    commit(&node, add_to_both("10")).await.expect("commits");
    write(&node, add(&table, 2, "100")).await;
    assert_eq!(rows(&node, &table).await, "0=10 2=110");
    let deleting = blocked([&node], write(&node, delete.clone())).await;
    tokio::join!(held.commit(), deleting);
    assert_eq!(rows(&node, &table).await, "0=11");

    let held = Phased::prepare(&node, [add(&table, 0, "1"), delete]).await;
    let merging = blocked([&node], write(&node, add(&table, 2, "5"))).await;
    tokio::join!(held.commit(), merging);
    assert_eq!(rows(&node, &table).await, "0=12 2=5");

    node.feeds()
        .set_retention("t", Some(Duration::from_secs(3_600)))
        .await
        .expect("turns the feed on");
    let held = Phased::prepare(&node, add_to_both("1")).await;
    let merging = blocked([&node], write(&node, add(&table, 2, "10"))).await;
    tokio::join!(held.commit(), merging);
    assert_eq!(rows(&node, &table).await, "0=13 2=16");
    let guarded = commit(&node, [check(&table, 4, None)]).await;
    assert_eq!(guarded.map_err(|error| error.code()), Err("wrong-kind"));
}

#[tokio::test]
async fn a_range_deletion_cannot_join_and_waits_only_for_locks_in_its_range() {
    let node = in_memory().await;
    let table = create(&node, "t", "plain").await;
    let delete = |from, to| {
        step(
            &table,
            KvWrite::DeleteRange { table: table.to_ref(), from: key(from), to: Some(key(to)) },
        )
    };
    let joined = commit(&node, [put(&table, 7, "joined"), delete(2, 4)]).await;
    assert!(matches!(joined, Err(RequestError::InvalidArgument { .. })), "{joined:?}");
    write(&node, put(&table, 2, "old")).await;
    let held = Phased::prepare(&node, puts(&table, &[0, 3], "held")).await;
    write(&node, delete(2, 3)).await;
    let deleting = blocked([&node], write(&node, delete(3, 4))).await;
    tokio::join!(held.commit(), deleting);
    assert_eq!(rows(&node, &table).await, "0=held");
}

fn add(table: &Arc<Table>, eighth: u16, operand: &str) -> TableStep {
    let TableKind::Monoid(monoid) = &table.options.kind else { panic!("not a monoid table") };
    let operand = monoid.parse_operand(operand.as_bytes()).expect("an operand");
    step(table, table.merge(key(eighth), operand.into()))
}
