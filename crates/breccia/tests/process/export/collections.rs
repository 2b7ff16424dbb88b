//! Redis collections in exports, imports and the commands that read rows.

use breccia_testkit::process::{Node, Signal, run_with};
use breccia_testkit::redis::{Connection, Reply};

const LARGE: usize = 2_300;
/// A score that a fast but inexact JSON parser reads as its neighbor.
const DELICATE_SCORE: &str = "2.638344616030823e-256";

/// A connection to one database.
struct Database(Connection);

impl Database {
    async fn select(node: &Node, number: usize) -> Self {
        let mut database = Self(Connection::open(&node.resp).await.expect("connects"));
        database.ask(&format!("SELECT {number}")).await;
        database
    }

    /// Sends a command whose words are separated by spaces. `~` stands for a byte that is not
    /// UTF-8.
    async fn ask(&mut self, command: &str) -> Vec<Reply> {
        let binary = |byte| if byte == b'~' { 0xff } else { byte };
        let words: Vec<Vec<u8>> =
            command.split(' ').map(|word| word.bytes().map(binary).collect()).collect();
        let replies = self.0.ask(&words).await.expect("a reply");
        assert!(!matches!(replies[0], Reply::Error(_)), "{command}: {replies:?}");
        replies
    }

    /// Stores a string, and a small and a large collection of each type.
    async fn fill(&mut self) {
        self.ask(r#"SET string {"type":"set","version":1,"members":[]}"#).await;
        for (size, count) in [("small", 3), ("large", LARGE)] {
            let all = |one: fn(usize) -> String| (0..count).map(one).collect::<Vec<_>>().join(" ");
            let names = all(|n| format!("m{n}"));
            let fields = all(|n| format!("f{n} \"{n}\",\n"));
            let scores =
                all(|n| format!("{} m{n}", 1.0 / f64::from(u16::try_from(n).expect("fits"))));
            self.ask(&format!("HSET hash:{size} ~ ~\0 {fields}")).await;
            self.ask(&format!("SADD set:{size} ~ {names}")).await;
            self.ask(&format!("ZADD zset:{size} -inf ~ {DELICATE_SCORE} d {scores}")).await;
            // The elements do not start at the first position, and there is a hole among them.
            self.ask(&format!("LPUSH list:{size} ~ ~ {names}")).await;
            self.ask(&format!("LREM list:{size} 1 m1")).await;
            for id in 1..=count {
                self.0.add(&["XADD", &format!("stream:{size}"), &format!("{id}-1"), "f", "v"]);
            }
            self.0.send().await.expect("sent");
            for _ in 0..count {
                self.0.reply().await.expect("a reply");
            }
            self.ask(&format!("XADD stream:{size} 9000-0 ~ ~")).await;
            self.ask(&format!("XDEL stream:{size} 3-1")).await;
            self.ask(&format!("XGROUP CREATE stream:{size} g~ 0")).await;
            self.ask(&format!("XREADGROUP GROUP g~ c COUNT 2 STREAMS stream:{size} >")).await;
        }
        for key in ["string", "hash:small", "list:large", "zset:large", "stream:small"] {
            self.ask(&format!("PEXPIREAT {key} 4000000000123")).await;
        }
    }

    /// Everything that a client can read of the keys that [`Database::fill`] stores.
    async fn contents(&mut self) -> Vec<Vec<Reply>> {
        let mut contents = vec![self.ask("DBSIZE").await];
        contents.extend([self.ask("GET string").await, self.ask("PEXPIRETIME string").await]);
        for size in ["small", "large"] {
            for command in [
                "HGETALL hash:#",
                "SMEMBERS set:#",
                "ZRANGE zset:# 0 -1 WITHSCORES",
                "LRANGE list:# 0 -1",
                "XINFO STREAM stream:# FULL COUNT 0",
            ] {
                let command = command.replace('#', size);
                let key = command.split(' ').find(|word| word.contains(':')).expect("a key");
                contents.push(self.ask(&command).await);
                contents.push(self.ask(&format!("PEXPIRETIME {key}")).await);
            }
        }
        contents
    }

    async fn assert_holds(&mut self, expected: &[Vec<Reply>], case: &str) {
        for (found, expected) in self.contents().await.iter().zip(expected) {
            let difference = found.iter().zip(expected).find(|(one, other)| one != other);
            assert_eq!((difference, found.len()), (None, expected.len()), "{case}");
        }
    }
}

#[tokio::test]
async fn collections_of_every_type_and_size_come_back_from_every_format() {
    let (_folder, node) = Node::alone();
    let mut source = Database::select(&node, 0).await;
    source.fill().await;
    let expected = source.contents().await;
    for (number, format) in [(1, "ndjson"), (2, "csv"), (3, "parquet")] {
        node.run(&["export", "redis", "--format", format, "--to", format]).ok();
        for _ in 0..2 {
            node.run(&["import", &format!("redis:{number}"), format]).ok();
            Database::select(&node, number).await.assert_holds(&expected, format).await;
        }
    }
    assert!(!node.run(&["table", "describe", "redis:1", "--json"]).ok().contains("members"));

    let export = node.run(&["export", "redis:1"]).ok();
    let reversed: String = export.lines().rev().map(|line| format!("{line}\n")).collect();
    node.run_with(&["import", "redis:4", "-"], reversed.as_bytes()).ok();
    Database::select(&node, 4).await.assert_holds(&expected, "in reverse order").await;

    node.run(&["import", "redis", "ndjson"]).ok();
    source.assert_holds(&expected, "into the exported collections").await;
    for change in ["LPOP list:large", "SADD set:large new", "SET hash:large text", "DEL set:small"]
    {
        source.ask(change).await;
    }
    node.run(&["import", "redis", "ndjson"]).ok();
    source.assert_holds(&expected, "into changed collections").await;

    let elsewhere = node.run(&["import", "other", "ndjson"]);
    let said = format!("{}{}", elsewhere.out, elsewhere.err);
    assert!(elsewhere.code == 4 && said.contains("part of a Redis collection"), "{elsewhere:?}");
}

#[tokio::test]
async fn a_backup_exports_the_same_collections_as_its_cluster() {
    let folder = tempfile::tempdir().expect("a folder");
    let dev = "dev --memory 192MiB --http 127.0.0.1:0 --resp 127.0.0.1:0 --shards 2 --backup-url b";
    let node = Node::spawn(folder.path(), &dev.split(' ').collect::<Vec<_>>());
    for number in [0, 9] {
        Database::select(&node, number).await.fill().await;
    }
    node.run(&["backup", "now"]).ok();
    let sorted = |export: String| {
        let mut lines: Vec<_> = export.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    };
    let tables = ["redis", "redis:9"];
    let exports = tables.map(|table| sorted(node.run(&["export", table]).ok()));
    assert!(node.end_by(Signal::TERM).success());
    for (table, expected) in tables.into_iter().zip(exports) {
        assert_eq!(expected.len(), 2 + 1 + 5 + 5 * LARGE.div_ceil(1_000), "{table}");
        let said = run_with(folder.path(), &["backup", "export", table, "--backup-url", "b"], b"");
        assert!(sorted(said.ok()) == expected, "{table}");
    }
}

#[tokio::test]
async fn get_and_scan_show_collections_as_json() {
    let (_folder, node) = Node::alone();
    Database::select(&node, 5).await.fill().await;
    let small = node.run(&["get", "redis:5", "set:small"]);
    assert!(small.out.contains(r#"{"member":{"base64":"/w=="}}"#) && small.err.is_empty());
    let large = node.run(&["get", "redis:5", "set:large"]);
    assert!(large.out.ends_with("\"count\":2301}\n") && large.err.contains("--members"));
    let members = node.run(&["get", "redis:5", "list:large", "--members"]).ok();
    assert_eq!(members.lines().count(), LARGE + 1);
    assert!(members.starts_with("{\"value\":\"m2299\",\"index\":0}\n"));
    assert_eq!(node.run(&["get", "redis:5", "absent", "--members"]).code, 1);
    assert_eq!(node.run(&["get", "redis:5", "string", "--members"]).code, 4);
    let rows = node.run(&["scan", "redis:5"]).ok();
    assert_eq!(rows.lines().map(|line| line.split('\t').count()).collect::<Vec<_>>(), [2; 11]);
}
