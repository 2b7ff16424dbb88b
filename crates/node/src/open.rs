//! Opening a node: its directory, its databases, its cluster, its replicas, in this order.

mod error;
mod keys;
mod parts;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use breccia_replication::raft::{Leadership, Replicas};
use breccia_ring::Placement;
use breccia_router::METHOD as FORWARDED;
use breccia_router::reduce::METHOD as REDUCE;
use breccia_service::meta::{ClusterState, MetaError};
use breccia_service::upgrade::level_of;
use breccia_store::RetentionRules;
use breccia_transport::tcp::Listener;
use breccia_transport::{Access, MethodTable, TcpTransport};
use breccia_types::limits::{MEMORY_BYTES_MIN, REPLICAS_MAX};
use breccia_types::{Epoch, Member, MemberStatus, ShardId};
use futures::future::BoxFuture;
use rustix::system::uname;
use tokio::sync::watch;

use crate::cluster::clocks::Clocks;
use crate::cluster::control::{ASK, Control, ENTER, JOIN};
use crate::cluster::driver::Driver;
use crate::cluster::founding::{Wanted, found_if_new};
use crate::cluster::invited::{FollowKeys, Joining};
use crate::cluster::join;
use crate::cluster::join::{JoinError, KeepInTouch};
use crate::cluster::keys::Keys;
use crate::cluster::members;
use crate::cluster::membership;
use crate::cluster::membership::Watching;
use crate::cluster::missed::{check_not_missed, is_known, watch_while_alone};
use crate::cluster::rights;
use crate::cluster::upgrade::follow_level;
use crate::cluster::users::Passwords;
use crate::cluster::view::ClusterView;
use crate::config::{NodeConfig, Peering};
use crate::node::{Chosen, Inner, Node, Shard, WeakNode};
use crate::report::audit::Audit;
use crate::storage::replicas::Holdings;

use self::parts::{Requests, Shared, services};
use crate::storage::databases::{Databases, open_databases};

pub use self::error::OpenError;

/// How long a node waits for its shards to have leaders before it is open.
const LEADERS_WITHIN: Duration = Duration::from_secs(10);
/// How often it looks.
const LEADERS_POLL: Duration = Duration::from_millis(5);
/// How long a new node waits for what its cluster has agreed on.
const STATE_WITHIN: Duration = Duration::from_secs(60);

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
            opening.assemble().await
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

    /// Founds a cluster, unless the node belongs to one or is to join one.
    async fn found(&mut self) -> Result<(), OpenError> {
        let engine = Arc::clone(&self.databases.engine);
        let (founder, shards, replicas) =
            (self.member.clone(), self.config.shards, self.config.replicas);
        let keys = self.config.is_secured.then(|| Arc::clone(&self.keys));
        let joins = self.config.peering.as_ref().is_some_and(|peering| !peering.join.is_empty());
        let directory = self.databases.directory.as_ref();
        let begun = directory.and_then(|directory| directory.cluster);
        let never_joined = directory.filter(|directory| directory.is_joining && begun.is_none());
        let never_joined = never_joined.map(|directory| directory.path.clone());
        let is_new = {
            let engine = Arc::clone(&engine);
            let read = tokio::task::spawn_blocking(move || {
                ClusterState::load(engine.open_shard(ShardId::META)?.as_ref())
            });
            read.await.map_err(|error| OpenError::Thread(error.into()))??.is_none()
        };
        if let Some(peering) = &self.config.peering
            && is_known(peering)
            && is_new
            && !joins
            && begun.is_none()
            && never_joined.is_none()
        {
            check_not_missed(peering, self.member.node).await?;
            tracing::info!("founds a new cluster; to join another instead, start with --join");
        }
        let founding = tokio::task::spawn_blocking(move || {
            let meta = engine.open_shard(ShardId::META)?;
            // Before anything is read that an older version may take for something else.
            level_of(meta.as_ref())?;
            let is_member = ClusterState::load(meta.as_ref())?.is_some();
            match (is_member, joins, begun, never_joined) {
                (false, true, ..) => Ok(()),
                (false, false, Some(cluster), _) => {
                    Err(OpenError::Join(JoinError::Unfinished { cluster }))
                }
                (false, false, None, Some(directory)) => {
                    Err(OpenError::Join(JoinError::NeverJoined { directory }))
                }
                _ => {
                    let wanted = Wanted { shards, replicas, keys: keys.as_deref() };
                    Ok(found_if_new(engine.as_ref(), &founder, wanted)?)
                }
            }
        });
        founding.await.map_err(|error| OpenError::Thread(error.into()))??;
        let meta = self.databases.engine.open_shard(ShardId::META)?;
        self.cluster.publish_from(meta.as_ref());
        if let Some(directory) = &mut self.databases.directory {
            if self.cluster.state().is_none() {
                directory.set_joining()?;
            }
            directory.set_initialised()?;
            if let (Some(state), None) = (self.cluster.state(), directory.cluster) {
                directory.set_cluster(state.id)?;
            }
        }
        Ok(())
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
        node.start_tasks(driver, watching);
        node.wait_for_leaders().await;
        if node.stands_alone() && node.refresh().await.is_ok() {
            node.finish_drops().await;
        }
        // In a cluster the shards may be led elsewhere, or by nobody yet.
        let finishing =
            Node::keep_finishing_drops(Arc::downgrade(&node.inner), node.inner.tasks.stop.clone());
        node.inner.tasks.running.lock().push(tokio::spawn(finishing));
        Ok(node)
    }

    /// Listens to other nodes, joins them if it is new, and goes by their time; or stands alone.
    async fn meet_cluster(
        &mut self,
        shared: &Shared,
        holdings: &Arc<Holdings>,
        requests: &Requests,
        control: &Control,
    ) -> Result<Option<Watching>, OpenError> {
        let Shared { network, clock, health, tasks, .. } = shared;
        let (Some(tcp), Some(peering)) = (&network.tcp, self.config.peering.clone()) else {
            holdings.clean_up().await?;
            return Ok(None);
        };
        let methods = MethodTable::new()
            .serve(Replicas::METHODS, Access::Members, holdings.replicas.handler())?
            .serve(FORWARDED.0..=FORWARDED.0, Access::Members, Arc::new(requests.router.clone()))?
            .serve(REDUCE.0..=REDUCE.0, Access::Members, Arc::new(requests.reducer.clone()))?
            .serve(JOIN.0..=JOIN.0, Access::Anyone, Arc::new(control.clone()))?
            .serve(ASK.0..=ASK.0, Access::Members, Arc::new(control.clone()))?
            .serve(ENTER.0..=ENTER.0, Access::Guests, Arc::new(control.clone()))?;
        let listener = tcp.listen(&peering.listen, Arc::new(methods)).await?;
        let address = listener.local_addr();
        self.member.peer = advertised(&peering, &listener);
        let stop = tasks.stop.clone();
        let listening = async move {
            // Ended by the transport's shutdown at the latest.
            let _ = stop.run_until_cancelled(listener.run()).await;
        };
        tasks.running.lock().push(tokio::spawn(listening));
        holdings.clean_up().await?;
        self.enter(tcp, &peering, holdings).await?;
        let mut watching = None;
        if let Some(state) = self.cluster.state() {
            let (kind, join) = (peering.membership, &peering.join);
            let sealing = self.keys.sealing();
            watching =
                membership::start(kind, &self.member, (address, sealing), &state, join).await;
        }
        let clocks = Clocks {
            node: self.member.node,
            clock: Arc::clone(clock),
            cluster: Arc::clone(&self.cluster),
            transport: Arc::clone(&network.transport),
            holdings: Arc::clone(holdings),
        };
        // Mostly that is all it takes.
        clock.unsettle();
        clocks.compare(Duration::ZERO).await;
        tasks.running.lock().push(tokio::spawn(clocks.watch(tasks.stop.clone())));
        if is_known(&peering) {
            let (cluster, health) = (Arc::clone(&self.cluster), Arc::clone(health));
            let watching = watch_while_alone(tcp.clone(), cluster, health, tasks.stop.clone());
            tasks.running.lock().push(tokio::spawn(watching));
        }
        Ok(watching)
    }

    /// Makes sure that the node belongs to the cluster that it was told to join, and that it
    /// knows what that cluster has agreed on.
    async fn enter(
        &mut self,
        tcp: &TcpTransport,
        peering: &Peering,
        holdings: &Holdings,
    ) -> Result<(), OpenError> {
        self.get_keys(tcp).await?;
        if let Some(state) = self.cluster.state() {
            members::take_over(self.member.node, &state, None, &tcp.peers());
            if let Some(known) = state.members.get(&self.member.node)
                && known.peer != self.member.peer
            {
                join::check_not_copied(tcp, known.node, &known.peer).await?;
            }
            join::check(tcp, &peering.join, state.id).await?;
            return Ok(join::check_not_replaced(tcp, self.member.node, &state).await?);
        }
        let begun = self.databases.directory.as_ref().and_then(|directory| directory.cluster);
        let joined = join::join(tcp, &peering.join, &self.member, begun).await?;
        let cluster = joined.cluster;
        if let Some(directory) = &mut self.databases.directory {
            directory.set_cluster(cluster)?;
        }
        // It can only be the cluster that the transport knows already, or its first one.
        if let Err(error) = tcp.adopt(cluster) {
            tracing::debug!(%error, "the transport knows its cluster");
        }
        for member in joined.members.iter().filter(|member| member.node != self.member.node) {
            tcp.peers().set(member.node, &member.peer);
        }
        tracing::info!(%cluster, "joined; waits for what the cluster has agreed on");
        holdings.take_up(ShardId::META, joined.meta_replica).await?;
        if !self.cluster.wait_until(STATE_WITHIN, |_| true).await {
            return Err(OpenError::Silence { cluster });
        }
        Ok(())
    }
}

impl Node {
    /// Starts what runs beside the node.
    fn start_tasks(&self, driver: Driver, watching: Option<Watching>) {
        let inner = &self.inner;
        let stop = || inner.tasks.stop.clone();
        let mut running = inner.tasks.running.lock();
        running.push(tokio::spawn(Arc::clone(&inner.holdings).follow(stop())));
        running.push(tokio::spawn(driver.run(stop())));
        let (shards, cluster) = (Arc::clone(&inner.shards), Arc::clone(&inner.cluster));
        running.push(tokio::spawn(follow_level(shards, cluster, inner.network.clone(), stop())));
        let keys = FollowKeys {
            own: inner.member.borrow().clone(),
            keys: Arc::clone(&inner.keys),
            cluster: Arc::clone(&inner.cluster),
            network: inner.network.clone(),
        };
        running.push(tokio::spawn(keys.run(stop())));
        let shards = Arc::clone(&inner.shards);
        running.push(tokio::spawn(rights::keep_current(inner.meta.clone(), shards, stop())));
        let routing = Arc::clone(&inner.local.routing);
        running.push(tokio::spawn(routing.watch(Arc::clone(&inner.shards), stop())));
        let (meta, health) = (inner.meta.clone(), Arc::clone(&inner.health));
        let member = inner.member.subscribe();
        running.push(tokio::spawn(members::register(member, meta, health, stop())));
        if let Some(network) = &inner.network {
            let touch = KeepInTouch {
                transport: Arc::clone(&inner.transport),
                cluster: Arc::clone(&inner.cluster),
                holdings: Arc::clone(&inner.holdings),
                member: inner.member.subscribe(),
            };
            running.push(tokio::spawn(touch.run(stop())));
            let cluster = Arc::clone(&inner.cluster);
            let (peers, views) = (network.peers(), inner.views.clone());
            let following = members::follow_addresses(inner.id, cluster, peers, views, stop());
            running.push(tokio::spawn(following));
            if let Some(watching) = watching.clone() {
                let (cluster, network) = (Arc::clone(&inner.cluster), network.clone());
                let keeping = watching.keep_list(inner.id, cluster, network, stop());
                running.push(tokio::spawn(keeping));
            }
        }
        if let Some(Watching { membership, .. }) = watching {
            let (shards, member) = (Arc::clone(&inner.shards), inner.member.subscribe());
            let data_dir = inner.config.data_dir.clone();
            let telling = membership::tell(membership, shards, data_dir, member, stop());
            running.push(tokio::spawn(telling));
        }
    }
}

/// Where others reach a node that listens.
fn advertised(peering: &Peering, listener: &Listener) -> String {
    let listening = listener.local_addr();
    match &peering.advertise {
        Some(host) => format!("{host}:{}", listening.port()),
        None => listening.to_string(),
    }
}
