//! Chooses the nodes that vote in the meta shard, and spreads them across the zones.
//!
//! A voter that is down remains a candidate until it is lost, and voters are preferred to other
//! nodes. An outage therefore changes nothing, and every change improves the spread.

use std::collections::BTreeSet;

use breccia_ring::Role;
use breccia_types::{Member, NodeId, ShardId};

use super::look::Look;

/// The maximum number of voters in the meta shard. Additional nodes follow it as learners.
pub(super) const META_VOTERS_MAX: usize = 5;
/// The number of voters where there cannot be five, or where only three survive a zone's loss.
const META_VOTERS_FEW: usize = 3;

/// A node that may vote.
#[derive(Debug, Clone, Copy)]
struct Candidate<'a> {
    node: NodeId,
    zone: &'a str,
    rank: Rank,
}

/// A candidate's current part in the meta shard, in the order of preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Leader,
    Voter,
    /// While a voter is down, no other voter may give up its vote.
    AbsentVoter,
    /// A learner that could be promoted now.
    Ready,
    Unready,
}

impl Look {
    /// Whether a member should have a replica of the meta shard.
    pub(super) fn follows_meta(&self, node: NodeId) -> bool {
        ![&self.lost, &self.unsettled, &self.left].iter().any(|nodes| nodes.contains(&node))
    }

    /// The nodes that should follow the meta shard without voting.
    pub(super) fn meta_learners(&self) -> BTreeSet<NodeId> {
        let followers = || self.state.members.values().filter(|it| self.follows_meta(it.node));
        let staying = followers().filter(|member| !self.draining.contains(&member.node));
        let candidates = staying.map(|member| self.meta_candidate(member)).collect();
        let places = self.state.meta_placement.replicas(ShardId::new(0));
        let awaits_voter = places.iter().any(|it| {
            it.role == Role::Voter && self.lost.contains(&it.node) && !self.left.contains(&it.node)
        });
        let voters = choose(candidates, self.state.settings.replicas, awaits_voter);
        followers().map(|member| member.node).filter(|node| !voters.contains(node)).collect()
    }

    fn meta_candidate<'a>(&self, member: &'a Member) -> Candidate<'a> {
        let node = member.node;
        let place = self.state.meta_placement.replica_on(ShardId::new(0), node);
        let votes = place.is_some_and(|place| place.role == Role::Voter);
        let is_healthy = self.answering.contains(&node) && !self.passed_over.contains(&node);
        let rank = match (place, self.led.get(&ShardId::META)) {
            (_, Some((leader, _))) if *leader == node => Rank::Leader,
            _ if votes && self.absent.contains(&node) => Rank::AbsentVoter,
            _ if votes => Rank::Voter,
            (Some(place), Some((_, led))) if is_healthy && led.has_caught_up(place.replica) => {
                Rank::Ready
            }
            _ => Rank::Unready,
        };
        Candidate { node, zone: &member.zone, rank }
    }
}

/// Chooses the voters. `replicas` is the setting for data shards. With `awaits_voter`, a lost voter
/// may return, and the planner keeps it to make an even number of voters odd.
fn choose(
    mut candidates: Vec<Candidate<'_>>,
    replicas: u8,
    awaits_voter: bool,
) -> BTreeSet<NodeId> {
    let is_labeled = candidates.iter().all(|candidate| !candidate.zone.is_empty());
    let mut chosen = Vec::new();
    while chosen.len() < META_VOTERS_MAX {
        let best = candidates.iter().copied().min_by_key(|it| {
            (it.rank == Rank::Unready, count_in(it.zone, &chosen), it.rank, it.node)
        });
        let Some(best) = best else { break };
        candidates.retain(|candidate| candidate.node != best.node);
        chosen.push(best);
    }
    let needs_few = if chosen.len() < META_VOTERS_MAX {
        !awaits_voter
    } else {
        // With five replicas, the operator expects the cluster to survive any two failed nodes.
        is_labeled
            && usize::from(replicas) < META_VOTERS_MAX
            && !survives_any_zone(&chosen)
            && chosen.get(..META_VOTERS_FEW).is_some_and(survives_any_zone)
    };
    if needs_few {
        chosen.truncate(META_VOTERS_FEW);
    }
    chosen.iter().map(|voter| voter.node).collect()
}

fn survives_any_zone(voters: &[Candidate<'_>]) -> bool {
    voters.iter().all(|voter| count_in(voter.zone, voters) * 2 < voters.len())
}

fn count_in(zone: &str, voters: &[Candidate<'_>]) -> usize {
    voters.iter().filter(|voter| voter.zone == zone).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a node: the initial of its rank, followed by its zone.
    fn candidates(nodes: &str) -> Vec<Candidate<'_>> {
        let candidates = (0..).zip(nodes.split(' ')).map(|(id, word)| {
            let (rank, zone) = word.split_at(1);
            let rank = match rank {
                "L" => Rank::Leader,
                "V" => Rank::Voter,
                "A" => Rank::AbsentVoter,
                "R" => Rank::Ready,
                _ => Rank::Unready,
            };
            Candidate { node: NodeId::new(id), zone, rank }
        });
        candidates.collect()
    }

    #[test]
    fn voters_are_spread_across_the_zones_with_the_fewest_changes_and_then_stay() {
        for (nodes, replicas, awaits_voter, expected) in [
            ("R V V V V L", 3, false, vec![1, 2, 3, 4, 5]),
            ("Va Va Va Va La Rb Rb Rc Rc", 3, false, vec![0, 4, 5, 6, 7]),
            ("Ra Rb Rc La Vb Vb Vc Vc", 3, false, vec![3, 4, 5, 6, 7]),
            ("La Va Va Va Va Rb Rb Rb", 3, false, vec![0, 1, 2, 5, 6]),
            // A node that is down or behind displaces no voter, but is awaited if it is needed.
            ("La Va Va Vb Vb Uc", 3, false, vec![0, 1, 2, 3, 4]),
            ("La Va Ab Ab Vc Ra Rc", 3, false, vec![0, 1, 2, 3, 4]),
            ("Aa Va Va Lb Vc Rb", 3, false, vec![1, 2, 3, 4, 5]),
            ("L V U", 3, false, vec![0, 1, 2]),
            ("La Va Vb Rc", 3, false, vec![0, 2, 3]),
            ("La Va Vb Vc", 3, true, vec![0, 1, 2, 3]),
            // Five voters would not survive the loss of zone a.
            ("La Va Va Vb Vc", 3, false, vec![0, 3, 4]),
            ("La Va Va Vb Vc", 5, false, vec![0, 1, 2, 3, 4]),
            ("L V V Vb Vc", 3, false, vec![0, 1, 2, 3, 4]),
        ] {
            let mut candidates = candidates(nodes);
            let voters = choose(candidates.clone(), replicas, awaits_voter);
            assert_eq!(
                voters.iter().map(|node| node.get()).collect::<Vec<_>>(),
                expected,
                "{nodes}"
            );
            for it in &mut candidates {
                let votes = voters.contains(&it.node);
                it.rank = if votes { Rank::Voter } else { it.rank.max(Rank::Ready) };
            }
            assert_eq!(choose(candidates, replicas, awaits_voter), voters, "{nodes}");
        }
    }
}
