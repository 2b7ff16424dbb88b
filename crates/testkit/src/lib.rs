//! Shared support for tests, `prove` and benchmarks. The product's crates depend on it only for
//! their tests.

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
