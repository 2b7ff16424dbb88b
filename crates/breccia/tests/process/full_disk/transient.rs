//! Other transient errors: a node recovers from each without a restart, and loses nothing.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use breccia_testkit::process::{Node, Signal, breccia, in_folder, preload, program, serve};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;

use super::{DEADLINE, is_there, set, wait_until_writable};

const NODE: [&str; 6] = ["--memory", "64MiB", "--log", "warn", "--shards", "2"];

/// An error number of Linux, and what the doctor must say about it.
type Cause = (u8, &'static str);
const EIO: Cause = (5, "restart the node");
const ENOMEM: Cause = (12, "free some memory");
const ENFILE: Cause = (23, "fs.file-max");
const EMFILE: Cause = (24, "ulimit -n");
const ENOSPC: Cause = (28, "free some space");
const EDQUOT: Cause = (122, "raise the quota");

const OPEN: u8 = b'o';
/// Opening a file on a compaction thread.
const COMPACT: u8 = b'c';
const WRITE: u8 = b'w';
const SYNC: u8 = b's';

/// The control file of `failing.c`.
struct Fault(File);

impl Fault {
    fn start_node(folder: &Path) -> (Self, Node) {
        let (library, path) = (folder.join("failing.so"), folder.join("fault"));
        preload(include_str!("failing.c"), &library).expect("compiles");
        std::fs::write(&path, [0; 128]).expect("writes");
        let mut command = serve(breccia(folder), &NODE);
        command.env("LD_PRELOAD", library).env("FAULT", &path);
        let file = File::options().read(true).write(true).open(path).expect("opens");
        (Self(file), Node::launch(folder, command))
    }

    fn begin(&self, errno: u8, call: u8, pattern: &str) {
        self.0.write_all_at(&[&[0, call], pattern.as_bytes(), &[0]].concat(), 1).expect("writes");
        self.0.write_all_at(&[errno], 0).expect("writes");
    }

    fn was_hit(&self) -> bool {
        let mut flag = [0];
        self.0.read_exact_at(&mut flag, 1).expect("reads");
        flag == [1]
    }

    fn end(&self) {
        self.0.write_all_at(&[0], 0).expect("writes");
    }
}

/// Writes large rows, and appends the number of each to a list, which shows a write applied twice.
#[derive(Default)]
struct Writer {
    next: u64,
    rows: Vec<u64>,
    appended: Vec<u64>,
}

impl Writer {
    /// Writes until the node stops acknowledging.
    fn write_until_rejected(&mut self, connection: &mut Connection) {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < DEADLINE, "no write was rejected");
            self.next += 1;
            if set(connection, self.next) != "+OK" {
                return;
            }
            self.rows.push(self.next);
            if !connection.ask(&["APPEND", "list", &format!("{} ", self.next)]).starts_with(':') {
                return;
            }
            self.appended.push(self.next);
        }
    }

    fn assert_nothing_is_lost_or_doubled(&self, node: &Node) {
        let mut connection = Connection::open(&node.resp);
        for row in &self.rows {
            assert!(is_there(&mut connection, *row), "row {row} is lost");
        }
        let list = connection.ask(&["GET", "list"]);
        let list: Vec<u64> = list.split(' ').filter_map(|row| row.parse().ok()).collect();
        assert!(list.is_sorted_by(|a, b| a < b), "a write was applied twice: {list:?}");
        assert!(self.appended.iter().all(|row| list.contains(row)), "a write is lost: {list:?}");
    }
}

fn assert_doctor_advises(node: &Node, advice: &str) {
    wait_for(advice, || node.run(&["doctor"]).out.contains(advice));
    let findings = node.run(&["doctor"]).out;
    assert!(!findings.contains("restore"), "{findings}");
}

fn assert_recovers_from(faults: &[(Cause, u8, &str)]) {
    let folder = tempfile::tempdir().expect("a folder");
    let (fault, node) = Fault::start_node(folder.path());
    let (mut connection, mut writer) = (Connection::open(&node.resp), Writer::default());
    for ((errno, advice), call, pattern) in faults {
        eprintln!("error {errno} in call {} on {pattern}", char::from(*call));
        fault.begin(*errno, *call, pattern);
        writer.write_until_rejected(&mut connection);
        assert!(fault.was_hit());
        // Rewriting the write-ahead file is a full recovery, so that error comes and goes.
        if *call == OPEN || !pattern.ends_with(".log") {
            assert_doctor_advises(&node, advice);
        }
        fault.end();
        wait_until_writable(&mut connection, 0);
        wait_for("the doctor is content", || node.run(&["doctor"]).code == 0);
    }
    writer.assert_nothing_is_lost_or_doubled(&node);
    node.end_by(Signal::KILL);
    writer.assert_nothing_is_lost_or_doubled(&Node::start_with(folder.path(), &NODE));
}

#[test]
fn a_node_recovers_from_transient_errors_in_its_log() {
    assert_recovers_from(&[
        (EMFILE, OPEN, "*/log/*.log"),
        (ENOSPC, OPEN, "*/log/*.log"),
        (ENFILE, OPEN, "*/log/*.sst"),
        (EDQUOT, WRITE, "*/log/*.log"),
        (EDQUOT, SYNC, "*/log/*.log"),
        (ENOMEM, SYNC, "*/log/MANIFEST-*"),
    ]);
}

#[test]
fn a_node_recovers_from_transient_errors_in_its_data() {
    assert_recovers_from(&[
        (ENFILE, OPEN, "*/db/*.sst"),
        (EDQUOT, WRITE, "*/db/*.sst"),
        (ENOMEM, SYNC, "*/db/*.sst"),
        (EDQUOT, SYNC, "*/db/MANIFEST-*"),
    ]);
}

#[test]
fn a_disk_that_fills_up_while_a_split_is_prepared_loses_nothing() {
    for pattern in ["*/db/*.sst", "*/db/MANIFEST-*"] {
        let folder = tempfile::tempdir().expect("a folder");
        let (fault, node) = Fault::start_node(folder.path());
        let mut connection = Connection::open(&node.resp);
        (0..8).for_each(|row| assert_eq!(set(&mut connection, row), "+OK"));
        fault.begin(ENOSPC.0, WRITE, pattern);
        let split = ["split", "s0", "--at", "4000"];
        let failed = node.run(&[&split[..], &["--timeout", "3s"]].concat());
        assert!(fault.was_hit() && failed.code != 0, "{pattern}: {failed:?}");
        fault.end();
        wait_until_writable(&mut connection, 8);
        // The first request may still succeed.
        wait_for("the split succeeds", || {
            node.run(&split);
            node.run(&["split"]).out.starts_with("3 shards")
        });
        node.end_by(Signal::KILL);
        let node = Node::start_with(folder.path(), &NODE);
        let mut connection = Connection::open(&node.resp);
        assert!((0..=8).all(|row| is_there(&mut connection, row)), "{pattern}");
    }
}

#[test]
fn a_compaction_that_cannot_open_its_files_is_retried_while_writes_continue() {
    let folder = tempfile::tempdir().expect("a folder");
    let (fault, node) = Fault::start_node(folder.path());
    let mut connection = Connection::open(&node.resp);
    fault.begin(EMFILE.0, COMPACT, "*/db/*.sst");
    let (start, mut rows) = (Instant::now(), 0);
    while !fault.was_hit() {
        assert!(start.elapsed() < DEADLINE, "no compaction started");
        assert_eq!(set(&mut connection, rows % 24), "+OK");
        rows += 1;
    }
    assert_eq!(set(&mut connection, 0), "+OK");
    let compactions = || {
        let log = std::fs::read_to_string(folder.path().join("data/db/LOG")).expect("reads");
        log.matches("] Compacted ").count()
    };
    let before = compactions();
    fault.end();
    wait_for("a compaction succeeds", || compactions() > before);
    assert!((0..rows.min(24)).all(|row| is_there(&mut connection, row)));
}

#[test]
fn a_failed_fsync_of_a_faulty_disk_stops_writes_until_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let (fault, node) = Fault::start_node(folder.path());
    let (mut connection, mut writer) = (Connection::open(&node.resp), Writer::default());
    fault.begin(EIO.0, SYNC, "*/db/*.sst");
    writer.write_until_rejected(&mut connection);
    fault.end();
    assert_doctor_advises(&node, EIO.1);
    assert!(set(&mut connection, 0).starts_with('-'));
    node.end_by(Signal::KILL);
    writer.assert_nothing_is_lost_or_doubled(&Node::start_with(folder.path(), &NODE));
}

fn set_descriptor_limit(node: &Node, limit: u32) {
    let arguments = [format!("--pid={}", node.id()), format!("--nofile={limit}:")];
    assert!(Command::new("prlimit").args(arguments).status().expect("runs").success());
}

#[test]
fn a_node_that_cannot_open_its_files_reads_and_applies_again_once_it_can() {
    const LIMIT: u32 = 160;
    let folder = tempfile::tempdir().expect("a folder");
    // More shards, and so more files, than the node keeps open under this limit.
    let start = || {
        let mut command = in_folder(Command::new("prlimit"), folder.path());
        command.arg(format!("--nofile={LIMIT}")).arg(program("breccia"));
        Node::launch(folder.path(), serve(command, &["--shards", "64", "--log", "warn"]))
    };
    let keys: Vec<_> = (0..400).map(|key: u32| key.to_string()).collect();
    let node = start();
    let mut connection = Connection::open(&node.resp);
    keys.iter().for_each(|key| assert_eq!(connection.ask(&["SET", key, "a"]), "+OK"));
    drop(connection);
    node.end_by(Signal::TERM);

    let node = start();
    let mut connection = Connection::open(&node.resp);
    assert_eq!(connection.ask(&["PING"]), "+PONG");
    set_descriptor_limit(&node, 3);
    let mut is_unreadable = |key: &&String| connection.ask(&["GET", key]).contains("open files");
    let key = keys.iter().find(|key| is_unreadable(key)).expect("some file is not open");
    // It is in the log, and cannot be applied yet.
    let unknown = connection.ask(&["APPEND", key, "b"]);
    assert!(unknown.starts_with("-TIMEOUT"), "{unknown}");
    let rejected = connection.ask(&["APPEND", key, "c"]);
    assert!(rejected.starts_with("-MISCONF") && rejected.contains("ulimit -n"), "{rejected}");

    set_descriptor_limit(&node, LIMIT);
    wait_for("the doctor is content", || node.run(&["doctor"]).code == 0);
    for other in &keys {
        assert_eq!(connection.ask(&["GET", other]), if other == key { "ab" } else { "a" });
    }
}
