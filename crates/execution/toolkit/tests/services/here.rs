//! Here methods: their retries, and callers that do not wait for them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use breccia_testkit::waiting::wait_until;
use breccia_toolkit::{
    CallError, CalledBy, Caller, Cluster, Partition, Result, Service, Status, Transaction,
};
use breccia_types::{RequestError, RequestId};
use prost::Message;
use tokio::sync::Semaphore;

use crate::support::{self, Counters, NAME, Names, Total, ask, cluster_with, shut_down};

/// Holds `AddAround` between its two writes.
static GATE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(0));

async fn add_around(cluster: &Cluster, name: String) -> Result<u64> {
    cluster.call::<_, u64>(NAME, "Add", name.clone()).await?;
    GATE.acquire().await.expect("it stays open").forget();
    cluster.call(NAME, "Add", name).await
}

/// Adds five, through a nested method and a split request.
async fn add_many(cluster: &Cluster, name: String) -> Result<u64> {
    for _ in 0..2 {
        cluster.call::<_, u64>(NAME, "AddTwice", name.clone()).await?;
    }
    let names = Names { names: vec![name.clone(), format!("{name}-too")] };
    cluster.call::<_, Total>(NAME, "AddAll", names).await?;
    cluster.call(NAME, "Get", name).await
}

/// Repeats a write until it succeeds.
async fn insist(cluster: &Cluster, name: String) -> Result<u64> {
    match cluster.call(NAME, "Flaky", name.clone()).await {
        Err(_) => cluster.call(NAME, "Flaky", name).await,
        reply => reply,
    }
}

fn service() -> Service<Counters> {
    let has_failed = Arc::new(AtomicBool::new(false));
    let flaky = move |counters: &Counters, tx: &mut Transaction<'_>, name: String| match has_failed
        .swap(true, Ordering::Relaxed)
    {
        false => Err(Status::unavailable("not yet")),
        true => counters.add(tx, name),
    };
    support::service()
        .internal("Add")
        .write("Flaky", |name: &String| Partition::of::<String>("name", name), flaky)
        .here("AddAround", |_, cluster, name| Box::pin(add_around(cluster, name)))
        .here("AddMany", |_, cluster, name| Box::pin(add_many(cluster, name)))
        .here("Insist", |_, cluster, name| Box::pin(insist(cluster, name)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_with_the_same_id_does_not_repeat_the_inner_writes() {
    let members = cluster_with(1, service).await;
    let calls = &members[0].calls;
    let id = |name: &str| Some(RequestId::named(name.as_bytes()));
    for _ in 0..3 {
        assert_eq!(ask::<u64>(calls, "AddTwice", "a", id("one")).await.expect("adds"), 1 + 2);
        assert_eq!(ask::<u64>(calls, "AddMany", "b", id("one")).await.expect("adds"), 5);
        assert_eq!(ask::<u64>(calls, "Insist", "c", id("one")).await.expect("adds"), 1);
    }
    assert_eq!(ask::<u64>(calls, "AddTwice", "a", id("two")).await.expect("adds"), 3 + 4);
    let anna = calls.by(CalledBy::User("anna".to_owned()));
    assert_eq!(ask::<u64>(&anna, "AddTwice", "a", id("one")).await.expect("adds"), 5 + 6);
    assert_eq!(ask::<u64>(calls, "AddTwice", "a", None).await.expect("adds"), 7 + 8);

    // The decoder ignores the unknown field, so only the outer request differs.
    let other = ["a".to_owned().encode_to_vec(), vec![0x10, 1]].concat();
    let caller = Caller { id: id("one"), ..Caller::default() };
    let reused = calls.call((NAME, "AddTwice"), other.into(), caller).await.expect_err("reused");
    assert_eq!(reused.to_string(), RequestError::RequestIdReused.to_string());
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_runs_to_its_end_after_its_caller_has_left() {
    let members = cluster_with(1, service).await;
    let calls = &members[0].calls;
    let has =
        async |name, count| ask::<u64>(calls, "Get", name, None).await.expect("reads") == count;

    tokio::select! {
        reply = ask::<u64>(calls, "AddAround", "left", None) => panic!("{reply:?}"),
        () = wait_until("the first write", async || has("left", 1).await) => {}
    }
    let hasty = Caller { within: Some(Duration::from_micros(1)), ..Caller::default() };
    let late = calls.call((NAME, "AddAround"), "late".to_owned().encode_to_vec().into(), hasty);
    let late = late.await;
    assert!(matches!(late, Err(CallError::Node(RequestError::DeadlineExceeded))), "{late:?}");
    GATE.add_permits(2);
    wait_until("the second writes", async || has("left", 2).await && has("late", 2).await).await;

    let stopped = async {
        wait_until("the first write", async || has("stopped", 1).await).await;
        shut_down(&members).await;
    };
    let (ended, ()) = tokio::join!(ask::<u64>(calls, "AddAround", "stopped", None), stopped);
    let is_unknown = matches!(ended, Err(CallError::Node(RequestError::OutcomeUnknown { .. })));
    assert!(is_unknown, "a function does not outlive its node: {ended:?}");
}
