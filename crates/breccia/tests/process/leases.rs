//! What statements see on a node that has lost its lease on the catalog.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;

use breccia_testkit::process::{Cluster, Node, Signal, kill_together};
use breccia_testkit::waiting::{PATIENCE, wait_for};

/// A PostgreSQL connection that can send a query before it reads the response.
struct Session(TcpStream);

impl Session {
    fn open(node: &Node, settings: &str) -> Self {
        let mut session = Self(connect(node.postgres.as_ref().expect("an address")));
        session.write("", "\0\x03\0\0user\0breccia\0\0");
        session.response();
        assert_eq!(session.ask(settings), "");
        session
    }

    fn ask(&mut self, query: &str) -> String {
        self.send(query);
        self.response()
    }

    fn send(&mut self, query: &str) {
        self.write("Q", &format!("{query}\0"));
    }

    fn write(&mut self, tag: &str, body: &str) {
        let length = u32::try_from(body.len() + 4).expect("fits").to_be_bytes();
        self.0.write_all(&[tag.as_bytes(), &length, body.as_bytes()].concat()).expect("writes");
    }

    /// Returns the fields of errors and the values of rows, separated by spaces.
    fn response(&mut self) -> String {
        let mut parts = Vec::new();
        loop {
            let mut head = [0; 5];
            self.0.read_exact(&mut head).expect("reads");
            let [tag, length @ ..] = head;
            let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
            self.0.read_exact(&mut body).expect("reads");
            match tag {
                b'Z' => return parts.join(" "),
                // The counts and lengths are so small that they are control characters.
                b'D' | b'E' => {
                    let text = String::from_utf8_lossy(&body);
                    let values = text.split(char::is_control).filter(|it| !it.is_empty());
                    parts.extend(values.map(str::to_owned));
                }
                _ => {}
            }
        }
    }
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).expect("connects");
    stream.set_read_timeout(Some(PATIENCE)).expect("sets the timeout");
    stream
}

fn post(node: &Node, path: &str, sql: &str) -> TcpStream {
    let body = serde_json::json!({ "sql": sql }).to_string();
    let mut stream = connect(&node.http);
    let head = "content-type: application/json\r\naccept: text/csv, application/json";
    let length = body.len();
    let host = &node.http;
    write!(stream, "POST {path} HTTP/1.0\r\nhost: {host}\r\n{head}\r\n").expect("writes");
    write!(stream, "content-length: {length}\r\n\r\n{body}").expect("writes");
    stream
}

/// Returns the single digits in a response, which are the values of its row.
fn digits(response: &str) -> String {
    let words = response.split(|it: char| !it.is_ascii_alphanumeric());
    words.filter(|word| matches!(word.as_bytes(), [b'2'..=b'9'])).collect::<Vec<_>>().join(" ")
}

fn start_cluster() -> Cluster {
    let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().expect("a folder")).collect();
    let mut nodes: Vec<Node> = Vec::new();
    for folder in &folders {
        let peer = nodes.first().map(|node| node.peer.clone());
        let mut args = vec!["--memory", "64MiB", "--log", "warn", "--postgres", "127.0.0.1:0"];
        args.extend(peer.as_deref().map_or(["--shards", "4"], |peer| ["--join", peer]));
        nodes.push(Node::start_with(folder.path(), &args));
    }
    let cluster = Cluster { nodes, folders };
    cluster.wait_until_whole();
    cluster
}

/// The followers of a paused node have applied their whole logs, and do not know what they lack.
#[test]
fn a_paused_node_never_serves_outdated_rows() {
    let cluster = start_cluster();
    let mut sessions = Vec::from_iter(cluster.nodes.iter().map(|node| Session::open(node, "")));
    assert_eq!(sessions[0].ask("create table t (id int primary key, n int)"), "");
    assert_eq!(sessions[0].ask("insert into t select i, 0 from generate_series(1, 20) i"), "");
    let query = "select min(a.n), max(b.n) from t a join t b on b.id = 21 - a.id where a.id < 30";
    for (round, paused) in cluster.nodes.iter().enumerate() {
        let before = format!("{round} {round}");
        wait_for("the node serves the rows", || sessions[round].ask(query) == before);
        paused.signal(Signal::STOP);
        let next = round + 1;
        let update = format!("update t set n = {next}");
        wait_for("the others write", || sessions[next % 3].ask(&update).is_empty());
        sessions[round].send(query);
        paused.signal(Signal::CONT);
        assert_eq!(sessions[round].response(), format!("{next} {next}"));
    }
}

/// The first node leads the meta shard when it is paused, and the others may follow or lead.
#[test]
fn a_paused_node_never_serves_an_outdated_schema() {
    let cluster = start_cluster();
    for (round, paused) in cluster.nodes.iter().enumerate() {
        let t = format!("t{round}");
        let mut other = Session::open(&cluster.nodes[(round + 1) % 3], "");
        let create = format!("create table {t} (id int primary key, a int, b int)");
        assert_eq!(other.ask(&create), "");
        assert_eq!(other.ask(&format!("insert into {t} values (2, 3, 4)")), "");
        let all = format!("select * from {t} where id = 2");
        let swapped = format!("select a, b from {t} where id = 2");
        let analytical = "set breccia.executor = analytical";
        let prepare = format!("prepare p as {swapped}");
        let listed = format!("select count(*) from pg_attribute where attrelid = '{t}'::regclass");
        let mut cases = [
            ("", all.clone(), "2 3 4 5"),
            ("", swapped.clone(), "4 3"),
            (analytical, all.clone(), "2 3 4 5"),
            (analytical, swapped.clone(), "4 3"),
            (&prepare, "execute p".to_owned(), "4 3"),
            ("", format!("select c from {t} where false"), ""),
            ("", format!("{listed} and attnum > 0"), "4"),
            ("", format!("insert into {t} values (6, 7, 8) returning *"), "6 7 8 5"),
            ("begin", format!("insert into {t} values (9, 7, 8) returning *"), "9 7 8 5"),
        ]
        .map(|(settings, query, expected)| (Session::open(paused, settings), query, expected));
        assert_eq!(cases[0].0.ask(&all), "2 3 4");

        paused.signal(Signal::STOP);
        for change in ["add c int default 5", "rename a to x", "rename b to a", "rename x to b"] {
            // An attempt can fail while the paused node's shards elect other leaders.
            wait_for("the table is altered", || {
                let response = other.ask(&format!("alter table {t} {change}"));
                assert!(response.is_empty() || response.contains("C40001"), "{response}");
                response.is_empty()
            });
        }
        for (session, query, _) in &mut cases {
            session.send(query);
        }
        let insert = format!("insert into {t} values (3, 7, 8) returning *");
        let requests = [
            (post(paused, "/v1/sql", &all), "2 3 4 5"),
            (post(paused, "/v1/sql", &swapped), "4 3"),
            (post(paused, "/v1/statements", &insert), "3 7 8 5"),
        ];
        thread::scope(|scope| {
            let grpc = scope.spawn(|| paused.run(&["sql", "--format", "csv", &all]).ok());
            paused.signal(Signal::CONT);
            assert_eq!(digits(&grpc.join().expect("ends")), "2 3 4 5");
        });
        for (mut session, query, expected) in cases {
            assert_eq!(session.response(), expected, "{query}");
        }
        for (mut stream, expected) in requests {
            let mut response = String::new();
            stream.read_to_string(&mut response).expect("reads");
            let (_, body) = response.split_once("\r\n\r\n").expect("a body");
            assert_eq!(digits(body), expected, "{response}");
        }
        cluster.wait_until_whole();
    }
}

#[test]
fn without_a_majority_only_stale_and_partial_queries_use_the_known_tables() {
    const DESCRIBE: &str = "select relname from pg_class where relname = 't'";
    let mut cluster = start_cluster();
    let mut strict = Session::open(&cluster.nodes[0], "");
    assert_eq!(strict.ask("create table t (id int primary key); insert into t values (2)"), "");
    assert_eq!(strict.ask("set statement_timeout = '2s'"), "");
    let mut stale = Session::open(&cluster.nodes[0], "");
    let mut partial = Session::open(&cluster.nodes[0], "set breccia.allow_partial = on");
    cluster.wait_until_whole();
    kill_together(cluster.nodes.split_off(1));
    wait_for("the lease has ended", || strict.ask(DESCRIBE) != "t");
    let waited = strict.ask(DESCRIBE);
    assert!(waited.contains("C57014") || waited.contains("C40001"), "{waited}");
    assert_eq!(stale.ask("set breccia.max_staleness = '1h'; select * from t where id = 2"), "2");
    assert_eq!(partial.ask(DESCRIBE), "t");
}
