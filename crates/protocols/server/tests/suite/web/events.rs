//! Watches as server-sent events.

use breccia_types::{Grant, Right};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use super::{PUT, secure, start};
use crate::support::{PATIENCE, Running};

struct Source(Lines<BufReader<TcpStream>>);

impl Source {
    async fn open(server: &Running, target: &str) -> Self {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_recv_buffer_size(64 << 10).expect("set");
        let mut stream = socket.connect(server.address).await.expect("a connection");
        // HTTP/1.0 has no chunks.
        let head =
            format!("GET /notes.v1.Notes/{target} HTTP/1.0\r\naccept: text/event-stream\r\n\r\n");
        stream.write_all(head.as_bytes()).await.expect("sent");
        let mut source = Self(BufReader::new(stream).lines());
        let head = source.block().await;
        assert!(head.contains("200 OK") && head.contains("text/event-stream"), "{head}");
        assert_eq!(source.block().await, "retry: 1000\n");
        source
    }

    /// The lines up to the next empty one.
    async fn block(&mut self) -> String {
        let mut block = String::new();
        loop {
            let line = timeout(PATIENCE, self.0.next_line()).await.expect("in time");
            match line.expect("read").filter(|line| !line.is_empty()) {
                Some(line) => block += &(line + "\n"),
                None => return block,
            }
        }
    }

    /// The data of the next event, which must have these other fields.
    async fn data(&mut self, fields: &str) -> Value {
        let mut block = self.block().await;
        if block.starts_with(':') {
            block = self.block().await;
        }
        let data = block.strip_prefix(&format!("{fields}data: ")).expect(&block);
        serde_json::from_str(data).expect("JSON")
    }

    async fn ends_with(mut self, code: &str, is_permanent: bool) {
        let id = if is_permanent { "id: end\n" } else { "" };
        assert_eq!(self.data(&format!("event: problem\n{id}")).await["code"], code);
        assert_eq!(self.block().await, "");
    }
}

async fn put(server: &Running, content: Value) {
    server.post(PUT, &json!({ "name": "a", "content": content })).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_sends_each_state_and_lets_its_client_reconnect_after_a_shutdown() {
    let server = start().await;
    put(&server, json!({ "text": "first" })).await;
    let mut source = Source::open(&server, "Watch?name=a").await;
    assert_eq!(source.data("").await["content"]["text"], "first");
    put(&server, json!({ "text": "\r\n\ndata: x" })).await;
    assert_eq!(source.data("").await["content"]["text"], "\r\n\ndata: x");
    server.stop.cancel();
    source.ends_with("shutting-down", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_query_string_is_the_request_and_its_mistakes_end_the_source() {
    let server = start().await;
    let target = "WatchEcho?name=%C3%BC+%26&is_pinned=true&numbers=1&numbers=-2&color=1&newer=x\
                  &due=2024-01-02T03:04:05Z&content=%7B%22small%22:3%7D&access_token=brc_1";
    let mut echo = Source::open(&server, target).await.data("").await;
    assert_eq!(echo["content"].take()["small"], 3);
    let expected = json!({
        "name": "ü &", "content": null, "isPinned": true, "numbers": ["1", "-2"], "color": "RED",
        "due": "2024-01-02T03:04:05Z", "accessToken": "",
    });
    assert_eq!(echo, expected);

    for (target, status, code) in [
        ("Watch?name=a", 404, "refused"),
        ("Watch?name=a&name=b", 400, "invalid-argument"),
        ("Watch?name=a&isPinned=yes", 400, "invalid-argument"),
        ("Watch?name=a&color=BLUE", 400, "invalid-argument"),
        ("Watch?name=a&content=x", 400, "invalid-argument"),
        ("Put?name=a", 405, "method-not-allowed"),
        ("Purge?name=a", 404, "unknown-method"),
    ] {
        Source::open(&server, target).await.ends_with(code, true).await;
        server.get(&format!("/notes.v1.Notes/{target}")).await.problem(status, code);
    }
    let again = [("accept", "text/event-stream"), ("last-event-id", "end")];
    assert_eq!(server.send("GET", "/notes.v1.Notes/Watch?name=a", &again, b"").await.status, 204);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_in_the_query_opens_only_watches_and_only_while_it_has_the_permission() {
    let server = start().await;
    let token = secure(&server.node).await;
    for target in ["WatchEcho?name=a", "WatchEcho?name=a&access_token=brc_1", "Purge", "Missing"] {
        Source::open(&server, target).await.ends_with("unauthenticated", true).await;
    }
    for path in ["/v1/tables", "/openapi.json"] {
        server.get(&format!("{path}?access_token={token}")).await.problem(401, "unauthenticated");
    }
    let call = format!("/notes.v1.Notes/Echo?access_token={token}");
    server.post(&call, &json!({ "name": "a" })).await.problem(401, "unauthenticated");

    let mut source = Source::open(&server, &format!("WatchEcho?name=a&access_token={token}")).await;
    assert_eq!(source.data("").await["name"], "a");
    server
        .node
        .access()
        .set_grant("anna", Grant::everywhere(Right::Read), false)
        .await
        .expect("revoked");
    source.ends_with("not-permitted", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_does_not_read_skips_states_and_delays_no_other_client() {
    // Together the states are several times larger than the buffers of a socket.
    const STATES: u32 = 60;
    let server = start().await;
    put(&server, json!({})).await;
    let mut stalled = Source::open(&server, "Watch?name=a").await;
    let mut reading = Source::open(&server, "Watch?name=a").await;
    reading.data("").await;
    for count in 1..=STATES {
        put(&server, json!({ "count": count, "text": "x".repeat(400_000) })).await;
        assert_eq!(reading.data("").await["content"]["count"], count);
    }
    let mut received = 0;
    while stalled.data("").await["content"]["count"] != STATES {
        received += 1;
    }
    assert!(received < STATES / 2, "{received} states were queued");
}
