//! Creates the data of a split's children from this node's replica of the parent.
//!
//! A child's replica is either derived or opened empty, once, before it exchanges any message. An
//! empty one is filled by a snapshot, like any new replica.

use breccia_meta::ClusterState;
use breccia_replication::raft::founding_position;
use breccia_ring::{ReplicaPlace, Role, Split};
use breccia_shard::applied::read_position;
use breccia_shard::split::{Child, sealed_at};
use breccia_store::{Applied, SlotFilter, SlotRules, StoreError};
use breccia_types::{ReplicaId, ShardId};

use super::replica::LocalMachines;

/// Whether a child's replica can be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The replica has its data, or must begin without any.
    Ready,
    /// The node's replica of the parent has not reached the seal yet.
    Waiting,
}

impl LocalMachines {
    /// Derives an initial replica of a child, unless its data exists. Blocks on the disk.
    ///
    /// `state` contains the split, so its catalog has every table that has rows in the parent.
    pub(super) fn derive(
        &self,
        state: &ClusterState,
        split: &Split,
        (shard, own): (ShardId, ReplicaPlace),
    ) -> Result<Readiness, StoreError> {
        let present = self.engine.shards();
        if present.contains(&shard) {
            return Ok(Readiness::Ready);
        }
        let founders = split.founders(shard);
        // Without another voter, nothing could ever fill an empty replica.
        let is_fillable = founders.iter().any(|it| it.role == Role::Voter && *it != own);
        let without_parent = if is_fillable { Readiness::Ready } else { Readiness::Waiting };
        if !present.contains(&split.parent) {
            return Ok(without_parent);
        }
        let parent = self.data(split.parent)?;
        if parent.health.quarantined().is_some() {
            return Ok(without_parent);
        }
        let rows = parent.engine();
        let derive = || {
            if read_position(rows.as_ref())?.is_none() {
                return Ok(without_parent);
            }
            let slots = state.placement.slot_range(shard);
            let (Some(slots), Some(_)) = (slots, sealed_at(rows.as_ref())?) else {
                return Ok(Readiness::Waiting);
            };
            let filter = SlotFilter::new(slots.clone(), slot_rules(state));
            let child = Child { parent: split.parent, is_lower: shard == split.children[0], slots };
            let records = child.records(rows.as_ref(), |Applied { index, timestamp }| {
                let voters = founders.iter().filter(|it| it.role == Role::Voter);
                let nodes = founders.iter().map(|it| (it.replica, it.node)).collect();
                founding_position(voters.map(|it| it.replica).collect(), nodes, index, timestamp)
            })?;
            self.engine.derive_shard((split.parent, shard), filter, records)?;
            tracing::info!(%shard, parent = %split.parent, "derived a replica from its parent");
            Ok(Readiness::Ready)
        };
        derive().inspect_err(|error| {
            if matches!(error, StoreError::Corrupt { .. }) {
                parent.quarantine(error);
            }
        })
    }
}

/// The split that created a shard, if a replica is one of those that may be derived in it.
pub(super) fn split_founding(
    state: &ClusterState,
    shard: ShardId,
    replica: ReplicaId,
) -> Option<(Split, ReplicaPlace)> {
    let split = state.placement.split_into(shard)?;
    let own = split.founders(shard).into_iter().find(|place| place.replica == replica)?;
    Some((split.clone(), own))
}

/// The partition rules of all tables that may have rows.
pub(crate) fn slot_rules(state: &ClusterState) -> SlotRules {
    SlotRules::of(state.kept_tables().chain(&state.dropping))
}
