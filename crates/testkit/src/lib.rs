//! What tests, `prove` and benchmarks share. No crate of the product depends on it, except for its tests.

#![allow(clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

#[cfg(feature = "node")]
pub mod cluster;

#[cfg(feature = "faults")]
pub mod faults;

pub mod files;

#[cfg(feature = "faults")]
pub mod http;

pub mod process;

pub mod redis;

#[cfg(feature = "node")]
pub mod stored;

pub mod waiting;
