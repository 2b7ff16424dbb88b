//! Watches: what they report, how soon, and what they cost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use breccia_testkit::waiting::{PATIENCE, wait_until};
use breccia_toolkit::limits::{WATCH_REQUEST_BYTES_MAX, WATCH_ROUND_MAX, WATCHES_MAX};
use breccia_toolkit::{CallError, Caller, Calls, Partition, Service, Status};
use breccia_types::RequestError;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use prost::Message;
use tokio::time::timeout;

use crate::support::{self, Counters, NAME, ask, cluster_with, shut_down};

type Watch = BoxStream<'static, Result<Bytes, CallError>>;

fn service() -> Service<Counters> {
    support::service().watch("Watch", "Get").watch("WatchTaken", "Taken").internal("Taken")
}

async fn watch(calls: &Calls, method: &str, name: &str) -> Result<Watch, CallError> {
    let request = name.to_owned().encode_to_vec().into();
    calls.call_stream((NAME, method), request, Caller::default()).await
}

async fn next(watch: &mut Watch) -> u64 {
    let reply = timeout(PATIENCE, watch.next()).await.expect("in time").expect("it goes on");
    u64::decode(reply.expect("a response")).expect("a number")
}

async fn add(calls: &Calls, name: &str) -> u64 {
    ask(calls, "Add", name, None).await.expect("adds")
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_on_every_node_only_move_forward_while_leaders_change() {
    const LAST: u64 = 120;
    let members = cluster_with(3, service).await;
    let mut following = Vec::new();
    for member in &members {
        let mut watch = watch(&member.calls, "Watch", "a").await.expect("opens");
        following.push(tokio::spawn(async move {
            let mut states = vec![next(&mut watch).await];
            while states.last() != Some(&LAST) {
                states.push(next(&mut watch).await);
            }
            states
        }));
    }
    for (count, member) in (1..=LAST).zip(members.iter().cycle()) {
        assert_eq!(add(&member.calls, "a").await, count);
        if count % 20 == 0 {
            member.node.cluster().hand_over().await;
        }
    }
    let written = Instant::now();
    for states in following {
        let states = states.await.expect("follows");
        assert!(states[0] == 0 && states.is_sorted_by(|a, b| a < b), "{states:?}");
    }
    assert!(written.elapsed() < WATCH_ROUND_MAX / 2, "a watch waited for the end of its round");
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reads_only_after_commits_to_its_key_and_reports_only_changes() {
    let reads = Arc::new(AtomicU64::new(0));
    let members = cluster_with(1, || {
        let (reads, key) = (Arc::clone(&reads), |name: &String| Partition::of::<String>("n", name));
        let count = move |_: &Counters, _: &breccia_toolkit::Snapshot<'_>, _: String| match reads
            .fetch_add(1, Ordering::Relaxed)
            + 1
        {
            3 => Err(Status::out_of_range("enough")),
            reads => Ok(reads),
        };
        service().read("Reads", key, count).watch("WatchReads", "Reads")
    })
    .await;
    let calls = &members[0].calls;

    // The response differs with every read, which must not make the watch spin.
    let mut restless = watch(calls, "WatchReads", "a").await.expect("opens");
    assert_eq!(next(&mut restless).await, 1);
    for _ in 0..20 {
        add(calls, "b").await;
    }
    assert_eq!(reads.load(Ordering::Relaxed), 1);
    add(calls, "a").await;
    assert_eq!(next(&mut restless).await, 2);
    add(calls, "a").await;
    let rest: Vec<_> = timeout(PATIENCE, restless.collect()).await.expect("an error ends it");
    assert!(matches!(&rest[..], [Err(CallError::Refused(it))] if it.message() == "enough"));

    let mut taken = watch(calls, "WatchTaken", "b").await.expect("its read may be internal");
    let mut unread = watch(calls, "Watch", "b").await.expect("opens");
    for _ in 0..20 {
        add(calls, "b").await;
    }
    ask::<u64>(calls, "Take", "b", None).await.expect("takes");
    assert_eq!([next(&mut taken).await, next(&mut taken).await], [0, 1]);
    let mut states = vec![next(&mut unread).await];
    while states.last() != Some(&40) {
        states.push(next(&mut unread).await);
    }
    assert!(states.len() <= 3, "states are not queued for a slow client: {states:?}");

    let long = watch(calls, "Watch", &"x".repeat(WATCH_REQUEST_BYTES_MAX)).await.err();
    assert!(matches!(long, Some(CallError::Node(RequestError::InvalidArgument { .. }))));
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_its_limit_of_watches_and_each_sees_a_commit_promptly() {
    let members = cluster_with(1, service).await;
    let calls = &members[0].calls;
    let opening = stream::iter(0..WATCHES_MAX).map(async |number| {
        let mut watch = watch(calls, "Watch", &number.to_string()).await?;
        assert_eq!(next(&mut watch).await, 0);
        Ok::<_, CallError>(watch)
    });
    let mut watches: Vec<_> = opening.buffered(64).try_collect().await.expect("opens");
    let extra = watch(calls, "Watch", "extra").await.err();
    assert!(matches!(extra, Some(CallError::Node(RequestError::Busy { .. }))), "{extra:?}");

    let mut delays = Vec::new();
    for (number, watch) in watches.iter_mut().enumerate().step_by(100) {
        add(calls, &number.to_string()).await;
        let committed = Instant::now();
        assert_eq!(next(watch).await, 1);
        delays.push(committed.elapsed());
    }
    delays.sort_unstable();
    let median = delays[delays.len() / 2];
    println!("the median delay is {median:?}");
    assert!(median < Duration::from_millis(20), "{delays:?}");

    watches.pop();
    let has_room = async || watch(calls, "Watch", "extra").await.is_ok();
    wait_until("a dropped watch has made room", has_room).await;
    drop(watches);
    shut_down(&members).await;
}
