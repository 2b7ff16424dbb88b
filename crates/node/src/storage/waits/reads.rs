//! Makes linearizable reads wait for the pending writes of their rows.
//!
//! A read must have passed its barrier first, because only then has a new leader applied the
//! prepares of earlier ones. No later prepare overtakes a waiting read, so reads do not starve.

use breccia_shard::transactions::{Claim, LockMode};
use breccia_types::TableId;
use bytes::Bytes;

use super::WaitError;
use super::queue::{Kind, Needs};
use super::turn::Turn;
use crate::storage::local::LocalShard;

/// The claim of a read of one row.
pub(crate) fn read_claim(table: TableId, key: &Bytes) -> Claim {
    Claim::Row { table, key: key.clone(), slot: None, mode: LockMode::Read, passes_freeze: false }
}

impl LocalShard {
    /// Waits until each of the claimed rows has had no pending write at some moment.
    pub(crate) async fn await_pending(&self, mut claims: Vec<Claim>) -> Result<(), WaitError> {
        claims.retain(|claim| self.data.locks().read().blocks(claim));
        if !claims.is_empty() {
            self.read_turn(Needs { kind: Kind::Read, claims }).await?;
        }
        Ok(())
    }

    /// Waits until the claimed rows have no pending writes, and keeps them so for as long as
    /// [`Self::is_guarded`] holds. Merges share their locks and finish in any order, so a row with a
    /// pending merge may show a later transaction without an earlier one.
    pub(crate) async fn guard_rows(&self, claims: Vec<Claim>) -> Result<Turn, WaitError> {
        self.read_turn(Needs { kind: Kind::GuardedRead, claims }).await
    }

    /// Whether a turn still keeps prepares off its rows. A sweep or another leader ends that.
    pub(crate) fn is_guarded(&self, turn: &Turn) -> bool {
        let state = self.data.waits.state.read();
        turn.place.as_ref().is_some_and(|place| state.queue.contains(place.ticket))
            && self.ending().is_none()
    }

    pub(super) async fn read_turn(&self, needs: Needs) -> Result<Turn, WaitError> {
        let admission = {
            let mut state = self.data.waits.state.write();
            let obstacle = self.obstacle(&state, &needs);
            self.admit(&mut state, needs, obstacle, Vec::new(), None)?
        };
        admission.turn().await
    }
}
