//! Moves leaders by their number and by their load, and chooses where to split a busy shard.
//!
//! A node's load is the rate of requests for the shards that it leads, and its share is the part of
//! the total that its weight calls for. Two rules move leaders:
//!
//! - By count, as [`spread_leaders`] proposes, but only if the receiver stays near its share, or
//!   ends up less busy than the sender was.
//! - By load, from a node that is well above its share, if the receiver ends up clearly less busy
//!   than the sender was.
//!
//! Neither rule allows the reverse of a move that the other has made, and the gaps between their
//! thresholds absorb the noise of sampling. No decision depends on an earlier one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use breccia_types::{NodeId, ShardId};

use crate::hash_ring::Weight;
use crate::leaders::{LeaderChoice, spread_leaders};

/// The requests per second up to which a node is never overloaded.
pub const RATE_MIN: u64 = 20;

/// A node is overloaded above this percentage of its share.
const OVERLOADED_PERCENT: u128 = 125;
/// A node's shards may be split above this percentage of its share.
const SPLIT_PERCENT: u128 = 135;
/// Moves by count may fill a node up to this percentage of its share.
const FILLED_PERCENT: u128 = 110;

/// How busy a move by count may leave a filled receiver, in percent of the sender before it.
const COUNT_RECEIVER_PERCENT: u128 = 95;
/// How busy a move by load may leave the receiver, in percent of the sender before it.
const LOAD_RECEIVER_PERCENT: u128 = 90;
/// How busy the child of a split may leave the receiver, in percent of the sender before it.
const SPLIT_RECEIVER_PERCENT: u128 = 85;

/// A shard is moved by load only if it has its leader's average load per shard divided by this.
const MOVED_DIVISOR: u128 = 4;
/// Each child of a split must get the parent's load divided by this.
const CHILD_DIVISOR: u128 = 4;
/// A split must relieve the leader of its load divided by this.
const RELIEF_DIVISOR: u128 = 2 * MOVED_DIVISOR;
/// The factor that keeps a load per weight precise as an integer.
const PRESSURE_SCALE: u128 = 1 << 20;

/// The sustained load of a cluster. The default is an idle cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Load {
    /// The requests per second for each shard that has any.
    pub rates: BTreeMap<ShardId, u64>,
    /// The requests per second up to which a node is not overloaded: [`RATE_MIN`], or more if lower
    /// rates are not measured precisely.
    pub rate_min: u64,
}

/// A transfer of a shard's leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderMove {
    /// The shard.
    pub shard: ShardId,
    /// The current leader.
    pub from: NodeId,
    /// The new leader.
    pub to: NodeId,
    /// The rule that calls for the transfer.
    pub cause: Cause,
}

/// The reason for a [`LeaderMove`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The leader has too many shards, or should have none.
    Count,
    /// The leader is overloaded.
    Load,
}

/// Returns the next transfers, at most one for each shard that has a leader. Those by count come
/// first. A node without a weight gives up its shards regardless of their load.
#[must_use]
pub fn balance_leaders(
    shards: &BTreeMap<ShardId, LeaderChoice>,
    weights: &BTreeMap<NodeId, Weight>,
    load: &Load,
) -> Vec<LeaderMove> {
    let mut balance = Balance::new(shards, weights, load);
    let mut moves = balance.move_by_count();
    for node in balance.overloaded() {
        while let Some(next) = balance.best_move_off(node) {
            balance.apply(next);
            moves.push(next);
        }
    }
    moves
}

/// The distribution of a load over the leaders.
#[derive(Debug)]
pub struct Balance<'a> {
    shards: &'a BTreeMap<ShardId, LeaderChoice>,
    weights: &'a BTreeMap<NodeId, Weight>,
    load: &'a Load,
    nodes: BTreeMap<NodeId, Leader>,
    moved: BTreeSet<ShardId>,
    total_rate: u128,
    total_weight: u128,
}

#[derive(Debug, Default)]
struct Leader {
    shards: BTreeSet<ShardId>,
    rate: u128,
}

impl<'a> Balance<'a> {
    /// Attributes the load to the current leaders. `weights` has the nodes that may lead.
    #[must_use]
    pub fn new(
        shards: &'a BTreeMap<ShardId, LeaderChoice>,
        weights: &'a BTreeMap<NodeId, Weight>,
        load: &'a Load,
    ) -> Self {
        let mut nodes = BTreeMap::<NodeId, Leader>::new();
        for (shard, choice) in shards {
            let Some(node) = choice.leader else { continue };
            let leader = nodes.entry(node).or_default();
            leader.shards.insert(*shard);
            leader.rate += u128::from(load.rates.get(shard).copied().unwrap_or(0));
        }
        let total_rate = load.rates.values().copied().map(u128::from).sum();
        let total_weight = weights.values().map(|weight| u128::from(weight.get())).sum();
        Self { shards, weights, load, nodes, moved: BTreeSet::new(), total_rate, total_weight }
    }

    /// Returns the requests per second for the shards that a node leads.
    #[must_use]
    pub fn rate(&self, node: NodeId) -> u64 {
        u64::try_from(self.node_rate(node)).unwrap_or(u64::MAX)
    }

    /// Returns the shards that a node leads, the busiest first.
    #[must_use]
    pub fn led_by(&self, node: NodeId) -> Vec<ShardId> {
        let led = self.nodes.get(&node).into_iter().flat_map(|leader| &leader.shards);
        let mut led: Vec<_> = led.copied().collect();
        led.sort_by_key(|shard| Reverse(self.shard_rate(*shard)));
        led
    }

    /// Returns the nodes that are well above their shares, the busiest first.
    #[must_use]
    pub fn overloaded(&self) -> Vec<NodeId> {
        let mut nodes: Vec<_> = self.weights.keys().copied().collect();
        nodes.retain(|node| self.exceeds(*node, self.node_rate(*node), OVERLOADED_PERCENT));
        nodes.sort_by_key(|node| Reverse(self.pressure(*node, self.node_rate(*node))));
        nodes
    }

    /// Whether a slot with this rate has most of the requests, or overloads its leader by itself.
    #[must_use]
    pub fn is_hot(&self, leader: NodeId, rate: u64) -> bool {
        let has_most = rate > self.load.rate_min && u128::from(rate) * 2 > self.total_rate;
        has_most || self.exceeds(leader, rate.into(), OVERLOADED_PERCENT)
    }

    /// Returns the transfer that relieves a node best, if the node is overloaded and one helps.
    #[must_use]
    pub fn best_move_off(&self, from: NodeId) -> Option<LeaderMove> {
        let leader = self.nodes.get(&from)?;
        if !self.exceeds(from, leader.rate, OVERLOADED_PERCENT) {
            return None;
        }
        let rate_min = leader.rate.div_ceil(MOVED_DIVISOR * leader.shards.len() as u128);
        let options = leader.shards.difference(&self.moved).filter_map(|shard| {
            let rate = Some(self.shard_rate(*shard)).filter(|rate| *rate >= rate_min)?;
            let after = |to: &NodeId| self.pressure(*to, self.node_rate(*to) + rate);
            let to = self.receivers(*shard).min_by_key(after)?;
            let peak = after(&to).max(self.pressure(from, leader.rate - rate));
            let helps = self.relieves(from, to, rate, LOAD_RECEIVER_PERCENT);
            helps.then_some((peak, rate, *shard, to))
        });
        options.min().map(|(_, _, shard, to)| LeaderMove { shard, from, to, cause: Cause::Load })
    }

    /// Returns the first slot of the upper child, if no transfer relieves the shard's leader, but the
    /// transfer of a child would. `slots` has the requests for the shard's slots in any period, in
    /// the order of the slots.
    #[must_use]
    pub fn split_point(&self, shard: ShardId, slots: &[(u16, u64)]) -> Option<u16> {
        let from = self.shards.get(&shard)?.leader?;
        let before = self.node_rate(from);
        if !self.exceeds(from, before, SPLIT_PERCENT) || self.best_move_off(from).is_some() {
            return None;
        }
        let to = self.receivers(shard).min_by_key(|to| self.pressure(*to, self.node_rate(*to)))?;
        // Halving would take four splits to spread one shard over three nodes. This takes two.
        let voters = || self.receivers(shard).chain([from]);
        let voters_rate: u128 = voters().map(|node| self.node_rate(node)).sum();
        let voters_weight: u128 = voters().map(|node| self.weight(node)).sum();
        let level = |node| voters_rate * self.weight(node) / voters_weight;
        let excess = before.saturating_sub(level(from));
        let ideal = excess.min(level(to).saturating_sub(self.node_rate(to)));

        let total: u128 = slots.iter().map(|(_, requests)| u128::from(*requests)).sum();
        let mut below = 0;
        let mut options = Vec::new();
        for ((last, requests), (next, _)) in slots.iter().zip(slots.iter().skip(1)) {
            below += u128::from(*requests);
            let smaller = below.min(total - below);
            let rate = (self.shard_rate(shard) * smaller).checked_div(total)?;
            if smaller * CHILD_DIVISOR >= total
                && rate * RELIEF_DIVISOR >= before
                && self.relieves(from, to, rate, SPLIT_RECEIVER_PERCENT)
            {
                options.push((rate.abs_diff(ideal), next - next.abs_diff(*last) / 2));
            }
        }
        options.into_iter().min().map(|(_, slot)| slot)
    }

    fn move_by_count(&mut self) -> Vec<LeaderMove> {
        let allowed = self.shards.iter().filter_map(|(shard, choice)| {
            let from = choice.leader?;
            let voters = choice.voters.iter().copied();
            let voters = voters.filter(|to| *to == from || self.may_count(*shard, from, *to));
            Some((*shard, LeaderChoice { voters: voters.collect(), leader: Some(from) }))
        });
        let mut moves = Vec::new();
        for (shard, to) in spread_leaders(&allowed.collect(), self.weights) {
            // The moves before this one may have filled the receiver.
            if let Some(from) = self.shards.get(&shard).and_then(|choice| choice.leader)
                && from != to
                && self.may_count(shard, from, to)
            {
                let next = LeaderMove { shard, from, to, cause: Cause::Count };
                self.apply(next);
                moves.push(next);
            }
        }
        moves
    }

    /// Whether the load allows a move by count.
    fn may_count(&self, shard: ShardId, from: NodeId, to: NodeId) -> bool {
        let rate = self.shard_rate(shard);
        if rate == 0 || !self.weights.contains_key(&from) {
            return true;
        }
        let filled = self.share(to, FILLED_PERCENT).max(u128::from(self.load.rate_min / 2));
        self.node_rate(to) + rate <= filled || self.relieves(from, to, rate, COUNT_RECEIVER_PERCENT)
    }

    fn apply(&mut self, LeaderMove { shard, from, to, .. }: LeaderMove) {
        let rate = self.shard_rate(shard);
        let sender = self.nodes.entry(from).or_default();
        sender.shards.remove(&shard);
        sender.rate -= rate;
        let receiver = self.nodes.entry(to).or_default();
        receiver.shards.insert(shard);
        receiver.rate += rate;
        self.moved.insert(shard);
    }

    /// The nodes that can take over a shard.
    fn receivers(&self, shard: ShardId) -> impl Iterator<Item = NodeId> {
        self.shards.get(&shard).into_iter().flat_map(|choice| {
            let others = choice.voters.iter().copied().filter(|node| Some(*node) != choice.leader);
            others.filter(|node| self.weights.contains_key(node))
        })
    }

    /// Whether moving `rate` leaves the receiver at most `percent` as busy as the sender is now.
    fn relieves(&self, from: NodeId, to: NodeId, rate: u128, percent: u128) -> bool {
        let after = self.pressure(to, self.node_rate(to) + rate);
        after * 100 <= self.pressure(from, self.node_rate(from)) * percent
    }

    fn exceeds(&self, node: NodeId, rate: u128, percent: u128) -> bool {
        self.weights.contains_key(&node)
            && rate > self.share(node, percent).max(self.load.rate_min.into())
    }

    /// A percentage of a node's share, in requests per second.
    fn share(&self, node: NodeId, percent: u128) -> u128 {
        self.total_rate * self.weight(node) * percent / (100 * self.total_weight).max(1)
    }

    /// How busy a rate makes a node, in a unit that is comparable between nodes.
    fn pressure(&self, node: NodeId, rate: u128) -> u128 {
        rate * PRESSURE_SCALE / self.weight(node).max(1)
    }

    fn weight(&self, node: NodeId) -> u128 {
        self.weights.get(&node).map_or(0, |weight| weight.get().into())
    }

    fn node_rate(&self, node: NodeId) -> u128 {
        self.nodes.get(&node).map_or(0, |leader| leader.rate)
    }

    fn shard_rate(&self, shard: ShardId) -> u128 {
        self.load.rates.get(&shard).copied().unwrap_or(0).into()
    }
}

#[cfg(test)]
mod tests;
