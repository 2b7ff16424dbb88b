//! Imports from a running redis-server.

use std::collections::BTreeSet;
use std::fs::{File, read_to_string};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use breccia_testkit::process::{Node, Process, Said, breccia};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::{PATIENCE, wait_for};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

/// A redis-server, or the program that `BRECCIA_REDIS_SERVER` names.
struct Redis {
    address: String,
    _process: Process,
}

impl Redis {
    fn start(folder: &Path, options: &[&str]) -> Self {
        let program = std::env::var("BRECCIA_REDIS_SERVER").unwrap_or("redis-server".to_owned());
        // Another test may take the port before the server does.
        for _ in 0..10 {
            let address = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr());
            let address = address.expect("a free port");
            let mut command = Command::new(&program);
            command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
            command.args(["--save", ""]).args(options).current_dir(folder).stdout(Stdio::piped());
            let mut process = Process::start(&mut command).expect("redis-server is installed");
            let log = BufReader::new(process.pipes().stdout.as_mut().expect("piped"));
            if log.lines().map_while(Result::ok).any(|line| line.contains("Ready to accept")) {
                return Self { address: address.to_string(), _process: process };
            }
        }
        panic!("{program} does not start");
    }

    fn url(&self) -> String {
        format!("redis://{}", self.address)
    }
}

/// An import that has finished its first copy and follows the changes.
struct Following {
    process: Process,
    err: PathBuf,
}

impl Following {
    fn start(folder: &Path, node: &Node, table: &str, url: &str) -> Self {
        let mut command = breccia(folder);
        command.args(["import", table, url, "--follow", "--json", "--server", &node.http]);
        let err = folder.join("import.log");
        let log = File::create(&err).expect("creates");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let process = Process::start(&mut command).expect("starts");
        let said = || read_to_string(&err).expect("reads");
        wait_for("the import follows", || said().contains("Enter") || said().contains("error"));
        assert!(said().contains("press Enter"), "{}", said());
        Self { process, err }
    }

    fn press_enter(mut self) -> Said {
        self.process.pipes().stdin.as_mut().expect("piped").write_all(b"\n").expect("writes");
        self.end()
    }

    fn end(mut self) -> Said {
        let status = self.process.wait(PATIENCE).expect("waits").expect("the import ends");
        let (mut out, err) = (String::new(), read_to_string(&self.err).expect("reads"));
        self.process.pipes().stdout.take().expect("piped").read_to_string(&mut out).expect("reads");
        Said { code: status.code().expect("an exit code"), out, err }
    }
}

/// Sends a command whose words are separated by spaces, and in which `¿` stands for a byte that is
/// not UTF-8. Returns the reply without its structure.
fn ask(connection: &mut Connection, command: &str) -> Vec<String> {
    let word = |word: &str| {
        word.split(['¿', '\u{fffd}']).map(str::as_bytes).collect::<Vec<_>>().join(&0xff)
    };
    connection.send(&[command.split(' ').map(word).collect()]).expect("sends");
    let (mut items, mut left) = (Vec::new(), 1);
    while left > 0 {
        let item = connection.reply().expect("a reply");
        left -= 1;
        match item.strip_prefix('*').and_then(|count| count.parse::<usize>().ok()) {
            Some(count) => left += count,
            None => items.push(item),
        }
    }
    items
}

fn random_write(random: &mut StdRng) -> String {
    let [key, other, member] = [40, 40, 3_000].map(|end| random.random_range(0..end));
    let (score, seconds) = (random.random::<f64>() * 1e3, random.random_range(1_000..9_000));
    let key = format!("k¿{key}");
    match random.random_range(0..20) {
        0 => format!("SET {key} v¿{member}"),
        1 => format!("DEL {key}"),
        2 => format!("EXPIRE {key} {seconds}"),
        3 => format!("PERSIST {key}"),
        4 => format!("RENAME {key} k¿{other}"),
        5 => format!("HSET {key} f{member} v¿{score}"),
        6 => format!("RPUSH {key} e{member}"),
        7 => format!("SADD {key} m¿{member}"),
        8 => format!("ZADD {key} {score} m{member}"),
        9 => format!("XADD {key} * f v{member}"),
        10 => format!("HSET hash f{member} changed"),
        11 => format!("HDEL hash f{member}"),
        12 => "LMOVE list list LEFT RIGHT".to_owned(),
        13 => format!("SREM set m{member}"),
        14 => format!("ZADD zset {score} m{member}"),
        15 => format!("XADD stream * f ¿{member}"),
        16 => format!("XREADGROUP GROUP g c{other} COUNT 1 STREAMS stream >"),
        17 => format!("XACK stream g 1-{member}"),
        18 => format!("DEL s{member}"),
        _ => format!("SET s{member} changed EX {seconds}"),
    }
}

fn fill(source: &mut Connection) {
    let script = "for i = 0, 2499 do \
        redis.call('SET', 's' .. i, i) redis.call('HSET', 'hash', 'f' .. i, i) \
        redis.call('SADD', 'set', 'm' .. i) redis.call('ZADD', 'zset', i / 7, 'm' .. i) \
        redis.call('XADD', 'stream', '1-' .. i, 'f', i) end \
        for i = 1, 20000 do redis.call('RPUSH', 'list', i) end";
    assert_eq!(source.ask(&["EVAL", script, "0"]), "(nil)");
    for command in [
        "ZADD zset inf high -inf low",
        "EXPIRE hash 5000",
        "XDEL stream 1-7",
        "XGROUP CREATE stream g 0",
        "XREADGROUP GROUP g first COUNT 1500 STREAMS stream >",
        "XGROUP CREATE empty g¿ $ MKSTREAM",
        "PFADD sketch a b c",
        "SET extended v PX 60000",
    ] {
        assert!(!ask(source, command)[0].starts_with('-'), "{command}");
    }
}

/// The contents of a key, in a form that is the same on every server.
fn contents(connection: &mut Connection, key: &str) -> Vec<String> {
    let mut ask = |command: String| ask(connection, &command);
    let sorted = |items: Vec<String>, width| {
        let joined = items.chunks(width).map(|chunk| chunk.join(" "));
        joined.collect::<BTreeSet<_>>().into_iter().collect()
    };
    match ask(format!("TYPE {key}"))[0].as_str() {
        "+string" => ask(format!("GET {key}")),
        "+hash" => sorted(ask(format!("HGETALL {key}")), 2),
        "+set" => sorted(ask(format!("SMEMBERS {key}")), 1),
        "+list" => ask(format!("LRANGE {key} 0 -1")),
        "+zset" => {
            let exact = |item: String| item.parse().map_or(item, |score: f64| format!("{score:?}"));
            ask(format!("ZRANGE {key} 0 -1 WITHSCORES")).into_iter().map(exact).collect()
        }
        "+stream" => {
            let mut all = ask(format!("XRANGE {key} - +"));
            all.extend(ask(format!("XINFO GROUPS {key}")));
            let info = ask(format!("XINFO STREAM {key}"));
            let counters = ["last-generated-id", "max-deleted-entry-id", "entries-added"];
            all.extend(
                info.windows(2).filter(|it| counters.contains(&&*it[0])).map(|it| it.concat()),
            );
            if key == "stream" {
                let pending = ask(format!("XPENDING {key} g - + 100000"));
                all.extend(pending.chunks(4).map(|it| format!("{} {} {}", it[0], it[1], it[3])));
            }
            all
        }
        other => panic!("{key} has the type {other}"),
    }
}

fn assert_equal(source: &mut Connection, copy: &mut Connection) {
    let keys = |connection: &mut Connection| BTreeSet::from_iter(ask(connection, "KEYS *"));
    let all = keys(source);
    assert_eq!(all, keys(copy));
    for key in all {
        assert_eq!(contents(source, &key), contents(copy, &key), "{key}");
        let [theirs, ours] = [&mut *source, &mut *copy].map(|connection| {
            ask(connection, &format!("PEXPIRETIME {key}"))[0][1..].parse::<i64>().expect("a time")
        });
        assert!(theirs.abs_diff(ours) < 2_000, "{key} expires at {ours}, not at {theirs}");
    }
}

#[test]
fn a_redis_that_is_being_written_is_copied_with_every_key_equal() {
    let (dir, node) = Node::alone();
    let redis = Redis::start(dir.path(), &[]);
    let mut source = Connection::open(&redis.address);
    fill(&mut source);
    let (is_stopped, writes) = (AtomicBool::new(false), AtomicUsize::new(0));
    let import = std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut writer, mut random) =
                (Connection::open(&redis.address), StdRng::seed_from_u64(1));
            // The limit ends the thread if the test fails.
            while !is_stopped.load(Ordering::Relaxed)
                && writes.fetch_add(1, Ordering::Relaxed) < 200_000
            {
                ask(&mut writer, &random_write(&mut random));
            }
        });
        let import = Following::start(dir.path(), &node, "redis:2", &redis.url());
        ask(&mut source, "SET extended w EX 7000");
        wait_for("a change is copied", || {
            node.run(&["get", "redis:2", "extended"]).out.trim() == "w"
        });
        wait_for("enough is written", || writes.load(Ordering::Relaxed) > 10_000);
        is_stopped.store(true, Ordering::Relaxed);
        import
    });
    // Tracking does not report this change.
    ask(&mut source, "XGROUP CREATECONSUMER empty g¿ late");
    let report: Value = serde_json::from_str(&import.press_enter().ok()).expect("JSON");
    assert_eq!(format!(":{}", report["table_keys"]), source.ask(&["DBSIZE"]));
    assert_eq!(report["compared"], report["table_keys"]);
    let mut copy = Connection::open(&node.resp);
    assert_eq!(copy.ask(&["SELECT", "2"]), "+OK");
    assert_equal(&mut source, &mut copy);

    node.run(&["import", "redis", &redis.url()]).ok();
    assert_equal(&mut source, &mut Connection::open(&node.resp));
}

#[test]
fn keys_that_do_not_fit_are_left_out_and_credentials_are_never_printed() {
    let (dir, node) = Node::alone();
    let redis = Redis::start(dir.path(), &["--requirepass", "admin"]);
    let mut source = Connection::open(&redis.address);
    for command in [
        "AUTH admin",
        "ACL SETUSER mover on >s3cr%t ~* +@read +@connection +info +cluster|slots",
        "SELECT 5",
        "SET kept v",
        "SETRANGE huge 67108864 x",
        &format!("SET {} v", "k".repeat(70_000)),
        "SAVE",
    ] {
        assert!(!ask(&mut source, command)[0].starts_with('-'), "{command}");
    }
    let import = |table: &str, credentials: &str| {
        let url = format!("redis://{credentials}{}/5", redis.address);
        let said = node.run(&["import", table, &url, "--follow"]);
        let printed = format!("{}{}", said.out, said.err);
        assert!(!printed.contains("s3cr") && !printed.contains("mover"), "{printed}");
        (said.code, printed)
    };
    let right = "mover:s3cr%25t@";
    for (table, credentials, code, messages) in [
        ("other", right, 2, &["only into the tables redis"][..]),
        ("redis", "", 4, &["requires a password"]),
        ("redis", "mover:s3cr@", 4, &["rejected the user or the password"]),
        (
            "redis",
            right,
            4,
            &["3 keys in", "1 in redis; 1 compared and equal", "such as huge", "65535"],
        ),
        ("redis", right, 4, &["table redis is not empty"]),
    ] {
        let (exit, printed) = import(table, credentials);
        assert!(
            exit == code && messages.iter().all(|it| printed.contains(it)),
            "{exit}: {printed}"
        );
    }
    let said = node.run(&["import", "redis:1", "dump.rdb"]);
    assert!(said.code == 4 && said.err.contains("--dbfilename 'dump.rdb'"), "{said:?}");
    assert_eq!(node.run(&["import", "redis:1", "dump.rdb", "--follow"]).code, 2);
    assert_eq!(node.run(&["import", "redis:1", &redis.url(), "--key", "{a}"]).code, 2);
}

#[test]
fn a_swap_a_flush_and_a_lost_connection_fail_the_import() {
    let (dir, node) = Node::alone();
    let redis = Redis::start(dir.path(), &[]);
    let mut source = Connection::open(&redis.address);
    for command in ["SELECT 1", "RPUSH list b a", "SET more v", "SELECT 0", "RPUSH list a b"] {
        ask(&mut source, command);
    }
    let import = Following::start(dir.path(), &node, "redis:1", &redis.url());
    ask(&mut source, "SWAPDB 0 1");
    let said = import.press_enter();
    let report: Value = serde_json::from_str(&said.out).expect("JSON");
    assert!(
        said.code == 4 && report["different"] == 2 && report["counts_match"] == false,
        "{said:?}"
    );

    let import = Following::start(dir.path(), &node, "redis:2", &redis.url());
    ask(&mut source, "FLUSHDB");
    let said = import.end();
    assert!(said.code == 5 && said.err.contains("was flushed"), "{said:?}");

    let import = Following::start(dir.path(), &node, "redis:3", &redis.url());
    drop(redis);
    let said = import.end();
    assert!(said.code == 5 && said.err.contains("lost the connection"), "{said:?}");
}

#[test]
fn a_key_that_only_the_table_has_is_reported_while_other_keys_expire() {
    let (dir, node) = Node::alone();
    // The first table is read whole, and the second in ranges.
    for (database, keys) in [(1, 500), (2, 12_000)] {
        let redis = Redis::start(dir.path(), &[]);
        let mut source = Connection::open(&redis.address);
        let script = "for n = 1, ARGV[1] do redis.call('SET', 'k' .. n, 'v') end \
            for n = 1, 1000 do redis.call('SET', 'e' .. n, 'v', 'PX', n * 20) end return 1";
        assert_eq!(source.ask(&["EVAL", script, "0", &keys.to_string()]), ":1");
        let import =
            Following::start(dir.path(), &node, &format!("redis:{database}"), &redis.url());

        let mut target = Connection::open(&node.resp);
        assert_eq!(target.ask(&["SELECT", &database.to_string()]), "+OK");
        for n in (1..=keys).step_by(50) {
            assert_eq!(target.ask(&["SET", &format!("k{n}-extra"), "v"]), "+OK");
        }
        let said = import.press_enter();
        let report: Value = serde_json::from_str(&said.out).expect("JSON");
        let different = report["first_different"].as_array().expect("an array");
        assert!(said.code == 4 && !different.is_empty(), "{said:?}");
        for key in different {
            assert!(key.as_str().expect("a string").ends_with("-extra"), "{said:?}");
        }
    }
}

#[test]
fn the_report_names_other_databases_and_an_import_that_did_not_follow() {
    let (dir, node) = Node::alone();
    let redis = Redis::start(dir.path(), &[]);
    let mut source = Connection::open(&redis.address);
    for command in ["SET a 1", "SELECT 2", "MSET b 1 c 2"] {
        ask(&mut source, command);
    }
    let report = node.run(&["import", "redis:0", &redis.url(), "--follow"]).ok();
    for part in ["1 in redis:0", "did not follow", "not imported: 2 keys in database 2"] {
        assert!(report.contains(part), "{report}");
    }
    let said = Following::start(dir.path(), &node, "redis:1", &redis.url()).press_enter();
    let report: Value = serde_json::from_str(&said.ok()).expect("JSON");
    assert!(report["followed"] == true && report["other_databases"]["2"] == 2, "{report}");
}

#[test]
fn an_import_from_a_disconnected_replica_is_incomplete() {
    let (dir, node) = Node::alone();
    let redis = Redis::start(dir.path(), &[]);
    // This master accepts the connection, but never responds.
    let master = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = master.local_addr().expect("an address").port();
    let mut source = Connection::open(&redis.address);
    for command in ["SET a 1", &format!("REPLICAOF 127.0.0.1 {port}")] {
        assert_eq!(ask(&mut source, command), ["+OK"]);
    }
    let said = node.run(&["import", "redis:1", &redis.url()]);
    assert!(said.code == 4 && said.out.contains("has lost its master"), "{said:?}");
    assert_eq!(node.run(&["get", "redis:1", "a"]).ok().trim_end(), "1");
}
