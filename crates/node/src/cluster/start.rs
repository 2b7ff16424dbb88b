//! Starts the cluster component in two steps. Before the other components start, it bootstraps a
//! cluster if necessary and creates the transport. After they have started, it listens and joins.
//! `join.rs` describes the steps of joining.

mod first_keys;
mod founding;
mod peering;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use breccia_ring::Weight;
use breccia_transport::TcpTransport;
use breccia_transport::tcp::{Config as TransportConfig, Timing};
use breccia_types::{Member, MemberStatus};
use rustix::system::uname;
use tokio::sync::watch;

use super::admission::Admission;
use super::control::Control;
use super::discovery::Discovery;
use super::driver::preview::LatestLook;
use super::driver::splits::DeclinedSplits;
use super::driver::{DriverWaker, StuckShards};
use super::formation::Formation;
use super::join::JoinError;
use super::leases::Leases;
use super::membership::{FailureDetector, Views};
use super::route_table::CachedRoutes;
use super::upgrade::level_required_of_peers;
use crate::access::audit::Audit;
use crate::access::key_exchange::{FollowKeys, Joining, KeyIssuer};
use crate::access::sessions::TokenUses;
use crate::access::sign_in::Passwords;
use crate::base::keys::Keys;
use crate::base::meta::MetaLog;
use crate::base::view::ClusterView;
use crate::config::Peering;
use crate::open::OpenError;
use crate::report::status::Reporter;
use crate::restore::ClusterRestore;
use crate::shared::NodeShared;
use crate::storage::databases::Databases;
use crate::storage::directory::Directory;
use crate::{requests, storage};

pub(crate) struct Options {
    pub(crate) peering: Option<Peering>,
    pub(crate) discovery: Discovery,
    pub(crate) restore: Option<ClusterRestore>,
    pub(crate) weight: Weight,
    pub(crate) holds_upgrade: AtomicBool,
    pub(crate) shards: Option<u32>,
    pub(crate) shards_default: u32,
    pub(crate) replicas: Option<u8>,
    pub(crate) replace_after: Duration,
    pub(crate) is_secured: bool,
    pub(crate) tls_names: Vec<String>,
}

pub(crate) struct Handle {
    pub(crate) options: Options,
    /// The member record that this node announces to the others.
    pub(crate) member: watch::Sender<Member>,
    pub(crate) meta: MetaLog,
    pub(crate) control: Control,
    pub(crate) keys: Arc<Keys>,
    pub(crate) follow_keys: Arc<FollowKeys>,
    pub(crate) audit: Arc<Audit>,
    pub(crate) passwords: Passwords,
    pub(crate) token_uses: TokenUses,
    pub(super) formation: Formation,
    /// The data directory; `None` for a node in memory.
    pub(super) directory: Option<PathBuf>,
    pub(crate) stuck_shards: StuckShards,
    /// Holds the failure detector until its tasks take it over. They close its socket when they
    /// end.
    pub(super) watching: parking_lot::Mutex<Option<FailureDetector>>,
    /// The failure detector's view of the other nodes; `None` if no detector is running.
    pub(crate) views: Option<Views>,
    /// The time of the last query for leaders. The task that runs a query holds the lock.
    pub(super) finding: tokio::sync::Mutex<Option<tokio::time::Instant>>,
    /// The latest routes for clients. The task that builds new ones holds the lock.
    pub(super) routes: tokio::sync::Mutex<Option<CachedRoutes>>,
}

/// The state of the cluster component between the two startup steps.
pub(crate) struct Starting {
    options: Options,
    directory: Option<Directory>,
    cluster: Arc<ClusterView>,
    member: Member,
    joining: Joining,
    formation: Formation,
    keys: Arc<Keys>,
    audit: Arc<Audit>,
}

impl Starting {
    /// Runs the first step. Takes over the data directory, which records the node's cluster.
    pub(crate) async fn new(
        databases: &mut Databases,
        cluster: Arc<ClusterView>,
        mut options: Options,
    ) -> Result<Self, OpenError> {
        let peering = options.peering.as_ref();
        let member = Member {
            node: databases.id,
            incarnation: databases.incarnation,
            // The address is known once the node listens.
            peer: String::new(),
            http: String::new(),
            resp: String::new(),
            zone: peering.map(|peering| peering.zone.clone()).unwrap_or_default(),
            status: MemberStatus::Active,
        };
        let is_member = databases.directory.as_ref().is_some_and(|it| it.cluster.is_some());
        let joining = Joining::read(peering.map_or(&[], |peering| &peering.join), is_member);
        let joining = joining.map_err(JoinError::from)?;
        let names = peering.and_then(|peering| peering.advertise.clone()).into_iter();
        let names = names.chain(options.tls_names.iter().cloned());
        let names = names.chain([uname().nodename().to_string_lossy().into_owned()]).collect();
        if let Some(peering) = &mut options.peering {
            peering.join.clone_from(&joining.addresses);
        }
        let folder = databases.directory.as_ref().map(|directory| directory.path.clone());
        let audit = Arc::new(Audit::new(folder.as_deref()));
        let keys = Arc::new(Keys::open(databases.id, folder, names)?);
        let directory = databases.directory.take();
        let formation = Formation::default();
        formation.set_forming(directory.as_ref().is_some_and(|directory| directory.is_forming));
        let mut starting =
            Self { options, directory, cluster, member, joining, formation, keys, audit };
        starting.found(&databases.engine).await?;
        Ok(starting)
    }

    /// Creates the transport, without listening yet. Returns `None` for a standalone node.
    pub(crate) fn network(&self) -> Result<Option<TcpTransport>, OpenError> {
        let network = self.options.peering.as_ref().map(|peering| self.transport(peering));
        self.use_kept_keys(network.as_ref())?;
        Ok(network)
    }

    fn transport(&self, peering: &Peering) -> TcpTransport {
        let begun = self.directory.as_ref().and_then(|directory| directory.cluster);
        let port = peering.listen.rsplit_once(':').map(|(_, port)| port);
        let address = peering.advertise.as_ref().zip(port.filter(|port| *port != "0"));
        let tcp = TcpTransport::new(TransportConfig {
            node: self.member.node,
            incarnation: self.member.incarnation,
            cluster: self.cluster.state().map(|state| state.id).or(begun),
            address: address.map(|(host, port)| format!("{host}:{port}")).unwrap_or_default(),
            timing: Timing::default(),
        });
        if let Some(state) = self.cluster.state() {
            tcp.require_level(level_required_of_peers(state.level));
        }
        self.cluster.bans().into_iter().for_each(|node| tcp.peers().ban(node));
        tcp
    }

    /// Runs the second step: connects to the other nodes, and opens the replicas that the placement
    /// assigns to this node.
    pub(crate) async fn start(
        mut self,
        shared: &NodeShared,
        storage: &storage::Handle,
        requests: &requests::Handle,
    ) -> Result<Handle, OpenError> {
        let leases = Leases::new(shared);
        let meta = MetaLog {
            router: requests.router.clone(),
            cluster: Arc::clone(&self.cluster),
            announcer: Arc::clone(&leases).announcer(),
        };
        let control = self.control(shared, &meta, leases);
        let watching = self.meet_cluster(shared, &storage.replicas, requests, &control).await?;
        storage.replicas.follow_placement().await?;
        let follow_keys = Arc::new(FollowKeys {
            own: self.member.clone(),
            keys: Arc::clone(&self.keys),
            cluster: self.cluster,
            network: shared.network.clone(),
            followed: tokio::sync::Mutex::default(),
        });
        Ok(Handle {
            options: self.options,
            member: watch::Sender::new(self.member),
            meta,
            control,
            keys: self.keys,
            follow_keys,
            audit: self.audit,
            passwords: Passwords::default(),
            token_uses: TokenUses::default(),
            formation: self.formation,
            directory: self.directory.map(|directory| directory.path),
            stuck_shards: StuckShards::default(),
            views: watching.as_ref().map(|watching| watching.membership.watch()),
            watching: watching.into(),
            finding: tokio::sync::Mutex::default(),
            routes: tokio::sync::Mutex::default(),
        })
    }

    /// Creates the handler for control requests from other nodes.
    fn control(&self, shared: &NodeShared, meta: &MetaLog, leases: Arc<Leases>) -> Control {
        let cluster = Arc::clone(&self.cluster);
        let key_issuer = KeyIssuer {
            audit: Arc::clone(&self.audit),
            keys: Arc::clone(&self.keys),
            cluster: Arc::clone(&cluster),
            clock: Arc::clone(&shared.clock),
        };
        Control {
            shards: Arc::clone(&shared.shards),
            health: Arc::clone(&shared.health),
            admission: Arc::new(Admission {
                cluster,
                meta: meta.clone(),
                waker: DriverWaker::default(),
                keys: Arc::clone(&self.keys),
                registering: parking_lot::Mutex::default(),
            }),
            reporter: Arc::new(Reporter::default()),
            clock: Arc::clone(&shared.clock),
            key_issuer: Arc::new(key_issuer),
            activity: Arc::clone(&shared.activity),
            latest_look: LatestLook::default(),
            declined_splits: DeclinedSplits::default(),
            leases,
        }
    }
}
