//! Snapshots that let any number of requests read several shards at one instant.
//!
//! The leader of each shard pins its state and grants a lease on it. If those states do not form a
//! snapshot, the leaders advance them to the latest timestamp among them. Later reads go to the same
//! nodes and name the leases, even if a shard has a new leader, has moved or has been split. They
//! see the same state or fail.

pub(super) mod leases;
pub(super) mod pin;
pub(crate) mod rows;
pub(super) mod space;
pub(super) mod wire;

mod conflicts;
pub(super) mod exports;
mod reads;
pub(crate) mod transaction;
mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_lookup::{Refusal, Reply, Request, Selected, decode_reply};
use breccia_ring::slots_of_range;
use breccia_router::reduce::SNAPSHOT_LOST;
use breccia_router::{Consistency, Reduced, Reducer, Work};
use breccia_shard::reduce::{Reduce, decode_partial, encode_request};
use breccia_types::reduce::{Coverage, Gaps, KeyRange, Meter, MissingShard, Order, Scope};
use breccia_types::validity::Validity;
use breccia_types::{NodeId, ReductionId, RequestError, ShardId, Slot, Table, TableId, Timestamp};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::base::context;
use crate::node::Node;
use pin::IN_DOUBT;
use wire::{Grant, Lease, REDUCTION, SnapshotRequest, take_all};

/// How long a node holds a snapshot after it last heard from the node that runs the query.
const LEASE_DURATION: Duration = Duration::from_secs(30);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// A shutdown does not wait for a lease that has missed two renewals.
const ABANDONED_AFTER: Duration = Duration::from_secs(12);
/// How often a stopping node checks whether its snapshots are still in use.
const DRAIN_POLL: Duration = Duration::from_millis(100);
/// How long one attempt waits for the last shard. The first leases are not renewed meanwhile.
const ATTEMPT_DURATION_MAX: Duration = Duration::from_secs(15);
/// How long a query keeps its snapshots without starting to read any of them.
const IDLE_MAX: Duration = Duration::from_secs(3_600);
/// The number of snapshots that a node holds for all queries.
const SNAPSHOTS_MAX: usize = 65_536;
/// The ranges that each shard is told about. A reader of more waits for all writes to its tables.
const RANGES_MAX: usize = 256;
/// The pause before pins are taken again, because some could not be advanced.
const RETAKE_PAUSE: Duration = Duration::from_millis(5);

/// The states of some shards at one instant. Dropping this value releases them.
#[doc(hidden)]
pub struct Snapshots {
    node: Node,
    leases: BTreeMap<ShardId, Lease>,
    /// The shards of which no snapshot could be taken. They are missing from every read.
    missing: Vec<MissingShard>,
    /// Tells the tasks that renew the leases about each read, and ends them when it is dropped.
    reads: watch::Sender<()>,
}

impl Snapshots {
    /// How long [`Snapshots::drain`] waits. The stop timeouts in `packaging/` allow for it.
    pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

    /// Takes a snapshot of shards, or of their successors, for reading these tables. Unless the
    /// node's handle allows stale reads, it has every commit that was acknowledged before, and all
    /// or nothing of each transaction. Only the keys of `scope` may be read from it.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`], unless the scope allows gaps.
    pub fn take<'a>(
        node: &'a Node,
        tables: &'a [Arc<Table>],
        shards: &'a [ShardId],
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<Self, RequestError>> {
        let ranges = tables.iter().map(|table| (table.id, scope.keys.clone())).collect();
        Self::take_ranges(node, (tables, ranges), shards, scope)
    }

    /// Like [`Snapshots::take`], for reading only these ranges, which may be of system tables.
    ///
    /// # Errors
    /// As [`Snapshots::take`].
    pub fn take_ranges<'a>(
        node: &'a Node,
        (tables, mut ranges): (&'a [Arc<Table>], Vec<(TableId, KeyRange)>),
        shards: &'a [ShardId],
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<Self, RequestError>> {
        if ranges.len() > RANGES_MAX {
            let ids = BTreeSet::from_iter(ranges.iter().map(|(table, _)| *table));
            ranges = ids.into_iter().map(|table| (table, KeyRange::default())).collect();
        }
        let own = rows::RowView::spills(node.view.as_deref());
        let request = SnapshotRequest::Take(ranges, context::lock_timeout(), own);
        Self::take_with(node, tables, request, shards, scope)
    }

    fn take_with<'a>(
        node: &'a Node,
        tables: &'a [Arc<Table>],
        request: SnapshotRequest,
        shards: &'a [ShardId],
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<Self, RequestError>> {
        Box::pin(async move {
            let allows_gaps = scope.gaps == Gaps::Allow;
            // Waiting for a missing shard must leave time to read the others.
            let deadline =
                Instant::now() + if allows_gaps { scope.within / 2 } else { scope.within };
            loop {
                let (mut taken, validity, took) =
                    Self::pin(node, (tables, &request), shards.to_vec(), scope, deadline).await?;
                let missing = taken.missing.first().filter(|_| !allows_gaps).cloned();
                let is_done = matches!(node.consistency, Consistency::Stale { .. })
                    || validity.is_snapshot(taken.leases.len(), took);
                let error = match (missing, tables.first().filter(|_| !is_done)) {
                    (Some(MissingShard { shard, reason }), _) => {
                        RequestError::ShardUnavailable { shard, reason }
                    }
                    (None, None) => return Ok(taken),
                    (None, Some(table)) => {
                        match taken.advance(table, validity.applied, scope, deadline).await {
                            Ok(()) => return Ok(taken),
                            Err(error) if Self::is_lost(&error) => error,
                            Err(error) => return Err(error),
                        }
                    }
                };
                drop(taken);
                if Instant::now() + RETAKE_PAUSE >= deadline {
                    return Err(error);
                }
                sleep(RETAKE_PAUSE).await;
            }
        })
    }

    /// Has each leader pin its present state. Also returns how long that has taken.
    async fn pin(
        node: &Node,
        (tables, request): (&[Arc<Table>], &SnapshotRequest),
        mut shards: Vec<ShardId>,
        scope: &Scope,
        deadline: Instant,
    ) -> Result<(Self, Validity, Duration), RequestError> {
        let mut taken = Self::empty(node);
        taken.missing = node.reductions().take_broken(&mut shards, scope.gaps)?;
        let mut validity = Validity::default();
        let began = Instant::now();
        let Some(table) = tables.first() else { return Ok((taken, validity, Duration::ZERO)) };
        let mut work = taken.work(table, request, scope, &Arc::default());
        work.deadline = deadline.min(began + ATTEMPT_DURATION_MAX);
        let reducer = &node.inner.requests.reducer;
        let reduced = reducer.reduce_across_splits(&shards, &work, Gaps::Allow).await?;
        taken.missing.extend(reduced.coverage.missing);
        let grants = Grant::decode_all(reduced.partial)?;
        validity = grants.iter().fold(validity, |all, grant| all.and(grant.validity));
        taken.keep(&grants, &work);
        Ok((taken, validity, began.elapsed()))
    }

    fn empty(node: &Node) -> Self {
        let reads = watch::Sender::new(());
        Self { node: node.clone(), leases: BTreeMap::new(), missing: Vec::new(), reads }
    }

    /// Adds leases, and renews them from now on.
    fn keep(&mut self, grants: &[Grant], work: &Work) {
        let mut by_holder: BTreeMap<NodeId, Vec<Lease>> = BTreeMap::new();
        for Grant { lease, .. } in grants {
            self.leases.insert(lease.shard, *lease);
            by_holder.entry(lease.node).or_default().push(*lease);
        }
        let inner = &self.node.inner;
        let keeping = join_all(by_holder.into_values().map(|leases| {
            keep_leases(
                inner.requests.reducer.clone(),
                work.clone(),
                leases,
                self.reads.subscribe(),
            )
        }));
        tokio::spawn(inner.shared.tasks.stop.clone().run_until_cancelled_owned(keeping));
    }

    /// Gives all pins exactly the commits before `until`.
    async fn advance(
        &mut self,
        table: &Table,
        until: Timestamp,
        scope: &Scope,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        // An election during the first round could have produced earlier timestamps elsewhere. If
        // the leases do not rule that out, a second round does.
        for _ in 0..2 {
            let (leases, began) = (Vec::from_iter(self.leases.values().copied()), Instant::now());
            let request = SnapshotRequest::Advance(leases.clone(), until);
            let mut work = self.work(table, &request, scope, &Arc::default());
            if scope.gaps == Gaps::Allow {
                // The pins may have used up their half of the time.
                work.deadline = began + scope.within / 8;
            } else {
                work.deadline = deadline;
            }
            let Reduced { partial, coverage } =
                self.reduce_pinned(&leases, &work, Gaps::Allow).await?;
            for MissingShard { shard, .. } in coverage.missing {
                let reason = format!("it did not respond in time, or {IN_DOUBT}");
                if scope.gaps == Gaps::Refuse {
                    return Err(RequestError::ShardUnavailable { shard, reason });
                }
                self.leases.remove(&shard);
                self.missing.push(MissingShard { shard, reason });
            }
            let grants = Grant::decode_all(partial)?;
            let advanced = BTreeSet::from_iter(grants.iter().map(|grant| grant.lease.shard));
            let is_last_try = scope.gaps == Gaps::Allow && work.deadline >= deadline;
            for (shard, _) in self.leases.extract_if(.., |shard, _| !advanced.contains(shard)) {
                let reason =
                    format!("{SNAPSHOT_LOST} (its leader has changed); run the query again");
                if !is_last_try {
                    return Err(RequestError::ShardUnavailable { shard, reason });
                }
                self.missing.push(MissingShard { shard, reason });
            }
            if grants.iter().all(|grant| began.elapsed() < grant.validity.lease) {
                break;
            }
        }
        Ok(())
    }

    fn work(
        &self,
        table: &Table,
        request: &SnapshotRequest,
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Work {
        self.reads.send_replace(());
        self.node.reductions().work(table, (REDUCTION, request.encode()), scope, meter)
    }

    async fn reduce_pinned(
        &self,
        leases: &[Lease],
        work: &Work,
        gaps: Gaps,
    ) -> Result<Reduced, RequestError> {
        let holders = leases.iter().map(|lease| (lease.shard, lease.node)).collect();
        self.node.inner.requests.reducer.reduce_pinned(holders, work, gaps).await
    }

    /// Answers selections, whose tables include `table`. No permission is checked.
    ///
    /// # Errors
    /// [`Refusal::Unsupported`] also stands for any failure, including a shard that is missing.
    pub async fn select(&self, table: &Table, request: &Request, scope: &Scope) -> Reply {
        let leases = request.shards.iter().map(|(shard, _)| self.leases.get(shard).copied());
        let leases: Vec<_> = leases.collect::<Option<_>>().ok_or(Refusal::Unsupported)?;
        let select = SnapshotRequest::Select(leases.clone(), request.encode());
        let work = self.work(table, &select, scope, &Arc::default());
        let reduced = self.reduce_pinned(&leases, &work, Gaps::Refuse).await;
        let replies =
            reduced.and_then(|it| take_all(it.partial, |from| decode_reply(from.take_bytes()?)));
        let mut all = Selected::default();
        for reply in replies.or(Err(Refusal::Unsupported))? {
            all.append(reply?);
        }
        Ok(all)
    }

    /// Like [`ReductionsHandle::shards_of`](crate::handles::ReductionsHandle::shards_of), among the
    /// shards of these snapshots.
    #[must_use]
    pub fn shards_of(&self, table: &Table, keys: &KeyRange) -> Vec<ShardId> {
        let wanted = slots_of_range(table.options.partition, keys);
        if let Some([slot]) = wanted.as_deref()
            && let shard = self.node.shard_of(*slot)
            && self.leases.contains_key(&shard)
        {
            return vec![shard];
        }
        let placement = self.node.placement();
        let may_have_keys = |shard: &ShardId| {
            wanted
                .as_ref()
                .zip(placement.slots_ever(*shard))
                .is_none_or(|(wanted, slots)| wanted.iter().any(|it| slots.contains(&it.get())))
        };
        let missing = self.missing.iter().map(|missing| missing.shard);
        self.leases.keys().copied().chain(missing).filter(may_have_keys).collect()
    }

    /// Returns the shard that had a slot when these snapshots were taken, or else the present one.
    fn shard_of(&self, slot: Slot) -> ShardId {
        let placement = self.node.placement();
        let present = placement.shard_of(slot);
        if self.leases.contains_key(&present) {
            return present;
        }
        let had_slot = |shard: &ShardId| {
            placement.slots_ever(*shard).is_some_and(|it| it.contains(&slot.get()))
        };
        self.leases.keys().copied().find(had_slot).unwrap_or(present)
    }

    /// Like [`Node::reduce_with`], over these snapshots.
    ///
    /// # Errors
    /// As [`Node::reduce_with`]; see also [`Snapshots::is_lost`].
    pub async fn reduce_with<R: Reduce>(
        &self,
        table: &Table,
        reduction: &R,
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<(Option<R::Partial>, Coverage), RequestError> {
        self.node.reductions().check_scope(table, scope)?;
        let asked = (R::ID, encode_request(reduction));
        let Reduced { partial, coverage } = self.reduce(table, asked, scope, meter).await?;
        Ok((partial.map(|bytes| decode_partial(reduction, bytes)).transpose()?, coverage))
    }

    pub(super) async fn reduce(
        &self,
        table: &Table,
        (reduction, request): (ReductionId, Bytes),
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<Reduced, RequestError> {
        let shards = scope.shard.map_or_else(|| self.shards_of(table, &scope.keys), |it| vec![it]);
        let leases: Vec<_> = shards.iter().filter_map(|it| self.leases.get(it)).copied().collect();
        let missing = self.missing.iter().filter(|missing| shards.contains(&missing.shard));
        let missing: Vec<_> = missing.cloned().collect();
        if leases.len() + missing.len() != shards.len() {
            return Err(RequestError::internal("the query has no snapshot of one of its shards"));
        }
        let read = SnapshotRequest::Read { leases: leases.clone(), reduction, request };
        let work = self.work(table, &read, scope, meter);
        let mut reduced = self.reduce_pinned(&leases, &work, scope.gaps).await?;
        reduced.coverage.shards_asked += missing.len();
        reduced.coverage.missing.extend(missing);
        Ok(reduced)
    }

    /// Prepares a node for its shutdown. The node takes no more snapshots, and this waits until
    /// queries have finished reading those that it holds, or for [`Snapshots::DRAIN_TIMEOUT`].
    pub fn drain(node: &Node) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let leases = &node.inner.requests.local_reducer.leases;
            node.inner.shared.health.begin_stopping();
            leases.close();
            if leases.longest_use().is_none() {
                return;
            }
            tracing::info!("waiting for the queries that read snapshots on this node");
            let draining = async {
                while leases.longest_use().is_some() {
                    // New queries need other leaders. This is repeated, because an election or an
                    // older placement driver can bring a leader back.
                    node.cluster().hand_over().await;
                    sleep(DRAIN_POLL).await;
                }
            };
            if timeout(Self::DRAIN_TIMEOUT, draining).await.is_err() {
                tracing::warn!("stopping although queries still read snapshots on this node");
            }
        })
    }

    /// Whether an error means that a snapshot is lost, so that the query must start again.
    #[must_use]
    pub fn is_lost(error: &RequestError) -> bool {
        matches!(error, RequestError::ShardUnavailable { reason, .. }
            if reason.starts_with(SNAPSHOT_LOST))
    }
}

/// Renews the leases of one holder until the query ends or is idle, and then releases them.
async fn keep_leases(
    reducer: Reducer,
    work: Work,
    leases: Vec<Lease>,
    mut reads: watch::Receiver<()>,
) {
    let send = |request: SnapshotRequest| {
        // One request covers all leases, so it is addressed to only one of their shards.
        let holder = leases.iter().take(1).map(|lease| (lease.shard, lease.node)).collect();
        let order = Arc::new(Order { request: request.encode(), ..work.order.as_ref().clone() });
        let work = Work { order, deadline: Instant::now() + RENEWAL_INTERVAL, ..work.clone() };
        let reducer = reducer.clone();
        async move {
            if let Err(error) = reducer.reduce_pinned(holder, &work, Gaps::Refuse).await {
                tracing::debug!(%error, "cannot renew or release the snapshots of a query");
            }
        }
    };
    let renewing = async {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            send(SnapshotRequest::Renew(leases.clone())).await;
        }
    };
    let in_use = async { while let Ok(Ok(())) = timeout(IDLE_MAX, reads.changed()).await {} };
    tokio::select! {
        () = renewing => {}
        () = in_use => {}
    }
    send(SnapshotRequest::Release(leases.clone())).await;
}

#[cfg(test)]
mod tests {
    use breccia_shard::reduce::Count;
    use breccia_types::TableOptions;

    use super::*;
    use crate::config::NodeConfig;

    #[tokio::test]
    async fn a_query_delays_a_shutdown_for_a_limited_time() {
        let config = NodeConfig { shards: Some(1), ..NodeConfig::in_memory() };
        let node = Node::open(config).await.expect("opens");
        let tables = [node.create_table("t", TableOptions::default()).await.expect("creates")];
        let scope = Scope::default();
        let _taken =
            Snapshots::take(&node, &tables, &node.all_shards(), &scope).await.expect("takes");
        tokio::time::pause();
        let began = Instant::now();
        Snapshots::drain(&node).await;
        assert_eq!(began.elapsed().as_secs(), Snapshots::DRAIN_TIMEOUT.as_secs());
    }

    #[tokio::test]
    async fn snapshots_outlast_their_first_lease_but_not_an_idle_query() {
        let config = NodeConfig { shards: Some(1), ..NodeConfig::in_memory() };
        let (node, scope) = (Node::open(config).await.expect("opens"), Scope::default());
        let tables = [node.create_table("t", TableOptions::default()).await.expect("creates")];
        let taken =
            Snapshots::take(&node, &tables, &node.all_shards(), &scope).await.expect("takes");
        let count = async || taken.reduce_with(&tables[0], &Count, &scope, &Arc::default()).await;
        tokio::time::pause();
        sleep(LEASE_DURATION * 2).await;
        count().await.expect("the lease was renewed");
        // The idle time starts only when the renewing task has seen that read.
        sleep(RENEWAL_INTERVAL / 100).await;
        tokio::time::advance(IDLE_MAX).await;
        // A paused clock would skip to the timeout while another thread releases the snapshots.
        tokio::time::resume();
        timeout(LEASE_DURATION, taken.reads.closed()).await.expect("the renewals end");
        assert_eq!(node.reductions().held_snapshots(), 0);
        assert!(count().await.is_err_and(|error| Snapshots::is_lost(&error)));
    }
}
