//! Decides whether states that were read from several shards form one snapshot.

use std::time::Duration;

use crate::Timestamp;
use crate::wire::{DecodeError, Reader, Writer};

/// The longest lease that is reported. That of a sole voter never ends, but a restart can set its
/// clock back.
const LEASE_MAX: Duration = Duration::from_secs(1);

/// What leaders know about the states that they have served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Every command in the states has an earlier timestamp.
    pub applied: Timestamp,
    /// Whatever depends on a command that is missing from the states has a later timestamp.
    pub horizon: Timestamp,
    /// The time for which no other leader could be elected, whose clock might be behind the horizon.
    pub lease: Duration,
    /// Whether a transaction had prepared a write to a row that may have been read.
    pub has_pending: bool,
}

impl Default for Validity {
    /// The validity of no state at all.
    fn default() -> Self {
        let (applied, horizon) = (Timestamp::MIN, Timestamp::MAX);
        Self { applied, horizon, lease: LEASE_MAX, has_pending: false }
    }
}

impl Validity {
    /// Returns the validity of both sets of states.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            applied: self.applied.max(other.applied),
            horizon: self.horizon.min(other.horizon),
            lease: self.lease.min(other.lease),
            has_pending: self.has_pending || other.has_pending,
        }
    }

    /// Whether the states of this many shards have all or nothing of each transaction, and the
    /// causes of each write. `took` is the time from the first request to the last response.
    #[must_use]
    pub fn is_snapshot(self, shards: usize, took: Duration) -> bool {
        !self.has_pending && (shards <= 1 || (self.applied <= self.horizon && took < self.lease))
    }

    /// Appends the encoding.
    pub fn put(self, to: &mut Writer<'_>) {
        to.put_zigzag(self.applied.as_micros());
        to.put_zigzag(self.horizon.as_micros());
        to.put_duration(self.lease.min(LEASE_MAX));
        to.put_bool(self.has_pending);
    }

    /// Reads what [`Validity::put`] has written.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            applied: Timestamp::from_micros(from.take_zigzag()?),
            horizon: Timestamp::from_micros(from.take_zigzag()?),
            lease: from.take_duration()?,
            has_pending: from.take_bool()?,
        })
    }
}
