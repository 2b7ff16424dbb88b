//! The gate, at which a leader holds back commits across shards while a backup begins.
//!
//! The gate only lets views succeed under load. A view must still validate its snapshots, because a
//! lease can end and the leader can change.

use std::collections::BTreeMap;
use std::time::Duration;

use thiserror::Error;
use tokio::time::{Instant, timeout_at};

use crate::storage::local::LocalShard;

/// The longest time for which one call closes the gate.
const LEASE_MAX: Duration = Duration::from_secs(5);
/// Once a decision has waited this long, no further view may share the gate. Overlapping views would
/// otherwise keep it closed forever.
const SHARED_WITHIN: Duration = Duration::from_millis(100);

/// The ends of the leases that keep the gate closed, by their tokens.
#[derive(Default)]
pub(super) struct Gate(BTreeMap<u64, Instant>);

/// Why the gate was not closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum GateError {
    #[error("the node no longer leads the shard")]
    NotLeader,
    /// The caller must open its other gates before it retries.
    #[error("transactions are being committed")]
    Busy,
}

impl Gate {
    pub(super) fn is_closed(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, until| now < *until);
    }

    /// Grants or renews a lease, given how long the oldest decision has been held back.
    fn close(&mut self, token: u64, until: Instant, held: Duration) -> Result<(), GateError> {
        if held >= SHARED_WITHIN && !self.0.contains_key(&token) {
            return Err(GateError::Busy);
        }
        self.0.insert(token, until);
        Ok(())
    }
}

impl LocalShard {
    /// Holds back commits across shards for at most `lease`, and waits until those that are already
    /// proposed have been applied. Another call with the same token renews the lease.
    pub(crate) async fn close_gate(&self, token: u64, lease: Duration) -> Result<(), GateError> {
        if self.ending().is_some() {
            return Err(GateError::NotLeader);
        }
        let until = Instant::now() + lease.min(LEASE_MAX);
        self.advance(|state, now| {
            let held = state.queue.oldest_at_gate().map(|oldest| now - oldest.since);
            state.gate.close(token, until, held.unwrap_or_default())
        })?;
        let waits = &self.data.waits;
        loop {
            let drained = waits.drained.notified();
            if !waits.state.read().queue.has_running_decisions() {
                return Ok(());
            }
            timeout_at(until, drained).await.or(Err(GateError::Busy))?;
        }
    }

    /// Ends a lease. If it was the last, the decisions that were held back are proposed.
    pub(crate) fn open_gate(&self, token: u64) {
        let had_lease = self.data.waits.state.write().gate.0.remove(&token).is_some();
        if had_lease {
            self.advance(|_, _| ());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn views_share_the_gate_until_a_decision_has_waited_and_the_last_lease_opens_it() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut gate = Gate::default();
        assert_eq!(gate.close(1, at(1), Duration::ZERO), Ok(()));
        assert_eq!(gate.close(2, at(2), SHARED_WITHIN / 2), Ok(()));
        assert_eq!(gate.close(3, at(9), SHARED_WITHIN), Err(GateError::Busy));
        assert_eq!(gate.close(1, at(3), SHARED_WITHIN), Ok(()));
        gate.expire(at(2));
        assert!(gate.is_closed());
        gate.expire(at(3));
        assert!(!gate.is_closed());
    }
}
