//! The time and the timeouts that the caller supplies.

use std::time::Duration;

/// A point in time within one process, in microseconds since an origin that the caller chooses.
/// Moments of different processes are never compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Moment(u64);

impl Moment {
    /// The moment `micros` microseconds after the origin.
    #[must_use]
    pub const fn new(micros: u64) -> Self {
        Self(micros)
    }

    /// Microseconds since the origin.
    #[must_use]
    pub const fn micros(self) -> u64 {
        self.0
    }

    /// The moment `wait` after this one.
    #[must_use]
    pub fn after(self, wait: Duration) -> Self {
        Self(self.0.saturating_add(micros_of(wait)))
    }

    /// The time elapsed since `earlier`, or zero if `earlier` is not before this moment.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

fn micros_of(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The timing parameters of a group, which must be the same on all its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// Interval between the heartbeats of an idle leader.
    pub heartbeat: Duration,
    /// Time after a message from the leader during which a replica votes for no other candidate.
    pub lease: Duration,
    /// The part of `lease` that a leader relies on. It is shorter, to allow for clock drift.
    pub lease_trusted: Duration,
    /// Range of the random delay that is added to election timeouts.
    pub spread: Duration,
}
