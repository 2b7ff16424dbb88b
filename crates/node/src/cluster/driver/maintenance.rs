//! Keeps the driver from replacing nodes that are down for maintenance.

use breccia_ring::Role;
use breccia_types::{Member, Timestamp};

use super::look::Look;

impl Look {
    /// Makes the nodes in maintenance count as absent at worst, however long they have been silent.
    pub(super) fn wait_for_maintenance(&mut self, now: Timestamp) {
        for member in self.state.members.values() {
            if self.is_in_maintenance(member, now) {
                self.maintained.insert(member.node);
                self.lost.remove(&member.node);
                self.unsettled.remove(&member.node);
            }
        }
    }

    /// A node that is drained, banned or replaced will not return. A node that has nothing to keep
    /// was given up earlier or has never started, and shards must not be assigned to it.
    fn is_in_maintenance(&self, member: &Member, now: Timestamp) -> bool {
        if self.state.maintenance.until(member, now).is_none()
            || self.draining.contains(&member.node)
        {
            return false;
        }
        self.state.placement.held_by(member.node).next().is_some()
            || self.state.meta_placement.held_by(member.node).any(|(_, it)| it.role == Role::Voter)
    }
}
