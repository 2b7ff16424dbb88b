//! Opens a node by starting its components in order.

mod error;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_meta::{MetaError, MetaService};
use breccia_replication::raft::Leadership;
use breccia_resources::memory::MemoryPool;
use breccia_ring::Placement;
use breccia_shard::builds::BuildService;
use breccia_shard::commit::CommitService;
use breccia_shard::commit::indexes::IndexService;
use breccia_shard::kv::KvService;
use breccia_shard::loads::LoadService;
use breccia_shard::passes::PassService;
use breccia_shard::rules::RulesService;
use breccia_shard::split::SealService;
use breccia_shard::strings::StringService;
use breccia_shard::{Service, Services};
use breccia_types::limits::{MEMORY_BYTES_MIN, REPLICAS_MAX};
use breccia_types::table::REDIS_TABLE;
use breccia_types::{Epoch, NodeClock};
use futures::future::BoxFuture;

use crate::base::view::ClusterView;
use crate::cluster::join::JoinError;
use crate::config::NodeConfig;
use crate::handles::CatalogHandle;
use crate::node::{Node, NodeInner, WeakNode};
use crate::recovery::bans;
use crate::shared::NodeShared;
use crate::storage::databases::{latest_timestamp, open_databases};
use crate::storage::local::LocalShard;
use crate::storage::space::Disk;
use crate::{cluster, requests, storage};

pub use self::error::OpenError;

/// How long opening a node waits for its shards to have leaders.
const LEADERS_WITHIN: Duration = Duration::from_secs(10);
/// The polling interval during that wait for leaders.
const LEADERS_POLL: Duration = Duration::from_millis(5);

impl Node {
    /// Opens a node and recovers the contents of its data directory. A new node bootstraps a
    /// cluster, or joins the one given in [`Peering::join`](crate::Peering::join).
    ///
    /// # Errors
    /// Returns an [`OpenError`], for example with
    /// [`StoreError::InUse`](breccia_store::StoreError::InUse) if the directory is still in use
    /// after a few seconds.
    pub fn open(mut config: NodeConfig) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            check(&config)?;
            let backups = config.backups.take();
            let node = Self::of(Arc::new(start(config).await?));
            // Other nodes can ask for the settings as soon as the tasks run.
            if let Some(backups) = backups {
                node.inner.backups.enable(backups);
            }
            node.run_tasks();
            node.wait_for_leaders().await;
            cluster::upgrade::finish_at_start(&node).await;
            node.resume_drops().await;
            Ok(node)
        })
    }

    /// Starts the background tasks that need the complete node.
    fn run_tasks(&self) {
        let NodeInner { shared: NodeShared { tasks, shards, .. }, requests, .. } =
            self.inner.as_ref();
        let routing = Arc::clone(&requests.local.routing);
        routing.set(WeakNode::new(&self.inner));
        tasks.spawn("leadership-watch", routing.watch(Arc::clone(shards), tasks.stop.clone()));
        cluster::run(&self.inner);
        crate::redis::upkeep::run(&self.inner);
        tasks.spawn("index-builds", self.wiring().index_builder().run(tasks.stop.clone()));
        tasks.spawn("pass-pages", self.wiring().pass_worker().run(tasks.stop.clone()));
        tasks.spawn("pass-driver", self.wiring().pass_driver().run(tasks.stop.clone()));
    }

    /// Waits until every shard that can have a leader has one, but no longer than
    /// [`LEADERS_WITHIN`].
    async fn wait_for_leaders(&self) {
        let deadline = Instant::now() + LEADERS_WITHIN;
        let is_led = |shard: &LocalShard| {
            let is_known = match shard.group.leadership() {
                // A leader serves requests once it has applied the entries already in its log.
                Leadership::Own => shard.group.staleness().is_some(),
                Leadership::Other(leader) => leader.is_some(),
                Leadership::Stopped => false,
            };
            is_known || shard.data.health.quarantined().is_some()
        };
        if !self.stands_alone() {
            tracing::info!(at_most = ?LEADERS_WITHIN, "waiting for the shards to have leaders");
        }
        while !self.inner.shared.shards.load().values().all(is_led) && Instant::now() < deadline {
            tokio::time::sleep(LEADERS_POLL).await;
        }
    }

    /// Resumes the drops and switches of tables that a crash interrupted.
    async fn resume_drops(&self) {
        let is_restoring =
            self.inner.shared.view.state().is_some_and(|it| it.pending_restore().is_some());
        if self.stands_alone() && !is_restoring && self.refresh().await.is_ok() {
            self.catalog().finish_changes().await;
        }
        // In a cluster, the shards may be led by other nodes or have no leader yet.
        let tasks = &self.inner.shared.tasks;
        tasks.spawn(
            "table-drops",
            CatalogHandle::keep_finishing_changes(Arc::downgrade(&self.inner), tasks.stop.clone()),
        );
    }
}

async fn start(config: NodeConfig) -> Result<NodeInner, OpenError> {
    let NodeConfig { memory_bytes, threads, fsync, disk_reserve_bytes, routes, reduce, .. } =
        config;
    let NodeConfig { peering, shards, replicas, replace_after, is_secured, tls_names, .. } = config;
    let services = services().with(config.services);

    let rules = Arc::default();
    let view = Arc::new(ClusterView::new(Arc::clone(&rules))?);
    let open = move || open_databases(config.storage.data_dir(), memory_bytes, threads, &rules);
    let opened = tokio::task::spawn_blocking(open).await;
    let mut databases = opened.map_err(|error| OpenError::Thread(error.into()))??;
    view.add_bans(bans::read(databases.engine.as_ref())?);
    if view.is_banned(databases.id) {
        return Err(JoinError::Banned { node: databases.id }.into());
    }
    let data_dir = databases.directory.as_ref().map(|directory| directory.path.clone());
    let disk = data_dir.is_some().then(|| Disk::new(data_dir.clone(), disk_reserve_bytes));
    let scratch = databases.open_scratch(config.query_disk_bytes);

    let options = cluster::Options {
        peering,
        discovery: config.discovery,
        restore: config.restore,
        weight: config.weight,
        holds_upgrade: config.holds_upgrade.into(),
        shards,
        shards_default: config.shards_default,
        replicas,
        replace_after,
        is_secured,
        tls_names,
    };
    let cluster = cluster::Starting::new(&mut databases, Arc::clone(&view), options).await?;
    let clock = NodeClock::new(config.clock, latest_timestamp(databases.engine.as_ref())?);
    let request_memory = MemoryPool::for_budget(memory_bytes);
    let shared = NodeShared::new(databases.id, clock, view, cluster.network()?, request_memory);
    shared.activity.slow.set_threshold(config.slow_threshold);

    let options = storage::Options {
        data_dir,
        scratch,
        memory_bytes,
        threads,
        fsync,
        disk_reserve_bytes,
        retained_log_bytes_max: config.retained_log_bytes_max,
        copy_bytes_per_second: config.copy_bytes_per_second,
        services,
    };
    let storage = storage::start(&shared.for_storage(), databases, options)?;

    let services = storage.options.services.clone();
    let options = requests::Options { threads, services, routes, reduce, disk };
    let requests = requests::start(&shared, options);

    let cluster = cluster.start(&shared, &storage, &requests).await?;

    let redis = shared.view.table(REDIS_TABLE).map_err(|_| MetaError::NotFounded)?;
    Ok(NodeInner {
        started: Instant::now(),
        started_at: shared.clock.now(),
        transactions: requests::transactions::start(&shared, &requests),
        redis,
        shared,
        cluster,
        requests,
        storage,
        cuts: Default::default(),
        backups: Arc::default(),
        inspections: Default::default(),
        feed_watches: Arc::default(),
        index_builds: Arc::default(),
        identities: Arc::default(),
        passes: Arc::default(),
    })
}

fn check(config: &NodeConfig) -> Result<(), OpenError> {
    if config.memory_bytes < MEMORY_BYTES_MIN {
        return Err(OpenError::Memory { bytes: config.memory_bytes });
    }
    if config.restore.is_some() && config.storage == crate::Storage::Memory {
        return Err(crate::restore::RestoreError::NoDirectory.into());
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

fn services() -> Services {
    Services::new([
        Arc::new(KvService) as Arc<dyn Service>,
        Arc::new(StringService) as Arc<dyn Service>,
        Arc::new(MetaService) as Arc<dyn Service>,
        Arc::new(CommitService) as Arc<dyn Service>,
        Arc::new(IndexService) as Arc<dyn Service>,
        Arc::new(SealService) as Arc<dyn Service>,
        Arc::new(RulesService) as Arc<dyn Service>,
        Arc::new(BuildService) as Arc<dyn Service>,
        Arc::new(PassService) as Arc<dyn Service>,
        Arc::new(LoadService) as Arc<dyn Service>,
    ])
}
