//! The parts of a node, each made of what it needs.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use breccia_replication::raft::{LogLimits, Replicas, ReplicasConfig, Timing, TrafficLimits};
use breccia_replication::{LogEvent, SharedLog, SharedLogOptions};
use breccia_router::{Reducer, Router};
use breccia_service::commit::CommitService;
use breccia_service::kv::KvService;
use breccia_service::meta::MetaService;
use breccia_service::strings::StringService;
use breccia_service::{RowFormats, Service, Services};
use breccia_store::Engine;
use breccia_transport::tcp::{Config as TransportConfig, Timing as Pace};
use breccia_transport::{TcpTransport, Transport};
use breccia_types::NodeClock;
use tokio_util::sync::CancellationToken;

use crate::cluster::alone::Alone;
use crate::cluster::control::Control;
use crate::cluster::driver::{Driver, Nudge, StuckShards};
use crate::cluster::invited::Doorkeeper;
use crate::cluster::join::Admission;
use crate::cluster::meta::MetaLog;
use crate::cluster::upgrade::require_level_of;
use crate::config::{NodeConfig, ReduceConfig, Storage};
use crate::node::Tasks;
use crate::report::health::NodeHealth;
use crate::report::status::Reporter;
use crate::requests::local::{Local, readers};
use crate::requests::reduce::Reducing;
use crate::requests::route::Routing;
use crate::storage::maintenance::{Maintenance, Watch};
use crate::storage::replica::Machines;
use crate::storage::replicas::{Holdings, ShardMap};

use super::{OpenError, Opening};
use crate::storage::databases::latest_timestamp;

/// How long the logs may get before they are cut.
const LOG_LIMITS: LogLimits = LogLimits { shard_bytes_max: 64 << 20, node_bytes_max: 4 << 30 };

/// How the node reaches others, and they it.
pub(super) struct Network {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) tcp: Option<TcpTransport>,
}

/// What the parts of a node share.
pub(super) struct Shared {
    pub(super) network: Network,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) clock: Arc<NodeClock>,
    pub(super) health: Arc<NodeHealth>,
    pub(super) shards: ShardMap,
    pub(super) tasks: Tasks,
}

/// What answers requests.
pub(super) struct Requests {
    pub(super) local: Local,
    pub(super) router: Router,
    pub(super) reducing: Reducing,
    pub(super) reducer: Reducer,
    pub(super) meta: MetaLog,
}

impl Opening {
    /// The transport, with nobody listening yet.
    fn network(&self) -> Network {
        if self.config.peering.is_none() {
            return Network { transport: Arc::new(Alone), tcp: None };
        }
        let begun = self.databases.directory.as_ref().and_then(|directory| directory.cluster);
        let peering = self.config.peering.as_ref();
        let host = peering.and_then(|peering| peering.advertise.clone());
        let port =
            peering.and_then(|peering| peering.listen.rsplit_once(':')).map(|(_, port)| port);
        let address = host.zip(port.filter(|port| *port != "0"));
        let tcp = TcpTransport::new(TransportConfig {
            node: self.member.node,
            incarnation: self.member.incarnation,
            cluster: self.cluster.state().map(|state| state.id).or(begun),
            address: address.map(|(host, port)| format!("{host}:{port}")).unwrap_or_default(),
            timing: Pace::default(),
        });
        if let Some(state) = self.cluster.state() {
            require_level_of(&tcp, state.level);
        }
        Network { transport: Arc::new(tcp.clone()), tcp: Some(tcp) }
    }

    pub(super) fn shared(&mut self) -> Result<Shared, OpenError> {
        let network = self.network();
        self.use_kept_keys(network.tcp.as_ref())?;
        let engine = Arc::clone(&self.databases.engine);
        let clock =
            NodeClock::new(take_clock(&mut self.config), latest_timestamp(engine.as_ref())?);
        let tasks = Tasks {
            stop: CancellationToken::new(),
            running: parking_lot::Mutex::default(),
            network: network.tcp.clone(),
        };
        let (health, shards) = (Arc::default(), ShardMap::default());
        Ok(Shared { network, engine, clock: Arc::new(clock), health, shards, tasks })
    }

    /// The log, and the replicas that it drives.
    pub(super) fn holdings(
        &self,
        shared: &Shared,
        services: &Services,
        commands_applied: &Arc<AtomicU64>,
    ) -> Result<Arc<Holdings>, OpenError> {
        let machines = Arc::new(Machines {
            engine: Arc::clone(&shared.engine),
            services: services.clone(),
            health: Arc::clone(&shared.health),
            cluster: Arc::clone(&self.cluster),
            commands_applied: Arc::clone(commands_applied),
            shards: parking_lot::RwLock::default(),
        });
        let log = Arc::new(self.open_log(&shared.health)?);
        let config = ReplicasConfig {
            transport: Arc::clone(&shared.network.transport),
            machines: Arc::clone(&machines) as _,
            clock: Arc::clone(&shared.clock),
            apply_threads: self.config.threads,
            timing: Timing::default(),
            traffic: TrafficLimits::default(),
            snapshots: self.databases.snapshots.clone(),
            log_limits: LOG_LIMITS,
        };
        Ok(Arc::new(Holdings {
            node: self.member.node,
            cluster: Arc::clone(&self.cluster),
            engine: Arc::clone(&shared.engine),
            replicas: Replicas::new(Arc::clone(&log), config)?,
            log,
            machines,
            shards: Arc::clone(&shared.shards),
            settling: tokio::sync::Mutex::default(),
        }))
    }

    pub(super) fn requests(&mut self, shared: &Shared, services: Services) -> Requests {
        let local = Local {
            shards: Arc::clone(&shared.shards),
            health: Arc::clone(&shared.health),
            clock: Arc::clone(&shared.clock),
            services,
            forms: RowFormats::default(),
            routing: Arc::new(Routing::new(std::mem::take(&mut self.config.routes))),
            readers: readers(self.config.threads),
        };
        let router = Router::new(
            self.member.node,
            Arc::new(local.clone()),
            Arc::clone(&shared.network.transport),
            self.cluster.placements(),
            rand::random(),
        );
        let ReduceConfig { reductions, threads, fan_in } = self.config.reduce.clone();
        let threads = threads.unwrap_or(self.config.threads);
        let reducing = Reducing::new(local.clone(), reductions, threads);
        let reducer = Reducer::new(router.clone(), Arc::new(reducing.clone()), fan_in);
        let meta = MetaLog { router: router.clone(), cluster: Arc::clone(&self.cluster) };
        Requests { local, router, reducing, reducer, meta }
    }

    /// What other nodes ask of this one, beside requests.
    pub(super) fn control(&self, shared: &Shared, meta: &MetaLog) -> Control {
        let cluster = Arc::clone(&self.cluster);
        let doorkeeper = Doorkeeper {
            audit: Arc::clone(&self.audit),
            keys: Arc::clone(&self.keys),
            cluster: Arc::clone(&cluster),
            clock: Arc::clone(&shared.clock),
        };
        Control {
            shards: Arc::clone(&shared.shards),
            health: Arc::clone(&shared.health),
            admission: Arc::new(Admission { cluster, meta: meta.clone(), nudge: Nudge::default() }),
            reporter: Arc::new(Reporter::default()),
            clock: Arc::clone(&shared.clock),
            doorkeeper: Arc::new(doorkeeper),
        }
    }

    pub(super) fn driver(&self, shared: &Shared, meta: &MetaLog, control: Control) -> Driver {
        Driver {
            node: self.member.node,
            cluster: Arc::clone(&self.cluster),
            shards: Arc::clone(&shared.shards),
            meta: meta.clone(),
            transport: Arc::clone(&shared.network.transport),
            nudge: control.admission.nudge.clone(),
            keys: Arc::clone(&self.keys),
            control,
            stuck_shards: StuckShards::default(),
            replace_after: self.config.replace_after,
        }
    }

    pub(super) fn maintenance(
        &self,
        shared: &Shared,
        log: &Arc<SharedLog>,
    ) -> Result<Maintenance, OpenError> {
        let watch = Watch {
            data_dir: self.data_dir(),
            disk_reserve_bytes: self.config.disk_reserve_bytes,
            engine: Arc::clone(&shared.engine),
            log: Arc::clone(log),
            shards: Arc::clone(&shared.shards),
            health: Arc::clone(&shared.health),
            clock: Arc::clone(&shared.clock),
        };
        Maintenance::start(watch).map_err(OpenError::Thread)
    }

    pub(super) fn data_dir(&self) -> Option<PathBuf> {
        match &self.config.storage {
            Storage::Disk(path) => Some(path.clone()),
            Storage::Memory => None,
        }
    }

    fn open_log(&self, health: &Arc<NodeHealth>) -> Result<SharedLog, OpenError> {
        let options = SharedLogOptions {
            fsync: self.config.fsync,
            tail_bytes_max: (self.config.memory_bytes / 20).clamp(4 << 20, 64 << 20),
        };
        let failing = Arc::clone(health);
        let log = SharedLog::open(Arc::clone(&self.databases.log), &options, move |event| {
            match event {
                LogEvent::DiskFull { reason } => failing.set_read_only(reason.to_owned()),
                LogEvent::Failed { error } => {
                    failing.fail(format!("{error}; restart the node when the cause is mended"));
                }
                // Maintenance takes writes again when the data has room, too.
                _ => {}
            }
        });
        log.map_err(OpenError::Thread)
    }
}

fn take_clock(config: &mut NodeConfig) -> Box<dyn breccia_types::time::Clock> {
    std::mem::replace(&mut config.clock, Box::new(breccia_types::time::SystemClock))
}

pub(super) fn services() -> Services {
    Services::new([
        Arc::new(KvService) as Arc<dyn Service>,
        Arc::new(StringService) as Arc<dyn Service>,
        Arc::new(MetaService) as Arc<dyn Service>,
        Arc::new(CommitService) as Arc<dyn Service>,
    ])
}
