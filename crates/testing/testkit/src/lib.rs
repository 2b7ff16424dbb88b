//! Shared support for tests, `prove` and benchmarks. The product's crates depend on it only for
//! their tests.
//!
//! This crate is only for the development of Breccia. See "API stability" in `docs/rust.md`.

#![allow(clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

#[cfg(feature = "node")]
pub mod cluster;

pub mod data;

pub mod effort;

#[cfg(feature = "faults")]
pub mod faults;

pub mod files;

#[cfg(feature = "faults")]
pub mod http;

#[cfg(feature = "node")]
pub mod phases;
#[cfg(feature = "node")]
pub mod spills;

pub mod process;

pub mod redis;

#[cfg(feature = "node")]
pub mod stored;

pub mod waiting;
