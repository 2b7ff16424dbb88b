//! Functions that block or recurse, and what other calls notice of them.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use breccia_node::{Node, NodeConfig};
use breccia_shard::commit::Lane;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::limits::{ASYNC_THREADS_MAX, LOST_THREADS_MIN};
use breccia_toolkit::{
    AnyService, CallError, Calls, Partition, PartitionError, Plain, Result, Service, Services,
    Transaction,
};
use futures::future::join_all;
use tokio::task::JoinHandle;

use crate::support::{NAME, ask};

/// As many blocking methods as it takes to make a node unhealthy.
const BLOCKING: [&str; LOST_THREADS_MIN / ASYNC_THREADS_MAX] = ["A", "B", "C", "D"];

/// Blocks functions until the test opens it.
#[derive(Default)]
struct Gate {
    is_open: AtomicBool,
    arrivals: AtomicUsize,
}

struct Gated {
    gate: Arc<Gate>,
    counts: Plain<String, u64>,
}

impl Gated {
    fn add(&self, tx: &mut Transaction<'_>, name: String) -> Result<u64> {
        let count = self.counts.get(tx, &name)?.unwrap_or_default() + 1;
        self.counts.put(tx, &name, &count);
        Ok(count)
    }

    fn block<T>(&self, result: T) -> T {
        self.gate.arrivals.fetch_add(1, SeqCst);
        while !self.gate.is_open.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(200));
        }
        result
    }

    fn recurse(&self, tx: &mut Transaction<'_>, name: String) -> Result<u64> {
        self.counts
            .get(tx, &name)?
            .map_or_else(|| Ok(std::hint::black_box(self.recurse(tx, name)?) + 1), Ok)
    }
}

fn key(name: &String) -> Result<Partition, PartitionError> {
    Partition::of::<String>("name", name)
}

/// Opens a node with one shard, but not its services.
async fn node() -> (Node, Services, Arc<Gate>) {
    let gate = Arc::new(Gate::default());
    let shared = Arc::clone(&gate);
    let mut service = Service::new(NAME, &[], move |tables| Gated {
        gate: Arc::clone(&shared),
        counts: tables.plain("counts"),
    })
    .write("Add", key, Gated::add)
    .write("Recurse", key, Gated::recurse)
    .write("Block", key, |gated, tx, name| gated.block(gated.add(tx, name)))
    .write("Dawdle", key, |gated, tx, name| {
        let count = gated.add(tx, name)?;
        std::thread::sleep(Duration::from_millis(
            [0, 15, 130][usize::try_from(count % 3).expect("small")],
        ));
        Ok(count)
    })
    .read("Get", key, |gated, view, name| Ok(gated.counts.get(view, &name)?.unwrap_or(0)));
    for name in BLOCKING {
        service =
            service.here(name, |gated, _, _: String| Box::pin(async { gated.block(Ok(0_u64)) }));
    }
    let services = Services::new([Arc::new(service) as Arc<dyn AnyService>]);
    let mut config = NodeConfig { shards: Some(1), threads: 2, ..NodeConfig::in_memory() };
    services.extend(&mut config);
    (Node::open(config).await.expect("opens"), services, gate)
}

async fn open() -> (Node, Calls, Arc<Gate>) {
    let (node, services, gate) = node().await;
    services.open(&node).await.expect("opens");
    (node.clone(), services.calls(node), gate)
}

fn start(calls: &Calls, method: &'static str, name: &str) -> JoinHandle<Result<u64, CallError>> {
    let (calls, name) = (calls.clone(), name.to_owned());
    tokio::spawn(async move { ask(&calls, method, &name, None).await })
}

async fn error_of(calls: &Calls, method: &str, name: &str) -> String {
    ask::<u64>(calls, method, name, None).await.expect_err("fails").to_string()
}

fn keys_of_one_lane(count: usize) -> Vec<String> {
    let lane = |name: &String| Lane::of(key(name).expect("a key").slot());
    let names = (0..).map(|number: u32| number.to_string());
    names.filter(|name| lane(name) == lane(&"0".to_owned())).take(count).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_write_holds_back_only_its_own_key_and_runs_once() {
    let ((node, calls, gate), names) = (open().await, keys_of_one_lane(2));
    let slow = start(&calls, "Block", &names[0]);
    wait_until("the function runs", async || gate.arrivals.load(SeqCst) == 1).await;
    let next = start(&calls, "Add", &names[0]);
    for count in 1..=5 {
        assert_eq!(ask::<u64>(&calls, "Add", &names[1], None).await.expect("adds"), count);
    }
    assert!(!slow.is_finished() && !next.is_finished());
    gate.is_open.store(true, SeqCst);
    assert_eq!(slow.await.expect("ends").expect("adds"), 1);
    assert_eq!(next.await.expect("ends").expect("adds"), 2);
    assert_eq!(gate.arrivals.load(SeqCst), 1);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_and_fast_writes_in_one_lane_keep_the_order_of_each_key() {
    let ((node, calls, _), names) = (open().await, keys_of_one_lane(5));
    let method = |number| if number % 4 == 0 { "Add" } else { "Dawdle" };
    // The first request creates the lanes. After that, calls are queued as they are polled.
    ask::<u64>(&calls, "Add", "first", None).await.expect("adds");
    let asking =
        (0..100).map(|number| ask::<u64>(&calls, method(number), &names[number % 5], None));
    for (number, count) in (0..).zip(join_all(asking).await) {
        assert_eq!(count.expect("adds"), number / 5 + 1, "call {number}");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_methods_fail_fast_and_too_many_stuck_threads_make_the_node_unhealthy() {
    let (node, calls, gate) = open().await;
    for method in BLOCKING {
        (0..ASYNC_THREADS_MAX + 10).for_each(|_| drop(start(&calls, method, "k")));
    }
    assert!(node.is_ready());
    assert!(error_of(&calls, "Block", "k").await.contains("ran for more than 10s"));
    let stuck = || node.reports().method_health().iter().map(|it| it.stuck_calls).sum::<u64>();
    wait_until("all calls are stuck", async || stuck() > LOST_THREADS_MIN as u64).await;
    wait_until("the node is unhealthy", async || !node.is_ready()).await;
    assert!(error_of(&calls, "Block", "k").await.contains("with this key is still running"));
    assert!(error_of(&calls, "A", "k").await.contains("all 64 threads of the method are stuck"));
    assert_eq!(gate.arrivals.load(SeqCst), LOST_THREADS_MIN + 1);
    assert_eq!(ask::<u64>(&calls, "Add", "k", None).await.expect("adds"), 1);

    gate.is_open.store(true, SeqCst);
    wait_until("no call is stuck", async || node.reports().method_health().is_empty()).await;
    assert_eq!(ask::<u64>(&calls, "Block", "k", None).await.expect("adds"), 2);
    ask::<u64>(&calls, "A", "k", None).await.expect("returns");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recursion_that_reads_rows_fails_only_its_call() {
    let (node, calls, _) = open().await;
    assert!(error_of(&calls, "Recurse", "k").await.contains("panicked: stack overflow"));
    assert_eq!(node.reports().method_health(), []);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_waits_until_the_services_are_open() {
    let (node, services, _) = node().await;
    let mut reading = start(&services.calls(node.clone()), "Get", "k");
    let early = tokio::time::timeout(Duration::from_millis(2_500), &mut reading).await;
    assert!(early.is_err(), "{early:?}");
    services.open(&node).await.expect("opens");
    assert_eq!(reading.await.expect("ends").expect("reads"), 0);
    node.shutdown().await;
}
