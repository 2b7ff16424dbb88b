//! The disk space of one node, while an assignment is being built.

use breccia_types::NodeId;

use crate::space::{Disks, FILL_PERCENT, FILL_PERCENT_MAX, Usage};

/// A shard up to this size counts as empty: a full disk's reserve can absorb it.
const EMPTY_SHARD_BYTES: u64 = 256 << 10;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Room {
    /// Includes the planned copies as arriving. A node without a usage has no limit.
    usage: Option<Usage>,
    /// The size of the replicas that will leave. Their space is not available until they have.
    leaving_bytes: u64,
    is_absent: bool,
    is_recovering: bool,
}

/// The conditions under which a node takes a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// The node stays within [`FILL_PERCENT`], responds, and was not overfull recently.
    Routine,
    /// The node stays within this percentage of its capacity, and responds.
    Now(u64),
    /// The node stays within this percentage of its capacity.
    Eventually(u64),
    /// The shard is empty.
    Empty,
}

impl Room {
    pub(super) fn new(node: NodeId, usage: Option<Usage>, disks: &Disks) -> Self {
        Self {
            usage,
            leaving_bytes: 0,
            is_absent: disks.absent.contains(&node),
            is_recovering: disks.recovering.contains(&node),
        }
    }

    pub(super) fn admits(&self, bytes: u64, admission: Admission) -> bool {
        let fits = |percent| self.usage.is_none_or(|usage| usage.fits(bytes, percent));
        match admission {
            Admission::Routine => !self.is_absent && !self.is_recovering && fits(FILL_PERCENT),
            Admission::Now(percent) => !self.is_absent && fits(percent),
            Admission::Eventually(percent) => fits(percent),
            Admission::Empty => bytes <= EMPTY_SHARD_BYTES,
        }
    }

    /// Whether the node is overfull even without the replicas that will leave.
    pub(super) fn must_shed(&self) -> bool {
        let is_overfull = |usage: Usage| {
            !usage.can_hold(usage.held_bytes.saturating_sub(self.leaving_bytes), FILL_PERCENT_MAX)
        };
        !self.is_absent && self.usage.is_some_and(is_overfull)
    }

    /// Whether the node is overfull, or was recently.
    pub(super) fn is_crowded(&self) -> bool {
        self.is_recovering || self.usage.is_some_and(Usage::is_overfull)
    }

    /// Whether the node has reached its reserve.
    pub(super) fn is_exhausted(&self) -> bool {
        self.usage.is_some_and(|usage| usage.spare_bytes == 0)
    }

    pub(super) const fn is_absent(&self) -> bool {
        self.is_absent
    }

    pub(super) const fn take(&mut self, bytes: u64) {
        if let Some(usage) = &mut self.usage {
            usage.arriving_bytes = usage.arriving_bytes.saturating_add(bytes);
        }
    }

    pub(super) const fn give(&mut self, bytes: u64) {
        self.leaving_bytes = self.leaving_bytes.saturating_add(bytes);
    }
}
