//! Every route, method and command, asked by those who may not.
//!
//! What there is comes from the server's own lists, so that whatever is added is asked, too.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use breccia_api::v1::admin_client::AdminClient;
use breccia_api::{FILE_DESCRIPTOR_SET, v1};
use breccia_server::resp;
use breccia_testkit::redis::{Connection, Reply};
use breccia_types::access::TokenId;
use breccia_types::{AccessMode, Grant, Right};
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage};
use prost_types::FileDescriptorSet;
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use crate::support::{JSON, NDJSON, PATIENCE, Running};

/// What load balancers ask.
const FOR_STRANGERS: [&str; 3] = ["GET /health/live", "GET /health/serving", "GET /health/ready"];
/// What says nothing, or only what its caller may see.
const FOR_ALL_USERS: [&str; 13] = [
    "GET /",
    "GET /openapi.json",
    "GET /v1/functions",
    "GET /v1/indexes",
    "GET /v1/passes",
    "GET /v1/tables",
    "GET /v1/services",
    "GET /v1/session",
    "POST /v1/session",
    "DELETE /v1/session",
    "GET /health/live",
    "GET /health/ready",
    "GET /health/serving",
];
/// What a user with any permission needs in order to find leaders.
const FOR_ROUTING: [&str; 2] = ["GET /v1/nodes", "GET /v1/shards"];
const METHODS_FOR_ALL_USERS: [&str; 13] = [
    "/breccia.v1.Access/Authority",
    "/breccia.v1.Access/WhoAmI",
    "/breccia.v1.Admin/Nodes",
    "/breccia.v1.Admin/Routes",
    "/breccia.v1.Admin/Shards",
    "/breccia.v1.Changes/ListFeeds",
    "/breccia.v1.Functions/List",
    "/breccia.v1.Inventory/Indexes",
    "/breccia.v1.Multiplex/Calls",
    "/breccia.v1.Replacement/ListPrevious",
    "/breccia.v1.Sql/ListPasses",
    "/breccia.v1.Tables/List",
    "/breccia.v1.Tables/ListIndexes",
];
const COMMANDS_FOR_STRANGERS: &str = "auth quit reset";
const COMMANDS_FOR_ALL_USERS: &str = "\
    acl|cat acl|genpass acl|help acl|whoami asking auth client|caching \
    client|getname client|getredir client|help \
    client|id client|info client|no-touch client|reply client|setinfo client|setname \
    client|tracking client|trackinginfo cluster|help \
    cluster|info cluster|keyslot cluster|myid cluster|nodes cluster|shards cluster|slots \
    command|count command|docs command|getkeys command|help command|info command|list config|help \
    discard echo exec function|help function|kill function|list function|stats \
    hello info lastsave latency|help memory|help \
    memory|stats multi object|help ping \
    pubsub|help pubsub|numpat pubsub|numsub pubsub|shardnumsub punsubscribe quit readonly \
    readwrite reset role script|help script|kill sentinel|get-master-addr-by-name sentinel|help \
    sentinel|master sentinel|masters sentinel|replicas sentinel|sentinels sentinel|slaves \
    slowlog|help sunsubscribe time unsubscribe unwatch wait xgroup|help xinfo|help";
/// The commands that need only the `read` permission, although Redis does not flag them `readonly`.
const UNFLAGGED_READS: &str = "\
    cluster|countkeysinslot cluster|getkeysinslot psubscribe pubsub|channels pubsub|shardchannels \
    select ssubscribe subscribe watch";
/// What the right to read adds to these.
const FOR_READERS: &str = "\
    GET /v1/tables/{table}, GET /v1/tables/{table}/changes, GET /v1/tables/{table}/count, \
    GET /v1/tables/{table}/indexes, GET /v1/tables/{table}/rows, \
    GET /v1/tables/{table}/rows/{key}, GET /v1/tables/{table}/rows/{key}/history, \
    GET /v1/tables/{table}/rows/{key}/members, POST /v1/sql, \
    POST /v1/tables/{table}/call/{function}, POST /v1/tables/{table}/changes, \
    POST /v1/tables/{table}/multi-get, POST /v1/tables/{table}/reduce, POST /v1/transactions";
const METHODS_FOR_READERS: &str = "\
    Call Count Describe DescribeSchema ExportSchema Follow Get GetInferred History Members \
    MultiGet Query \
    Reduce Scan ScanVersions Transact";

/// A server whose users must sign in, and the headers of some.
struct Secured {
    server: Running,
    admin: String,
    /// May do nothing.
    idler: String,
    /// May read and write the keys that begin with `a/`, but for the table `other`.
    shop: String,
    /// May read everything.
    reader: String,
    /// May do everything with the table `other`.
    neighbour: String,
}

impl Secured {
    async fn start() -> Self {
        let server = Running::start().await;
        server.create("orders", "plain").await;
        server.create("sums", "monoid:sum:i64").await;
        server.create("prices", "versioned").await;
        server.create("other", "plain").await;
        let token = async |name: &str, grants: &[Grant]| {
            server.node.access().create_user(name).await.expect("created");
            for grant in grants {
                server.node.access().set_grant(name, grant.clone(), true).await.expect("granted");
            }
            server.node.access().create_token(name, None).await.expect("a token").secret
        };
        let of_shop = ["orders", "sums", "prices", "redis"].into_iter().flat_map(|table| {
            let (on, prefix) = (Some(table.to_owned()), Some("a/".to_owned()));
            [Right::Read, Right::Write].map(|right| Grant {
                right,
                on: on.clone(),
                prefix: prefix.clone(),
            })
        });
        let admin = token("root", &[Grant::everywhere(Right::Admin)]).await;
        let idler = token("idler", &[]).await;
        let shop = token("shop", &of_shop.collect::<Vec<_>>()).await;
        let reader = token("reader", &[Grant::everywhere(Right::Read)]).await;
        let on_other = |right| Grant { right, on: Some("other".to_owned()), prefix: None };
        let neighbour =
            token("neighbour", &[Right::Read, Right::Write, Right::Manage].map(on_other)).await;
        server.node.access().set_access_mode(AccessMode::Required).await.expect("secured");
        Self { server, admin, idler, shop, reader, neighbour }
    }

    /// The status, and the name of the first problem, if there is one.
    async fn ask(
        &self,
        method: &str,
        path: &str,
        token: Option<&str>,
        body: &Value,
    ) -> (u16, String) {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let mut headers = vec![if path.ends_with("/import") { NDJSON } else { JSON }];
        headers.extend(bearer.as_deref().map(|bearer| ("authorization", bearer)));
        let answer = self.server.send(method, path, &headers, body.to_string().as_bytes()).await;
        // An import names the problems of its lines after its own.
        let code =
            answer.text().rsplit_once("\"code\":\"").and_then(|(_, rest)| rest.split('"').next());
        (answer.status, code.unwrap_or_default().to_owned())
    }

    /// Every route, as `GET /path`.
    async fn routes(&self) -> BTreeSet<String> {
        let (_, path) = ("GET", "/openapi.json");
        let bearer = format!("Bearer {}", self.admin);
        let headers = [("authorization", bearer.as_str())];
        let document = self.server.send("GET", path, &headers, b"").await.ok();
        let paths = document["paths"].as_object().expect("paths");
        let routes = paths.iter().flat_map(|(path, item)| {
            let methods = item.as_object().expect("methods").keys();
            let methods = methods.filter(|method| *method != "parameters");
            methods.map(move |method| format!("{} {path}", method.to_uppercase()))
        });
        routes.collect()
    }
}

fn split(route: &str) -> (&str, String) {
    let (method, path) = route.split_once(' ').expect("a method and a path");
    (method, path.replace("{table}", "orders").replace(['{', '}'], ""))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_asks_for_a_user_and_for_a_right() {
    let secured = Secured::start().await;
    let routes = secured.routes().await;
    assert!(routes.len() > 30, "{routes:?}");
    let (mut for_strangers, mut for_users) = (BTreeSet::new(), BTreeSet::new());
    let mut for_readers = Vec::new();
    let is_common = |route: &str| FOR_ALL_USERS.contains(&route) || FOR_ROUTING.contains(&route);
    for route in routes.iter().filter(|route| !is_common(route)) {
        let ((method, path), body) = (split(route), json!({}));
        if secured.ask(method, &path, Some(&secured.reader), &body).await.0 != 403 {
            for_readers.push(route.as_str());
        }
        let (status, _) = secured.ask(method, &path, Some(&secured.neighbour), &body).await;
        assert!(status >= 400, "{route} serves a user of another table");
    }
    assert_eq!(for_readers.join(", "), FOR_READERS);
    // Backwards, so that the table is dropped last.
    for route in routes.iter().rev() {
        let (method, path) = split(route);
        for token in [None, Some("brc_0123456789abcdef"), Some(&secured.idler[..40])] {
            match secured.ask(method, &path, token, &json!({})).await {
                (401, code) => assert_eq!(code, "unauthenticated", "{route}"),
                _ => _ = for_strangers.insert(route.as_str()),
            }
        }
        match secured.ask(method, &path, Some(&secured.idler), &json!({})).await {
            (403, code) => assert_eq!(code, "not-permitted", "{route}"),
            (status, _) => {
                assert_ne!(status, 401, "{route}");
                for_users.insert(route.as_str());
            }
        }
        let (status, code) = secured.ask(method, &path, Some(&secured.admin), &json!({})).await;
        assert!(![401, 403].contains(&status), "{route} refuses an admin: {code}");
    }
    assert_eq!(for_strangers, FOR_STRANGERS.into());
    assert_eq!(for_users, FOR_ALL_USERS.into());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_way_to_a_row_asks_for_a_right_on_its_key() {
    let secured = Secured::start().await;
    let of_key = |key: &str| {
        vec![
            ("GET /rows?prefix={key}", json!({})),
            ("DELETE /rows?from={key}&to={key}0", json!({})),
            ("GET /rows/{key}", json!({})),
            ("PUT /rows/{key}", json!({})),
            ("DELETE /rows/{key}", json!({})),
            ("POST /rows/{key}/cas", json!({ "new": "1" })),
            ("POST /rows/{key}/merge", json!({ "operand": "1" })),
            ("GET /rows/{key}/history", json!({})),
            ("GET /rows/{key}/members", json!({})),
            ("GET /changes?prefix={key}", json!({})),
            ("POST /changes", json!({ "prefix": key })),
            ("POST /multi-get", json!({ "keys": ["a/0", key] })),
            ("POST /batch", json!({ "commands": [{ "op": "put", "key": key, "value": "1" }] })),
            ("POST /reduce", json!({ "reduction": "count", "prefix": key })),
            ("POST /import", json!({ "key": key, "value": "1" })),
        ]
    };
    let path_of = |route: &str, table: &str, key: &str| {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let key = key.replace('/', "%2F");
        (method.to_owned(), format!("/v1/tables/{table}{}", path.replace("{key}", &key)))
    };
    let mut asked_for = BTreeSet::new();
    let cases = [("orders", "a/1", true), ("orders", "b/1", false), ("other", "a/1", false)];
    for (table, key, may) in cases {
        for (route, body) in of_key(key) {
            // Each of a kind that knows what is asked.
            let table = match route.rsplit('/').next() {
                _ if !may && table == "other" => table,
                Some("merge") => "sums",
                Some("history") => "prices",
                Some("members") => "redis",
                _ => table,
            };
            let (method, path) = path_of(route, table, key);
            let (status, code) = secured.ask(&method, &path, Some(&secured.shop), &body).await;
            assert_ne!(status, 401, "{route} of {table} {key}: {code}");
            let is_refused = code == "not-permitted";
            assert_eq!(is_refused, !may, "{route} of {table} {key}: {status} {code}");
            asked_for.insert(route.split('?').next().expect("a path").to_owned());
        }
    }
    // Without a limit to its own keys, the user may not ask at all.
    for (route, body) in [
        ("GET /rows", json!({})),
        ("DELETE /rows?from=a/", json!({})),
        ("GET /count", json!({})),
        ("GET /changes", json!({})),
        ("POST /reduce", json!({ "reduction": "count" })),
    ] {
        let (method, path) = path_of(route, "orders", "");
        let (status, _) = secured.ask(&method, &path, Some(&secured.shop), &body).await;
        assert_eq!(status, 403, "{route}");
        asked_for.insert(route.split('?').next().expect("a path").to_owned());
    }
    let known = secured.routes().await;
    let to_rows = known.iter().filter_map(|route| {
        let (method, path) = route.split_once(" /v1/tables/{table}/")?;
        let is_other = ["columns", "compact", "feed", "stage", "publish", "rollback"]
            .contains(&path)
            || path.starts_with("indexes")
            || path.starts_with("call/");
        (!is_other).then(|| format!("{method} /{path}"))
    });
    assert_eq!(asked_for, to_rows.collect());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_needs_a_permission_for_each_key() {
    let secured = Secured::start().await;
    let node = &secured.server.node;
    node.access().create_user("writer").await.expect("created");
    node.access()
        .set_grant("writer", Grant::everywhere(Right::Write), true)
        .await
        .expect("granted");
    let writer = node.access().create_token("writer", None).await.expect("a token").secret;
    let put = |table, key| json!({ "table": table, "op": "put", "key": key, "value": "1" });
    let absent = |op, key| json!({ "table": "orders", "op": op, "key": key, "expected": null });
    let status = async |token: &str, commands: [Value; 2]| {
        let body = json!({ "commands": commands });
        secured.ask("POST", "/v1/transactions", Some(token), &body).await.0
    };
    assert_eq!(status(&writer, [put("orders", "w"), put("other", "w")]).await, 200);
    for (token, denied) in [
        (&secured.shop, put("orders", "b/1")),
        (&secured.shop, put("other", "a/1")),
        (&secured.shop, put("unknown", "a/1")),
        (&secured.shop, absent("check", "b/1")),
        (&writer, absent("check", "b/1")),
        (&writer, absent("cas", "b/1")),
        (&secured.reader, absent("check", "b/1")),
    ] {
        assert_eq!(status(token, [put("orders", "a/1"), denied.clone()]).await, 403, "{denied}");
    }
    assert_eq!(node.transactions().metrics().locks, 0);
    let unwritten = [absent("check", "a/1"), absent("check", "b/1")];
    assert_eq!(status(&secured.reader, unwritten).await, 200);
    assert_eq!(status(&secured.shop, [absent("check", "a/1"), put("prices", "a/2")]).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_needs_the_permission_to_read_its_keys() {
    let secured = Secured::start().await;
    for (sql, expected) in [
        ("select count(*) from orders where _key like 'a/%'", ""),
        ("select count(*) from orders", "not-permitted"),
        ("select * from orders where _key = 'b/1'", "not-permitted"),
        // As if there were none.
        ("select * from other", "invalid-query"),
    ] {
        let shop = Some(secured.shop.as_str());
        let (_, code) = secured.ask("POST", "/v1/sql", shop, &json!({ "sql": sql })).await;
        assert_eq!(code, expected, "{sql}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parameters_of_a_query_decide_which_prefix_it_needs() {
    let secured = Secured::start().await;
    for (condition, permitted, denied) in [
        ("_key = $1", json!("a/1"), json!("b/1")),
        ("_key in (?)", json!(["a/1", "a/2"]), json!(["a/1", "b/1"])),
        ("_key like $1 || '%'", json!("a/"), json!("_/")),
        ("starts_with(_key, $1)", json!({ "type": "text", "value": "a/" }), json!("a")),
    ] {
        let sql = format!("select * from orders where {condition}");
        for (value, expected) in [(permitted, ""), (denied, "not-permitted")] {
            let query = json!({ "sql": sql, "parameters": [value] });
            let (_, code) = secured.ask("POST", "/v1/sql", Some(&secured.shop), &query).await;
            assert_eq!(code, expected, "{query}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn importing_a_collection_requires_the_permission_to_write_its_key() {
    let secured = Secured::start().await;
    let part = json!({ "type": "set", "members": [{ "member": "m" }] }).to_string();
    for table in ["redis", "redis:2"] {
        for (key, expected) in [("a/1", ""), ("b/1", "not-permitted")] {
            let row = json!({ "key": key, "value": part, "version_micros": 1 });
            let path = format!("/v1/tables/{table}/import");
            let (_, code) = secured.ask("POST", &path, Some(&secured.shop), &row).await;
            assert_eq!(code, expected, "{table} {key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_asks_for_a_user_and_for_a_right() {
    let secured = Secured::start().await;
    let channel = secured.server.channel().await;
    let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("descriptors").file;
    let mut for_users = BTreeSet::new();
    let (mut methods, mut for_readers) = (0, BTreeSet::new());
    for service in files.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            let path = format!("/breccia.v1.{}/{}", service.name(), method.name());
            let code = call(&channel, &path, None).await;
            assert_eq!(code, Code::Unauthenticated, "{path}");
            if call(&channel, &path, Some(&secured.idler)).await != Code::PermissionDenied {
                for_users.insert(path.clone());
            } else if call(&channel, &path, Some(&secured.reader)).await != Code::PermissionDenied {
                for_readers.insert(method.name());
            }
            let code = call(&channel, &path, Some(&secured.admin)).await;
            assert!(![Code::PermissionDenied, Code::Unauthenticated].contains(&code), "{path}");
            methods += 1;
        }
    }
    assert!(methods > 30, "{methods}");
    assert_eq!(Vec::from_iter(for_readers).join(" "), METHODS_FOR_READERS);
    let for_users: BTreeSet<_> = for_users.iter().map(String::as_str).collect();
    assert_eq!(for_users, METHODS_FOR_ALL_USERS.into());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_method_about_rows_asks_for_a_right_on_their_table_and_key() {
    let secured = Secured::start().await;
    let channel = secured.server.channel().await;
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).expect("descriptors");
    for method in pool.get_service_by_name("breccia.v1.KeyValue").expect("it is there").methods() {
        let table = match method.name() {
            "Merge" => "sums",
            "History" | "ScanVersions" => "prices",
            "Members" => "redis",
            _ => "orders",
        };
        let is_of_all = method.name() == "Count";
        for (token, key, may) in [
            (&secured.admin, "b/1", true),
            (&secured.shop, "a/1", !is_of_all),
            (&secured.shop, "b/1", false),
            (&secured.neighbour, "a/1", false),
        ] {
            let [key, to, one] = [key, &format!("{key}0"), "1"].map(|text| STANDARD.encode(text));
            let value = if method.name() == "Reduce" { Value::Null } else { json!(one) };
            let own = if method.name() == "Reduce" { Value::Null } else { json!(key) };
            let delete = json!({ "key": key });
            let command =
                json!({ "delete": delete, "table": table, "write": { "delete": delete } });
            let fields = json!({
                "table": table, "key": own, "keys": [key], "from": key, "to": to, "value": value,
                "operand": one, "reduction": "count", "commands": [command],
            });
            let options = DeserializeOptions::new().deny_unknown_fields(false);
            let message =
                DynamicMessage::deserialize_with_options(method.input(), fields, &options);
            let path = format!("/breccia.v1.KeyValue/{}", method.name());
            let code = call_with(&channel, &path, Some(token), message.expect("a request")).await;
            assert_eq!(code, if may { Code::Ok } else { Code::PermissionDenied }, "{path} {key}");
        }
    }
}

/// How a method answers to an empty message.
async fn call(channel: &Channel, path: &str, token: Option<&str>) -> Code {
    call_with(channel, path, token, ()).await
}

async fn call_with<M: Message + 'static>(
    channel: &Channel,
    path: &str,
    token: Option<&str>,
    message: M,
) -> Code {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.expect("a connection");
    let mut request = Request::new(message);
    if let Some(token) = token {
        let bearer = format!("Bearer {token}").parse().expect("a header");
        request.metadata_mut().insert("authorization", bearer);
    }
    let path = path.parse().expect("a path");
    let asking = async {
        let codec = ProstCodec::<M, ()>::default();
        let mut replies = grpc.server_streaming(request, path, codec).await?.into_inner();
        while replies.message().await?.is_some() {}
        Ok::<_, tonic::Status>(())
    };
    match timeout(PATIENCE, asking).await.expect("an answer in time") {
        Ok(_) => Code::Ok,
        Err(status) => status.code(),
    }
}

/// The code of the error that a command gets, or `OK`.
async fn code_of(connection: &mut Connection, words: &[&str]) -> String {
    match connection.ask(words).await.expect("a reply").swap_remove(0) {
        Reply::Error(text) => text.split(' ').next().unwrap_or_default().to_owned(),
        _ => "OK".to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_asks_for_a_user_and_for_a_right() {
    let secured = Secured::start().await;
    let config = resp::Config::new(([127, 0, 0, 1], 0).into());
    let front = resp::Server::bind(secured.server.node.clone(), config).await.expect("a free port");
    let address = front.local_addr();
    let stop = CancellationToken::new();
    let running = tokio::spawn(front.run(stop.clone()));
    let connect = async |token: Option<&str>| {
        let mut connection = Connection::open(address).await.expect("a connection");
        if let Some(token) = token {
            let reply = connection.ask(&["AUTH", token]).await.expect("a reply");
            assert_eq!(reply, [Reply::Status("OK".to_owned())]);
        }
        connection
    };
    let code =
        async |token: Option<&str>, words: &[&str]| code_of(&mut connect(token).await, words).await;

    let mut admin = connect(Some(&secured.admin)).await;
    let (mut for_strangers, mut for_users, mut with_keys) = (BTreeSet::new(), BTreeSet::new(), 0);
    let (mut unflagged_reads, mut for_neighbours) = (BTreeSet::new(), BTreeSet::new());
    let listed = admin.ask(&["COMMAND", "LIST"]).await.expect("a list").split_off(1);
    let listed: BTreeSet<_> = listed.iter().map(ToString::to_string).collect();
    let contains = |name: &str| {
        listed.iter().any(|other| other.split('|').next() == Some(name) && other != name)
    };
    for name in listed.iter().filter(|name| !contains(name)) {
        let info = admin.ask(&["COMMAND", "INFO", name]).await.expect("a description");
        let arity = |reply: &Reply| match reply {
            Reply::Number(arity) => usize::try_from(arity.unsigned_abs()).expect("a few words"),
            reply => panic!("{name}: {reply}"),
        };
        let mut words: Vec<_> = name.split('|').collect();
        words.resize(arity(&info[3]).max(words.len()), "1");
        if code(None, &words).await != "NOAUTH" {
            for_strangers.insert(name.clone());
        }
        let refused = code(Some(&secured.idler), &words).await;
        if refused != "NOPERM" {
            for_users.insert(name.clone());
            continue;
        }
        // The first key is behind the flags.
        let flags = match info[4] {
            Reply::Array(flags) => flags,
            _ => panic!("{name}: {info:?}"),
        };
        let reads = info[5..5 + flags].contains(&Reply::Status("readonly".to_owned()));
        let is_for_readers = code(Some(&secured.reader), &words).await != "NOPERM";
        assert!(is_for_readers || !reads, "{name} only reads");
        if is_for_readers && !reads {
            unflagged_reads.insert(name.clone());
        }
        if code(Some(&secured.neighbour), &words).await == "OK" {
            for_neighbours.insert(name.clone());
        }
        if info[5 + flags] != Reply::Number(0) {
            with_keys += 1;
            assert_ne!(code(Some(&secured.shop), &words).await, "OK", "{name}: not the shop's key");
        }
    }
    assert!(with_keys > 30, "{with_keys}");
    let texts =
        |set: &BTreeSet<String>| set.iter().map(String::as_str).collect::<Vec<_>>().join(" ");
    // FUNCTION FLUSH changes nothing: it succeeds if there is no function.
    assert_eq!(
        [&for_strangers, &for_users, &unflagged_reads, &for_neighbours].map(texts),
        [COMMANDS_FOR_STRANGERS, COMMANDS_FOR_ALL_USERS, UNFLAGGED_READS, "function|flush"]
    );
    stop.cancel();
    running.await.expect("no panic").expect("ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_is_refused_if_any_of_its_keys_is_not_its_users() {
    let secured = Secured::start().await;
    let config = resp::Config::new(([127, 0, 0, 1], 0).into());
    let front = resp::Server::bind(secured.server.node.clone(), config).await.expect("a free port");
    let (address, stop) = (front.local_addr(), CancellationToken::new());
    let running = tokio::spawn(front.run(stop.clone()));
    let mut shop = Connection::open(address).await.expect("a connection");
    for (words, expected) in [
        (&["AUTH", &secured.shop][..], "OK"),
        (&["SET", "a/1", "x"][..], "OK"),
        (&["GET", "a/1"], "OK"),
        (&["GET", "b/1"], "NOPERM"),
        (&["MGET", "a/1", "b/1"], "NOPERM"),
        (&["MSET", "a/{1}", "x", "b/{1}", "x"], "NOPERM"),
        (&["DEL", "a/1", "b/1"], "NOPERM"),
        (&["SCAN", "0", "MATCH", "a/*"], "OK"),
        (&["SCAN", "0"], "NOPERM"),
        (&["KEYS", "a/*"], "OK"),
        (&["KEYS", "*"], "NOPERM"),
        (&["DBSIZE"], "NOPERM"),
        (&["FLUSHALL"], "NOPERM"),
        (&["SELECT", "5"], "OK"),
        (&["SCRIPT", "FLUSH"], "NOPERM"),
        (&["MULTI"], "OK"),
        (&["SCRIPT", "FLUSH"], "NOPERM"),
    ] {
        assert_eq!(code_of(&mut shop, words).await, expected, "{words:?}");
    }
    stop.cancel();
    running.await.expect("no panic").expect("ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_taken_away_was_there_and_is_gone_at_once() {
    let secured = Secured::start().await;
    let (node, shop) = (&secured.server.node, Some(secured.shop.as_str()));
    let ask =
        async || secured.ask("GET", "/v1/tables/orders/rows?prefix=a/", shop, &json!({})).await;
    assert_eq!(ask().await.0, 200);
    let wider = Grant { prefix: None, right: Right::Read, on: Some("orders".to_owned()) };
    let narrow = Grant { prefix: Some("a/".to_owned()), ..wider.clone() };
    let refused =
        node.access().set_grant("shop", wider, false).await.expect_err("it has the prefix alone");
    assert!(refused.to_string().contains("read orders a/*"), "{refused}");
    assert_eq!(ask().await.0, 200);
    node.access().set_grant("shop", narrow, false).await.expect("taken");
    assert_eq!(ask().await.1, "not-permitted");

    let id = |token: &str| TokenId::parse(&token[4..20]).expect("an id");
    node.access().remove_token("root", id(&secured.shop)).await.expect_err("it is the shop's");
    node.access().remove_token("shop", id(&secured.shop)).await.expect("ended");
    assert_eq!(ask().await.1, "unauthenticated");
    let last =
        node.access().remove_token("root", id(&secured.admin)).await.expect_err("no other admin");
    assert!(last.to_string().contains("no admin would be able to sign in"), "{last}");
    let short =
        node.access().create_token("root", Some(Duration::from_secs(60))).await.expect("a token");
    node.access().remove_token("root", id(&secured.admin)).await.expect_err("the other one ends");
    node.access().remove_token("root", short.id).await.expect("ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_ten_wrong_passwords_not_even_the_right_one_is_tried() {
    let server = Running::start().await;
    server.node.access().create_user("anna").await.expect("created");
    server.node.access().set_password("anna", Some("right one".to_owned())).await.expect("set");
    server.node.access().set_access_mode(AccessMode::Mixed).await.expect("changed");
    let sign_in = async |password: &str| {
        let basic = format!("Basic {}", STANDARD.encode(format!("anna:{password}")));
        server.send("GET", "/", &[("authorization", &basic)], b"").await
    };
    // It is remembered from now on, which must not help who guesses.
    assert_eq!(sign_in("right one").await.status, 200);
    for _ in 0..10 {
        assert_eq!(sign_in("wrong one").await.status, 401);
    }
    let said = sign_in("right one").await.problem(401, "unauthenticated");
    assert!(said.contains("try again in a minute"), "{said}");
    let (user, secret) = (Some("anna".to_owned()), "right one".to_owned());
    let elsewhere = breccia_node::Credentials { user, secret, from: Some([10, 0, 0, 9].into()) };
    server.node.access().sign_in(elsewhere).await.expect("a stranger locks nobody else out");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_kill_ends_the_connections_of_the_user_that_it_names_and_no_others() {
    let secured = Secured::start().await;
    let config = resp::Config::new(([127, 0, 0, 1], 0).into());
    let front = resp::Server::bind(secured.server.node.clone(), config).await.expect("a free port");
    let address = front.local_addr();
    tokio::spawn(front.run(CancellationToken::new()));
    let signed_in = async |token: &str| {
        let mut connection = Connection::open(address).await.expect("a connection");
        assert_eq!(code_of(&mut connection, &["AUTH", token]).await, "OK");
        connection
    };
    let mut admin = signed_in(&secured.admin).await;
    let mut reader = signed_in(&secured.reader).await;
    let _shops = (signed_in(&secured.shop).await, signed_in(&secured.shop).await);
    for (user, count) in [("default", 0), ("idler", 0), ("shop", 2)] {
        let killed = admin.ask(&["CLIENT", "KILL", "USER", user]).await.expect("a reply");
        assert_eq!(killed, [Reply::Number(count)], "{user}");
    }
    assert_eq!(code_of(&mut admin, &["CLIENT", "KILL", "USER", "nobody"]).await, "ERR");
    assert_eq!(code_of(&mut reader, &["PING"]).await, "OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_judged_by_the_rights_from_before_the_next_command_of_its_pipeline() {
    let secured = Secured::start().await;
    let node = &secured.server.node;
    node.access().set_grant("idler", Grant::everywhere(Right::Admin), true).await.expect("granted");
    let config = resp::Config::new(([127, 0, 0, 1], 0).into());
    let front = resp::Server::bind(node.clone(), config).await.expect("a free port");
    let mut connection = Connection::open(front.local_addr()).await.expect("a connection");
    tokio::spawn(front.run(CancellationToken::new()));
    assert_eq!(code_of(&mut connection, &["AUTH", &secured.idler]).await, "OK");
    connection.add(&["SET", "k", "v"]);
    connection.ask(&["ACL", "DELUSER", "idler"]).await.expect("replies");
    assert!(node.get(node.redis_table(), b"k").await.expect("reads").is_some());
}

#[cfg(feature = "functions")]
#[tokio::test(flavor = "multi_thread")]
async fn a_module_is_not_compiled_for_a_user_who_may_not_deploy_it() {
    let secured = Secured::start().await;
    let deploy = async |token: &str| {
        let bearer = format!("Bearer {token}");
        let headers = [("authorization", bearer.as_str()), ("content-type", "application/wasm")];
        secured.server.send("PUT", "/v1/functions/f", &headers, b"no module").await
    };
    deploy(&secured.admin).await.problem(422, "invalid-module");
    deploy(&secured.neighbour).await.problem(403, "not-permitted");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_observe_nodes_and_shards_show_only_where_to_send_requests() {
    let secured = Secured::start().await;
    let address = secured.server.address.to_string();
    for (token, may_observe) in [(&secured.admin, true), (&secured.shop, false)] {
        let bearer = format!("Bearer {token}");
        let headers = [("authorization", bearer.as_str())];
        let nodes = secured.server.send("GET", "/v1/nodes", &headers, b"").await.ok();
        let shards = secured.server.send("GET", "/v1/shards", &headers, b"").await.ok();
        let (node, meta) = (&nodes["nodes"][0], shards["shards"].as_array().and_then(|s| s.last()));
        let meta = meta.expect("the meta shard");
        assert_eq!((&node["address"], &node["id"]), (&json!(address), &meta["leader"]));
        assert_eq!((node["version"] != "", meta["applied"] != 0), (may_observe, may_observe));
    }

    let bearer = format!("Bearer {}", secured.idler);
    let sign_in = |mut request: Request<()>| {
        request.metadata_mut().insert("authorization", bearer.parse().expect("a header"));
        Ok(request)
    };
    let mut admin = AdminClient::with_interceptor(secured.server.channel().await, sign_in);
    let nodes = admin.nodes(v1::NodesRequest {}).await.expect("nodes").into_inner().nodes;
    let id = nodes[0].id.clone();
    let route = v1::NodeSummary { id: id.clone(), address, ready: true, ..Default::default() };
    assert_eq!(nodes, [route]);
    for shard in admin.shards(v1::ShardsRequest {}).await.expect("shards").into_inner().shards {
        assert_eq!((&shard.leader, shard.replicas[0].role.as_str()), (&id, "leader"));
        assert_eq!([shard.rows_estimate, shard.disk_bytes, shard.applied, shard.term], [0; 4]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_from_another_origin_reaches_no_route_and_no_method() {
    let server = Running::start().await;
    server.create("orders", "plain").await;
    let form = [("origin", "https://other.example"), ("content-type", "text/plain")];
    server.send("POST", "/v1/upgrade", &form, b"x=1").await.problem(403, "cross-origin");
    let message =
        v1::DropTableRequest { name: "orders".to_owned(), keep_grants: false }.encode_to_vec();
    let length = u32::try_from(message.len()).expect("it is short").to_be_bytes();
    let frame = [&[0][..], &length, &message].concat();
    server
        .send("POST", "/breccia.v1.Tables/Drop", &form, &frame)
        .await
        .problem(403, "cross-origin");
    server.get("/v1/tables/orders").await.ok();
    for headers in [&[][..], &[("origin", "http://test")]] {
        server.send("POST", "/v1/upgrade", headers, b"").await.ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_credentials_finds_the_health_service_by_reflection() {
    use tonic_reflection::pb::v1::ServerReflectionRequest;
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

    let secured = Secured::start().await;
    let channel = secured.server.channel().await;
    let symbol = MessageRequest::FileContainingSymbol("grpc.health.v1.Health".to_owned());
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(symbol) };
    let mut reflection = ServerReflectionClient::new(channel.clone());
    let responses = reflection.server_reflection_info(tokio_stream::once(request)).await;
    let response = responses.expect("a stream").into_inner().message().await.expect("a response");
    let response = response.and_then(|response| response.message_response);
    assert!(matches!(response, Some(MessageResponse::FileDescriptorResponse(_))), "{response:?}");
    assert_eq!(call(&channel, "/grpc.health.v1.Health/Check", None).await, Code::Ok);
}
