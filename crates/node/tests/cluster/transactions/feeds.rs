//! Consumers of change feeds that apply whole transactions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::types::{Change, Event, Part, Start};
use breccia_node::{ChangeReader, Node};
use breccia_testkit::cluster::{Cluster, split_all};
use breccia_testkit::phases::Phased;
use breccia_testkit::spills;
use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_types::{Table, Timestamp};
use bytes::Bytes;
use tokio::time::Instant;

use super::{commit, create, in_memory, key, pause_resolvers, put, puts, resolve_all, write};

const PAGE_WAIT: Duration = Duration::from_millis(300);

/// A copy of a table, which holds each change back until `complete_until` has passed it.
struct Consumer {
    reader: ChangeReader,
    held: Vec<Change>,
    rows: BTreeMap<Bytes, Bytes>,
    complete_until: Option<Timestamp>,
}

impl Consumer {
    async fn start(node: &Node, table: &str) -> Self {
        let reader = open(node, table, Start::Initial).await;
        Self { reader, held: Vec::new(), rows: BTreeMap::new(), complete_until: None }
    }

    async fn reconnect(&mut self, node: &Node) {
        let table = self.reader.table().name.clone();
        self.reader = open(node, &table, Start::After(self.reader.cursor())).await;
    }

    /// Reads a page, and returns whether it had a watermark.
    async fn read(&mut self) -> bool {
        let page = self.reader.next_page(PAGE_WAIT).await.expect("reads");
        let is_late = |change: &Change| Some(change.at) < self.complete_until;
        assert!(!page.changes.iter().any(is_late), "a watermark has overtaken a change");
        self.held.extend(page.changes);
        let Some(until) = page.complete_until else { return false };
        assert!(Some(until) >= self.complete_until, "the watermark has gone back");
        self.complete_until = Some(until);
        for change in self.held.extract_if(.., |change| change.at < until) {
            let Event::Put { row, .. } = change.event else { panic!("not a put") };
            self.rows.insert(row.key, row.value);
        }
        true
    }

    /// Lists the rows as in `0=a 2=b`.
    fn shown(&self) -> String {
        let show = |(key, value): (&Bytes, &Bytes)| {
            format!("{}={}", char::from(key[0]), value.escape_ascii())
        };
        self.rows.iter().map(show).collect::<Vec<_>>().join(" ")
    }

    async fn read_until(&mut self, expected: &str) {
        wait_until(expected, async || self.read().await && self.shown() == expected).await;
    }

    /// Reads until this many changes are held, and then for long enough to release them by mistake.
    async fn assert_holds(&mut self, count: usize, expected: &str) {
        let mut pages = 0;
        wait_until("the changes are held", async || {
            self.read().await;
            assert_eq!(self.shown(), expected);
            pages += usize::from(self.held.len() == count);
            pages > 3
        })
        .await;
    }
}

async fn open(node: &Node, table: &str, start: Start) -> ChangeReader {
    let mut reader = node.feeds().open(table, Bytes::new(), Part::ALL, start).await.expect("opens");
    reader.whole_transactions().expect("is supported");
    reader
}

async fn with_feed(node: &Node, name: &str) -> Arc<Table> {
    let table = create(node, name, "plain").await;
    let retention = Some(Duration::from_secs(3_600));
    node.feeds().set_retention(name, retention).await.expect("turns the feed on");
    table
}

#[tokio::test]
async fn a_prepared_part_holds_back_the_watermark_of_its_own_table_until_it_ends() {
    let node = in_memory().await;
    let table = with_feed(&node, "t").await;
    let other = with_feed(&node, "other").await;
    let mut consumer = Consumer::start(&node, "t").await;
    consumer.read_until("").await;
    Phased::prepare(&node, puts(&other, &[4, 6], "undecided")).await;
    let phased = Phased::prepare(&node, puts(&table, &[0, 2], "a")).await;
    let decision = phased.decide().await;
    write(&node, put(&table, 3, "later")).await;
    consumer.assert_holds(2, "").await;
    consumer.reconnect(&node).await;
    consumer.assert_holds(2, "").await;
    phased.finish(&decision).await;
    consumer.read_until("0=a 2=a 3=later").await;

    Phased::prepare(&node, puts(&table, &[0, 2], "aborted")).await;
    write(&node, put(&table, 3, "last")).await;
    consumer.assert_holds(1, "0=a 2=a 3=later").await;
    resolve_all([&node]).await;
    consumer.read_until("0=a 2=a 3=last").await;
}

#[tokio::test]
async fn all_tables_have_the_timestamp_of_the_commit_and_idle_shards_need_no_heartbeat() {
    let node = in_memory().await;
    let tables = [with_feed(&node, "t").await, with_feed(&node, "u").await];
    let mut readers = [open(&node, "t", Start::Now).await, open(&node, "u", Start::Now).await];
    // The heartbeats of idle shards would take ten seconds for each round.
    let began = Instant::now();
    for _ in 0..4 {
        let steps = [put(&tables[0], 0, "a"), put(&tables[1], 2, "a")];
        let at = commit(&node, steps).await.expect("commits").at;
        for reader in &mut readers {
            let mut timestamps = Vec::new();
            wait_until("the watermark passes the commit", async || {
                let page = reader.next_page(PATIENCE).await.expect("reads");
                timestamps.extend(page.changes.iter().map(|change| change.at));
                page.complete_until > Some(at)
            })
            .await;
            assert_eq!(timestamps, [at]);
        }
    }
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
}

#[tokio::test]
async fn a_copy_that_has_half_of_a_transaction_gets_no_watermark() {
    let node = in_memory().await;
    let table = with_feed(&node, "t").await;
    commit(&node, puts(&table, &[0, 2], "old")).await.expect("commits");
    let phased = Phased::prepare(&node, puts(&table, &[0, 2], "new")).await;
    let decision = phased.decide().await;
    let mut consumer = Consumer::start(&node, "t").await;
    consumer.assert_holds(2, "").await;
    consumer.reconnect(&node).await;
    consumer.assert_holds(2, "").await;
    assert_eq!(consumer.complete_until, None);
    phased.finish(&decision).await;
    consumer.read_until("0=new 2=new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_part_holds_back_the_watermark_through_a_split() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    pause_resolvers([node], true);
    let table = with_feed(node, "t").await;
    let mut consumer = Consumer::start(node, "t").await;
    consumer.read_until("").await;
    let phased = Phased::prepare(node, puts(&table, &[0, 2, 3], "a")).await;
    let decision = phased.decide().await;
    split_all(node).await;
    consumer.assert_holds(1, "").await;
    phased.finish(&decision).await;
    consumer.read_until("0=a 2=a 3=a").await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_spill_holds_back_the_watermark_through_a_split_and_is_then_drained() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    pause_resolvers([node], true);
    let table = with_feed(node, "t").await;
    let mut consumer = Consumer::start(node, "t").await;
    consumer.read_until("").await;
    let locks = spills::spill(node, &table, &[0, 2, 3].map(key), "a").await;
    spills::decide(node, &locks).await;
    drop(locks);
    split_all(node).await;
    consumer.assert_holds(1, "").await;
    pause_resolvers([node], false);
    consumer.read_until("0=a 2=a 3=a").await;
    let has_no_parts = async || node.transactions().stored().await.is_ok_and(|it| it.parts == 0);
    wait_until("all spills have ended", has_no_parts).await;
    cluster.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_has_the_total_at_every_watermark_through_a_copy_a_split_and_reconnections() {
    let cluster = Cluster::start(3).await;
    cluster.spread().await;
    let node = &cluster.nodes[0];
    let table = with_feed(node, "t").await;
    commit(node, puts(&table, &[0, 1, 2, 3, 4, 5, 6, 7], "0")).await.expect("commits");
    // The padding makes each row fill a page, so the copy has several moments of each shard.
    let amount = |amount: i64, padding: usize| format!("{amount}{}", " ".repeat(padding));
    let transfer = async |from: u16| {
        for round in 1..i64::MAX {
            let padding = if from == 0 { 128 << 10 } else { 0 };
            let debit = put(&table, from, &amount(-round, padding));
            let credit = put(&table, from + 4, &amount(round, padding));
            let writer = &cluster.nodes[usize::from(from % 3)];
            commit(writer, [debit, credit]).await.expect("commits");
        }
    };
    let consuming = async {
        wait_until("transfers run", async || {
            node.get(&table, &key(0)).await.expect("reads").is_some_and(|row| row.value != "0")
        })
        .await;
        let mut consumer = Consumer::start(node, "t").await;
        for round in 0..30 {
            if round == 15 {
                split_all(node).await;
            } else if round % 7 == 6 {
                consumer.reconnect(&cluster.nodes[round % 3]).await;
            }
            let before = consumer.rows.clone();
            let deadline = Instant::now() + PATIENCE;
            while !consumer.read().await || consumer.rows == before {
                assert!(Instant::now() < deadline, "the watermark stands still");
            }
            let amounts = consumer.rows.values().map(|value| {
                str::from_utf8(value).expect("text").trim().parse::<i64>().expect("a number")
            });
            let amounts: Vec<_> = amounts.collect();
            assert!(amounts.len() == 8 && amounts.iter().sum::<i64>() == 0, "{amounts:?}");
        }
    };
    tokio::select! {
        _ = futures::future::join_all((0..4).map(&transfer)) => unreachable!(),
        () = consuming => {}
    }
    cluster.shut_down().await;
}
