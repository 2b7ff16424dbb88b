//! Queries over Redis databases and the members of their collections.

use breccia_node::{ImportedPart, Node};
use breccia_types::{Table, Timestamp};
use serde_json::{Value, json};

use crate::support::{loaded, node, on_disk, put, rows, skipping, sql, text};

async fn store(node: &Node, table: &Table, key: &str, kind: &str, members: &[Value]) {
    let version = Timestamp::from_micros(7);
    for members in members.chunks(1_000) {
        let part = json!({"type": kind, "version": 7, "members": members}).to_string().into();
        let part = ImportedPart { key: key.to_owned().into(), part, version, expires_at: None };
        node.redis().import_parts(table, &[part]).await.remove(0).expect("imports");
    }
}

#[tokio::test]
async fn collections_are_rows_with_a_type_and_have_a_row_for_each_member() {
    let (node, _data) = on_disk(2).await;
    let (sql, table) = (sql(&node), node.catalog().table_now("redis").await.expect("exists"));
    put(&node, &table, "fake", r#"{"type":"hash"}"#).await;
    let binary = json!({"member": "b", "value": {"base64": "/w=="}});
    store(&node, &table, "h", "hash", &[json!({"member": "f", "value": "v"}), binary]).await;
    store(&node, &table, "l", "list", &[json!({"value": "e", "index": 0})]).await;
    store(&node, &table, "s", "set", &[json!({"member": "m"})]).await;
    store(&node, &table, "z", "zset", &[json!({"member": "m", "score": 1.5})]).await;
    let group = json!({"group": "g", "last_id": "0-0"});
    store(&node, &table, "x", "stream", &[json!({"id": "1-0", "fields": ["f", "v"]}), group]).await;

    // The second query reads cached columns.
    for _ in 0..2 {
        let types = text(&sql, "select _key, _type from redis order by 1").await.expect("runs");
        assert_eq!(types, "fake,string h,hash l,list s,set x,stream z,zset");
    }
    let set = r#"{"type":"set","version":7,"count":1,"members":[{"member":"m"}]}"#;
    let all = rows(&sql, "select * from redis where _key = 's'").await;
    assert_eq!(all, [json!({"_key": "s", "_value": set, "_type": "set"})]);
    let query = "select * from members('redis') order by 1";
    let error = text(&sql, query).await.expect_err("a value is binary").to_string();
    assert!(
        error.contains(r#"row "h" does not fit the table's columns: _value is not valid UTF-8"#),
        "{error}"
    );
    let (members, _) = skipping(&sql, query).await;
    assert_eq!(
        members,
        r#"h,hash,f,v, l,list,0,e, s,set,m,, x,stream,1-0,"{""f"":""v""}", z,zset,m,,1.5"#
    );
    // The member with a binary value is an error only if its value is needed.
    let count = "select count(*) from members('redis') where _key in ('h', 'z')";
    assert_eq!(text(&sql, count).await.expect("runs"), "3");
    store(&node, &table, "s", "set", &[json!({"member": "n"})]).await;
    assert_eq!(text(&sql, "select count(_member) from members('redis')").await.expect("runs"), "7");
    loaded(&node, "plain", "", ["1"]).await;
    let error = text(&sql, "select * from members('plain')").await.expect_err("is rejected");
    assert!(error.to_string().contains("is not a Redis database"), "{error}");
}

#[tokio::test]
async fn a_collection_that_exceeds_a_page_is_returned_once_and_whole() {
    const COUNT: usize = 9_000;
    let node = node().await;
    let (sql, table) = (sql(&node), node.catalog().table_now("redis:3").await.expect("is created"));
    let long = "x".repeat(1_000);
    for kind in ["hash", "list", "stream", "zset"] {
        let member = |at: usize| match kind {
            "hash" => json!({"member": at.to_string(), "value": long}),
            "list" => json!({"index": at, "value": long}),
            "stream" => json!({"id": format!("1-{at}"), "fields": ["f", long]}),
            _ => json!({"member": format!("{at}{long}"), "score": at}),
        };
        store(&node, &table, kind, kind, &(0..COUNT).map(member).collect::<Vec<_>>()).await;
    }
    let all = rows(&sql, "select * from members('redis:3')").await;
    let name = |row: &Value| (row["_key"].to_string(), row["_member"].to_string());
    let distinct: std::collections::HashSet<_> = all.iter().map(name).collect();
    assert_eq!((all.len(), distinct.len()), (4 * COUNT, 4 * COUNT));
    for (query, want) in [
        (r#"select count(*) from "redis:3""#, "4"),
        ("select count(*) from members('redis')", "0"),
        ("select sum(_score) from members('redis:3')", "40495500"),
        ("select max(cast(_member as bigint)) from members('redis:3') where _key = 'list'", "8999"),
        ("select _member from members('redis:3') where _key = 'stream' limit 2", "1-0 1-1"),
        (r#"select count(*) from members('redis:3') join "redis:3" using (_key)"#, "36000"),
    ] {
        assert_eq!(text(&sql, query).await.expect(query), want, "{query}");
    }
}
