//! Clients that send or ask for too much, or that stop reading, do not take a node down.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::thread::scope;

use breccia_resources::budget::resident_bytes_max;
use breccia_testkit::process::{Node, in_folder, peak_resident_bytes, program, serve};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::{PATIENCE, wait_for};
use tempfile::TempDir;

const BUDGET_BYTES: usize = 64 << 20;

/// Starts a node with the smallest memory budget and 1,024 descriptors.
fn small_node() -> (TempDir, Node) {
    let folder = tempfile::tempdir().expect("a folder");
    let mut command = in_folder(Command::new("prlimit"), folder.path());
    command.arg("--nofile=1024").arg(program("breccia"));
    let node =
        Node::launch(folder.path(), serve(command, &["--memory", "64MiB", "--log", "error"]));
    (folder, node)
}

fn fill(node: &Node, rows: usize, value_bytes: usize) {
    let (mut redis, value) = (Connection::open(&node.resp), "v".repeat(value_bytes));
    for row in 0..rows {
        assert_eq!(redis.ask(&["SET", &format!("key-{row:04}"), &value]), "+OK");
    }
}

fn send(address: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("connects");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    stream.set_write_timeout(Some(PATIENCE)).expect("a timeout");
    stream.write_all(request.as_bytes()).expect("the node reads the request");
    stream
}

/// Requests a path with HTTP/1.0, whose responses are not chunked.
fn get(node: &Node, path: &str) -> TcpStream {
    send(&node.http, &format!("GET {path} HTTP/1.0\r\naccept: application/x-ndjson\r\n\r\n"))
}

/// Reads a streamed scan to its end, and returns the keys.
fn keys_of(stream: TcpStream) -> Vec<String> {
    let lines = BufReader::new(stream).lines().map(|line| line.expect("a line"));
    lines.filter_map(|line| Some(line.strip_prefix("{\"key\":\"")?[..8].to_owned())).collect()
}

fn first_line(stream: TcpStream) -> String {
    BufReader::new(stream).lines().next().expect("a line").expect("a line")
}

#[track_caller]
fn assert_within_bound(node: &Node) {
    let peak = peak_resident_bytes(node.id()).expect("the node is running");
    let bound = resident_bytes_max(BUDGET_BYTES);
    assert!(peak <= bound, "resident memory reached {} MiB of {}", peak >> 20, bound >> 20);
}

#[test]
fn a_client_can_send_a_long_pipeline_before_it_reads() {
    const COMMANDS: usize = 200_000;
    let (_folder, node) = small_node();
    let (key, value) = ("k".repeat(100), "v".repeat(200));
    let mut redis = Connection::open(&node.resp);
    assert_eq!(redis.ask(&["SET", &key, &value]), "+OK");
    let stream = send(&node.resp, &(format!("GET {key}\r\n").repeat(COMMANDS) + "QUIT\r\n"));
    let lines = BufReader::new(stream).lines().map(|line| line.expect("a line"));
    assert_eq!(lines.filter(|line| *line == value).count(), COMMANDS);
}

#[test]
fn a_pipeline_beyond_the_limit_ends_with_an_error_and_the_rest_is_not_executed() {
    let (_folder, node) = small_node();
    fill(&node, 1, 1 << 20);
    let mut stream = send(&node.resp, &"GET key-0000\r\n".repeat(32));
    let padding = format!("*2\r\n$4\r\nECHO\r\n${}\r\n{}\r\n", 1 << 20, "p".repeat(1 << 20));
    for _ in 0..300 {
        stream.write_all(padding.as_bytes()).expect("the node keeps reading");
    }
    stream.write_all(b"SET late 1\r\n").expect("sent");
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let lines: Vec<_> = lines.map(|line| line.chars().take(200).collect::<String>()).collect();
    assert_eq!(lines.len(), 2 * 32 + 1);
    assert!(lines[64].starts_with("-ERR the client sent more than 256 MiB"), "{}", lines[64]);
    assert_eq!(Connection::open(&node.resp).ask(&["GET", "late"]), "(nil)");
}

#[test]
fn an_http_client_that_pipelines_without_reading_or_never_ends_its_headers_is_disconnected() {
    let (_folder, node) = small_node();
    fill(&node, 1, 1 << 20);
    let mut half = send(&node.http, "GET / HT");
    let mut idle = send(&node.http, "HEAD /health/live HTTP/1.1\r\nhost: t\r\n\r\n");
    let mut pipelining = send(&node.http, "");
    let requests = "GET /v1/tables/redis/rows/key-0000 HTTP/1.1\r\nhost: t\r\n\r\n".repeat(500_000);
    let error = pipelining.write_all(requests.as_bytes()).expect_err("the node closes it");
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the client timed out instead");
    assert_eq!(half.read(&mut [0]).expect("closed, not timed out"), 0);

    idle.write_all(b"HEAD /health/live HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n")
        .expect("sent");
    let mut responses = String::new();
    idle.read_to_string(&mut responses).expect("both responses");
    assert_eq!(responses.matches("200 OK").count(), 2, "{responses}");
}

#[test]
fn idle_connections_cannot_take_the_descriptors_of_storage() {
    let (_folder, node) = small_node();
    breccia_testkit::process::allow_many_files();
    let mut writer = Connection::open(&node.resp);
    assert_eq!(writer.ask(&["PING"]), "+PONG");
    let mut idle: Vec<_> = (0..1_100).map(|_| send(&node.resp, "")).collect();
    let rejected = first_line(idle.pop().expect("a connection"));
    assert_eq!(rejected, "-ERR max number of clients reached");
    assert!(first_line(get(&node, "/health/ready")).ends_with("200 OK"), "HTTP has room left");
    idle.extend((0..1_100).map(|_| send(&node.http, "")));
    assert!(first_line(idle.pop().expect("a connection")).contains("503"));
    idle.extend((0..1_100).map(|_| send(&node.peer, "")));

    let value = "v".repeat(100_000);
    for row in 0..400 {
        assert_eq!(writer.ask(&["SET", &format!("key-{row}"), &value]), "+OK");
    }
    drop(idle);
    wait_for("the node accepts connections again", || node.run(&["doctor"]).code == 0);
}

#[test]
fn paused_scans_block_nothing_and_continue_without_losing_a_row() {
    let (_folder, node) = small_node();
    fill(&node, 120, 100_000);
    let all: Vec<_> = (0..120).map(|row| format!("key-{row:04}")).collect();
    let scan = || get(&node, "/v1/tables/redis/rows");
    let paused = scan();
    // Nothing is left of the page, only what the connection has buffered.
    paused.peek(&mut [0]).expect("the response starts");
    wait_for("the page is discarded", || node.metric("breccia_request_memory_bytes") < 512 << 10);
    assert_eq!(keys_of(paused), all);

    let unread: Vec<_> = (0..150).map(|_| scan()).collect();
    for stream in &unread {
        stream.peek(&mut [0]).expect("the response starts");
    }
    wait_for("all are paused", || node.metric("breccia_request_memory_waiting") == 0);
    assert_eq!(keys_of(scan()), all);
    assert_within_bound(&node);
}

#[test]
fn a_stream_that_fails_delivers_its_last_line_with_the_reason() {
    let (_folder, node) = small_node();
    fill(&node, 120, 100_000);
    let stream = get(&node, "/v1/tables/redis/rows?timeout_ms=2000");
    stream.peek(&mut [0]).expect("the response starts");
    let started = std::time::Instant::now();
    wait_for("the deadline and the page have expired", || started.elapsed().as_secs() >= 3);
    let last = BufReader::new(stream).lines().map_while(Result::ok).last().expect("a line");
    assert!(last.contains("deadline-exceeded"), "{last:.200}");
}

#[test]
fn many_reads_and_writes_of_large_values_take_turns_within_the_memory_bound() {
    const VALUE_BYTES: usize = 4 << 20;
    let (_folder, node) = small_node();
    fill(&node, 8, VALUE_BYTES);
    let value = "v".repeat(VALUE_BYTES);
    let put = format!(
        "PUT /v1/tables/redis/rows/key-0000 HTTP/1.0\r\ncontent-length: {VALUE_BYTES}\r\n\r\n{value}"
    );
    scope(|scope| {
        for client in 0..120 {
            let (node, value, put) = (&node, &value, &put);
            let key = format!("key-{:04}", client % 8);
            scope.spawn(move || match client % 6 {
                0 => assert!(first_line(send(&node.http, put)).ends_with("200 OK")),
                1 => assert_eq!(Connection::open(&node.resp).ask(&["SET", &key, value]), "+OK"),
                _ => assert!(Connection::open(&node.resp).ask(&["GET", &key]) == *value),
            });
        }
    });
    assert_within_bound(&node);
}

#[test]
fn clients_that_never_read_large_replies_make_way_for_those_that_do() {
    let (_folder, node) = small_node();
    fill(&node, 1, 4 << 20);
    let _unread: Vec<_> =
        (0..60).map(|_| send(&node.resp, &"GET key-0000\r\n".repeat(4))).collect();
    wait_for("a stalled client is evicted", || {
        node.metric("breccia_request_memory_evictions_total") > 0
    });
    assert_eq!(Connection::open(&node.resp).ask(&["GET", "key-0000"]).len(), 4 << 20);
    assert_within_bound(&node);
}
