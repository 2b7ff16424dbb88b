//! Route methods: one node at a time answers for a key, from what it keeps in memory.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use breccia_node::{Lead, Node, NodeConfig, Routes};
use breccia_ring::slot_of;
use breccia_shard::Route;
use breccia_testkit::cluster::{Cluster, SHARDS};
use breccia_testkit::waiting::wait_until;
use breccia_types::limits::ROUTE_BYTES_MAX;
use breccia_types::{Actor, Partition, RequestError, Slot, TableOptions};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::support::{key, put};

/// The counters of all shards and nodes, in the order in which they were begun.
#[derive(Default)]
struct Counters {
    begun: AtomicU64,
    open: Mutex<BTreeSet<u64>>,
}

/// Counts how often each key of a shard was asked for.
struct Counter {
    number: u64,
    all: Arc<Counters>,
    counts: Mutex<HashMap<Bytes, u64>>,
}

impl Counter {
    fn begin(all: &Arc<Counters>) -> Self {
        let number = all.begun.fetch_add(1, Ordering::SeqCst);
        all.open.lock().insert(number);
        Self { number, all: Arc::clone(all), counts: Mutex::default() }
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        self.all.open.lock().remove(&self.number);
    }
}

impl Route for Counter {
    const NAME: &'static str = "counter";

    async fn answer(&self, key: Bytes) -> Result<Bytes, RequestError> {
        let mut counts = self.counts.lock();
        let count = counts.entry(key).or_default();
        *count += 1;
        Ok(format!("{} {count}", self.number).into())
    }
}

fn with_counter(all: &Arc<Counters>) -> impl Fn(&mut NodeConfig) {
    move |config| {
        let all = Arc::clone(all);
        config.routes = Routes::default().with(move |_| Counter::begin(&all));
    }
}

fn slot(key: &[u8]) -> Slot {
    slot_of(Partition::WholeKey, key)
}

/// Which counter counts the key, and how far it has come.
async fn count(node: &Node, key: &Bytes) -> Result<(u64, u64), RequestError> {
    let answer = node.route::<Counter>(slot(key), key.clone()).await?;
    let answer = str::from_utf8(&answer).expect("text");
    let (counter, count) = answer.split_once(' ').expect("two numbers");
    Ok((counter.parse().expect("a number"), count.parse().expect("a number")))
}

/// The same, once more if a node died or moved a shard with the request under way.
async fn count_at_last(node: &Node, key: &Bytes) -> (u64, u64) {
    loop {
        match count(node, key).await {
            Err(RequestError::OutcomeUnknown { .. }) => {}
            counted => return counted.expect("counts"),
        }
    }
}

/// Checks an answer against the one before it: the same counter goes on, or a later one begins.
fn assert_follows(before: &mut (u64, u64), now: (u64, u64)) {
    let goes_on = now == (before.0, before.1 + 1);
    let is_new = now.0 > before.0 && now.1 == 1;
    assert!(goes_on || is_new, "{now:?} after {before:?}");
    *before = now;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_counted_in_one_place_through_any_node_and_anew_when_its_leader_dies() {
    let all = Arc::default();
    let mut cluster = Cluster::start_with(3, with_counter(&all)).await;
    cluster.settled(3, 0).await;
    let keys: Vec<Bytes> = (0..8).map(key).collect();
    let mut last = Vec::new();
    for key in &keys {
        let mut before = count_at_last(&cluster.nodes[0], key).await;
        for node in cluster.nodes.iter().cycle().take(30) {
            assert_follows(&mut before, count_at_last(node, key).await);
        }
        last.push(before);
    }
    let shard = cluster.nodes[0].placement().shard_of(slot(&keys[0]));
    let leads = |node: &Node| node.leads(shard);
    wait_until("the shard is led", async || cluster.nodes.iter().any(leads)).await;
    let leader = cluster.nodes.iter().position(leads).expect("a leader");
    // Without a word to the others.
    drop(cluster.nodes.remove(leader));
    for (key, before) in keys.iter().zip(&mut last) {
        for node in cluster.nodes.iter().cycle().take(10) {
            assert_follows(before, count_at_last(node, key).await);
        }
    }
    assert!(!all.open.lock().is_empty());
    cluster.shut_down().await;
    // The node that was dropped ends in the background.
    wait_until("all were told of the end", async || all.open.lock().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_leaders_move_no_counter_answers_after_the_next_one_has() {
    let all = Arc::default();
    let cluster = Cluster::start_with(3, with_counter(&all)).await;
    cluster.settled(3, 0).await;
    let stop = Arc::new(AtomicBool::new(false));
    let (nodes, stopped) = (cluster.nodes.clone(), Arc::clone(&stop));
    let moving = tokio::spawn(async move {
        for node in nodes.iter().cycle().take_while(|_| !stopped.load(Ordering::Relaxed)) {
            node.cluster().hand_over().await;
        }
    });
    let key = key(0);
    let (mut before, started) = ((0, 0), Instant::now());
    for node in cluster.nodes.iter().cycle() {
        let has_moved = all.begun.load(Ordering::SeqCst) > 3;
        if has_moved && started.elapsed() > Duration::from_secs(3) {
            break;
        }
        assert!(started.elapsed() < Duration::from_secs(60), "the shard's leader does not move");
        match count(node, &key).await {
            Ok(now) => {
                assert!(now > before, "{now:?} after {before:?}");
                before = now;
            }
            // It may have been counted.
            Err(error) => assert_eq!(error.actor(), Actor::Retry, "{error}"),
        }
    }
    stop.store(true, Ordering::Relaxed);
    moving.await.expect("moves");
    wait_until("what was lost is let go", async || all.open.lock().len() <= 1).await;
    cluster.shut_down().await;
}

/// Answers with a row, which it reads once.
struct Cache {
    lead: Lead,
    rows: Mutex<HashMap<Bytes, Bytes>>,
}

impl Route for Cache {
    const NAME: &'static str = "cache";

    async fn answer(&self, key: Bytes) -> Result<Bytes, RequestError> {
        if let Some(value) = self.rows.lock().get(&key) {
            return Ok(value.clone());
        }
        let node = self.lead.node()?;
        let row = node.get(node.table("t").await?.as_ref(), &key).await?;
        let missing = || RequestError::InvalidArgument { argument: "key", reason: "gone".into() };
        let value = row.ok_or_else(missing)?.value;
        self.rows.lock().insert(key, value.clone());
        Ok(value)
    }

    fn may_repeat(_: &[u8]) -> bool {
        true
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_method_reads_rows_and_its_errors_and_a_lack_of_it_are_told_by_every_node() {
    let with_cache = |config: &mut NodeConfig| {
        config.routes = Routes::default().with(|lead| Cache { lead, rows: Mutex::default() });
    };
    let cluster = Cluster::start_with(2, with_cache).await;
    let table = cluster.nodes[0].create_table("t", TableOptions::default()).await.expect("creates");
    for row in 0..SHARDS * 4 {
        put(&cluster.nodes[0], &table, row).await;
    }
    for node in &cluster.nodes {
        for row in 0..SHARDS * 4 {
            let value = node.route::<Cache>(slot(&key(row)), key(row)).await;
            assert_eq!(value, Ok(format!("value {row}").into()));
            let text = node.route::<Counter>(slot(&key(row)), key(row)).await;
            let text = text.expect_err("no node counts").to_string();
            assert!(text.contains(r#"has no route method "counter""#), "{text}");
        }
        let missing = node.route::<Cache>(slot(b"x"), "x").await;
        let reason = "gone".to_owned();
        assert_eq!(missing, Err(RequestError::InvalidArgument { argument: "key", reason }));
        let long = node.route::<Cache>(slot(b"x"), vec![0; ROUTE_BYTES_MAX + 1]).await;
        assert_eq!(long.map_err(|error| error.code()), Err("invalid-argument"));
    }
    cluster.shut_down().await;
}

/// Responds with the term of its leadership.
struct Term(u64);

impl Route for Term {
    const NAME: &'static str = "term";

    async fn answer(&self, _: Bytes) -> Result<Bytes, RequestError> {
        Ok(self.0.to_string().into())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_term_of_a_slot_grows_with_every_split() {
    let cluster = Cluster::start_with(3, |config| {
        config.routes = Routes::default().with(|lead: Lead| Term(lead.term()));
    })
    .await;
    let (node, slot) = (&cluster.nodes[0], slot(b"key"));
    let term = async || loop {
        match node.route::<Term>(slot, Bytes::new()).await {
            Err(RequestError::OutcomeUnknown { .. }) => {}
            term => break str::from_utf8(&term.expect("responds")).expect("text").parse::<u64>(),
        }
    };
    for _ in 0..2 {
        // A change of leader raises the parent's term above the one that it began with.
        for other in &cluster.nodes {
            other.cluster().hand_over().await;
        }
        let before = term().await.expect("a number");
        node.splits().split(node.placement().shard_of(slot), None).await.expect("splits");
        assert!(term().await.expect("a number") > before);
    }
    cluster.shut_down().await;
}
