//! Writes in two steps, of which the second is needed only if the local replica does not succeed.

use std::time::Duration;

use breccia_router::{Followed, LocalError, LocalRole, StartedWrite};
use breccia_types::RequestError;
use tokio::time::{Instant, timeout};

use crate::support::{SHARD, World, command, replies};

const SECOND: Duration = Duration::from_secs(1);

fn start(world: &World, node: u64) -> StartedWrite {
    let commands = (vec![command("a")], Vec::new());
    world.router(node).start_write(SHARD, commands, Instant::now() + SECOND)
}

#[tokio::test(start_paused = true)]
async fn a_write_on_the_leader_needs_no_second_step() {
    let world = World::led_by(1);
    let mut write = start(&world, 1);
    assert!(write.is_queued());
    assert_eq!(write.local_outcomes().await, Some(replies(&["reply 1"])));
}

#[tokio::test(start_paused = true)]
async fn a_slow_write_is_applied_once_and_keeps_its_deadline() {
    for (delay, expected) in
        [(SECOND / 2, replies(&["reply 1"])), (2 * SECOND, Err(RequestError::DeadlineExceeded))]
    {
        let world = World::led_by(1);
        world.slow(1, delay);
        let mut write = start(&world, 1);
        assert!(timeout(SECOND / 10, write.local_outcomes()).await.is_err());
        assert_eq!(world.router(1).finish_write(write, Followed::default()).await, expected);
        assert_eq!(world.applied(), ["a"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_the_local_replica_does_not_take_is_forwarded_by_the_second_step() {
    for has_just_lost_the_lead in [false, true] {
        let world = World::led_by(1);
        if has_just_lost_the_lead {
            world.set_role(2, LocalRole::Leader);
            world.fail(2, Some(LocalError::NotLeader { leader: None }));
        }
        let mut write = start(&world, 2);
        assert_eq!(write.is_queued(), has_just_lost_the_lead);
        assert_eq!(write.local_outcomes().await, None);
        world.elect(1);
        let outcomes = world.router(2).finish_write(write, Followed::default()).await;
        assert_eq!(outcomes, replies(&["reply 1"]));
        assert_eq!(world.applied(), ["a"]);
    }
}
