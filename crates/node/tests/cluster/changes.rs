//! Change feeds. Several tests reproduce bugs that other systems' feeds have had.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_node::types::{Change, ChangePage, Event, Part, Start};
use breccia_node::{ChangeReader, Node, NodeConfig, RecoverOptions};
use breccia_testkit::cluster::{Cluster, alone, open_again, shut_down, single, split_all, trimmed};
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_types::kv::KvWrite;
use breccia_types::{RequestError, Table, TableKind, TableOptions};
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::support::{key, put};

const HOUR: Option<Duration> = Some(Duration::from_secs(3_600));
const SECOND: Duration = Duration::from_secs(1);

async fn table_with_feed(node: &Node, kind: &str) -> Table {
    let options = TableOptions { kind: kind.parse().expect("a kind"), ..TableOptions::default() };
    let table = node.create_table("t", options).await.expect("creates");
    node.feeds().set_retention("t", HOUR).await.expect("turns the feed on");
    Table::clone(&table)
}

async fn open(node: &Node, start: Start) -> Result<ChangeReader, RequestError> {
    node.feeds().open("t", Bytes::new(), Part::ALL, start).await
}

/// Reads until the reader has caught up, and returns everything as one page.
async fn drain(mut reader: ChangeReader) -> Result<ChangePage, RequestError> {
    let (mut changes, deadline) = (Vec::new(), Instant::now() + PATIENCE);
    loop {
        let mut page = reader.next_page(SECOND).await?;
        changes.append(&mut page.changes);
        if page.is_caught_up {
            return Ok(ChangePage { changes, ..page });
        }
        assert!(Instant::now() < deadline, "the reader does not catch up");
    }
}

async fn read(node: &Node, start: Start) -> Result<ChangePage, RequestError> {
    drain(open(node, start).await?).await
}

async fn cursor_now(node: &Node) -> Start {
    Start::After(read(node, Start::Now).await.expect("reads").cursor)
}

fn sorted_keys(changes: &[Change]) -> Vec<Bytes> {
    let keys = changes.iter().map(|change| match &change.event {
        Event::Put { row, .. } => row.key.clone(),
        other => panic!("unexpected {other:?}"),
    });
    let mut keys: Vec<_> = keys.collect();
    keys.sort_unstable();
    keys
}

fn keys(rows: impl Iterator<Item = u32>) -> Vec<Bytes> {
    rows.map(key).collect()
}

async fn put_all(node: &Node, table: &Table, rows: std::ops::Range<u32>, value: &[u8]) {
    let writes = rows.map(|row| table.put(key(row), Bytes::copy_from_slice(value))).collect();
    assert!(node.write_many(table, writes).await.iter().all(Result::is_ok));
}

/// Applies changes to a copy of the table, which has the slot and the value of each key.
fn apply(copy: &mut BTreeMap<Bytes, (u16, Bytes)>, changes: Vec<Change>) {
    for change in changes {
        match change.event {
            Event::Put { slot, row } => drop(copy.insert(row.key, (slot.get(), row.value))),
            Event::Delete { key, .. } => drop(copy.remove(&key)),
            Event::DeleteRange { slots, from, to } => copy.retain(|key, (slot, _)| {
                !(slots.contains(slot) && *key >= from && to.as_ref().is_none_or(|to| key < to))
            }),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_gets_every_merge_once_and_in_order_through_a_failover_and_a_split() {
    let mut cluster = Cluster::start(3).await;
    cluster.spread().await;
    let node = cluster.nodes[0].clone();
    let table = table_with_feed(&node, "monoid:sum:i64").await;
    let TableKind::Monoid(monoid) = table.options.kind.clone() else { panic!("a monoid table") };
    let one = Bytes::from(monoid.parse_operand(b"1").expect("an operand"));
    let mut reader = open(&node, Start::Now).await.expect("opens");
    let (mut sums, mut complete_until) = (BTreeMap::<Bytes, i64>::new(), None);
    for round in 1..=6 {
        match round {
            3 => cluster.nodes.remove(2).shutdown().await,
            2 => split_all(&node).await,
            _ => {}
        }
        for row in 0..40 {
            let id = Some(breccia_types::RequestId::new(rand::random()));
            node.write(&table, table.merge(key(row), one.clone()), id).await.expect("merges");
        }
        let deadline = Instant::now() + PATIENCE;
        while sums.values().sum::<i64>() < round * 40 {
            assert!(Instant::now() < deadline, "changes are missing in round {round}");
            let page = reader.next_page(SECOND).await.expect("reads");
            for Change { at, event } in page.changes {
                let Event::Put { row, .. } = event else { panic!("unexpected {event:?}") };
                let sum = sums.entry(row.key).or_default();
                *sum += 1;
                assert_eq!(table.options.kind.presented(&row.value), Ok(Some((*sum).into())));
                assert!(Some(at) >= complete_until, "a cursor has overtaken a change");
            }
            assert!(page.complete_until >= complete_until, "a cursor has gone back");
            complete_until = page.complete_until;
        }
    }
    cluster.shut_down().await;
}

/// tiflow#365, tiflow#10157 and spark#54298.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cursor_resumes_after_two_splits_and_a_restart_with_range_deletions_in_order() {
    let (directory, node) = alone().await;
    let table = table_with_feed(&node, "plain").await;
    let start = cursor_now(&node).await;
    put_all(&node, &table, 0..200, b"old").await;
    let delete = KvWrite::DeleteRange { table: table.to_ref(), from: key(50), to: Some(key(150)) };
    node.write(&table, delete, None).await.expect("deletes");
    put_all(&node, &table, 100..120, b"new").await;
    let check = async |node: &Node| {
        let changes = read(node, start.clone()).await.expect("reads").changes;
        assert_eq!(changes.iter().filter(|it| matches!(it.event, Event::Put { .. })).count(), 220);
        let mut copy = BTreeMap::new();
        apply(&mut copy, changes);
        assert!(copy.keys().eq(&keys((0..50).chain(100..120).chain(150..200))));
        assert_eq!(copy[&key(110)].1, "new");
    };
    for _ in 0..2 {
        node.splits()
            .split(node.placement().shards().next().expect("a shard").0, None)
            .await
            .expect("splits");
        check(&node).await;
        trimmed(&node).await;
        check(&node).await;
    }
    node.shutdown().await;
    drop(node);
    let node = open_again(|| single(directory.path())).await;
    check(&node).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_initial_copy_that_is_resumed_after_every_page_ends_with_the_rows_of_the_table() {
    let node =
        Node::open(NodeConfig { shards: Some(8), ..NodeConfig::in_memory() }).await.expect("opens");
    let table = node.create_table("t", TableOptions::default()).await.expect("creates");
    put_all(&node, &table, 0..3_000, &[0; 1_000]).await;
    node.feeds().set_retention("t", HOUR).await.expect("turns the feed on");
    let (mut copy, mut start, mut pages) = (BTreeMap::new(), Start::Initial, 0);
    loop {
        let page = open(&node, start).await.expect("opens").next_page(SECOND).await.expect("reads");
        apply(&mut copy, page.changes);
        start = Start::After(page.cursor);
        if page.complete_until.is_some() {
            break;
        }
        pages += 1;
        for row in (pages..3_000).step_by(97) {
            put(&node, &table, row).await;
            node.write(&table, table.delete(key(row + 40)), None).await.expect("deletes");
        }
    }
    assert!(pages > 3, "the copy took {pages} pages");
    apply(&mut copy, read(&node, start).await.expect("reads").changes);
    for row in 0..3_000 {
        let stored = node.get(&table, &key(row)).await.expect("reads").map(|row| row.value);
        assert_eq!(copy.get(&key(row)).map(|(_, value)| value), stored.as_ref(), "row {row}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_can_wait_for_its_initial_copy_for_longer_than_the_retention() {
    let node =
        Node::open(NodeConfig { shards: Some(5), ..NodeConfig::in_memory() }).await.expect("opens");
    let table = node.create_table("t", TableOptions::default()).await.expect("creates");
    // Each row fills a page, and four shards are copied at a time.
    for row in 0..150 {
        put_all(&node, &table, row..row + 1, &vec![0; 128 << 10]).await;
    }
    node.feeds().set_retention("t", Some(6 * SECOND)).await.expect("turns the feed on");
    let mut reader = open(&node, Start::Initial).await.expect("opens");
    let mut changes = Vec::new();
    for _ in 0..14 {
        changes.extend(reader.next_page(SECOND).await.expect("reads").changes);
        sleep(SECOND / 2).await;
    }
    changes.extend(drain(reader).await.expect("reads").changes);
    assert_eq!(sorted_keys(&changes), keys(0..150));
}

#[tokio::test]
async fn parts_divide_the_changes_and_a_prefix_hides_other_keys_even_in_a_range_deletion() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    let table = table_with_feed(&node, "plain").await;
    let (start, since) = (cursor_now(&node).await, Start::Since(node.clock().now()));
    put_all(&node, &table, 0..100, b"v").await;
    let mut all = Vec::new();
    for number in 1..=3 {
        let part = Part::new(number, 3).expect("a part");
        let reader =
            node.feeds().open("t", Bytes::new(), part, start.clone()).await.expect("opens");
        let changes = drain(reader).await.expect("reads").changes;
        assert!(!changes.is_empty());
        all.extend(changes);
    }
    assert_eq!(sorted_keys(&all), keys(0..100));

    let delete = KvWrite::DeleteRange { table: table.to_ref(), from: key(3), to: Some(key(77)) };
    node.write(&table, delete, None).await.expect("deletes");
    let reader = node.feeds().open("t", "key-0001".into(), Part::ALL, since).await.expect("opens");
    let changes = drain(reader).await.expect("reads").changes.into_iter();
    let (puts, ranges): (Vec<_>, Vec<_>) =
        changes.partition(|it| matches!(it.event, Event::Put { .. }));
    assert_eq!(sorted_keys(&puts), keys(10..20));
    assert_eq!(ranges.len(), node.placement().shard_count());
    for Change { event, .. } in ranges {
        let Event::DeleteRange { from, to, .. } = event else { panic!("unexpected {event:?}") };
        assert_eq!((from, to), ("key-0001".into(), Some("key-0002".into())));
    }
}

/// etcd#20262, etcd#18089 and etcd#15220.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cursor_of_a_quiet_table_stays_valid_while_it_is_followed_and_otherwise_expires() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    let table = node.create_table("t", TableOptions::default()).await.expect("creates");
    let retention = 6 * SECOND;
    node.feeds().set_retention("t", Some(retention)).await.expect("turns the feed on");
    let (abandoned, began) = (cursor_now(&node).await, node.clock().now());
    node.write(&table, table.delete(key(0)), None).await.expect("deletes");
    let mut reader = open(&node, Start::Now).await.expect("opens");
    let cursor = loop {
        let page = reader.next_page(PATIENCE).await.expect("reads");
        assert_eq!(page.changes, []);
        if page.complete_until > Some(began.saturating_add(retention)) {
            break page.cursor;
        }
    };
    put(&node, &table, 1).await;
    assert_eq!(
        sorted_keys(&read(&node, Start::After(cursor)).await.expect("reads").changes),
        [key(1)]
    );
    // A longer retention does not bring back what has expired.
    node.feeds().set_retention("t", HOUR).await.expect("extends the retention");
    for start in [abandoned, Start::Since(began)] {
        assert!(matches!(read(&node, start).await, Err(RequestError::CursorTooOld { .. })));
    }
}

/// A page used to end as soon as it had examined enough rows, even within a small batch.
#[tokio::test]
async fn a_small_batch_is_not_divided_by_a_reader_that_skips_most_changes() {
    let node =
        Node::open(NodeConfig { shards: Some(1), ..NodeConfig::in_memory() }).await.expect("opens");
    let options =
        TableOptions { partition: "before:/".parse().expect("a rule"), ..TableOptions::default() };
    let table = node.create_table("t", options).await.expect("creates");
    node.feeds().set_retention("t", HOUR).await.expect("turns the feed on");
    let mut reader =
        node.feeds().open("t", "a/wanted".into(), Part::ALL, Start::Now).await.expect("opens");
    for _ in 0..3 {
        let rows = [("a/wanted1", 1), ("a/other", 3 << 20), ("a/wanted2", 1)];
        let puts = rows.map(|(key, bytes)| table.put(key.into(), vec![0; bytes].into()));
        node.write(&table, KvWrite::Batch(puts.into()), None).await.expect("writes");
    }
    assert_eq!(reader.next_page(PATIENCE).await.expect("reads").changes.len(), 6);
}

/// etcd#20221.
#[tokio::test]
async fn a_start_in_the_future_yields_nothing_older_and_one_before_the_feed_is_rejected() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    let before = node.clock().now();
    let table = table_with_feed(&node, "plain").await;
    let early = read(&node, Start::Since(before)).await;
    assert!(matches!(early, Err(RequestError::CursorTooOld { .. })), "{early:?}");
    let future = Start::Since(node.clock().now().saturating_add(100 * SECOND));
    let cursor = read(&node, future).await.expect("reads").cursor;
    put(&node, &table, 1).await;
    assert_eq!(read(&node, Start::After(cursor)).await.expect("reads").changes, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_feed_that_restarts_or_loses_its_table_ends_its_readers_and_rejects_their_cursors() {
    let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
    table_with_feed(&node, "plain").await;
    for event in ["off and on", "publish", "rollback", "drop"] {
        let (start, mut reader) =
            (cursor_now(&node).await, open(&node, Start::Now).await.expect("opens"));
        match event {
            "off and on" => {
                node.feeds().set_retention("t", None).await.expect("turns the feed off");
                node.feeds().set_retention("t", HOUR).await.expect("turns the feed on");
            }
            "publish" => crate::replacing::load(&node, 1).await,
            "rollback" => drop(node.replacements().roll_back("t", None).await.expect("rolls back")),
            _ => {
                node.drop_table("t").await.expect("drops");
                table_with_feed(&node, "plain").await;
            }
        }
        for ended in [reader.next_page(SECOND).await, read(&node, start).await] {
            assert!(matches!(ended, Err(RequestError::FeedChanged { .. })), "{event}: {ended:?}");
        }
    }
}

/// etcd#14303.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cursor_from_before_a_recovery_is_rejected_and_the_previous_copy_survives() {
    let mut cluster = Cluster::start(3).await;
    let survivor = cluster.nodes[0].clone();
    crate::replacing::load(&survivor, 1).await;
    survivor.feeds().set_retention("t", HOUR).await.expect("turns the feed on");
    crate::replacing::load(&survivor, 2).await;
    cluster.settled(3, 0).await;
    let start = cursor_now(&survivor).await;
    let lost = cluster.nodes.split_off(1);
    shut_down(&lost).await;
    let mut options = RecoverOptions::default();
    (options.lost, options.is_confirmed) =
        (lost.iter().map(|node| node.cluster().peer_address()).collect(), true);
    survivor.cluster().recover(options).await.expect("recovers");
    assert!(matches!(read(&survivor, start).await, Err(RequestError::FeedChanged { .. })));
    let unknown = survivor.replacements().roll_back("t", None).await.expect_err("has no record");
    assert!(unknown.to_string().contains("may have been written"), "{unknown}");
    survivor.replacements().discard_writes(true).roll_back("t", None).await.expect("rolls back");
    let copy = read(&survivor, Start::Initial).await.expect("reads").changes;
    assert_eq!(sorted_keys(&copy), keys(0..crate::replacing::ROWS));
    assert!(copy.iter().all(|it| matches!(&it.event, Event::Put { row, .. } if row.value == "1")));
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_shard_delays_only_its_own_slots() {
    let mut cluster = Cluster::start_with(2, |config| config.replicas = Some(1)).await;
    let node = cluster.nodes[0].clone();
    let table = table_with_feed(&node, "plain").await;
    // The hash ring gives each node a shard, but not always the same number.
    wait_until("each node has shards of its own", async || {
        cluster.at_rest().await;
        let placement = node.placement();
        cluster.nodes.iter().all(|it| !it.cluster().led_shards().is_empty())
            && placement.shards().all(|(shard, _)| placement.replicas(shard).len() == 1)
    })
    .await;
    let (placement, led) = (node.placement(), node.cluster().led_shards());
    let is_local = |row: &u32| {
        led.contains(
            &placement.shard_of(breccia_node::route::slot_of(table.options.partition, &key(*row))),
        )
    };
    let mut reader = open(&node, Start::Now).await.expect("opens");
    cluster.nodes.remove(1).shutdown().await;
    sleep(SECOND).await;
    let stopped_at = node.clock().now();
    let local_rows: Vec<_> = (0..40).filter(is_local).collect();
    assert!((1..40).contains(&local_rows.len()));
    for row in local_rows {
        put(&node, &table, row).await;
        let deadline = Instant::now() + PATIENCE;
        let page = loop {
            let page = reader.next_page(SECOND).await.expect("reads");
            if !page.changes.is_empty() || Instant::now() > deadline {
                break page;
            }
        };
        assert_eq!(sorted_keys(&page.changes), [key(row)]);
        assert!(page.complete_until < Some(stopped_at));
    }
    cluster.shut_down().await;
}
