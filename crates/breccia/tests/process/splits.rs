//! Splits through the command line, with Redis clients, and under losses of power.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use breccia_testkit::process::{Node, Signal, SmallDisk, start, wait_until_whole};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tempfile::TempDir;

use crate::disk::Disk;

const KEYS: usize = 40;

fn json(node: &Node, args: &[&str]) -> Value {
    serde_json::from_str(&node.run(&[args, &["--json"]].concat()).ok()).expect("JSON")
}

/// Pushes the number of a round to every list, in one pipeline. Returns `None` if the node is gone.
fn push_round(connection: &mut Connection, round: usize) -> Option<()> {
    let push = |key| vec!["RPUSH".to_owned(), format!("list:{key}"), format!("{round:0100}")];
    connection.send(&(0..KEYS).map(push).collect::<Vec<_>>())?;
    for _ in 0..KEYS {
        assert_eq!(connection.reply()?, format!(":{}", round + 1));
    }
    Some(())
}

/// Checks that each list has the acknowledged rounds, and removes a further one.
#[track_caller]
fn assert_rounds(connection: &mut Connection, rounds: usize) {
    assert_eq!(connection.ask(&["DBSIZE"]), format!(":{KEYS}"));
    let audit = "
        local list = redis.call('LRANGE', KEYS[1], 0, -1)
        for at, round in ipairs(list) do assert(tonumber(round) == at - 1) end
        assert(#list <= ARGV[1] + 1)
        redis.call('LTRIM', KEYS[1], 0, ARGV[1] - 1)
        return redis.call('LLEN', KEYS[1])";
    for key in (0..KEYS).map(|key| format!("list:{key}")) {
        let length = connection.ask(&["EVAL", audit, "1", &key, &rounds.to_string()]);
        assert_eq!(length, format!(":{rounds}"), "{key}");
    }
}

#[test]
fn pipelines_watches_and_blocked_clients_do_not_notice_splits() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--shards", "1"]);
    let [mut pusher, mut blocked, mut watcher, mut other] =
        [(); 4].map(|()| Connection::open(&node.resp));
    assert_eq!(watcher.ask(&["WATCH", "watched"]), "+OK");
    assert_eq!(blocked.ask(&["SELECT", "3"]), "+OK");
    blocked.send(&[vec!["BLMOVE", "jobs", "taken", "LEFT", "LEFT", "0"]]).expect("sends");
    let stop = AtomicBool::new(false);
    let rounds = std::thread::scope(|scope| {
        let pushing = scope.spawn(|| {
            let rounds = (0..).take_while(|round| *round < 30 || !stop.load(Ordering::Relaxed));
            rounds.map(|round| push_round(&mut pusher, round).expect("replies")).count()
        });
        let said =
            [&["split", "s0", "--at", "9000"][..], &["split", "--to", "5"]].map(|it| node.run(it));
        stop.store(true, Ordering::Relaxed);
        let [one, many] = said.map(|said| said.ok());
        assert!(one.contains("is now s1 (slots 0-8999) and s2 (slots 9000-16383)"), "{one}");
        assert!(many.starts_with("5 shards\nshards are split automatically above 32"), "{many}");
        pushing.join().expect("pushes")
    });
    assert_rounds(&mut other, rounds);
    assert_eq!(
        [&["SELECT", "3"][..], &["RPUSH", "jobs", "job"]].map(|it| other.ask(it)),
        ["+OK", ":1"]
    );
    let transaction = [&["MULTI"][..], &["SET", "watched", "1"], &["EXEC"]];
    assert_eq!(transaction.map(|it| watcher.ask(it)), ["+OK", "+QUEUED", "*1"]);
    assert!(blocked.reply().expect("a reply").ends_with("job"));
    assert_eq!(node.metric("breccia_shard_splits_total"), 4);
    assert_eq!(json(&node, &["split", "--above", "never"])["above_bytes"], Value::Null);
}

/// Splits shards until there are this many, and waits until they are trimmed.
fn split_to(node: &Node, shards: usize) {
    node.run(&["split", "--to", &shards.to_string()]).ok();
    let is_trimmed = || json(node, &["split"])["unfinished"].as_array().is_none_or(Vec::is_empty);
    wait_for("the shards are trimmed", is_trimmed);
}

/// Interrupts one split after another, each `stride` changes of the disk later than the last.
fn interrupt_splits(stride: usize) {
    let seed: u64 = rand::random();
    eprintln!("seed {seed}");
    let (disk, mut random) = (Disk::new(), StdRng::seed_from_u64(seed));
    let mut node = disk.start_node(&["--shards", "1"]);
    let mut connection = Connection::open(&node.resp);
    push_round(&mut connection, 0).expect("replies");
    let before = disk.changes();
    split_to(&node, 2);
    let changes = disk.changes() - before;
    eprintln!("a split makes {changes} changes");

    let steps = (random.random_range(1..=stride)..changes).step_by(stride);
    for (step, round) in steps.zip(1..) {
        push_round(&mut connection, round).expect("replies");
        node.run(&["split", "--to", &(round + 2).to_string(), "--no-wait"]).ok();
        disk.kill_after(step);
        // A split may make fewer changes than the first one did.
        let deadline = Instant::now() + Duration::from_secs(5);
        let mut is_alive = || connection.send(&[vec!["PING"]]).and_then(|()| connection.reply());
        while is_alive().is_some() && Instant::now() < deadline {
            std::thread::park_timeout(Duration::from_millis(10));
        }
        node.end_by(Signal::KILL);
        // One time in three, only the process dies.
        if random.random_ratio(2, 3) {
            disk.lose_power(Some(&mut random));
        }
        node = disk.start_node(&[]);
        connection = Connection::open(&node.resp);
        assert_rounds(&mut connection, round + 1);
        split_to(&node, round + 2);
        assert_rounds(&mut connection, round + 1);
    }
}

#[test]
fn splits_survive_crashes_and_losses_of_power() {
    interrupt_splits(17);
}

#[test]
#[ignore = "takes minutes: `make prove-splits` runs it"]
fn splits_survive_a_crash_or_a_loss_of_power_at_every_step() {
    interrupt_splits(1);
}

/// Starts a cluster with one shard, and waits until that has three replicas.
fn cluster_of_one_shard(nodes: usize) -> (Vec<Node>, Vec<TempDir>) {
    let folders: Vec<_> = (0..nodes).map(|_| tempfile::tempdir().expect("a folder")).collect();
    let first = Node::start_with(folders[0].path(), &["--shards", "1", "--memory", "64MiB"]);
    let others = folders[1..].iter().map(|folder| start(folder.path(), Some(&first.peer)));
    let mut nodes: Vec<_> = others.collect();
    nodes.insert(0, first);
    wait_until_whole(&nodes[0]);
    (nodes, folders)
}

/// Splits shards under load, while one node is stopped for half of the time.
fn split_beside_a_slow_node(splits: usize) {
    let (nodes, _folders) = cluster_of_one_shard(3);
    let sent = || nodes.iter().map(|it| it.metric("breccia_snapshots_sent_total")).sum::<u64>();
    let (sent_before, stop) = (sent(), AtomicBool::new(false));
    assert!(sent_before > 0, "the first replicas were filled by snapshots");
    let mut connection = Connection::open(&nodes[0].resp);
    let rounds = std::thread::scope(|scope| {
        let stalling = scope.spawn(|| {
            let rounds = (0..).take_while(|_| !stop.load(Ordering::Relaxed));
            let push_and_stall = |round| {
                push_round(&mut connection, round).expect("replies");
                for signal in [Signal::STOP, Signal::CONT] {
                    nodes[2].signal(signal);
                    std::thread::park_timeout(Duration::from_millis(100));
                }
            };
            rounds.map(push_and_stall).count()
        });
        let splitting = scope.spawn(|| (2..=splits + 1).for_each(|to| split_to(&nodes[0], to)));
        let split = splitting.join();
        stop.store(true, Ordering::Relaxed);
        split.and(stalling.join()).expect("splits and pushes")
    });
    wait_until_whole(&nodes[0]);
    assert_eq!(sent(), sent_before);
    assert_rounds(&mut connection, rounds);
}

#[test]
fn splits_send_no_snapshot_to_a_slow_node() {
    split_beside_a_slow_node(5);
}

#[test]
#[ignore = "takes minutes: `make prove-splits` runs it"]
fn a_hundred_splits_send_no_snapshot_to_a_slow_node() {
    split_beside_a_slow_node(100);
}

#[test]
fn a_paused_leader_of_the_parent_returns_nothing_old_after_a_child_has_written() {
    let (nodes, _folders) = cluster_of_one_shard(4);
    let listed = json(&nodes[0], &["nodes"]);
    let mut listed = listed.as_array().expect("nodes").iter();
    let leader = listed.find(|node| node["leaders"] == 1).expect("a leader");
    let (paused, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|it| leader["peer"] == it.peer);
    let (paused, other) = (paused[0], others[0]);
    let mut reader = Connection::open(&paused.resp);
    assert_eq!([&["SET", "k", "old"][..], &["GET", "k"]].map(|it| reader.ask(it)), ["+OK", "old"]);

    paused.signal(Signal::STOP);
    wait_for("the paused node is drained", || other.run(&["drain", &paused.peer]).code == 0);
    split_to(other, 2);
    assert_eq!(Connection::open(&other.resp).ask(&["SET", "k", "new"]), "+OK");
    // The request is already waiting when the former leader continues.
    reader.send(&[vec!["GET", "k"]]).expect("sends");
    paused.signal(Signal::CONT);
    let reply = reader.reply();
    assert!(reply.as_ref().is_none_or(|it| it == "new" || it.starts_with('-')), "{reply:?}");
}

#[test]
fn a_split_waits_for_enough_disk_space() {
    let [original, folder] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let store = original.path().join("store").display().to_string();
    let node = Node::start_with(
        original.path(),
        &["--shards", "2", "--backup-url", &store, "--backup-key", "none"],
    );
    let (mut connection, mut random) = (Connection::open(&node.resp), StdRng::seed_from_u64(1));
    for key in 0..300 {
        let value: String = (0..100_000).map(|_| random.random_range('!'..='~')).collect();
        assert_eq!(connection.ask(&["SET", &key.to_string(), &value]), "+OK");
    }
    // A later flush or compaction would take the space that remains above the reserve.
    node.run(&["compact", "redis"]).ok();
    // A restored node has no log, whose cleanup would take space and then free more.
    node.run(&["backup", "now"]).ok();
    drop(node);
    let disk = SmallDisk::mount(folder.path(), 256);
    let node =
        disk.start_node(&["--restore", &store, "--disk-reserve", "8MiB", "--memory", "64MiB"]);
    let mut connection = Connection::open(&node.resp);
    // The disk must not be full even briefly, because the node would then try to free space.
    let fill = "fallocate --length $(($(stat -f -c '%a * %S' .) - (12 << 20))) filler";
    let script = format!("cd /proc/{}/cwd/data && {fill}", node.id());
    let filled = std::process::Command::new("sh").args(["-c", &script]).status();
    assert!(filled.expect("runs").success());
    node.run(&["split", "--to", "4", "--no-wait"]).ok();
    let blocked = || node.run(&["doctor"]).out.contains("MiB free on node");
    wait_for("doctor names the obstacle", blocked);
    assert_eq!(node.metric("breccia_blocked_splits"), 2);
    assert_eq!(connection.ask(&["SET", "0", "still writable"]), "+OK");
    disk.enlarge(512);
    wait_for("the splits continue", || json(&node, &["split"])["shards"] == 4);
    assert_eq!(connection.ask(&["DBSIZE"]), ":300");
}

#[test]
fn unordered_scans_return_every_key_once_even_across_a_split() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--shards", "40"]);
    let mut connection = Connection::open(&node.resp);
    let keys: Vec<_> = (0..12_000).map(|key| format!("{key:05}")).collect();
    let sets: Vec<_> = keys.iter().map(|key| vec!["SET", key, "v"]).collect();
    for sets in sets.chunks(500) {
        connection.send(sets).expect("sends");
        sets.iter().for_each(|_| assert_eq!(connection.reply().expect("a reply"), "+OK"));
    }
    let [ordered, unordered] = [&[][..], &["--unordered"]]
        .map(|more| node.run(&[&["export", "redis", "--rows-only"], more].concat()).ok());
    assert_ne!(ordered, unordered);
    let mut lines: Vec<_> = unordered.lines().collect();
    lines.sort_unstable();
    assert!(lines.into_iter().eq(ordered.lines()));

    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    for page in 0.. {
        assert_eq!(connection.ask(&["SCAN", &cursor, "COUNT", "1000"]), "*2");
        let mut next = || connection.reply().expect("a reply");
        cursor = next();
        let count = next().trim_start_matches('*').parse().expect("a count");
        found.extend(std::iter::repeat_with(next).take(count));
        // The scan is reading the first of these shards, and has yet to reach the second.
        if let Some(shard) = ["s3", "s30"].get(page) {
            node.run(&["split", shard]).ok();
        }
        if cursor == "0" {
            break;
        }
    }
    found.sort_unstable();
    assert_eq!(found, keys);
}
