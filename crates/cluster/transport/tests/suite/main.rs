//! Calls and streams between nodes, over TCP and in memory.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests fail by panicking"
)]

mod conformance;
mod faults;
mod identity;
mod security;
mod support;
mod tcp;
