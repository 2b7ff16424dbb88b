//! `Multiplex/Calls`, as a client in any language would use it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_api::multiplex::{CALLS_MAX, REQUEST_BYTES_MAX};
use breccia_api::v1::multiplex_client::MultiplexClient;
use breccia_api::{CODE_METADATA, CONSISTENCY_METADATA, REQUEST_ID_METADATA, v1};
use breccia_node::{Node, NodeConfig};
use breccia_server::Extensions;
use breccia_server::http::Config;
use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{AnyService, Partition, Plain, Service, Services, Tables};
use breccia_types::{AccessMode, Grant, Right};
use bytes::Bytes;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use prost::Message;
use tokio::time::timeout;
use tonic::{Code, Request, Status, Streaming};

use crate::support::{PATIENCE, Running};

/// An open stream.
struct Calls {
    requests: UnboundedSender<v1::CallsRequest>,
    responses: Streaming<v1::CallsResponse>,
    received: VecDeque<v1::MultiplexedResult>,
}

impl Calls {
    async fn open(server: &Running, token: Option<&str>) -> Self {
        let (requests, sent) = unbounded();
        let mut request = Request::new(sent);
        if let Some(token) = token {
            let bearer = format!("Bearer {token}").parse().expect("a header");
            request.metadata_mut().insert("authorization", bearer);
        }
        let responses = MultiplexClient::new(server.channel().await).calls(request).await;
        Self { requests, responses: responses.expect("opens").into_inner(), received: [].into() }
    }

    /// Sends calls in one message, with ids from 0.
    fn send(&self, calls: impl IntoIterator<Item = v1::MultiplexedCall>) {
        let calls = (0..).zip(calls).map(|(id, call)| v1::MultiplexedCall { id, ..call });
        self.requests.unbounded_send(v1::CallsRequest { calls: calls.collect() }).expect("open");
    }

    async fn next(&mut self) -> Result<Option<v1::MultiplexedResult>, Status> {
        if self.received.is_empty() {
            let message = timeout(PATIENCE, self.responses.message()).await.expect("in time")?;
            self.received.extend(message.into_iter().flat_map(|message| message.results));
        }
        Ok(self.received.pop_front())
    }

    async fn result(&mut self) -> v1::MultiplexedResult {
        self.next().await.expect("no failure").expect("a result")
    }

    /// Runs calls, and returns their error codes in the order of the calls.
    async fn codes(&mut self, calls: Vec<v1::MultiplexedCall>) -> Vec<String> {
        let (count, mut codes) = (calls.len(), BTreeMap::new());
        self.send(calls);
        for _ in 0..count {
            let result = self.result().await;
            codes.insert(result.id, result.error.map_or("ok".into(), |error| error.code));
        }
        codes.into_values().collect()
    }

    /// The error code with which the stream ends before any further result.
    async fn end(&mut self) -> String {
        let status = self.next().await.expect_err("an error");
        let code = status.metadata().get(CODE_METADATA).expect("a code");
        code.to_str().expect("text").to_owned()
    }
}

fn call(method: &str, request: &impl Message) -> v1::MultiplexedCall {
    let request = request.encode_to_vec().into();
    v1::MultiplexedCall { method: method.to_owned(), request, ..Default::default() }
}

fn with(name: &str, value: &str, call: v1::MultiplexedCall) -> v1::MultiplexedCall {
    let entry = v1::MetadataEntry { name: name.to_owned(), value: value.to_owned() };
    v1::MultiplexedCall { metadata: vec![entry], ..call }
}

fn get(table: &str, key: &'static str) -> v1::MultiplexedCall {
    let request = v1::GetRequest { table: table.into(), key: key.into(), as_of_micros: None };
    call("/breccia.v1.KeyValue/Get", &request)
}

fn put(key: &'static str, value: impl Into<Bytes>) -> v1::MultiplexedCall {
    let content = Some(v1::put_request::Content::Value(value.into()));
    let request =
        v1::PutRequest { table: "t".into(), key: key.into(), content, ..Default::default() };
    call("/breccia.v1.KeyValue/Put", &request)
}

fn of_service(method: &str) -> v1::MultiplexedCall {
    call(&format!("/test.Counter/{method}"), &"a".to_owned())
}

/// Starts a node with the table `t` and a service. Its method `Wait` returns once the flag is set.
async fn start() -> (Running, Arc<AtomicBool>) {
    let released = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&released);
    let key = |name: &String| Partition::of::<String>("name", name);
    let open = |tables: &mut Tables| -> Plain<String, u64> { tables.plain("counts") };
    let service = Service::new("test.Counter", &[], open)
        .write("Add", key, |counts, tx, name: String| {
            let count = counts.get(tx, &name)?.unwrap_or(0) + 1;
            counts.put(tx, &name, &count);
            Ok(count)
        })
        .read("Wait", key, move |_, _, _: String| {
            let started = std::time::Instant::now();
            while !flag.load(Ordering::Relaxed) && started.elapsed() < PATIENCE {
                std::thread::sleep(Duration::from_millis(5));
            }
            Ok(())
        });
    let services = Services::new([Arc::new(service) as Arc<dyn AnyService>]);
    let extensions = Extensions::default().with_services(services);
    let mut config = NodeConfig::in_memory();
    extensions.extend(&mut config);
    let node = Node::open(config).await.expect("a node");
    extensions.open(&node).await.expect("opens the service");
    let server = Running::serve(node, |config| Config { extensions, ..config }).await;
    server.create("t", "plain").await;
    (server, released)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_has_its_own_result_and_metrics() {
    let (server, _) = start().await;
    let mut calls = Calls::open(&server, None).await;
    let garbled = v1::MultiplexedCall { request: vec![0xff].into(), ..get("t", "a") };
    let (sent, expected): (Vec<_>, Vec<_>) = [
        (put("a", "1"), "ok"),
        (get("absent", "a"), "unknown-table"),
        (garbled, "invalid-argument"),
        (with(CONSISTENCY_METADATA, "soon", get("t", "a")), "invalid-argument"),
        (with(CONSISTENCY_METADATA, "\n", get("t", "a")), "invalid-argument"),
        (with("x-other", "\n", get("t", "a")), "ok"),
        (call("/breccia.v1.KeyValue/Scan", &()), "unknown-method"),
        (call("/breccia.v1.Tables/Drop", &()), "unknown-method"),
        (call("", &()), "unknown-method"),
        (of_service("Absent"), "unknown-method"),
    ]
    .into_iter()
    .unzip();
    assert_eq!(calls.codes(sent).await, expected);

    calls.send([get("t", "a")]);
    calls.requests.close_channel();
    let found = v1::GetResponse::decode(calls.result().await.response).expect("a response");
    assert_eq!(found.row.expect("a row").value, "1");
    assert_eq!(calls.next().await.expect("ends with OK"), None);
    let metrics = server.get("/metrics").await;
    for counted in [r#"KeyValue/Get",status="0"} 2"#, r#"KeyValue/Get",status="5"} 1"#] {
        assert!(metrics.text().contains(counted), "{counted}: {}", metrics.text());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_call_delays_no_other_and_has_its_own_deadline() {
    let (server, released) = start().await;
    let mut calls = Calls::open(&server, None).await;
    let hurried = v1::MultiplexedCall { timeout_micros: 50_000, ..of_service("Wait") };
    assert_eq!(calls.codes(vec![hurried]).await, ["deadline-exceeded"]);
    calls.send([of_service("Wait"), put("a", "1")]);
    assert_eq!(calls.result().await.id, 1);
    released.store(true, Ordering::Relaxed);
    assert_eq!(calls.result().await, v1::MultiplexedResult::default());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_request_id_is_applied_once() {
    let (server, _) = start().await;
    let mut calls = Calls::open(&server, None).await;
    for (id, expected) in [("first", 1), ("second", 2), ("first", 1), ("third", 3)] {
        calls.send([with(REQUEST_ID_METADATA, id, of_service("Add"))]);
        assert_eq!(u64::decode(calls.result().await.response), Ok(expected), "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_are_checked_for_each_call_and_revocation_ends_the_stream() {
    let (server, _) = start().await;
    let node = &server.node;
    node.access().create_user("root").await.expect("created");
    node.access().set_grant("root", Grant::everywhere(Right::Admin), true).await.expect("granted");
    node.access().create_token("root", None).await.expect("a token");
    node.access().create_user("shop").await.expect("created");
    let grant = |right| Grant { right, on: Some("t".into()), prefix: Some("a/".into()) };
    node.access().set_grant("shop", grant(Right::Read), true).await.expect("granted");
    let token = node.access().create_token("shop", None).await.expect("a token").secret;

    let mut opened_earlier = Calls::open(&server, None).await;
    node.access().set_access_mode(AccessMode::Required).await.expect("secured");
    opened_earlier.send([put("a/1", "1")]);
    assert_eq!(opened_earlier.end().await, "unauthenticated");

    let mut calls = Calls::open(&server, Some(&token)).await;
    let all = || vec![get("t", "a/1"), get("t", "b/1"), put("a/1", "1"), of_service("Add")];
    let denied = "not-permitted";
    assert_eq!(calls.codes(all()).await, ["ok", denied, denied, denied]);
    node.access().set_grant("shop", grant(Right::Write), true).await.expect("granted");
    assert_eq!(calls.codes(all()).await, ["ok", denied, "ok", denied]);
    node.access().remove_user("shop").await.expect("removed");
    calls.send(all());
    assert_eq!(calls.end().await, "unauthenticated");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_finishes_the_started_calls_and_does_not_wait_for_the_client() {
    let (mut server, released) = start().await;
    let mut calls = Calls::open(&server, None).await;
    calls.send([of_service("Wait"), get("t", "a")]);
    assert_eq!(calls.result().await.id, 1);
    server.stop.cancel();
    released.store(true, Ordering::Relaxed);
    assert_eq!(calls.result().await, v1::MultiplexedResult::default());
    assert_eq!(calls.end().await, "shutting-down");
    timeout(PATIENCE, &mut server.task).await.expect("stops").expect("no panic").expect("ok");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_beyond_the_limits_ends_the_stream() {
    let (server, _) = start().await;
    let mut calls = Calls::open(&server, None).await;
    calls.send(vec![put("a", "1"); CALLS_MAX + 1]);
    assert_eq!(calls.end().await, "invalid-argument");

    let mut calls = Calls::open(&server, None).await;
    calls.send([put("a", vec![0; REQUEST_BYTES_MAX])]);
    assert_eq!(calls.next().await.expect_err("too long").code(), Code::OutOfRange);
    assert_eq!(server.get("/v1/tables/t/rows/a").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_results_are_charged_and_bounded_and_arrive_later() {
    const VALUE_BYTES: usize = 8 << 10;
    const MESSAGES: usize = 8;
    let (server, _) = start().await;
    let mut calls = Calls::open(&server, None).await;
    assert_eq!(calls.codes(vec![put("a", vec![7; VALUE_BYTES])]).await, ["ok"]);
    for _ in 0..MESSAGES {
        calls.send(vec![get("t", "a"); CALLS_MAX]);
    }
    let reserved = || server.node.request_memory().usage().reserved_bytes;
    wait_until("results are charged", async || reserved() > CALLS_MAX * VALUE_BYTES / 2).await;
    // Long enough for the node to run all calls, if nothing held it back.
    tokio::time::sleep(Duration::from_secs(2)).await;
    wait_until("the node waits", async || reserved() < 2 * CALLS_MAX * VALUE_BYTES).await;
    for _ in 0..MESSAGES * CALLS_MAX {
        assert!(calls.result().await.response.len() > VALUE_BYTES);
    }
    wait_until("an idle stream holds nothing", async || reserved() == 0).await;
}
