//! Places the shards of a cluster that is being restored on several nodes.
//!
//! Each shard gets one voter, which fetches it from the backup. The other replicas are added as
//! always. No client is served until the restore has finished, so a shard that loses its majority
//! before that is simply fetched again.

use std::collections::BTreeMap;

use breccia_meta::restore::RestoreRecord;
use breccia_meta::{MetaWrite, PlacementOf};
use breccia_ring::{Assignment, Placement};
use breccia_types::{NodeId, RequestError, ShardId};

use super::Driver;
use super::look::{Look, Watch};
use crate::cluster::formation::is_formed;

impl Driver {
    /// Places the shards that need it, or finishes the restore. Returns whether it did either.
    pub(super) async fn continue_restore(
        &self,
        look: &Look,
        record: &RestoreRecord,
        watch: &mut Watch,
    ) -> Result<bool, RequestError> {
        let placement = &look.state.placement;
        let is_led = record.shard_bytes.iter().all(|(shard, _)| look.led.contains_key(shard));
        if is_led && look.replaced.is_empty() && is_formed(&look.state, record.nodes as usize) {
            self.meta.change(&MetaWrite::FinishRestore).await?;
            return Ok(true);
        }
        let wanted = look.wanted().map_err(RequestError::internal)?;
        if let Some(obstacle) = look.is_unplaced().then(|| look.obstacle(record, &wanted)).flatten()
        {
            if watch.restore_obstacle != obstacle {
                tracing::warn!("the restore is waiting: {obstacle}");
                watch.restore_obstacle = obstacle;
            }
            return Ok(false);
        }
        let (mut next, mut loads) = (Placement::clone(placement), BTreeMap::<NodeId, u64>::new());
        for (shard, bytes) in record.shard_bytes.iter().filter(|it| look.must_fetch(it.0)) {
            let holders = wanted.nodes(*shard).into_iter().flatten().copied();
            let running = holders.filter(|node| look.answering.contains(node));
            if let Some(node) = running.min_by_key(|node| loads.get(node).copied()) {
                *loads.entry(node).or_default() += bytes;
                next = next.after_restore_on(*shard, node).map_err(RequestError::internal)?;
            }
        }
        self.place(PlacementOf::Shards, placement.epoch().get(), &next).await
    }
}

impl Look {
    /// Whether the shards have no replicas, because a restore is still waiting for its nodes.
    pub(super) fn is_unplaced(&self) -> bool {
        let placement = &self.state.placement;
        placement.shards().any(|(shard, _)| placement.replicas(shard).is_empty())
    }

    fn must_fetch(&self, shard: ShardId) -> bool {
        let voters = || self.state.placement.voters(shard);
        let left = voters().filter(|node| !self.lost.contains(node));
        !self.led.contains_key(&shard) && left.count() * 2 <= voters().count()
    }

    /// Describes what keeps the shards from being placed, if anything does.
    fn obstacle(&self, record: &RestoreRecord, wanted: &Assignment) -> Option<String> {
        let members = self.state.members.values().filter(|it| !self.lost.contains(&it.node));
        let members: Vec<_> = members.filter(|it| !self.unsettled.contains(&it.node)).collect();
        let has_joined = |node| self.answering.contains(&node) && self.state.weight(node).is_some();
        let joined = members.iter().filter(|it| has_joined(it.node)).count();
        let expected = members.len().max(record.nodes as usize);
        if joined < expected {
            return Some(format!("{joined} of {expected} nodes have joined"));
        }
        members.into_iter().find_map(|member| {
            let holds = |shard| wanted.nodes(shard).is_some_and(|it| it.contains(&member.node));
            let needed: u64 =
                record.shard_bytes.iter().filter(|it| holds(it.0)).map(|it| it.1).sum();
            (*self.free_bytes.get(&member.node)? < needed).then(|| {
                format!(
                    "node {} needs {} MiB above its disk reserve; enlarge its disk, lower its \
                     --weight, or start more nodes",
                    member.peer,
                    needed.div_ceil(1 << 20)
                )
            })
        })
    }
}
