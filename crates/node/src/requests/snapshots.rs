//! Snapshots that let a query read the same state of a shard with any number of reductions.
//!
//! The node that would serve a read of the shard takes the snapshot and grants a lease on it. Later
//! reads go to that node and name the lease, even if the shard has a new leader, has moved or has
//! been split. Such a read never takes a snapshot, so it sees the same state or fails.

mod consistent;
pub(super) mod leases;
pub(super) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_ring::slots_of_range;
use breccia_router::reduce::SNAPSHOT_LOST;
use breccia_router::{Reduced, Reducer, Work};
use breccia_shard::reduce::{Reduce, decode_partial, encode_request};
use breccia_types::reduce::{Coverage, Gaps, KeyRange, Meter, MissingShard, Order, Scope};
use breccia_types::{NodeId, RequestError, ShardId, Table};
use futures::future::{BoxFuture, join_all};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::node::Node;
use wire::{Lease, REDUCTION, SnapshotRequest};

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

/// One snapshot of each of some shards. Dropping this value releases them.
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

    /// Takes snapshots of shards, or of their successors, for reading these tables. Only the time
    /// limit and the policy for gaps of `scope` apply.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`], unless the scope allows gaps.
    pub fn take<'a>(
        node: &'a Node,
        tables: &'a [Arc<Table>],
        shards: &'a [ShardId],
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<Self, RequestError>> {
        Box::pin(async move {
            let allows_gaps = scope.gaps == Gaps::Allow;
            // Waiting for a missing shard must leave time to read the others.
            let mut left = if allows_gaps { scope.within / 2 } else { scope.within };
            loop {
                let within = left.min(ATTEMPT_DURATION_MAX);
                let attempt = Scope { within, ..scope.clone() };
                let taken = Self::attempt(node, tables, shards.to_vec(), &attempt).await?;
                let missing = taken.missing.first().filter(|_| !allows_gaps).cloned();
                let Some(MissingShard { shard, reason }) = missing else { return Ok(taken) };
                left -= within;
                if left.is_zero() {
                    return Err(RequestError::ShardUnavailable { shard, reason });
                }
            }
        })
    }

    async fn attempt(
        node: &Node,
        tables: &[Arc<Table>],
        mut shards: Vec<ShardId>,
        scope: &Scope,
    ) -> Result<Self, RequestError> {
        let (missing, reads) =
            (node.reductions().take_broken(&mut shards, scope.gaps)?, watch::Sender::new(()));
        let mut taken = Self { node: node.clone(), leases: BTreeMap::new(), missing, reads };
        let Some(table) = tables.first() else { return Ok(taken) };
        let request = SnapshotRequest::Take(tables.iter().map(|table| table.id).collect());
        let work =
            node.reductions().work(table, (REDUCTION, request.encode()), scope, &Arc::default());
        let reducer = &node.inner.requests.reducer;
        let reduced = reducer.reduce_across_splits(&shards, &work, Gaps::Allow).await?;
        taken.missing.extend(reduced.coverage.missing);
        let leases = Lease::decode_all(reduced.partial.unwrap_or_default());
        let mut by_holder: BTreeMap<NodeId, Vec<Lease>> = BTreeMap::new();
        for lease in leases.map_err(RequestError::internal)? {
            taken.leases.insert(lease.shard, lease);
            by_holder.entry(lease.node).or_default().push(lease);
        }
        let keeping = join_all(by_holder.into_values().map(|leases| {
            keep_leases(reducer.clone(), work.clone(), leases, taken.reads.subscribe())
        }));
        tokio::spawn(node.inner.shared.tasks.stop.clone().run_until_cancelled_owned(keeping));
        Ok(taken)
    }

    /// Like [`ReductionsHandle::shards_of`](crate::handles::ReductionsHandle::shards_of), among the
    /// shards of these snapshots.
    #[must_use]
    pub fn shards_of(&self, table: &Table, keys: &KeyRange) -> Vec<ShardId> {
        let wanted = slots_of_range(table.options.partition, keys);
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
        self.reads.send_replace(());
        let shards = scope.shard.map_or_else(|| self.shards_of(table, &scope.keys), |it| vec![it]);
        let leases: Vec<_> = shards.iter().filter_map(|it| self.leases.get(it)).copied().collect();
        let missing = self.missing.iter().filter(|missing| shards.contains(&missing.shard));
        let missing: Vec<_> = missing.cloned().collect();
        if leases.len() + missing.len() != shards.len() {
            return Err(RequestError::internal("the query has no snapshot of one of its shards"));
        }
        let holders = leases.iter().map(|lease| (lease.shard, lease.node)).collect();
        let read =
            SnapshotRequest::Read { leases, reduction: R::ID, request: encode_request(reduction) };
        let work = self.node.reductions().work(table, (REDUCTION, read.encode()), scope, meter);
        let Reduced { partial, mut coverage } =
            self.node.inner.requests.reducer.reduce_pinned(holders, &work, scope.gaps).await?;
        coverage.shards_asked += missing.len();
        coverage.missing.extend(missing);
        Ok((partial.map(|bytes| decode_partial(reduction, bytes)).transpose()?, coverage))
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
