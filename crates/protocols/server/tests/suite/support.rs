//! A server on a free port, and a client of HTTP/1.1 that hides nothing.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use breccia_node::{Node, NodeConfig};
use breccia_server::Extensions;
use breccia_server::http::{Config, Server};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::openapi;

/// How long a test waits for anything.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
pub(crate) const JSON: (&str, &str) = ("content-type", "application/json");
pub(crate) const NDJSON: (&str, &str) = ("content-type", "application/x-ndjson");
/// Sends the query that follows to the analytical engine, because only that has `median`.
#[cfg(feature = "sql")]
pub(crate) const ANALYTICAL: &str = "with unused as (select median(1))";

/// A server that runs until it is dropped.
pub(crate) struct Running {
    pub(crate) node: Node,
    pub(crate) address: SocketAddr,
    pub(crate) stop: CancellationToken,
    pub(crate) task: JoinHandle<std::io::Result<()>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Running {
    pub(crate) async fn start() -> Self {
        Self::start_with(|config| config).await
    }

    pub(crate) async fn start_with(change: impl FnOnce(Config) -> Config) -> Self {
        let mut config = NodeConfig::in_memory();
        let extensions = Extensions::default();
        extensions.extend(&mut config);
        let node = Node::open(config).await.expect("a node");
        Self::serve(node, |config| Config { extensions, ..change(config) }).await
    }

    /// Serves a node that is there already.
    pub(crate) async fn serve(node: Node, change: impl FnOnce(Config) -> Config) -> Self {
        let config = change(Config::new(SocketAddr::from(([127, 0, 0, 1], 0))));
        let server = Server::bind(node.clone(), config).await.expect("a free port");
        let address = server.local_addr();
        node.cluster().announce(address.to_string(), String::new());
        let stop = CancellationToken::new();
        let task = tokio::spawn(server.run(stop.clone()));
        Self { node, address, stop, task }
    }

    pub(crate) async fn create(&self, name: &str, kind: &str) {
        let body = serde_json::json!({ "name": name, "kind": kind }).to_string();
        let answer = self.send("POST", "/v1/tables", &[JSON], body.as_bytes()).await;
        assert_eq!(answer.status, 201, "{}", answer.text());
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.send("GET", path, &[], b"").await
    }

    pub(crate) async fn delete(&self, path: &str) -> Answer {
        self.send("DELETE", path, &[], b"").await
    }

    pub(crate) async fn put(&self, path: &str, body: &[u8]) -> Answer {
        self.send("PUT", path, &[], body).await
    }

    pub(crate) async fn post(&self, path: &str, body: &Value) -> Answer {
        self.send("POST", path, &[JSON], body.to_string().as_bytes()).await
    }

    /// One request on a connection of its own.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Answer {
        let mut stream = TcpStream::connect(self.address).await.expect("a connection");
        let mut request = head(method, path, headers);
        request.push_str(&format!("content-length: {}\r\n\r\n", body.len()));
        // One write, because a server that rejects the head closes the connection, and a body that
        // arrives after that would reset it before the response is read.
        stream.write_all(&[request.as_bytes(), body].concat()).await.expect("sent");
        Answer::read_checked(&mut stream, method, path).await
    }

    pub(crate) async fn channel(&self) -> Channel {
        let endpoint = Channel::from_shared(format!("http://{}", self.address)).expect("a uri");
        endpoint.connect().await.expect("a connection")
    }
}

/// The first lines of a request that closes its connection.
pub(crate) fn head(method: &str, path: &str, headers: &[(&str, &str)]) -> String {
    let mut head = format!("{method} {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n");
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head
}

/// A response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HashMap<String, String>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    /// Reads the response to a request, and checks it against the OpenAPI document.
    pub(crate) async fn read_checked(stream: &mut TcpStream, method: &str, path: &str) -> Self {
        let answer = Self::read(stream).await;
        if let Err(failure) = openapi::check(method, path, &answer) {
            panic!("{failure}");
        }
        answer
    }

    /// Reads to the end of the connection.
    pub(crate) async fn read(stream: &mut TcpStream) -> Self {
        let mut raw = Vec::new();
        let reading = timeout(PATIENCE, stream.read_to_end(&mut raw)).await;
        reading.expect("an answer in time").expect("an answer");
        Self::parse(&raw)
    }

    fn parse(raw: &[u8]) -> Self {
        let end = raw.windows(4).position(|four| four == b"\r\n\r\n").expect("a head");
        let head = std::str::from_utf8(&raw[..end]).expect("text");
        let mut lines = head.split("\r\n");
        let status = lines.next().and_then(|line| line.split(' ').nth(1)).expect("a status line");
        let headers: HashMap<_, _> = lines
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
            .collect();
        let rest = &raw[end + 4..];
        let is_chunked = headers.get("transfer-encoding").is_some_and(|v| v == "chunked");
        let body = if is_chunked { dechunk(rest) } else { rest.to_vec() };
        Self { status: status.parse().expect("a status"), headers, body }
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("text")
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("JSON: {:?}", self.body))
    }

    /// The body of an answer that must have gone well.
    pub(crate) fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text());
        self.json()
    }

    /// Checks that this is a problem of this status and name, and returns what it says.
    pub(crate) fn problem(&self, status: u16, code: &str) -> String {
        assert_eq!(self.status, status, "{}", self.text());
        assert_eq!(self.headers["content-type"], "application/problem+json");
        let problem = self.json();
        assert_eq!(problem["code"], code, "{problem}");
        assert_eq!(problem["type"], format!("urn:breccia:error:{code}"));
        assert_eq!(problem["status"], status);
        problem["detail"].as_str().expect("a detail").to_owned()
    }
}

fn dechunk(mut rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let end = rest.windows(2).position(|two| two == b"\r\n").expect("a chunk's head");
        let size = std::str::from_utf8(&rest[..end]).expect("text");
        let size = usize::from_str_radix(size, 16).expect("a chunk's size");
        rest = &rest[end + 2..];
        if size == 0 {
            return body;
        }
        body.extend_from_slice(&rest[..size]);
        rest = &rest[size + 2..];
    }
}
