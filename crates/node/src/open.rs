//! Opening a node: its directory, its databases, its cluster, its replicas, in this order.

mod error;
mod founding;
mod keys;
mod parts;
mod peering;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use breccia_replication::raft::Leadership;
use breccia_ring::Placement;
use breccia_service::meta::MetaError;
use breccia_store::RetentionRules;
use breccia_types::limits::{MEMORY_BYTES_MIN, REPLICAS_MAX};
use breccia_types::{Epoch, Member, MemberStatus};
use futures::future::BoxFuture;
use rustix::system::uname;
use tokio::sync::watch;

use crate::cluster;
use crate::cluster::invited::Joining;
use crate::cluster::join::JoinError;
use crate::cluster::keys::Keys;
use crate::cluster::users::Passwords;
use crate::cluster::view::ClusterView;
use crate::config::NodeConfig;
use crate::node::{Chosen, Inner, Node, Shard, WeakNode};
use crate::report::audit::Audit;

use self::parts::{Requests, Shared, services};
use crate::storage::databases::{Databases, open_databases};

pub use self::error::OpenError;

/// How long a node waits for its shards to have leaders before it is open.
const LEADERS_WITHIN: Duration = Duration::from_secs(10);
/// How often it looks.
const LEADERS_POLL: Duration = Duration::from_millis(5);

impl Node {
    /// Opens a node and recovers what its data directory holds. A node that is new founds a
    /// cluster, or joins the one it was told of.
    ///
    /// # Errors
    /// [`OpenError`], among them [`StoreError::InUse`](breccia_store::StoreError::InUse) if
    /// another process has the directory.
    pub fn open(config: NodeConfig) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            check(&config)?;
            let rules = Arc::new(RetentionRules::default());
            let (storage, for_engine) = (config.storage.clone(), Arc::clone(&rules));
            let (memory_bytes, threads) = (config.memory_bytes, config.threads);
            let opened = tokio::task::spawn_blocking(move || {
                open_databases(&storage, memory_bytes, threads, for_engine)
            });
            let databases = opened.await.map_err(|error| OpenError::Thread(error.into()))??;
            let mut opening = Opening::new(config, databases, rules)?;
            opening.found().await?;
            let node = opening.assemble().await?;
            node.wait_for_leaders().await;
            node.resume_drops().await;
            Ok(node)
        })
    }

    /// Waits until every shard that can have a leader has one, but no longer than
    /// [`LEADERS_WITHIN`].
    async fn wait_for_leaders(&self) {
        let deadline = Instant::now() + LEADERS_WITHIN;
        let is_led = |shard: &Shard| {
            let is_known = match shard.group.leadership() {
                // It answers once it has applied what it found in its log.
                Leadership::Own => shard.group.staleness().is_some(),
                Leadership::Other(leader) => leader.is_some(),
                Leadership::Stopped => false,
            };
            is_known || shard.data.health.quarantined().is_some()
        };
        while !self.inner.shards.load().values().all(is_led) && Instant::now() < deadline {
            tokio::time::sleep(LEADERS_POLL).await;
        }
    }

    /// Goes on dropping the tables that a crash has left half dropped.
    async fn resume_drops(&self) {
        if self.stands_alone() && self.refresh().await.is_ok() {
            self.finish_drops().await;
        }
        // In a cluster the shards may be led elsewhere, or by nobody yet.
        let tasks = &self.inner.tasks;
        tasks.spawn(Self::keep_finishing_drops(Arc::downgrade(&self.inner), tasks.stop.clone()));
    }
}

fn check(config: &NodeConfig) -> Result<(), OpenError> {
    if config.memory_bytes < MEMORY_BYTES_MIN {
        return Err(OpenError::Memory { bytes: config.memory_bytes });
    }
    if let Some(count) = config.shards {
        Placement::even(Epoch::new(1), count)?;
    }
    match config.replicas {
        Some(replicas) if !(1..=REPLICAS_MAX).contains(&replicas) => {
            Err(OpenError::ReplicaCount { replicas })
        }
        _ => Ok(()),
    }
}

/// A node on its way.
struct Opening {
    config: NodeConfig,
    databases: Databases,
    cluster: Arc<ClusterView>,
    member: Member,
    joining: Joining,
    keys: Arc<Keys>,
    audit: Arc<Audit>,
}

impl Opening {
    fn new(
        mut config: NodeConfig,
        databases: Databases,
        rules: Arc<RetentionRules>,
    ) -> Result<Self, OpenError> {
        let peering = config.peering.as_ref();
        let member = Member {
            node: databases.id,
            incarnation: databases.incarnation,
            // Known once it listens.
            peer: String::new(),
            http: String::new(),
            resp: String::new(),
            zone: peering.map(|peering| peering.zone.clone()).unwrap_or_default(),
            status: MemberStatus::Active,
        };
        let cluster = Arc::new(ClusterView::new(rules)?);
        let joining = Joining::read(peering.map_or(&[], |peering| &peering.join));
        let joining = joining.map_err(JoinError::from)?;
        let names = peering.and_then(|peering| peering.advertise.clone()).into_iter();
        let names = names.chain(config.tls_names.iter().cloned());
        let names = names.chain([uname().nodename().to_string_lossy().into_owned()]).collect();
        if let Some(peering) = &mut config.peering {
            peering.join.clone_from(&joining.addresses);
        }
        let folder = databases.directory.as_ref().map(|directory| directory.path.clone());
        let audit = Arc::new(Audit::new(folder.as_deref()));
        let keys = Arc::new(Keys::open(databases.id, folder, names)?);
        Ok(Self { config, databases, cluster, member, joining, keys, audit })
    }

    /// Puts the parts together, opens the replicas, and joins the cluster if that is to be.
    async fn assemble(mut self) -> Result<Node, OpenError> {
        let shared = self.shared()?;
        let services = services().with(std::mem::take(&mut self.config.services));
        let commands_applied = Arc::new(AtomicU64::new(0));
        let holdings = self.holdings(&shared, &services, &commands_applied)?;
        let requests = self.requests(&shared, services);
        let control = self.control(&shared, &requests.meta);
        let watching = self.meet_cluster(&shared, &holdings, &requests, &control).await?;
        holdings.follow_placement().await?;

        let reporter = Arc::clone(&control.reporter);
        let driver = self.driver(&shared, &requests.meta, control);
        let maintenance = self.maintenance(&shared, &holdings.log)?;
        let redis = self.cluster.table(breccia_types::table::REDIS_TABLE);
        let Shared { network, engine, clock, health, shards, tasks } = shared;
        let Requests { local, router, reducing, reducer, meta } = requests;
        let inner = Arc::new(Inner {
            id: self.member.node,
            started: Instant::now(),
            started_at: clock.now(),
            config: Chosen {
                data_dir: self.data_dir(),
                memory_bytes: self.config.memory_bytes,
                fsync: self.config.fsync,
            },
            clock,
            redis: redis.map_err(|_| MetaError::NotFounded)?,
            cluster: self.cluster,
            shards,
            local,
            router,
            reducer,
            reducing,
            meta,
            keys: self.keys,
            audit: self.audit,
            transport: network.transport,
            network: network.tcp,
            member: watch::Sender::new(self.member),
            stuck_shards: Arc::clone(&driver.stuck_shards),
            views: watching.as_ref().map(|watching| watching.membership.watch()),
            health,
            log: Arc::clone(&holdings.log),
            holdings,
            engine,
            commands_applied,
            maintenance,
            finding: tokio::sync::Mutex::default(),
            passwords: Passwords::default(),
            fencing: tokio::sync::Mutex::default(),
            tasks,
            _temporary: self.databases.temporary,
        });
        reporter.set(WeakNode::new(&inner));
        inner.local.routing.set(WeakNode::new(&inner));
        let node = Node::of(inner);
        let Inner { tasks, holdings, local, shards, .. } = node.inner.as_ref();
        tasks.spawn(Arc::clone(holdings).follow(tasks.stop.clone()));
        cluster::start(&node.inner, driver, watching);
        tasks.spawn(Arc::clone(&local.routing).watch(Arc::clone(shards), tasks.stop.clone()));
        Ok(node)
    }
}
