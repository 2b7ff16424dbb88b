//! Conditions on `_key` decide which rows are read, and which permissions a query needs.

use breccia_node::{Credentials, Node};
use breccia_types::{AccessMode, Grant, Right, TableOptions};

use crate::support::{Engine, SHARDS, on_disk, put, request_error, rows, run, sql, table, text};

const PREFIXES: [&str; 5] = ["mall/", "secret/", "shop/", "shopXa/", "shop_a/"];

/// A table `t` with the keys `0` to `9` under each prefix.
async fn shops() -> (Node, tempfile::TempDir) {
    let (node, data) = on_disk(SHARDS).await;
    let t = table(&node, "t", TableOptions::default()).await;
    for prefix in PREFIXES {
        for row in 0..10 {
            put(&node, &t, &format!("{prefix}{row}"), row.to_string()).await;
        }
    }
    (node, data)
}

/// Conditions within `mall/`, `shop/` and `shop_a/`, and how many rows they match.
fn conditions() -> Vec<(String, u64)> {
    let many: Vec<_> = (5..300).map(|row| format!("'mall/{row}', 'shop/{row}'")).collect();
    let listed = [
        ("_key in ('shop/1', 'shop/8')", 2),
        ("_key in ('shop/1', 'shop/5', 'shop/8')", 3),
        ("_key in ('shop/1', 'mall/1')", 2),
        ("_key in ('shop/1', 'mall/1', null, 'shop_a/9', 'shop/1', 'mall/none')", 3),
        ("_key = 'shop/1' or _key like 'mall/%'", 11),
        ("_key like 'shop/%' or _key in ('shop/1', 'mall/2')", 11),
        ("_key between 'mall/2' and 'mall/4' or _key > 'shop/7' and _key < 'shop0'", 5),
        ("(_key = 'shop/1' and _value = '1') or (_key = 'mall/2' and _value <> '1')", 2),
        ("starts_with(_key, 'shop_a/')", 10),
        (r"_key like 'shop\_a/%'", 10),
        (r"_key like 'shop\_a/%' escape '\'", 10),
        (r"_key like 'shop\_a/3'", 1),
        ("starts_with(_key, 'shop_a/') or starts_with(_key, 'mall/')", 20),
    ];
    let listed = listed.into_iter().map(|(condition, count)| (condition.to_owned(), count));
    listed.chain([(format!("_key in ({})", many.join(", ")), 10)]).collect()
}

/// Runs each kind of stage with each condition, and compares it with a full scan by `owner`.
async fn assert_reads_only_matches(owner: &Engine, sql: &Engine) {
    for (condition, count) in conditions() {
        let unbounded = condition.replace("_key", "btrim(_key)");
        for shape in [
            "select _key from t where ? order by _key",
            "select count(*) as n, max(_key) as last from t where ?",
            "select _key from t where ? order by _value desc, _key limit 3",
        ] {
            let found = run(sql, &shape.replace('?', &condition)).await;
            let found = found.unwrap_or_else(|error| panic!("{condition:.80}: {error}"));
            assert_eq!(
                found.json(),
                rows(owner, &shape.replace('?', &unbounded)).await,
                "{condition:.80}"
            );
            assert_eq!(found.coverage.read.rows, count, "{shape}: {condition:.80}");
            assert!(found.coverage.shards_asked <= SHARDS as usize, "{condition:.80}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_keys_that_a_condition_names_are_read() {
    let (node, _data) = shops().await;
    let sql = sql(&node);
    assert_reads_only_matches(&sql, &sql).await;
    let query = "select count(*) from t where _key in ('shop/1', 'mall/2')";
    assert!(run(&sql, query).await.unwrap().coverage.shards_asked <= 2);
    let plan = text(&sql, &format!("explain {query}")).await.unwrap();
    assert!(plan.contains("Keys: [mall/2, shop/1]"), "{plan}");
    // Neither of these is a condition on the key.
    for (query, count) in [
        ("select * from (select _value as _key from t) where _key in ('1', '2')", 10),
        ("select * from t where _key = 'shop/1' or _value = '2'", 6),
    ] {
        assert_eq!(rows(&sql, query).await.len(), count, "{query}");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_may_run_exactly_the_queries_that_their_prefixes_cover() {
    let (node, _data) = shops().await;
    for name in ["admin", "shop"] {
        node.access().create_user(name).await.unwrap();
    }
    node.access().set_grant("admin", Grant::everywhere(Right::Admin), true).await.unwrap();
    node.access().create_token("admin", None).await.unwrap();
    for prefix in ["mall/", "shop/", "shop_a/"] {
        let grant = Grant { right: Right::Read, on: Some("t".into()), prefix: Some(prefix.into()) };
        node.access().set_grant("shop", grant, true).await.unwrap();
    }
    let token = node.access().create_token("shop", None).await.unwrap();
    node.access().set_access_mode(AccessMode::Mixed).await.unwrap();
    let credentials = Credentials { user: None, secret: token.secret, from: None };
    let owner = sql(&node);
    let user = owner.at(node.asked_by(node.access().sign_in(credentials).await.unwrap()));
    assert_reads_only_matches(&owner, &user).await;
    for condition in [
        "true",
        "_key in ('shop/1', 'secret/1')",
        "_key in ('mall/1', 'mall/2', 'secret/1', 'shop/1', 'shop/2')",
        "_key not in ('shop/1', 'shop/2')",
        "_key between 'mall/1' and 'shop/1'",
        "_key = 'shop/1' or _value = '1'",
        "_key like 'shop_a/%'",
        "_key ilike 'shop/%'",
        "starts_with(_key, 'shop')",
        "not starts_with(_key, 'shop/')",
    ] {
        for columns in ["*", "count(*)"] {
            let denied = run(&user, &format!("select {columns} from t where {condition}")).await;
            assert_eq!(request_error(&denied.expect_err(condition)).code(), "not-permitted");
        }
    }
    node.shutdown().await;
}
