//! Conditions are evaluated or rejected, but never ignored: HTTP preconditions, imports of absent
//! rows, and grants. The REST import accepts an export.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use breccia_testkit::process::{Node, Signal};
use breccia_testkit::redis::blocking::Connection;
use breccia_testkit::waiting::wait_for;
use serde_json::{Value, json};

use crate::lines::{assert_fails, run, run_all};

const JSON: &str = "content-type: application/json";
const NDJSON: &str = "content-type: application/x-ndjson";
const IF_ABSENT: &str = "If-None-Match: *";

#[derive(Debug)]
struct Response {
    status: u16,
    head: String,
    body: String,
}

impl Response {
    fn read(mut stream: TcpStream) -> Self {
        let mut text = String::new();
        stream.read_to_string(&mut text).expect("a response");
        let (head, body) = text.split_once("\r\n\r\n").expect("a head");
        let status = head.split(' ').nth(1).and_then(|it| it.parse().ok()).expect("a status");
        Self { status, head: head.to_owned(), body: body.to_owned() }
    }

    fn etag(&self) -> &str {
        self.head.lines().find_map(|line| line.strip_prefix("etag: ")).expect(&self.head)
    }

    fn if_match(&self) -> String {
        format!("If-Match: {}", self.etag())
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.body).expect(&self.body)
    }

    #[track_caller]
    fn assert_has(&self, status: u16, text: &str) {
        assert!(self.status == status && self.body.contains(text), "{self:?}");
    }
}

/// Sends a request such as `GET t/rows/k`, whose body starts with `body` and has `length` bytes.
fn begin(node: &Node, request: &str, headers: &[&str], body: &str, length: usize) -> TcpStream {
    let target = request.replacen(' ', " /v1/tables/", 1);
    let start = format!("{target} HTTP/1.1\r\nhost: {}\r\ncontent-length: {length}", node.http);
    let lines = [&[start.as_str(), "connection: close"], headers, &["", body]].concat();
    let mut stream = TcpStream::connect(&node.http).expect("connects");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    stream.write_all(lines.join("\r\n").as_bytes()).expect("sent");
    stream
}

fn send(node: &Node, request: &str, headers: &[&str], body: &str) -> Response {
    Response::read(begin(node, request, headers, body, body.len()))
}

#[test]
fn preconditions_on_rows_follow_rfc_9110() {
    let (_folder, node) = Node::alone();
    run_all(&node, &["table create t --ttl 1h", "table create v --kind versioned --ttl 1h"]);
    for table in ["t", "v", "redis"] {
        let row = |method: &str, headers: &[&str], body: &str| {
            send(&node, &format!("{method} {table}/rows/k"), headers, body)
        };
        assert_eq!(row("GET", &["If-Match: *"], "").status, 404);
        assert_eq!(row("PUT", &["If-Match: *"], "x").status, 412);
        assert_eq!(row("PUT", &[IF_ABSENT], "old").status, 200);
        let old = row("GET", &[], "");
        for (header, of_read, of_write) in [
            (IF_ABSENT, 304, 412),
            ("If-None-Match: \"a,b\" , ,W/TAG", 304, 412),
            ("If-None-Match: \"a\"\r\nIf-None-Match: TAG", 304, 412),
            ("If-Match: TAG\r\nIf-None-Match: TAG", 304, 412),
            ("If-Match: \"x\"\r\nIf-None-Match: TAG", 412, 412),
            ("If-Match: W/TAG", 412, 412),
            ("If-Match:", 412, 412),
            ("If-Match: *, TAG", 400, 400),
            ("If-None-Match: unquoted", 400, 400),
            ("If-None-Match: \"*\"", 400, 400),
        ] {
            let header = header.replace("TAG", old.etag());
            assert_eq!(row("GET", &[&header], "").status, of_read, "{header}");
            assert_eq!(row("PUT", &[&header], "new").status, of_write, "{header}");
            assert_eq!(row("DELETE", &[&header], "").status, of_write, "{header}");
        }
        let cached = format!("If-None-Match: {}", old.etag());
        assert_eq!(row("HEAD", &[&cached], "").etag(), old.etag());
        row("GET", &[&cached, "accept: application/octet-stream"], "").assert_has(200, "old");

        let id = format!("Idempotency-Key: {table}");
        let new = row("PUT", &[&old.if_match(), &id], "new");
        assert_eq!(row("PUT", &[&old.if_match(), &id], "new").etag(), new.etag(), "a retry");
        row("PUT", &[&old.if_match()], "newer").assert_has(412, "precondition-failed");
        row("DELETE", &[&new.if_match()], "").assert_has(200, "true");
        assert_eq!(row("PUT", &[IF_ABSENT], "again").status, 200);
    }

    let mut redis = Connection::open(&node.resp);
    add_members(&mut redis, "SADD", "set");
    let before = send(&node, "GET redis/rows/set", &[], "");
    redis.ask(&["SREM", "set", "1"]);
    redis.ask(&["SADD", "set", "other"]);
    assert_eq!(send(&node, "DELETE redis/rows/set", &[&before.if_match()], "").status, 412);
    let after = send(&node, "GET redis/rows/set", &[], "");
    assert_eq!(send(&node, "DELETE redis/rows/set", &[&after.if_match()], "").status, 200);
}

#[test]
fn one_of_many_concurrent_writers_wins_also_after_a_restart() {
    let (folder, node) = Node::alone();
    let mut condition = IF_ABSENT.to_owned();
    for round in 0..10 {
        let put = |n| begin(&node, "PUT redis/rows/k", &[&condition], &format!("{round}{n}"), 2);
        let requests = [0, 1, 2, 3, 4, 5].map(put);
        let mut responses = requests.map(Response::read);
        responses.sort_by_key(|response| response.status);
        assert_eq!(responses.each_ref().map(|it| it.status), [200, 412, 412, 412, 412, 412]);
        condition = responses[0].if_match();
    }
    node.end_by(Signal::KILL);
    let node = Node::start(folder.path());
    let last = send(&node, "PUT redis/rows/k", &[&condition], "last");
    assert_eq!(
        last.etag(),
        "\"a4a81949bd1810b221deee6a11fa1b7a-raw\"",
        "tags are in the log, so they must never change"
    );
}

#[test]
fn no_route_that_changes_something_ignores_a_precondition() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_with(folder.path(), &["--cors-origins", "https://shop.example"]);
    run_all(&node, &["table create t", "put t k old", "table create sums --monoid sum:i64"]);
    let guarded = |request, body| send(&node, request, &[JSON, IF_ABSENT], body);
    assert_eq!(guarded("POST t/rows/k/cas", r#"{"expected":"old"}"#).status, 412);
    assert_eq!(guarded("POST sums/rows/k/merge", r#"{"operand":"1"}"#).status, 200);
    assert_eq!(guarded("POST sums/rows/k/merge", r#"{"operand":"1"}"#).status, 412);
    for request in ["DELETE t", "DELETE t/rows?from=a&to=z", "POST t/batch", "POST t/import"] {
        guarded(request, "").assert_has(400, "If-None-Match");
    }
    guarded("POST t/multi-get", r#"{"keys":["k"]}"#).assert_has(200, "old");

    let origin = "origin: https://shop.example";
    let asked = "access-control-request-method: PUT\r\naccess-control-request-headers: if-match";
    let preflight = send(&node, "OPTIONS t/rows/k", &[origin, asked], "");
    assert!(preflight.head.contains("allow-headers: if-match"), "{preflight:?}");
    let cached = send(&node, "GET t/rows/k", &[origin, IF_ABSENT], "");
    for text in ["304", "etag: ", "expose-headers: *", "vary: accept", "vary: origin"] {
        assert!(cached.head.contains(text), "{cached:?}");
    }
}

/// Adds enough members for an export to have several parts.
fn add_members(redis: &mut Connection, command: &str, key: &str) {
    let members: Vec<_> = (0..2_400).map(|n| n.to_string()).collect();
    let words = [command, key].into_iter().chain(members.iter().map(String::as_str));
    redis.ask(&words.collect::<Vec<_>>());
}

/// Fills `redis:1`, and returns a connection to it.
fn fill_redis(node: &Node) -> Connection {
    let mut redis = Connection::open(&node.resp);
    redis.ask(&["SELECT", "1"]);
    redis.ask(&["SET", "string", "old", "EX", "3600"]);
    redis.ask(&["SADD", "small", "old"]);
    redis.ask(&["XADD", "stream", "1-1", "f", "v"]);
    redis.ask(&["XGROUP", "CREATE", "stream", "g", "0"]);
    // This client reads only the first line of an array.
    let mut consumer = Connection::open(&node.resp);
    consumer.ask(&["SELECT", "1"]);
    consumer.ask(&["XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">"]);
    add_members(&mut redis, "HSET", "hash");
    add_members(&mut redis, "RPUSH", "list");
    redis.ask(&["EXPIREAT", "list", "4000000000"]);
    redis
}

#[test]
fn the_rest_import_accepts_the_export_of_every_kind_of_table() {
    let (_folder, node) = Node::alone();
    for table in ["t#", "v# --kind versioned --ttl 1h", "m# --monoid hll"] {
        for number in ["1", "2"] {
            run(&node, &format!("table create {}", table.replace('#', number))).ok();
        }
    }
    let values = [r#"{"id":1,"p":3.10}"#, r#"{"base64":"YQ=="}"#, r#"["YQ=="]"#, "5", "null"];
    for (key, value) in values.iter().enumerate() {
        run(&node, &format!("put t1 {key} {value} --ttl 1h")).ok();
    }
    run(&node, "put t1 --key-base64 --value-base64 /w== /g==").ok();
    run_all(&node, &["put v1 k a", "del v1 k", "put v1 k b", "merge m1 k a"]);
    fill_redis(&node);
    let tables = [("t", ""), ("v", " --latest"), ("v", ""), ("m", ""), ("redis:", "")];
    for (table, options) in tables {
        let export = run(&node, &format!("export {table}1{options}")).ok();
        let summary = send(&node, &format!("POST {table}2/import?strict=true"), &[NDJSON], &export);
        assert_eq!(summary.json()["rows_written"], export.lines().count() - 2, "{summary:?}");
        let copy = run(&node, &format!("export {table}2{options} --rows-only")).ok();
        let rows = export.lines().filter(|line| !line.starts_with(r#"{"breccia_export""#));
        assert!(copy.lines().eq(rows), "{copy}");
    }
    let export = run(&node, "export t1").ok();
    let (cut, _) = export.trim_end().rsplit_once('\n').expect("lines");
    send(&node, "POST t2/import", &[NDJSON], cut).assert_has(422, "cut off");

    send(&node, "POST t2/import?strict=true", &[NDJSON], "\n{}").assert_has(422, "line 2");
    let batch = r#"{"commands":[{"op":"put","key":"1","value":{"id":1}}]}"#;
    send(&node, "POST t2/batch", &[JSON], batch).assert_has(400, "document as a string");
    send(&node, "POST t2/batch", &[JSON], "1").assert_has(400, "expected a JSON object");
    send(&node, "POST m2/rows/k/merge", &[JSON], "1").assert_has(400, r#"{\"operand\":\"1\"}"#);
}

/// Returns the numbers of rows that were written and left alone.
fn import_absent(node: &Node, table: &str, lines: &str) -> Value {
    let said = node.run_with(&["import", table, "-", "--if-absent", "--json"], lines.as_bytes());
    let report: Value = serde_json::from_str(&said.ok()).expect("JSON");
    json!([report["rows"], report["skipped_rows"]])
}

#[test]
fn an_import_of_absent_rows_undoes_deletions_and_keeps_later_writes() {
    let (_folder, node) = Node::alone();
    for (table, options) in [("t", ""), ("m", " --monoid sum:i64"), ("v", " --kind versioned")] {
        let on_table = |line: &str| run(&node, &line.replace('#', table)).ok();
        on_table(&format!("table create #{options}"));
        on_table("put # deleted 1");
        on_table("put # changed 2");
        let mut export = on_table("export #");
        if table == "v" {
            let said = node.run_with(&["import", "v", "-", "--if-absent"], export.as_bytes());
            assert_fails(&said, 4, &["without its version"]);
            let query = "select _key as key, _value as value from v";
            export = node.run(&["sql", "--strict", "--format", "ndjson", query]).ok();
        }
        on_table("del # deleted");
        on_table("put # changed 3");
        assert_eq!(import_absent(&node, table, &export), json!([1, 1]));
        assert_eq!(import_absent(&node, table, &export), json!([0, 2]));
        assert_eq!(on_table("get # deleted").trim(), "1");
        assert_eq!(on_table("get # changed").trim(), "3");
    }
    let lines = r#"{"key":"new","value":"first"}
        {"key":"new","value":"second"}
        {"key":"new","deleted":true}"#;
    send(&node, "POST t/import?mode=if_absent", &[NDJSON], lines)
        .assert_has(422, r#""rows_failed":1"#);
    send(&node, "POST t/import?mode=if_absent&strict=false", &[NDJSON], lines)
        .assert_has(200, r#""rows_written":0,"rows_skipped":2,"rows_failed":1"#);
    assert_eq!(run(&node, "get t new").ok().trim(), "first");
}

#[test]
fn an_import_of_absent_collections_writes_all_parts_or_none_or_says_so() {
    let (_folder, node) = Node::alone();
    let mut redis = fill_redis(&node);
    let export = run(&node, "export redis:1 --rows-only").ok();
    let parts: Vec<_> = export.lines().filter(|line| line.contains(r#""key":"list""#)).collect();
    redis.ask(&["HDEL", "hash", "0"]);
    redis.ask(&["SET", "string", "new"]);
    redis.ask(&["XACK", "stream", "g", "1-1"]);
    let contents = |redis: &mut Connection| {
        [
            "HLEN hash",
            "GET string",
            "XACK stream g 1-1",
            "SCARD small",
            "LLEN list",
            "EXPIRETIME list",
        ]
        .map(|command| redis.ask(&command.split(' ').collect::<Vec<_>>()))
    };
    let expected = contents(&mut redis);
    redis.ask(&["DEL", "small"]);
    redis.ask(&["DEL", "list"]);
    // An interrupted import has left the first part.
    assert_eq!(import_absent(&node, "redis:1", parts[0]), json!([1, 0]));
    let written = parts.len() + 1;
    let skipped = export.lines().count() - written;
    assert_eq!(import_absent(&node, "redis:1", &export), json!([written, skipped]));
    assert_eq!(contents(&mut redis), expected);

    for change in [&["RPUSH", "list", "x"][..], &["DEL", "list"]] {
        redis.ask(&["DEL", "list"]);
        let first = format!("{}\n", parts[0]);
        let length = first.len() + parts[1].len();
        let request = "POST redis:1/import?mode=if_absent&strict=true";
        let mut import = begin(&node, request, &[NDJSON], &first, length);
        wait_for("the first part", || send(&node, "GET redis:1/rows/list", &[], "").status == 200);
        redis.ask(change);
        import.write_all(parts[1].as_bytes()).expect("sent");
        Response::read(import).assert_has(422, "the collection is incomplete");
    }

    // The export of a list that became a string after its first part.
    redis.ask(&["DEL", "list"]);
    let lines = [parts[0], r#"{"key":"list","value":"new"}"#].join("\n");
    send(&node, "POST redis:1/import?mode=if_absent&strict=true", &[NDJSON], &lines)
        .assert_has(422, "replaces earlier parts");
}

#[test]
fn a_grant_without_effect_gets_a_warning_and_a_tag_needs_the_permission_read() {
    let (_folder, node) = Node::alone();
    run_all(&node, &["table create offers", "user create batch"]);
    for (name, text) in [
        ("day_*", "has no effect"),
        ("catalog,offers", "has no effect"),
        ("*", "omit the *"),
        ("redis:16", "has no effect"),
        ("ofers", "no table ofers yet"),
        ("offers:next", "grant them on offers"),
        ("redis --prefix shop/*", "not a pattern"),
        ("offers", ""),
        ("redis:3", ""),
    ] {
        let said = run(&node, &format!("grant batch write {name}"));
        assert!(said.code == 0 && said.err.contains(text), "{said:?}");
        assert_eq!(said.err.is_empty(), text.is_empty(), "{said:?}");
    }
    let user = format!("authorization: Bearer {}", run(&node, "token batch").ok().trim());
    run_all(&node, &["user create root", "grant root admin", "token root", "secure required"]);
    let created = send(&node, "PUT offers/rows/k", &[&user, IF_ABSENT], "v");
    send(&node, "PUT offers/rows/k", &[&user, &created.if_match()], "w").assert_has(403, "read");
}

#[test]
fn a_rest_import_keeps_an_exported_row_exempt_from_the_time_to_live() {
    let (_folder, node) = Node::alone();
    run(&node, "table create t --ttl 1h").ok();
    let empty = run(&node, "export t").ok();
    let (definition, end) = empty.trim_end().split_once('\n').expect("two lines");
    let [lasting, brief] = ["lasting", "brief"].map(|key| json!({ "key": key, "value": 1 }));
    let body = format!("{definition}\n{lasting}\n{end}\n{brief}\n");
    assert_eq!(send(&node, "POST t/import", &[NDJSON], &body).json()["rows_written"], 2);
    for line in run(&node, "export t --rows-only").ok().lines() {
        assert_eq!(line.contains("expires_at"), line.contains("brief"), "{line}");
    }
}
