//! Clusters of real processes, through every front end.

use std::path::Path;
use std::time::{Duration, Instant};

use breccia_testkit::cluster::free_address;
use breccia_testkit::data::random_ascii;
use breccia_testkit::effort::repetitions;
use breccia_testkit::process::{
    Cluster, Node, Signal, kill_together, run_with, shards, start_again, wait_until_whole,
};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use serde_json::Value;

#[test]
fn what_is_written_through_one_node_is_read_through_every_other() {
    let cluster = Cluster::start();
    cluster.nodes[0].run(&["table", "create", "t"]).ok();
    for (at, node) in cluster.nodes.iter().enumerate() {
        node.run(&["put", "t", &format!("key-{at}"), &format!("value {at}")]).ok();
    }
    for node in &cluster.nodes {
        for at in 0..3 {
            let row = node.run(&["get", "t", &format!("key-{at}")]).ok();
            assert_eq!(row.trim_end(), format!("value {at}"));
        }
        wait_for("a replica has the row", || {
            let stale = node.run(&["get", "t", "key-2", "--stale", "5s"]);
            stale.code == 0 && stale.out.trim_end() == "value 2"
        });
        let scanned = node.run(&["scan", "t", "--json"]).ok();
        assert_eq!(scanned.lines().count(), 3, "{scanned}");
        let mut client = Connection::open(&node.resp);
        assert_eq!(client.ask(&["SET", "counter", "5"]), "+OK");
        assert_eq!(client.ask(&["INCR", "counter"]), ":6");
        // Of the two other nodes, one at least has it: a majority does.
        wait_for("the node knows that there are three replicas", || {
            Connection::open(&node.resp).ask(&["WAIT", "1", "0"]) == ":1"
        });
    }
    let nodes: Value =
        serde_json::from_str(&cluster.nodes[2].run(&["nodes", "--json"]).ok()).expect("JSON");
    let addresses = nodes.as_array().expect("nodes").iter().map(|node| node["resp"].as_str());
    let mut addresses: Vec<_> =
        addresses.map(|resp| resp.expect("an address").to_owned()).collect();
    let mut expected: Vec<_> = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
    addresses.sort_unstable();
    expected.sort_unstable();
    assert_eq!(addresses, expected);
    let findings = cluster.nodes[1].run(&["doctor", "--json"]).ok();
    let findings: Vec<Value> = serde_json::from_str(&findings).expect("JSON");
    let messages: Vec<_> = findings.iter().map(|finding| finding["message"].as_str()).collect();
    assert_eq!(messages, [Some("has no backups configured")]);
}

#[test]
fn a_node_killed_under_load_loses_nothing_and_the_others_serve_within_seconds() {
    let mut cluster = Cluster::start();
    let survivor = cluster.nodes[1].resp.clone();
    let mut client = Connection::open(&survivor);
    let mut longest = Duration::ZERO;
    let mut acknowledged = Vec::new();
    let rows = repetitions(600, 2_000);
    for row in 0..rows {
        if row == rows / 4 {
            let killed = cluster.nodes.remove(0);
            killed.end_by(Signal::KILL);
        }
        let start = Instant::now();
        let reply = client.ask(&["SET", &format!("k{row}"), &row.to_string()]);
        longest = longest.max(start.elapsed());
        if reply == "+OK" {
            acknowledged.push(row);
        }
    }
    assert!(acknowledged.len() >= rows - 10, "{} of {rows} were acknowledged", acknowledged.len());
    assert!(longest < Duration::from_secs(10), "a write took {longest:?}");
    let findings = cluster.nodes[1].run(&["doctor"]);
    assert_eq!(findings.code, 6, "{findings:?}");
    assert!(findings.out.contains("does not respond"), "{}", findings.out);
    for node in &cluster.nodes {
        let mut client = Connection::open(&node.resp);
        for row in &acknowledged {
            let reply = client.ask(&["GET", &format!("k{row}")]);
            assert_eq!(reply, row.to_string(), "row {row}");
        }
    }

    // The same node comes back by itself, without being told whom to join.
    let back = start_again(cluster.folders[0].path());
    let address = back.resp.clone();
    cluster.nodes.push(back);
    cluster.wait_until_whole();
    let mut client = Connection::open(&address);
    for row in &acknowledged {
        assert_eq!(client.ask(&["GET", &format!("k{row}")]), row.to_string(), "row {row}");
    }
}

/// Starts three nodes at peer addresses that no other test can take while they are down.
fn cluster_on_private_addresses() -> Cluster {
    let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().expect("a folder")).collect();
    let mut nodes: Vec<Node> = Vec::new();
    for folder in &folders {
        let peer = free_address(&[]);
        let mut args = vec!["--memory", "64MiB", "--log", "warn", "--peer", &peer];
        match nodes.first() {
            Some(first) => args.extend(["--join", &first.peer]),
            None => args.extend(["--shards", "4"]),
        }
        let node = Node::start_with(folder.path(), &args);
        nodes.push(node);
    }
    let cluster = Cluster { nodes, folders };
    cluster.wait_until_whole();
    cluster
}

/// The first node had not yet written down that the third had joined when it was killed, and
/// could not answer it afterwards.
#[test]
fn any_two_nodes_go_on_after_all_were_killed() {
    let mut cluster = cluster_on_private_addresses();
    assert_eq!(Connection::open(&cluster.nodes[0].resp).ask(&["SET", "k", "v"]), "+OK");
    let peers: Vec<_> = cluster.nodes.iter().map(|node| node.peer.clone()).collect();
    let folders: Vec<_> = cluster.folders.iter().map(|folder| folder.path().to_owned()).collect();
    let start_at = &|at: usize| {
        let args = ["--memory", "64MiB", "--log", "warn", "--peer", &peers[at]];
        Node::start_with(&folders[at], &args)
    };
    for pair in [[0, 2], [1, 2], [0, 1]] {
        kill_together(std::mem::take(&mut cluster.nodes));
        let [one, other] = std::thread::scope(|scope| {
            let starting = pair.map(|at| scope.spawn(move || start_at(at)));
            starting.map(|node| node.join().expect("starts"))
        });
        for node in [&one, &other] {
            wait_for("it is read", || Connection::open(&node.resp).ask(&["GET", "k"]) == "v");
        }
        let third = start_at(3 - pair.iter().sum::<usize>());
        cluster.nodes = vec![one, other, third];
        cluster.wait_until_whole();
    }
}

#[test]
fn a_cluster_aware_client_is_told_where_a_slot_is_and_any_other_is_served() {
    let cluster = Cluster::start();
    cluster.wait_until_each_node_leads();
    let mut leaders = std::collections::BTreeSet::new();
    for node in &cluster.nodes {
        let mut aware = Connection::open(&node.resp);
        aware.ask(&["CLUSTER", "NODES"]);
        let mut plain = Connection::open(&node.resp);
        let mut moved = 0;
        for key in 0..40 {
            let key = format!("k{key}");
            assert_eq!(plain.ask(&["SET", &key, "v"]), "+OK");
            let reply = aware.ask(&["GET", &key]);
            if let Some(address) = reply.strip_prefix("-MOVED ").and_then(|r| r.split(' ').nth(1)) {
                moved += 1;
                leaders.insert(address.to_owned());
                let mut there = Connection::open(address);
                there.ask(&["CLUSTER", "NODES"]);
                assert_eq!(there.ask(&["GET", &key]), "v");
            } else {
                assert_eq!(reply, "v");
            }
        }
        assert!((1..40).contains(&moved), "{moved} of 40 keys are elsewhere");
    }
    assert!(leaders.len() >= 2, "{leaders:?}");
}

#[test]
fn three_nodes_in_one_process_serve_and_find_their_data_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let args = [
        "dev",
        "--nodes",
        "3",
        "--http",
        "127.0.0.1:0",
        "--resp",
        "127.0.0.1:0",
        "--memory",
        "192MiB",
    ];
    let node = Node::spawn(folder.path(), &args);
    node.run(&["table", "create", "t"]).ok();
    node.run(&["put", "t", "k", "v"]).ok();
    wait_for("three nodes hold every shard", || {
        shards(&node).iter().all(|shard| shard["replicas"].as_array().map(Vec::len) == Some(3))
    });
    assert!(node.end_by(Signal::TERM).success());
    let node = Node::spawn(folder.path(), &args);
    assert_eq!(node.run(&["get", "t", "k"]).ok().trim_end(), "v");
    assert!(node.end_by(Signal::TERM).success());
}

#[test]
fn of_a_data_directory_and_its_copy_only_one_runs() {
    let mut cluster = Cluster::start();
    let first = cluster.nodes[0].peer.clone();
    let copy = tempfile::tempdir().expect("a folder");
    let from = cluster.folders[2].path().join("data");
    // A running node could delete or replace files during the copy.
    cluster.nodes[2].signal(Signal::STOP);
    let copied = std::process::Command::new("cp")
        .args(["-r"])
        .arg(&from)
        .arg(copy.path())
        .status()
        .expect("copies");
    cluster.nodes[2].signal(Signal::CONT);
    assert!(copied.success());
    cluster.wait_until_whole();
    for database in ["db", "log"] {
        // The lock is the other process's.
        let _ = std::fs::remove_file(copy.path().join("data").join(database).join("LOCK"));
    }
    let args = [
        "serve",
        "--data",
        "data",
        "--http",
        "127.0.0.1:0",
        "--resp",
        "127.0.0.1:0",
        "--memory",
        "64MiB",
        "--join",
        &first,
    ];
    let said = run_with(copy.path(), &args, b"");
    assert_ne!(said.code, 0);
    assert!(said.err.contains("copied"), "{}", said.err);

    let args = &args[..args.len() - 2];
    drop(cluster.nodes.pop());
    let _copy = start_again(copy.path());
    let said = run_with(cluster.folders[2].path(), args, b"");
    assert_ne!(said.code, 0, "the copy has taken its place");
    assert!(said.err.contains("copy of the node's data directory"), "{}", said.err);
}

/// How much of snapshots is on its way to a node that keeps its data in this folder.
fn arriving_bytes(folder: &Path) -> u64 {
    // Folders come and go while they are looked through.
    let list = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten();
    let snapshots = list(&folder.join("data/snapshots/incoming"));
    let files = snapshots.flat_map(|snapshot| list(&snapshot.path()).collect::<Vec<_>>());
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Waits until a snapshot is on its way, and then until so much of it has come, or all of it,
/// so that it is being installed. Whether one came.
fn wait_for_arrival(folder: &Path, bytes: u64) -> bool {
    let start = Instant::now();
    let mut seen = 0;
    // The driver alone waits five seconds before it treats a silent node as replaced.
    while start.elapsed() < Duration::from_secs(20) {
        let now = arriving_bytes(folder);
        if now > bytes || now < seen {
            return true;
        }
        seen = now;
        std::thread::park_timeout(Duration::from_micros(if seen == 0 { 2_000 } else { 300 }));
    }
    false
}

#[test]
fn a_node_killed_while_snapshots_fill_it_is_read_right_or_not_at_all_as_soon_as_it_is_back() {
    const KEYS: u32 = 12;
    const BALLAST: u32 = 6_144;
    let folders: Vec<_> = (0..2).map(|_| tempfile::tempdir().expect("a folder")).collect();
    // At full speed, a busy machine can finish a copy before the test has seen it.
    let start_sender = |folder: &Path, more: &[&str]| {
        let args = ["--memory", "64MiB", "--log", "warn", "--copy-bandwidth", "3MiB/s"];
        Node::start_with(folder, &[&args, more].concat())
    };
    let first = start_sender(folders[0].path(), &["--shards", "4"]);
    // A leader reuses an export for a minute, so the second node's must already have the ballast.
    put_ballast(&first, BALLAST);
    let second = start_sender(folders[1].path(), &["--join", &first.peer]);
    wait_for("the second node's copies no longer use the bandwidth", || {
        shards(&first).iter().all(|shard| {
            let replicas = shard["replicas"].as_array().expect("replicas");
            replicas.iter().filter(|replica| replica["lag"] == 0).count() == 2
        })
    });
    let mut client = Connection::open(&first.resp);
    let mut write_all = |value: &str| {
        for key in 0..KEYS {
            assert_eq!(client.ask(&["SET", &format!("k{key}"), value]), "+OK");
        }
        Instant::now()
    };
    write_all("before");
    let address = free_address(&[]);
    let mut kills = 0;
    for bytes in [0, 4 << 20, u64::MAX] {
        // Each time a new node, in the place of the one before, whose copies it gets.
        let folder = tempfile::tempdir().expect("a folder");
        let start_third = || {
            let mut args = vec!["--memory", "64MiB", "--log", "warn", "--join", &first.peer];
            args.extend(["--peer", &address]);
            Node::start_with(folder.path(), &args)
        };
        let third = start_third();
        let has_come = wait_for_arrival(folder.path(), bytes);
        kills += u32::from(has_come);
        drop(third);
        let value = format!("after {kills} kills");
        let written = write_all(&value);
        let third = start_third();
        let mut through_it = Connection::open(&third.resp);
        for key in 0..KEYS {
            assert_eq!(through_it.ask(&["GET", &format!("k{key}")]), value, "key {key}");
        }
        for key in 0..KEYS / 3 {
            let is_long_ago = written.elapsed() > Duration::from_millis(300);
            let said = third.run(&["get", "redis", &format!("k{key}"), "--stale", "300ms"]);
            assert_ne!(said.code, 1, "key {key} is there: {said:?}");
            if is_long_ago && said.code == 0 {
                assert_eq!(said.out.trim_end(), value, "key {key} is no older than it may be");
            }
        }
        wait_until_whole(&first);
    }
    assert_eq!(kills, 3, "the node was killed while it was filled in every round");
    let mut through_second = Connection::open(&second.resp);
    assert_eq!(through_second.ask(&["DBSIZE"]), format!(":{}", BALLAST + KEYS));
}

/// It came back as a member like any other, and was given votes just before its process ended.
#[test]
fn an_emptied_node_that_is_not_heard_for_a_while_still_leaves() {
    let cluster = Cluster::start();
    let [first, _, last] = &cluster.nodes[..] else { panic!("three nodes") };
    first.run(&["drain", &last.peer]).ok();
    let told = || {
        let nodes = first.run(&["nodes", "--json"]).ok();
        let nodes: Value = serde_json::from_str(&nodes).expect("JSON");
        let mut nodes = nodes.as_array().expect("nodes").iter();
        nodes.find(|node| node["peer"] == last.peer.as_str()).cloned()
    };
    let is_leaving = || told().map(|node| node["leaving"] == true);
    assert_eq!(is_leaving(), Some(true));
    // At once, though the node itself learns a little later that its replicas are gone.
    assert_eq!(told().expect("its process runs")["shards"], 0);
    last.signal(Signal::STOP);
    wait_for("it is forgotten", || is_leaving().is_none());
    last.signal(Signal::CONT);
    wait_for("it is heard again", || is_leaving().is_some());
    assert_eq!(is_leaving(), Some(true));
}

/// So many rows of 4 KiB that do not compress well.
fn put_ballast(node: &Node, rows: u32) {
    let mut client = Connection::open(&node.resp);
    let value = |row: u32| random_ascii(row.into(), 4_096);
    let set = |row: u32| vec!["SET".to_owned(), format!("ballast-{row}"), value(row)];
    for batch in 0..rows / 256 {
        let rows = batch * 256..(batch + 1) * 256;
        client.send(&rows.clone().map(set).collect::<Vec<_>>()).expect("sends");
        for _ in rows {
            assert_eq!(client.reply().as_deref(), Some("+OK"));
        }
    }
}
