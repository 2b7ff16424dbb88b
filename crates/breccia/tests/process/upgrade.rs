//! Upgrades of clusters of released versions, whose binaries `BRECCIA_RELEASED` lists.

mod feed;
mod load;
mod transactions;
mod typed;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use breccia_store::key as raw;
use breccia_testkit::cluster::free_address;
use breccia_testkit::process::{
    Cluster, Node, Process, Said, Signal, breccia, in_folder, run, serve, wait_until_whole,
};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::stored::{self, Stored};
use breccia_testkit::waiting::wait_for;
use breccia_types::Level;
use serde_json::Value;
use tempfile::TempDir;

use self::feed::Consumer;
use self::load::{COUNTERS, Load};
use crate::lines::assert_fails;
use crate::released::{self, OLDER, PREVIOUS};

const NODES: usize = 3;
const ARGS: [&str; 4] = ["--memory", "64MiB", "--log", "warn"];

/// Three nodes that were started with a released version.
struct Upgrade {
    released: PathBuf,
    nodes: BTreeMap<usize, Node>,
    /// The peer address of each node, which it keeps when it restarts.
    peers: Vec<String>,
    folders: Vec<TempDir>,
}

impl Upgrade {
    fn from(version: &str) -> Self {
        let mut peers = Vec::new();
        for _ in 0..NODES {
            peers.push(free_address(&peers));
        }
        let mut cluster = Self {
            released: released::binary(version),
            nodes: BTreeMap::new(),
            peers,
            folders: (0..NODES).map(|_| tempfile::tempdir().expect("a folder")).collect(),
        };
        for at in 0..NODES {
            let mut command = cluster.old_version(at);
            command.args(if at == 0 { ["--shards", "4"] } else { ["--join", &cluster.peers[0]] });
            cluster.start(at, command);
        }
        wait_until_whole(&cluster.nodes[&0]);
        cluster
    }

    fn stop(&mut self, at: usize) {
        assert!(self.nodes.remove(&at).expect("a node").end_by(Signal::TERM).success());
    }

    /// The command that starts a node with a binary.
    fn command(&self, at: usize, binary: Command) -> Command {
        let mut command = in_folder(binary, self.folders[at].path());
        command.args(["serve", "--data", "data", "--peer", &self.peers[at]]);
        // The load may still use this address after the node has stopped. No other test has its host.
        let resp = free_address(&self.peers);
        command.args(["--http", "127.0.0.1:0", "--resp", &resp]).args(ARGS);
        command
    }

    fn new_version(&self, at: usize) -> Command {
        self.command(at, breccia(self.folders[at].path()))
    }

    fn old_version(&self, at: usize) -> Command {
        self.command(at, Command::new(&self.released))
    }

    fn start(&mut self, at: usize, command: Command) {
        self.nodes.insert(at, Node::launch(self.folders[at].path(), command));
    }

    /// Restarts a node as soon as the others can do without it.
    fn restart(&mut self, at: usize, command: Command) {
        wait_for("it may stop", || may_stop(&self.nodes[&at], &self.peers[at]));
        self.stop(at);
        self.start(at, command);
    }

    fn wait_for_level(&self, expected: Level) {
        wait_for("every shard has the level", || {
            self.nodes.values().all(|node| level(node)["level"] == expected.get())
        });
    }

    /// Asserts that the released version opens no upgraded directory, and that the other nodes
    /// reject it with a new directory and say why.
    fn assert_no_way_back(&mut self) {
        self.stop(0);
        let said = run(&mut self.old_version(0), b"");
        assert!(said.code != 0 && said.err.contains("level"), "{said:?}");
        let new = tempfile::tempdir().expect("a folder");
        let mut command = released_node(&self.released, new.path());
        command.args(["--join", &self.peers[1]]).stdout(Stdio::null());
        let _old = Process::start(&mut command).expect("the binary starts");
        wait_for("the old version is refused by name", || {
            let said = self.nodes[&1].run(&["doctor", "--json"]).out;
            said.contains("of the protocol") && said.contains("update the older node")
        });
        self.start(0, self.new_version(0));
    }

    /// Stops the nodes, and returns their data once they have applied the same commands. Two nodes
    /// can still commit a background write after the first has stopped; all then start again.
    fn stop_in_step(&mut self) -> Vec<Stored> {
        const ATTEMPTS: usize = 5;
        for _ in 0..ATTEMPTS {
            for at in 0..NODES {
                wait_until_registered(&self.nodes[&at], &self.nodes[&((at + 1) % NODES)]);
            }
            wait_until_whole(&self.nodes[&0]);
            for node in std::mem::take(&mut self.nodes).into_values() {
                node.end_by(Signal::TERM);
            }
            let read = |folder: &TempDir| stored::read(&folder.path().join("data"));
            let held = Vec::from_iter(self.folders.iter().map(read));
            let is_applied = |((_, key), _): &(&(u32, Vec<u8>), _)| *key == raw::own(b"applied");
            let applied = |node: usize| held[node].iter().filter(is_applied);
            if (1..NODES).all(|node| applied(node).eq(applied(0))) {
                return held;
            }
            self.start_together(0..NODES);
        }
        panic!("the nodes have not stopped at the same commands in {ATTEMPTS} attempts");
    }

    /// Starts nodes of this version at once, because none is ready without a majority.
    fn start_together(&mut self, nodes: Range<usize>) {
        let started: Vec<_> = std::thread::scope(|scope| {
            let launch = |at: usize| {
                let folder = self.folders[at].path();
                let command = self.new_version(at);
                scope.spawn(move || (at, Node::launch(folder, command)))
            };
            let starting = Vec::from_iter(nodes.map(launch));
            starting.into_iter().map(|node| node.join().expect("starts")).collect()
        });
        self.nodes.extend(started);
    }

    /// Stops the nodes, and asserts that their replicas are equal and have this version's level.
    fn assert_replicas_are_equal(mut self) {
        let held = stored::assert_equal(self.stop_in_step());
        let level = Level::KNOWN.get().to_be_bytes().to_vec();
        assert_eq!(held.get(&(0, raw::own(b"level"))), Some(&level), "the shard has followed");
    }
}

fn released_node(released: &Path, folder: &Path) -> Command {
    serve(in_folder(Command::new(released), folder), &ARGS)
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

/// Queries whose rows an upgrade must not change.
const QUERIES: [&str; 6] = [
    "select count(*) from t where price = paid",
    "select id, round(1.19 * qty * price, 2), coalesce(paid, price), qty * 0.1 from t order by id",
    "select id, due + interval '12 hours' from t order by id limit 3",
    "select qty from t except all select qty from t where id > 1 order by 1",
    "select qty, sum(price), round(avg(paid), 9), count(distinct due) from t group by qty order by qty",
    "select count(*) from t a join t b using (qty) where a.price > (select avg(price) from t)",
];

/// Creates the table of [`QUERIES`] with the released command line, and returns their results.
fn prepare_queries(cluster: &Upgrade) -> Vec<String> {
    let released = |arguments: &[&str], input: &[u8]| {
        let mut command = in_folder(Command::new(&cluster.released), cluster.folders[0].path());
        run(command.args(arguments).args(["--server", &cluster.nodes[&0].http]), input).ok()
    };
    let rows: Vec<_> =
        (0..20).map(|id| format!("{id},{id}.20,{id}.20,{},2026-03-02", id % 3)).collect();
    let csv = format!("id,price,paid,qty,due\n{}", rows.join("\n"));
    released(&["table", "create", "t", "--column", "price:decimal(9,2)"], b"");
    released(&["import", "t", "-", "--format", "csv", "--key", "{id}"], csv.as_bytes());
    QUERIES
        .iter()
        .map(|query| rows_of(&released(&["sql", "--format", "csv", query], b"")))
        .collect()
}

fn query_results(node: &Node) -> Vec<String> {
    QUERIES
        .iter()
        .map(|query| rows_of(&node.run(&["sql", "--format", "csv", query]).ok()))
        .collect()
}

/// Removes the header, because the releases name computed columns differently.
fn rows_of(csv: &str) -> String {
    csv.split_once('\n').expect("a header").1.to_owned()
}

#[test]
fn a_rolling_upgrade_under_load_finishes_by_itself_and_keeps_replicas_equal() {
    let mut cluster = Upgrade::from(PREVIOUS);
    let old_results = prepare_queries(&cluster);
    typed::import(&cluster.nodes[&0]);
    let mut consumer = Consumer::start(&cluster.released, &cluster.nodes[&0]);
    let addresses = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let tell = |cluster: &Upgrade| {
        *addresses.lock() = cluster.nodes.values().map(|node| node.resp.clone()).collect();
    };
    tell(&cluster);
    let load = Load::start(Arc::clone(&addresses));
    for (step, at) in [1, 0, 2].into_iter().enumerate() {
        cluster.restart(at, cluster.new_version(at));
        tell(&cluster);
        let enough = load.acknowledged.load(Ordering::SeqCst) + 40;
        wait_for("the load keeps up", || load.acknowledged.load(Ordering::SeqCst) >= enough);
        // Old and new nodes must continue each other's cursors and transactions.
        for (via, node) in &cluster.nodes {
            consumer.catch_up(node);
            transactions::assert_accepted(node, &format!("step_{step}_{via}"));
        }
        if step + 1 < NODES {
            let upgraded = &cluster.nodes[&at];
            typed::assert_rejected(upgraded);
            assert_fails(&upgraded.run(&["upgrade", "finish"]), 4, &[&cluster.peers[2]]);
            assert_eq!(level(upgraded)["level"], Level::PREVIOUS_RELEASE.get());
        }
    }
    cluster.wait_for_level(Level::KNOWN);
    assert_eq!(query_results(&cluster.nodes[&0]), old_results);
    typed::assert_accepted(&cluster.nodes[&1], &cluster.nodes[&2]);

    let (acknowledged, unknown) = load.end();
    let mut client = Connection::open(&cluster.nodes[&2].resp);
    let read = |counter: u64| client.ask(&["GET", &format!("counter-{counter}")]).parse::<u64>();
    let counted: u64 = (0..COUNTERS).map(read).map(|found| found.unwrap_or(0)).sum();
    let possible = acknowledged..=acknowledged + unknown;
    assert!(possible.contains(&counted), "{counted} of {possible:?}");
    consumer.assert_complete(&cluster.nodes[&2]);
    wait_until_whole(&cluster.nodes[&0]);
    cluster.assert_no_way_back();
    cluster.assert_replicas_are_equal();
}

#[test]
fn a_held_upgrade_can_be_rolled_back_until_it_is_finished() {
    let mut cluster = Upgrade::from(PREVIOUS);
    typed::import(&cluster.nodes[&0]);
    // One node suffices to hold the upgrade, also against the last node that starts.
    let mut holding = cluster.new_version(0);
    holding.arg("--hold-upgrade");
    cluster.restart(0, holding);
    for at in [1, 2] {
        cluster.restart(at, cluster.new_version(at));
    }
    wait_for("every node runs the new version", || {
        cluster.nodes[&2].run(&["upgrade"]).ok().contains("the upgrade is held")
    });
    assert!(cluster.nodes[&1].run(&["doctor"]).out.contains("breccia upgrade finish"));
    typed::assert_rejected(&cluster.nodes[&2]);
    cluster.nodes[&2].run(&["put", "redis", "held", "written"]).ok();

    cluster.restart(2, cluster.old_version(2));
    assert_eq!(Connection::open(&cluster.nodes[&2].resp).ask(&["GET", "held"]), "written");
    cluster.restart(2, cluster.new_version(2));
    wait_for("the upgrade is finished", || cluster.nodes[&1].run(&["upgrade", "finish"]).code == 0);
    typed::assert_accepted(&cluster.nodes[&0], &cluster.nodes[&2]);
}

fn assert_refused(said: &Said, peers: &[String]) {
    assert!(peers.iter().any(|peer| said.err.contains(peer)), "{said:?}");
    assert_fails(said, 4, &["stop all nodes", "to 0.4.0"]);
}

#[test]
fn an_older_cluster_is_upgraded_only_with_all_nodes_stopped_and_serves_keys_with_a_majority() {
    let mut cluster = Upgrade::from(OLDER);
    let old_results = prepare_queries(&cluster);
    let new = tempfile::tempdir().expect("a folder");
    let mut joining = serve(breccia(new.path()), &["--join", &cluster.peers[0]]);
    assert_refused(&run(&mut joining, b""), &cluster.peers);
    cluster.stop(2);
    assert_refused(&run(&mut cluster.new_version(2), b""), &cluster.peers);
    // The attempt has done no harm.
    cluster.start(2, cluster.old_version(2));
    wait_until_whole(&cluster.nodes[&0]);
    assert_eq!(Connection::open(&cluster.nodes[&2].resp).ask(&["INCR", "counter"]), ":1");

    // The last writes are only in the logs, which the new version replays.
    for node in std::mem::take(&mut cluster.nodes).into_values() {
        node.end_by(Signal::KILL);
    }
    cluster.start_together(0..2);
    assert_eq!(Connection::open(&cluster.nodes[&1].resp).ask(&["INCR", "counter"]), ":2");
    cluster.wait_for_level(Level::PREVIOUS_RELEASE);
    assert_fails(&cluster.nodes[&0].run(&["sql", QUERIES[0]]), 6, &["breccia upgrade"]);
    assert!(cluster.nodes[&0].run(&["upgrade"]).ok().contains("does not respond"));

    cluster.start(2, cluster.new_version(2));
    cluster.wait_for_level(Level::KNOWN);
    assert_eq!(query_results(&cluster.nodes[&2]), old_results);
    wait_until_whole(&cluster.nodes[&0]);
    cluster.assert_no_way_back();
    cluster.assert_replicas_are_equal();
}

#[test]
fn a_node_of_this_version_joins_the_previous_release_only_if_its_upgrade_is_finished() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let older = Node::launch(old.path(), released_node(&released::binary(OLDER), old.path()));
    older.run(&["put", "redis", "key", "old"]).ok();
    assert!(older.end_by(Signal::TERM).success());
    let previous = Node::launch(old.path(), released_node(&released::binary(PREVIOUS), old.path()));
    let joining = || serve(breccia(new.path()), &["--join", &previous.peer, "--memory", "64MiB"]);
    assert_refused(&run(&mut joining(), b""), std::slice::from_ref(&previous.peer));

    previous.run(&["upgrade", "finish"]).ok();
    wait_for("the shards have followed", || {
        level(&previous)["level"] == Level::PREVIOUS_RELEASE.get()
    });
    let joined = Node::launch(new.path(), joining());
    assert_eq!(Connection::open(&joined.resp).ask(&["GET", "key"]), "old");
}

#[test]
fn a_new_cluster_has_nothing_to_upgrade() {
    let cluster = Cluster::start();
    let status = level(&cluster.nodes[1]);
    assert_eq!(
        (&status["level"], &status["next_level"]),
        (&Level::KNOWN.get().into(), &Value::Null),
        "{status}"
    );
    let said = cluster.nodes[0].run(&["upgrade", "finish"]).ok();
    assert!(said.contains("the highest that these versions support"), "{said}");
    // A replica that hears late of the newest entries is not up to date for a moment.
    wait_for("each node can be stopped", || {
        cluster.nodes[0].run(&["upgrade"]).ok().matches("yes").count() == 3
    });
}
