//! The clients that are connected.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use breccia_types::Timestamp;
use breccia_types::redis::Database;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::connection::access::DEFAULT_USER;
use crate::connection::filter::Filter;
use crate::encoder::Protocol;
use crate::front::Endpoint;
use crate::table;
use crate::tracking::inbox::Inbox;

/// The clients that are connected, by id.
#[derive(Debug)]
pub(crate) struct Clients {
    latest: AtomicU64,
    /// A random offset for the ids of the standalone endpoint, which keeps them apart from those of
    /// other nodes. The ids stay below 2^53, so that JavaScript reads them exactly.
    standalone_ids: u64,
    connected: Mutex<BTreeMap<u64, Arc<Client>>>,
}

impl Default for Clients {
    fn default() -> Self {
        let (latest, connected) = Default::default();
        Self { latest, standalone_ids: RandomState::new().hash_one(()) >> 12, connected }
    }
}

/// A client that is connected.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    endpoint: Endpoint,
    pub(crate) address: SocketAddr,
    /// Where it connected to.
    pub(crate) local_address: SocketAddr,
    /// Ends the connection after the batch in hand.
    pub(crate) stop: CancellationToken,
    connected_at: Timestamp,
    /// When it last sent something, in microseconds since 1970.
    active_at: AtomicI64,
    /// Its last command, by position in the table.
    command: AtomicUsize,
    protocol: AtomicI64,
    /// Whether the client has requested the slot map, and therefore expects MOVED redirects.
    follows_slots: AtomicBool,
    labels: Mutex<Labels>,
    /// Ends the wait of a blocked client, and says whether it receives an error.
    unblock: Mutex<Option<oneshot::Sender<bool>>>,
    pub(crate) invalidations: Inbox,
}

/// The attributes that a client has set for itself.
#[derive(Debug, Clone, Default)]
pub(crate) struct Labels {
    pub(crate) name: Bytes,
    pub(crate) library: Bytes,
    pub(crate) library_version: Bytes,
    /// The user that it signed in as.
    pub(crate) user: Option<String>,
    pub(crate) database: Database,
    /// The numbers of its channels, patterns and shard channels.
    pub(crate) subscriptions: [usize; 3],
    /// While it tracks keys, the id of the client that receives its invalidations, or 0 for itself.
    pub(crate) redirect: Option<i64>,
}

/// Takes a client off the list when its connection ends.
#[derive(Debug)]
pub(crate) struct Registration {
    clients: Arc<Clients>,
    pub(crate) client: Arc<Client>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.clients.connected.lock().remove(&self.client.id);
    }
}

impl Clients {
    /// Notes a new connection from one address to another.
    pub(crate) fn register(
        self: &Arc<Self>,
        endpoint: Endpoint,
        (address, local_address): (SocketAddr, SocketAddr),
        now: Timestamp,
        stop: CancellationToken,
    ) -> Registration {
        let offset = if endpoint == Endpoint::Standalone { self.standalone_ids } else { 0 };
        let client = Arc::new(Client {
            id: offset + self.latest.fetch_add(1, Ordering::Relaxed) + 1,
            endpoint,
            address,
            local_address,
            stop,
            connected_at: now,
            active_at: AtomicI64::new(now.as_micros()),
            command: AtomicUsize::new(usize::MAX),
            protocol: AtomicI64::new(Protocol::default().number()),
            follows_slots: AtomicBool::new(false),
            labels: Mutex::new(Labels { database: endpoint.database_zero(), ..Labels::default() }),
            unblock: Mutex::default(),
            invalidations: Inbox::default(),
        });
        self.connected.lock().insert(client.id, Arc::clone(&client));
        Registration { clients: Arc::clone(self), client }
    }

    pub(crate) fn count(&self) -> usize {
        self.connected.lock().len()
    }

    /// The matching clients of both endpoints, in the order of their ids.
    pub(crate) fn matching(&self, filter: &Filter) -> Vec<Arc<Client>> {
        let mut clients: Vec<_> = self.connected.lock().values().cloned().collect();
        clients.retain(|client| filter.matches(client));
        clients
    }

    /// The matching clients of the standalone endpoint.
    pub(crate) fn standalone(&self, filter: &Filter) -> Vec<Arc<Client>> {
        let mut clients = self.matching(filter);
        clients.retain(|client| client.endpoint == Endpoint::Standalone);
        clients
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.connected.lock().get(&id).cloned()
    }
}

impl Client {
    /// Whether the client is redirected for slots that another node leads. The commands of other
    /// clients are forwarded.
    pub(crate) fn follows_slots(&self) -> bool {
        self.follows_slots.load(Ordering::Relaxed)
    }

    /// Records that the client has requested the slot map.
    pub(crate) fn set_follows_slots(&self) {
        self.follows_slots.store(true, Ordering::Relaxed);
    }

    /// Whether the client's keys are spread over slots, as in Redis Cluster.
    pub(crate) fn is_in_cluster_mode(&self) -> bool {
        self.labels.lock().database == Database::SPREAD
    }

    /// The kind of server that HELLO and INFO report to the client.
    pub(crate) fn mode(&self) -> &'static str {
        if self.is_in_cluster_mode() { "cluster" } else { "standalone" }
    }

    pub(crate) fn is_subscriber(&self) -> bool {
        self.labels.lock().subscriptions != [0; 3]
    }

    /// Marks the client as blocked until the result is dropped. The result yields whether the
    /// client receives an error if another client ends the wait.
    pub(crate) fn block(&self) -> oneshot::Receiver<bool> {
        let (sender, receiver) = oneshot::channel();
        *self.unblock.lock() = Some(sender);
        receiver
    }

    /// Ends the client's wait, and returns whether it was blocked.
    pub(crate) fn unblock(&self, is_error: bool) -> bool {
        self.unblock.lock().take().is_some_and(|sender| sender.send(is_error).is_ok())
    }

    pub(crate) fn labels(&self) -> Labels {
        self.labels.lock().clone()
    }

    pub(crate) fn label(&self, change: impl FnOnce(&mut Labels)) {
        change(&mut self.labels.lock());
    }

    /// Notes that it sent a command, unless that is unknown.
    pub(crate) fn on_command(&self, position: Option<usize>, now: Timestamp) {
        self.active_at.store(now.as_micros(), Ordering::Relaxed);
        self.command.store(position.unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    pub(crate) fn on_protocol(&self, protocol: Protocol) {
        self.protocol.store(protocol.number(), Ordering::Relaxed);
    }

    /// Its line in CLIENT LIST. Fields of Redis that mean nothing here are constant.
    pub(crate) fn line(&self, now: Timestamp) -> String {
        let seconds = |since: i64| now.as_micros().saturating_sub(since).max(0) / 1_000_000;
        let labels = self.labels();
        let text = |label: &Bytes| String::from_utf8_lossy(label).into_owned();
        let command = table::name_at(self.command.load(Ordering::Relaxed)).unwrap_or("NULL");
        let is_blocked = self.unblock.lock().as_ref().is_some_and(|sender| !sender.is_closed());
        let flags = if is_blocked {
            "b"
        } else if self.is_subscriber() {
            "P"
        } else if labels.redirect.is_some() {
            "t"
        } else {
            "N"
        };
        let (database, [channels, patterns, shard_channels]) =
            (labels.database.number(), labels.subscriptions);
        let mut line = String::new();
        // Writing to memory does not fail.
        let _ = writeln!(
            line,
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={flags} db={database} \
             sub={channels} psub={patterns} ssub={shard_channels} \
             multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 \
             tot-mem=0 events=r cmd={} user={} redir={} resp={} lib-name={} lib-ver={}",
            self.id,
            self.address,
            self.local_address,
            text(&labels.name),
            seconds(self.connected_at.as_micros()),
            seconds(self.active_at.load(Ordering::Relaxed)),
            command,
            labels.user.as_deref().unwrap_or(DEFAULT_USER),
            labels.redirect.unwrap_or(-1),
            self.protocol.load(Ordering::Relaxed),
            text(&labels.library),
            text(&labels.library_version),
        );
        line
    }
}
