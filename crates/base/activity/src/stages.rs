//! The things that a request can wait for, and its time in each of them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::micros;

/// Something that a request can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// A place in the shard's log.
    Queue,
    /// The leader's write to its log.
    Fsync,
    /// A majority of the shard's replicas.
    Replication,
    /// The application of the log entry to the rows.
    Apply,
    /// Rows that were not cached.
    Read,
    /// A method of a service, including its commit.
    Service,
    /// The node to which the request was forwarded.
    Forward,
    /// A shard that had no leader, or was being split.
    Retry,
}

/// The position of the wait for locks in [`Stages`]. A new variant of [`Stage`] would break programs
/// that match on it.
const LOCK: usize = 8;

/// The microseconds that a request spent in each stage, up to 71 minutes each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<u32>", into = "Vec<u32>")]
pub struct Stages([u32; LOCK + 1]);

impl From<Vec<u32>> for Stages {
    fn from(micros: Vec<u32>) -> Self {
        Self(std::array::from_fn(|stage| micros.get(stage).copied().unwrap_or(0)))
    }
}

impl From<Stages> for Vec<u32> {
    fn from(stages: Stages) -> Self {
        // Nodes without transactions expect exactly eight stages.
        let count = LOCK + usize::from(stages.lock_micros() > 0);
        stages.0.into_iter().take(count).collect()
    }
}

impl Stages {
    /// Returns the microseconds in one stage.
    #[must_use]
    pub fn micros(&self, stage: Stage) -> u64 {
        self.0.get(stage as usize).copied().map_or(0, u64::from)
    }

    /// Returns the microseconds spent waiting for the locks of transactions.
    #[must_use]
    pub fn lock_micros(&self) -> u64 {
        u64::from(self.0[LOCK])
    }

    pub(crate) fn of_lock_wait(time: Duration) -> Self {
        let mut stages = Self::default();
        stages.0[LOCK] = saturated(micros(time));
        stages
    }

    /// Returns the microseconds in all stages.
    #[inline]
    #[must_use]
    pub fn total(&self) -> u64 {
        self.0.into_iter().map(u64::from).sum()
    }

    /// Adds time to a stage.
    #[inline]
    #[must_use]
    pub fn with(mut self, stage: Stage, time: Duration) -> Self {
        if let Some(total) = self.0.get_mut(stage as usize) {
            *total = total.saturating_add(saturated(micros(time)));
        }
        self
    }

    /// Replaces the time that a forwarded request spent on the other node with its stages there.
    #[must_use]
    pub fn with_remote(mut self, remote: Self) -> Self {
        let Some(forward) = self.0.get_mut(Stage::Forward as usize) else { return self };
        let Some(rest) = forward.checked_sub(saturated(remote.total())) else { return self };
        *forward = rest;
        self.plus(remote)
    }

    pub(crate) fn plus(mut self, other: Self) -> Self {
        self.0.iter_mut().zip(other.0).for_each(|(own, more)| *own = own.saturating_add(more));
        self
    }

    /// Removes up to `time` from the stages, starting with [`Stage::Queue`].
    pub(crate) fn without(mut self, time: Duration) -> Self {
        let mut left = saturated(micros(time));
        for own in &mut self.0 {
            let taken = left.min(*own);
            (*own, left) = (*own - taken, left - taken);
        }
        self
    }
}

#[inline]
fn saturated(micros: u64) -> u32 {
    u32::try_from(micros).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_for_locks_is_sent_to_other_nodes_only_if_there_was_one() {
        let plain = Stages::default().with(Stage::Retry, Duration::from_micros(3));
        let locked = plain.plus(Stages::of_lock_wait(Duration::from_micros(5)));
        assert_eq!(Vec::from(plain), [0, 0, 0, 0, 0, 0, 0, 3]);
        assert_eq!(Vec::from(locked), [0, 0, 0, 0, 0, 0, 0, 3, 5]);
        for stages in [plain, locked] {
            assert_eq!(Stages::from(Vec::from(stages)), stages);
        }
    }

    #[test]
    fn the_stages_on_another_node_replace_part_of_the_wait_for_it() {
        let of = |stage, millis| Stages::default().with(stage, Duration::from_millis(millis));
        let joined = of(Stage::Forward, 10).with_remote(of(Stage::Fsync, 8));
        assert_eq!(joined, of(Stage::Forward, 2).plus(of(Stage::Fsync, 8)));
        assert_eq!(of(Stage::Forward, 5).with_remote(of(Stage::Fsync, 8)), of(Stage::Forward, 5));
    }
}
