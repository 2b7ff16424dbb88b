//! Decides, from a survey of the surviving nodes, how each shard continues and what to do next.

use std::collections::{BTreeMap, BTreeSet};

use breccia_ring::Placement;
use breccia_types::{NodeId, ReplicaId, ShardId, Timestamp};

use super::protocol::{Force, LogSurvey, NodeSurvey, ReplicaSurvey};

/// The reports of all surviving nodes.
pub(super) struct ClusterSurvey {
    pub(super) lost: BTreeSet<NodeId>,
    pub(super) survivors: BTreeMap<NodeId, NodeSurvey>,
    /// The most recent placement that any survivor knows.
    pub(super) placement: Placement,
}

/// How a shard continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The surviving replicas can elect a leader on their own.
    HasMajority,
    /// The shard continues from its best surviving replica.
    Continues { force: Force, complete_until: Option<Timestamp> },
    /// No intact copy is left. `empty` is a replica without data that could take over.
    NoCopy { empty: Option<Force> },
}

/// The next step of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// These survivors must ban the lost nodes.
    Ban(Vec<NodeId>),
    /// These replicas become the only voters of their shards.
    Force(Vec<Force>),
    /// The meta shard must record the ban.
    Record,
    /// A shard without a copy needs a new, empty replica on this node.
    Restart(ShardId, NodeId),
    /// No copy of this shard is left, and the operator has not agreed to continue without one.
    NoCopy(ShardId),
    /// The shard is not ready for its next step, or has no leader yet.
    Wait(ShardId),
    /// Every shard has a leader.
    Done,
}

impl Step {
    /// Whether the meta shard is recovered, and this step puts data shards back into service.
    pub(super) fn resumes_data_shards(&self) -> bool {
        match self {
            Self::Force(forces) => forces.iter().any(|force| force.shard != ShardId::META),
            Self::Restart(..) | Self::Done => true,
            _ => false,
        }
    }
}

/// A surviving replica of one shard.
#[derive(Clone, Copy)]
struct Survivor<'s> {
    node: NodeId,
    state: &'s ReplicaSurvey,
    log: &'s LogSurvey,
}

impl ClusterSurvey {
    /// All shards, the meta shard first.
    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        [ShardId::META].into_iter().chain(self.placement.shards().map(|(shard, _)| shard))
    }

    /// Whether every survivor has learned from the meta shard that the lost nodes are banned.
    pub(super) fn is_recorded(&self) -> bool {
        self.survivors.values().all(|survey| survey.recorded_bans.is_superset(&self.lost))
    }

    /// Whether a shard must be recovered although the meta shard has already recorded every ban.
    pub(super) fn is_repeated(&self) -> bool {
        self.survivors.values().any(|survey| survey.recorded_bans.is_superset(&self.lost))
            && self.shards().any(|shard| self.verdict(shard) != Verdict::HasMajority)
    }

    /// Whether a survivor has a ban that the meta shard has not recorded.
    pub(super) fn is_interrupted(&self) -> bool {
        self.survivors.values().any(|survey| !survey.recorded_bans.is_superset(&survey.bans))
    }

    /// The node and the replica that lead the meta shard.
    pub(super) fn meta_leader(&self) -> Option<(NodeId, ReplicaId)> {
        let leader = self.replicas(ShardId::META).find(|(_, state)| state.is_serving);
        leader.map(|(node, state)| (node, state.replica))
    }

    /// Whether a node's replica of the meta shard is damaged.
    pub(super) fn has_damaged_meta(&self, node: NodeId) -> bool {
        self.replicas(ShardId::META).any(|(on, state)| on == node && state.is_damaged)
    }

    pub(super) fn next_step(&self, allows_empty: bool) -> Step {
        let unaware = self.survivors.iter().filter(|(_, node)| !node.bans.is_superset(&self.lost));
        let unaware: Vec<_> = unaware.map(|(node, _)| *node).collect();
        if !unaware.is_empty() {
            return Step::Ban(unaware);
        }
        // The meta shard comes first, because the end of its log can change the placement.
        match self.step_for(ShardId::META, false) {
            Step::Done if !self.is_recorded() => return Step::Record,
            Step::Done => {}
            step => return step,
        }
        let (mut forces, mut others) = (Vec::new(), Vec::new());
        // A survivor derives the children of a split only once the parent has reached its seal.
        for split in self.placement.splits() {
            if let Step::Force(force) = self.step_for(split.parent, false) {
                forces.extend(force);
            }
        }
        for (shard, _) in self.placement.shards() {
            match self.step_for(shard, allows_empty) {
                Step::Force(force) => forces.extend(force),
                Step::Done => {}
                step => others.push(step),
            }
        }
        if !forces.is_empty() {
            return Step::Force(forces);
        }
        // Shards that have a copy are recovered before a shard without one ends the attempt.
        others.sort_by_key(|step| matches!(step, Step::NoCopy(_)));
        others.into_iter().next().unwrap_or(Step::Done)
    }

    fn step_for(&self, shard: ShardId, allows_empty: bool) -> Step {
        match self.verdict(shard) {
            Verdict::HasMajority if self.replicas(shard).any(|(_, state)| state.is_serving) => {
                Step::Done
            }
            Verdict::HasMajority => Step::Wait(shard),
            _ if !self.is_at_rest(shard) => Step::Wait(shard),
            Verdict::Continues { force, .. } => Step::Force(vec![force]),
            Verdict::NoCopy { .. } if !allows_empty => Step::NoCopy(shard),
            Verdict::NoCopy { empty: Some(force) } => Step::Force(vec![force]),
            Verdict::NoCopy { empty: None } => {
                let spread = usize::try_from(shard.get()).unwrap_or_default();
                let node = self.survivors.keys().cycle().nth(spread);
                node.map_or(Step::Wait(shard), |node| Step::Restart(shard, *node))
            }
        }
    }

    /// Decides how a shard continues.
    pub(super) fn verdict(&self, shard: ShardId) -> Verdict {
        let running = self.replicas(shard).filter_map(|(node, state)| {
            state.log.as_ref().map(|log| Survivor { node, state, log })
        });
        let running: Vec<_> = running.collect();
        let intact: Vec<_> = running.iter().copied().filter(|it| !it.state.is_damaged).collect();
        if intact.iter().any(|candidate| can_be_elected(candidate, &running)) {
            return Verdict::HasMajority;
        }
        // The most up-to-date log can be missing a committed entry: a later leader than its own
        // may have committed an entry of an earlier term.
        let committed = intact.iter().map(|it| it.log.committed).max_by_key(|entry| entry.index);
        let complete = intact.iter().filter(|it| it.log.contains(committed.unwrap_or_default()));
        let Some(best) = complete.max_by_key(|it| (it.log.last(), it.state.replica)) else {
            return Verdict::NoCopy { empty: None };
        };
        let placed_term = self.placement.followed_up_to(shard).term;
        let force = Force {
            shard,
            node: best.node,
            replica: best.state.replica,
            last: best.log.last(),
            term_seen: running.iter().map(|it| it.log.term).fold(placed_term, u64::max),
            survivors: intact.iter().map(|it| (it.state.replica, it.node)).collect(),
        };
        if best.log.is_empty() {
            return Verdict::NoCopy { empty: Some(force) };
        }
        Verdict::Continues { force, complete_until: best.state.complete_until }
    }

    /// Whether all surviving replicas of a shard have reported, and their logs can no longer
    /// change. Every coordinator then chooses the same replica.
    fn is_at_rest(&self, shard: ShardId) -> bool {
        let is_still = |(_, state): (NodeId, &ReplicaSurvey)| match &state.log {
            Some(log) => !log.is_leader && !state.is_receiving,
            None => state.is_damaged,
        };
        let has_reported = |node: &NodeId| self.replicas(shard).any(|(on, _)| on == *node);
        let mut holders = self.survivors.keys().filter(|node| {
            shard == ShardId::META || self.placement.replica_on(shard, **node).is_some()
        });
        self.replicas(shard).all(is_still) && holders.all(has_reported)
    }

    /// The surviving replicas of a shard. A replica that is no longer placed does not count,
    /// because its node is about to delete it.
    fn replicas(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &ReplicaSurvey)> {
        self.survivors.iter().filter_map(move |(node, survey)| {
            let state = survey.replicas.iter().find(|state| state.shard == shard)?;
            let placed = self.placement.replica_on(shard, *node).map(|place| place.replica);
            (shard == ShardId::META || placed == Some(state.replica)).then_some((*node, state))
        })
    }
}

/// Whether a replica would win an election in which only the survivors vote.
fn can_be_elected(candidate: &Survivor<'_>, survivors: &[Survivor<'_>]) -> bool {
    let supporters = survivors.iter().filter(|voter| voter.log.last() <= candidate.log.last());
    let supporters: BTreeSet<ReplicaId> = supporters.map(|voter| voter.state.replica).collect();
    let sets = &candidate.log.voter_sets;
    sets.iter().any(|set| set.contains(&candidate.state.replica))
        && sets.iter().all(|set| set.intersection(&supporters).count() * 2 > set.len())
}

#[cfg(test)]
mod tests;
