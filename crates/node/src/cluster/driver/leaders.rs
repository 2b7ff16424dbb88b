//! Balances the leadership of shards across nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_ring::{LeaderChoice, Weight, spread_leaders};
use breccia_types::{NodeId, ReplicaId, ShardId};
use futures::stream::{self, StreamExt};
use tokio::time::Instant;

use super::look::{Look, Watch};
use super::{CHANGE_WITHIN, CHANGES_AT_ONCE, Driver};
use crate::cluster::control::{Ask, LedShard};

/// How long a shard's leadership stays in place after a failed transfer.
const TRANSFER_PAUSE: Duration = Duration::from_secs(30);
/// The maximum number of leadership transfers in one round.
const TRANSFERS_PER_LOOK: usize = 2 * CHANGES_AT_ONCE;

/// A planned transfer of a shard's leadership to another voter.
pub(super) struct Transfer {
    pub(super) leader: NodeId,
    pub(super) shard: ShardId,
    pub(super) to: ReplicaId,
}

impl Driver {
    /// Spreads leaders across the healthy nodes in proportion to their weights, a few at a time.
    /// Returns whether more transfers may be due immediately.
    pub(super) async fn spread_leaders(&self, look: &Look, watch: &mut Watch) -> bool {
        let now = Instant::now();
        watch.unmoved.retain(|_, since| now.duration_since(*since) < TRANSFER_PAUSE);
        let state = &look.state;
        let mut avoided = &look.draining | &look.passed_over;
        avoided.extend(state.members.keys().filter(|node| state.has_stepped_down(**node)));
        // A backup fails if the meta shard changes its leader, so planned moves wait for it.
        let is_backing_up = state.backups.running_since.is_some();
        self.move_meta_off(if is_backing_up { &look.passed_over } else { &avoided }, look).await;
        let fit: BTreeSet<_> = look.answering.difference(&avoided).copied().collect();
        let weights = fit.iter().map(|node| (*node, state.weight(*node).unwrap_or_default()));
        let mut moves = transfers(&look.led, &weights.collect(), &look.read_only, &watch.unmoved);
        moves.retain(|it| look.damaged_files.iter().all(|(shard, _)| *shard != it.shard));
        let movable = look.led.values().filter(|(_, led)| !watch.unmoved.contains_key(&led.shard));
        // A rebuild takes precedence over a drain or a step-down.
        let able = &look.answering - &look.passed_over;
        moves.extend(movable.filter_map(|led| {
            to_intact_replica(look, &fit, led).or_else(|| to_intact_replica(look, &able, led))
        }));
        let is_full = moves.len() >= TRANSFERS_PER_LOOK;
        for (Transfer { shard, to, .. }, answer) in self.transfer_all(moves).await {
            match answer {
                Ok(()) => {
                    tracing::info!(%shard, %to, "transferred leadership to rebalance")
                }
                Err(reason) => {
                    tracing::info!(%shard, %to, %reason, "cannot transfer leadership; will retry");
                    watch.unmoved.insert(shard, now);
                }
            }
        }
        is_full
    }

    /// Requests leadership transfers concurrently, and returns the result of each.
    pub(super) async fn transfer_all(
        &self,
        transfers: Vec<Transfer>,
    ) -> Vec<(Transfer, Result<(), String>)> {
        let transferring = transfers.into_iter().map(async |transfer| {
            let question = Ask::Transfer { shard: transfer.shard, to: transfer.to };
            let answer = self.ask(transfer.leader, question, CHANGE_WITHIN).await;
            (transfer, answer.map(drop))
        });
        stream::iter(transferring).buffer_unordered(CHANGES_AT_ONCE).collect().await
    }

    /// Transfers leadership of the meta shard if its leader is one of the `avoided` nodes.
    async fn move_meta_off(&self, avoided: &BTreeSet<NodeId>, look: &Look) {
        let Some((leader, led)) = look.led.get(&ShardId::META) else { return };
        if !avoided.contains(leader) {
            return;
        }
        let voters = led.members.voters.iter();
        let passed_over: Vec<_> =
            voters.filter(|(_, node)| avoided.contains(node)).map(|(voter, _)| *voter).collect();
        let Some(to) = led.heir(&passed_over).filter(|to| led.has_caught_up(*to)) else { return };
        let question = Ask::Transfer { shard: ShardId::META, to };
        match self.ask(*leader, question, CHANGE_WITHIN).await {
            Ok(_) => {
                tracing::info!(%to, "moved meta shard leadership off a draining or unhealthy node")
            }
            Err(reason) => {
                tracing::info!(%to, %reason, "cannot transfer meta shard leadership")
            }
        }
    }
}

/// Moves the leadership of a shard with a damaged replica to an intact one on a `fit` node, because
/// the leader is the source of snapshots.
fn to_intact_replica(
    look: &Look,
    fit: &BTreeSet<NodeId>,
    (leader, led): &(NodeId, LedShard),
) -> Option<Transfer> {
    let is_damaged = |replica| look.damaged_files.contains(&(led.shard, replica));
    let can_lead = |replica, node| !is_damaged(replica) && fit.contains(node);
    if !led.members.ids().any(is_damaged) || can_lead(led.replica, leader) {
        return None;
    }
    let mut voters = led.members.voters.iter();
    let (to, _) =
        voters.find(|(voter, node)| can_lead(*voter, node) && led.has_caught_up(*voter))?;
    Some(Transfer { leader: *leader, shard: led.shard, to: *to })
}

/// Returns the next transfers that spread the leaders of the data shards across the `fit` nodes. A
/// shard whose last transfer failed stays in place, unless its leader is read-only.
fn transfers(
    led: &BTreeMap<ShardId, (NodeId, LedShard)>,
    fit: &BTreeMap<NodeId, Weight>,
    read_only: &BTreeSet<NodeId>,
    unmoved: &BTreeMap<ShardId, Instant>,
) -> Vec<Transfer> {
    let data = led.iter().filter(|(shard, _)| **shard != ShardId::META);
    let choices = data.map(|(shard, (leader, led))| {
        let stays = unmoved.contains_key(shard) && !read_only.contains(leader);
        let can_lead = |(replica, node): &&(ReplicaId, NodeId)| {
            node == leader || (!stays && led.has_caught_up(*replica) && fit.contains_key(node))
        };
        let voters = led.members.voters.iter().filter(can_lead).map(|(_, node)| *node).collect();
        (*shard, LeaderChoice { voters, leader: Some(*leader) })
    });
    let spread = spread_leaders(&choices.collect(), fit);
    let moves = spread.into_iter().filter_map(|(shard, node)| {
        let (leader, led) = led.get(&shard)?;
        let to = led.members.voters.iter().find(|(_, of)| *of == node);
        let (to, _) = to.filter(|_| node != *leader)?;
        Some(Transfer { leader: *leader, shard, to: *to })
    });
    moves.take(TRANSFERS_PER_LOOK).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::control::MembersSeen;

    #[test]
    fn after_a_failed_transfer_only_a_leader_that_takes_no_writes_is_moved() {
        let shard = ShardId::new(0);
        let [own, other] = [1, 2].map(|id| (ReplicaId::new(id), NodeId::new(id)));
        let members = MembersSeen { version: (1, 1), voters: vec![own, other], learners: vec![] };
        let answering = vec![(other.0, 0)];
        let seen = LedShard {
            shard,
            replica: own.0,
            term: 1,
            members,
            is_changing: false,
            answering,
            bytes: 0,
        };
        let led = BTreeMap::from([(shard, (own.1, seen))]);
        for (is_fit, is_read_only, has_failed, is_moved) in [
            (true, false, false, false),
            // Drained, or its clock is wrong.
            (false, false, false, true),
            (false, false, true, false),
            (false, true, false, true),
            (false, true, true, true),
        ] {
            let fit = is_fit.then_some(own.1).into_iter().chain([other.1]);
            let fit = fit.map(|node| (node, Weight::default())).collect();
            let read_only = is_read_only.then_some(own.1).into_iter().collect();
            let unmoved = has_failed.then(|| (shard, Instant::now())).into_iter().collect();
            let moves = transfers(&led, &fit, &read_only, &unmoved);
            let to: Vec<_> = moves.iter().map(|transfer| transfer.to).collect();
            let case = (is_fit, is_read_only, has_failed);
            assert_eq!(to, Vec::from_iter(is_moved.then_some(other.0)), "{case:?}");
        }
    }
}
