//! Starts the request component: the router, and this node's replicas behind it.

use std::sync::Arc;

use breccia_router::{Reducer, Router};
use breccia_shard::{RowFormats, Services};

use super::local::{LocalExecutor, readers};
use super::memory::ReadLimits;
use super::reduce::LocalReducer;
use super::route::{LocalRoutes, Routes};
use super::selections::{FollowerReads, RecentTables};
use super::snapshots::leases::Leases;
use super::snapshots::space::SpaceGuard;
use crate::config::ReduceConfig;
use crate::shared::NodeShared;
use crate::storage::space::Disk;

pub(crate) struct Options {
    pub(crate) threads: usize,
    pub(crate) services: Services,
    pub(crate) routes: Routes,
    pub(crate) reduce: ReduceConfig,
    /// `None` for a node that keeps its data in memory.
    pub(crate) disk: Option<Disk>,
}

pub(crate) struct Handle {
    pub(crate) router: Router,
    pub(crate) local: LocalExecutor,
    pub(crate) reducer: Reducer,
    pub(crate) local_reducer: LocalReducer,
    /// Held by the one request that finishes a drop or a switch, so that a name can be used.
    pub(super) fencing: tokio::sync::Mutex<()>,
    pub(super) large_tables: RecentTables,
    pub(super) follower_reads: FollowerReads,
}

pub(crate) fn start(shared: &NodeShared, options: Options) -> Handle {
    let local = LocalExecutor {
        shards: Arc::clone(&shared.shards),
        health: Arc::clone(&shared.health),
        clock: Arc::clone(&shared.clock),
        services: options.services,
        forms: RowFormats::default(),
        routing: Arc::new(LocalRoutes::new(options.routes)),
        readers: readers(options.threads),
        read_limits: ReadLimits::new(options.threads),
        sequences: Arc::default(),
    };
    let router = Router::new(
        shared.id,
        Arc::new(local.clone()),
        Arc::clone(&shared.transport),
        shared.view.placements(),
        rand::random(),
    );
    router.record_activity_in(Arc::clone(&shared.activity));
    router.share_clock(Arc::clone(&shared.clock));
    let ReduceConfig { reductions, threads, fan_in } = options.reduce;
    let threads = threads.unwrap_or(options.threads);
    let leases = Arc::new(Leases::new(shared.id, shared.tasks.stop.clone()));
    shared.tasks.spawn("snapshot-leases", Arc::clone(&leases).keep_expiring());
    if let Some(disk) = options.disk {
        let guard = SpaceGuard {
            leases: Arc::clone(&leases),
            disk,
            shards: Arc::clone(&shared.shards),
            clock: Arc::clone(&shared.clock),
        };
        shared.tasks.spawn("snapshot-space", guard.run(shared.tasks.stop.clone()));
    }
    let local_reducer = LocalReducer::new(local.clone(), reductions, threads, leases);
    let reducer = Reducer::new(router.clone(), Arc::new(local_reducer.clone()), fan_in);
    Handle {
        router,
        local,
        reducer,
        local_reducer,
        fencing: tokio::sync::Mutex::default(),
        large_tables: RecentTables::default(),
        follower_reads: FollowerReads::default(),
    }
}
