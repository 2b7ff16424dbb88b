//! Linearizable reads: when a leader may serve a read that must see all acknowledged writes.

use breccia_types::{LogIndex, ReplicaId};

use crate::moment::Moment;
use crate::raft::{Raft, RoleState};

/// The way in which a leader confirms its leadership before a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ReadMode {
    /// Rely on the lease: a majority that responded recently votes for no other candidate for a
    /// while.
    #[default]
    Lease,
    /// Require a response from a majority after the read arrives. Use this mode on machines that
    /// may be paused.
    Strict,
}

impl Raft {
    /// Send time of the latest message that a majority has responded to. This replica was certainly
    /// the leader at that time. `None` if it is not the leader, or if no majority has responded
    /// yet.
    #[must_use]
    pub fn quorum_acked(&self) -> Option<Moment> {
        let RoleState::Leading(leading) = &self.role_state else { return None };
        let acked = |replica| match leading.peers.get(&replica) {
            Some(progress) => progress.acked,
            None => (replica == self.id).then_some(self.now),
        };
        self.members.effective().membership.reached(acked).flatten()
    }

    /// Whether this leader needs `replica` for a majority, counting only replicas that responded
    /// recently.
    #[must_use]
    pub fn depends_on(&self, replica: ReplicaId) -> bool {
        let RoleState::Leading(leading) = &self.role_state else { return false };
        let acked = |other| match leading.peers.get(&other) {
            _ if other == replica => None,
            Some(progress) => progress.acked,
            None => (other == self.id).then_some(self.now),
        };
        let majority = self.members.effective().membership.reached(acked).flatten();
        majority.is_none_or(|at| at.after(self.pace.lease) < self.now)
    }

    /// The latest time at which this replica was certainly the leader and had applied all writes
    /// acknowledged until then. `None` if it is not the leader, or has not applied everything that
    /// earlier leaders acknowledged.
    #[must_use]
    pub fn led_at(&self) -> Option<Moment> {
        match &self.role_state {
            RoleState::Leading(leading) if self.applied >= leading.first => self.quorum_acked(),
            _ => None,
        }
    }

    /// The time at which this leader's lease expires. `None` if it has no lease, or has not applied
    /// everything that earlier leaders acknowledged.
    #[must_use]
    pub fn lease_until(&self) -> Option<Moment> {
        let RoleState::Leading(leading) = &self.role_state else { return None };
        if leading.is_lease_void || self.applied < leading.first {
            return None;
        }
        if self.members.effective().membership.is_alone(self.id) {
            return Some(Moment::new(u64::MAX));
        }
        self.quorum_acked().map(|acked| acked.after(self.pace.lease_trusted))
    }

    /// Registers the arrival of a read, and returns the arrival time to pass to [`Raft::read`].
    pub fn ask(&mut self, now: Moment) -> Moment {
        self.advance(now);
        self.now
    }

    /// Returns the read index: the entry that must be applied before serving a read that arrived at
    /// `asked`. `None` means that the index is not known yet; retry after the next event.
    ///
    /// A replica that is still the leader after the read arrived has committed every write that any
    /// leader acknowledged before the read.
    pub fn read(&mut self, now: Moment, asked: Moment, mode: ReadMode) -> Option<LogIndex> {
        self.now = self.now.max(now);
        let acked = self.quorum_acked();
        let RoleState::Leading(leading) = &mut self.role_state else { return None };
        if self.committed < leading.first {
            return None;
        }
        let trusts = mode == ReadMode::Lease && !leading.is_lease_void;
        let is_certain = |acked: Moment| {
            acked >= asked || (trusts && self.now < acked.after(self.pace.lease_trusted))
        };
        if acked.is_some_and(is_certain) {
            return Some(self.committed);
        }
        leading.read_arrived = leading.read_arrived.max(Some(asked));
        None
    }
}
