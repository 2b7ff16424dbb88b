//! A node process on free ports, and client commands that run against it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Instant;

use rustix::process::Signal;
use tempfile::TempDir;

use super::program::{DEADLINE, Said, in_folder, program, run};
use super::running::Process;

/// The binary, in a folder of its own and with an environment that says nothing to it.
pub fn breccia(folder: &Path) -> Command {
    in_folder(Command::new(program("breccia")), folder)
}

/// Has the binary serve with its data in `<folder>/data`, on free ports.
pub fn serve(mut command: Command, more: &[&str]) -> Command {
    command.args(["serve", "--data", "data", "--http", "127.0.0.1:0"]);
    command.args(["--resp", "127.0.0.1:0"]).args(more);
    command
}

/// Runs a command to its end, with `input` as its standard input.
#[track_caller]
pub fn run_with(folder: &Path, args: &[&str], input: &[u8]) -> Said {
    run(breccia(folder).args(args), input)
}

/// A running node.
#[derive(Debug)]
pub struct Node {
    process: Process,
    folder: PathBuf,
    /// Where it serves gRPC and REST.
    pub http: String,
    /// Where it serves the Redis protocol.
    pub resp: String,
    /// Where it serves the standalone endpoint of the Redis protocol, if it was told to.
    pub resp_standalone: Option<String>,
    /// Where it serves the PostgreSQL protocol, if it was told to.
    pub postgres: Option<String>,
    /// Where other nodes reach it.
    pub peer: String,
}

impl Node {
    /// Starts a node in a folder of its own, which comes with it.
    #[track_caller]
    pub fn alone() -> (TempDir, Self) {
        let folder = tempfile::tempdir().expect("a folder");
        let node = Self::start(folder.path());
        (folder, node)
    }

    /// Starts a node with its data in `<folder>/data`, on free ports.
    #[track_caller]
    pub fn start(folder: &Path) -> Self {
        Self::start_with(folder, &[])
    }

    /// Starts a node with more arguments.
    #[track_caller]
    pub fn start_with(folder: &Path, more: &[&str]) -> Self {
        Self::launch(folder, serve(breccia(folder), more))
    }

    /// Starts `serve` or `dev` with just these arguments.
    #[track_caller]
    pub fn spawn(folder: &Path, args: &[&str]) -> Self {
        let mut command = breccia(folder);
        command.args(args);
        Self::launch(folder, command)
    }

    /// Starts a node by a command, and waits until it is ready.
    #[track_caller]
    pub fn launch(folder: &Path, mut command: Command) -> Self {
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut process = Process::start(&mut command).expect("the binary starts");
        let stdout = BufReader::new(process.pipes().stdout.take().expect("piped"));
        let (tell, told) = mpsc::channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                // The test may have heard enough; the pipe is still drained.
                let _ = tell.send(line);
            }
        });
        let (mut http, mut resp, mut peer) = (None, None, None);
        let (start, mut resp_standalone) = (Instant::now(), None);
        let mut postgres = None;
        loop {
            let left = DEADLINE.saturating_sub(start.elapsed());
            let line = told.recv_timeout(left).expect("the node says that it is ready");
            match line.split_once(' ') {
                Some(("http", address)) => http = Some(address.to_owned()),
                Some(("resp", address)) => resp = Some(address.to_owned()),
                Some(("resp-standalone", address)) => resp_standalone = Some(address.to_owned()),
                Some(("postgres", address)) => postgres = Some(address.to_owned()),
                Some(("peer", address)) => peer = Some(address.to_owned()),
                _ if line == "ready" => break,
                _ => {}
            }
        }
        let (http, resp) = (http.expect("http address"), resp.expect("resp address"));
        let peer = peer.expect("peer address");
        Self { process, folder: folder.to_owned(), http, resp, resp_standalone, postgres, peer }
    }

    /// Runs a client command against the node.
    #[track_caller]
    pub fn run(&self, args: &[&str]) -> Said {
        self.run_with(args, b"")
    }

    /// Runs a client command against the node, with a standard input.
    #[track_caller]
    pub fn run_with(&self, args: &[&str], input: &[u8]) -> Said {
        let server = ["--server", &self.http];
        let args: Vec<&str> = args.iter().copied().chain(server).collect();
        run_with(&self.folder, &args, input)
    }

    /// The response to `GET /metrics`.
    #[track_caller]
    pub fn metrics(&self) -> String {
        let mut stream = TcpStream::connect(&self.http).expect("connects");
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        let request = "GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("asks");
        let mut text = String::new();
        stream.read_to_string(&mut text).expect("reads");
        text
    }

    /// The value of a metric, named with its labels as `/metrics` shows it; 0 if it is not there.
    #[track_caller]
    pub fn metric(&self, name: &str) -> u64 {
        let text = self.metrics();
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.map_or(0, |value| value.parse().expect("a number"))
    }

    /// The id of the process.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Sends a signal to the process. After `STOP`, waits until all its threads have stopped,
    /// because on a busy machine they can serve further requests first.
    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal).expect("it runs");
        if signal == Signal::STOP {
            self.process.wait_until_stopped().expect("it is a child");
        }
    }

    /// Sends a signal and waits until the process has ended.
    #[track_caller]
    pub fn end_by(mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.process.wait(DEADLINE).expect("waits").expect("the node ends in time")
    }
}

/// Kills nodes at the same moment.
#[track_caller]
pub fn kill_together(nodes: Vec<Node>) {
    nodes.iter().for_each(|node| node.signal(Signal::KILL));
    // They are waited for as they are dropped.
}
