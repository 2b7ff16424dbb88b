//! Services on nodes: what functions may do, and what becomes of calls when leaders change.

#![allow(clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests panic")]

mod callers;
mod calls;
mod later;
mod leaders;
mod rolling;
mod streams;
mod support;
