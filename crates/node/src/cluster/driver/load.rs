//! Collects the load of the cluster, splits busy shards, and explains what the driver does about
//! load. The decisions are in `breccia_ring::load`.
//!
//! Each node counts the requests that it receives by slot, and keeps the last minute. The counts
//! therefore survive transfers and splits, and a new driver sees the same load as the previous one.

mod measurement;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use breccia_activity::slots::{PERIOD_SECONDS, SlotPeriod};
use breccia_ring::load::{Balance, LeaderMove, Load};
use breccia_ring::{LeaderChoice, Placement, Weight};
use breccia_types::{NodeId, ShardId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::measurement::Measurement;
use super::Driver;
use super::look::{Look, Watch};
use super::splits::{DeclinedSplits, SHARDS_PER_NODE, SPREAD_BYTES_MIN};
use crate::cluster::control::{Answer, Ask};
use crate::split::SplitAt;

/// The interval at which the nodes that have received requests are asked for their samples.
const COLLECTED_EVERY: Duration = Duration::from_secs(PERIOD_SECONDS);
/// How long a node may take to send its samples.
const COLLECTED_WITHIN: Duration = Duration::from_secs(1);
/// How long the samples of a silent node are used, while its clients turn to other nodes.
const SAMPLES_KEPT_FOR: Duration = Duration::from_secs(25);
/// The number of an overloaded node's busiest shards that are considered for a split.
const SPLIT_CANDIDATES_MAX: usize = 4;
/// The number of shards per node from which none is split because of its load.
const SHARDS_PER_NODE_MAX: usize = 64;
/// The number of transfers and splits that a report lists.
const ACTIONS_MAX: usize = 16;

/// How requests are spread over the nodes, and what the placement driver does about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LoadReport {
    /// Whether leaders are moved and shards are split because of load.
    pub is_enabled: bool,
    /// The load of each node; empty if the cluster has no sustained load.
    pub nodes: Vec<LeaderLoad>,
    /// The hot slots, and the next step or the obstacle for each overloaded node.
    pub notes: Vec<String>,
    /// The latest transfers and splits since the meta shard last changed its leader, newest first.
    pub actions: Vec<LoadAction>,
}

/// The load of the shards that a node leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaderLoad {
    /// The node.
    pub node: NodeId,
    /// The number of data shards that the node leads.
    pub leaders: usize,
    /// The sustained rate of requests for those shards, whichever node received them.
    pub requests_per_second: u64,
}

/// A transfer or a split that was made because of load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LoadAction {
    /// The time since the action.
    pub age: Duration,
    /// The action and its reason.
    pub description: String,
}

/// The samples that the driver keeps between rounds.
#[derive(Default)]
pub(super) struct LoadWatch {
    pub(super) view: LoadView,
    samples: BTreeMap<NodeId, NodeSamples>,
    /// The nodes that have been asked since `asked_since`.
    asked: BTreeSet<NodeId>,
    asked_since: Option<Instant>,
    /// The number of splits that the measurement reflects.
    split_count: usize,
}

struct NodeSamples {
    received: Instant,
    periods: Vec<SlotPeriod>,
}

/// The load as one round sees it.
#[derive(Clone, Default)]
pub(super) struct LoadView {
    measured: Arc<Measurement>,
    actions: VecDeque<(Instant, Arc<str>)>,
}

/// The leaders and the nodes that could lead if all were healthy. A split is permanent, so it must
/// not make up for a node that is only restarting or behind.
struct Outlook {
    shards: BTreeMap<ShardId, LeaderChoice>,
    weights: BTreeMap<NodeId, Weight>,
}

/// A split that would relieve an overloaded node.
struct LoadSplit {
    shard: ShardId,
    slot: u16,
}

impl LoadView {
    /// Logs an action, and keeps it for reports.
    pub(super) fn record(&mut self, action: String) {
        tracing::info!(%action, "balanced the load");
        self.actions.push_front((Instant::now(), action.into()));
        self.actions.truncate(ACTIONS_MAX);
    }
}

impl Driver {
    /// Updates the measurement from the `busy` nodes, which have recently received requests.
    pub(super) async fn measure_load(
        &self,
        busy: &BTreeSet<NodeId>,
        placement: &Placement,
        watch: &mut LoadWatch,
    ) {
        let now = Instant::now();
        let mut is_outdated = watch.split_count != placement.split_count();
        if watch.asked_since.is_none_or(|since| now - since >= COLLECTED_EVERY) {
            watch.asked_since = Some(now);
            watch.asked.clear();
            is_outdated |= !watch.samples.is_empty();
            watch.samples.retain(|_, samples| now - samples.received < SAMPLES_KEPT_FOR);
        }
        let due = busy - &watch.asked;
        watch.asked.extend(&due);
        let asking = due
            .into_iter()
            .map(|node| async move { (node, self.ask(node, Ask::Load, COLLECTED_WITHIN).await) });
        for (node, answer) in join_all(asking).await {
            if let Ok(Answer::Load { periods }) = answer {
                watch.samples.insert(node, NodeSamples { received: now, periods });
                is_outdated = true;
            }
        }
        if is_outdated {
            let nodes = watch.samples.values().map(|samples| samples.periods.as_slice());
            watch.view.measured = Arc::new(Measurement::new(nodes, placement));
            watch.split_count = placement.split_count();
        }
    }

    /// Splits a shard of a node that no transfer can relieve. Returns whether it did.
    pub(super) async fn split_busy_shard(&self, look: &Look, watch: &mut Watch) -> bool {
        let Some(load) = look.balanced_load() else { return false };
        if !look.is_load_led() || watch.split_from.is_some_and(|from| Instant::now() < from) {
            return false;
        }
        let outlook = look.outlook();
        let balance = Balance::new(&outlook.shards, &outlook.weights, load);
        for node in balance.overloaded() {
            let Some(split) = look.load_split(&balance, node) else { continue };
            if look.check_load_split(&split, &self.control.declined_splits).is_err() {
                continue;
            }
            let LoadSplit { shard, slot } = split;
            let is_split = self.seal(node, shard, SplitAt::Slot(slot), watch).await;
            if is_split {
                watch.load.view.record(format!(
                    "split {shard} at slot {slot}, because {} had {} and no transfer helped",
                    look.address_of(node),
                    look.show_rate(balance.rate(node)),
                ));
            }
            return is_split;
        }
        false
    }
}

impl Look {
    /// The load to act on; `None` if there is none, or if balancing by load is off.
    pub(super) fn balanced_load(&self) -> Option<&Load> {
        let load = &self.load.measured.load;
        (self.state.balances_load() && !load.rates.is_empty()).then_some(load)
    }

    /// Whether every shard with load has a known leader. Otherwise, a node is busier than it seems.
    pub(super) fn is_load_led(&self) -> bool {
        self.load.measured.load.rates.keys().all(|shard| self.led.contains_key(shard))
    }

    /// Describes a completed transfer by load.
    pub(super) fn describe_move(&self, LeaderMove { shard, from, to, .. }: LeaderMove) -> String {
        let is_led = |shard: &ShardId| self.led.get(shard).is_some_and(|(node, _)| *node == from);
        let rates = self.load.measured.load.rates.iter();
        let rate = rates.filter(|(shard, _)| is_led(shard)).map(|(_, rate)| rate).sum();
        format!(
            "moved the leader of {shard} to {}, because {} had {}",
            self.address_of(to),
            self.address_of(from),
            self.show_rate(rate),
        )
    }

    /// Reports the load, with the reasons for what the driver does and does not do.
    pub(super) fn load_report(&self, declined: &DeclinedSplits) -> LoadReport {
        let actions = self.load.actions.iter();
        let actions = actions
            .map(|(at, text)| LoadAction { age: at.elapsed(), description: text.to_string() });
        let mut report = LoadReport {
            is_enabled: self.state.balances_load(),
            actions: actions.collect(),
            ..LoadReport::default()
        };
        let load = &self.load.measured.load;
        if load.rates.is_empty() {
            return report;
        }
        let outlook = self.outlook();
        let balance = Balance::new(&outlook.shards, &outlook.weights, load);
        for &node in self.state.members.keys() {
            let led = balance.led_by(node);
            let requests_per_second = balance.rate(node);
            report.nodes.push(LeaderLoad { node, leaders: led.len(), requests_per_second });
            for shard in led {
                let Some(slots) = self.state.placement.slot_range(shard) else { continue };
                let rates = self.load.measured.rates(slots);
                for (slot, rate) in rates.filter(|(_, rate)| balance.is_hot(node, *rate)) {
                    report.notes.push(format!(
                        "slot {slot} of {shard} has {}, and a slot cannot be divided; find its \
                         keys with `breccia stats`, and spread the requests over more slots",
                        self.show_rate(rate),
                    ));
                }
            }
        }
        for node in balance.overloaded() {
            report.notes.push(format!(
                "{} has {}; {}",
                self.address_of(node),
                self.show_rate(balance.rate(node)),
                self.describe_relief(&balance, node, declined),
            ));
        }
        report
    }

    fn describe_relief(
        &self,
        balance: &Balance<'_>,
        node: NodeId,
        declined: &DeclinedSplits,
    ) -> String {
        if !self.state.balances_load() {
            return "balancing by load is off; run `breccia balance on`".to_owned();
        }
        if !self.is_load_led() {
            return "balancing waits until every busy shard has a leader".to_owned();
        }
        if let Some(LeaderMove { shard, to, .. }) = balance.best_move_off(node) {
            let to = self.address_of(to);
            return format!("the leader of {shard} will move to {to} once that node is healthy");
        }
        let Some(split) = self.load_split(balance, node) else {
            return "no transfer or split would help enough".to_owned();
        };
        match self.check_load_split(&split, declined) {
            Ok(()) => format!("{} will be split at slot {}", split.shard, split.slot),
            Err(reason) => format!("splitting {} would help, but {reason}", split.shard),
        }
    }

    fn outlook(&self) -> Outlook {
        let data = self.led.iter().filter(|(shard, _)| **shard != ShardId::META);
        let shards = data.map(|(shard, (leader, _))| {
            let voters = self.state.placement.voters(*shard).collect();
            (*shard, LeaderChoice { voters, leader: Some(*leader) })
        });
        let shards: BTreeMap<_, LeaderChoice> = shards.collect();
        let nodes = shards.values().flat_map(|choice| &choice.voters).copied().filter(|node| {
            let is_gone = self.lost.contains(node) || self.draining.contains(node);
            !is_gone && !self.state.has_stepped_down(*node)
        });
        let weights = nodes.map(|node| (node, self.state.weight(node).unwrap_or_default()));
        let weights = weights.collect();
        Outlook { shards, weights }
    }

    fn load_split(&self, balance: &Balance<'_>, node: NodeId) -> Option<LoadSplit> {
        balance.led_by(node).into_iter().take(SPLIT_CANDIDATES_MAX).find_map(|shard| {
            let requests = self.load.measured.requests(self.state.placement.slot_range(shard)?);
            Some(LoadSplit { shard, slot: balance.split_point(shard, &requests)? })
        })
    }

    /// Returns the obstacle to a split, if there is one.
    fn check_load_split(&self, split: &LoadSplit, declined: &DeclinedSplits) -> Result<(), String> {
        let LoadSplit { shard, slot } = *split;
        let placement = &self.state.placement;
        if self.state.split_policy.above_bytes.is_none() {
            return Err("automatic splits are off; see `breccia split --above`".to_owned());
        }
        let nodes = self.answering.difference(&self.draining).count();
        if has_reached_split_limit(placement, &self.bytes, nodes) {
            return Err(format!(
                "the cluster has reached its limit for splits by load; to split it anyway, run \
                 `breccia split {shard} --at {slot}`"
            ));
        }
        let slots = placement.slot_range(shard);
        if !slots.is_some_and(|slots| self.load.measured.is_divided_by(&slots, slot)) {
            return Err("its load has not been steady for long enough".to_owned());
        }
        if placement.voters(shard).any(|node| self.passed_over.contains(&node)) {
            return Err("one of its nodes is unhealthy; run `breccia doctor`".to_owned());
        }
        let leader = match declined.get(shard) {
            Some(blocked) => Err(blocked),
            None => self.leader_to_split_unasked(shard, SplitAt::Slot(slot)),
        };
        leader.map(drop).map_err(|blocked| match blocked.advice {
            Some(advice) => format!("{}; {advice}", blocked.reason),
            None => blocked.reason,
        })
    }

    pub(super) fn address_of(&self, node: NodeId) -> String {
        let member = self.state.members.get(&node).filter(|member| !member.peer.is_empty());
        member.map_or_else(|| node.to_string(), |member| member.peer.clone())
    }

    fn show_rate(&self, rate: u64) -> String {
        let total: u64 = self.load.measured.load.rates.values().sum();
        format!("{} % of the requests ({rate}/s)", rate * 100 / total.max(1))
    }
}

/// Whether load may cause no more splits. Shards are never merged, so a load that wanders must not
/// leave ever more small ones behind.
fn has_reached_split_limit(
    placement: &Placement,
    bytes: &BTreeMap<ShardId, u64>,
    nodes: usize,
) -> bool {
    let small_children = placement.shards().filter(|(shard, _)| {
        placement.is_child(*shard) && bytes.get(shard).is_none_or(|size| *size < SPREAD_BYTES_MIN)
    });
    small_children.count() >= SHARDS_PER_NODE * nodes
        || placement.shard_count() >= SHARDS_PER_NODE_MAX * nodes
}

#[cfg(test)]
mod tests {
    use breccia_types::Epoch;

    use super::*;

    #[test]
    fn splits_by_load_end_until_the_children_grow_or_nodes_are_added() {
        let founded = |shards| Placement::founded_by(NodeId::new(1), Epoch::new(1), shards);
        let mut placement = founded(8).expect("a placement");
        let unknown = BTreeMap::new();
        for (shard, slot) in [(ShardId::new(0), 1_000), (ShardId::new(1), 3_000)] {
            assert!(!has_reached_split_limit(&placement, &unknown, 1));
            placement = placement.after_split(shard, slot).expect("splits").after_retiring(shard);
        }
        assert!(has_reached_split_limit(&placement, &unknown, 1));
        assert!(!has_reached_split_limit(&placement, &unknown, 2));
        let grown = placement.shards().map(|(shard, _)| (shard, SPREAD_BYTES_MIN)).collect();
        assert!(!has_reached_split_limit(&placement, &grown, 1));
        assert!(has_reached_split_limit(&founded(64).expect("a placement"), &unknown, 1));
    }
}
