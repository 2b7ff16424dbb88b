//! Plans the steps from the current placement to the desired one, with the fewest copies.
//!
//! Each shard is planned on its own and gets at most one step. When the step is done, the caller
//! plans again. The placement is therefore the only state that must survive a crash. If the goal
//! changes along the way, because a node dies or joins, the next plan simply starts from the
//! current state.
//!
//! # Rules
//!
//! - A shard ends up with an odd number of voters. With two nodes, the second replica stays a
//!   learner: two voters are worse than one, because the failure of either stops both. When a third
//!   node joins, the second and third replicas become voters together.
//! - A replica on a lost or unwanted node is replaced, never just dropped. While no live node is
//!   available for it, it stays with its vote, and the shard keeps its majority.
//! - Two lost voters are worse than none. If an odd number of voters is alive, the lost ones lose
//!   their votes, so that five voters of which two are lost become three, which tolerate another
//!   loss.
//! - A draining node is emptied even if that leaves fewer replicas than configured, because the
//!   operator requested it. A lost node that is draining is given up.
//! - No step lowers the number of good copies below that of the target. A replica that leaves stays
//!   until its successor has caught up, unless it is damaged or its node has been given up.
//! - A shard that waits for disk space loses no replica and no vote without a replacement, not even
//!   on a draining node.
//! - A retiring node may keep a replica but does not vote, so that its shutdown has no effect.
//! - Voters are added before voters are removed, and a voter is replaced in one joint change, so
//!   that a shard never tolerates fewer failures during a move than before and after it.
//! - While a voter is absent and has not been given up, no other voter leaves: its successor might
//!   be lost next, and the majority with it.
//! - A damaged replica is removed first and rebuilt afterward, because it still has a vote but does
//!   not respond.
//! - Existing replicas are preferred: voters that may stay remain voters, and only one extra
//!   replica is built at a time.

mod target;

use std::collections::BTreeSet;
use std::fmt;

use breccia_types::{NodeId, ReplicaId, ShardId};

use crate::hash_ring::Assignment;
use crate::placement::{Placement, ReplicaPlace, Role};
use crate::step::Step;
use target::Target;

/// The desired assignment, and the state of the nodes that constrains the plan.
#[derive(Debug, Clone, Copy)]
pub struct Goal<'a> {
    /// The nodes that should hold each shard: the ring's assignment for all nodes that are neither
    /// lost nor draining. Any other nodes in it are ignored.
    pub wanted: &'a Assignment,
    /// The nodes that have been dead for so long that they are given up.
    pub lost: &'a BTreeSet<NodeId>,
    /// The nodes that are currently not responding. Their replicas are not promoted, and only their
    /// voters may leave.
    pub absent: &'a BTreeSet<NodeId>,
    /// The nodes that are being drained.
    pub draining: &'a BTreeSet<NodeId>,
    /// The nodes that will shut down soon and need a replica until then. They do not vote, unless
    /// there are no other nodes.
    pub retiring: &'a BTreeSet<NodeId>,
    /// The replicas on live nodes whose data can no longer be read.
    pub damaged: &'a BTreeSet<ReplicaId>,
    /// The replicas that are still being copied, or that lag behind their leaders.
    pub behind: &'a BTreeSet<ReplicaId>,
}

/// The next steps toward a goal.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// At most one step per shard, the most urgent first: repairs, then draining, then rebalancing.
    /// The steps lead to the goal in any order.
    pub steps: Vec<Step>,
    /// The shards that no step can help, and why.
    pub stuck: Vec<(ShardId, Stuck)>,
}

/// Why no step can help a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stuck {
    /// The shard has no voter, because it was never bootstrapped.
    NoVoter,
    /// At least half of the shard's voters are lost, so its log cannot change the membership.
    MajorityLost,
    /// All replicas of the shard must move, and no node can take them.
    NowhereToGo,
    /// A replica is damaged, and too few other replicas are available to remove it.
    Damaged,
}

impl fmt::Display for Stuck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoVoter => "it has no voter",
            Self::MajorityLost => "a majority of its voters is lost",
            Self::NowhereToGo => "no node is available to take its replicas",
            Self::Damaged => "a replica is damaged, and too few others are intact to replace it",
        })
    }
}

/// More rounds than any shard needs: one for each replica that is added, promoted or removed.
const ROUNDS_MAX: usize = 100;

/// The reason for a step, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Repair,
    Drain,
    Balance,
}

impl Plan {
    /// The next step of each shard that is not where it should be.
    #[must_use]
    pub fn next(placement: &Placement, goal: Goal<'_>) -> Self {
        let mut plan = Self::default();
        let mut steps = Vec::new();
        let none = BTreeSet::new();
        for (shard, wanted) in goal.wanted.iter() {
            let is_short = goal.wanted.is_short(shard);
            let goal = if is_short { Goal { draining: &none, ..goal } } else { goal };
            let state = ShardState { shard, replicas: placement.replicas(shard), goal };
            let target = Target::new(state.replicas, wanted, goal);
            if let Some(reason) = state.stuck(&target) {
                plan.stuck.push((shard, reason));
                continue;
            }
            if let Some(step) = state.next_step(&target)
                && !(is_short && state.is_weakened_by(&step))
            {
                steps.push((state.urgency(&target), step));
            }
        }
        steps.sort_by_key(|(urgency, step)| (*urgency, step.shard()));
        plan.steps = steps.into_iter().map(|(_, step)| step).collect();
        plan
    }

    /// Returns all steps to the goal in a valid order, so that they can be previewed. Replicas that
    /// are behind are expected to catch up.
    #[must_use]
    pub fn whole(placement: &Placement, goal: Goal<'_>) -> Self {
        let goal = Goal { behind: &BTreeSet::new(), ..goal };
        let mut whole = Self::default();
        let mut reached = placement.clone();
        for _ in 0..ROUNDS_MAX {
            let next = Self::next(&reached, goal);
            whole.stuck = next.stuck;
            let before = whole.steps.len();
            for step in next.steps {
                if let Ok(after) = reached.after(&step) {
                    reached = after;
                    whole.steps.push(step);
                }
            }
            if whole.steps.len() == before {
                break;
            }
        }
        whole
    }

    /// How many copies of shards the steps make.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.steps.iter().filter(|step| matches!(step, Step::AddLearner { .. })).count()
    }
}

/// The current state of one shard.
struct ShardState<'a> {
    shard: ShardId,
    replicas: &'a [ReplicaPlace],
    goal: Goal<'a>,
}

impl ShardState<'_> {
    fn stuck(&self, target: &Target) -> Option<Stuck> {
        let voters = self.voters().count();
        let alive = self.voters().filter(|place| !self.goal.lost.contains(&place.node)).count();
        if voters == 0 {
            Some(Stuck::NoVoter)
        } else if alive * 2 <= voters {
            Some(Stuck::MajorityLost)
        } else if target.voters.difference(self.goal.lost).count() * 2 <= target.voters.len() {
            // No target voter is left, or too many of them are lost to form a majority.
            Some(Stuck::NowhereToGo)
        } else if self.damaged().next().is_some() && self.removable_damaged().is_none() {
            Some(Stuck::Damaged)
        } else {
            None
        }
    }

    fn next_step(&self, target: &Target) -> Option<Step> {
        let shard = self.shard;
        let canceled = self.learners().find(|place| self.goal.wanted.is_canceled(place.replica));
        if let Some(place) = canceled.or_else(|| self.removable_damaged()) {
            return Some(Step::Remove { shard, replica: place.replica });
        }
        let unwanted = self.learners().filter(|place| !target.holds(place.node));
        let removals = unwanted.map(|place| Step::Remove { shard, replica: place.replica });
        let mut steps: Vec<Step> = removals.chain(self.change_of_voters(target)).collect();
        // A step that only waits for a replica to catch up is no reason to start another copy. A
        // replica that must leave may never catch up, for example because its disk is full.
        let leaving = self.replicas.iter().filter(|place| !target.holds(place.node));
        let stalled = leaving.map(|place| place.replica).filter(|it| self.goal.behind.contains(it));
        let stalled = stalled.collect();
        steps.retain(|step| self.leaves_enough(step, target, &stalled));
        if steps.is_empty() {
            return self.missing_copy(target).map(|node| Step::AddLearner { shard, node });
        }
        steps.into_iter().find(|step| self.leaves_enough(step, target, self.goal.behind))
    }

    /// Whether the shard can spare the replica that a step removes, if it removes one.
    fn leaves_enough(&self, step: &Step, target: &Target, behind: &BTreeSet<ReplicaId>) -> bool {
        let (Step::Remove { replica, .. } | Step::Replace { remove: replica, .. }) = step else {
            return true;
        };
        let Some(leaving) = self.replicas.iter().find(|place| place.replica == *replica) else {
            return true;
        };
        // A retiring node only loses its vote.
        if self.is_given_up(leaving) || self.goal.retiring.contains(&leaving.node) {
            return true;
        }
        let is_good = |place: &ReplicaPlace| {
            !behind.contains(&place.replica) && !self.goal.absent.contains(&place.node)
        };
        // Two voters that lag must not wait for each other to be replaced.
        let counts = |place: &&ReplicaPlace| {
            place.replica != *replica
                && !self.is_given_up(place)
                && !self.goal.damaged.contains(&place.replica)
                && (is_good(place) || (place.role == Role::Voter && !is_good(leaving)))
        };
        let holders = target.voters.iter().chain(&target.learners);
        let needed = holders.filter(|node| !self.goal.lost.contains(node)).count();
        self.replicas.iter().filter(counts).count() >= needed.min(self.goal.wanted.replicas())
    }

    fn is_given_up(&self, place: &ReplicaPlace) -> bool {
        self.goal.lost.contains(&place.node)
            || self.goal.absent.contains(&place.node) && self.goal.draining.contains(&place.node)
    }

    /// Whether a step takes away a vote, or a live replica that the shard does not have to spare.
    fn is_weakened_by(&self, step: &Step) -> bool {
        match step {
            Step::Demote { .. } => true,
            Step::Replace { remove, .. } => {
                let mut live = self.voters().filter(|place| !self.goal.lost.contains(&place.node));
                self.replicas.len() <= self.goal.wanted.replicas()
                    && live.any(|place| place.replica == *remove)
            }
            Step::AddLearner { .. } | Step::Promote { .. } | Step::Remove { .. } => false,
        }
    }

    /// Returns a damaged learner, or a damaged voter if the remaining voters have a majority without
    /// it. The replica is then rebuilt like any missing one, possibly on the same node.
    fn removable_damaged(&self) -> Option<&ReplicaPlace> {
        let is_damaged = |place: &&ReplicaPlace| self.goal.damaged.contains(&place.replica);
        let voters = self.voters().count();
        let is_whole =
            |place: &&ReplicaPlace| !is_damaged(place) && !self.goal.lost.contains(&place.node);
        let has_majority_without_one = self.voters().filter(is_whole).count() * 2 > voters - 1;
        self.learners().chain(self.voters().filter(|_| has_majority_without_one)).find(is_damaged)
    }

    fn damaged(&self) -> impl Iterator<Item = &ReplicaPlace> {
        self.replicas.iter().filter(|place| self.goal.damaged.contains(&place.replica))
    }

    /// Returns the next change of voters that is possible with the existing learners.
    fn change_of_voters(&self, target: &Target) -> Option<Step> {
        let shard = self.shard;
        let incoming: Vec<ReplicaId> = self
            .learners()
            .filter(|place| target.voters.contains(&place.node))
            .filter(|place| !self.goal.absent.contains(&place.node))
            .map(|place| place.replica)
            .collect();
        let outgoing = self.outgoing(target);
        let voters = self.voters().count();
        // One change makes an even number of voters odd, and two keep an odd number odd.
        let together = if voters.is_multiple_of(2) { 1 } else { 2 };
        if voters < target.voters.len() {
            let replicas = incoming.get(..together)?.to_vec();
            return Some(Step::Promote { shard, replicas });
        }
        match (incoming.first(), outgoing.first()) {
            (Some(add), Some(remove)) => Some(Step::Replace { shard, add: *add, remove: *remove }),
            (None, _) if voters > target.voters.len() && self.has_voters_of(target) => {
                let replicas = outgoing.get(..together)?.to_vec();
                Some(Step::Demote { shard, replicas })
            }
            _ => None,
        }
    }

    /// Whether all target voters already vote.
    fn has_voters_of(&self, target: &Target) -> bool {
        target.voters.iter().all(|node| self.voters().any(|place| place.node == *node))
    }

    /// The voters that should not vote and may go now: lost ones first, then those of draining
    /// nodes.
    fn outgoing(&self, target: &Target) -> Vec<ReplicaId> {
        let is_away = |place: &ReplicaPlace| self.goal.absent.contains(&place.node);
        let is_given_up = |place: &ReplicaPlace| self.is_given_up(place);
        let is_one_awaited = self.voters().any(|place| is_away(place) && !is_given_up(place));
        let mut outgoing: Vec<&ReplicaPlace> = self
            .voters()
            .filter(|place| !target.voters.contains(&place.node))
            .filter(|place| !is_one_awaited || is_away(place) || is_given_up(place))
            .collect();
        outgoing.sort_by_key(|place| {
            let lost = self.goal.lost.contains(&place.node);
            let draining = self.goal.draining.contains(&place.node);
            (!lost, !draining, !target.holds(place.node), place.replica)
        });
        outgoing.into_iter().map(|place| place.replica).collect()
    }

    /// A node that should hold the shard and does not; future voters first.
    fn missing_copy(&self, target: &Target) -> Option<NodeId> {
        let held = |node: &NodeId| self.replicas.iter().any(|place| place.node == *node);
        target.voters.iter().chain(&target.learners).find(|node| !held(node)).copied()
    }

    fn urgency(&self, target: &Target) -> Urgency {
        let on = |nodes: &BTreeSet<NodeId>| {
            self.replicas.iter().any(|place| nodes.contains(&place.node))
        };
        if self.voters().count() < target.voters.len()
            || on(self.goal.lost)
            || self.damaged().next().is_some()
        {
            Urgency::Repair
        } else if on(self.goal.draining) {
            Urgency::Drain
        } else {
            Urgency::Balance
        }
    }

    fn voters(&self) -> impl Iterator<Item = &ReplicaPlace> {
        self.replicas.iter().filter(|place| place.role == Role::Voter)
    }

    fn learners(&self) -> impl Iterator<Item = &ReplicaPlace> {
        self.replicas.iter().filter(|place| place.role == Role::Learner)
    }
}

#[cfg(test)]
mod tests;
