//! Queries over the tables of a node.
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    clippy::cast_possible_wrap,
    clippy::cast_precision_loss,
    reason = "tests fail by panicking"
)]

mod answers;
mod atomicity;
mod cluster;
mod corrections;
mod decimals;
mod disk_cache;
mod equality;
mod exact;
mod forms;
mod fragments;
mod join_order;
mod joins;
mod json_paths;
mod judged;
mod keys;
mod lookups;
mod memory;
mod mixed;
mod monoids;
mod postgres;
mod programs;
mod redis;
mod reference;
mod repeated;
mod samples;
mod scalars;
mod slow_readers;
mod snapshots;
mod spills;
mod support;
mod typing;
mod warm;
mod zones;
