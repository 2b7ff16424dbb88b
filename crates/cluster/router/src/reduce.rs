//! Reductions over all shards, which are distributed along a tree of nodes and combined on the way
//! back.
//!
//! The originating node determines the leader of each shard, and divides those nodes into at most
//! `fan_in` branches. The first node of a branch receives a request for its own shards and for the
//! rest of the branch, which it divides in the same way. Each node combines partials as they
//! arrive, so it holds no more than the partials that are in flight to it.
//!
//! A response lists the shards that it covers. It counts either in full or, if it is lost, late or
//! invalid, not at all; in that case all of its shards are retried. A shard is requested from one
//! node at a time, and the response to an abandoned request is never used, so no shard is counted
//! twice. When its stream closes, a node knows that the caller has stopped waiting, and stops its
//! own scans and those that it delegated.

mod branch;
mod gathered;
mod pinned;
mod plan;
mod search;
mod serve;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use breccia_transport::Method;
use breccia_types::limits::REDUCE_FAN_IN;
use breccia_types::reduce::{Coverage, Gaps, Meter, Order, Part, Progress};
use breccia_types::{Actor, RequestError, ShardId};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::time::{Instant, timeout_at};

use crate::attempt::Obstacle;
use crate::local::LocalError;
use crate::route::Consistency;
use crate::router::{Router, last_try};
use gathered::{Gathered, Missed};
pub use pinned::{SNAPSHOT_LOST, SNAPSHOT_TOO_OLD};
use plan::{Task, branches};
use search::Search;

/// The transport method for reductions.
pub const METHOD: Method = Method(0x41);

/// The maximum number of local shards in progress at a time. The node decides how many of them get
/// a thread.
const SHARDS_AT_ONCE: usize = 16;

type Pieces<'a> = BoxStream<'a, Result<Gathered, RequestError>>;

/// The local part of reductions. The node implements this trait for its replicas.
pub trait LocalReduce: Send + Sync + 'static {
    /// Reduces one shard, from a single state that a read may observe now. Dropping the future
    /// stops the scan shortly afterwards. Rows are reported to the meter as they are read; on
    /// failure, the meter is restored to its previous value.
    fn reduce(&self, shard: ShardId, work: &Work) -> BoxFuture<'static, Result<Part, LocalError>>;

    /// Reduces several shards to one part, or returns `None` if that would save no work. After a
    /// temporary failure, the meter is unchanged, and the caller reduces each shard separately.
    #[doc(hidden)]
    fn reduce_together(
        &self,
        _shards: &[ShardId],
        _work: &Work,
    ) -> Option<BoxFuture<'static, Result<Part, LocalError>>> {
        None
    }

    /// Combines two partials of a reduction.
    fn combine(
        &self,
        order: &Arc<Order>,
        left: Bytes,
        right: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>>;
}

/// A reduction in progress.
#[derive(Debug, Clone)]
pub struct Work {
    /// The reduction and the rows that it covers.
    pub order: Arc<Order>,
    /// The consistency with which each shard is read.
    pub consistency: Consistency,
    /// The deadline of the reduction.
    pub deadline: Instant,
    /// Receives the progress of the reduction.
    pub meter: Arc<Meter>,
}

/// The result of a reduction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reduced {
    /// The combined partial of all covered shards; `None` if no shard is covered.
    pub partial: Option<Bytes>,
    /// The shards that the result covers, and those that are missing.
    pub coverage: Coverage,
}

/// Runs this node's reductions, and its part of other nodes' reductions. Clones share the same
/// state.
#[derive(Clone)]
pub struct Reducer(Arc<ReducerState>);

struct ReducerState {
    router: Router,
    local: Arc<dyn LocalReduce>,
    fan_in: usize,
}

impl Reducer {
    /// Creates the reducer for the router's node. It contacts at most `fan_in` other nodes at a
    /// time.
    #[must_use]
    pub fn new(router: Router, local: Arc<dyn LocalReduce>, fan_in: Option<usize>) -> Self {
        let fan_in = fan_in.unwrap_or(REDUCE_FAN_IN).max(1);
        Self(Arc::new(ReducerState { router, local, fan_in }))
    }

    /// Reduces each of these shards once. A shard that cannot be read is retried until the
    /// deadline, after which `gaps` decides whether the reduction fails. Cancel-safe: dropping the
    /// future stops the scans on all nodes.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`] for a missing shard, if `gaps` does not allow missing
    /// shards, and always for a shard that is split before it is covered. Any other error comes from
    /// the reduction itself.
    pub async fn reduce(
        &self,
        shards: &[ShardId],
        work: &Work,
        gaps: Gaps,
    ) -> Result<Reduced, RequestError> {
        self.run(shards, work, gaps, false).await
    }

    /// Like [`Reducer::reduce`], but a shard that is split before it is covered is replaced by its
    /// successors.
    ///
    /// # Errors
    /// See [`Reducer::reduce`].
    pub async fn reduce_across_splits(
        &self,
        shards: &[ShardId],
        work: &Work,
        gaps: Gaps,
    ) -> Result<Reduced, RequestError> {
        self.run(shards, work, gaps, true).await
    }

    async fn run(
        &self,
        shards: &[ShardId],
        work: &Work,
        gaps: Gaps,
        follows_splits: bool,
    ) -> Result<Reduced, RequestError> {
        let (inner, mut shards_asked) = (&self.0, shards.len());
        let mut search = Search::new(shards, work.consistency);
        let last_try = last_try(work.consistency, work.deadline);
        let mut whole = Gathered::default();
        for round in 1..=u32::MAX {
            let placement = Arc::clone(&inner.router.0.placements.borrow().shards);
            while let Some(shard) = search.find(|shard| placement.has_ended(shard)) {
                if !follows_splits {
                    let reason = Obstacle::Split.to_string();
                    return Err(RequestError::ShardUnavailable { shard, reason });
                }
                let successors = placement.successors(shard);
                shards_asked += successors.len().saturating_sub(1);
                search.replace(shard, successors);
            }
            let (own, others) = inner.assign(&mut search, work.consistency);
            if own.is_empty() && others.is_empty() {
                let is_new = search.find(|shard| placement.split_into(shard).is_some()).is_some();
                inner.pause(inner.router.0.pause_after(round, is_new), last_try).await;
            } else {
                let gathered = inner.carry_out(own, others, work).await?;
                inner.learn(&gathered.missed);
                search.after(&gathered);
                whole = inner.join(whole, gathered, work).await?;
            }
            if search.is_over() || Instant::now() >= last_try {
                break;
            }
        }
        let missing = search.into_missing();
        if let (Gaps::Refuse, Some(first)) = (gaps, missing.first()) {
            let (shard, reason) = (first.shard, first.reason.clone());
            return Err(RequestError::ShardUnavailable { shard, reason });
        }
        let coverage = Coverage { shards_asked, missing, read: whole.part.read };
        Ok(Reduced { partial: whole.part.partial, coverage })
    }
}

impl ReducerState {
    /// Reduces the local shards, delegates the others, and combines the results.
    async fn carry_out(
        &self,
        own: Vec<ShardId>,
        others: Vec<Task>,
        work: &Work,
    ) -> Result<Gathered, RequestError> {
        let here = self.all_here(own, work);
        let asked = stream::iter(branches(others, self.fan_in));
        let there = asked.map(|branch| self.ask(branch, work));
        let mut pieces = stream::select(here, there.buffer_unordered(self.fan_in).boxed());
        let mut gathered = Gathered::default();
        while let Some(piece) = pieces.next().await {
            gathered = self.join(gathered, piece?, work).await?;
        }
        Ok(gathered)
    }

    /// Reduces the shards of this node, together if possible.
    fn all_here<'a>(&'a self, own: Vec<ShardId>, work: &'a Work) -> Pieces<'a> {
        let together = if own.len() > 1 { self.local.reduce_together(&own, work) } else { None };
        let Some(together) = together else { return self.each_here(own, work) };
        let reducing: BoxFuture<'a, Pieces<'a>> = Box::pin(async move {
            let piece = match timeout_at(work.deadline, together).await {
                Ok(Ok(part)) => {
                    work.meter.add(Progress { shards: own.len() as u64, ..Progress::default() });
                    Ok(Gathered { part, covered: own.into_iter().collect(), missed: Vec::new() })
                }
                Ok(Err(LocalError::Failed(error))) if !may_pass(&error) => Err(error),
                Ok(Err(_)) | Err(_) => return self.each_here(own, work),
            };
            stream::iter([piece]).boxed()
        });
        stream::once(reducing).flatten().boxed()
    }

    fn each_here<'a>(&'a self, own: Vec<ShardId>, work: &'a Work) -> Pieces<'a> {
        let pieces = stream::iter(own).map(move |shard| self.here(shard, work));
        pieces.buffer_unordered(SHARDS_AT_ONCE).boxed()
    }

    /// Reduces a shard of this node.
    async fn here(&self, shard: ShardId, work: &Work) -> Result<Gathered, RequestError> {
        let missed = |leader, reason| {
            let asked = Some(self.router.0.node);
            Ok(Gathered::none(vec![Missed { shard, asked, leader, reason }]))
        };
        match timeout_at(work.deadline, self.local.reduce(shard, work)).await {
            Ok(Ok(part)) => {
                work.meter.add(Progress { shards: 1, ..Progress::default() });
                Ok(Gathered::one(shard, part))
            }
            Err(_) => missed(None, late()),
            Ok(Err(LocalError::Failed(RequestError::DeadlineExceeded))) => missed(None, late()),
            Ok(Err(LocalError::Failed(error))) if !may_pass(&error) => Err(error),
            Ok(Err(error)) => {
                let leader = match error {
                    LocalError::NotLeader { leader } => leader,
                    _ => None,
                };
                missed(leader, error.to_string())
            }
        }
    }

    /// Combines two results, which must not cover any shard in common.
    async fn join(
        &self,
        mut left: Gathered,
        right: Gathered,
        work: &Work,
    ) -> Result<Gathered, RequestError> {
        left.part.read = left.part.read.and(right.part.read);
        left.covered.extend(right.covered);
        left.missed.extend(right.missed);
        left.part.partial = match (left.part.partial, right.part.partial) {
            (Some(a), Some(b)) => Some(self.local.combine(&work.order, a, b).await?),
            (a, b) => a.or(b),
        };
        Ok(left)
    }

    /// Waits before the next round, or until the placement changes.
    async fn pause(&self, pause: Duration, deadline: Instant) {
        let until = deadline.min(Instant::now() + pause);
        let mut placements = self.router.0.placements.clone();
        placements.mark_unchanged();
        let changed = async {
            if placements.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        // The next round starts when the pause is over or the placement changes.
        let _ = timeout_at(until, changed).await;
    }
}

/// Whether a retry may succeed after this error.
fn may_pass(error: &RequestError) -> bool {
    match error {
        RequestError::Storage { .. } => true,
        // Only a new plan can succeed.
        RequestError::SchemaChanged { .. } => false,
        // The client has chosen not to wait.
        RequestError::LockTimeout { .. } => false,
        _ => error.actor() == Actor::Retry,
    }
}

fn late() -> String {
    "its scan did not finish before the deadline".to_owned()
}
