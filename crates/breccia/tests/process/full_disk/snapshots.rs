//! A disk that fills up while a transaction and an export hold snapshots.

use std::io::{Read, Write};
use std::net::TcpStream;

use breccia_testkit::data::random_ascii;
use breccia_testkit::process::{Node, SmallDisk};
use breccia_testkit::waiting::{PATIENCE, wait_for};

use crate::failover::export;

/// More than the buffers between a node and an export hold.
const ROWS: u64 = 40_000;
const BEGIN: &str = "begin isolation level repeatable read";
const READ: &str = "select left(_value, 5) from t where _key = '000000'";
const CAUSE: &str = "snapshot too old: a node has ended it, because its disk is nearly full";

/// A connection to the PostgreSQL port.
struct Session(TcpStream);

impl Session {
    fn open(node: &Node) -> Self {
        let stream = TcpStream::connect(node.postgres.as_ref().expect("an address"));
        let mut session = Self(stream.expect("connects"));
        session.0.set_read_timeout(Some(PATIENCE)).expect("sets the timeout");
        session.exchange("", "\0\x03\0\0user\0breccia\0");
        session
    }

    fn query(&mut self, query: &str) -> String {
        self.exchange("Q", query)
    }

    /// Sends a message, and returns the bodies of the responses as text.
    fn exchange(&mut self, tag: &str, body: &str) -> String {
        let length = u32::try_from(body.len() + 5).expect("fits").to_be_bytes();
        let message = [tag.as_bytes(), &length, body.as_bytes(), &[0]].concat();
        self.0.write_all(&message).expect("writes");
        let mut text = String::new();
        loop {
            let mut head = [0; 5];
            self.0.read_exact(&mut head).expect("reads");
            let [tag, length @ ..] = head;
            let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
            self.0.read_exact(&mut body).expect("reads");
            if tag == b'Z' {
                return text;
            }
            text.push_str(&String::from_utf8_lossy(&body));
        }
    }

    #[track_caller]
    fn expect(&mut self, query: &str, part: &str) {
        let response = self.query(query);
        assert!(response.contains(part), "{query}: {response}");
    }
}

/// Writes and compacts all rows, whose values begin with `label`.
fn write_all(node: &Node, label: &str, seed: u64) {
    let line = |row| {
        let random = random_ascii(seed * ROWS + row, 1_000);
        // These characters need no escapes.
        let value = String::from_iter(random.bytes().map(|byte| char::from(b'#' + byte % 57)));
        format!("{{\"key\":\"{row:06}\",\"value\":\"{label}{value}\"}}\n")
    };
    let before = shard_bytes(node);
    node.run_with(&["import", "t", "-"], String::from_iter((0..ROWS).map(line)).as_bytes()).ok();
    node.run(&["compact", "t"]).ok();
    wait_for("the files are measured", || shard_bytes(node) > before + ROWS * 600);
}

fn shard_bytes(node: &Node) -> u64 {
    node.metric("breccia_shard_disk_bytes{shard=\"0\"}")
}

fn wait_for_old_snapshot(node: &Node) {
    wait_for("a snapshot is old", || node.metric("breccia_read_snapshot_oldest_seconds") >= 12);
}

#[test]
fn a_full_disk_ends_the_snapshots_that_retain_rows_and_gets_their_space_back() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = SmallDisk::mount(folder.path(), 512);
    let settings = ["--disk-reserve", "8MiB", "--memory", "128MiB", "--shards", "1"];
    let node = disk.start_node(&[&settings[..], &["--postgres", "127.0.0.1:0"]].concat());
    let held = || node.metric("breccia_read_snapshots");
    let ended = || node.metric("breccia_read_snapshots_ended_total");
    node.run(&["table", "create", "t"]).ok();
    write_all(&node, "first", 1);
    let mut session = Session::open(&node);
    session.query("create table typed (id int primary key)");
    session.query(BEGIN);
    session.expect(READ, "first");

    let exported = export(folder.path(), &["--server", &node.http], || {
        write_all(&node, "later", 2);
        wait_for_old_snapshot(&node);
        session.expect(READ, "first");
        assert_eq!([held(), ended()], [2, 0]);

        disk.fill_up_but(80 << 10);
        wait_for("the snapshots are ended", || ended() == 2);
        assert_eq!([held(), node.metric("breccia_read_snapshot_oldest_seconds")], [0, 0]);
        wait_for("the old rows are freed", || shard_bytes(&node) < ROWS * 1_100);
    });
    assert!(exported.code == 5 && exported.err.contains(CAUSE), "{}", exported.err);
    assert!(!exported.out.contains("\"later"));
    session.expect(READ, &format!("C72000\0M{CAUSE}"));
    session.query("rollback");
    assert!(node.run(&["doctor"]).out.contains("ended old snapshots"));

    // The disk is still near its reserve, but a snapshot without later writes retains nothing.
    wait_for("writes are accepted", || node.run(&["put", "t", "new", "row"]).code == 0);
    session.query(BEGIN);
    session.expect(READ, "later");
    wait_for_old_snapshot(&node);
    session.expect(READ, "later");
    session.expect("insert into typed values (1)", "INSERT 0 1");
    node.run(&["put", "t", "newer", "row"]).ok();
    wait_for("that snapshot is ended too", || ended() == 3);
    session.expect("commit", "C72000");
    session.expect("select '<' || count(*) || '>' from typed", "<0>");
}
