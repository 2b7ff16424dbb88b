//! Requests of route methods: done by the leader, and twice only if that does no harm.

use std::time::Duration;

use breccia_router::{LocalError, ShardRoute};
use breccia_types::RequestError;
use bytes::Bytes;
use tokio::time::sleep;

use crate::support::{Fault, SHARD, World, n};

fn once(request: &'static str) -> ShardRoute {
    let (method, request) = (Bytes::from_static(b"m"), Bytes::from_static(request.as_bytes()));
    ShardRoute { method, request, may_repeat: false }
}

fn repeatable(request: &'static str) -> ShardRoute {
    ShardRoute { may_repeat: true, ..once(request) }
}

#[tokio::test(start_paused = true)]
async fn the_leader_answers_whichever_node_is_asked() {
    let world = World::led_by(1);
    for from in 1..=4 {
        assert_eq!(world.route(from, once("a")).await, Ok("done by n1".into()), "from node {from}");
    }
    assert_eq!(world.applied().len(), 4);
    world.elect(3);
    assert_eq!(world.route(4, once("b")).await, Ok("done by n3".into()));
}

#[tokio::test(start_paused = true)]
async fn when_an_answer_is_lost_only_what_may_be_repeated_is_asked_again() {
    let world = World::led_by(1);
    world.network.once(n(2), n(1), Fault::LoseReply);
    let unknown = Err(RequestError::OutcomeUnknown { shard: SHARD });
    assert_eq!(world.route(2, once("a")).await, unknown);
    assert_eq!(world.applied(), ["a"]);
    world.network.once(n(2), n(1), Fault::LoseReply);
    assert_eq!(world.route(2, repeatable("b")).await, Ok("done by n1".into()));
    assert_eq!(world.applied(), ["a", "b", "b"]);
}

#[tokio::test(start_paused = true)]
async fn what_was_not_begun_is_tried_until_a_leader_does_it_once() {
    let world = World::new();
    let election = async {
        sleep(Duration::from_millis(500)).await;
        world.elect(2);
    };
    let (answer, ()) = tokio::join!(world.route(4, once("a")), election);
    assert_eq!(answer, Ok("done by n2".into()));
    assert_eq!(world.applied(), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn an_error_of_the_method_is_told_as_it_is_and_no_other_node_is_tried() {
    let world = World::led_by(1);
    for error in [
        RequestError::Busy { shard: SHARD },
        RequestError::InvalidArgument { argument: "user", reason: "unknown".to_owned() },
    ] {
        world.fail(1, Some(LocalError::Failed(error.clone())));
        for asked in [once("a"), repeatable("a")] {
            world.network.calls();
            assert_eq!(world.route(2, asked).await, Err(error.clone()));
            assert_eq!(world.network.calls(), [(2, 1)]);
        }
        // Nor is it hidden by an answer that was lost before.
        world.fail(1, None);
        world.network.once(n(2), n(1), Fault::LoseReply);
        let failing = async {
            sleep(Duration::from_millis(1)).await;
            world.fail(1, Some(LocalError::Failed(error.clone())));
        };
        let (answer, ()) = tokio::join!(world.route(2, repeatable("a")), failing);
        assert_eq!(answer, Err(error));
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_lost_answer_no_error_claims_that_nothing_was_done() {
    let world = World::led_by(1);
    world.network.once(n(2), n(1), Fault::LoseReply);
    let losing = async {
        sleep(Duration::from_millis(1)).await;
        world.fail(1, Some(LocalError::NotNow { reason: "no majority".to_owned() }));
    };
    let (answer, ()) = tokio::join!(world.route(2, repeatable("a")), losing);
    let Err(RequestError::ShardUnavailable { reason, .. }) = answer else {
        panic!("another answer: {answer:?}");
    };
    assert!(reason.ends_with("; the request is safe to retry"), "{reason}");
    assert!(!reason.contains("the request had no effect"), "{reason}");
}
