//! Pages on other origins that call a service.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use breccia_testkit::process::{Cluster, Process, breccia, kill_together, program};
use breccia_testkit::waiting::wait_for;

#[test]
fn chromium_calls_and_watches_a_service_from_a_listed_origin() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/browsers.js");
    let modules = Path::new(env!("CARGO_TARGET_TMPDIR")).join("clients/node_modules");
    let mut node = Command::new("node");
    let status = node.arg(script).arg(program("wallet")).env("NODE_PATH", modules).status();
    assert!(status.expect("`make test ALL=1` installs node").success(), "see the output above");
}

#[test]
fn a_restarted_node_without_a_majority_answers_probes_and_watches_while_it_waits() {
    let Cluster { nodes, folders } = Cluster::start();
    kill_together(nodes);
    // Other tests do not use this address, so the port stays free.
    let free = TcpListener::bind("127.0.0.61:0").and_then(|listener| listener.local_addr());
    let http = free.expect("a free port").to_string();
    let mut command = breccia(folders[0].path());
    command.args(["serve", "--data", "data", "--memory", "64MiB", "--http", &http]);
    command.args(["--resp", "127.0.0.1:0", "--peer", "127.0.0.1:0"]);
    let _node = Process::start(command.arg("--cors-origins=https://app.example")).expect("starts");
    wait_for("the node listens", || TcpStream::connect(&http).is_ok());
    let get = |path: &str| {
        let (mut stream, mut text) = (TcpStream::connect(&http).expect("connects"), String::new());
        let headers = "origin: https://app.example\r\naccept: text/event-stream";
        write!(stream, "GET {path} HTTP/1.0\r\n{headers}\r\n\r\n").expect("sent");
        stream.read_to_string(&mut text).expect("a response");
        text
    };

    assert!(get("/health/live").contains("200 OK"));
    let ready = get("/health/ready");
    assert!(ready.contains(" 503 ") && ready.contains("the node is starting"), "{ready}");
    let watch = get("/wallet.v1.Wallet/Watch?account=anna");
    for part in ["200 OK", "allow-origin: https://app.example", "event: problem\ndata: "] {
        assert!(watch.contains(part), "{watch}");
    }
}
