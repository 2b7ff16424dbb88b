//! A node: its shards, its log, its tables, its part in the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_replication::raft::{Leadership, PeerStatus, RaftGroup, Role};
use breccia_ring::{Placement, slot_of};
use breccia_router::Consistency;
use breccia_service::RowFormats;
use breccia_store::StoreError;
use breccia_types::{Member, NodeClock, NodeId, RequestError, ShardId, Slot, Table, Timestamp};
use futures::future::{BoxFuture, join_all};

use crate::access::identity::Identity;
use crate::shared::Shared;
use crate::storage::replica::ShardData;
use crate::{cluster, requests, storage};

/// How long a replica may have heard no leader, or a leader no majority, before nobody is said
/// to lead: longer than an election takes.
pub(crate) const LEADERLESS_AFTER: Duration = Duration::from_secs(3);
/// How long handing over its shards may hold up a node that ends.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(3);
/// How long replies of a node that ends may take to leave.
const TRANSPORT_GRACE: Duration = Duration::from_secs(2);

/// A node. Cheap to clone: all clones are the same node. Reads through it see everything that
/// was acknowledged before they started, unless it came from [`Node::reading`]. Each operation may
/// take 30 seconds, unless a [`RequestContext`](crate::RequestContext) sets a deadline.
///
/// To be ended with [`Node::shutdown`]. When the last clone is dropped without it, the node's
/// tasks end in the background, as long as the runtime is there, and let go of the data
/// directory shortly after; what was acknowledged is there all the same, and what was not may
/// or may not be.
#[derive(Clone)]
pub struct Node {
    pub(crate) inner: Arc<Inner>,
    /// What reads through this handle see.
    pub(crate) consistency: Consistency,
    /// Who asks through it.
    pub(crate) identity: Identity,
}

/// A node that this does not keep open.
///
/// The parts of a node that lead back to it have this instead of a `Weak<Inner>`: so its type has no
/// cycle, through which the compiler would go for each proof that a node may be sent.
#[derive(Clone)]
pub(crate) struct WeakNode(Arc<dyn Fn() -> Option<Arc<Inner>> + Send + Sync>);

impl WeakNode {
    pub(crate) fn new(node: &Arc<Inner>) -> Self {
        let node = Arc::downgrade(node);
        Self(Arc::new(move || node.upgrade()))
    }

    pub(crate) fn upgrade(&self) -> Option<Arc<Inner>> {
        (self.0)()
    }
}

pub(crate) struct Inner {
    pub(crate) started: Instant,
    pub(crate) started_at: Timestamp,
    pub(crate) redis: Arc<Table>,
    pub(crate) shared: Shared,
    pub(crate) cluster: cluster::Handle,
    pub(crate) requests: requests::Handle,
    pub(crate) storage: storage::Handle,
}

/// One shard on this node.
#[derive(Clone)]
pub(crate) struct Shard {
    pub(crate) data: Arc<ShardData>,
    pub(crate) group: Arc<RaftGroup>,
}

impl Node {
    /// A handle for the process itself.
    pub(crate) const fn of(inner: Arc<Inner>) -> Self {
        Self { inner, consistency: Consistency::Linearizable, identity: Identity::Internal }
    }

    /// Hands its shards over to other nodes where that can be done at once, refuses new
    /// writes, lets those that wait finish, and writes everything to files.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if tokio::time::timeout(HAND_OVER_WITHIN, self.hand_over()).await.is_err() {
                tracing::info!("some shards are left without a leader until another is elected");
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
                Ok(Err(error)) => tracing::warn!(%error, "not flushed; the log will be replayed"),
                Err(error) => tracing::error!(%error, "closing failed"),
            }
        })
    }

    /// Hands the leadership of its shards to the replica of each that is furthest, where
    /// there is another that answers. The node may come to lead them again.
    pub fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let shards = self.inner.shared.shards.load_full();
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
                    && let Err(error) = shard.group.transfer_leader(heir.replica).await
                {
                    tracing::debug!(shard = %shard.id(), %error, "not handed over");
                }
            });
            join_all(handing).await;
        })
    }

    /// Tells the cluster where clients reach this node, as `host:port`.
    pub fn announce(&self, http: String, resp: String) {
        self.inner.cluster.member.send_if_modified(|member| {
            let is_new = member.http != http || member.resp != resp;
            member.http = http;
            member.resp = resp;
            is_new
        });
    }

    /// Where other nodes reach this node, as `host:port`; empty if it stands alone.
    #[must_use]
    pub fn peer_address(&self) -> String {
        self.inner.cluster.member.borrow().peer.clone()
    }

    /// The nodes of the cluster, this one included, by identity.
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

    /// A node of the cluster, if there is such a one.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<Member> {
        self.inner.shared.view.member(node)
    }

    /// The node that leads a shard, as far as this one knows.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.inner.requests.router.leader(shard)
    }

    /// Whether this node leads a shard.
    #[must_use]
    pub fn leads(&self, shard: ShardId) -> bool {
        self.inner.shared.shards.load().get(&shard).is_some_and(Shard::is_led_here)
    }

    /// The shards that this node leads.
    #[must_use]
    pub fn led_shards(&self) -> Vec<ShardId> {
        self.all_shards().into_iter().filter(|shard| self.leads(*shard)).collect()
    }

    /// The same node, whose reads see what this consistency promises.
    #[must_use]
    pub fn reading(&self, consistency: Consistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// What this handle's reads see.
    #[must_use]
    pub const fn consistency(&self) -> Consistency {
        self.consistency
    }

    /// The node's identity.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.shared.id
    }

    /// The node's clock.
    #[must_use]
    pub fn clock(&self) -> &NodeClock {
        &self.inner.shared.clock
    }

    /// Which shard holds which slots, and which nodes hold which shard.
    #[must_use]
    pub fn placement(&self) -> Arc<Placement> {
        self.inner.shared.view.placement()
    }

    /// Whether the node answers at all: it is not about to end, and knows who leads some shard.
    #[must_use]
    pub fn answers(&self) -> bool {
        !self.inner.shared.health.is_closing()
            && self.inner.shared.shards.load().values().any(Shard::has_leader)
    }

    /// Whether the node takes reads and writes: it writes, its own replicas are in service, each of
    /// them has caught up since the start, and has heard its leader, or a majority if it leads, in the
    /// last seconds.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let is_led = |shard: &Shard| {
            let heard = shard.group.since_contact();
            // A learner has what it has, and is no reason to send clients elsewhere.
            let has_caught_up = shard.group.staleness().is_some()
                || shard.group.group_status().role == Role::Learner;
            shard.has_leader()
                && has_caught_up
                && heard.is_some_and(|since| since < LEADERLESS_AFTER)
        };
        !self.inner.shared.health.is_closing()
            && self.inner.shared.health.read_only().is_none()
            && self
                .inner
                .shared
                .shards
                .load()
                .values()
                .all(|shard| shard.data.health.quarantined().is_none() && is_led(shard))
    }

    /// Whether the node is shutting down.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.inner.shared.health.is_closing()
    }

    /// The table that the Redis protocol reads and writes.
    #[must_use]
    pub fn redis_table(&self) -> &Arc<Table> {
        &self.inner.redis
    }

    /// How people read the rows of services' tables. Who runs services tells it.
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

    /// Every shard that holds slots, in order, wherever it is.
    pub(crate) fn all_shards(&self) -> Vec<ShardId> {
        self.inner.shared.view.placement().shards().map(|(shard, _)| shard).collect()
    }

    /// Refuses at once what no node can do: the only replica of a shard is here and out of
    /// service.
    pub(crate) fn check_in_service(&self, shard: ShardId) -> Result<(), RequestError> {
        let shards = self.inner.shared.shards.load();
        match shards.get(&shard) {
            Some(held) if self.inner.shared.view.placement().replicas(shard).len() < 2 => {
                held.data.health.check(shard)
            }
            _ => Ok(()),
        }
    }

    /// The shards on this node that hold slots, in order.
    pub(crate) fn shards(&self) -> Vec<Shard> {
        let shards = self.inner.shared.shards.load();
        shards.iter().filter(|(id, _)| **id != ShardId::META).map(|(_, s)| s.clone()).collect()
    }
}

impl Shard {
    pub(crate) fn id(&self) -> ShardId {
        self.data.id
    }

    fn has_leader(&self) -> bool {
        matches!(self.group.leadership(), Leadership::Own | Leadership::Other(Some(_)))
    }

    fn is_led_here(&self) -> bool {
        self.group.leadership() == Leadership::Own
    }

    /// Translates a failed read, and takes the shard out of service if it is damaged.
    pub(crate) fn on_read_error(&self, error: &StoreError) -> RequestError {
        match error {
            StoreError::Corrupt { .. } | StoreError::UnknownFormat { .. } => {
                self.data.health.quarantine(self.id(), error.to_string());
                RequestError::ShardUnavailable { shard: self.id(), reason: error.to_string() }
            }
            error => RequestError::Storage { reason: error.to_string() },
        }
    }
}
