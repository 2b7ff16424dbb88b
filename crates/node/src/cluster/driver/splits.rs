//! Decides which shard to split and whether anything is in the way, and retires the parents of
//! finished splits.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::PlacementOf;
use breccia_ring::{Role, Split, SplitError};
use breccia_types::{NodeId, RequestError, ShardId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Driver;
use super::look::{Look, Watch};
use crate::cluster::control::{Answer, Ask, Control};
use crate::split::{BlockedSplit, SPLIT_WITHIN, SplitAt, SplitOutcome, SplitStatus};

/// The largest shard is split while there are fewer shards per node than this.
pub(super) const SHARDS_PER_NODE: usize = 4;
/// The size below which a shard is not split because of the number of nodes, in bytes.
pub(super) const SPREAD_BYTES_MIN: u64 = 1 << 30;
/// Sizes that differ by less than this are mostly noise, so the shard with more slots is split.
const SIZE_STEP_BYTES: u64 = 16 << 20;
/// The time after which a shard whose leader declined a split is sampled again.
const DECLINED_FOR: Duration = Duration::from_secs(10 * 60);

/// The driver repairs nothing while it waits for a split, so after a failed one it lets this many
/// times as long pass before the next.
const RETRY_FACTOR: u32 = 10;

/// The splits that leaders have declined for a lasting reason, and when.
#[derive(Clone, Default)]
pub(crate) struct DeclinedSplits(Arc<Mutex<BTreeMap<ShardId, (Instant, BlockedSplit)>>>);

impl DeclinedSplits {
    pub(super) fn get(&self, shard: ShardId) -> Option<BlockedSplit> {
        self.0.lock().get(&shard).map(|(_, blocked)| blocked.clone())
    }
}

/// A shard that is due, and either its leader or the reason why it cannot be split.
type DueSplit = (ShardId, SplitAt, Result<NodeId, BlockedSplit>);

impl Driver {
    /// Retires the parents of finished splits, or else splits one shard that is due. Returns whether
    /// the placement has changed.
    pub(super) async fn split_shards(
        &self,
        look: &Look,
        watch: &mut Watch,
    ) -> Result<bool, RequestError> {
        let placement = &look.state.placement;
        if let Some(split) = placement.splits().iter().find(|split| look.is_finished(split)) {
            tracing::info!(shard = %split.parent, "retiring the parent of a split");
            let next = placement.after_retiring(split.parent);
            return self.place(PlacementOf::Shards, placement.epoch().get(), &next).await;
        }
        if watch.split_from.is_some_and(|from| Instant::now() < from) {
            return Ok(false);
        }
        let mut due = look.due_splits(&self.control.declined_splits).into_iter();
        let Some((shard, at, Ok(leader))) = due.find(|(.., leader)| leader.is_ok()) else {
            return Ok(false);
        };
        Ok(self.seal(leader, shard, at, watch).await)
    }

    /// Has a leader split its shard, and returns whether it did.
    pub(super) async fn seal(
        &self,
        leader: NodeId,
        shard: ShardId,
        at: SplitAt,
        watch: &mut Watch,
    ) -> bool {
        let began = Instant::now();
        let answer = self.ask(leader, Ask::Seal { shard, at }, SPLIT_WITHIN).await;
        if !matches!(answer, Ok(Answer::Split { result: Ok(_) })) {
            watch.split_from = Some(Instant::now() + began.elapsed() * RETRY_FACTOR);
        }
        match answer {
            Ok(Answer::Split { result: Err(blocked) }) => {
                tracing::info!(%shard, reason = blocked.reason, "cannot split a shard");
                if blocked.advice.is_some() {
                    self.control.declined_splits.0.lock().insert(shard, (Instant::now(), blocked));
                }
                false
            }
            Ok(_) => true,
            Err(reason) => {
                tracing::info!(%shard, %reason, "cannot split a shard");
                false
            }
        }
    }
}

impl Control {
    /// Splits a shard at an operator's request, on the node whose driver is active.
    pub(crate) async fn split(
        &self,
        shard: ShardId,
        at: SplitAt,
    ) -> Result<SplitOutcome, BlockedSplit> {
        let for_now = |reason: &str| BlockedSplit::for_now(shard, reason);
        let look = self.latest_look.current(&self.admission.cluster).map_err(for_now)?;
        let leader = look.leader_to_split(shard, at)?;
        let node = self.reporter.node().ok_or_else(|| for_now("the node is still starting"))?;
        let answer = node.cluster().ask_node(leader, Ask::Seal { shard, at }, SPLIT_WITHIN).await;
        self.admission.waker.wake();
        match answer.map_err(|error| for_now(&error.to_string()))? {
            Answer::Split { result } => result,
            _ => Err(for_now("its leader sent an unexpected response")),
        }
    }

    /// Reports on splits, on the node whose driver is active.
    pub(crate) fn split_status(&self) -> Result<SplitStatus, &'static str> {
        let look = self.latest_look.current(&self.admission.cluster)?;
        let placement = &look.state.placement;
        let due = look.due_splits(&self.declined_splits).into_iter();
        Ok(SplitStatus {
            policy: look.state.split_policy,
            shards: placement.shard_count(),
            unfinished: placement.shards().map(|it| it.0).filter(|it| look.is_new(*it)).collect(),
            blocked: due.filter_map(|(.., leader)| leader.err()).collect(),
        })
    }
}

impl Look {
    /// Whether a shard results from a split that is not retired and trimmed yet. Its size on disk
    /// then includes that of its sibling.
    pub(super) fn is_new(&self, shard: ShardId) -> bool {
        self.state.placement.split_into(shard).is_some() || self.untrimmed.contains(&shard)
    }

    /// Whether the parent of a split is no longer needed: a majority of each child has its data, and
    /// so does every other replica whose node may return.
    fn is_finished(&self, split: &Split) -> bool {
        split.children.iter().all(|child| {
            let replicas = self.state.placement.replicas(*child);
            let voters = replicas.iter().filter(|place| place.role == Role::Voter);
            let filled = voters.clone().filter(|place| self.filled.contains(&place.replica));
            let is_awaited = |node| !self.lost.contains(node) && !self.unsettled.contains(node);
            filled.count() * 2 > voters.count()
                && replicas
                    .iter()
                    .all(|it| self.filled.contains(&it.replica) || !is_awaited(&it.node))
        })
    }

    /// The shards that the policy wants split, the largest first.
    fn due_splits(&self, declined: &DeclinedSplits) -> Vec<DueSplit> {
        let (policy, placement) = (self.state.split_policy, &self.state.placement);
        let bytes = |shard: &ShardId| self.led.get(shard).map_or(0, |(_, led)| led.bytes);
        let mut shards: Vec<_> = placement.shards().collect();
        shards.sort_by_key(|(id, slots)| Reverse((bytes(id) / SIZE_STEP_BYTES, slots.len())));
        let nodes = self.answering.difference(&self.draining).count();
        let mut is_requested = placement.shard_count() < policy.shards_min as usize;
        let mut is_spreading =
            policy.above_bytes.is_some() && placement.shard_count() < SHARDS_PER_NODE * nodes;
        let mut declined = declined.0.lock();
        declined.retain(|_, (since, _)| since.elapsed() < DECLINED_FOR);

        let mut due = Vec::new();
        for (shard, slots) in shards {
            let is_large = policy.above_bytes.is_some_and(|most| bytes(&shard) > most);
            let at = match (is_requested && slots.len() > 1, is_large) {
                (true, _) => SplitAt::Anywhere,
                (_, true) => SplitAt::Half,
                _ if is_spreading && bytes(&shard) >= SPREAD_BYTES_MIN => SplitAt::Half,
                _ => continue,
            };
            let leader = match declined.get(&shard).filter(|_| at == SplitAt::Half) {
                Some((_, blocked)) => Err(blocked.clone()),
                None => self.leader_to_split_unasked(shard, at),
            };
            // The largest shard is worth waiting for, unless an operator must step in.
            if !leader.as_ref().is_err_and(|blocked| blocked.advice.is_some()) {
                (is_requested, is_spreading) = (is_requested && at != SplitAt::Anywhere, false);
            }
            due.push((shard, at, leader));
        }
        due
    }

    /// Returns the leader of a shard, unless something prevents an automatic split.
    pub(super) fn leader_to_split_unasked(
        &self,
        shard: ShardId,
        at: SplitAt,
    ) -> Result<NodeId, BlockedSplit> {
        if self.is_new(shard) {
            return Err(BlockedSplit::for_now(shard, "it is being trimmed"));
        }
        // The disk space for one split says nothing about that for several.
        if self.state.placement.voters(shard).any(|node| self.trimming.contains(&node)) {
            return Err(BlockedSplit::for_now(shard, "one of its nodes is trimming another shard"));
        }
        self.leader_to_split(shard, at)
    }

    /// Returns the leader of a shard, unless something prevents a split.
    fn leader_to_split(&self, shard: ShardId, at: SplitAt) -> Result<NodeId, BlockedSplit> {
        let (state, placement) = (&self.state, &self.state.placement);
        let for_now = |reason: String| Err(BlockedSplit::for_now(shard, reason));
        let until = |reason: String, advice| Err(BlockedSplit::until(shard, reason, advice));
        match placement.check_split(shard, if let SplitAt::Slot(at) = at { Some(at) } else { None })
        {
            Ok(_) => {}
            Err(error @ SplitError::Unfinished { .. }) => return for_now(error.to_string()),
            Err(error @ SplitError::Slot { first, last, .. }) => {
                return until(error.to_string(), &format!("choose a slot from {first} to {last}"));
            }
            Err(error @ SplitError::OneSlot { .. }) => {
                return until(error.to_string(), "spread the data over more partition keys");
            }
            Err(error) => return until(error.to_string(), "`breccia shards` lists the shards"),
        }
        // Until then, the catalog does not say in which slots the entries of its indexes are.
        if let Some(service) = state.owners.values().find(|it| !state.schemas.contains_key(*it)) {
            let reason = format!("the service {service} has not recorded its schema");
            return until(reason, "run the service on a node of this cluster, or drop its tables");
        }
        if state.backups.running_since.is_some() {
            return for_now("a backup is running".to_owned());
        }
        let Some((leader, led)) = self.led.get(&shard) else {
            return for_now("it has no leader".to_owned());
        };
        for place in placement.replicas(shard) {
            let address = state.members.get(&place.node).map(|member| member.peer.clone());
            let node =
                address.filter(|it| !it.is_empty()).unwrap_or_else(|| place.node.to_string());
            let is_there = |split: &Split| placement.replica_on(split.parent, place.node).is_some();
            let free = self.free_bytes.get(&place.node).copied().unwrap_or(u64::MAX);
            if self.draining.contains(&place.node) {
                return for_now(format!("node {node} is being drained"));
            } else if !self.answering.contains(&place.node) {
                return for_now(format!("node {node} is not responding"));
            } else if self.damaged_files.contains(&(shard, place.replica)) {
                return until(
                    format!("its replica on node {node} is damaged"),
                    "run `breccia doctor`",
                );
            } else if led.is_changing || !led.has_caught_up(place.replica) {
                return for_now(format!("its replica on node {node} is being copied or is behind"));
            } else if placement.splits().iter().any(is_there) {
                return for_now(format!("node {node} is taking part in another split"));
            } else if free < led.bytes || self.read_only.contains(&place.node) {
                let (needed, free) = (led.bytes.div_ceil(1 << 20), free >> 20);
                let reason =
                    format!("it needs {needed} MiB free on node {node}, which has {free} MiB");
                return until(reason, "free disk space on that node, or add a node");
            }
        }
        Ok(*leader)
    }
}
