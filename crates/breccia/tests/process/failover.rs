//! Commands that are given several nodes, and lose the one that they use.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use breccia_testkit::process::{Cluster, Node, Process, Said, Signal, breccia, run, run_with};
use breccia_testkit::waiting::{PATIENCE, wait_for};

/// An import from standard input. It starts with 1,100 rows, because the command examines the
/// first lines before it sends any.
pub(crate) struct PipedImport(Process);

impl PipedImport {
    pub(crate) fn start(folder: &Path, server: &str, table: &str) -> Self {
        let mut command = breccia(folder);
        command.args(["import", table, "-", "--format", "ndjson", "--server", server]);
        command.arg("--on-duplicate=last");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut import = Self(Process::start(&mut command).expect("starts"));
        import.send(&lines(0..1_100));
        import
    }

    pub(crate) fn send(&mut self, lines: &str) {
        self.0.pipes().stdin.as_mut().expect("piped").write_all(lines.as_bytes()).expect("writes");
    }

    pub(crate) fn end(mut self) -> Said {
        drop(self.0.pipes().stdin.take());
        let status = self.0.wait(PATIENCE).expect("waits").expect("the import ends");
        let out = std::io::read_to_string(self.0.pipes().stdout.take().expect("piped"));
        let err = std::io::read_to_string(self.0.pipes().stderr.take().expect("piped"));
        Said {
            code: status.code().expect("a code"),
            out: out.expect("text"),
            err: err.expect("text"),
        }
    }
}

/// Lines of an export, of about 1 KB each.
fn lines(keys: std::ops::Range<usize>) -> String {
    keys.map(|key| format!("{{\"key\":\"{key:06}\",\"value\":\"v{key:01000}\"}}\n")).collect()
}

/// Starts an export of `t`, and calls `meanwhile` once it has written a line.
pub(crate) fn export(folder: &Path, arguments: &[&str], meanwhile: impl FnOnce()) -> Said {
    let mut command = breccia(folder);
    command.args(["export", "t", "--rows-only"]).args(arguments);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut export = Process::start(&mut command).expect("starts");
    let mut stream = BufReader::new(export.pipes().stdout.take().expect("piped"));
    let mut out = String::new();
    stream.read_line(&mut out).expect("reads");
    meanwhile();
    stream.read_to_string(&mut out).expect("reads");
    let status = export.wait(PATIENCE).expect("waits").expect("ends");
    let err = std::io::read_to_string(export.pipes().stderr.take().expect("piped"));
    Said { code: status.code().expect("a code"), out, err: err.expect("text") }
}

#[test]
fn an_export_has_the_rows_of_its_start_or_fails() {
    const ROWS: usize = 40_000;
    let mut cluster = Cluster::start();
    cluster.wait_until_each_node_leads();
    let all = Vec::from_iter(cluster.nodes.iter().map(|node| node.http.clone())).join(",");
    let (folder, servers) = (cluster.folders[0].path(), ["--server", &all]);
    let import = |lines: &str| {
        cluster.nodes[1].run_with(&["import", "t", "-"], lines.as_bytes()).ok();
    };
    import(&lines(0..ROWS));

    let overwrite = || import(&lines(ROWS - 500..ROWS + 500).replace(":\"v", ":\"w"));
    let exported = export(folder, &servers, overwrite).ok();
    assert!(exported == lines(0..ROWS), "{} lines", exported.lines().count());

    let failed = export(folder, &servers, || _ = cluster.nodes.remove(0).end_by(Signal::KILL));
    assert!(failed.code == 5 && failed.err.contains("--live"), "{}: {}", failed.code, failed.err);
}

#[test]
fn a_live_export_and_an_import_outlive_a_node_that_hangs_or_dies() {
    let mut cluster = Cluster::start();
    let folder = cluster.folders[0].path();
    let all = Vec::from_iter(cluster.nodes.iter().map(|node| node.http.clone())).join(",");
    cluster.nodes[1].run_with(&["import", "t", "-"], lines(0..8_000).as_bytes()).ok();

    let hang = || cluster.nodes[0].signal(Signal::STOP);
    let exported = export(folder, &["--live", "--server", &all], hang).ok();
    assert!(exported == lines(0..8_000), "{} lines", exported.lines().count());
    cluster.nodes[0].signal(Signal::CONT);
    cluster.wait_until_whole();

    let mut import = PipedImport::start(folder, &all, "copy");
    wait_for("rows arrive", || cluster.nodes[1].run(&["get", "copy", "000000"]).code == 0);
    cluster.nodes.remove(0).end_by(Signal::KILL);
    import.send(&lines(1_100..2_000));
    assert!(import.end().ok().starts_with("imported 2000 rows"));
    let copy = run_with(folder, &["export", "copy", "--rows-only", "--server", &all], b"");
    assert!(copy.err.contains("continuing without"), "{}", copy.err);
    assert!(copy.ok() == lines(0..2_000));
}

#[test]
fn an_import_at_the_leaders_keeps_the_last_row_of_each_key_when_they_change_split_or_die() {
    const KEYS: usize = 200;
    const IMPORTS: &str = "breccia_http_requests_total\
        {protocol=\"grpc\",method=\"breccia.v1.Import/Import\",status=\"0\"}";
    let mut cluster = Cluster::start();
    cluster.wait_until_each_node_leads();
    let third = cluster.nodes.remove(2);
    let given = &cluster.nodes[0];
    let round = |number: usize| lines(0..KEYS).replace("\"v0", &format!("\"v{number}"));
    let mut import = PipedImport::start(cluster.folders[0].path(), &given.http, "t");
    let mut rounds = 0;
    let mut send_rounds = || {
        import.send(&(round(rounds) + &round(rounds + 1)));
        rounds += 2;
    };
    // The first import on another node is the probe.
    wait_for("a leader gets rows", || {
        send_rounds();
        third.metric(IMPORTS) > 1 || cluster.nodes[1].metric(IMPORTS) > 1
    });
    for change in [["split", "s0"], ["step-down", &cluster.nodes[1].peer]] {
        send_rounds();
        given.run(&change).ok();
        send_rounds();
    }
    third.end_by(Signal::KILL);
    send_rounds();
    let said = import.end().ok();
    assert!(said.starts_with(&format!("imported {} rows", 1_100 + rounds * KEYS)), "{said}");
    assert!(
        given.run(&["export", "t", "--rows-only"]).ok() == round(rounds - 1) + &lines(KEYS..1_100)
    );
}

/// Returns the address of a proxy that dies once it has passed 3 MB of a connection to the node.
fn dying_proxy(node: &Node) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let target = node.http.clone();
    thread::spawn(move || {
        // A command connects once to check the node, and once to use it.
        for client in listener.incoming().take(2) {
            let client = client.expect("accepts");
            let node = TcpStream::connect(&target).expect("connects");
            for (from, to) in [(&client, &node), (&node, &client)] {
                let from = from.try_clone().expect("clones");
                let mut to = to.try_clone().expect("clones");
                thread::spawn(move || {
                    let _ = std::io::copy(&mut (&from).take(3_000_000), &mut to);
                    let _ = from.shutdown(Shutdown::Both);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
    address
}

#[test]
fn unconfirmed_rows_are_sent_again_only_if_that_changes_nothing() {
    let (folder, node) = Node::alone();
    let import = |table: &str, rows: &str| {
        let file = format!("{table}.ndjson");
        std::fs::write(folder.path().join(&file), rows).expect("writes");
        let both = format!("{},{}", dying_proxy(&node), node.http);
        let options = ["--server", &both, "--stream", "--on-duplicate=last"];
        run_with(folder.path(), &[&["import", table, &file][..], &options].concat(), b"")
    };
    let resend = |table: &str, rows: &str| {
        let said = import(table, rows);
        assert!(said.err.contains("unconfirmed rows"), "{said:?}");
        assert!(said.ok().starts_with("imported 4000 rows"));
    };

    node.run(&["table", "create", "sums", "--monoid", "sum:i64"]).ok();
    node.run(&["merge", "sums", "KEY", "5"]).ok();
    let state = node.run(&["export", "sums", "--rows-only"]).ok();
    let states: String = (0..4_000).map(|n| state.replace("KEY", &format!("{n:01000}"))).collect();
    let element = |index| format!(r#"{{"value":"{index:01000}","index":{index}}}"#);
    let parts: String = (0..4_000).map(|n| crate::expiry::part("list", &element(n))).collect();
    let last = lines(0..10).replace("\"v0", "\"w0");
    // Each import waits for the end of a lease.
    thread::scope(|scope| {
        scope.spawn(|| resend("sums", &states));
        scope.spawn(|| resend("redis:1", &parts));
        scope.spawn(|| resend("repeated", &(lines(0..10).repeat(399) + &last)));
    });
    assert!(node.run(&["export", "sums", "--rows-only", "--prefix", "0"]).ok() == states);
    let members = node.run(&["get", "redis:1", "list", "--members"]).ok();
    assert!(members.lines().eq((0..4_000).map(element)));
    assert!(node.run(&["export", "repeated", "--rows-only"]).ok() == last);

    node.run(&["table", "create", "history", "--kind", "versioned"]).ok();
    let said = import("history", &lines(0..4_000));
    assert!(said.code == 3 && said.err.contains("two versions"), "{said:?}");
}

/// The bytes that a proxy has held back.
struct Held {
    bytes: Vec<u8>,
    node: TcpStream,
    /// Ends when the node has ended the call.
    call: JoinHandle<std::io::Result<()>>,
}

/// Returns the address of a proxy that breaks its client's connection when a row with `LATE`
/// arrives. Its connection to the node stays open.
fn delaying_proxy(node: &Node) -> (String, mpsc::Receiver<Held>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let target = node.http.clone();
    let (sender, held) = mpsc::channel();
    thread::spawn(move || {
        for client in listener.incoming().take(2) {
            let mut client = client.expect("accepts");
            let mut node = TcpStream::connect(&target).expect("connects");
            let [from, to] = [&node, &client].map(|it| it.try_clone().expect("clones"));
            let call = thread::spawn(move || pass_responses(from, to));
            let sender = sender.clone();
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(count @ 1..) = client.read(&mut buffer) {
                    let bytes = buffer[..count].to_vec();
                    if bytes.windows(4).any(|word| word == b"LATE") {
                        let _ = client.shutdown(Shutdown::Both);
                        return sender.send(Held { bytes, node, call }).expect("is awaited");
                    }
                    let _ = node.write_all(&bytes);
                }
            });
        }
    });
    (address, held)
}

/// Passes HTTP/2 frames on, until the trailers of a call find their client gone.
fn pass_responses(mut node: TcpStream, mut client: TcpStream) -> std::io::Result<()> {
    loop {
        let mut head = [0; 9];
        node.read_exact(&mut head)?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        node.read_exact(&mut payload)?;
        let has_trailers = head[3] == 1 && head[4] & 1 == 1;
        if client.write_all(&[&head[..], &payload].concat()).is_err() && has_trailers {
            return Ok(());
        }
    }
}

#[test]
fn a_node_that_gets_its_rows_late_does_not_write_them_over_newer_ones() {
    let (folder, node) = Node::alone();
    let (proxy, held) = delaying_proxy(&node);
    let both = format!("{proxy},{}", node.http);
    let row = br#"{"key":"k","value":"LATE"}"#;
    let started = Instant::now();
    let said = run_with(folder.path(), &["import", "t", "-", "--server", &both], row);
    assert!(said.code == 0 && said.err.contains("unconfirmed rows"), "{said:?}");
    assert!(started.elapsed() > Duration::from_secs(10), "the import outlasts the lease");
    node.run(&["put", "t", "k", "new"]).ok();
    let mut held = held.recv().expect("the row was held back");
    wait_for("the first call ends", || held.call.is_finished());
    held.call.join().expect("ends").expect("the node has ended the call, not the connection");
    held.node.write_all(&held.bytes).expect("writes");
    assert_eq!(node.run(&["get", "t", "k"]).ok(), "new\n");
}

#[test]
fn the_nodes_of_a_list_share_their_cluster_and_their_login() {
    let (folder, node) = Node::alone();
    let (_other_folder, other) = Node::alone();
    let ask = |name: &str, server: &str, input: &str| {
        let mut command = breccia(folder.path());
        command.args([name, "--server", server]).env("XDG_CONFIG_HOME", folder.path());
        run(&mut command, input.as_bytes())
    };
    let mixed = format!("{},{}", node.http, other.http);
    let said = ask("nodes", &mixed, "");
    assert!(said.code == 2 && said.err.contains("different clusters"), "{said:?}");

    node.run(&["user", "create", "anna"]).ok();
    let token = node.run(&["token", "anna"]).ok();
    node.run(&["secure", "mixed"]).ok();
    let alias = node.http.replace("127.0.0.1", "localhost");
    let both = format!("{},{alias}", node.http);
    ask("login", &both, &token).ok();
    for server in [&both, &alias] {
        assert!(ask("whoami", server, "").ok().contains("anna"));
    }
    let said = ask("whoami", &mixed, "");
    assert!(said.code == 2 && said.err.contains("same saved token"), "{said:?}");
    ask("logout", &both, "").ok();
    assert!(!ask("whoami", &both, "").ok().contains("anna"));
}
