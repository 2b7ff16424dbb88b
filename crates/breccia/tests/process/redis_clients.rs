//! The clients that people have, against three nodes: those that know Redis Cluster and those
//! that do not. `make test ALL=1` installs them.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use breccia_testkit::process::{Cluster, Node, Process, Signal, shards};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;

const KEYS: usize = 50;
/// How long the libraries may take in all.
const LIBRARIES_WITHIN: Duration = Duration::from_secs(90);
/// So many more writes show that a program goes on.
const WRITES: usize = 10;
/// A library, what runs it, and the program in `clients` that uses it.
const LIBRARIES: [(&str, &str, &str); 3] = [
    ("redis-py", "/usr/bin/python3", "writer.py"),
    ("ioredis", "node", "writer.js"),
    ("node-redis", "node", "writer.js"),
];

/// Runs a program to its end, and gives what it wrote.
fn ran(program: &str, arguments: &[&str]) -> String {
    let run = Command::new(program).args(arguments).output();
    let Output { status, stdout, stderr } =
        run.unwrap_or_else(|error| panic!("{program}: {error}; `make test ALL=1` installs it"));
    let (out, err) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    assert!(status.success(), "{program} {arguments:?} ended with {status}: {out}{err}");
    out.into_owned()
}

/// A cluster in which every node leads some slots.
fn spread_cluster() -> Cluster {
    let cluster = Cluster::start();
    wait_for("every node leads slots", || {
        let shards = shards(cluster.nodes.first().expect("a node"));
        let data = shards.iter().filter(|shard| shard["name"] != "meta");
        let leaders: BTreeSet<_> = data.filter_map(|shard| shard["leader"].as_str()).collect();
        leaders.len() == cluster.nodes.len()
    });
    cluster
}

fn port(address: &str) -> &str {
    address.rsplit_once(':').expect("a port").1
}

#[test]
fn redis_cli_reads_and_writes_through_any_node_whether_or_not_it_follows_slots() {
    let cluster = spread_cluster();
    for (at, node) in cluster.nodes.iter().enumerate() {
        let port = port(&node.resp);
        for key in 0..KEYS {
            let (plain, following) = (format!("p{at}-{key}"), format!("c{at}-{key}"));
            assert_eq!(ran("redis-cli", &["-p", port, "set", &plain, "1"]).trim(), "OK");
            let followed = ran("redis-cli", &["-c", "-p", port, "set", &following, "1"]);
            assert!(followed.trim().ends_with("OK"), "{followed}");
        }
    }
    let last = cluster.nodes.last().expect("a node");
    for at in 0..cluster.nodes.len() {
        for key in 0..KEYS {
            let port = port(&last.resp);
            let plain = ran("redis-cli", &["-p", port, "get", &format!("c{at}-{key}")]);
            let following = ran("redis-cli", &["-c", "-p", port, "get", &format!("p{at}-{key}")]);
            assert_eq!((plain.trim(), following.trim()), ("1", "1"));
        }
    }
}

#[test]
fn redis_benchmark_drives_a_cluster_and_a_single_node_of_it() {
    let cluster = spread_cluster();
    let port = port(&cluster.nodes.last().expect("a node").resp);
    let tests = ["-t", "set,get,incr", "-n", "2000", "-c", "20", "-r", "1000", "--csv"];
    for cluster_mode in [&["--cluster"][..], &[]] {
        let arguments = [&["-p", port][..], cluster_mode, &tests].concat();
        let report = ran("redis-benchmark", &arguments);
        for test in ["SET", "GET", "INCR"] {
            assert!(report.contains(&format!("\"{test}\",")), "{report}");
        }
        assert!(!report.contains("ERR") && !report.contains("MOVED"), "{report}");
    }
}

const REDIS_PY: &str = r#"
import sys
from redis.cluster import RedisCluster
from redis import Redis
host, port = sys.argv[1].rsplit(":", 1)
cluster = RedisCluster(host=host, port=int(port), decode_responses=True)
assert len(cluster.get_nodes()) == 3, cluster.get_nodes()
for key in range(300):
    assert cluster.set(f"key-{key}", key)
    assert cluster.incr(f"count-{port}-{key}") == 1
several = cluster.mget_nonatomic([f"key-{key}" for key in range(300)])  # by slot, not as asked
assert sorted(map(int, several)) == list(range(300))
with cluster.pipeline() as pipeline:
    for key in range(300):
        pipeline.get(f"key-{key}")
    assert pipeline.execute() == [str(key) for key in range(300)]
plain = Redis(host=host, port=int(port), decode_responses=True)
assert [plain.get(f"key-{key}") for key in range(300)] == [str(key) for key in range(300)]
assert plain.delete(*[f"key-{key}" for key in range(300)]) == 300
assert all(cluster.get(f"key-{key}") is None for key in range(300))
print("done")
"#;

#[test]
fn redis_py_finds_the_leaders_of_a_cluster_and_a_plain_connection_sees_the_same() {
    let cluster = spread_cluster();
    for node in &cluster.nodes {
        let said = ran("/usr/bin/python3", &["-c", REDIS_PY, &node.resp]);
        assert_eq!(said.trim(), "done");
    }
}

/// A program that writes through a library until its input ends, and then reads what was
/// acknowledged. It fails if something is lost, or at an error that nobody is prepared for.
struct Writer {
    name: String,
    process: Process,
    acknowledged: Arc<AtomicUsize>,
}

impl Writer {
    /// Two for each library, one of which follows slots, that know these nodes.
    fn of_every_kind(nodes: &[&str]) -> Vec<Self> {
        let both = |library| ["plain", "cluster"].map(|mode| Self::start(library, mode, nodes));
        LIBRARIES.into_iter().flat_map(both).collect()
    }

    fn start(library: (&str, &str, &str), mode: &str, nodes: &[&str]) -> Self {
        let (library, program, script) = library;
        let name = format!("{library}-{mode}-{}-", port(nodes.first().expect("a node")));
        let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients");
        let modules = Path::new(env!("CARGO_TARGET_TMPDIR")).join("clients/node_modules");
        let mut command = Command::new(program);
        command
            .arg(programs.join(script))
            .args([library, mode, &name])
            .args(nodes)
            .env("NODE_PATH", modules)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = Process::start(&mut command)
            .unwrap_or_else(|error| panic!("{program}: {error}; `make test ALL=1` installs it"));
        let told = BufReader::new(process.pipes().stdout.take().expect("piped"));
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&acknowledged);
        std::thread::spawn(move || {
            for _ in told.lines().map_while(Result::ok) {
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { name, process, acknowledged }
    }

    fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::Relaxed)
    }
}

/// Waits until each of them has written more.
fn wait_for_writes(writers: &mut [Writer], deadline: Instant) {
    let before: Vec<_> = writers.iter().map(Writer::acknowledged).collect();
    for (writer, before) in writers.iter_mut().zip(before) {
        while writer.acknowledged() < before + WRITES {
            let ended = writer.process.ended().expect("waits");
            assert!(ended.is_none(), "{} ended: {ended:?}", writer.name);
            assert!(Instant::now() < deadline, "{} hangs", writer.name);
            std::thread::park_timeout(Duration::from_millis(20));
        }
    }
}

#[test]
fn libraries_go_on_through_a_node_that_dies_and_one_without_room() {
    let mut cluster = spread_cluster();
    let deadline = Instant::now() + LIBRARIES_WITHIN;
    let nodes: Vec<_> = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
    let nodes: Vec<_> = nodes.iter().map(String::as_str).collect();
    let mut writers = Writer::of_every_kind(&nodes);
    wait_for_writes(&mut writers, deadline);
    cluster.nodes.pop().expect("a node").end_by(Signal::KILL);
    wait_for_writes(&mut writers, deadline);

    // It comes back, and is to leave more room than its disk has.
    let folder = cluster.folders.last().expect("a folder").path();
    let reserve = ["--disk-reserve", "1000TiB", "--memory", "64MiB", "--log", "warn"];
    let full = Node::start_with(folder, &reserve);
    assert_eq!(full.metric("breccia_read_only"), 1);
    wait_for("the node says that the cluster answers, or ioredis does not connect", || {
        let state = Connection::open(&full.resp).ask(&["CLUSTER", "INFO"]);
        state.contains("cluster_state:ok")
    });
    writers.extend(Writer::of_every_kind(&[&full.resp]));
    wait_for_writes(&mut writers, deadline);

    for writer in &mut writers {
        drop(writer.process.pipes().stdin.take());
    }
    for writer in &mut writers {
        let ended = writer.process.wait(deadline.saturating_duration_since(Instant::now()));
        let ended = ended.expect("waits").unwrap_or_else(|| panic!("{} hangs", writer.name));
        assert!(ended.success(), "{} ended: {ended}", writer.name);
    }
}
