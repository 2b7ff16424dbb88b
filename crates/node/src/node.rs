//! The [`Node`] handle: shutdown, readiness, and the node's view of its shards and its cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_replication::raft::{Leadership, PeerStatus, Role};
use breccia_ring::{Placement, slot_of};
use breccia_router::Consistency;
use breccia_shard::RowFormats;
use breccia_types::{Member, NodeClock, NodeId, RequestError, ShardId, Slot, Table, Timestamp};
use futures::future::{BoxFuture, join_all};

use crate::access::identity::Identity;
use crate::base::names::TableNames;
use crate::handles::ClusterHandle;
use crate::requests::snapshots::rows::RowView;
use crate::shared::NodeShared;
use crate::storage::local::LocalShard;
use crate::{cluster, requests, storage};

/// How long leadership transfers may delay a shutdown.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(3);
const HAND_OVER_PAUSE: Duration = Duration::from_millis(20);
/// How long a shutdown waits for pending responses to other nodes to be sent.
const TRANSPORT_GRACE: Duration = Duration::from_secs(2);

/// A handle to a node. Clones are cheap and refer to the same node.
///
/// Reads see every write that was acknowledged before they started, unless the handle came from
/// [`Node::reading`]. Each operation may take 30 seconds, unless a
/// [`RequestContext`](crate::RequestContext) sets a deadline.
///
/// Stop the node with [`Node::shutdown`]. If the last clone is dropped without a shutdown, the
/// node's tasks stop in the background, provided that the runtime is still running, and release the
/// data directory shortly afterward. Acknowledged writes are preserved; other writes may or may not
/// have been applied.
#[derive(Clone)]
pub struct Node {
    pub(crate) inner: Arc<NodeInner>,
    /// The consistency of reads through this handle.
    pub(crate) consistency: Consistency,
    /// The caller on whose behalf this handle makes requests.
    pub(crate) identity: Identity,
    /// Whether the reasons for failures are hidden whatever the identity is.
    pub(crate) hides_reasons: bool,
    /// The names that the caller's transaction block has changed.
    pub(crate) names: Option<Arc<TableNames>>,
    /// The states from which this handle reads rows, unless these are simply the present ones.
    pub(crate) view: Option<Arc<RowView>>,
    /// Whether this handle reads the rows of typed tables as they are stored, instead of as JSON.
    pub(crate) reads_stored: bool,
}

/// A reference to a node that does not keep the node open.
///
/// Components that refer back to their node hold this instead of a `Weak<NodeInner>`. That keeps
/// the node's type free of cycles, which the compiler would traverse for every proof that a node is
/// `Send`.
#[derive(Clone)]
pub(crate) struct WeakNode(Arc<dyn Fn() -> Option<Arc<NodeInner>> + Send + Sync>);

impl WeakNode {
    pub(crate) fn new(node: &Arc<NodeInner>) -> Self {
        let node = Arc::downgrade(node);
        Self(Arc::new(move || node.upgrade()))
    }

    pub(crate) fn upgrade(&self) -> Option<Arc<NodeInner>> {
        (self.0)()
    }
}

/// The components of a node, shared by all of its handles.
pub(crate) struct NodeInner {
    pub(crate) started: Instant,
    pub(crate) started_at: Timestamp,
    pub(crate) redis: Arc<Table>,
    pub(crate) shared: NodeShared,
    pub(crate) cluster: cluster::Handle,
    pub(crate) requests: requests::Handle,
    pub(crate) storage: storage::Handle,
    pub(crate) transactions: crate::transactions::Handle,
    pub(crate) cuts: crate::cut::Cuts,
    pub(crate) backups: Arc<crate::backup::Backups>,
    pub(crate) inspections: crate::inspect::Turns,
    pub(crate) feed_watches: Arc<crate::feeds::FeedWatches>,
    pub(crate) index_builds: Arc<crate::indexes::BuildMonitor>,
    pub(crate) identities: Arc<crate::typed::Reservations>,
    pub(crate) passes: Arc<crate::passes::PassMonitor>,
}

impl Node {
    /// Creates a handle for the process itself, with full permissions and linearizable reads.
    pub(crate) const fn of(inner: Arc<NodeInner>) -> Self {
        let consistency = Consistency::Linearizable;
        Self {
            inner,
            consistency,
            identity: Identity::Internal,
            hides_reasons: false,
            names: None,
            view: None,
            reads_stored: false,
        }
    }

    /// Shuts the node down. The node transfers leadership of its shards where that is possible at
    /// once, rejects new writes, lets pending writes finish, and flushes all data to disk.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner
                .transactions
                .locks
                .advisory
                .resign(&crate::requests::advisory::host(self))
                .await;
            self.inner.transactions.coordinators.drain().await;
            self.inner.transactions.locks.begin_to_stop();
            let handing_over = async {
                self.cluster().hand_over().await;
                // A transfer to this node may have been under way.
                while self.shards().iter().any(LocalShard::has_rows_to_bequeath) {
                    tokio::time::sleep(HAND_OVER_PAUSE).await;
                    self.cluster().hand_over().await;
                }
            };
            if tokio::time::timeout(HAND_OVER_WITHIN, handing_over).await.is_err() {
                tracing::info!(
                    "leadership transfer timed out: some shards have no leader until the next \
                     election"
                );
            }
            self.inner.shared.health.close();
            self.inner.shared.tasks.end().await;
            self.inner.storage.replicas.groups.close().await;
            if let Some(network) = &self.inner.shared.network {
                network.shutdown(TRANSPORT_GRACE).await;
            }
            let inner = Arc::clone(&self.inner);
            let closed = tokio::task::spawn_blocking(move || inner.storage.close());
            match closed.await {
                Ok(Ok(())) => tracing::info!("the node is closed"),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot flush data; the next start will replay the log")
                }
                Err(error) => tracing::error!(%error, "cannot close the node"),
            }
        })
    }

    /// Returns the members of the cluster, including this node, sorted by id.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let own = self.inner.cluster.member.borrow().clone();
        let state = self.inner.shared.view.state();
        let known = state.iter().flat_map(|state| state.members.values());
        let mut members: Vec<_> = known.filter(|member| member.node != own.node).cloned().collect();
        members.push(own);
        members.sort_unstable_by_key(|member| member.node);
        members
    }

    /// Returns the member with this id, if there is one.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<Member> {
        self.inner.shared.view.member(node)
    }

    /// Returns the leader of a shard, as far as this node knows.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.inner.requests.router.leader(shard)
    }

    /// Whether this node leads a shard.
    #[must_use]
    pub fn leads(&self, shard: ShardId) -> bool {
        self.inner.shared.shards.load().get(&shard).is_some_and(LocalShard::is_led_here)
    }

    /// Returns a handle to the same node whose reads have the given consistency.
    #[must_use]
    pub fn reading(&self, consistency: Consistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// Returns the consistency of reads through this handle.
    #[must_use]
    pub const fn consistency(&self) -> Consistency {
        self.consistency
    }

    /// Returns the node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.shared.id
    }

    /// Returns the node's clock.
    #[must_use]
    pub fn clock(&self) -> &NodeClock {
        &self.inner.shared.clock
    }

    /// Returns the placement: the slots of each shard, and the nodes that hold its replicas.
    #[must_use]
    pub fn placement(&self) -> Arc<Placement> {
        match self.view.as_deref() {
            Some(RowView::Pinned { placement, .. }) => Arc::clone(placement),
            _ => self.inner.shared.view.placement(),
        }
    }

    /// Whether the node is ready for reads and writes. A ready node accepts writes, and each of its
    /// replicas is in service, has caught up since startup, and has heard from its leader (or, as
    /// the leader, from a majority) in the last few seconds. None of its tasks has failed, its
    /// disk is not hung, and its services accept calls.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let is_led = |shard: &LocalShard| {
            // A learner that is behind is no reason to send clients to another node.
            let has_caught_up = shard.group.staleness().is_some()
                || shard.group.group_status().role == Role::Learner;
            shard.is_in_contact() && has_caught_up
        };
        !self.inner.shared.health.is_closing()
            && self.inner.shared.health.read_only().is_none()
            && !self.reports().is_disk_hung()
            && self.reports().task_failure().is_none()
            && self.reports().check_services().is_ok()
            && self
                .inner
                .shared
                .shards
                .load()
                .values()
                .filter(|shard| !shard.data.is_sealed())
                .all(|shard| shard.data.health.quarantined().is_none() && is_led(shard))
    }

    /// Whether the node is shutting down.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.inner.shared.health.is_closing()
    }

    /// Returns the table that the Redis protocol reads and writes.
    #[must_use]
    pub fn redis_table(&self) -> &Arc<Table> {
        &self.inner.redis
    }

    /// Returns the formats in which the rows of service tables are shown to users. The code that
    /// runs the services registers them.
    #[must_use]
    pub fn row_formats(&self) -> &RowFormats {
        &self.inner.requests.local.forms
    }

    pub(crate) fn slot(&self, table: &Table, key: &[u8]) -> Slot {
        slot_of(table.options.partition, key)
    }

    /// The shard that holds a slot.
    pub(crate) fn shard_of(&self, slot: Slot) -> ShardId {
        self.inner.shared.view.shard_of(slot).unwrap_or_default()
    }

    /// Counts a request toward the load of a slot.
    #[inline]
    pub(crate) fn count_request(&self, slot: Slot) {
        self.inner.shared.activity.slots.on_request(slot.get());
    }

    /// Counts a read toward the load of a slot, unless any replica may serve it.
    #[inline]
    pub(crate) fn count_read(&self, slot: Slot) {
        if !matches!(self.consistency, Consistency::Stale { .. }) {
            self.count_request(slot);
        }
    }

    /// All data shards of the cluster, in order, including those without a replica on this node.
    pub(crate) fn all_shards(&self) -> Vec<ShardId> {
        self.inner.shared.view.placement().shards().map(|(shard, _)| shard).collect()
    }

    /// Fails early if no node can serve the shard, because its only replica is on this node and out
    /// of service.
    pub(crate) fn check_in_service(&self, shard: ShardId) -> Result<(), RequestError> {
        let shards = self.inner.shared.shards.load();
        match shards.get(&shard) {
            Some(held) if self.inner.shared.view.placement().replicas(shard).len() < 2 => {
                held.data.health.check(shard).map_err(|error| self.access().reasons().of(error))
            }
            _ => Ok(()),
        }
    }

    /// This node's replicas of data shards, in shard order.
    pub(crate) fn shards(&self) -> Vec<LocalShard> {
        let shards = self.inner.shared.shards.load();
        shards.iter().filter(|(id, _)| **id != ShardId::META).map(|(_, s)| s.clone()).collect()
    }
}

impl ClusterHandle {
    /// Transfers leadership of each shard that this node leads to the most up-to-date voter that
    /// responds, if there is one. The node may become the leader again later.
    pub fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let shards = self.node.inner.shared.shards.load_full();
            let handing = shards.values().map(async |shard| {
                let status = shard.group.group_status();
                let is_heir = |peer: &&PeerStatus| {
                    peer.since_heard.is_some() && status.members.voters.contains_key(&peer.replica)
                };
                let heir = status
                    .peers
                    .iter()
                    .filter(is_heir)
                    .min_by_key(|peer| (peer.lag, peer.since_heard));
                if let (Leadership::Own, Some(heir)) = (shard.group.leadership(), heir)
                    && let Err(error) =
                        self.node.inner.transactions.locks.transfer(shard, heir.replica).await
                {
                    tracing::debug!(shard = %shard.id(), %error, "cannot transfer leadership");
                }
            });
            join_all(handing).await;
        })
    }

    /// Announces to the cluster the `host:port` addresses at which clients reach this node.
    pub fn announce(&self, http: String, resp: String) {
        self.node.inner.cluster.member.send_if_modified(|member| {
            let is_new = member.http != http || member.resp != resp;
            member.http = http;
            member.resp = resp;
            is_new
        });
    }

    /// Returns the `host:port` address at which other nodes reach this node; empty for a standalone
    /// node.
    #[must_use]
    pub fn peer_address(&self) -> String {
        self.node.inner.cluster.member.borrow().peer.clone()
    }

    /// Returns the shards that this node leads. A new shard that has no leader yet counts as led by
    /// the leader of its parent.
    #[must_use]
    pub fn led_shards(&self) -> Vec<ShardId> {
        let placement = self.node.placement();
        let inherits = |shard| {
            placement.split_into(shard).is_some_and(|split| self.node.leads(split.parent))
                && self.node.leader(shard).is_none_or(|leader| leader == self.node.id())
        };
        let shards = placement.shards().map(|(shard, _)| shard);
        shards.filter(|shard| self.node.leads(*shard) || inherits(*shard)).collect()
    }

    /// Whether the node belongs to the cluster with this id, in hexadecimal.
    #[doc(hidden)]
    #[must_use]
    pub fn is_in_cluster(&self, id: &str) -> bool {
        let state = self.node.inner.shared.view.present();
        state.as_ref().is_some_and(|state| state.id.to_string() == id)
    }

    /// Whether the node can serve any requests: it is not shutting down, and it knows the leader of
    /// at least one shard.
    #[must_use]
    pub fn answers(&self) -> bool {
        !self.node.inner.shared.health.is_closing()
            && self.node.inner.shared.shards.load().values().any(LocalShard::has_leader)
    }
}
