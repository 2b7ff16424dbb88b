//! From each released version to this one, node by node, while clients write.
//!
//! `BRECCIA_RELEASED` lists the binaries of those versions, separated by colons.

mod feed;
mod transactions;
mod typed;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use breccia_store::key as raw;
use breccia_testkit::effort::repetitions;
use breccia_testkit::process::{
    Cluster, Node, Process, Signal, in_folder, run, serve, wait_until_whole,
};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::stored;
use breccia_testkit::waiting::wait_for;
use serde_json::Value;
use tempfile::TempDir;

use self::feed::Consumer;
use crate::released;

const NODES: usize = 3;
/// The level of this version.
const LEVEL: u8 = breccia_types::Level::KNOWN.get().to_le_bytes()[0];
const DELIFEQ: [&str; 3] = ["DELIFEQ", "lock", "mine"];
/// The level that introduced that command.
const DELIFEQ_LEVEL: u64 = 5;
const ARGS: [&str; 4] = ["--memory", "64MiB", "--log", "warn"];
/// The orders in which nodes are upgraded. The released versions take turns, so that a further
/// release does not lengthen the tests.
const ORDERS: [[usize; NODES]; 6] =
    [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// Adds one to counters, through any node, until told to stop.
struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    unknown: Arc<AtomicU64>,
    thread: std::thread::JoinHandle<()>,
}

const COUNTERS: u64 = 32;

impl Load {
    fn start(addresses: Arc<parking_lot::Mutex<Vec<String>>>) -> Self {
        let (stop, acknowledged, unknown) = (
            Arc::<AtomicBool>::default(),
            Arc::<AtomicU64>::default(),
            Arc::<AtomicU64>::default(),
        );
        let (stopped, done, lost) = (stop.clone(), acknowledged.clone(), unknown.clone());
        let thread = std::thread::spawn(move || {
            let mut connection = None;
            for round in 0_usize.. {
                if stopped.load(Ordering::SeqCst) {
                    return;
                }
                let open = || {
                    let addresses = addresses.lock();
                    let address = addresses.get(round % addresses.len().max(1))?;
                    std::net::TcpStream::connect(address).ok()?;
                    Some(Connection::open(address))
                };
                let Some(mut open) = connection.take().or_else(open) else {
                    std::thread::park_timeout(Duration::from_millis(5));
                    continue;
                };
                let counter = format!("counter-{}", round as u64 % COUNTERS);
                let command = ["INCR", &counter].map(str::to_owned).to_vec();
                let reply = open.send(&[command]).and_then(|()| open.reply());
                match reply {
                    Some(reply) if reply.starts_with(':') => {
                        done.fetch_add(1, Ordering::SeqCst);
                        connection = Some(open);
                        std::thread::park_timeout(Duration::from_millis(repetitions(10, 0)));
                    }
                    // The node is gone, or says why it did not; it may have been done.
                    _ => {
                        lost.fetch_add(1, Ordering::SeqCst);
                    }
                }
            }
        });
        Self { stop, acknowledged, unknown, thread }
    }

    /// How many were acknowledged, and of how many the outcome is not known.
    fn end(self) -> (u64, u64) {
        self.stop.store(true, Ordering::SeqCst);
        self.thread.join().expect("the clients end");
        (self.acknowledged.load(Ordering::SeqCst), self.unknown.load(Ordering::SeqCst))
    }
}

fn level(node: &Node) -> Value {
    serde_json::from_str(&node.run(&["upgrade", "--json"]).ok()).expect("JSON")
}

/// Whether the others can do without a node, as one of them says.
fn may_stop(asked: &Node, peer: &str) -> bool {
    let status = level(asked);
    let mut nodes = status["nodes"].as_array().expect("nodes").iter();
    nodes.any(|node| node["peer"] == peer && node["needed_by"] == Value::Array(Vec::new()))
}

/// Waits until another node knows the addresses of a restarted node. They are written to the meta
/// shard in the background, and a node that stops earlier would miss that write.
fn wait_until_registered(restarted: &Node, other: &Node) {
    wait_for("the restarted node has registered its addresses", || {
        let listed = other.run(&["nodes", "--json"]).ok();
        let listed: Vec<Value> = serde_json::from_str(&listed).expect("JSON");
        listed.iter().any(|node| node["peer"] == restarted.peer && node["resp"] == restarted.resp)
    });
}

fn released_node(released: &Path, folder: &Path, more: &[&str]) -> Command {
    serve(in_folder(Command::new(released), folder), more)
}

/// Starts a version of a lower level after the upgrade. It does not open a node's data directory,
/// and with a new directory the other nodes reject it and say why.
fn assert_no_way_back(released: &Path, folder: &Path, other: &Node, old_level: u64) {
    let said = run(&mut released_node(released, folder, &ARGS), b"");
    // The first version does not know levels.
    let reason = if old_level == 1 { "the applied position" } else { "level" };
    assert!(said.code != 0 && said.err.contains(reason), "{said:?}");
    let new = tempfile::tempdir().expect("a folder");
    let mut command = released_node(released, new.path(), &["--join", &other.peer]);
    let _old = Process::start(command.stdout(Stdio::null())).expect("the binary starts");
    wait_for("the old version is refused by name", || {
        let said = other.run(&["doctor", "--json"]).out;
        said.contains("of the protocol") && said.contains("update the older node")
    });
}

/// Starts a version of the same level after the upgrade: it serves as a member again.
fn assert_way_back(released: &Path, folder: &Path, other: &Node) {
    let old = Node::launch(folder, released_node(released, folder, &ARGS));
    wait_until_whole(other);
    wait_for("it serves the rows", || old.run(&["get", "redis", "counter-0"]).code == 0);
    assert!(old.end_by(Signal::TERM).success());
}

/// Starts a cluster of a released version, and returns its nodes and its level.
fn start_released(released: &Path, folders: &[TempDir]) -> (BTreeMap<usize, Node>, u64) {
    let mut nodes: BTreeMap<usize, Node> = BTreeMap::new();
    for (at, folder) in folders.iter().enumerate() {
        let first = nodes.get(&0).map(|node| node.peer.clone());
        let mut args = ARGS.to_vec();
        match &first {
            Some(peer) => args.extend(["--join", peer]),
            None => args.extend(["--shards", "4"]),
        }
        nodes
            .insert(at, Node::launch(folder.path(), released_node(released, folder.path(), &args)));
    }
    wait_until_whole(&nodes[&0]);
    let has_levels = !nodes[&0].run(&["upgrade"]).err.contains("does not know this call");
    let old_level = if has_levels { level(&nodes[&0])["level"].as_u64() } else { Some(1) };
    (nodes, old_level.expect("a level"))
}

/// Checks that the first upgraded node rejects what the old nodes could not apply.
fn assert_new_features_wait(node: &Node, old_level: u64) {
    if old_level < breccia_types::Level::TRANSACTIONS.get().into() {
        transactions::assert_rejected(node);
        let has_snapshots = old_level >= breccia_types::Level::SQL_PARAMETERS.get().into();
        transactions::assert_query_needs_no_gate(node, has_snapshots);
    }
    typed::import(node);
    if old_level < breccia_types::Level::TYPED_TABLES.get().into() {
        typed::assert_rejected(node);
    }
}

/// Checks that the level stays as it was until the upgrade is finished, and finishes it.
fn finish(nodes: &BTreeMap<usize, Node>, old_level: u64) {
    let next_level = if old_level < LEVEL.into() { LEVEL.into() } else { Value::Null };
    wait_for("all know the new level", || level(&nodes[&0])["next_level"] == next_level);
    let status = level(&nodes[&0]);
    assert_eq!(status["level"], old_level, "{status}");
    if old_level < DELIFEQ_LEVEL {
        let refused = Connection::open(&nodes[&2].resp).ask(&DELIFEQ);
        assert!(refused.contains("the cluster's upgrade is not finished"), "{refused}");
    }
    nodes[&1].run(&["upgrade", "finish"]).ok();
    wait_for("every shard uses the new level", || {
        nodes.values().all(|node| level(node)["level"] == LEVEL)
    });
    transactions::assert_accepted(&nodes[&2]);
    typed::assert_accepted(&nodes[&1], &nodes[&2]);
}

fn upgrade_in(order: [usize; NODES], released: &Path) {
    let folders: Vec<_> = (0..NODES).map(|_| tempfile::tempdir().expect("a folder")).collect();
    let (mut nodes, old_level) = start_released(released, &folders);
    let has_decimals = old_level >= breccia_types::Level::EXACT_QUERIES.get().into();
    let old_results = has_decimals.then(|| prepare_queries(&nodes[&0]));
    let has_feeds = old_level >= breccia_types::Level::TABLE_RULES.get().into();
    let mut consumer = has_feeds.then(|| Consumer::start(released, &nodes[&0]));
    let addresses = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let tell = |nodes: &BTreeMap<usize, Node>| {
        *addresses.lock() = nodes.values().map(|node| node.resp.clone()).collect();
    };
    tell(&nodes);
    let load = Load::start(Arc::clone(&addresses));
    for (step, at) in order.into_iter().enumerate() {
        if let Some(asked) = step.checked_sub(1).and_then(|before| nodes.get(&order[before])) {
            wait_for("it may stop", || may_stop(asked, &nodes[&at].peer));
            if step == 1 {
                let early = asked.run(&["upgrade", "finish"]);
                assert!(early.code == 4 && early.err.contains(&nodes[&at].peer), "{early:?}");
            }
        }
        let old = nodes.remove(&at).expect("a node");
        tell(&nodes);
        assert!(old.end_by(Signal::TERM).success());
        nodes.insert(at, Node::start_with(folders[at].path(), &ARGS));
        tell(&nodes);
        let enough = 40 * (step as u64 + 1);
        wait_for("the load keeps up", || load.acknowledged.load(Ordering::SeqCst) >= enough);
        if step == 0 {
            assert_new_features_wait(&nodes[&at], old_level);
        }
        // Old and new nodes must run each other's stages, with the results of the old version.
        if let Some(expected) = old_results.as_ref().filter(|_| step < NODES - 1) {
            nodes.values().for_each(|node| assert_eq!(query_results(node), *expected));
        }
        // Old and new nodes must continue each other's cursors.
        if let Some(consumer) = &mut consumer {
            nodes.values().for_each(|node| consumer.catch_up(node));
        }
    }
    finish(&nodes, old_level);
    let (acknowledged, unknown) = load.end();
    assert!(acknowledged > 100, "{acknowledged} were acknowledged");
    let mut client = Connection::open(&nodes[&2].resp);
    assert_eq!(client.ask(&DELIFEQ), ":0");
    let read = |counter: u64| client.ask(&["GET", &format!("counter-{counter}")]).parse::<u64>();
    let counted: u64 = (0..COUNTERS).map(read).map(|found| found.unwrap_or(0)).sum();
    let possible = acknowledged..=acknowledged + unknown;
    assert!(possible.contains(&counted), "{counted} of {possible:?}");
    if let Some(consumer) = consumer {
        consumer.assert_complete(&nodes[&2]);
    }
    wait_until_whole(&nodes[&0]);
    let [late, other, _] = order;
    assert!(nodes.remove(&late).expect("a node").end_by(Signal::TERM).success());
    if old_level < LEVEL.into() {
        assert_no_way_back(released, folders[late].path(), &nodes[&other], old_level);
    } else {
        assert_way_back(released, folders[late].path(), &nodes[&other]);
    }
    // It has done no harm.
    nodes.insert(late, Node::start_with(folders[late].path(), &ARGS));
    wait_until_registered(&nodes[&late], &nodes[&other]);
    wait_until_whole(&nodes[&0]);
    for node in std::mem::take(&mut nodes).into_values() {
        node.end_by(Signal::TERM);
    }
    let held = stored::assert_equal(folders.iter().map(|it| stored::read(&it.path().join("data"))));
    assert_eq!(held.get(&(0, raw::own(b"level"))), Some(&vec![0, LEVEL]), "the shard has followed");
    assert_eq!(held.get(&(0, raw::own(b"position"))), None, "one record says how far it is");
}

/// Queries whose plans or results depend on the feature level.
const QUERIES: [&str; 6] = [
    "select count(*) from t where price = paid",
    "select id, round(1.19 * qty * price, 2), coalesce(paid, price), qty * 0.1 from t order by id",
    "select id, due + interval '12 hours' from t order by id limit 3",
    "select qty from t except all select qty from t where id > 1 order by 1",
    "select qty, sum(price), avg(paid), count(distinct due) from t group by qty order by qty",
    "select count(*) from t a join t b using (qty) where a.price > (select avg(price) from t)",
];

/// Creates the table of [`QUERIES`], and returns their results.
fn prepare_queries(node: &Node) -> Vec<String> {
    let rows: Vec<_> =
        (0..20).map(|id| format!("{id},{id}.20,{id}.20,{},2026-03-02", id % 3)).collect();
    let csv = format!("id,price,paid,qty,due\n{}", rows.join("\n"));
    node.run(&["table", "create", "t", "--column", "price:decimal(9,2)"]).ok();
    node.run_with(&["import", "t", "-", "--format", "csv", "--key", "{id}"], csv.as_bytes()).ok();
    query_results(node)
}

fn query_results(node: &Node) -> Vec<String> {
    QUERIES.iter().map(|query| node.run(&["sql", "--format", "csv", query]).ok()).collect()
}

/// Upgrades in one of the orders, from each released version whose turn it is.
fn upgrade_in_turn(turn: usize) {
    let binaries = released::binaries();
    let turns = binaries.iter().cycle().take(ORDERS.len().max(binaries.len()));
    for released in turns.skip(turn).step_by(ORDERS.len()) {
        println!("upgrading from {}", released.display());
        upgrade_in(ORDERS[turn], released);
    }
}

#[test]
fn a_rolling_upgrade_under_load_keeps_replicas_equal_in_the_order_012() {
    upgrade_in_turn(0);
}

#[test]
fn a_rolling_upgrade_under_load_keeps_replicas_equal_in_the_order_021() {
    upgrade_in_turn(1);
}

#[test]
fn a_rolling_upgrade_under_load_keeps_replicas_equal_in_the_order_102() {
    upgrade_in_turn(2);
}

#[test]
fn a_rolling_upgrade_under_load_keeps_replicas_equal_in_the_order_120() {
    upgrade_in_turn(3);
}

#[test]
fn a_rolling_upgrade_under_load_keeps_replicas_equal_in_the_order_201() {
    upgrade_in_turn(4);
}

#[test]
fn a_rolling_upgrade_under_load_keeps_replicas_equal_in_the_order_210() {
    upgrade_in_turn(5);
}

#[test]
fn a_new_cluster_has_nothing_to_upgrade() {
    let cluster = Cluster::start();
    let status = level(&cluster.nodes[1]);
    assert_eq!(
        (&status["level"], &status["next_level"]),
        (&LEVEL.into(), &Value::Null),
        "{status}"
    );
    let said = cluster.nodes[0].run(&["upgrade", "finish"]).ok();
    assert!(said.contains("the highest that these versions support"), "{said}");
    // A replica that hears late of the newest entries is not up to date for a moment.
    wait_for("each node can be stopped", || {
        cluster.nodes[0].run(&["upgrade"]).ok().matches("yes").count() == 3
    });
}
