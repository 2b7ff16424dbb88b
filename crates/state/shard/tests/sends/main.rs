//! Sends and timers on real state machines: their rules one by one, and a simulation with faults.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests fail by panicking"
)]

mod application;
mod formats;
mod rules;
mod shard;
mod simulation;
mod workflows;
