//! The leader's side of [`super::freshness`]: the proofs from which other replicas determine their
//! staleness.

use std::collections::BTreeMap;

use breccia_raft::Moment;
use breccia_types::{LogIndex, ReplicaId};

use super::freshness::{FreshnessProof, ReplicaStamp};

/// Issues freshness proofs from the newest stamp of each replica that has responded during this
/// run.
#[derive(Debug, Default)]
pub(crate) struct ProofIssuer(BTreeMap<ReplicaId, ReceivedStamp>);

#[derive(Debug, Clone, Copy)]
struct ReceivedStamp {
    stamp: ReplicaStamp,
    at: Moment,
}

impl ProofIssuer {
    /// Records the stamp in another replica's response. Returns whether that replica has restarted.
    pub(crate) fn on_stamp(&mut self, from: ReplicaId, stamp: ReplicaStamp, now: Moment) -> bool {
        let received = ReceivedStamp { stamp, at: now };
        let known = self.0.entry(from).or_insert(received);
        let is_new_run = known.stamp.run != stamp.run;
        // Responses may arrive out of order.
        if is_new_run || known.stamp.micros < stamp.micros {
            *known = received;
        }
        is_new_run
    }

    /// Issues a proof for replica `to`. This replica was certainly the leader at `led`, and had
    /// applied the entries up to `applied` at that time or later. Returns `None` if `to` has not
    /// sent a stamp.
    pub(crate) fn issue(
        &self,
        to: ReplicaId,
        led: Moment,
        applied: LogIndex,
    ) -> Option<FreshnessProof> {
        let received = self.0.get(&to)?;
        Some(FreshnessProof { echo: received.stamp, lead_age: received.at.since(led), applied })
    }
}
