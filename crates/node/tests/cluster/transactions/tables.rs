//! Transactions on tables with feeds, indexes, versions or expiry, and on tables that are replaced.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::types::{Event, Part, Start};
use breccia_node::{ChangeReader, PublishOptions};
use breccia_testkit::phases::Phased;
use breccia_testkit::waiting::wait_until;
use breccia_types::kv::Expiry;
use breccia_types::{Partition, RequestError, RequestId, Table, TableOptions};
use bytes::Bytes;

use super::{check, commit, create, get, in_memory, key, put, puts, rows, step, write};
use crate::indexes::{checked_rows, create_index, create_offers};

/// Returns the keys of the next changes, up to a change of the key `last`.
async fn changes_until(reader: &mut ChangeReader, last: u16) -> Vec<Bytes> {
    let mut keys = Vec::new();
    wait_until("the change arrives", async || {
        for change in reader.next_page(Duration::from_secs(1)).await.expect("reads").changes {
            let Event::Put { row, .. } = change.event else { panic!("not a put") };
            keys.push(row.key);
        }
        keys.contains(&key(last))
    })
    .await;
    keys
}

#[tokio::test]
async fn a_feed_shows_a_part_when_it_is_finished_and_never_a_discarded_one() {
    let node = in_memory().await;
    let table = create(&node, "t", "plain").await;
    node.feeds()
        .set_retention("t", Some(Duration::from_secs(3_600)))
        .await
        .expect("turns the feed on");
    let mut reader =
        node.feeds().open("t", Bytes::new(), Part::ALL, Start::Now).await.expect("opens");
    let discarded = commit(&node, [check(&table, 0, Some("absent")), put(&table, 2, "a")]).await;
    assert_eq!(discarded, Err(RequestError::GuardFailed { index: 0 }));
    let held = Phased::prepare(&node, puts(&table, &[0, 2], "b")).await;
    let decision = held.decide().await;
    assert_eq!(changes_until(&mut reader, 0).await, [key(0)]);
    write(&node, put(&table, 3, "later in the part's shard")).await;
    assert_eq!(changes_until(&mut reader, 3).await, [key(3)]);
    held.finish(&decision).await;
    assert_eq!(changes_until(&mut reader, 2).await, [key(2)]);
}

#[tokio::test]
async fn a_finish_writes_to_a_retired_table_and_skips_a_dropped_one() {
    let node = in_memory().await;
    let kept = create(&node, "kept", "plain").await;
    let retired = create(&node, "retired", "plain").await;
    let dropped = create(&node, "dropped", "plain").await;
    let mut steps = puts(&retired, &[0, 2], "held");
    steps.extend([put(&dropped, 2, "held"), put(&kept, 2, "held")]);
    let held = Phased::prepare(&node, steps).await;
    let decision = held.decide().await;

    let staged = node.replacements().stage("retired", None, false).await.expect("stages");
    write(&node, put(&staged, 7, "loaded")).await;
    let replacer = node.replacements().discard_writes(true);
    replacer.publish("retired", PublishOptions::default()).await.expect("does not wait");
    node.drop_table("dropped").await.expect("does not wait");
    let recreated = create(&node, "dropped", "plain").await;
    for fenced in [&retired, &dropped] {
        let late = commit(&node, [put(&kept, 4, "late"), put(fenced, 2, "late")]).await;
        assert_eq!(late, Err(RequestError::TableDropped { id: fenced.id }));
    }
    held.finish(&decision).await;
    assert_eq!(rows(&node, &kept).await, "2=held");
    assert_eq!(rows(&node, &recreated).await, "");
    assert_eq!(rows(&node, &node.table("retired").await.expect("exists")).await, "7=loaded");
    let restored = node.replacements().roll_back("retired", None).await.expect("rolls back").table;
    assert_eq!(rows(&node, &restored).await, "0=held 2=held");
    assert_eq!(node.transactions().metrics().locks, 0);
}

#[tokio::test]
async fn a_guard_judges_expiry_at_the_prepare_and_a_time_to_live_starts_at_the_finish() {
    const LIFE: Duration = Duration::from_secs(20);
    let node = in_memory().await;
    let table = create(&node, "t", "plain").await;
    let expiring =
        |eighth| step(&table, table.put(key(eighth), "brief".into()).expiring(Expiry::After(LIFE)));
    let outlive = || node.clock().advance_past(node.clock().now().saturating_add(LIFE * 3 / 2));
    write(&node, expiring(2)).await;
    let steps = [put(&table, 0, "held"), check(&table, 2, Some("brief")), expiring(3)];
    let held = Phased::prepare(&node, steps.clone()).await;
    outlive();
    assert_eq!(get(&node, &table, 2).await, None);
    let decision = held.decide().await;
    outlive();
    held.finish(&decision).await;
    assert_eq!(rows(&node, &table).await, "0=held 3=brief");
    assert_eq!(commit(&node, steps).await, Err(RequestError::GuardFailed { index: 1 }));
    outlive();
    assert_eq!(rows(&node, &table).await, "0=held");
}

#[tokio::test]
async fn versions_get_the_timestamp_of_the_decision_unless_their_key_has_a_later_one() {
    let node = in_memory().await;
    let table = create(&node, "t", "versioned").await;
    let ahead = node.clock().now().saturating_add(Duration::from_secs(3_600));
    write(&node, step(&table, table.put(key(4), "ahead".into()).at_version(ahead))).await;
    let committed = commit(&node, puts(&table, &[0, 2, 4], "new")).await.expect("commits");
    for (eighth, version) in [(0, committed.at), (2, committed.at), (4, ahead.next())] {
        let row = node.get(&table, &key(eighth)).await.expect("reads").expect("a row");
        assert_eq!(row.value, "new");
        assert_eq!(row.version, Some(version), "key {eighth}");
    }
}

#[tokio::test]
async fn redis_databases_and_the_tables_of_services_are_rejected() {
    let node = in_memory().await;
    let table = create(&node, "t", "plain").await;
    let options = TableOptions::default();
    let owned =
        node.services().service_table("shop.Shop", "owned", &options).await.expect("creates");
    for (other, cause) in [(node.redis_table(), "a Redis database"), (&owned, "shop.Shop")] {
        for rejected in [put(other, 4, "a"), check(other, 4, None)] {
            let steps = [put(&table, 0, "a"), put(&table, 2, "a"), rejected];
            let error = commit(&node, steps).await.expect_err("is rejected");
            assert!(error.to_string().contains(cause), "{error}");
        }
    }
    assert_eq!(node.transactions().metrics().locks, 0);
    assert_eq!(rows(&node, &table).await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_is_built_past_a_lock_and_gets_the_entries_of_the_part_at_its_finish() {
    let node = in_memory().await;
    let table = create_offers(&node, 0).await;
    write(&node, put(&table, 2, r#"{"price":1}"#)).await;
    let held = Phased::prepare(&node, puts(&table, &[0, 2, 3], r#"{"price":2}"#)).await;
    create_index(&node, "price").await;
    checked_rows(&node).await;
    held.commit().await;
    assert_eq!(node.count(&table).await, Ok(3));
    // This fails for any row without its entry.
    checked_rows(&node).await;
}

#[tokio::test]
async fn a_retry_finds_its_outcome_after_a_publish_or_rollback_has_moved_its_home() {
    let node = in_memory().await;
    let kept = create(&node, "kept", "plain").await;
    let old = create(&node, "t", "plain").await;
    // A second run would fail on the row that the first has written.
    let send = |first: &Arc<Table>, eighth: u16| {
        let steps = vec![put(first, 0, "a"), check(&kept, eighth, None), put(&kept, eighth, "a")];
        node.transactions().commit(steps, Some(RequestId::named(&eighth.to_be_bytes())))
    };
    let before = send(&old, 2).await.expect("commits");

    // This rule moves key 0 from the first shard to the last.
    let options = TableOptions { partition: Partition::FirstBytes(1), ..TableOptions::default() };
    let staged = node.replacements().stage("t", Some(options), false).await.expect("stages");
    write(&node, put(&staged, 7, "loaded")).await;
    let new =
        node.replacements().publish("t", PublishOptions::default()).await.expect("publishes").table;
    assert_eq!(send(&new, 2).await, Ok(before));

    let after = send(&new, 4).await.expect("commits");
    // A node that has missed the publish must look the table up again, and not report the guard.
    assert_eq!(send(&old, 4).await, Err(RequestError::TableDropped { id: old.id }));
    let restored = node
        .replacements()
        .discard_writes(true)
        .roll_back("t", None)
        .await
        .expect("rolls back")
        .table;
    assert_eq!(send(&restored, 4).await, Ok(after));
    assert_eq!(node.transactions().metrics().locks, 0);
}
