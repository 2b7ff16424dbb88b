//! Simulates the placement logic for a cluster that is too large to run on one machine. It fails if
//! a disk overflows, or if the replicas or the leaders never come to rest.
//!
//! Run it with `make simulate-placement`.

#![allow(clippy::print_stdout, reason = "the program's result is a table")]
#![allow(clippy::expect_used, clippy::indexing_slicing, reason = "the program is a test")]

#[path = "../src/space/simulation.rs"]
mod simulation;

// The simulation is also a module of the library's tests, and imports these from the crate root.
use breccia_ring::{
    Assignment, Disks, Goal, HashRing, Intake, LeaderChoice, Placement, Plan, RingNode, Shortage,
    Step, Weight, hash_ring, load, space,
};

const NODES: u64 = 100;
const SHARDS: u32 = 4_096;
const SEED: u64 = 1;

fn main() {
    println!("| event | rounds | copied | fullest disk | shards without space | busiest node |");
    println!("|---|---|---|---|---|---|");
    simulation::run_events(NODES, SHARDS, SEED, |event, outcome| {
        println!(
            "| {event} | {} | {:.1} TB | {} % | {} | {} % |",
            outcome.rounds,
            outcome.copied_bytes as f64 / 1e12,
            outcome.fullest_percent,
            outcome.shortages.len(),
            outcome.busiest_percent,
        );
    });
}
