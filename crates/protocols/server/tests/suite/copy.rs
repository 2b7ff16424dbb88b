//! `copy … from stdin` through the PostgreSQL port of a real node.

use std::net::SocketAddr;

use breccia_node::{Node, NodeConfig};
use breccia_server::{http, postgres};
use breccia_testkit::waiting::wait_until;
use breccia_types::TableId;
use bytes::BufMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::support::PATIENCE;

/// With this many wide rows, a load exceeds a transaction.
const LARGE: i32 = 17;
const WIDE_BYTES: u32 = 1 << 20;

struct Connection(TcpStream);

impl Connection {
    async fn open(address: SocketAddr) -> Self {
        let mut connection = Self(TcpStream::connect(address).await.expect("a connection"));
        connection.send(b"", b"\0\x03\0\0user\0postgres\0\0").await;
        // These decide `target_session_attrs=read-write`.
        let greeting = connection.expect("default_transaction_read_only off").await;
        assert!(greeting.contains("in_hot_standby off"), "{greeting}");
        connection
    }

    async fn send(&mut self, tag: &[u8], body: &[u8]) {
        let length = u32::try_from(body.len() + 4).expect("a length").to_be_bytes();
        self.0.write_all(&[tag, &length, body].concat()).await.expect("sent");
    }

    /// Reads the messages until the node wants input, and checks that they contain a text.
    async fn expect(&mut self, expected: &str) -> String {
        let mut text = String::new();
        loop {
            let tag =
                timeout(3 * PATIENCE, self.0.read_u8()).await.expect("in time").expect("a tag");
            let mut body = vec![0; self.0.read_u32().await.expect("a length") as usize - 4];
            self.0.read_exact(&mut body).await.expect("a body");
            text.push(tag.into());
            text.push_str(&String::from_utf8_lossy(&body).replace('\0', " "));
            if matches!(tag, b'Z' | b'G') {
                assert!(text.contains(expected), "expected {expected:?} in {text:?}");
                return text;
            }
        }
    }

    async fn run(&mut self, sql: &str, expected: &str) {
        self.send(b"Q", format!("{sql}\0").as_bytes()).await;
        self.expect(expected).await;
    }

    async fn start_wide_copy(&mut self, ids: impl Iterator<Item = i32>) {
        self.run("copy t from stdin binary", "G\u{1}").await;
        self.send(b"d", b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0").await;
        for id in ids {
            let mut row = b"\0\x02\0\0\0\x04".to_vec();
            row.put_i32(id);
            row.put_u32(WIDE_BYTES);
            row.extend_from_slice(&vec![b'x'; WIDE_BYTES as usize]);
            self.send(b"d", &row).await;
        }
    }

    async fn finish_copy(&mut self, expected: &str) -> String {
        self.send(b"c", b"").await;
        self.expect(expected).await
    }
}

struct Served {
    address: SocketAddr,
    node: Node,
}

async fn serve() -> Served {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address");
    let mut http = http::Config::new(address);
    let mut config = NodeConfig::in_memory();
    http.extensions.extend(&mut config);
    let node = Node::open(config).await.expect("a node");
    let server = postgres::Server::over(listener, &node, &mut http).expect("a server");
    tokio::spawn(server.run(CancellationToken::new()));
    let create = "create table t (id serial primary key, v text not null)";
    Connection::open(address).await.run(create, "CREATE TABLE").await;
    Served { address, node }
}

/// cockroach#85887
#[tokio::test(flavor = "multi_thread")]
async fn a_bad_last_row_names_its_line_and_leaves_nothing() {
    let mut connection = Connection::open(serve().await.address).await;
    for [last, state] in [["x,c", "C22P02"], ["3,", "C23502"], ["1,c", "C23505"]] {
        connection.run("copy t from stdin csv", "G ").await;
        connection.send(b"d", format!("1,a\n2,b\n{last}").as_bytes()).await;
        assert!(connection.finish_copy(state).await.contains("COPY t, line 3"), "{last}");
    }
    connection.run("copy t (v) from stdin", "G ").await;
    connection.send(b"d", b"y\nz\n").await;
    connection.finish_copy("COPY 2").await;
    connection
        .run("select '<' || string_agg(id || v, '' order by id) || '>' from t", "<1y2z>")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_copy_is_atomic_unless_the_setting_says_otherwise() {
    let mut connection = Connection::open(serve().await.address).await;
    connection.start_wide_copy((0..LARGE).chain([0])).await;
    connection.finish_copy("C23505").await;
    connection.start_wide_copy(0..LARGE).await;
    connection.finish_copy("COPY 17").await;
    connection.start_wide_copy((LARGE..2 * LARGE).chain([0])).await;
    assert!(connection.finish_copy("C23505").await.contains("COPY t, line 18"));
    connection.start_wide_copy(-LARGE..0).await;
    connection.finish_copy("COPY 17").await;
    connection.run("set breccia.non_atomic = on", "SET").await;
    connection.start_wide_copy((LARGE..2 * LARGE).chain([0])).await;
    assert!(connection.finish_copy("C23505").await.contains("17 rows were inserted"));
    connection.run("select _key from t", "SELECT 51").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_copy_never_discards_a_concurrent_insert() {
    let Served { address, node } = serve().await;
    let copy = TableId::new(node.table("t").await.expect("exists").id.get() + 1);
    let mut loader = Connection::open(address).await;
    loader.start_wide_copy(0..LARGE + 8).await;
    // An earlier insert would keep the load from staging a copy at all.
    wait_until("the load has staged its copy", async || node.catalog().schema_of(copy).is_some())
        .await;
    Connection::open(address).await.run("insert into t values (-1, 'kept')", "INSERT 0 1").await;
    let error = loader.finish_copy("Run the load again").await;
    assert!(error.contains("C40001"), "{error}");
    loader.run("select v || count(*) over () from t", "kept1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_that_does_not_fit_fails_a_copy_without_rows() {
    let mut connection = Connection::open(serve().await.address).await;
    connection.run("create table d (a int, c varchar(3) default 'long')", "CREATE TABLE").await;
    connection.run("copy d (a) from stdin", "C22001").await;
    connection.run("copy d from stdin", "G ").await;
    connection.finish_copy("COPY 0").await;
}
