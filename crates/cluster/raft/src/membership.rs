//! The members of a group, and how their majorities are computed.

use std::collections::{BTreeMap, BTreeSet};

use breccia_types::{NodeId, ReplicaId};

use crate::ballot::LogId;

/// The replicas of a group: voters, and learners, which only receive the log.
///
/// While the voters change, there is an old and a new set of them (joint consensus), and every
/// decision needs a majority of both.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    voters: Vec<BTreeSet<ReplicaId>>,
    nodes: BTreeMap<ReplicaId, NodeId>,
}

/// A membership, and the id of the entry that introduced it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredMembership {
    /// The id of the entry, or `None` if the replica does not know of any membership yet.
    pub log_id: Option<LogId>,
    /// The replicas.
    pub membership: Membership,
}

impl Membership {
    /// Creates a membership from the sets of voters and the node of each replica. Returns `None` if
    /// a voter has no node.
    #[must_use]
    pub fn new(
        voters: Vec<BTreeSet<ReplicaId>>,
        nodes: BTreeMap<ReplicaId, NodeId>,
    ) -> Option<Self> {
        let has_node = |voter: &ReplicaId| nodes.contains_key(voter);
        let is_sound = voters.iter().flatten().all(has_node);
        is_sound.then_some(Self { voters, nodes })
    }

    /// The sets of voters: one, or the old and the new one during a change. Empty if the membership
    /// is unknown.
    #[must_use]
    pub fn voter_sets(&self) -> &[BTreeSet<ReplicaId>] {
        &self.voters
    }

    /// All replicas and their nodes.
    #[must_use]
    pub const fn nodes(&self) -> &BTreeMap<ReplicaId, NodeId> {
        &self.nodes
    }

    /// All replicas that vote in any set.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<ReplicaId> {
        self.voters.iter().flatten().copied().collect()
    }

    /// Whether a replica votes.
    #[must_use]
    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        self.voters.iter().any(|set| set.contains(&replica))
    }

    /// Whether the replica is the only voter.
    #[must_use]
    pub fn is_alone(&self, replica: ReplicaId) -> bool {
        !self.voters.is_empty()
            && self.voters.iter().all(|set| set.len() == 1 && set.contains(&replica))
    }

    /// Whether the voters are being changed.
    #[must_use]
    pub const fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }

    /// The highest value that a majority of each set has reached, or `None` if there are no voters.
    pub(crate) fn reached<T: Ord + Copy>(&self, of: impl Fn(ReplicaId) -> T) -> Option<T> {
        let of_set = |set: &BTreeSet<ReplicaId>| {
            let mut values: Vec<T> = set.iter().map(|voter| of(*voter)).collect();
            values.sort_unstable_by(|one, other| other.cmp(one));
            values.get(set.len() / 2).copied()
        };
        let each: Option<Vec<T>> = self.voters.iter().map(of_set).collect();
        each?.into_iter().min()
    }

    /// Whether `replicas` includes a majority of each set.
    pub(crate) fn is_majority(&self, replicas: &BTreeSet<ReplicaId>) -> bool {
        self.reached(|voter| replicas.contains(&voter)) == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership(sets: &[&[u64]]) -> Membership {
        let set = |ids: &&[u64]| ids.iter().copied().map(ReplicaId::new).collect();
        let nodes = (1..=9).map(|id| (ReplicaId::new(id), NodeId::new(id))).collect();
        Membership::new(sets.iter().map(set).collect(), nodes).expect("every voter has a node")
    }

    #[test]
    fn a_majority_is_one_of_each_set() {
        for (sets, has, expected) in [
            (&[&[1][..]][..], &[1][..], true),
            (&[&[1, 2]], &[1], false),
            (&[&[1, 2, 3]], &[1, 3], true),
            (&[&[1, 2, 3, 4]], &[1, 3], false),
            (&[&[1, 2, 3], &[3, 4, 5]], &[1, 2, 3], false),
            (&[&[1, 2, 3], &[3, 4, 5]], &[1, 3, 5], true),
            (&[], &[1, 2, 3], false),
            (&[&[]], &[1, 2, 3], false),
        ] {
            let has = has.iter().copied().map(ReplicaId::new).collect();
            assert_eq!(membership(sets).is_majority(&has), expected, "{sets:?} {has:?}");
        }
    }

    #[test]
    fn what_a_majority_reached_is_the_least_of_both_sets() {
        let reached = |sets: &[&[u64]]| membership(sets).reached(ReplicaId::get);
        assert_eq!(reached(&[&[1, 2, 9]]), Some(2));
        assert_eq!(reached(&[&[1, 2, 8, 9]]), Some(2));
        assert_eq!(reached(&[&[1, 2, 3], &[7, 8, 9]]), Some(2));
        assert_eq!(reached(&[]), None);
    }

    #[test]
    fn a_voter_without_a_node_is_refused() {
        let voters = vec![BTreeSet::from([ReplicaId::new(1)])];
        assert_eq!(Membership::new(voters, BTreeMap::new()), None);
    }
}
