//! Methods that block, spin or crash, on three node processes.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use breccia_prove::clients::notes::Note;
use breccia_prove::clients::service::SERVICE;
use breccia_testkit::process::{Cluster, Node, Signal, in_folder, program, serve, shards};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::{wait_for, wait_until};
use futures::future::join_all;
use prost::Message;
use serde_json::Value;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// The request of the methods in `register/src/faults.rs`.
#[derive(Clone, PartialEq, Message)]
struct Mistake {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    fault: String,
    #[prost(uint64, tag = "3")]
    millis: u64,
}

fn start(folder: &Path, options: &[&str]) -> Node {
    let mut command = serve(in_folder(Command::new(program("register")), folder), options);
    let log = File::options().create(true).append(true).open(folder.join("log")).expect("a log");
    command.args(["--memory", "64MiB", "--threads", "2", "--log", "info"]).stderr(log);
    Node::launch(folder, command)
}

fn cluster() -> Cluster {
    let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().expect("a folder")).collect();
    let mut nodes = vec![start(folders[0].path(), &["--shards", "3"])];
    for folder in &folders[1..] {
        nodes.push(start(folder.path(), &["--join", &nodes[0].peer]));
    }
    let cluster = Cluster { nodes, folders };
    cluster.wait_until_whole();
    cluster.wait_until_each_node_leads();
    cluster
}

fn has_logged(cluster: &Cluster, words: &[&str]) -> bool {
    cluster.folders.iter().any(|folder| {
        let log = std::fs::read_to_string(folder.path().join("log")).expect("a log");
        log.lines().any(|line| words.iter().all(|word| line.contains(word)))
    })
}

async fn call(
    address: String,
    path: String,
    request: impl Message + 'static,
) -> Result<(), Status> {
    let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address");
    let mut client = Grpc::new(endpoint.connect_lazy());
    client.ready().await.expect("a channel");
    let (path, codec) = (path.parse().expect("a path"), ProstCodec::<_, ()>::default());
    client.unary(Request::new(request), path, codec).await.map(drop)
}

fn provoke(
    node: &Node,
    method: &str,
    key: usize,
    fault: &str,
    millis: u64,
) -> impl Future<Output = Result<(), Status>> + use<> {
    let mistake = Mistake { key: format!("key-{key}"), fault: fault.to_owned(), millis };
    call(node.http.clone(), format!("/prove.Faults/{method}"), mistake)
}

/// Uses Redis and a healthy service through every node. Returns the longest time that it took.
async fn serve_others(nodes: &[Node], round: usize) -> Duration {
    let mut longest = Duration::ZERO;
    for node in nodes {
        let (key, begun) = (format!("other-{round}-{}", node.id()), Instant::now());
        assert_eq!(Connection::open(&node.resp).ask(&["SET", &key, "1"]), "+OK");
        let path = |method| format!("/{SERVICE}/{method}");
        let note = Note::new(key.clone(), key.clone());
        call(node.http.clone(), path("Mark"), note).await.expect("writes");
        call(node.http.clone(), path("Read"), key.clone()).await.expect("reads");
        call(node.http.clone(), path("List"), key).await.expect("reduces");
        longest = longest.max(begun.elapsed());
    }
    longest
}

fn parked(node: &Node, method: &str) -> usize {
    let calls = node.run(&["calls", "--dead", "--method", method, "--json"]).ok();
    calls.matches("\"parked\"").count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_calls_that_block_or_spin_change_no_leader_and_fail_no_other_request() {
    let cluster = cluster();
    let nodes = &cluster.nodes;
    let leaders =
        || -> Vec<Value> { shards(&nodes[0]).iter().map(|it| it["leader"].clone()).collect() };
    wait_for("the leaders of the data shards are balanced", || {
        let all = leaders();
        (0..3).all(|shard| all[shard] != all[(shard + 1) % 3])
    });
    let (before, mut rounds) = (leaders(), 0..);
    assert!(!before.contains(&Value::Null));
    for (method, fault, millis) in [
        ("Write", "spin", 3_000),
        ("Cause", "block", 5_000),
        ("Read", "block", 0),
        ("Reduce", "block", 0),
        ("Spawn", "block", 0),
        ("Send", "block", 0),
        ("Route", "block", 0),
        ("Here", "spin", 3_000),
    ] {
        for key in 0..100 {
            tokio::spawn(provoke(&nodes[key % 3], method, key, fault, millis));
        }
        let (begun, mut longest) = (Instant::now(), Duration::ZERO);
        while begun.elapsed() < Duration::from_millis(if fault == "spin" { millis } else { 1_000 })
        {
            longest = longest.max(serve_others(nodes, rounds.next().expect("a number")).await);
        }
        println!("{method} {fault}: four other requests took up to {longest:?}");
        assert_eq!(leaders(), before, "{method} {fault}");
    }
    assert!(has_logged(&cluster, &["blocking its thread", "method=Effect"]));
    wait_for("doctor names the stuck method", || {
        nodes[0].run(&["doctor"]).out.contains("of prove.Faults/Receive")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_on_every_node_at_once_disables_only_its_method() {
    let mut cluster = cluster();
    let nodes = &cluster.nodes;
    for (round, (method, fault, cause)) in [
        ("Write", "recurse", "stack overflow"),
        ("Read", "recurse-allocating", "stack overflow"),
        ("Here", "abort", "abort"),
        ("Spawn", "recurse", "stack overflow"),
        ("Stream", "abort", "abort"),
        ("Reduce", "segfault", "segmentation fault"),
        ("Route", "recurse-logging", "stack overflow"),
    ]
    .into_iter()
    .enumerate()
    {
        let calls = |fault| {
            join_all((0..9).map(move |key| provoke(&nodes[key % 3], method, key, fault, 0)))
        };
        for result in calls(fault).await {
            let error = result.expect_err("crashes");
            assert!(error.message().contains(&format!("crashed ({cause})")), "{method}: {error}");
        }
        wait_for("the crash is logged", || has_logged(&cluster, &["has crashed", method, cause]));
        serve_others(nodes, round).await;
        assert!(calls("none").await.iter().all(Result::is_err), "{method}");
        // A call that was already running may crash after the method has been enabled.
        wait_until("the method works again", async || {
            nodes[0].run(&["calls", "retry", "--method", method]).ok();
            calls("none").await.iter().all(Result::is_ok)
        })
        .await;
    }
    assert!(has_logged(&cluster, &["has crashed", "method=Write", "key-"]));
    for (sender, method) in [("Send", "Receive"), ("Cause", "Effect")] {
        provoke(&nodes[0], sender, 1, "recurse", 0).await.expect("sends");
        wait_for("the call is parked", || parked(&nodes[1], method) == 1);
        let finding = format!("has disabled prove.Faults/{method}");
        assert!(nodes[2].run(&["doctor"]).out.contains(&finding));
    }
    assert!(cluster.nodes.remove(0).end_by(Signal::TERM).success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_that_exits_the_process_ends_one_node_once() {
    let mut cluster = cluster();
    provoke(&cluster.nodes[0], "Send", 1, "exit", 0).await.expect("sends");
    let has_ended = |node: &Node| std::net::TcpStream::connect(&node.http).is_err();
    wait_for("a node ends", || cluster.nodes.iter().any(has_ended));
    let ended = cluster.nodes.iter().position(has_ended).expect("a node");
    drop(cluster.nodes.remove(ended));
    cluster.nodes.push(start(cluster.folders[ended].path(), &[]));
    cluster.wait_until_whole();
    for key in 2..10 {
        provoke(&cluster.nodes[key % 3], "Send", key, "exit", 0).await.expect("sends");
    }
    wait_for("all calls are parked", || parked(&cluster.nodes[0], "Receive") == 9);
    serve_others(&cluster.nodes, 0).await;
    assert!(has_logged(&cluster, &["has crashed", "method=Receive", "key-1", "exit"]));
}
