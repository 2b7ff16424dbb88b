//! REST, gRPC and the PostgreSQL port run the same text in the same way.

use breccia_api::v1;
use breccia_api::v1::sql_client::SqlClient;
use breccia_client::{Client, Code, Error, QueryEvent, QueryFormat};
use breccia_node::{Node, NodeConfig};
use breccia_server::{Extensions, http, postgres};
use bytes::Buf;
use futures::TryStreamExt;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::csv;
use crate::support::{ANALYTICAL, PATIENCE, Running};

const SETUP: &str = "create table m (id int primary key, n numeric, p numeric(6,2), tags text[]);
    insert into m values (1, 9.5, 1.25, '{a}'), (2, 20, 2.5, '{}'), (3, 100, null, null)";

/// Queries, and their results as lines of CSV.
const QUERIES: [(&str, &str); 8] = [
    ("select max(n), min(n) from m", "max,min 100,9.5"),
    ("select id from m order by n desc", "id 3 2 1"),
    ("select count(*), avg(id), sum(p) from m", "count,avg,sum 3,2.0000000000000000,3.75"),
    ("select 7 / 2 as half, 0.1 + 0.2 as exact, 10::float8 as f", "half,exact,f 3,0.3,10"),
    ("select id, tags, p * 2 as twice from m order by p", "id,tags,twice 1,{a},2.50 2,{},5.00 3,,"),
    ("select sum(n) over (order by n) from m order by id", "sum 9.5 29.5 129.5"),
    ("select median(id), max(n) from m", "median,max 2,100"),
    ("select id from m qualify rank() over (order by n desc) = 1", "id 3"),
];

/// A session on the PostgreSQL port.
struct Session(TcpStream);

impl Session {
    async fn send(&mut self, tag: &[u8], body: &[u8]) -> Vec<(u8, Vec<u8>)> {
        let length = u32::try_from(body.len() + 4).expect("a length").to_be_bytes();
        self.0.write_all(&[tag, &length, body].concat()).await.expect("sends");
        let mut messages = Vec::new();
        loop {
            let tag = timeout(PATIENCE, self.0.read_u8()).await.expect("in time").expect("a tag");
            let mut body = vec![0; self.0.read_u32().await.expect("a length") as usize - 4];
            self.0.read_exact(&mut body).await.expect("a body");
            assert_ne!(tag, b'E', "{}", body.escape_ascii());
            if tag == b'Z' {
                return messages;
            }
            messages.push((tag, body));
        }
    }

    /// Returns the names and the rows of a result, with commas between the fields.
    async fn csv(&mut self, sql: &str) -> String {
        let messages = self.send(b"Q", format!("{sql}\0").as_bytes()).await;
        let lines = messages.iter().filter(|(tag, _)| b"TD".contains(tag)).map(|(tag, body)| {
            let mut rest = &body[..];
            let fields = (0..rest.get_u16()).map(|_| {
                let (length, skipped) = match tag {
                    // A name ends with a zero, which 18 bytes about the column's type follow.
                    b'T' => (rest.iter().position(|byte| *byte == 0).expect("a name"), 19),
                    _ => (usize::try_from(rest.get_i32()).unwrap_or(0), 0),
                };
                let field = String::from_utf8_lossy(&rest[..length]).into_owned();
                rest.advance(length + skipped);
                field
            });
            fields.collect::<Vec<_>>().join(",") + "\n"
        });
        lines.collect()
    }
}

async fn start() -> (Running, Client, Session) {
    let mut config = NodeConfig::in_memory();
    let extensions = Extensions::default();
    extensions.extend(&mut config);
    let node = Node::open(config).await.expect("a node");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let mut port = None;
    let server = Running::serve(node.clone(), |config| {
        let mut config = http::Config { extensions, ..config };
        port = Some(postgres::Server::over(listener, &node, &mut config).expect("a server"));
        config
    });
    let server = server.await;
    let port = port.expect("a server");
    let mut session = Session(TcpStream::connect(port.local_addr()).await.expect("connects"));
    tokio::spawn(port.run(server.stop.clone()));
    session.send(b"", b"\0\x03\0\0user\0postgres\0\0").await;
    session.csv(SETUP).await;
    let client = Client::connect([server.address.to_string()]).await.expect("connects");
    (server, client, session)
}

async fn grpc_csv(client: &Client, sql: &str) -> Result<String, Error> {
    let events: Vec<_> = client.sql(sql).events(QueryFormat::Csv).try_collect().await?;
    let pieces = events.iter().filter_map(|event| match event {
        QueryEvent::Rows(rows) => Some(String::from_utf8_lossy(rows)),
        _ => None,
    });
    Ok(pieces.collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_text_has_the_same_rows_in_every_interface_and_both_executors() {
    let (server, client, mut session) = start().await;
    for (sql, expected) in QUERIES {
        let expected = expected.replace(' ', "\n") + "\n";
        for sql in [sql, &format!("{ANALYTICAL} {sql}")] {
            assert_eq!(csv(&server, sql, "[]").await.text(), expected, "REST: {sql}");
            assert_eq!(grpc_csv(&client, sql).await.expect("runs"), expected, "gRPC: {sql}");
            assert_eq!(session.csv(sql).await, expected, "PostgreSQL: {sql}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_api_query_lists_connections_but_cannot_end_them() {
    let (_server, client, _session) = start().await;
    let states = || grpc_csv(&client, "select state from pg_stat_activity");
    assert_eq!(states().await.expect("lists").trim(), "state\nidle");
    let ending = grpc_csv(&client, "select pg_terminate_backend(pid) from pg_stat_activity").await;
    let error = ending.expect_err("is rejected").to_string();
    assert!(error.contains("through this interface"), "{error}");
    assert_eq!(states().await.expect("lists").trim(), "state\nidle");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_of_several_megabytes_runs_in_every_interface() {
    let (server, client, mut session) = start().await;
    let text = "x".repeat(1_000);
    let rows = Vec::from_iter((10..5_010).map(|id| format!("({id}, '{text}')"))).join(", ");
    let sql = format!("select count(*), sum(length(s)) from (values {rows}) v(id, s)");
    let expected = "count,sum\n5000,5000000\n";
    assert_eq!(csv(&server, &sql, "[]").await.text(), expected);
    assert_eq!(grpc_csv(&client, &sql).await.expect("runs"), expected);
    assert_eq!(session.csv(&sql).await, expected);
    let plain = v1::QueryRequest { sql, ..Default::default() };
    let events = SqlClient::new(server.channel().await).query(plain).await.expect("starts");
    let events: Vec<_> = events.into_inner().try_collect().await.expect("runs");
    let last = events.last().and_then(|message| message.event.as_ref());
    assert!(matches!(last, Some(QueryEvent::End(end)) if end.rows == 1), "{events:?}");

    client.execute("create table wide (id int, s text)").await.expect("creates");
    let insert = format!("insert into wide values {rows}");
    assert_eq!(client.execute(&insert).await.expect("inserts").count, 5_000);
    assert_eq!(server.post("/v1/statements", &json!({ "sql": insert })).await.ok()["count"], 5_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn texts_and_parameters_have_their_own_limits() {
    let (server, client, _) = start().await;
    let padded = |bytes| format!("select length($1) as n -- {}", "x".repeat(bytes));
    let run = |text_bytes, parameter_bytes| {
        let query = client.sql(padded(text_bytes)).bind("x".repeat(parameter_bytes));
        query.rows::<Value>().try_collect::<Vec<_>>()
    };
    assert_eq!(run(3 << 20, 2_000_000).await.expect("runs"), [json!({ "n": 2_000_000 })]);
    for (text_bytes, parameter_bytes, code, expected) in [
        (0, 2 << 20, Code::InvalidArgument, "longer than 2097152 bytes"),
        (3 << 20, 2 << 20, Code::InvalidArgument, "longer than 2097152 bytes"),
        (16 << 20, 0, Code::InvalidQuery, "limit of 16777216 bytes"),
        (18 << 20, 0, Code::InvalidArgument, "longer than 18874368 bytes"),
    ] {
        let error = run(text_bytes, parameter_bytes).await.expect_err("is too long");
        assert!(error.code() == Some(code) && error.to_string().contains(expected), "{error}");
    }
    let delete = client.execute("delete from m where _key = $1").param("x".repeat(2 << 20));
    let error = delete.await.expect_err("is too long");
    assert!(error.to_string().contains("longer than 2097152 bytes"), "{error}");
    let problem = csv(&server, &padded(16 << 20), r#"["x"]"#).await.problem(422, "invalid-query");
    assert!(problem.contains("limit of 16777216 bytes"), "{problem}");
}
