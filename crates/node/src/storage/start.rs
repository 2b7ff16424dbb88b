//! Starts the storage component: the shared log, the replicas and their maintenance.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use breccia_replication::raft::{LogLimits, Replicas, ReplicasConfig, Timing, TrafficLimits};
use breccia_replication::{FsyncPolicy, LogEvent, SharedLog, SharedLogOptions};
use breccia_shard::Services;
use breccia_store::{Engine, Scratch, StoreError};
use breccia_transport::Transport;
use breccia_types::{NodeClock, NodeId};

use super::StartError;
use super::databases::Databases;
use super::health::{NodeHealth, RESTART};
use super::log_floor;
use super::maintenance::{Maintenance, Watch};
use super::replica::LocalMachines;
use super::replicas::{LocalReplicas, ShardMap};
use crate::base::view::ClusterView;

/// The parts of the node's shared state that storage uses.
pub(crate) struct Dependencies {
    pub(crate) id: NodeId,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) shards: ShardMap,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) transport: Arc<dyn Transport>,
}

pub(crate) struct Options {
    /// `None` for an in-memory node.
    pub(crate) data_dir: Option<PathBuf>,
    /// `None` if queries may not use the disk.
    pub(crate) scratch: Option<Arc<Scratch>>,
    pub(crate) memory_bytes: usize,
    pub(crate) threads: usize,
    pub(crate) fsync: FsyncPolicy,
    pub(crate) disk_reserve_bytes: Option<u64>,
    pub(crate) retained_log_bytes_max: u64,
    pub(crate) copy_bytes_per_second: u64,
    pub(crate) services: Services,
}

pub(crate) struct Handle {
    pub(crate) options: Options,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) log: Arc<SharedLog>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) commands_applied: Arc<AtomicU64>,
    maintenance: Maintenance,
    /// The snapshot directory of an in-memory node, which is deleted when the node is dropped.
    _temporary: Option<tempfile::TempDir>,
}

/// Starts the storage component without opening any replica. The placement determines later which
/// replicas belong here.
pub(crate) fn start(
    shared: &Dependencies,
    databases: Databases,
    options: Options,
) -> Result<Handle, StartError> {
    let log = Arc::new(open_log(shared, &databases, &options)?);
    let Databases { engine, snapshots, temporary: _temporary, .. } = databases;
    let commands_applied = Arc::default();
    let machines = Arc::new(LocalMachines {
        engine: Arc::clone(&engine),
        services: options.services.clone(),
        health: Arc::clone(&shared.health),
        cluster: Arc::clone(&shared.view),
        clock: Arc::clone(&shared.clock),
        commands_applied: Arc::clone(&commands_applied),
        shards: parking_lot::RwLock::default(),
        marks: Arc::default(),
        publishing: Arc::default(),
        sealed: tokio::sync::watch::Sender::new(()),
    });
    let config = ReplicasConfig {
        transport: Arc::clone(&shared.transport),
        machines: Arc::clone(&machines) as _,
        clock: Arc::clone(&shared.clock),
        apply_threads: options.threads,
        timing: Timing::default(),
        traffic: TrafficLimits {
            bytes_per_second: options.copy_bytes_per_second,
            ..TrafficLimits::default()
        },
        snapshots,
        log_limits: log_limits(options.memory_bytes),
    };
    let replicas = Arc::new(LocalReplicas {
        node: shared.id,
        cluster: Arc::clone(&shared.view),
        engine: Arc::clone(&engine),
        groups: Replicas::with_monitor(Arc::clone(&log), config, shared.health.tasks.clone())?,
        log: Arc::clone(&log),
        machines,
        shards: Arc::clone(&shared.shards),
        changing: tokio::sync::Mutex::default(),
    });
    let watch = Watch {
        data_dir: options.data_dir.clone(),
        scratch: options.scratch.clone(),
        disk_reserve_bytes: options.disk_reserve_bytes,
        engine: Arc::clone(&engine),
        machines: Arc::clone(&replicas.machines),
        memory_bytes: options.memory_bytes as u64,
        retained_log_bytes_max: options.retained_log_bytes_max,
        log_retention: replicas.groups.log_retention(),
        log: Arc::clone(&log),
        shards: Arc::clone(&shared.shards),
        health: Arc::clone(&shared.health),
        clock: Arc::clone(&shared.clock),
    };
    let maintenance = Maintenance::start(watch).map_err(StartError::Thread)?;
    Ok(Handle { options, replicas, log, engine, commands_applied, maintenance, _temporary })
}

/// The sizes at which logs are truncated. Truncation forces a flush, so a shard's log grows with its
/// share of the write buffers.
fn log_limits(memory_bytes: usize) -> LogLimits {
    let shard_bytes_max = (memory_bytes as u64 / 16).clamp(64 << 20, 256 << 20);
    LogLimits { shard_bytes_max, node_bytes_max: 4 << 30 }
}

fn open_log(
    shared: &Dependencies,
    databases: &Databases,
    options: &Options,
) -> Result<SharedLog, StartError> {
    let options = SharedLogOptions {
        fsync: options.fsync,
        tail_bytes_max: (options.memory_bytes / 20).clamp(4 << 20, 64 << 20),
    };
    let failing = Arc::clone(&shared.health);
    let log = SharedLog::open(Arc::clone(&databases.log), &options, move |event| {
        match event {
            LogEvent::DiskFull { reason } => failing.set_read_only(reason.to_owned()),
            LogEvent::Failed { error } => {
                failing.fail(format!("{error}; {RESTART}"));
            }
            // Maintenance re-enables writes once the data has disk space, too.
            _ => {}
        }
    });
    log.map_err(StartError::Thread)
}

impl Handle {
    /// Stops maintenance, closes the log and flushes all data. Call this after the replicas are
    /// closed. Blocks on the disk.
    pub(crate) fn close(&self) -> Result<(), StoreError> {
        self.maintenance.stop();
        self.log.close();
        self.engine.flush()?;
        log_floor::raise(&*self.engine, &self.log)
    }
}
