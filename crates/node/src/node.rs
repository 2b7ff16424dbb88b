//! A node: its shards, its log, its tables, its part in the cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use breccia_replication::raft::{Leadership, PeerStatus, RaftGroup, Role};
use breccia_replication::{FsyncPolicy, SharedLog};
use breccia_ring::{Placement, slot_of};
use breccia_router::{Consistency, Reducer, Router};
use breccia_service::RowFormats;
use breccia_store::{Engine, StoreError};
use breccia_transport::{TcpTransport, Transport};
use breccia_types::{Member, NodeClock, NodeId, RequestError, ShardId, Slot, Table, Timestamp};
use futures::future::{BoxFuture, join_all};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::cluster::driver::StuckShards;
use crate::cluster::keys::Keys;
use crate::cluster::membership::Views;
use crate::cluster::meta::MetaLog;
use crate::cluster::users::Passwords;
use crate::cluster::view::ClusterView;
use crate::report::audit::Audit;
use crate::report::health::NodeHealth;
use crate::requests::access::Identity;
use crate::requests::local::Local;
use crate::requests::reduce::Reducing;
use crate::storage::maintenance::Maintenance;
use crate::storage::replica::ShardData;
use crate::storage::replicas::{Holdings, ShardMap};

/// How long a replica may have heard no leader, or a leader no majority, before nobody is said
/// to lead: longer than an election takes.
pub(crate) const LEADERLESS_AFTER: Duration = Duration::from_secs(3);
/// How long handing over its shards may hold up a node that ends.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(3);
/// How long replies of a node that ends may take to leave.
const TRANSPORT_GRACE: Duration = Duration::from_secs(2);

/// A node. Cheap to clone: all clones are the same node. Reads through it see everything that
/// was acknowledged before they started, unless it came from [`Node::reading`].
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
    pub(crate) id: NodeId,
    pub(crate) started: Instant,
    pub(crate) started_at: Timestamp,
    pub(crate) config: Chosen,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) redis: Arc<Table>,
    /// The replicas on this node, the meta shard's included.
    pub(crate) shards: ShardMap,
    pub(crate) local: Local,
    pub(crate) router: Router,
    pub(crate) reducer: Reducer,
    pub(crate) reducing: Reducing,
    pub(crate) meta: MetaLog,
    pub(crate) keys: Arc<Keys>,
    pub(crate) audit: Arc<Audit>,
    pub(crate) holdings: Arc<Holdings>,
    pub(crate) transport: Arc<dyn Transport>,
    /// The transport, unless the node stands alone.
    pub(crate) network: Option<TcpTransport>,
    /// This node as it tells the others.
    pub(crate) member: watch::Sender<Member>,
    pub(crate) stuck_shards: StuckShards,
    /// What there is to know of other nodes, if they are watched.
    pub(crate) views: Option<Views>,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) log: Arc<SharedLog>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) commands_applied: Arc<AtomicU64>,
    pub(crate) maintenance: Maintenance,
    /// When it was last asked who leads what; held by the one who asks.
    pub(crate) finding: tokio::sync::Mutex<Option<tokio::time::Instant>>,
    pub(crate) passwords: Passwords,
    /// Held by the one request that finishes drops for a table that takes an old name.
    pub(crate) fencing: tokio::sync::Mutex<()>,
    pub(crate) tasks: Tasks,
    /// Goes with the node.
    pub(crate) _temporary: Option<tempfile::TempDir>,
}

/// What runs beside the node, until it ends, or until it turns out that it cannot be opened.
pub(crate) struct Tasks {
    pub(crate) stop: CancellationToken,
    pub(crate) running: parking_lot::Mutex<Vec<JoinHandle<()>>>,
    /// What other nodes are connected to, unless the node stands alone.
    pub(crate) network: Option<TcpTransport>,
}

impl Tasks {
    /// Runs what ends by itself once `stop` is cancelled.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.running.lock().push(tokio::spawn(task));
    }

    async fn end(&self) {
        self.stop.cancel();
        let running = std::mem::take(&mut *self.running.lock());
        for task in running {
            if task.await.is_err() {
                tracing::error!("a task of the node panicked");
            }
        }
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.stop.cancel();
        // Connections hold what they serve.
        if let (Some(network), Ok(runtime)) =
            (self.network.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move { network.shutdown(Duration::ZERO).await });
        }
    }
}

/// What was chosen, as far as status tells it.
pub(crate) struct Chosen {
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) memory_bytes: usize,
    pub(crate) fsync: FsyncPolicy,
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
            self.inner.health.close();
            self.inner.tasks.end().await;
            self.inner.holdings.replicas.close().await;
            if let Some(network) = &self.inner.network {
                network.shutdown(TRANSPORT_GRACE).await;
            }
            let inner = Arc::clone(&self.inner);
            let closed = tokio::task::spawn_blocking(move || {
                inner.maintenance.stop();
                inner.log.close();
                inner.engine.flush()
            });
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
            let shards = self.inner.shards.load_full();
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
        self.inner.member.send_if_modified(|member| {
            let is_new = member.http != http || member.resp != resp;
            member.http = http;
            member.resp = resp;
            is_new
        });
    }

    /// Where other nodes reach this node, as `host:port`; empty if it stands alone.
    #[must_use]
    pub fn peer_address(&self) -> String {
        self.inner.member.borrow().peer.clone()
    }

    /// The nodes of the cluster, this one included, by identity.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let own = self.inner.member.borrow().clone();
        let state = self.inner.cluster.state();
        let known = state.iter().flat_map(|state| state.members.values());
        let mut members: Vec<_> = known.filter(|member| member.node != own.node).cloned().collect();
        members.push(own);
        members.sort_unstable_by_key(|member| member.node);
        members
    }

    /// A node of the cluster, if there is such a one.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<Member> {
        self.inner.cluster.member(node)
    }

    /// The node that leads a shard, as far as this one knows.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.inner.router.leader(shard)
    }

    /// Whether this node leads a shard.
    #[must_use]
    pub fn leads(&self, shard: ShardId) -> bool {
        self.inner.shards.load().get(&shard).is_some_and(Shard::is_led_here)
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
        self.inner.id
    }

    /// The node's clock.
    #[must_use]
    pub fn clock(&self) -> &NodeClock {
        &self.inner.clock
    }

    /// Which shard holds which slots, and which nodes hold which shard.
    #[must_use]
    pub fn placement(&self) -> Arc<Placement> {
        self.inner.cluster.placement()
    }

    /// Whether the node answers at all: it is not about to end, and knows who leads some shard.
    #[must_use]
    pub fn answers(&self) -> bool {
        let is_led = |shard: &Shard| match shard.group.leadership() {
            Leadership::Own => true,
            Leadership::Other(leader) => leader.is_some(),
            Leadership::Stopped => false,
        };
        !self.inner.health.is_closing() && self.inner.shards.load().values().any(is_led)
    }

    /// Whether the node takes reads and writes: it writes, its own replicas are in service, each of
    /// them has caught up since the start, and has heard its leader, or a majority if it leads, in the
    /// last seconds.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let is_led = |shard: &Shard| {
            let is_known = match shard.group.leadership() {
                Leadership::Own => true,
                Leadership::Other(leader) => leader.is_some(),
                Leadership::Stopped => false,
            };
            let heard = shard.group.since_contact();
            // A learner has what it has, and is no reason to send clients elsewhere.
            let has_caught_up = shard.group.staleness().is_some()
                || shard.group.group_status().role == Role::Learner;
            is_known && has_caught_up && heard.is_some_and(|since| since < LEADERLESS_AFTER)
        };
        !self.inner.health.is_closing()
            && self.inner.health.read_only().is_none()
            && self
                .inner
                .shards
                .load()
                .values()
                .all(|shard| shard.data.health.quarantined().is_none() && is_led(shard))
    }

    /// Whether the node is shutting down.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.inner.health.is_closing()
    }

    /// The table that the Redis protocol reads and writes.
    #[must_use]
    pub fn redis_table(&self) -> &Arc<Table> {
        &self.inner.redis
    }

    /// How people read the rows of services' tables. Who runs services tells it.
    #[must_use]
    pub fn row_formats(&self) -> &RowFormats {
        &self.inner.local.forms
    }

    pub(crate) fn slot(&self, table: &Table, key: &[u8]) -> Slot {
        slot_of(table.options.partition, key)
    }

    /// The shard that holds a slot.
    pub(crate) fn shard_of(&self, slot: Slot) -> ShardId {
        self.inner.cluster.shard_of(slot).unwrap_or_default()
    }

    /// Every shard that holds slots, in order, wherever it is.
    pub(crate) fn all_shards(&self) -> Vec<ShardId> {
        self.inner.cluster.placement().shards().map(|(shard, _)| shard).collect()
    }

    /// Refuses at once what no node can do: the only replica of a shard is here and out of
    /// service.
    pub(crate) fn check_in_service(&self, shard: ShardId) -> Result<(), RequestError> {
        let shards = self.inner.shards.load();
        match shards.get(&shard) {
            Some(held) if self.inner.cluster.placement().replicas(shard).len() < 2 => {
                held.data.health.check(shard)
            }
            _ => Ok(()),
        }
    }

    /// The shards on this node that hold slots, in order.
    pub(crate) fn shards(&self) -> Vec<Shard> {
        let shards = self.inner.shards.load();
        shards.iter().filter(|(id, _)| **id != ShardId::META).map(|(_, s)| s.clone()).collect()
    }
}

impl Shard {
    pub(crate) fn id(&self) -> ShardId {
        self.data.id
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
