//! Records what a node's clients do: slow requests, busy keys and rates over time.
//!
//! A front end runs each request in a [`trace`], to which the layers below add what the request
//! waited for. When the request ends, the front end offers it to the [`SlowLog`] and to the
//! [`Sampler`]. Everything is kept in bounded memory, and is lost when the node stops.
//!
//! This crate is internal to Breccia, and its items can change in any release. See "API stability"
//! in `docs/rust.md`.

pub mod slots;
pub mod trace;

mod busy;
mod sampler;
mod slow;
mod stages;
mod subject;
mod traffic;
mod waits;

use std::time::{Duration, SystemTime};

pub use busy::BusyKey;
pub use sampler::Sampler;
pub use slow::{SLOW_REQUESTS_MAX, SLOW_THRESHOLD_DEFAULT, SlowLog, SlowRequest, Source};
pub use stages::{Stage, Stages};
pub use subject::Subject;
pub use trace::Trace;
pub use traffic::{Period, Span};
pub use waits::Wait;

/// The records of one node.
#[derive(Default)]
pub struct Activity {
    /// The latest slow requests.
    pub slow: SlowLog,
    /// The busy keys, and the rates of requests.
    pub sampler: Sampler,
    /// The requests for each slot.
    pub slots: slots::SlotSampler,
}

/// The time since 1970 by the system clock, as in the machine's logs.
fn since_epoch() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[inline]
fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
