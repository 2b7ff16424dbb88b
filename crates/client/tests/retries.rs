//! What is tried again, and how, against a node that answers as it is told.

#![allow(clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod fake;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use breccia_api::v1;
use breccia_client::{Client, Code, Consistency, Error, RequestId, Table, TableOptions, Timestamp};
use fake::{Fake, refused};
use futures::TryStreamExt;
use futures::future::try_join_all;
use tonic::Status;

async fn start() -> (Fake, Client, Table) {
    let fake = Fake::start().await;
    let client = Client::connect([fake.address()]).await.expect("connects");
    let table = client.table("t").await.expect("opens");
    (fake, client, table)
}

/// As if the connection broke before the reply.
fn broken() -> Status {
    Status::unavailable("broken")
}

#[tokio::test]
async fn all_tries_of_a_write_have_one_request_id_and_share_one_deadline() {
    let (fake, _, table) = start().await;
    fake.fail([broken(), refused("outcome-unknown", "retry"), refused("busy", "retry")]);
    let deadline = Duration::from_secs(20);
    table.put("k", "v").deadline(deadline).await.expect("the fourth try");
    table.put("k", "v").await.expect("puts");
    let seen = fake.seen();
    let [first, .., fourth, other] = &seen.request_ids[..] else { panic!("{seen:?}") };
    assert_eq!((seen.request_ids.len(), first.len()), (5, 16));
    assert!(seen.request_ids[..4].iter().all(|id| id == first), "{seen:?}");
    assert_ne!(fourth, other);
    assert!(seen.timeouts[0] <= deadline);
    assert!(seen.timeouts[..4].is_sorted_by(|earlier, later| earlier > later), "{seen:?}");
}

#[tokio::test]
async fn what_the_caller_must_fix_is_not_tried_again() {
    let (fake, _, table) = start().await;
    fake.fail_for_ever(refused("key-too-long", "fix"));
    let error = table.put("k", "v").await.expect_err("refused");
    assert_eq!(error.code(), Some(Code::KeyTooLong), "{error}");
    assert_eq!(fake.seen().request_ids.len(), 1);
}

#[tokio::test]
async fn only_a_write_that_may_have_been_applied_has_an_unknown_outcome() {
    let (fake, client, table) = start().await;
    fake.fail_for_ever(broken());
    let short = Duration::from_millis(100);
    let id = RequestId::new([7; 16]);
    // Two attempts must reach the node, even on a busy machine.
    let long = Duration::from_secs(3);
    let error = table.put("k", "v").request_id(id).deadline(long).await.expect_err("broken");
    assert!(matches!(error, Error::OutcomeUnknown { request_id: Some(it), .. } if it == id));
    let seen = fake.seen().request_ids;
    assert!(seen.len() > 1 && seen.iter().all(|it| it[..] == id.as_bytes()[..]), "{seen:?}");
    let error = table.get("k").deadline(short).await.expect_err("broken");
    assert!(matches!(error, Error::DeadlineExceeded { .. }), "{error}");
    let error = client.create_table("other", TableOptions::default()).await.expect_err("broken");
    assert!(matches!(error, Error::OutcomeUnknown { request_id: None, .. }), "{error}");
}

#[tokio::test]
async fn a_leader_that_is_gone_costs_a_try() {
    let fake = Fake::start().await;
    fake.is_led_by("127.0.0.1:1");
    let client = Client::connect([fake.address()]).await.expect("connects");
    let table = client.table("t").await.expect("opens");
    for _ in 0..10 {
        table.put("k", "v").deadline(Duration::from_secs(5)).await.expect("through the other");
    }
    assert_eq!(fake.seen().request_ids.len(), 10);
}

#[tokio::test]
async fn another_cluster_at_an_advertised_address_gets_no_token_and_writes_no_row() {
    for (builder, misdirected) in [(Client::builder().token("secret"), 0), (Client::builder(), 1)] {
        let fake = Fake::start().await;
        let other = Fake::start().await;
        fake.is_led_by(&other.address());
        let client = builder.connect([fake.address()]).await.expect("connects");
        let table = client.table("t").await.expect("opens");
        table.put("k", "v").await.expect("through the given node");
        assert_eq!(fake.seen().request_ids.len(), 1);
        assert_eq!((other.seen().request_ids.len(), other.seen().misdirected), (0, misdirected));
    }
}

#[tokio::test]
async fn a_token_goes_to_a_leader_whose_address_was_given() {
    let fake = Fake::start().await;
    let leader = Fake::start().await;
    [&fake, &leader].iter().for_each(|node| node.is_led_by(&leader.address()));
    let connecting = Client::builder().token("secret").connect([fake.address(), leader.address()]);
    let table = connecting.await.expect("connects").table("t").await.expect("opens");
    table.put("k", "v").await.expect("written");
    assert_eq!(leader.seen().request_ids.len(), 1);
}

#[tokio::test]
async fn nobody_there_is_an_error_after_some_tries() {
    let connected = Client::builder().tries_max(3).connect(["127.0.0.1:1"]).await;
    let error = connected.expect_err("nobody is there");
    assert!(matches!(error, Error::Unreachable { tries: 3, .. }), "{error}");
    let none: [&str; 0] = [];
    assert!(matches!(Client::connect(none).await, Err(Error::NoAddress)));
}

#[tokio::test]
async fn reads_say_what_they_must_have_seen() {
    let (fake, _, table) = start().await;
    table.get("k").await.expect("gets");
    table.get("k").consistency(Consistency::Strict).await.expect("gets");
    let stale = Consistency::Stale { max: Duration::from_secs(5) };
    table.scan().consistency(stale).rows().try_next().await.expect("scans");
    let asked = [None, Some("strict".to_owned()), Some("stale:5000".to_owned())];
    assert_eq!(fake.seen().consistencies, asked);
}

#[tokio::test]
async fn a_scan_goes_on_behind_the_last_page_that_came() {
    let (fake, _, table) = start().await;
    let page = |keys: &[&'static str], cursor: &'static str| v1::ScanPage {
        rows: keys.iter().map(|key| v1::Row { key: (*key).into(), ..Default::default() }).collect(),
        cursor: cursor.into(),
    };
    fake.stream(vec![Ok(page(&["a", "b"], "behind b")), Err(broken())]);
    fake.stream(vec![Err(refused("shard-unavailable", "operator"))]);
    fake.stream(vec![Ok(page(&["c"], "behind c")), Ok(page(&["d"], ""))]);
    let rows = table.scan().prefix("p").limit(9).rows();
    let rows: Vec<_> = rows.try_collect().await.expect("scans");
    let keys: Vec<_> = rows.iter().map(|row| &row.key[..]).collect();
    assert_eq!(keys, [b"a", b"b", b"c", b"d"]);
    let asked = fake.seen();
    let asked: Vec<_> = asked.scans.iter().map(|scan| (&scan.cursor[..], scan.limit)).collect();
    assert_eq!(asked, [(&b""[..], 9), (b"behind b", 7), (b"behind b", 7)]);
}

/// Connects to a new node, and writes until the client uses a stream of calls.
async fn multiplexing(tries_max: u32) -> (Fake, Table) {
    let fake = Fake::start().await;
    fake.accept_streams();
    let client = Client::builder().tries_max(tries_max).connect([fake.address()]).await;
    let table = client.expect("connects").table("t").await.expect("opens");
    for _ in 0..1_000 {
        table.put("k", "v").await.expect("puts");
        if !fake.seen().multiplexed.is_empty() {
            return (fake, table);
        }
    }
    panic!("no stream was opened");
}

#[tokio::test]
async fn concurrent_calls_share_a_message_and_get_their_own_results() {
    let (fake, table) = multiplexing(1).await;
    let versions: Vec<_> = (1..=50).map(Timestamp::from_micros).collect();
    let puts = versions.iter().map(|version| table.put("k", "v").version(*version).into_future());
    assert_eq!(try_join_all(puts).await.expect("puts"), versions);
    assert!(fake.seen().multiplexed.iter().any(|calls| *calls > 1), "{:?}", fake.seen());

    fake.fail([refused("key-too-long", "fix")]);
    assert_eq!(table.put("k", "v").await.expect_err("rejected").code(), Some(Code::KeyTooLong));
}

#[tokio::test]
async fn a_write_on_a_broken_stream_is_retried_with_its_id_or_has_an_unknown_outcome() {
    let (fake, table) = multiplexing(2).await;
    let before = fake.seen().request_ids.len();
    fake.end_stream(broken());
    table.put("k", "v").await.expect("the second attempt");
    let seen = fake.seen();
    assert!(matches!(&seen.request_ids[before..], [first, second] if first == second), "{seen:?}");

    // From a unary call, this status would mean that nothing was written.
    let (fake, table) = multiplexing(1).await;
    fake.end_stream(Status::out_of_range("too long"));
    let error = table.put("k", "v").await.expect_err("broken");
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}");
}

#[tokio::test]
async fn a_call_that_the_node_did_not_start_becomes_unary_within_the_same_attempt() {
    let (fake, table) = multiplexing(1).await;
    let unary = fake.seen().timeouts.len();
    fake.end_stream(refused("shutting-down", "retry"));
    table.put("k", "v").await.expect("puts");
    assert_eq!(fake.seen().timeouts.len(), unary + 1);
}

#[tokio::test]
async fn a_node_that_rejects_a_stream_is_asked_once_and_gets_unary_calls() {
    let (fake, _, table) = start().await;
    for _ in 0..50 {
        table.put("k", "v").await.expect("puts");
    }
    assert_eq!((fake.seen().openings, fake.seen().timeouts.len()), (1, 50));
}

#[tokio::test]
async fn a_multi_get_that_no_node_would_accept_is_not_sent() {
    let (_fake, _, table) = start().await;
    let many = table.multi_get(vec!["k"; 100_001]).await.expect_err("has too many keys");
    assert_eq!(many.code(), Some(Code::TooManyKeys));
    let long = table.multi_get(vec![vec![0; 60_000]; 1_200]).await.expect_err("is too large");
    assert_eq!(long.code(), Some(Code::InvalidArgument), "{long}");
    assert_eq!(table.multi_get([""; 0]).await.expect("reads nothing"), []);
}

#[tokio::test]
async fn each_run_of_a_transaction_has_one_request_id_for_all_its_attempts() {
    let (fake, client, table) = start().await;
    fake.fail([broken(), refused("guard-failed", "fix"), refused("lock-timeout", "retry")]);
    let runs = AtomicU32::new(0);
    let writing = client.transaction(async |tx| {
        tx.put(&table, "k", "v");
        Ok::<_, Error>(runs.fetch_add(1, Ordering::Relaxed) + 1)
    });
    assert_eq!(writing.await.expect("commits"), 2);
    let ids = fake.seen().request_ids;
    assert!(matches!(&ids[..], [a, b, c, d] if a == b && b != c && c == d), "{ids:?}");
}

#[tokio::test]
async fn a_closure_runs_again_only_after_a_conflict_and_within_its_limits() {
    let (fake, client, table) = start().await;
    let runs = AtomicU32::new(0);
    let write = || {
        client.transaction(async |tx| {
            runs.fetch_add(1, Ordering::Relaxed);
            tx.put(&table, "k", "v");
            Ok::<_, Error>(())
        })
    };
    fake.fail([broken(), refused("request-id-reused", "fix")]);
    let error = write().await.expect_err("unknown");
    assert!(matches!(error, Error::OutcomeUnknown { request_id: Some(_), .. }), "{error}");
    assert_eq!(runs.swap(0, Ordering::Relaxed), 1);

    fake.fail_for_ever(refused("guard-failed", "fix"));
    let error = write().runs_max(3).await.expect_err("conflicts");
    assert!(error.code() == Some(Code::GuardFailed) && error.is_retryable(), "{error}");
    assert_eq!(runs.load(Ordering::Relaxed), 3);

    let error = write().deadline(Duration::ZERO).await.expect_err("late");
    assert!(matches!(error, Error::DeadlineExceeded { .. }), "{error}");
}

#[tokio::test]
async fn a_transaction_that_only_checks_never_has_an_unknown_outcome() {
    let (fake, client, table) = start().await;
    fake.fail([broken(), refused("unknown-table", "fix")]);
    let error = client.transact().check(&table, "k", None).await.expect_err("rejected");
    assert_eq!(error.code(), Some(Code::UnknownTable), "{error}");
}
