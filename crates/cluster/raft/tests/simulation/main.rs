//! Whole groups in simulated time: disks that lose what was not synced, a network that loses,
//! doubles, delays and reorders, clocks that run apart, replicas that crash, pause, come and go.
//! A seed decides everything, and replays it.
//!
//! After every step the promises of Raft are checked; see `world.rs`.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "tests panic"
)]

mod dice;
mod replica;
mod world;

use std::time::Duration;

use world::{Chaos, World};

fn seeds(count: u64) -> std::ops::Range<u64> {
    // One seed of a failed run can be given to see it again.
    match std::env::var("BRECCIA_SEED").ok().and_then(|seed| seed.parse().ok()) {
        Some(seed) => seed..seed + 1,
        None => 0..count,
    }
}

fn run(count: u64, replicas: u64, chaos: Chaos) {
    for seed in seeds(count) {
        let mut world = World::new(seed, replicas, chaos);
        world.run(Duration::from_secs(15));
        world.heal_and_agree();
    }
}

#[test]
fn without_faults_everything_is_acknowledged_and_the_leader_stays() {
    for seed in seeds(20) {
        let mut world = World::new(seed, 3, Chaos::default());
        world.run(Duration::from_secs(20));
        world.heal_and_agree();
        assert!(world.acknowledged() > 500, "{} with seed {seed}", world.acknowledged());
        assert_eq!(world.leaderships(), 1, "seed {seed}");
    }
}

#[test]
fn a_network_that_loses_doubles_and_reorders_breaks_no_promise() {
    run(150, 3, Chaos { network: true, ..Chaos::default() });
}

#[test]
fn crashes_that_lose_what_was_not_synced_break_no_promise() {
    run(150, 3, Chaos { crashes: true, ..Chaos::default() });
}

#[test]
fn members_that_come_and_go_break_no_promise() {
    run(150, 5, Chaos { members: true, crashes: true, ..Chaos::default() });
}

#[test]
fn everything_at_once_breaks_no_promise() {
    let count = if std::env::var_os("BRECCIA_THOROUGH").is_some() { 400 } else { 150 };
    run(count, 5, Chaos { network: true, crashes: true, members: true });
}

#[test]
fn a_dead_leader_is_replaced_within_two_leases() {
    for seed in seeds(50) {
        let mut world = World::new(seed, 3, Chaos::default());
        world.run(Duration::from_secs(5));
        let waited = world.kill_leader_and_wait();
        assert!(waited < Duration::from_millis(2_500), "{waited:?} with seed {seed}");
    }
}
