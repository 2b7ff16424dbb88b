//! Redis collections over REST: imported in parts, and read in pages.

use serde_json::{Value, json};

use crate::support::{NDJSON, Running};

/// A line of an import with a part of a collection.
fn part(key: &str, version: i64, kind: &str, members: &[Value]) -> Value {
    let part = json!({ "type": kind, "members": members });
    json!({ "key": key, "value": part.to_string(), "version_micros": version })
}

async fn import(server: &Running, table: &str, rows: &[Value]) -> Value {
    let lines: String = rows.iter().map(|row| format!("{row}\n")).collect();
    let path = format!("/v1/tables/{table}/import?strict=false");
    server.send("POST", &path, &[NDJSON], lines.as_bytes()).await.ok()
}

/// The members on each page of a collection.
async fn pages(server: &Running, table: &str, key: &str, limit: usize) -> Vec<Vec<Value>> {
    let (mut pages, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(from) = cursor {
        let path = format!("/v1/tables/{table}/rows/{key}/members?limit={limit}&cursor={from}");
        let page = server.get(&path).await.ok();
        pages.push(page["members"].as_array().expect("members").clone());
        cursor = page["cursor"].as_str().map(str::to_owned);
    }
    pages
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_arrive_in_any_order_and_more_than_once_and_pages_have_each_member_once() {
    let server = Running::start().await;
    let elements: Vec<_> =
        (0..250).map(|n| json!({ "value": format!("e{n}"), "index": n })).collect();
    let fields: Vec<_> =
        (0..250).map(|n| json!({ "member": format!("{n:03}"), "value": "v" })).collect();
    for table in ["redis", "redis:3", "redis%3A4"] {
        for (kind, members) in [("list", &elements), ("hash", &fields)] {
            let mut rows = vec![json!({ "key": kind, "value": "a string" })];
            let ranges = [200..250, 0..100, 200..250, 100..200];
            rows.extend(ranges.map(|range| part(kind, 7, kind, &members[range])));
            assert_eq!(import(&server, table, &rows).await["failures"], json!([]));

            let row = server.get(&format!("/v1/tables/{table}/rows/{kind}")).await.ok();
            assert_eq!(
                row["value"],
                json!({ "type": kind, "version": 7, "count": 250 }).to_string()
            );
            assert_eq!(row["version_micros"], 7);
            let pages = pages(&server, table, kind, 100).await;
            assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [100, 100, 50]);
            let mut found = pages.concat();
            found.sort_by_key(|member| member["member"].to_string());
            assert_eq!(&found, members);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_version_or_a_later_row_replaces_a_collection() {
    let server = Running::start().await;
    let set = |version, name: &str| part("k", version, "set", &[json!({ "member": name })]);
    import(&server, "redis", &[set(1, "old"), set(2, "a"), set(2, "b")]).await;
    let both = [json!({ "member": "a" }), json!({ "member": "b" })];
    assert_eq!(pages(&server, "redis", "k", 1).await, [both]);
    import(&server, "redis", &[set(3, "c"), json!({ "key": "k", "value": "text" })]).await;
    assert_eq!(server.get("/v1/tables/redis/rows/k").await.ok()["value"], "text");
    let mut expired = set(4, "d");
    expired["expires_at_micros"] = 1.into();
    import(&server, "redis", &[expired]).await;
    server.get("/v1/tables/redis/rows/k/members").await.problem(404, "no-such-row");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_long_members_ends_at_about_one_mebibyte() {
    let server = Running::start().await;
    let value = "x".repeat(400_000);
    let member = |n: u8| json!({ "member": n.to_string(), "value": value, "index": n });
    let members: Vec<_> = (0..5).map(member).collect();
    for kind in ["hash", "list"] {
        import(&server, "redis", &[part(kind, 1, kind, &members)]).await;
        let pages = pages(&server, "redis", kind, 0).await;
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1], "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_parts_and_requests_are_rejected_and_change_nothing() {
    let server = Running::start().await;
    server.put("/v1/tables/redis/rows/k", b"text").await.ok();
    let text = |value: &str| json!({ "key": "k", "value": value, "version_micros": 1 });
    for (row, said) in [
        (text("not JSON"), "must be a JSON object"),
        (text(r#"{"type":"hash","version":1,"count":500}"#), "an export includes them"),
        (part("k", 1, "tree", &[]), "\"type\" must be"),
        (part("k", 1, "hash", &[json!({ "member": "f" })]), "no \"value\""),
        (part("k", 1, "set", &[json!({ "member": { "base64": "?" } })]), "\"base64\""),
        (part("k", 1, "zset", &[json!({ "member": "m", "score": "nan" })]), "\"score\""),
        (part("k", 1, "list", &[json!({ "value": "v", "index": -1 })]), "\"index\""),
        (part("k", 1, "stream", &[json!({ "id": "1-1" })]), "\"fields\""),
    ] {
        let failure = &import(&server, "redis", &[row]).await["failures"][0];
        assert_eq!(failure["code"], "invalid-argument", "{said}");
        assert!(failure["message"].as_str().expect("a message").contains(said), "{failure}");
    }
    assert_eq!(server.get("/v1/tables/redis/rows/k").await.ok()["value"], "text");

    server.create("t", "plain").await;
    for (path, code) in [
        ("redis/rows/k/members", "invalid-argument"),
        ("t/rows/k/members", "invalid-argument"),
        ("redis/rows/k/members?cursor=AAAA", "invalid-cursor"),
        ("redis/rows/k/members?cursor=!", "invalid-cursor"),
    ] {
        server.get(&format!("/v1/tables/{path}")).await.problem(400, code);
    }
}
