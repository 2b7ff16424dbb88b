//! Coordinates a cut: sends the rounds, and retries void attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_types::{NodeClock, NodeId, ReplicaId, ShardId};
use futures::future::join_all;
use tokio::runtime::Handle;

use super::hold::hold_limit;
use super::jobs::{COLLECT_WAIT, SETTLED_WITHIN};
use super::protocol::{Action, CutRequest, CutResponse, Failure, FailureKind, LogEnd, Prepared};
use super::{Cut, CutId};
use crate::base::digest::TableDigest;
use crate::base::view::ClusterView;
use crate::rpc::Rpc;

/// The number of attempts at a cut. With their pauses, they outlast an election.
const ATTEMPTS_MAX: u32 = 12;
/// The average pause after the first void attempt. Each further attempt adds as much.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a node may take to respond to a request that waits for no disk.
const RESPONSE_WITHIN: Duration = Duration::from_secs(4);
/// How long a node may take to flush its chosen replicas.
const FLUSHED_WITHIN: Duration = Duration::from_secs(120);

/// Makes cuts, and collects their results.
pub(crate) struct CutCoordinator {
    pub(crate) view: Arc<ClusterView>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) rpc: Rpc<CutRequest, CutResponse>,
}

/// A replica that takes part in a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub(crate) shard: ShardId,
    pub(crate) node: NodeId,
}

/// The cut to make.
pub(crate) struct CutPlan {
    /// The replicas to pin. Their shards are the ones that are cut.
    pub(crate) targets: Vec<Target>,
    pub(crate) action: Action,
    /// Whether an unavailable replica fails the cut. Otherwise the replica is left out.
    pub(crate) needs_all: bool,
}

/// A valid cut, whose actions have captured their states.
pub(crate) struct MadeCut {
    pub(crate) cut: Cut,
    /// The chosen replicas that were unavailable.
    pub(crate) left_out: BTreeMap<Target, Failure>,
    pub(crate) guard: CutGuard,
}

/// Tells the nodes to abandon a cut when it is dropped.
pub(crate) struct CutGuard {
    rpc: Rpc<CutRequest, CutResponse>,
    cut: CutId,
    nodes: BTreeSet<NodeId>,
}

/// The reason why an attempt is void.
struct Void {
    reason: String,
    /// The chosen replicas that were at fault.
    culprits: Vec<(Target, Failure)>,
    /// Whether the attempt took longer than writes could be held.
    is_overrun: bool,
}

type PerTarget<T> = Vec<(Target, T)>;

/// The results in one node's response, in the order of the requested shards.
type NodeResults<T> = Vec<Result<T, Failure>>;

/// The results of one round.
type Results<T> = PerTarget<Result<T, Failure>>;

impl CutCoordinator {
    /// Makes a cut. A chosen replica counts as unavailable if it cannot be prepared, or if it has
    /// voided two attempts.
    pub(crate) async fn make_cut(&self, plan: &CutPlan) -> Result<MadeCut, String> {
        let (mut left_out, mut suspects) = (BTreeMap::new(), BTreeSet::new());
        let mut reason = String::new();
        let mut overruns = 0;
        for attempt in 0..ATTEMPTS_MAX {
            // The random part keeps concurrent coordinators from colliding again.
            tokio::time::sleep((PAUSE * attempt).mul_f64(0.5 + rand::random::<f64>())).await;
            let targets = plan.targets.iter().filter(|target| !left_out.contains_key(*target));
            let targets: Vec<Target> = targets.copied().collect();
            let (prepared, failed) = partition(self.prepare_round(&targets, &plan.action).await);
            left_out.extend(failed);
            if let Some((target, failure)) = left_out.first_key_value().filter(|_| plan.needs_all) {
                return Err(self.describe_failure(*target, failure));
            }
            let void = match self.attempt_cut(&prepared, &plan.action, overruns).await {
                Ok((cut, guard)) => return Ok(MadeCut { cut, left_out, guard }),
                Err(void) => void,
            };
            tracing::info!(reason = void.reason, "a cut is void");
            reason = void.reason;
            overruns += u32::from(void.is_overrun);
            left_out.extend(void.culprits.into_iter().filter(|(at, _)| !suspects.insert(*at)));
        }
        Err(format!("cannot pause writes at a common point in {ATTEMPTS_MAX} attempts: {reason}"))
    }

    async fn prepare_round(&self, targets: &[Target], action: &Action) -> Results<Prepared> {
        let flush = *action == Action::Export;
        let within = if flush { FLUSHED_WITHIN } else { RESPONSE_WITHIN };
        let prepared = |response| match response {
            CutResponse::Prepared(results) => Some(results),
            _ => None,
        };
        self.round(targets, within, |shards| CutRequest::Prepare { shards, flush }, prepared).await
    }

    async fn attempt_cut(
        &self,
        prepared: &[(Target, Prepared)],
        action: &Action,
        overruns: u32,
    ) -> Result<(Cut, CutGuard), Void> {
        let leaders = leaders_of(prepared)?;
        let targets: Vec<Target> = prepared.iter().map(|(target, _)| *target).collect();
        let cut = CutId(rand::random());
        let nodes: BTreeSet<_> = leaders.iter().chain(&targets).map(|target| target.node).collect();
        let limit = hold_limit(self.round_trip(&nodes).await?, leaders.len(), overruns);
        let guard = CutGuard { rpc: Arc::clone(&self.rpc), cut, nodes };
        let began = Instant::now();
        let timed = |void: Void| Void { is_overrun: began.elapsed() >= limit, ..void };
        // The chosen replicas are not at fault if a leader fails.
        let of_leaders = |void: Void| timed(Void::new(void.reason));

        let close = |shards| CutRequest::Close { cut, shards, limit };
        let closed = |response| match response {
            CutResponse::Closed(results) => Some(results),
            _ => None,
        };
        let closed = self.round(&leaders, RESPONSE_WITHIN, close, closed).await;
        let ends = self.all_succeeded(closed).map_err(of_leaders)?;
        let timestamp = ends.iter().map(|end| end.timestamp).fold(self.clock.now(), Ord::max);
        let ends: BTreeMap<ShardId, LogEnd> = ends.into_iter().map(|it| (it.shard, it)).collect();
        let ends_of = |shards: Vec<ShardId>| -> Vec<LogEnd> {
            shards.iter().filter_map(|shard| ends.get(shard).copied()).collect()
        };

        let pin = |shards| CutRequest::Pin { cut, ends: ends_of(shards), action: action.clone() };
        self.all_succeeded(self.round(&targets, RESPONSE_WITHIN, pin, done).await)
            .map_err(timed)?;

        let open = |shards| CutRequest::Open { cut, ends: ends_of(shards) };
        let opened = self.round(&leaders, RESPONSE_WITHIN, open, done).await;
        self.all_succeeded(opened).map_err(of_leaders)?;
        let until_open = began.elapsed();

        let settle = |shards| CutRequest::Settle { cut, shards };
        let within = SETTLED_WITHIN + RESPONSE_WITHIN;
        self.all_succeeded(self.round(&targets, within, settle, done).await)?;
        // A pinned leader acknowledges no writes until its state is captured.
        let pins_leader = targets.iter().any(|target| leaders.binary_search(target).is_ok());
        let held = if pins_leader { began.elapsed() } else { until_open };
        Ok((Cut { id: cut, timestamp, held }, guard))
    }

    /// Measures the round trip to the slowest node. An unreachable leader thus voids the attempt
    /// before any write is held.
    async fn round_trip(&self, nodes: &BTreeSet<NodeId>) -> Result<Duration, Void> {
        let began = Instant::now();
        let mut asking = Vec::with_capacity(nodes.len());
        for node in nodes {
            let request = CutRequest::Prepare { shards: Vec::new(), flush: false };
            asking.push(self.ask_about_cut(*node, request, RESPONSE_WITHIN));
        }
        let responses = join_all(asking).await;
        for (node, response) in nodes.iter().zip(responses) {
            if let Err(failure) = response {
                return Err(Void::new(format!("node {}: {}", self.name_of(*node), failure.reason)));
            }
        }
        Ok(began.elapsed())
    }

    /// Sends one request to each node of the targets, and returns a result for every target.
    async fn round<T>(
        &self,
        targets: &[Target],
        within: Duration,
        request: impl Fn(Vec<ShardId>) -> CutRequest,
        results_of: fn(CutResponse) -> Option<NodeResults<T>>,
    ) -> Results<T> {
        let mut by_node: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for target in targets {
            by_node.entry(target.node).or_default().push(target.shard);
        }
        let mut asking = Vec::with_capacity(by_node.len());
        for (node, shards) in &by_node {
            asking.push(self.ask_about_cut(*node, request(shards.clone()), within));
        }
        let responses = join_all(asking).await;
        let mut all = Vec::with_capacity(targets.len());
        for ((node, shards), response) in by_node.into_iter().zip(responses) {
            let results = response.and_then(|response| {
                results_of(response).filter(|it| it.len() == shards.len()).ok_or_else(unexpected)
            });
            let targets = shards.into_iter().map(|shard| Target { shard, node });
            match results {
                Ok(results) => all.extend(targets.zip(results)),
                Err(failure) => all.extend(targets.map(|target| (target, Err(failure.clone())))),
            }
        }
        all
    }

    fn all_succeeded<T>(&self, results: Results<T>) -> Result<Vec<T>, Void> {
        let (succeeded, mut culprits) = partition(results);
        let Some((target, failure)) = culprits.first() else {
            return Ok(succeeded.into_iter().map(|(_, value)| value).collect());
        };
        let reason = self.describe_failure(*target, failure);
        culprits.retain(|(_, failure)| failure.kind != FailureKind::Conflict);
        Err(Void { culprits, ..Void::new(reason) })
    }

    fn describe_failure(&self, Target { shard, node }: Target, failure: &Failure) -> String {
        format!("the replica of shard {shard} on node {}: {}", self.name_of(node), failure.reason)
    }

    fn name_of(&self, node: NodeId) -> String {
        let address =
            self.view.member(node).map(|member| member.peer).filter(|peer| !peer.is_empty());
        address.unwrap_or_else(|| node.to_string())
    }

    /// Waits for the digests of a replica that was pinned with [`Action::Digest`], for as long as
    /// its node responds. The caller sets the deadline.
    pub(crate) async fn collect_digests(
        &self,
        cut: CutId,
        Target { shard, node }: Target,
    ) -> Result<Vec<TableDigest>, Failure> {
        let within = COLLECT_WAIT + RESPONSE_WITHIN;
        let mut has_failed = false;
        loop {
            match self.ask_about_cut(node, CutRequest::Collect { cut, shard }, within).await {
                Ok(CutResponse::Pending) => has_failed = false,
                Ok(CutResponse::Collected(result)) => return result,
                Ok(_) => return Err(unexpected()),
                Err(failure) if has_failed => return Err(failure),
                // One lost message should not waste a long computation.
                Err(_) => {
                    has_failed = true;
                    tokio::time::sleep(COLLECT_WAIT).await;
                }
            }
        }
    }

    /// Tells a node to take a replica out of service.
    pub(crate) async fn request_quarantine(
        &self,
        Target { shard, node }: Target,
        replica: ReplicaId,
    ) -> Result<(), Failure> {
        let request = CutRequest::Quarantine { shard, replica };
        self.ask_about_cut(node, request, RESPONSE_WITHIN).await.map(drop)
    }

    async fn ask_about_cut(
        &self,
        node: NodeId,
        request: CutRequest,
        within: Duration,
    ) -> Result<CutResponse, Failure> {
        (self.rpc)(node, request, within).await.map_err(Failure::unavailable)
    }
}

/// The leader of each shard, according to the replica with the highest term that knows one. The
/// result is sorted.
fn leaders_of(prepared: &[(Target, Prepared)]) -> Result<Vec<Target>, Void> {
    let mut known: BTreeMap<ShardId, Option<(u64, NodeId)>> = BTreeMap::new();
    for (target, replica) in prepared {
        let best = known.entry(target.shard).or_default();
        *best = (*best).max(replica.leader.map(|node| (replica.term, node)));
    }
    let leader = |(shard, best)| match best {
        Some((_, node)) => Ok(Target { shard, node }),
        None => Err(Void::new(format!("shard {shard} has no leader"))),
    };
    known.into_iter().map(leader).collect()
}

fn partition<T>(results: Results<T>) -> (PerTarget<T>, PerTarget<Failure>) {
    let (mut succeeded, mut failed) = (Vec::new(), Vec::new());
    for (target, result) in results {
        match result {
            Ok(value) => succeeded.push((target, value)),
            Err(failure) => failed.push((target, failure)),
        }
    }
    (succeeded, failed)
}

fn done(response: CutResponse) -> Option<NodeResults<()>> {
    let CutResponse::Done(failures) = response else { return None };
    Some(failures.into_iter().map(|failure| failure.map_or(Ok(()), Err)).collect())
}

fn unexpected() -> Failure {
    Failure::unavailable("the node sent an unexpected response")
}

impl Void {
    const fn new(reason: String) -> Self {
        Self { reason, culprits: Vec::new(), is_overrun: false }
    }
}

impl Drop for CutGuard {
    fn drop(&mut self) {
        let Ok(runtime) = Handle::try_current() else { return };
        for node in std::mem::take(&mut self.nodes) {
            // If the request is lost, the node's part of the cut expires.
            runtime.spawn((self.rpc)(node, CutRequest::Abandon { cut: self.cut }, RESPONSE_WITHIN));
        }
    }
}
