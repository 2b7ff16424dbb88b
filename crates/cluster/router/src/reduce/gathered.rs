//! The combined result of a set of shards, and its coverage.

use std::collections::BTreeSet;

use breccia_types::reduce::Part;
use breccia_types::{NodeId, ShardId};

/// The combined result of some shards, and the shards that could not be reduced.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Gathered {
    pub(crate) part: Part,
    /// The shards that the part covers, each in full and exactly once.
    pub(crate) covered: BTreeSet<ShardId>,
    pub(crate) missed: Vec<Missed>,
}

/// A shard that a node could not reduce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Missed {
    pub(crate) shard: ShardId,
    /// The node that failed to reduce the shard; `None` if the request may not have reached it.
    pub(crate) asked: Option<NodeId>,
    /// The shard's leader, as far as that node knows.
    pub(crate) leader: Option<NodeId>,
    pub(crate) reason: String,
}

impl Gathered {
    /// The result of one shard.
    pub(crate) fn one(shard: ShardId, part: Part) -> Self {
        Self { part, covered: BTreeSet::from([shard]), missed: Vec::new() }
    }

    /// An empty result in which these shards are missing.
    pub(crate) fn none(missed: Vec<Missed>) -> Self {
        Self { missed, ..Self::default() }
    }

    /// Whether this result accounts for each of these shards exactly once, and for no others.
    pub(crate) fn answers(&self, asked: impl IntoIterator<Item = ShardId>) -> bool {
        let asked: BTreeSet<ShardId> = asked.into_iter().collect();
        let missed: BTreeSet<ShardId> = self.missed.iter().map(|missed| missed.shard).collect();
        missed.len() == self.missed.len()
            && missed.is_disjoint(&self.covered)
            && missed.len() + self.covered.len() == asked.len()
            && missed.union(&self.covered).all(|shard| asked.contains(shard))
            && self.part.partial.is_some() != self.covered.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn missed(shard: u32) -> Missed {
        let (asked, leader) = (None, None);
        Missed { shard: ShardId::new(shard), asked, leader, reason: String::new() }
    }

    #[test]
    fn an_answer_speaks_of_every_shard_once_and_of_no_other() {
        let partial = Some(Bytes::from_static(b"p"));
        let part = Part { partial, ..Part::default() };
        for (covered, lost, asked, answers) in [
            (&[1, 2][..], &[3][..], &[1, 2, 3][..], true),
            (&[1, 2], &[], &[1, 2, 3], false),
            (&[1, 2], &[3], &[1, 2], false),
            (&[1, 2], &[2], &[1, 2], false),
            (&[1], &[2, 2], &[1, 2], false),
            (&[1, 4], &[], &[1, 2], false),
        ] {
            let gathered = Gathered {
                part: part.clone(),
                covered: covered.iter().copied().map(ShardId::new).collect(),
                missed: lost.iter().copied().map(missed).collect(),
            };
            let asked = asked.iter().copied().map(ShardId::new);
            assert_eq!(gathered.answers(asked), answers, "{gathered:?}");
        }
        let empty = Gathered::one(ShardId::new(1), Part::default());
        assert!(!empty.answers([ShardId::new(1)]), "a covered shard has a partial");
    }
}
