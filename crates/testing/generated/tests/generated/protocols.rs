//! What clients can call through gRPC and REST, and how their requests are read.

use breccia::Result;
use breccia::breccia_client::service::{Call, ReadsEach, Writes, WritesEach};
use breccia::breccia_client::{Code, Error, RequestId};
use breccia::testing::Cluster;
use futures::stream;
use http_body_util::BodyExt;
use prost::Message;
use prost_types::FileDescriptorProto;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::bank::{Account, BankClient, Card, Done, account, id, moving, service};

/// Starts a REST call on the first node.
pub(crate) async fn post(
    cluster: &Cluster,
    method: &str,
    key: Option<&str>,
    json: &str,
) -> http::Response<Body> {
    let request = http::Request::post(format!("/bank.v1.Bank/{method}"));
    let request = key.into_iter().fold(request, |to, key| to.header("idempotency-key", key));
    let request = request.header("content-type", "application/json");
    let request = request.body(Body::new(json.to_owned())).expect("a request");
    let mut channel = cluster.channel(0).expect("a node");
    std::future::poll_fn(|context| channel.poll_ready(context)).await.expect("connects");
    channel.call(request).await.expect("a response")
}

async fn rest(cluster: &Cluster, method: &str, key: Option<&str>, json: &str) -> (u16, String) {
    let (head, body) = post(cluster, method, key, json).await.into_parts();
    let body = body.collect().await.expect("a body").to_bytes();
    (head.status.as_u16(), String::from_utf8_lossy(&body).into_owned())
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, expected: Code) {
    let error = result.err();
    assert!(matches!(&error, Some(Error::Refused { code, .. }) if *code == expected), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn internal_methods_and_effects_do_not_exist_for_clients() -> Result<()> {
    let cluster = Cluster::start(1, service).await?;
    let bank = BankClient(cluster.client().await?);
    bank.put(account("anna", 0)).await?;
    let gift = || moving("", "anna", 5);
    for path in [
        "/bank.v1.Bank/Deposit",
        "/bank.v1.Bank/Credit",
        "/bank.v1.Bank/Pay",
        "/bank.v1.Bank/Vanish",
    ] {
        let single = Call::<_, Done, Writes>::new(&bank.0, path, None, gift());
        assert_refused(single.await, Code::UnknownMethod);
        let each = Call::<_, Done, WritesEach>::new(&bank.0, path, None, vec![gift()]);
        assert_refused(each.await, Code::UnknownMethod);
        let replies = Call::<_, Done, ReadsEach>::new(&bank.0, path, None, gift());
        assert_refused(replies.await, Code::UnknownMethod);
        // An invalid body must not reveal the type of the request either.
        for json in [r#"{"to":"anna","cents":5}"#, r#"{"to":5}"#] {
            let method = path.rsplit('/').next().expect("a name");
            let (status, problem) = rest(&cluster, method, None, json).await;
            assert!(status == 404 && problem.contains("unknown-method"), "{path}: {problem}");
        }
    }
    assert_eq!(bank.get(id("anna")).await?.cents, 0);

    for _ in 0..2 {
        bank.gift(gift()).request_id(RequestId::named(b"birthday")).await?;
        let sent = rest(&cluster, "Gift", Some("wedding"), r#"{"to":"anna","cents":20}"#).await;
        assert_eq!(sent, (200, "{}".to_owned()));
    }
    assert_eq!(bank.get(id("anna")).await?.cents, 25, "a here method can call it, once per id");

    let symbol = MessageRequest::FileContainingSymbol("bank.v1.Bank".to_owned());
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(symbol) };
    let mut reflection = ServerReflectionClient::new(cluster.channel(0)?);
    let answers = reflection.server_reflection_info(stream::iter([request])).await?;
    let answer = answers.into_inner().message().await?.and_then(|it| it.message_response);
    let Some(MessageResponse::FileDescriptorResponse(files)) = answer else { panic!("{answer:?}") };
    let file = FileDescriptorProto::decode(&files.file_descriptor_proto[0][..]).expect("a file");
    let names: Vec<_> = file.service[0].method.iter().map(|method| method.name()).collect();
    assert_eq!(names[..3], ["Watch", "Put", "PutEach"]);
    let locations = file.source_code_info.expect("comments").location;
    let second = locations.iter().filter(|location| location.path == [6, 0, 2, 1]);
    let comments: Vec<_> = second.map(|location| location.leading_comments().trim()).collect();
    assert_eq!(comments, ["Replaces an account."]);
    cluster.shut_down().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misspelled_enum_name_is_rejected_and_an_unknown_member_is_ignored() -> Result<()> {
    let cluster = Cluster::start(1, service).await?;
    for (members, field) in [
        (r#""tier":"GLOD""#, "tier"),
        (r#""new":1,"cards":{"a":{"pastTiers":["GOLD","GLOD"]}}"#, "past_tiers"),
        (r#""cards":{"a":{"by_year":{"2030":"GLOD"}}}"#, "by_year"),
    ] {
        let json = format!(r#"{{"name":"anna",{members}}}"#);
        for (method, json) in [("Put", json.clone()), ("PutEach", format!("{{}}\n{json}"))] {
            let (status, problem) = rest(&cluster, method, None, &json).await;
            let expected = format!(r#"{field} cannot be \"GLOD\" (valid names: BASIC, GOLD)"#);
            assert!(status == 400 && problem.contains(&expected), "{problem}");
        }
    }
    let json = r#"{"name":"anna","tier":"GOLD","new":{"tier":"GLOD"},"labels":{"tier":"GLOD"},
        "cards":{"a":{"pastTiers":[1,"BASIC"],"byYear":null}}}"#;
    let (status, stored) = rest(&cluster, "Put", None, json).await;
    assert!(status == 200 && stored.contains(r#""tier":"GOLD""#), "{stored}");
    assert!(stored.contains(r#""edits":"1""#), "{stored}");
    cluster.shut_down().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_order_of_map_entries_does_not_distinguish_a_retry() -> Result<()> {
    let cluster = Cluster::start(1, service).await?;
    let bank = BankClient(cluster.client().await?);
    // Each new hash map has an order of its own.
    let labeled = |name: &str, last: u32| {
        let card =
            || Card { by_year: (0..last).map(|year| (year, 1)).collect(), ..Card::default() };
        let cards = (0..20).map(|number| (number.to_string(), card())).collect();
        Account { cards, ..account(name, 0) }
    };
    let once = RequestId::named(b"once");
    for _ in 0..3 {
        assert_eq!(bank.put(labeled("anna", 20)).request_id(once).await?.edits, 1);
        bank.put_each([labeled("ben", 20), labeled("carl", 20)]).request_id(once).await?;
    }
    assert_eq!(bank.get(id("carl")).await?.edits, 1);
    assert_refused(bank.put(labeled("anna", 21)).request_id(once).await, Code::RequestIdReused);

    for (method, name) in [("Put", "dora"), ("PutEach", "emil")] {
        let put = async |labels: &str| {
            let json = format!(r#"{{"name":"{name}","labels":{{{labels}}}}}"#);
            rest(&cluster, method, Some("once"), &json).await
        };
        assert_eq!(put(r#""a":"1","b":"2""#).await.0, 200);
        assert_eq!(put(r#""b":"2", "a":"1""#).await.0, 200);
        assert!(put(r#""a":"2","b":"1""#).await.1.contains("request-id-reused"));
        assert_eq!(bank.get(id(name)).await?.edits, 1);
    }
    cluster.shut_down().await;
    Ok(())
}
