//! `stats`, `compact`, `slow` and SLOWLOG on three nodes.

use std::time::Duration;

use breccia_testkit::process::{Cluster, Node, Signal};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

fn json(node: &Node, args: &[&str]) -> Value {
    serde_json::from_str(&node.run(&[args, &["--json"]].concat()).ok()).expect("JSON")
}

fn sum(list: &Value, field: &str) -> u64 {
    list.as_array().expect("a list").iter().flat_map(|item| item[field].as_u64()).sum()
}

#[test]
fn stats_find_the_garbage_and_the_keys_of_a_table_and_compact_removes_the_garbage() {
    let mut cluster = Cluster::start();
    let node = &cluster.nodes[1];
    let mut redis = Connection::open(&node.resp);
    let noise = |seed: u64| -> String {
        (1..200)
            .map(|at| (seed * 1_000 + at).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string())
            .collect()
    };
    for number in 0..100 {
        assert_eq!(
            redis.ask(&["SET", &format!("short{number}"), &noise(number), "PX", "1"]),
            "+OK"
        );
    }
    assert_eq!(redis.ask(&["SET", "large", &noise(100)]), "+OK");
    assert_eq!(redis.ask(&["SET", "hot", "1"]), "+OK");
    for _ in 0..60 {
        redis.ask(&["GET", "hot"]);
    }
    let stats = json(&cluster.nodes[2], &["stats", "redis", "--exact"]);
    let (table, total) = (&stats["tables"][0], &stats["tables"][0]["total"]);
    assert!(total["rows"] == 2 && total["expired_bytes"].as_u64() > Some(300_000), "{stats}");
    assert!(
        table["largest"][0]["key"] == "large" && stats["busiest"][0]["key"] == "hot",
        "{stats}"
    );

    assert_eq!(
        sum(&json(node, &["compact", "redis", "--prefix", "x"])["replicas"], "before_bytes"),
        0
    );
    let replicas = &json(node, &["compact", "redis"])["replicas"];
    assert_eq!(replicas.as_array().map(Vec::len), Some(4 * 3));
    assert!(sum(replicas, "after_bytes") * 5 < sum(replicas, "before_bytes"), "{replicas}");
    assert_eq!(json(node, &["stats"])["tables"][0]["total"]["expired_bytes"], 0);

    // Other replicas answer for the shards of a lost node, but its busy keys are missing.
    let lost = cluster.nodes.remove(0);
    let warning = format!("{} is not included", lost.peer);
    lost.end_by(Signal::KILL);
    wait_for("the lost node is reported", || {
        let said = cluster.nodes[0].run(&["stats"]);
        said.code == 5 && said.err.contains(&warning) && said.out.contains("large")
    });
}

#[test]
fn the_space_of_a_dropped_table_is_freed_without_compact() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--shards", "1"]);
    let file_bytes = || -> u64 {
        let entries = std::fs::read_dir(folder.path().join("data/db")).expect("lists").flatten();
        let files = entries.filter(|entry| entry.file_name().to_string_lossy().contains(".sst"));
        files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
    };
    let mut random = StdRng::seed_from_u64(1);
    node.run(&["table", "create", "pages"]).ok();
    for key in 0..4 {
        let mut value = vec![0_u8; 750_000];
        random.fill(value.as_mut_slice());
        node.run_with(&["put", "pages", &key.to_string(), "-"], &value).ok();
    }
    // This moves the rows from the write buffer into files.
    node.run(&["compact", "pages"]).ok();
    assert!(file_bytes() >= 3_000_000);

    node.run(&["table", "drop", "pages"]).ok();
    wait_for("the files are removed", || file_bytes() < 750_000);
}

#[test]
fn a_write_that_waits_for_a_majority_is_slow_in_replication_even_if_it_was_forwarded() {
    let cluster = Cluster::start();
    let mut connections: Vec<_> =
        cluster.nodes.iter().map(|node| Connection::open(&node.resp)).collect();
    // The leader keeps the stages of a forwarded write only if it is slow by its own threshold.
    for redis in &mut connections {
        assert_eq!(redis.ask(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]), "+OK");
    }
    for redis in &mut connections {
        assert_eq!(redis.ask(&["SET", "key", "secret value"]), "+OK");
    }
    // One node leads the shard, so two have forwarded their write.
    let slow = json(&cluster.nodes[0], &["slow"]);
    let requests = slow["requests"].as_array().expect("requests");
    let writes: Vec<_> = requests.iter().filter(|it| it["operation"] == "SET").collect();
    let has = |write: &Value, stage| {
        write["stages"].as_array().expect("stages").iter().any(|it| it["stage"] == stage)
    };
    assert!(writes.len() == 3 && writes.iter().any(|write| has(write, "forward")), "{slow}");
    for write in writes {
        assert!(write["key"] == "key" && has(write, "fsync") && has(write, "apply"), "{write}");
        assert_eq!(Some(sum(&write["stages"], "micros")), write["micros"].as_u64());
    }
    assert!(!slow.to_string().contains("secret"), "{slow}");

    let mut redis = Connection::open(&cluster.nodes[0].resp);
    assert_eq!(redis.ask(&["CONFIG", "SET", "slowlog-log-slower-than", "250000"]), "+OK");
    assert_eq!(redis.ask(&["SLOWLOG", "RESET"]), "+OK");
    redis.ask(&["BLPOP", "nothing", "0.3"]);
    cluster.nodes[1..].iter().for_each(|node| node.signal(Signal::STOP));
    redis.send(&[vec!["SET", "key", "late"]]).expect("sent");
    std::thread::sleep(Duration::from_millis(500));
    cluster.nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    redis.reply().expect("a reply");
    let mut cli = std::process::Command::new("redis-cli");
    let listed =
        cli.args(["-u", &format!("redis://{}", cluster.nodes[0].resp), "SLOWLOG", "GET"]).output();
    let listed = String::from_utf8(listed.expect("redis-cli runs").stdout).expect("text");
    assert!(listed.contains("\nSET\nkey\n127.0.0.1:") && !listed.contains("BLPOP"), "{listed}");
    let slow = json(&cluster.nodes[0], &["slow"]);
    let mut requests = slow["requests"].as_array().expect("requests").iter();
    let late = requests.find(|it| it["operation"] == "SET").expect("the write");
    let longest = late["stages"][0]["stage"].as_str();
    assert!(matches!(longest, Some("replication" | "forward" | "retry")), "{late}");
}
