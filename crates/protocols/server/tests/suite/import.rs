//! Imports over REST.

use breccia_resources::memory::Account;
use breccia_testkit::phases::{Phased, blocked, keys_apart, transfer};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::{Answer, JSON, NDJSON, Running, head};

#[tokio::test(flavor = "multi_thread")]
async fn bad_lines_are_reported_by_number_and_good_ones_are_kept() {
    let server = Running::start().await;
    server.create("t", "plain").await;
    let body = concat!(
        "{\"key\":\"a\",\"value\":\"1\"}\n",
        "{\"key\":\"b\",\"valeu\":\"2\"}\n",
        "\n",
        "not json\r\n",
        "{\"key\":\"c\"}\n",
        "{\"key\":\"d\",\"value\":{\"base64\":\"/w==\"}}",
    );
    let path = "/v1/tables/t/import";
    let answer = server.send("POST", path, &[NDJSON], body.as_bytes()).await;
    let problem: serde_json::Value = serde_json::from_slice(&answer.body).expect("JSON");
    assert_eq!((answer.status, &problem["code"]), (422, &json!("rows-rejected")));
    let summary = &problem["summary"];
    assert_eq!(summary["rows_written"], 2);
    assert_eq!(summary["rows_failed"], 3);
    let failures = summary["failures"].as_array().expect("failures");
    let lines: Vec<_> = failures.iter().map(|failure| failure["line"].clone()).collect();
    assert_eq!(lines, [json!(2), json!(4), json!(5)]);
    assert_eq!(failures[2]["key"], "c");
    let value = server.get("/v1/tables/t/rows/d").await.ok();
    assert_eq!(value["value"], json!({ "base64": "/w==" }));

    let wrong = server.send("POST", path, &[("content-type", "text/csv")], b"a,b").await;
    wrong.problem(415, "unsupported-media-type");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_far_in_the_future_is_rejected_on_every_route_unless_it_is_allowed() {
    const LATE: i64 = 9_000_000_000_000_000;
    let allow = ("breccia-future-versions", "allow");
    let server = Running::start().await;
    server.create("v", "versioned").await;
    let row = format!("/v1/tables/v/rows/k?version_micros={LATE}");
    let put = json!({ "key": "k", "value": "x", "version_micros": LATE });
    let command = json!({ "op": "put", "key": "k", "value": "x", "version_micros": LATE });
    let batch = json!({ "commands": [command] }).to_string();
    let requests =
        [("PUT", &row[..], "x"), ("DELETE", &row, ""), ("POST", "/v1/tables/v/batch", &batch)];
    for (method, path, body) in requests {
        let rejected = server.send(method, path, &[JSON], body.as_bytes()).await;
        let why = rejected.problem(400, "invalid-argument");
        assert!(why.contains("366 days") && why.contains(allow.0), "{why}");
    }
    let lines = format!("{put}\n{}\n", json!({ "key": "n", "value": "x", "version_micros": 7 }));
    let path = "/v1/tables/v/import?strict=false";
    let summary = server.send("POST", path, &[NDJSON], lines.as_bytes()).await.ok();
    assert_eq!((&summary["rows_written"], &summary["rows_failed"]), (&json!(1), &json!(1)));
    let history = server.get("/v1/tables/v/rows/k/history").await.ok();
    assert_eq!(history["versions"], json!([]));

    for (method, path, body) in requests {
        server.send(method, path, &[JSON, allow], body.as_bytes()).await.ok();
    }
    let summary = server.send("POST", path, &[NDJSON, allow], lines.as_bytes()).await.ok();
    assert_eq!(summary["rows_written"], 2);
    let misspelt = server.send("PUT", &row, &[(allow.0, "yes")], b"x").await;
    misspelt.problem(400, "invalid-argument");
}

/// Their states were taken for operands, of which these monoids take any.
#[tokio::test(flavor = "multi_thread")]
async fn the_rows_of_a_scan_of_states_can_be_imported() {
    let server = Running::start().await;
    server.create("visitors", "monoid:hll").await;
    server.create("copy", "monoid:hll").await;
    for visitor in ["a", "b", "c"] {
        let merge = json!({ "operand": visitor });
        server.post("/v1/tables/visitors/rows/k/merge", &merge).await.ok();
    }
    let before = server.get("/v1/tables/visitors/rows/k").await.ok();
    let body = before.to_string();
    let summary = server.send("POST", "/v1/tables/copy/import", &[NDJSON], body.as_bytes());
    assert_eq!(summary.await.ok()["rows_written"], 1);
    assert_eq!(server.get("/v1/tables/copy/rows/k").await.ok(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_failures_are_counted_and_the_first_are_told() {
    let server = Running::start().await;
    server.create("m", "monoid:sum:i64").await;
    let body = "{\"key\":\"k\",\"value\":\"x\"}\n".repeat(250) + "{\"key\":\"k\",\"value\":\"5\"}";
    let path = "/v1/tables/m/import?mode=merge&strict=false";
    let summary = server.send("POST", path, &[NDJSON], body.as_bytes()).await.ok();
    assert_eq!(summary["rows_failed"], 250);
    assert_eq!(summary["failures"].as_array().map(Vec::len), Some(100));
    assert_eq!(summary["failures"][0]["code"], "invalid-operand");
    assert_eq!(server.get("/v1/tables/m/rows/k").await.ok()["presented"], 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn overlapping_batches_keep_the_order_of_a_key_and_report_the_earliest_failures() {
    let server = Running::start().await;
    server.create("t", "plain").await;
    let row = |line: usize| match line % 100 {
        0 => "invalid\n".to_owned(),
        _ => format!("{}\n", json!({ "key": format!("k{}", line % 7), "value": line.to_string() })),
    };
    let body: String = (1..=20_999).map(row).collect();
    let summary = server
        .send("POST", "/v1/tables/t/import?strict=false", &[NDJSON], body.as_bytes())
        .await
        .ok();
    assert_eq!([&summary["rows_written"], &summary["rows_failed"]], [20_790, 209]);
    assert_eq!(summary["failures"][99]["line"], 10_000);
    for line in 20_993..=20_999 {
        let row = server.get(&format!("/v1/tables/t/rows/k{}", line % 7)).await.ok();
        assert_eq!(row["value"], line.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_writes_nothing_after_its_lease() {
    let server = Running::start().await;
    server.create("t", "plain").await;
    let table = server.node.table("t").await.expect("a table");
    server.node.write(&table, table.put("k".into(), "new".into()), None).await.expect("written");
    let late = table.put("k".into(), "old".into());
    let lease = Some(tokio::time::Instant::now());
    let results = server.node.write_imported(&table, vec![&late], lease).await;
    assert_eq!(results[0].as_ref().expect_err("too late").code(), "busy");
    assert_eq!(server.get("/v1/tables/t/rows/k").await.ok()["value"], "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_may_come_in_pieces_that_are_no_lines() {
    let server = Running::start().await;
    server.create("t", "plain").await;
    let mut stream = TcpStream::connect(server.address).await.expect("a connection");
    let chunked = [NDJSON, ("transfer-encoding", "chunked")];
    let head = head("POST", "/v1/tables/t/import", &chunked) + "\r\n";
    stream.write_all(head.as_bytes()).await.expect("sent");
    for piece in ["{\"key\":\"a\",\"va", "lue\":\"1\"}\n{\"key\"", ":\"b\",\"value\":\"2\"}"] {
        let chunk = format!("{:x}\r\n{piece}\r\n", piece.len());
        stream.write_all(chunk.as_bytes()).await.expect("sent");
        stream.flush().await.expect("sent");
    }
    stream.write_all(b"0\r\n\r\n").await.expect("sent");
    let summary = Answer::read_checked(&mut stream, "POST", "/v1/tables/t/import").await.ok();
    assert_eq!(summary["rows_written"], 2);
    assert_eq!(summary["bytes_written"], 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_ends_at_the_deadline_its_client_set() {
    let server = Running::start().await;
    server.create("t", "plain").await;
    let mut stream = TcpStream::connect(server.address).await.expect("a connection");
    let length = [NDJSON, ("content-length", "1000")];
    let head = head("POST", "/v1/tables/t/import?timeout_ms=100", &length) + "\r\n";
    stream.write_all(head.as_bytes()).await.expect("sent");
    // Rows may have been written: clients send an import again by themselves at 504.
    Answer::read_checked(&mut stream, "POST", "/v1/tables/t/import")
        .await
        .problem(409, "deadline-exceeded");
}

#[tokio::test]
async fn refused_lines_give_their_memory_back_however_many_they_are() {
    let server = Running::start().await;
    server.create("t", "plain").await;
    let line = [vec![b'x'; 1 << 20], b"\n".to_vec()].concat();
    let pool = server.node.request_memory();
    // With this taken, the import cannot exceed the pool.
    let oversize = Account::new(pool, 0).reservation();
    assert!(oversize.try_grow(usize::MAX / 2));
    let lines = pool.usage().capacity_bytes / line.len() + 2;
    let answer = server
        .send("POST", "/v1/tables/t/import?strict=false", &[NDJSON], &line.repeat(lines))
        .await;
    assert_eq!(answer.ok()["rows_failed"], lines);
}

#[tokio::test]
async fn lines_that_have_not_ended_stay_counted() {
    use breccia_types::limits::HTTP_BODY_BYTES_MAX;
    use tokio::io::AsyncWriteExt;

    use crate::support::{PATIENCE, head};
    let server = Running::start().await;
    let head = head("POST", "/v1/tables/redis/import", &[NDJSON, ("content-length", "999999999")]);
    let request = [head.as_bytes(), b"\r\n\n\n\n\n", &vec![b'x'; HTTP_BODY_BYTES_MAX - 1]].concat();
    let mut streams = Vec::new();
    for _ in 0..2 {
        let mut stream =
            tokio::net::TcpStream::connect(server.address).await.expect("a connection");
        let _may_be_cut_off = stream.write_all(&request).await;
        streams.push(stream);
    }
    let ended = streams.iter().map(|stream| Box::pin(async { stream.peek(&mut [0]).await }));
    let first = tokio::time::timeout(PATIENCE, futures::future::select_all(ended)).await;
    assert!(first.is_ok(), "both were kept, although each exceeds the memory for requests");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_waits_for_a_locked_row_and_keeps_the_order_of_its_batches() {
    // More rows than one batch holds.
    const LINES: usize = 17_000;
    let server = Running::start().await;
    server.create("t", "plain").await;
    let node = &server.node;
    node.transactions().pause_resolver(true);
    let table = node.table("t").await.expect("exists");
    let keys = keys_apart(node, &table, "key");
    let held = Phased::prepare(node, transfer(&[table.clone(), table], &keys, 1)).await;
    let locked = str::from_utf8(&keys[1]).expect("text");
    let line = |number: usize| json!({ "key": locked, "value": number.to_string() }).to_string();
    let body = (1..=LINES).map(line).collect::<Vec<_>>().join("\n");
    let import = server.send("POST", "/v1/tables/t/import", &[NDJSON], body.as_bytes());
    let import = blocked([node], import).await;
    held.commit().await;
    assert_eq!(import.await.ok()["rows_written"], LINES);
    let row = server.get(&format!("/v1/tables/t/rows/{locked}")).await.ok();
    assert_eq!(row["value"], LINES.to_string());
}
