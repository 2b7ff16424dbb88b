//! The interface between the front end and its node. `server/src/resp/backend.rs` forwards each
//! method to `Node`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_activity::Activity;
use breccia_resources::memory::MemoryPool;
use breccia_ring::Placement;
use breccia_store::Reader;
use breccia_types::access::PasswordHash;
use breccia_types::kv::{Page, Row, Scan};
use breccia_types::redis::{CommandList, Database, Expiring, Libraries};
use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::{
    Function, Member, NodeClock, NodeId, RequestError, RequestId, Right, ShardId, Slot, Timestamp,
    User, UserChange,
};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::KeysOf;
use crate::messages::events::KeyspaceEvents;
use crate::messages::{Hub, Peers};

/// A request that the node is working on.
pub type Pending<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

/// A handle to the node for one client. Every request checks that client's permissions. Keys belong
/// to the selected database unless another table is named.
pub trait Backend: Send + Sync {
    /// The node's clock.
    fn clock(&self) -> &NodeClock;
    /// The node's memory for requests and replies. The front end calls this once.
    fn request_memory(&self) -> MemoryPool;
    /// The node's records of slow requests and busy keys. The front end calls this once.
    fn activity(&self) -> Arc<Activity>;
    /// The node's support for everything beyond the strings of database 0.
    fn databases(&self) -> &dyn Databases;

    /// Queues writes in the given order.
    fn write(&self, writes: Vec<StringWrite>) -> Box<dyn InFlight>;
    /// Reads a row like [`get`](Self::get), but returns `None` if the read would have to wait.
    fn get_at_once(&self, key: &Bytes) -> Result<Option<Option<Row>>, RequestError>;
    /// Hints that these keys are about to be read.
    fn prefetch(&self, keys: &[&[u8]]);
    /// Reads the row of a key.
    fn get<'a>(&'a self, key: &'a [u8]) -> Pending<'a, Option<Row>>;
    /// Reads the rows of the leading keys: as many as fit in one reply, and at least one.
    fn multi_get<'a>(&'a self, keys: &'a [Bytes]) -> Pending<'a, Vec<Option<Row>>>;
    /// A page of rows, in no particular order. The key in its cursor is opaque.
    fn scan(&self, scan: Scan, of: KeysOf) -> Pending<'_, Page>;
    /// The number of keys.
    fn count(&self, of: KeysOf) -> Pending<'_, u64>;
    /// The number of keys in the cluster, with the timeout `within` instead of the default.
    fn count_within(&self, within: Duration) -> Pending<'_, u64>;
    /// The number of keys in a slot.
    fn count_slot(&self, slot: Slot) -> Pending<'_, u64>;
    /// A random key, or `None` if there are no keys.
    fn random_key(&self) -> Pending<'_, Option<Bytes>>;
    /// Returns a handle whose reads may be stale by up to `max`.
    fn reading_stale(&self, max: Duration) -> Arc<dyn Backend>;

    /// Reads a value from any table. For a monoid table, returns the presented value.
    fn value_of(&self, table: String, key: Bytes) -> Pending<'_, Option<Bytes>>;
    /// Merges an operand into a row.
    fn merge(&self, merge: Merge) -> Pending<'_, ()>;
    /// Calls a function. Returns `None` if the node is built without functions.
    fn call(&self, call: Call) -> Option<Pending<'_, Bytes>>;
    /// The deployed functions.
    fn functions(&self) -> Pending<'_, Vec<Arc<Function>>>;

    /// Whether this node leads a slot or, if `or_replica` is set, has a replica of it.
    fn serves(&self, slot: Slot, or_replica: bool) -> bool;
    /// The client address of a slot's leader, if the leader is known to be another node.
    fn other_leader(&self, slot: Slot) -> BoxFuture<'_, Option<String>>;
    /// The assignment of slots to nodes.
    fn placement(&self) -> Arc<Placement>;
    /// The placement together with the nodes and leaders. Looks up any leaders that are unknown.
    fn topology(&self) -> BoxFuture<'_, Topology>;
    /// The node's status, for INFO.
    fn status(&self) -> Pending<'_, Status>;

    /// The user that the client has signed in as.
    fn user(&self) -> Option<&str>;
    /// The current record of that user. Rejects a client that must sign in first.
    fn caller(&self) -> Result<Option<Arc<User>>, RequestError>;
    /// Records in the audit log that the client's ACL rules have rejected an action.
    fn record_refusal(&self, action: String);
    /// Whether the cluster's mode is `open`.
    fn is_open(&self) -> bool;
    /// Signs in with a password or a token, and returns a handle for that user.
    fn sign_in(
        &self,
        user: Option<String>,
        secret: String,
        from: IpAddr,
    ) -> Pending<'_, Arc<dyn Backend>>;
    /// Returns a handle for a client that has not signed in.
    fn signed_out(&self) -> Arc<dyn Backend>;
    /// Rejects a client that must sign in first, or that does not have this permission on anything.
    fn check(&self, right: Option<Right>) -> Result<(), RequestError>;
    /// Rejects a client that may not read a key.
    fn check_read(&self, key: &[u8]) -> Result<(), RequestError>;
    /// Rejects a client that may not perform a write.
    fn check_write(&self, write: &StringWrite) -> Result<(), RequestError>;
    /// Whether the client may read every key.
    fn may_read_all(&self) -> bool;

    /// The users of the cluster.
    fn users(&self) -> Pending<'_, Vec<Arc<User>>>;
    /// Whether a user exists. No permission is checked.
    fn has_user<'a>(&'a self, name: &'a [u8]) -> Pending<'a, bool>;
    /// Adds or changes a user atomically.
    fn set_user<'a>(&'a self, name: &'a str, changes: Vec<UserChange>) -> Pending<'a, ()>;
    /// Removes a user.
    fn remove_user<'a>(&'a self, name: &'a str) -> Pending<'a, ()>;
    /// Hashes a password for storage. Returns the existing hash if the user already has this
    /// password.
    fn hash_password<'a>(&'a self, name: &'a str, password: String) -> Pending<'a, PasswordHash>;
}

/// The part of a node handle that serves databases, collections, transactions, scripts and messages.
pub trait Databases: Send + Sync {
    /// Returns a handle for the same client with this database selected.
    fn select(&self, database: Database) -> Pending<'_, Arc<dyn Backend>>;
    /// Like [`select`](Self::select), but checks no permission and does not create the database's
    /// table.
    fn peek(&self, database: Database) -> Arc<dyn Backend>;
    /// Whether this node knows that a database has been used. Does not need a majority.
    fn is_known(&self, database: Database) -> bool;
    /// Counts the keys that have an expiry time, with the timeout `within`.
    fn count_expiring(&self, of: KeysOf, within: Duration) -> Pending<'_, Expiring>;
    /// The databases that have one slot and have ever been used.
    fn used(&self) -> Pending<'_, Vec<Database>>;
    /// Runs commands on one state of their shard, and discards their writes.
    fn read(&self, list: CommandList) -> Pending<'_, StringReply>;
    /// Calls `read` with the current state of a slot's shard and the time, if this node may serve
    /// the read without waiting. Returns whether `read` succeeded and saw a consistent state. No
    /// permission is checked.
    fn read_at_once(
        &self,
        slot: Slot,
        read: &mut dyn FnMut(&dyn Reader, Timestamp) -> bool,
    ) -> bool;
    /// Rejects a client that lacks a permission on a key of a database, or on all of its keys.
    fn check_key(
        &self,
        right: Right,
        database: Database,
        key: Option<&[u8]>,
    ) -> Result<(), RequestError>;
    /// Whether the client may read all keys of database 0, and therefore of all databases.
    fn reads_everything(&self) -> bool;

    /// The keyspace notifications that are enabled in the cluster.
    fn keyspace_events(&self) -> KeyspaceEvents;
    /// Changes the keyspace notifications of the cluster.
    fn set_keyspace_events(&self, events: KeyspaceEvents) -> Pending<'_, ()>;
    /// The Lua libraries that this node knows. [`Backend::functions`] brings them up to date.
    fn libraries(&self) -> Arc<Libraries>;
    /// Replaces the Lua libraries with their next version, and brings this node up to date. Returns
    /// `false` if another client has stored that version first.
    fn set_libraries(&self, libraries: Libraries) -> Pending<'_, bool>;
    /// The subscribers and blocked clients of the node.
    fn hub(&self) -> Arc<Hub>;
    /// The other nodes.
    fn peers(&self) -> &dyn Peers;
}

/// Writes in flight. Awaiting this future yields their replies, in order.
pub trait InFlight: Future<Output = Vec<Result<StringReply, RequestError>>> + Unpin + Send {
    /// Allows later writes to be queued behind these. Returns `false` if these must be awaited
    /// first.
    fn let_follow(&mut self) -> bool;
}

/// A call of a function on keys of one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The name of the function.
    pub function: String,
    /// Whether the function must be a read function.
    pub reads: bool,
    /// The keys.
    pub keys: Vec<Bytes>,
    /// The other arguments.
    pub args: Vec<Bytes>,
}

/// An operand for a row of a monoid table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Merge {
    /// The table.
    pub table: String,
    /// The row's key.
    pub key: Bytes,
    /// The operand, as text.
    pub operand: Bytes,
    /// The request ID by which a retry is recognized.
    pub request_id: Option<RequestId>,
}

/// The cluster as one node sees it.
#[derive(Debug)]
pub struct Topology {
    /// The node whose view this is.
    pub own: NodeId,
    /// The assignment of slots to nodes.
    pub placement: Arc<Placement>,
    /// All nodes.
    pub members: Vec<Member>,
    /// The leaders that are known for certain.
    pub leaders: BTreeMap<ShardId, NodeId>,
    /// Whether the node is serving requests.
    pub answers: bool,
}

/// The status of a node, for INFO.
#[derive(Debug)]
#[expect(missing_docs, reason = "as in the node's status")]
pub struct Status {
    pub id: String,
    pub version: String,
    pub uptime_seconds: u64,
    pub budget_bytes: usize,
    pub cache_bytes: u64,
    pub write_buffer_bytes: u64,
    pub disk_bytes: u64,
    pub is_read_only: bool,
}
