//! The timing parameters of Raft groups, and the timeouts derived from them.

use std::time::Duration;

use breccia_raft::Pace;

/// The timing parameters of a node's groups, which must be the same on every node of a cluster.
///
/// A leader that dies is replaced after `election_timeout_max` plus a random time of up to the
/// difference between the two election timeouts: 1.25 to 1.75 s by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Interval between the heartbeats of an idle leader.
    pub heartbeat: Duration,
    /// Determines the random part of the election timeout, which ranges up to
    /// `election_timeout_max` minus this value.
    pub election_timeout_min: Duration,
    /// Time after a message from the leader during which a replica neither votes for another
    /// candidate nor starts an election.
    pub election_timeout_max: Duration,
    /// Time for which a leader may fail to apply committed entries before it transfers leadership.
    pub apply_stall_max: Duration,
    /// Delay before a failed replica is restarted. The delay doubles with every failure.
    pub restart_pause: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election_timeout_min: Duration::from_millis(750),
            election_timeout_max: Duration::from_millis(1_250),
            apply_stall_max: Duration::from_secs(10),
            restart_pause: Duration::from_secs(1),
        }
    }
}

impl Timing {
    /// Time after a majority's last response during which the leader reads without contacting other
    /// replicas.
    ///
    /// This is a quarter less than the lease that followers honor, to allow for clock drift.
    fn lease_trusted(&self) -> Duration {
        self.election_timeout_max * 3 / 4
    }

    /// Time to wait for a response from other replicas before giving up.
    pub(crate) fn reply_timeout(&self) -> Duration {
        self.election_timeout_max * 2
    }

    /// Timeout for a leadership transfer, long enough for two elections.
    pub(crate) fn transfer_timeout(&self) -> Duration {
        self.election_timeout_max * 4
    }

    /// Time after which a pin ends by itself, early enough that the replica does not count as
    /// stalled.
    pub(crate) fn pin_max(&self) -> Duration {
        self.apply_stall_max * 4 / 5
    }

    /// The timing parameters in the form that `breccia_raft` takes.
    pub(crate) fn pace(&self) -> Pace {
        Pace {
            heartbeat: self.heartbeat,
            lease: self.election_timeout_max,
            lease_trusted: self.lease_trusted(),
            spread: self.election_timeout_max.saturating_sub(self.election_timeout_min),
        }
    }

    /// Whether elections can succeed with these parameters.
    pub(crate) fn is_possible(&self) -> bool {
        !self.heartbeat.is_zero()
            && self.heartbeat * 2 <= self.election_timeout_min
            && self.election_timeout_min < self.election_timeout_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_timing_is_possible_and_elects_within_the_bound() {
        let timing = Timing::default();
        assert!(timing.is_possible());
        let pace = timing.pace();
        assert!(pace.lease + pace.spread <= Duration::from_millis(1_750));
        assert!(pace.lease_trusted < pace.lease);
    }
}
