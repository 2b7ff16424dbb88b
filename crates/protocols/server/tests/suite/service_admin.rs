//! What an operator does with a service: its stored calls, its schema and its tables.

use std::sync::Arc;
use std::time::Duration;

use breccia_api::v1;
use breccia_api::v1::service_admin_client::ServiceAdminClient;
use breccia_api::v1::service_calls_client::ServiceCallsClient;
use breccia_api::v1::tables_client::TablesClient;
use breccia_node::Node;
use breccia_server::Extensions;
use breccia_server::http::Config;
use breccia_testkit::cluster::single;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{
    AnyService, Caller, Calls, Partition, Plain, Service, Services, Status, Tables,
};
use breccia_types::{AccessMode, Grant, Right};
use prost::Message;
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::Code;

use crate::support::{Answer, JSON, NDJSON, Running};

const BANK: &str = "test.Bank";
type Accounts = Plain<String, u64>;

fn services_of(service: impl AnyService) -> Services {
    Services::new([Arc::new(service) as Arc<dyn AnyService>])
}

fn bank() -> Services {
    let key = |name: &String| Partition::of::<String>("name", name);
    let open = |tables: &mut Tables| -> Accounts { tables.plain("accounts") };
    let service = Service::new(BANK, &[], open)
        .write("Order", key, |_, tx, name: String| {
            tx.send().call(BANK, "Charge", &name);
            let refund = tx.timer("reminder").after(Duration::from_secs(3_600));
            refund.call(BANK, "Charge", &name).or_else().call(BANK, "Refund", &name);
            Ok(())
        })
        .write("Charge", key, |accounts, tx, name: String| {
            let cents = accounts.take(tx, &name)?;
            cents.map(drop).ok_or_else(|| Status::not_found("no such account"))
        })
        .write("Refund", key, |accounts, tx, name: String| {
            accounts.put(tx, &name, &99);
            Ok(())
        });
    services_of(service)
}

struct Bank {
    server: Running,
    calls: Calls,
    data: TempDir,
}

impl Bank {
    async fn start() -> Self {
        let (data, services) = (tempfile::tempdir().expect("a folder"), bank());
        let extensions = Extensions::default().with_services(services.clone());
        let mut config = single(data.path());
        extensions.extend(&mut config);
        let node = Node::open(config).await.expect("a node");
        extensions.open(&node).await.expect("opens the service");
        let calls = services.calls(node.clone());
        let server = Running::serve(node, |config| Config { extensions, ..config }).await;
        Self { server, calls, data }
    }

    async fn import(&self, query: &str, lines: &str) -> Answer {
        let path = format!("/v1/tables/accounts/import{query}");
        self.server.send("POST", &path, &[NDJSON], lines.as_bytes()).await
    }

    async fn wait_for_calls(&self, query: &str, total: u64) -> Value {
        let list = async || self.server.get(&format!("/v1/calls?{query}")).await.ok();
        wait_until(query, async || list().await["total"] == total).await;
        list().await
    }

    /// The audited changes, each as `action (outcome)`.
    fn audited(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.data.path().join("audit/changes.ndjson"));
        let describe = |line: &str| {
            let line: Value = serde_json::from_str(line).expect("JSON");
            let text = |name: &str| line[name].as_str().expect("text").to_owned();
            format!("{} ({})", text("action"), text("outcome"))
        };
        log.expect("an audit log").lines().map(describe).collect()
    }

    #[track_caller]
    fn assert_audited(&self, expected: &[&str]) {
        let audited = self.audited();
        let missing = expected.iter().find(|line| !audited.iter().any(|it| it == *line));
        assert_eq!(missing, None, "{audited:#?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_calls_are_listed_retried_and_dropped_and_each_change_is_audited() {
    let bank = Bank::start().await;
    for name in ["anna", "bert"] {
        let request = name.to_owned().encode_to_vec().into();
        bank.calls.call((BANK, "Order"), request, Caller::default()).await.expect("orders");
    }
    bank.wait_for_calls("dead=true", 2).await;
    let dead = bank.wait_for_calls("state=dead&key=anna&limit=5", 1).await["calls"][0].clone();
    assert_eq!((&dead["method"], &dead["kind"]), (&json!("Charge"), &json!("send")));
    assert!(dead["error"].as_str().is_some_and(|it| it.contains("no such account")), "{dead}");

    bank.server.post("/v1/calls/drop", &json!({})).await.problem(400, "invalid-argument");
    let misplaced = bank.server.post("/v1/calls/retry?key=anna", &json!({ "dead": true })).await;
    misplaced.problem(400, "invalid-argument");
    bank.import("", r#"{"key":"anna","value":"5"}"#).await.ok();
    let id = &dead["id"].as_str().expect("an id")[..8];
    let retried = bank.server.post("/v1/calls/retry", &json!({ "id": id })).await.ok();
    assert_eq!((&retried["changed"], &retried["remaining"]), (&json!(1), &json!(0)));
    bank.wait_for_calls("key=anna", 1).await;
    bank.server.get("/v1/tables/accounts/rows/anna").await.problem(404, "no-such-row");

    let timers_of_anna = json!({ "key": "anna", "kind": "timer" });
    let dropped = bank.server.post("/v1/calls/drop?refuse=true", &timers_of_anna).await.ok();
    assert_eq!(dropped["changed"], 1);
    bank.wait_for_calls("key=anna", 0).await;
    assert_eq!(bank.server.get("/v1/tables/accounts/rows/anna").await.ok()["value"], "99");

    let mut grpc = ServiceAdminClient::new(bank.server.channel().await);
    let of_kind =
        |kind: &str| Some(v1::CallFilter { kind: Some(kind.into()), ..Default::default() });
    let unknown = grpc.list_calls(v1::ListCallsRequest { filter: of_kind("x"), limit: None }).await;
    assert!(unknown.expect_err("no such kind").message().contains("`timer`"));
    let listed = grpc.list_calls(v1::ListCallsRequest { filter: None, limit: Some(1) }).await;
    let listed = listed.expect("lists").into_inner();
    assert_eq!((listed.calls.len(), listed.total), (1, 2));
    let dropped = grpc.drop_calls(v1::DropCallsRequest { filter: of_kind("timer"), refuse: false });
    assert_eq!(dropped.await.expect("drops").get_ref().changed, 1);
    assert_eq!(bank.wait_for_calls("", 1).await["calls"][0]["state"], "dead");
    bank.server.get("/v1/tables/accounts/rows/bert").await.problem(404, "no-such-row");
    assert_eq!(bank.server.post("/v1/calls/resume", &json!({})).await.ok()["shards"], 0);

    bank.assert_audited(&[
        "drop all calls (refused)",
        &format!("retry calls: id {id} (done)"),
        "drop and refuse calls: kind timer, one key (done)",
        "drop calls: kind timer (done)",
        "resume effects (done)",
    ]);
    assert!(!bank.audited().concat().contains("anna"), "the log contains no keys");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finished_calls_are_found_by_their_trace_and_counted_by_method() {
    let bank = Bank::start().await;
    let id = "5e1f0c9a7be2d4a3816f00c2d95b7a41";
    let valid = format!("00-{id}-7c3d9e0a1b5f2468-01");
    let mut orders = tonic::client::Grpc::new(bank.server.channel().await);
    for (name, values) in [("anna", &[&*valid][..]), ("bert", &[id]), ("cleo", &[&valid, &valid])] {
        let mut request = tonic::Request::new(name.to_owned());
        for value in values {
            request.metadata_mut().append("traceparent", value.parse().expect("ASCII"));
        }
        let path = "/test.Bank/Order".parse().expect("a path");
        let codec = tonic_prost::ProstCodec::<String, ()>::default();
        orders.ready().await.expect("ready");
        orders.unary(request, path, codec).await.expect("orders");
    }
    bank.wait_for_calls("dead=true", 3).await;
    assert_eq!(bank.wait_for_calls("kind=timer&key=anna", 1).await["calls"][0]["trace_id"], id);
    let traced = bank.server.get("/v1/calls/history?trace_id=5e1f&outcome=rejected").await.ok();
    assert_eq!((&traced["total"], &traced["calls"][0]["key"]), (&json!(1), &json!("anna")));
    for query in ["trace_id=x", "outcome=x", "state=dead", "limit=1001"] {
        bank.server
            .get(&format!("/v1/calls/history?{query}"))
            .await
            .problem(400, "invalid-argument");
    }

    let timers = json!({ "kind": "timer" });
    assert_eq!(bank.server.post("/v1/calls/drop?force=true", &timers).await.ok()["changed"], 3);
    bank.assert_audited(&["forcibly drop calls: kind timer (done)"]);
    let mut grpc = ServiceCallsClient::new(bank.server.channel().await);
    let of_bert = v1::CallHistoryRequest { key: Some("bert".into()), ..Default::default() };
    let calls = grpc.get_call_history(of_bert).await.expect("lists").into_inner().calls;
    let shown: Vec<_> = calls.iter().map(|it| (&*it.outcome, it.attempts, it.error())).collect();
    assert_eq!(shown, [("rejected", 1, "no such account"), ("dropped", 0, "")]);

    assert_eq!(bank.server.get("/v1/services/faults").await.ok()["faults"], json!([]));
    let metrics = bank.server.get("/metrics").await;
    for series in [
        r#"attempts_total{service="test.Bank",method="Charge",outcome="rejected"} 3"#,
        r#"runs_total{service="test.Bank",method="Order",outcome="succeeded"} 3"#,
        r#"duration_seconds_count{service="test.Bank",method="Order"} 3"#,
    ] {
        assert!(metrics.text().contains(&format!("breccia_service_method_{series}\n")), "{series}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conflicting_release_is_reported_until_the_conflict_is_accepted() {
    let bank = Bank::start().await;
    bank.import("", r#"{"key":"anna","value":"5"}"#).await.ok();
    let same = json!(self::bank().release());
    assert_eq!(bank.server.post("/v1/services/check", &same).await.ok(), json!({"conflicts": []}));

    let open = |tables: &mut Tables| -> Plain<String, String> { tables.plain("accounts") };
    let changed = json!(services_of(Service::new(BANK, &[], open)).release());
    let checked = bank.server.post("/v1/services/check", &changed).await.ok();
    let conflict = &checked["conflicts"][0];
    assert_eq!((&conflict["name"], &conflict["can_accept"]), (&json!("accounts/1"), &json!(true)));
    let other = bank.server.post("/v1/services/accept?conflict=x", &changed).await;
    assert!(other.problem(400, "invalid-argument").contains("accounts/1"));
    let accepted = bank.server.post("/v1/services/accept?conflict=accounts/1", &changed).await;
    // Only an admin can accept a conflict, so only that response names the affected row.
    assert!(conflict.to_string().contains("this affects a stored row"), "{conflict}");
    let with_key = conflict.to_string().replace("a stored row", r#"the row \"anna\""#);
    assert_eq!(accepted.ok()["accepted"].to_string(), with_key);

    let mut grpc = ServiceAdminClient::new(bank.server.channel().await);
    let checked = grpc.check_release(v1::CheckReleaseRequest { release: changed.to_string() });
    assert_eq!(checked.await.expect("checks").get_ref().conflicts, []);
    let garbled = grpc.check_release(v1::CheckReleaseRequest { release: "{".to_owned() }).await;
    assert_eq!(garbled.expect_err("not JSON").code(), Code::InvalidArgument);
    bank.assert_audited(&[
        "accept the conflict x (refused)",
        "accept the conflict accounts/1 (done)",
    ]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_needs_an_admin_and_does_not_replace_rows_unless_asked() {
    let bank = Bank::start().await;
    let lines = "{\"key\":\"anna\",\"value\":\"5\"}\n{\"key\":\"bert\",\"value\":\"-5\"}\n";
    let summary = bank.import("?strict=false", lines).await.ok();
    assert_eq!((&summary["rows_written"], &summary["failures"][0]["line"]), (&json!(1), &json!(2)));
    let again = r#"{"key":"anna","value":"6"}"#;
    assert!(bank.import("", again).await.problem(400, "invalid-argument").contains("not empty"));
    assert_eq!(bank.import("?overwrite=true", again).await.ok()["rows_written"], 1);

    // The text of this key is also the stored form of the key `anna`.
    let ambiguous = json!({ "key": "anna\u{1}\u{2}\0", "value": "7" });
    bank.import("?overwrite=true", &ambiguous.to_string()).await.ok();
    let rows = bank.server.get("/v1/tables/accounts/rows?exact=true").await.ok();
    assert_eq!(rows["rows"], json!([{ "key": "anna", "value": "6" }, ambiguous]));
    bank.assert_audited(&[
        "start an import into table accounts of test.Bank (refused)",
        "start an import into table accounts of test.Bank, overwriting its rows (done)",
    ]);

    let node = &bank.server.node;
    let others = [Right::Read, Right::Write, Right::Manage, Right::Operate];
    for (user, rights) in [("root", &[Right::Admin][..]), ("clerk", &others)] {
        node.access().create_user(user).await.expect("created");
        for right in rights {
            node.access().set_grant(user, Grant::everywhere(*right), true).await.expect("granted");
        }
    }
    let bearer = async |user| {
        format!("Bearer {}", node.access().create_token(user, None).await.expect("a token").secret)
    };
    let (root, clerk) = (bearer("root").await, bearer("clerk").await);
    node.access().set_access_mode(AccessMode::Required).await.expect("secured");
    let release = json!(self::bank().release()).to_string();
    for (method, path, kind, body, status_of_clerk) in [
        ("POST", "/v1/tables/accounts/import?overwrite=true", NDJSON, again, 403),
        ("GET", "/v1/calls", JSON, "", 403),
        ("GET", "/v1/calls/history", JSON, "", 403),
        ("POST", "/v1/calls/retry", JSON, r#"{"all":true}"#, 403),
        ("POST", "/v1/calls/drop", JSON, r#"{"all":true}"#, 403),
        ("POST", "/v1/calls/resume", JSON, "", 403),
        ("POST", "/v1/services/check", JSON, &release, 200),
    ] {
        for (user, status) in [(&clerk, status_of_clerk), (&root, 200)] {
            let headers = [kind, ("authorization", user.as_str())];
            let answer = bank.server.send(method, path, &headers, body.as_bytes()).await;
            assert_eq!(answer.status, status, "{path}: {}", answer.text());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_of_a_service_is_dropped_only_if_the_request_names_the_service() {
    let bank = Bank::start().await;
    bank.server.create("other", "plain").await;
    for (path, reason) in [
        ("accounts", "--service test.Bank"),
        ("accounts?service=test.Shop", "not to \"test.Shop\""),
        ("other?service=test.Bank", "belongs to no service"),
    ] {
        let rejected = bank.server.delete(&format!("/v1/tables/{path}")).await;
        assert!(rejected.problem(400, "invalid-argument").contains(reason), "{}", rejected.text());
    }
    let mut tables = TablesClient::new(bank.server.channel().await);
    let unconfirmed = TablesClient::drop(
        &mut tables,
        v1::DropTableRequest { name: "accounts".into(), keep_grants: false },
    );
    assert_eq!(unconfirmed.await.expect_err("unconfirmed").code(), Code::InvalidArgument);
    bank.server.get("/v1/tables/accounts").await.ok();
    bank.server.delete("/v1/tables/accounts?service=test.Bank").await.ok();
    bank.server.get("/v1/tables/accounts").await.problem(404, "unknown-table");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_condition_on_a_service_is_evaluated_by_an_import_and_rejected_by_a_call() {
    let bank = Bank::start().await;
    bank.import("", r#"{"key":"anna","value":"5"}"#).await.ok();
    let lines = concat!(r#"{"key":"anna","value":"6"}"#, "\n", r#"{"key":"bert","value":"7"}"#);
    let summary = bank.import("?mode=if_absent", lines).await.ok();
    assert_eq!((&summary["rows_written"], &summary["rows_skipped"]), (&json!(1), &json!(1)));
    assert_eq!(bank.server.get("/v1/tables/accounts/rows/anna").await.ok()["value"], "5");
    assert_eq!(bank.server.get("/v1/tables/accounts/rows/bert").await.ok()["value"], "7");

    let headers = [NDJSON, ("if-match", "*")];
    let call = bank.server.send("POST", &format!("/{BANK}/Order"), &headers, b"{}").await;
    assert!(call.problem(400, "invalid-argument").contains("If-Match"));
}
