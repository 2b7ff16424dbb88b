//! The state that a PostgreSQL connection has on a real node, and a client that shows it as text.

mod catalog;
mod databases;
mod definitions;
mod foreign_keys;
mod roles;
mod sequences;
mod statistics;
mod temporary;

use std::net::SocketAddr;

use breccia_node::{Node, NodeConfig};
use breccia_server::{Extensions, http, postgres};
use bytes::Buf;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::support::{PATIENCE, Running};

/// A node with its HTTP port and its PostgreSQL port.
struct Served {
    http: Running,
    address: SocketAddr,
}

struct Connection {
    stream: TcpStream,
    /// Whether the node has asked for a SCRAM exchange.
    used_scram: bool,
}

impl Served {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        let mut config = NodeConfig::in_memory();
        let extensions = Extensions::default();
        extensions.extend(&mut config);
        let node = Node::open(config).await.expect("a node");
        let mut server = None;
        let running = Running::serve(node.clone(), |config| {
            let mut config = http::Config { extensions, ..config };
            server = postgres::Server::over(listener, &node, &mut config).ok();
            config
        });
        let http = running.await;
        tokio::spawn(server.expect("a server").run(http.stop.clone()));
        Self { http, address }
    }

    /// Connects to the default database without signing in.
    async fn connect(&self) -> Connection {
        self.connect_as("guest", "", "breccia").await
    }

    async fn connect_as(&self, user: &str, password: &str, database: &str) -> Connection {
        let (connection, outcome) = self.try_connect(user, password, database).await;
        assert_eq!(outcome, "", "{user} in {database}");
        connection
    }

    /// Also returns the SQLSTATE of a rejection, or else nothing.
    async fn try_connect(
        &self,
        user: &str,
        password: &str,
        database: &str,
    ) -> (Connection, String) {
        let stream = TcpStream::connect(self.address).await.expect("a connection");
        let mut connection = Connection { stream, used_scram: false };
        let startup = format!("\0\x03\0\0user\0{user}\0database\0{database}\0\0");
        connection.send(b"", startup.as_bytes()).await;
        let outcome = connection.sign_in(password).await;
        (connection, outcome)
    }
}

impl Connection {
    async fn sign_in(&mut self, password: &str) -> String {
        let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unrequested());
        loop {
            let (tag, body) = self.receive().await;
            if tag == b'E' {
                return sqlstate(&body);
            }
            let mut data = body.as_slice();
            match data.get_u32() {
                0 => return self.outcome().await,
                3 => self.send(b"p", format!("{password}\0").as_bytes()).await,
                10 => {
                    self.used_scram = true;
                    let length = u32::try_from(scram.message().len()).expect("a length");
                    let parts =
                        [SCRAM_SHA_256.as_bytes(), &[0], &length.to_be_bytes(), scram.message()];
                    self.send(b"p", &parts.concat()).await;
                }
                11 => {
                    scram.update(data).expect("a challenge");
                    self.send(b"p", scram.message()).await;
                }
                _ => scram.finish(data).expect("the node's signature"),
            }
        }
    }

    /// Runs each statement, and compares its [`outcome`](Self::outcome).
    async fn check(&mut self, steps: &[(&str, &str)]) {
        for (sql, expected) in steps {
            assert_eq!(self.run(sql).await, *expected, "{sql}");
        }
    }

    async fn run(&mut self, sql: &str) -> String {
        self.send(b"Q", format!("{sql}\0").as_bytes()).await;
        self.outcome().await
    }

    /// Returns the SQLSTATE of an error, or else the rows, as in `1|a,2|null`.
    async fn outcome(&mut self) -> String {
        let mut rows = Vec::new();
        loop {
            match self.receive().await {
                (b'Z', _) => return rows.join(","),
                (b'E', body) if body.starts_with(b"SFATAL") => return sqlstate(&body),
                (b'E', body) => rows = vec![sqlstate(&body)],
                (b'D', body) => rows.push(row(&body)),
                _ => {}
            }
        }
    }

    async fn send(&mut self, tag: &[u8], body: &[u8]) {
        let length = u32::try_from(body.len() + 4).expect("a length").to_be_bytes();
        self.stream.write_all(&[tag, &length, body].concat()).await.expect("sent");
    }

    async fn receive(&mut self) -> (u8, Vec<u8>) {
        let tag = timeout(3 * PATIENCE, self.stream.read_u8()).await.expect("in time");
        let mut body = vec![0; self.stream.read_u32().await.expect("a length") as usize - 4];
        self.stream.read_exact(&mut body).await.expect("a body");
        (tag.expect("a tag"), body)
    }
}

fn sqlstate(error: &[u8]) -> String {
    let fields = String::from_utf8_lossy(error);
    fields.split('\0').find_map(|field| field.strip_prefix('C')).expect("a SQLSTATE").to_owned()
}

fn row(mut body: &[u8]) -> String {
    let values = (0..body.get_u16()).map(|_| match usize::try_from(body.get_i32()) {
        Ok(length) => String::from_utf8_lossy(&body.copy_to_bytes(length)).into_owned(),
        Err(_) => "null".to_owned(),
    });
    Vec::from_iter(values).join("|")
}
