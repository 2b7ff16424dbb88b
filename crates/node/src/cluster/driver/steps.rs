//! The steps that bring a shard's log membership and its placement into agreement.

use std::collections::{BTreeMap, BTreeSet};

use breccia_meta::{MetaReply, MetaWrite, PlacementOf};
use breccia_replication::raft::PROMOTE_LAG_MAX;
use breccia_ring::{LogPoint, Placement, ReplicaPlace, Step};
use breccia_types::{NodeId, ReplicaId, RequestError, ShardId};
use futures::stream::{self, StreamExt};

use super::copies::Copies;
use super::leaders::Transfer;
use super::look::{Look, real};
use super::{CHANGE_WITHIN, CHANGES_AT_ONCE, Driver, Planned};
use crate::cluster::control::{Ask, Change, LedShard, MembersSeen};

/// A membership change to request from a shard's leader.
struct AskedChange {
    leader: NodeId,
    shard: ShardId,
    seen: MembersSeen,
    change: Change,
}

/// The first action that a step requires.
enum First {
    /// Only the placement changes.
    Place,
    /// The leader must change the log's membership.
    Change(Change),
    /// Leadership must move to this replica, because the leader's own replica is leaving.
    HandOver(ReplicaId),
    /// Nothing can be done until there is another voter.
    Wait,
}

impl LedShard {
    fn first_for(&self, step: &Step) -> First {
        let (change, leaving) = match step {
            Step::AddLearner { .. } => return First::Place,
            // The replica is not in the log's membership, so only the placement has to change.
            Step::Remove { replica, .. } if !self.members.has(*replica) => return First::Place,
            Step::Promote { replicas, .. } => {
                (Change::Promote { replicas: replicas.iter().copied().collect() }, Vec::new())
            }
            // A running node still needs its replica of the meta shard.
            Step::Replace { add, remove, .. }
                if self.shard == ShardId::META && self.answers(*remove) =>
            {
                (Change::Swap { old: *remove, new: *add }, vec![*remove])
            }
            Step::Replace { add, remove, .. } => {
                (Change::Replace { old: *remove, new: *add }, vec![*remove])
            }
            Step::Demote { replicas, .. } => {
                (Change::Demote { replicas: replicas.iter().copied().collect() }, replicas.clone())
            }
            Step::Remove { replica, .. } => (Change::Remove { replica: *replica }, vec![*replica]),
        };
        match (leaving.contains(&self.replica), self.heir(&leaving), step) {
            (false, ..) => First::Change(change),
            (true, Some(heir), _) => First::HandOver(heir),
            // There is no other voter, so promote the successor first.
            (true, None, Step::Replace { add, .. }) => {
                First::Change(Change::Promote { replicas: BTreeSet::from([*add]) })
            }
            (true, None, _) => First::Wait,
        }
    }

    fn ask(&self, leader: NodeId, change: Change) -> AskedChange {
        AskedChange { leader, shard: self.shard, seen: self.members.clone(), change }
    }

    /// Whether the replicas that a step promotes have caught up. Until then the leader would reject
    /// the change, possibly after a needless leadership transfer.
    fn has_filled(&self, step: &Step) -> bool {
        match step {
            Step::Promote { replicas, .. } => replicas.iter().all(|it| self.has_caught_up(*it)),
            Step::Replace { add, .. } => self.has_caught_up(*add),
            _ => true,
        }
    }

    /// Whether a replica is the leader, or responds and has nearly all of the log.
    pub(super) fn has_caught_up(&self, replica: ReplicaId) -> bool {
        let is_close =
            |(other, lag): &(ReplicaId, u64)| *other == replica && *lag <= PROMOTE_LAG_MAX;
        replica == self.replica || self.answering.iter().any(is_close)
    }
}

impl Driver {
    /// Copies membership changes from the logs into the placement. Returns whether there were any.
    pub(super) async fn follow_the_logs(&self, look: &Look) -> Result<bool, RequestError> {
        let mut has_followed = false;
        for of in [PlacementOf::Meta, PlacementOf::Shards] {
            let mut next = look.placement(of).clone();
            let from_epoch = next.epoch().get();
            for (shard, _) in look.placement(of).shards() {
                let Some((_, led)) = look.led.get(&real(of, shard)) else { continue };
                if led.is_changing {
                    continue;
                }
                let (term, index) = led.members.version;
                let as_of = LogPoint { term, index };
                if let Some(after) = next.after_log(shard, &led.members.places(), as_of) {
                    tracing::info!(shard = %real(of, shard), "updating placement from the log");
                    next = after;
                }
            }
            has_followed |= self.place(of, from_epoch, &next).await?;
        }
        Ok(has_followed)
    }

    /// Adds placed replicas to their logs, and removes replicas that are no longer placed. A
    /// replica that is about to be removed is not added. Returns the shards that were changed.
    pub(super) async fn mend_members(&self, look: &Look, plans: &[Planned]) -> BTreeSet<ShardId> {
        let mut asks = Vec::new();
        for Planned { of, steps } in plans {
            for (shard, _) in look.placement(*of).shards() {
                let Some((leader, led)) = look.led.get(&real(*of, shard)) else { continue };
                if led.is_changing {
                    continue;
                }
                let places = look.placement(*of).replicas(shard);
                // Add one replica at a time, and only on a node that responds.
                let is_to_go = |replica| steps.contains(&Step::Remove { shard, replica });
                let missing = places.iter().find(|place| {
                    !led.members.has(place.replica)
                        && !is_to_go(place.replica)
                        && look.answering.contains(&place.node)
                });
                let is_placed = |replica| places.iter().any(|place| place.replica == replica);
                let unplaced = led.members.ids().find(|replica| !is_placed(*replica));
                let change = match (missing, unplaced) {
                    (_, Some(replica)) if replica != led.replica => Change::Remove { replica },
                    (Some(ReplicaPlace { replica, node, .. }), _) => {
                        Change::AddLearner { replica: *replica, node: *node }
                    }
                    _ => continue,
                };
                asks.push(led.ask(*leader, change));
            }
        }
        self.change_all(asks).await.into_iter().collect()
    }

    /// Takes planned steps. Returns whether any of them had an effect.
    pub(super) async fn take_steps(
        &self,
        look: &Look,
        of: PlacementOf,
        steps: Vec<Step>,
    ) -> Result<bool, RequestError> {
        let placement = look.placement(of);
        let mut next = placement.clone();
        let mut asks = Vec::new();
        let mut asked = BTreeMap::new();
        let (mut handovers, mut copies) = (Vec::new(), Copies::in_progress(look));
        for step in steps {
            let shard = real(of, step.shard());
            let Some((leader, led)) = look.led.get(&shard) else { continue };
            if led.is_changing || !led.has_filled(&step) {
                continue;
            }
            // A joining node responds as a member only once it knows its replica of the meta shard.
            if let (PlacementOf::Shards, Step::AddLearner { node, .. }) = (of, &step)
                && (!look.answering.contains(node)
                    || look.postpones_move(shard)
                    || !copies.admit([*leader, *node], led.bytes))
            {
                continue;
            }
            let change = match led.first_for(&step) {
                First::Place => {
                    tracing::info!(%step, "applying a step to the placement");
                    next = next.after(&step).unwrap_or(next);
                    continue;
                }
                // The leader of the meta shard coordinates the backup.
                First::HandOver(_)
                    if of == PlacementOf::Meta && look.state.backups.running_since.is_some() =>
                {
                    continue;
                }
                First::HandOver(to) => {
                    handovers.push(Transfer { leader: *leader, shard, to });
                    continue;
                }
                First::Wait => continue,
                First::Change(change) => change,
            };
            asked.insert(shard, step);
            asks.push(led.ask(*leader, change));
        }
        let mut has_acted = self.place(of, placement.epoch().get(), &next).await?;
        has_acted |= self.transfer_all(handovers).await.iter().any(|(_, answer)| answer.is_ok());
        for shard in self.change_all(asks).await {
            if let Some(step) = asked.get(&shard) {
                tracing::info!(%step, "completed a placement step");
            }
            has_acted = true;
        }
        Ok(has_acted)
    }

    /// Requests membership changes from the shards' leaders. Returns the shards that were changed.
    async fn change_all(&self, asks: Vec<AskedChange>) -> Vec<ShardId> {
        let changing: Vec<_> = asks.into_iter().map(|asked| self.change(asked)).collect();
        let changed: Vec<_> =
            stream::iter(changing).buffer_unordered(CHANGES_AT_ONCE).collect().await;
        changed.into_iter().flatten().collect()
    }

    /// Requests a membership change from a shard's leader. Returns the shard if it was changed.
    async fn change(&self, asked: AskedChange) -> Option<ShardId> {
        let AskedChange { leader, shard, seen, change } = asked;
        let question = Ask::Change { shard, seen, change: change.clone() };
        match self.ask(leader, question, CHANGE_WITHIN).await {
            Ok(_) => Some(shard),
            Err(reason) => {
                tracing::debug!(%shard, ?change, %reason, "cannot change the replicas yet");
                None
            }
        }
    }

    /// Replaces a placement if `next` differs from it. Returns whether the stored placement has
    /// changed.
    pub(super) async fn place(
        &self,
        of: PlacementOf,
        from_epoch: u64,
        next: &Placement,
    ) -> Result<bool, RequestError> {
        if next.epoch().get() == from_epoch {
            return Ok(false);
        }
        let write = MetaWrite::Place { of, from_epoch, placement: next.encode() };
        match self.meta.change(&write).await? {
            MetaReply::Done => Ok(true),
            // Another driver has changed the placement, so start a new round.
            MetaReply::Refused { .. } => Ok(true),
            other => Err(crate::base::meta::unexpected(&other)),
        }
    }
}
