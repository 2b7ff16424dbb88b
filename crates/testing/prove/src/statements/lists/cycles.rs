//! Dependencies between transactions, and the search for their shortest cycle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::history::Key;

/// The position of a transaction in its history.
pub(super) type Id = usize;

/// Why one transaction must precede another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dependency {
    /// The second appended after the first.
    WriteWrite,
    /// The second read an item of the first.
    WriteRead,
    /// The first missed an item of the second.
    ReadWrite,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Edge {
    pub(super) from: Id,
    pub(super) to: Id,
    pub(super) dependency: Dependency,
    pub(super) key: Key,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cycles {
    Any,
    /// The cycles that snapshot isolation forbids (Cerone and Gotsman, 2016).
    WithoutAdjacentMisses,
}

/// A transaction, and whether the next edge must not be a miss.
type Position = (Id, bool);

impl Dependency {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::WriteWrite => "ww",
            Self::WriteRead => "wr",
            Self::ReadWrite => "rw",
        }
    }
}

impl Edge {
    pub(super) fn is_miss(&self) -> bool {
        self.dependency == Dependency::ReadWrite
    }
}

impl Cycles {
    pub(super) fn shortest(self, edges: &[Edge]) -> Option<Vec<Edge>> {
        let starts: BTreeSet<Id> = edges.iter().map(|edge| edge.from).collect();
        starts.into_iter().filter_map(|start| self.through(start, edges)).min_by_key(Vec::len)
    }

    /// Searches breadth first. A cycle without adjacent misses has an edge of another kind, so it
    /// is found from the end of that edge.
    pub(super) fn through(self, start: Id, edges: &[Edge]) -> Option<Vec<Edge>> {
        let goal = (start, false);
        let mut paths: BTreeMap<Position, Vec<Edge>> = BTreeMap::new();
        let mut queue = VecDeque::from([goal]);
        while let Some(position) = queue.pop_front() {
            let (id, follows_miss) = position;
            for edge in edges.iter().filter(|it| it.from == id && !(follows_miss && it.is_miss())) {
                let next = (edge.to, self == Self::WithoutAdjacentMisses && edge.is_miss());
                if paths.contains_key(&next) {
                    continue;
                }
                let mut path = paths.get(&position).cloned().unwrap_or_default();
                path.push(*edge);
                if next == goal {
                    return Some(path);
                }
                paths.insert(next, path);
                queue.push_back(next);
            }
        }
        None
    }
}
