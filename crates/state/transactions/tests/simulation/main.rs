//! The real coordinator, resolver and state machines in simulated time.
//!
//! The network drops, repeats and reorders messages. Coordinators crash, shards restart and split,
//! and clocks jump. A seed decides everything: `BRECCIA_SEED=N` repeats one random run, and
//! `BRECCIA_SEEDS=N` makes that many.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "tests panic"
)]

mod judge;
mod rows;

mod leader;
mod node;
mod replica;
mod run;
mod world;

mod safety;
mod scenarios;
mod snapshots;
mod statements;
mod validation;
mod workload;

use std::collections::BTreeMap;

use workload::chaos;
use world::Situation;

const SEEDS: u64 = 40;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

#[test]
fn random_runs_keep_every_guarantee() {
    if let Some(seed) = setting("BRECCIA_SEED") {
        return chaos(seed, None).verify();
    }
    let mut reached = BTreeMap::<_, u64>::new();
    let mut orders = 0;
    let mut commits = 0;
    for seed in 0..setting("BRECCIA_SEEDS").unwrap_or(SEEDS) {
        let mut run = chaos(seed, None);
        // Counted before the final replay, which would reach several situations by itself.
        for situation in &run.world().reached {
            *reached.entry(*situation).or_default() += 1;
        }
        run.verify();
        orders += run.world().judge.orders.len();
        commits += run.world().judge.commits.len();
    }
    println!("{commits} of {orders} orders committed; runs by situation: {reached:?}");
    assert!(commits > orders / 2);
    for situation in [
        Situation::DecisionMetSplitOfItsSlots,
        Situation::MergesFinishedOutOfOrder,
        Situation::PartRecreated,
        Situation::RetryFoundOpenDecision,
        Situation::DecisionCameAfterAbort,
        Situation::AttemptExpired,
        Situation::PrepareWaited,
        Situation::WaitTimedOut,
        Situation::PinsWereSnapshot,
        Situation::PinsAdvanced,
        Situation::LaterFinishReplayed,
        Situation::PinLost,
    ] {
        assert!(reached.contains_key(&situation), "no run reached {situation:?}");
    }
}

#[test]
fn a_seed_determines_its_run() {
    let decisions = || chaos(1, None).world().decisions.clone();
    assert_eq!(decisions(), decisions());
}
