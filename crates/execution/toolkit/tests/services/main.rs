//! Services on nodes: what functions may do, and what becomes of calls when leaders change.

#![allow(clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests panic")]

mod callers;
mod calls;
mod effects;
mod here;
mod import;
mod indexes;
mod isolation;
mod later;
mod leaders;
mod observing;
mod pending;
mod releases;
mod retries;
mod rolling;
mod sends;
mod streams;
mod support;
mod watches;
mod workflows;
