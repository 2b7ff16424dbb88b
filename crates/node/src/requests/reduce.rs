//! Reductions: starting them across the cluster, and running them on this node's replicas.

mod brief;
mod counters;
mod pinned;
mod reader;
mod start;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use breccia_ring::slots_of_range;
use breccia_router::{LocalError, LocalReduce, Reduced, Work};
use breccia_shard::RowFormat;
use breccia_shard::reduce::{
    AnyReduce, Reduce, Reductions, Stop, decode_partial, encode_aggregate, encode_request,
};
use breccia_store::Scratch;
use breccia_types::access::Keys;
use breccia_types::reduce::{
    Aggregate, Coverage, Gaps, KeyRange, Meter, MissingShard, Order, Part, Scope,
};
use breccia_types::{ReductionId, RequestError, Right, ShardId, Table, TableId};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use self::counters::ReduceCounters;
use self::reader::ShardReader;
use crate::handles::ReductionsHandle;
use crate::node::Node;
use crate::requests::check::check_key;
use crate::requests::local::LocalExecutor;
use crate::requests::snapshots::exports::Exports;
use crate::requests::snapshots::leases::Leases;
use crate::requests::snapshots::wire::SnapshotRequest;
use crate::requests::spills::HeldState;
use crate::storage::local::LocalShard;

/// Partials up to this total size are combined directly on a runtime thread.
const COMBINED_AT_ONCE_BYTES: usize = 64 << 10;
/// Brief reductions mostly wait for the disk, so this many may run for each thread.
const BRIEF_PER_THREAD: usize = 4;

/// The result of a reduction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reduction {
    /// The result for display, as JSON text.
    pub presented: String,
    /// The result in the encoding that nodes exchange; `None` if no shard was covered.
    pub partial: Option<Bytes>,
    /// The shards and rows that the result covers.
    pub coverage: Coverage,
}

/// Counters of the reductions on this node's replicas since the node was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReduceMetrics {
    /// Shard reads that are in progress.
    pub running: u64,
    /// Shard reads that completed.
    pub finished: u64,
    /// Shard reads that ended early, because they failed or the caller stopped waiting.
    pub broken_off: u64,
}

/// Runs reductions on this node's replicas.
#[derive(Clone)]
pub(crate) struct LocalReducer {
    local: LocalExecutor,
    reductions: Reductions,
    /// One permit per thread that may read at a time.
    threads: Arc<Semaphore>,
    /// The permits of brief reductions, which must not wait for scans.
    brief_threads: Arc<Semaphore>,
    brief_threads_max: usize,
    counters: Arc<ReduceCounters>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) exports: Arc<Exports>,
}

impl Node {
    /// Reduces one snapshot of a table on the nodes that hold it. `meter` reports the progress.
    /// Cancel-safe: dropping the future stops the reads on all nodes.
    ///
    /// # Errors
    /// [`RequestError::WrongKind`] if the aggregate does not apply to this kind of table;
    /// [`RequestError::UnfitRow`] if the scope is strict and a row cannot be reduced;
    /// [`RequestError::ShardUnavailable`] for a shard that could not be read in time, unless the
    /// scope allows gaps.
    pub async fn reduce(
        &self,
        table: &Table,
        aggregate: &Aggregate,
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<Reduction, RequestError> {
        self.reductions()
            .reduce_encoded(table, encode_aggregate(table, aggregate)?, scope, meter)
            .await
    }

    /// Reduces the rows of a table with a custom reduction, which every node of the cluster must
    /// have. The partial is `None` if no shard was covered.
    ///
    /// # Errors
    /// As [`Node::reduce`], or [`RequestError::InvalidArgument`] if a node does not have the
    /// reduction.
    pub async fn reduce_with<R: Reduce>(
        &self,
        table: &Table,
        reduction: &R,
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<(Option<R::Partial>, Coverage), RequestError> {
        let asked = (R::ID, encode_request(reduction));
        let reduced = self.reduce_as(table, asked, scope, meter).await?;
        let partial = reduced.partial.map(|bytes| decode_partial(reduction, bytes)).transpose()?;
        Ok((partial, reduced.coverage))
    }

    async fn reduce_as(
        &self,
        table: &Table,
        asked: (ReductionId, Bytes),
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<Reduced, RequestError> {
        let reductions = self.reductions();
        reductions.check_scope(table, scope)?;
        let reduced = match reductions.needs_snapshot(table) {
            true => Box::pin(reductions.reduce_snapshot(table, asked, scope, meter)).await,
            false => reductions.reduce_shards(table, asked, scope, meter).await,
        };
        let reasons = self.access().reasons();
        let mut reduced = reduced.map_err(|error| reasons.of(error))?;
        reduced.coverage.missing.iter_mut().for_each(|it| reasons.filter(&mut it.reason));
        reduced.coverage.missing.sort_unstable_by_key(|missing| missing.shard);
        Ok(reduced)
    }
}

impl ReductionsHandle {
    /// Reduces the rows of a table with a reduction that is given by its id and encoded request.
    ///
    /// # Errors
    /// As [`Node::reduce`], or [`RequestError::InvalidArgument`] if a node does not have the
    /// reduction.
    pub async fn reduce_encoded(
        &self,
        table: &Table,
        asked: (ReductionId, Bytes),
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<Reduction, RequestError> {
        breccia_activity::trace::name(&table.name, None, false);
        let keys = self.node.inner.shared.view.spelling(table.id).range(scope.keys.clone());
        let scope = Scope { keys, ..scope.clone() };
        let reduced = self.node.reduce_as(table, asked.clone(), &scope, meter).await?;
        let (local_reducer, partial) =
            (self.node.inner.requests.local_reducer.clone(), reduced.partial.clone());
        // Presenting the result may run slow user code.
        let presenting = tokio::task::spawn_blocking(move || {
            let Some(whole) = partial else { return Ok("null".to_owned()) };
            Ok::<_, RequestError>(local_reducer.decode(asked.0, asked.1)?.present_bytes(whole)?)
        });
        let presented = presenting.await;
        Ok(Reduction {
            presented: presented.map_err(RequestError::internal)??,
            partial: reduced.partial,
            coverage: reduced.coverage,
        })
    }

    /// Checks that the keys of a scope are valid, and that the caller may read them.
    pub(super) fn check_scope(
        &self,
        table: &Table,
        Scope { keys, .. }: &Scope,
    ) -> Result<(), RequestError> {
        self.node.access().check_keys(Right::Read, table, keys.into())?;
        let ends = [Some(&keys.prefix), keys.from.as_ref(), keys.to.as_ref()];
        ends.into_iter().flatten().try_for_each(|key| check_key(key))
    }

    pub(super) fn work(
        &self,
        table: &Table,
        (reduction, request): (ReductionId, Bytes),
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Work {
        let (keys, misfits) = (scope.keys.clone(), scope.misfits);
        Work {
            order: Arc::new(Order { reduction, request, table: table.view(), keys, misfits }),
            consistency: self.node.consistency,
            deadline: Instant::now() + scope.within,
            meter: Arc::clone(meter),
        }
    }

    /// Converts keys as a user wrote them to their stored form. Only a single key in the table of a
    /// service can change; any other range is returned as it is.
    ///
    /// # Errors
    /// Fails if the table's service is still starting.
    pub fn stored_keys(&self, table: &Table, keys: KeyRange) -> Result<KeyRange, RequestError> {
        let Some(key) = keys.only_key() else { return Ok(keys) };
        let named = match self.node.row_formats().key(table, key)? {
            Cow::Owned(key) => Some(KeyRange::only(key.into())),
            Cow::Borrowed(_) => None,
        };
        Ok(named.unwrap_or(keys))
    }

    /// Divides ascending key ranges into groups that can each be read with one reduction: the
    /// caller may also read the keys between the ranges of a group.
    ///
    /// # Errors
    /// If the caller may not read one of the ranges, as
    /// [`AccessHandle::check_right_on`](crate::handles::AccessHandle::check_right_on).
    pub fn readable_groups<'r>(
        &self,
        table: &Table,
        ranges: &'r [KeyRange],
    ) -> Result<Vec<&'r [KeyRange]>, RequestError> {
        ranges.iter().try_for_each(|range| {
            self.node.access().check_keys(Right::Read, table, range.into())
        })?;
        // This only chooses the groups. Each reduction is checked again for the keys that it reads.
        let user = self.node.access().signed_in();
        let (mut groups, mut rest) = (Vec::new(), ranges);
        while let Some((first, others)) = rest.split_first() {
            let joined = others.iter().take_while(|last| {
                let (from, to) = (first.from.as_deref(), last.to.as_deref());
                let keys = Keys::Range { prefix: b"", from, to };
                user.as_ref().is_none_or(|user| user.may(Right::Read, &table.name, keys))
            });
            let (group, later) = rest.split_at(1 + joined.count());
            groups.push(group);
            rest = later;
        }
        Ok(groups)
    }

    /// Returns the shards that may hold rows with these keys, each once. For a key, a shard key or a
    /// narrow range of integers, they are few, however many shards the cluster has.
    #[must_use]
    pub fn shards_of(&self, table: &Table, keys: &KeyRange) -> Vec<ShardId> {
        let slots = slots_of_range(table.options.partition, keys);
        match slots.as_deref() {
            None => self.node.all_shards(),
            Some([slot]) => vec![self.node.shard_of(*slot)],
            Some(slots) => {
                // Two placements could yield both a shard and its child.
                let placement = self.node.placement();
                let mut shards = Vec::from_iter(slots.iter().map(|it| placement.shard_of(*it)));
                shards.sort_unstable();
                shards.dedup();
                shards
            }
        }
    }

    /// Removes and returns the shards that no node can read. Fails instead if gaps are not allowed.
    pub(super) fn take_broken(
        &self,
        shards: &mut Vec<ShardId>,
        gaps: Gaps,
    ) -> Result<Vec<MissingShard>, RequestError> {
        let mut broken = Vec::new();
        for shard in std::mem::take(shards) {
            match (self.node.check_in_service(shard), gaps) {
                (Ok(()), _) => shards.push(shard),
                (Err(error), Gaps::Refuse) => return Err(error),
                (Err(error), Gaps::Allow) => {
                    broken.push(MissingShard { shard, reason: error.to_string() });
                }
            }
        }
        Ok(broken)
    }

    /// Returns the directory for the temporary files of queries, unless they may not use the disk.
    #[doc(hidden)]
    #[must_use]
    pub fn scratch(&self) -> Option<&Arc<Scratch>> {
        self.node.inner.storage.options.scratch.as_ref()
    }

    /// Returns the number of shard snapshots that this node holds for queries.
    #[doc(hidden)]
    #[must_use]
    pub fn held_snapshots(&self) -> usize {
        self.node.inner.requests.local_reducer.leases.count()
    }

    /// Returns counters of the reductions on this node's replicas, whichever node started them.
    #[must_use]
    pub fn reduce_metrics(&self) -> ReduceMetrics {
        let counters = &self.node.inner.requests.local_reducer.counters;
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ReduceMetrics {
            running: of(&counters.running),
            finished: of(&counters.finished),
            broken_off: of(&counters.broken_off),
        }
    }
}

impl LocalReducer {
    /// Creates a reducer that scans on at most `threads` threads at a time.
    pub(crate) fn new(
        local: LocalExecutor,
        reductions: Reductions,
        threads: usize,
        leases: Arc<Leases>,
    ) -> Self {
        let permits = |count: usize| Semaphore::new(count.clamp(1, Semaphore::MAX_PERMITS)).into();
        let brief_threads_max = threads.saturating_mul(BRIEF_PER_THREAD);
        let brief_threads = permits(brief_threads_max);
        let threads = permits(threads);
        Self {
            local,
            reductions,
            threads,
            brief_threads,
            brief_threads_max,
            counters: Arc::default(),
            leases,
            exports: Arc::default(),
        }
    }

    fn decode(
        &self,
        reduction: ReductionId,
        request: Bytes,
    ) -> Result<Box<dyn AnyReduce>, RequestError> {
        Ok(self.reductions.decode(reduction, request)?)
    }

    async fn reduce_shard(self, shard: ShardId, work: Work) -> Result<Part, LocalError> {
        if let Some(request) = SnapshotRequest::of(&work.order)? {
            return self.serve_snapshot(shard, request, work).await;
        }
        let reduction = self.decode(work.order.reduction, work.order.request.clone())?;
        let found = self.local.readable(shard, work.consistency).await?;
        self.local.await_reduced_row(&found, &work).await?;
        self.read(reduction, found, None, work).await
    }

    fn form(&self, table: TableId) -> Result<Option<Arc<dyn RowFormat>>, LocalError> {
        let form = self.local.forms.of(table);
        form.map_err(|awaited| LocalError::NotNow { reason: awaited.to_string() })
    }

    fn shard_reader(&self, work: Work, given_up: &CancelOnDrop) -> Result<ShardReader, LocalError> {
        Ok(ShardReader {
            form: self.form(work.order.table.id)?,
            stop: Stop { deadline: work.deadline.into_std(), is_given_up: Arc::clone(&given_up.0) },
            clock: Arc::clone(&self.local.clock),
            counters: Arc::clone(&self.counters),
            work,
        })
    }

    /// Reduces a held snapshot of a replica, or else its current state.
    async fn read(
        self,
        reduction: Box<dyn AnyReduce>,
        found: LocalShard,
        held: Option<HeldState>,
        work: Work,
    ) -> Result<Part, LocalError> {
        let given_up = CancelOnDrop::default();
        let reader = self.shard_reader(work, &given_up)?;
        let executor = reduction.executor();
        let threads = if reduction.is_brief() { &self.brief_threads } else { &self.threads };
        let thread = match executor {
            Some(_) => None,
            None => Some(Arc::clone(threads).acquire_owned().await.map_err(internal)?),
        };
        let reading = move || {
            let _thread = thread;
            reader.read(reduction.as_ref(), &found, held)
        };
        let part = |partial| Part { partial: Some(partial), ..Part::default() };
        match executor {
            Some(executor) => {
                executor.run(reading, part).await.map_err(|it| self.local.unless_opening(it))
            }
            None => tokio::task::spawn_blocking(reading).await.map_err(internal)?,
        }
    }
}

impl LocalReduce for LocalReducer {
    fn reduce(&self, shard: ShardId, work: &Work) -> BoxFuture<'static, Result<Part, LocalError>> {
        self.clone().reduce_shard(shard, work.clone()).boxed()
    }

    fn reduce_together(
        &self,
        shards: &[ShardId],
        work: &Work,
    ) -> Option<BoxFuture<'static, Result<Part, LocalError>>> {
        // Requests for held snapshots are not registered reductions, and so end here.
        let reduction =
            self.reductions.decode(work.order.reduction, work.order.request.clone()).ok()?;
        if !reduction.is_brief() {
            return None;
        }
        Some(self.clone().reduce_in_groups(reduction.into(), shards.to_vec(), work.clone()).boxed())
    }

    fn combine(
        &self,
        order: &Arc<Order>,
        left: Bytes,
        right: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>> {
        let decoded = match SnapshotRequest::of(order) {
            Ok(None) => self.decode(order.reduction, order.request.clone()),
            Ok(Some(
                SnapshotRequest::Read { reduction, request, .. }
                | SnapshotRequest::Once { reduction, request, .. },
            )) => self.decode(reduction, request),
            Ok(Some(_)) => return ready(Ok([left, right].concat().into())).boxed(),
            Err(error) => Err(error),
        };
        let reduction = match decoded {
            Ok(reduction) => reduction,
            Err(error) => return ready(Err(error)).boxed(),
        };
        if let Some(executor) = reduction.executor() {
            let combining = move || Ok(reduction.combine_bytes(left, right)?);
            return executor.run(combining, |partial| partial).boxed();
        }
        let is_small = left.len() + right.len() <= COMBINED_AT_ONCE_BYTES;
        if is_small && reduction.combines_at_once() {
            return ready(reduction.combine_bytes(left, right).map_err(Into::into)).boxed();
        }
        let combining = tokio::task::spawn_blocking(move || reduction.combine_bytes(left, right));
        async move {
            let combined = combining.await;
            let combined = combined.map_err(RequestError::internal)?;
            Ok(combined?)
        }
        .boxed()
    }
}

/// When dropped, signals to the reading thread that its result is no longer needed.
#[derive(Default)]
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn internal(error: impl ToString) -> LocalError {
    LocalError::Failed(RequestError::Internal { reason: error.to_string() })
}

#[cfg(test)]
mod tests {
    use breccia_types::reduce::Input;
    use breccia_types::{TableOptions, Timestamp};

    use super::*;
    use crate::config::NodeConfig;

    async fn made(kind: &str) -> (Node, Arc<Table>) {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let kind = kind.parse().expect("a kind");
        let options = TableOptions { kind, ..TableOptions::default() };
        let table = node.create_table("t", options).await.expect("creates");
        (node, table)
    }

    async fn shown(node: &Node, table: &Table, aggregate: Aggregate) -> String {
        let reduced = node.reduce(table, &aggregate, &Scope::default(), &Arc::default()).await;
        reduced.expect("reduces").presented
    }

    fn of_values(monoid: &str) -> Aggregate {
        Aggregate::Operands { monoid: monoid.parse().expect("a monoid"), input: Input::Value }
    }

    #[tokio::test]
    async fn of_a_versioned_table_the_latest_versions_are_reduced() {
        let (node, table) = made("versioned").await;
        for (key, version, value) in
            [("a", 10, "1"), ("a", 30, "2"), ("b", 20, "5"), ("c", 10, "100")]
        {
            let put = table.put(Bytes::from_static(key.as_bytes()), Bytes::from(value));
            let put = put.at_version(Timestamp::from_micros(version));
            node.write(&table, put, None).await.expect("writes");
        }
        let gone = table.delete(Bytes::from_static(b"c"));
        node.write(&table, gone, None).await.expect("deletes");
        assert_eq!(shown(&node, &table, Aggregate::Count).await, "2");
        assert_eq!(shown(&node, &table, of_values("sum:i64")).await, "7");
        let last = shown(&node, &table, of_values("last")).await;
        assert_eq!(last, r#"{"timestamp_micros":30,"value":"2"}"#);
    }

    #[tokio::test]
    async fn the_states_of_a_monoid_table_are_merged_and_are_no_values() {
        let (node, table) = made("monoid:sum:i64").await;
        assert_eq!(shown(&node, &table, Aggregate::Merge).await, "0");
        for (key, operand) in [("a", "1"), ("b", "2"), ("b", "40")] {
            let state: breccia_monoid::Monoid = "sum:i64".parse().expect("a monoid");
            let state = state.parse_operand(operand.as_bytes()).expect("an operand");
            let merge = table.merge(Bytes::from_static(key.as_bytes()), state.into());
            node.write(&table, merge, None).await.expect("merges");
        }
        assert_eq!(shown(&node, &table, Aggregate::Merge).await, "43");
        let scope = Scope::default();
        let refused = node.reduce(&table, &of_values("sum:i64"), &scope, &Arc::default()).await;
        assert_eq!(refused.map_err(|error| error.code()).map(drop), Err("wrong-kind"));
    }
}
