//! Requests and replies that are many.

use std::time::{Duration, Instant};

use breccia_toolkit::limits::STREAMS_MAX;
use breccia_toolkit::{CallError, Caller};
use breccia_types::{RequestError, RequestId};
use bytes::Bytes;
use futures::StreamExt;
use prost::Message;

use crate::support::{NAME, Names, Total, ask, open};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_counts_once_however_often_it_is_sent_and_its_replies_are_combined() {
    let member = open(&[]).await;
    let names = |count: usize| (0..count).map(|at| format!("counter-{}", at % 100));
    let send = async |names: Vec<String>, id: Option<RequestId>| {
        let requests = names.into_iter().map(|name| Ok(name.encode_to_vec().into()));
        let (requests, caller) =
            (futures::stream::iter(requests), Caller { id, ..Caller::default() });
        let reply = member.calls.call_each((NAME, "AddEach"), requests, caller).await?;
        Ok::<u64, CallError>(Total::decode(reply).expect("a reply").total)
    };
    let id = Some(RequestId::named(b"stream"));
    for _ in 0..2 {
        assert_eq!(send(names(2_500).collect(), id).await.expect("adds"), 2_500);
        assert_eq!(ask::<u64>(&member.calls, "Get", "counter-7", None).await.expect("reads"), 25);
    }
    assert_eq!(send(names(100).collect(), None).await.expect("adds"), 100);
    assert_eq!(ask::<u64>(&member.calls, "Get", "counter-7", None).await.expect("reads"), 26);
    assert_eq!(send(Vec::new(), None).await.expect("nothing"), 0);
    let refused = send(vec!["a".to_owned(), String::new()], None).await.expect_err("no key");
    assert!(refused.to_string().starts_with("name must not be empty"), "{refused}");
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_that_are_not_read_make_way_for_a_new_one() {
    let member = open(&[]).await;
    let start = async |count: u64| {
        let request = count.encode_to_vec().into();
        member.calls.call_stream((NAME, "Numbers"), request, Caller::default()).await
    };
    let mut unread = Vec::new();
    for _ in 0..STREAMS_MAX {
        unread.push(start(7_000).await.expect("starts"));
    }
    let replies: Vec<_> = start(10).await.expect("gets a slot").collect().await;
    assert_eq!(replies.iter().flatten().count(), 10);
    let mut complete = 0;
    for stream in unread {
        let replies: Vec<_> = stream.collect().await;
        match replies.last().expect("a reply") {
            Ok(_) => complete += usize::from(replies.len() == 7_000),
            Err(error) => assert!(error.to_string().contains("was not read"), "{error}"),
        }
    }
    assert_eq!(complete, STREAMS_MAX - 1, "only one stream was ended");
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_divided_among_its_keys_and_counts_once() {
    let member = open(&[]).await;
    let names = (0..300).map(|at| format!("counter-{}", at % 100)).collect();
    let request: Bytes = Names { names }.encode_to_vec().into();
    let caller = Caller { id: Some(RequestId::named(b"all")), ..Caller::default() };
    for _ in 0..2 {
        let reply = member.calls.call((NAME, "AddAll"), request.clone(), caller).await;
        assert_eq!(Total::decode(reply.expect("adds")).expect("a reply").total, 300);
        assert_eq!(ask::<u64>(&member.calls, "Get", "counter-7", None).await.expect("reads"), 3);
    }
    let nothing = member.calls.call((NAME, "AddAll"), Bytes::new(), Caller::default()).await;
    assert_eq!(nothing.expect("nothing to do"), Bytes::new());
    member.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_come_as_a_stream_of_one_state_that_says_how_it_ended() {
    let member = open(&[]).await;
    let stream = async |upto: u64| {
        let request = upto.encode_to_vec().into();
        let replies = member.calls.call_stream((NAME, "Numbers"), request, Caller::default());
        let replies: Vec<_> = replies.await?.collect().await;
        Ok::<_, CallError>(replies)
    };
    let read = |reply: &Result<Bytes, CallError>| {
        String::decode(reply.clone().expect("a reply")).expect("text")
    };
    let all = stream(5_000).await.expect("begins");
    assert_eq!(all.len(), 5_000);
    let at = read(&all[0]).split_once(" at ").expect("an instant").1.to_owned();
    for (number, reply) in (1..).zip(&all) {
        assert_eq!(read(reply), format!("{number} at {at}"));
    }
    let broken = stream(10_000).await.expect("begins");
    assert_eq!(broken.len(), 7_777);
    let end = broken.last().expect("an end").as_ref().expect_err("an error").to_string();
    assert_eq!(end, "enough");
    let refused = stream(0).await.expect_err("no first reply").to_string();
    assert_eq!(refused, "there are none");
    // Whoever takes a few leaves no thread behind.
    for _ in 0..2 * STREAMS_MAX {
        let request: Bytes = 1_000_000_u64.encode_to_vec().into();
        let begun = Instant::now();
        let stream = loop {
            let asked = (request.clone(), Caller::default());
            match member.calls.call_stream((NAME, "Numbers"), asked.0, asked.1).await {
                Err(CallError::Node(RequestError::Busy { .. })) => {
                    assert!(begun.elapsed() < Duration::from_secs(10), "threads stay");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                stream => break stream.expect("begins"),
            }
        };
        assert_eq!(stream.take(3).collect::<Vec<_>>().await.len(), 3);
    }
    member.node.shutdown().await;
}
