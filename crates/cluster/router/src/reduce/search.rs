//! Tracks the shards that a reduction has not covered yet, and chooses a node for each.

use std::collections::BTreeMap;

use breccia_types::reduce::MissingShard;
use breccia_types::{NodeId, ShardId};

use super::ReducerState;
use super::gathered::{Gathered, Missed};
use super::plan::Task;
use crate::route::{Consistency, Hint, Journey, Route, decide};

/// The shards that are not covered yet.
pub(super) struct Search {
    shards: BTreeMap<ShardId, Sought>,
    /// Whether any replica may serve the read, in which case each can fail for a different reason.
    is_stale: bool,
}

/// A shard that is not covered yet.
#[derive(Default)]
struct Sought {
    /// Nodes that have failed to reduce the shard since the last pause.
    tried: Vec<NodeId>,
    /// Why the last attempt failed; in a stale read, the last attempt at each node.
    reasons: BTreeMap<Option<NodeId>, String>,
}

impl Sought {
    fn reason(&self) -> String {
        if self.reasons.is_empty() {
            return "its leader is not known".to_owned();
        }
        let reasons = self.reasons.iter().map(|(node, reason)| match node {
            Some(node) if !reason.starts_with(&node.to_string()) => format!("{node}: {reason}"),
            _ => reason.clone(),
        });
        reasons.collect::<Vec<_>>().join("; ")
    }
}

impl Search {
    pub(super) fn new(shards: &[ShardId], wanted: Consistency) -> Self {
        let shards = shards.iter().map(|shard| (*shard, Sought::default())).collect();
        Self { shards, is_stale: wanted.is_stale() }
    }

    /// Records the results of a round.
    pub(super) fn after(&mut self, gathered: &Gathered) {
        self.shards.retain(|shard, _| !gathered.covered.contains(shard));
        for missed in &gathered.missed {
            if let Some(sought) = self.shards.get_mut(&missed.shard) {
                sought.tried.extend(missed.asked);
                let node = missed.asked.filter(|_| self.is_stale);
                sought.reasons.insert(node, missed.reason.clone());
            }
        }
    }

    /// Assigns each shard to this node or to another node. When no shard has an untried node left,
    /// the caller pauses, and all nodes become candidates again. All shards are reset together,
    /// because shards that were reset at different times might never reach a pause.
    fn assign(
        &mut self,
        decide: impl Fn(ShardId, &[NodeId]) -> Route,
    ) -> (Vec<ShardId>, Vec<Task>) {
        let mut own = Vec::new();
        let mut others: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for (shard, sought) in &self.shards {
            match decide(*shard, &sought.tried) {
                Route::Here => own.push(*shard),
                Route::Forward { to, .. } => others.entry(to).or_default().push(*shard),
                Route::Refuse(_) => {}
            }
        }
        if own.is_empty() && others.is_empty() {
            self.shards.values_mut().for_each(|sought| sought.tried.clear());
        }
        let tasks = others.into_iter().map(|(node, shards)| Task { node, shards });
        (own, tasks.collect())
    }

    /// Returns a shard that is not covered yet and meets a condition.
    pub(super) fn find(&self, is_it: impl Fn(ShardId) -> bool) -> Option<ShardId> {
        self.shards.keys().copied().find(|shard| is_it(*shard))
    }

    /// Searches for other shards instead of one that has ended.
    pub(super) fn replace(&mut self, ended: ShardId, successors: Vec<ShardId>) {
        self.shards.remove(&ended);
        self.shards.extend(successors.into_iter().map(|shard| (shard, Sought::default())));
    }

    pub(super) fn is_over(&self) -> bool {
        self.shards.is_empty()
    }

    /// The shards that are still missing when the reduction ends.
    pub(super) fn into_missing(self) -> Vec<MissingShard> {
        let missing = self.shards.into_iter();
        missing.map(|(shard, sought)| MissingShard { shard, reason: sought.reason() }).collect()
    }
}

impl ReducerState {
    /// Assigns each shard to this node or to another node.
    pub(super) fn assign(
        &self,
        search: &mut Search,
        wanted: Consistency,
    ) -> (Vec<ShardId>, Vec<Task>) {
        search.assign(|shard, tried| {
            self.router.0.view(shard, tried, |view| decide(&view, &Journey::Starts, wanted))
        })
    }

    /// Records the leaders that replicas reported for the missed shards.
    pub(super) fn learn(&self, missed: &[Missed]) {
        let router = &self.router.0;
        for Missed { shard, asked, leader, .. } in missed {
            if let Some(asked) = *asked {
                let epoch = router.placements.borrow().epoch(*shard);
                let hint = leader.map(|leader| Hint { leader, epoch });
                router.on_wrong_owner(asked, *shard, hint);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::Reason;

    #[test]
    fn shards_whose_replicas_are_tried_out_of_step_are_left_alone_together() {
        let holders = [(ShardId::new(0), 1..=2), (ShardId::new(1), 1..=3)];
        let mut search =
            Search::new(&holders.clone().map(|(shard, _)| shard), Consistency::Linearizable);
        let decide = |shard: ShardId, tried: &[NodeId]| {
            let (_, holders) = holders.iter().find(|(held, _)| *held == shard).expect("a shard");
            let mut holders = holders.clone().map(NodeId::new);
            let next = holders.find(|node| !tried.contains(node));
            next.map_or(Route::Refuse(Reason::Exhausted), |to| Route::Forward { to, hops_left: 0 })
        };
        let mut asked = Vec::new();
        for _ in 0..8 {
            let (_, tasks) = search.assign(decide);
            asked.push(tasks.iter().map(|task| task.shards.len()).sum::<usize>());
            let missed = tasks.into_iter().flat_map(|Task { node, shards }| {
                let reason = String::new;
                shards.into_iter().map(move |shard| Missed {
                    shard,
                    asked: Some(node),
                    leader: None,
                    reason: reason(),
                })
            });
            search.after(&Gathered::none(missed.collect()));
        }
        assert_eq!(asked, [2, 2, 1, 0, 2, 2, 1, 0], "after each fourth round there is a pause");
    }
}
