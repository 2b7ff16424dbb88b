//! Balances the leadership of shards across nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_ring::load::{Cause, LeaderMove, Load, balance_leaders};
use breccia_ring::{LeaderChoice, Weight};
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
    /// If none has moved, splits a busy shard. Returns whether more may be due immediately.
    pub(super) async fn spread_leaders(&self, look: &Look, watch: &mut Watch) -> bool {
        let now = Instant::now();
        watch.unmoved.retain(|_, since| now.duration_since(*since) < TRANSFER_PAUSE);
        let state = &look.state;
        let mut avoided = &look.draining | &look.passed_over;
        avoided.extend(state.members.keys().filter(|node| state.has_stepped_down(**node)));
        // A new leader of the meta shard interrupts a backup, so planned moves wait for it.
        let is_backing_up = state.backups.running_since.is_some();
        self.move_meta_off(if is_backing_up { &look.passed_over } else { &avoided }, look).await;
        let fit: BTreeSet<_> = look.answering.difference(&avoided).copied().collect();
        let weights = fit.iter().map(|node| (*node, state.weight(*node).unwrap_or_default()));
        let idle = Load::default();
        let load = look.balanced_load().unwrap_or(&idle);
        let mut due = transfers(
            &look.led,
            &weights.collect(),
            &look.read_only,
            &look.replaying,
            &watch.unmoved,
            load,
        );
        due.retain(|it| look.damaged_files.iter().all(|(shard, _)| *shard != it.shard));
        due.truncate(TRANSFERS_PER_LOOK);
        due.retain(|it| it.cause == Cause::Count || look.is_load_led());
        let mut moves: Vec<_> = due.iter().filter_map(|next| transfer_for(look, next)).collect();
        let movable = look.led.values().filter(|(_, led)| !watch.unmoved.contains_key(&led.shard));
        // A rebuild takes precedence over a drain or a step-down.
        let able = &look.answering - &look.passed_over;
        moves.extend(movable.filter_map(|led| {
            to_intact_replica(look, &fit, led).or_else(|| to_intact_replica(look, &able, led))
        }));
        let is_full = moves.len() >= TRANSFERS_PER_LOOK;
        let answers = self.transfer_all(moves).await;
        let has_moved = answers.iter().any(|(_, answer)| answer.is_ok());
        for (Transfer { shard, to, .. }, answer) in answers {
            match answer {
                Ok(()) => {
                    match due.iter().find(|it| it.shard == shard && it.cause == Cause::Load) {
                        Some(by_load) => watch.load.view.record(look.describe_move(*by_load)),
                        None => tracing::info!(%shard, %to, "transferred leadership to rebalance"),
                    }
                }
                Err(reason) => {
                    tracing::info!(%shard, %to, %reason, "cannot transfer leadership; will retry");
                    watch.unmoved.insert(shard, now);
                }
            }
        }
        is_full || (!has_moved && self.split_busy_shard(look, watch).await)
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
    replaying: &BTreeSet<(ShardId, ReplicaId)>,
    unmoved: &BTreeMap<ShardId, Instant>,
    load: &Load,
) -> Vec<LeaderMove> {
    let data = led.iter().filter(|(shard, _)| **shard != ShardId::META);
    let choices = data.map(|(shard, (leader, led))| {
        let stays = unmoved.contains_key(shard) && !read_only.contains(leader);
        let can_lead = |(replica, node): &&(ReplicaId, NodeId)| {
            let is_ready = led.has_caught_up(*replica) && !replaying.contains(&(*shard, *replica));
            node == leader || (!stays && is_ready && fit.contains_key(node))
        };
        let voters = led.members.voters.iter().filter(can_lead).map(|(_, node)| *node).collect();
        (*shard, LeaderChoice { voters, leader: Some(*leader) })
    });
    balance_leaders(&choices.collect(), fit, load)
}

/// Finds the replica that a move makes the leader.
fn transfer_for(look: &Look, next: &LeaderMove) -> Option<Transfer> {
    let (_, led) = look.led.get(&next.shard)?;
    let (to, _) = led.members.voters.iter().find(|(_, node)| *node == next.to)?;
    Some(Transfer { leader: next.from, shard: next.shard, to: *to })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::control::MembersSeen;

    const SHARD: ShardId = ShardId::new(0);
    const OWN: (ReplicaId, NodeId) = (ReplicaId::new(1), NodeId::new(1));
    const OTHER: (ReplicaId, NodeId) = (ReplicaId::new(2), NodeId::new(2));

    /// A shard that `OWN` leads, and whose whole log `OTHER` has.
    fn led() -> BTreeMap<ShardId, (NodeId, LedShard)> {
        let seen = LedShard {
            shard: SHARD,
            replica: OWN.0,
            term: 1,
            members: MembersSeen { version: (1, 1), voters: vec![OWN, OTHER], learners: vec![] },
            is_changing: false,
            answering: vec![(OTHER.0, 0)],
            bytes: 0,
        };
        BTreeMap::from([(SHARD, (OWN.1, seen))])
    }

    #[test]
    fn a_replica_becomes_the_leader_only_after_it_has_replayed_its_log() {
        let fit = BTreeMap::from([(OTHER.1, Weight::default())]);
        let moves = |replaying| {
            transfers(
                &led(),
                &fit,
                &BTreeSet::new(),
                &replaying,
                &BTreeMap::new(),
                &Load::default(),
            )
        };
        assert_eq!(moves(BTreeSet::from([(SHARD, OTHER.0)])).len(), 0);
        assert_eq!(moves(BTreeSet::new()).len(), 1);
    }

    #[test]
    fn after_a_failed_transfer_only_a_leader_that_takes_no_writes_is_moved() {
        for (is_fit, is_read_only, has_failed, is_moved) in [
            (true, false, false, false),
            // Drained, or its clock is wrong.
            (false, false, false, true),
            (false, false, true, false),
            (false, true, false, true),
            (false, true, true, true),
        ] {
            let fit = is_fit.then_some(OWN.1).into_iter().chain([OTHER.1]);
            let fit = fit.map(|node| (node, Weight::default())).collect();
            let read_only = is_read_only.then_some(OWN.1).into_iter().collect();
            let unmoved = has_failed.then(|| (SHARD, Instant::now())).into_iter().collect();
            let moves =
                transfers(&led(), &fit, &read_only, &BTreeSet::new(), &unmoved, &Load::default());
            let to: Vec<_> = moves.iter().map(|transfer| transfer.to).collect();
            let case = (is_fit, is_read_only, has_failed);
            assert_eq!(to, Vec::from_iter(is_moved.then_some(OTHER.1)), "{case:?}");
        }
    }
}
