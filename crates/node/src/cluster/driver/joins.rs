//! Gives all joining nodes their replicas of the meta shard at once.
//!
//! The planner takes one step per shard and round, so a node would otherwise wait for all nodes
//! before it, and for any change of the voters.

use breccia_meta::PlacementOf;
use breccia_ring::{Placement, Step};
use breccia_types::{RequestError, ShardId};

use super::look::Look;
use super::{CHANGE_WITHIN, Driver};
use crate::cluster::control::{Ask, Change, LedShard};

impl Driver {
    /// Places the missing replicas of the meta shard, and adds those that were placed earlier to
    /// its log. Returns whether anything has changed.
    pub(super) async fn admit_nodes(&self, look: &Look) -> Result<bool, RequestError> {
        let from_epoch = look.state.meta_placement.epoch().get();
        let has_placed = self.place(PlacementOf::Meta, from_epoch, &with_all_nodes(look)).await?;
        let has_added = self.add_meta_learners(look).await;
        Ok(has_placed || has_added)
    }

    async fn add_meta_learners(&self, look: &Look) -> bool {
        let Some((_, reported)) = look.led.get(&ShardId::META) else { return false };
        let mut has_added = false;
        for place in look.state.meta_placement.replicas(ShardId::new(0)) {
            let replica = (ShardId::META, place.replica);
            if reported.is_changing
                || reported.members.has(place.replica)
                || !look.answering.contains(&place.node)
                || look.lost.contains(&place.node)
                || look.damaged.contains(&replica)
                || look.damaged_files.contains(&replica)
            {
                continue;
            }
            // After a change of leaders, another driver may have removed the replica.
            let Some(led) = self.led_meta().filter(|led| led.term == reported.term) else { break };
            let change = Change::AddLearner { replica: place.replica, node: place.node };
            let request = Ask::Change { shard: ShardId::META, seen: led.members, change };
            if let Err(reason) = self.ask(self.node, request, CHANGE_WITHIN).await {
                tracing::debug!(node = %place.node, %reason, "cannot admit a node yet");
                break;
            }
            has_added = true;
        }
        has_added
    }

    fn led_meta(&self) -> Option<LedShard> {
        self.shards.load().get(&ShardId::META).and_then(LedShard::of)
    }
}

/// The placement of the meta shard, with a learner on each node that still needs a replica.
fn with_all_nodes(look: &Look) -> Placement {
    let shard = ShardId::new(0);
    let mut placement = Placement::clone(&look.state.meta_placement);
    for node in look.state.members.keys().copied() {
        if look.follows_meta(node) && placement.replica_on(shard, node).is_none() {
            tracing::info!(%node, "placing a replica of the meta shard");
            placement = placement.after(&Step::AddLearner { shard, node }).unwrap_or(placement);
        }
    }
    placement
}
