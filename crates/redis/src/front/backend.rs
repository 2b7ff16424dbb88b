//! What the front end needs of its node. `server/src/resp/backend.rs` passes each of these on to `Node`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use breccia_resources::memory::MemoryPool;
use breccia_ring::Placement;
use breccia_types::access::PasswordHash;
use breccia_types::kv::{Page, Row, Scan};
use breccia_types::limits::MEMORY_BYTES_DEFAULT;
use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::{
    Function, Member, NodeClock, NodeId, RequestError, RequestId, Right, ShardId, Slot, User,
    UserChange,
};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::KeysOf;

/// A request that the node is working on.
pub type Pending<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

/// A node as one client may use it. Every request checks that client's rights. Keys are those of the table
/// `redis`, unless another is named.
pub trait Backend: Send + Sync {
    /// The node's clock.
    fn clock(&self) -> &NodeClock;
    /// The node's memory for requests and replies. The front end calls this once.
    fn request_memory(&self) -> MemoryPool {
        MemoryPool::for_budget(MEMORY_BYTES_DEFAULT)
    }

    /// Queues writes, in this order.
    fn write(&self, writes: Vec<StringWrite>) -> Box<dyn InFlight>;
    /// The same as [`get`](Self::get), or `None` if that would have to wait.
    fn get_at_once(&self, key: &Bytes) -> Result<Option<Option<Row>>, RequestError>;
    /// The row of a key.
    fn get<'a>(&'a self, key: &'a [u8]) -> Pending<'a, Option<Row>>;
    /// The rows of the first keys: as many as fit into one reply, and at least one.
    fn multi_get<'a>(&'a self, keys: &'a [Bytes]) -> Pending<'a, Vec<Option<Row>>>;
    /// A page of rows in key order.
    fn scan(&self, scan: Scan, of: KeysOf) -> Pending<'_, Page>;
    /// The number of keys.
    fn count(&self, of: KeysOf) -> Pending<'_, u64>;
    /// The number of all keys, with a deadline of its own.
    fn count_within(&self, within: Duration) -> Pending<'_, u64>;
    /// The number of keys in a slot.
    fn count_slot(&self, slot: Slot) -> Pending<'_, u64>;
    /// Some key, unless there are none.
    fn random_key(&self) -> Pending<'_, Option<Bytes>>;
    /// The same node, whose reads may be so old.
    fn reading_stale(&self, max: Duration) -> Arc<dyn Backend>;

    /// A value of any table; of a monoid, what its state says.
    fn value_of(&self, table: String, key: Bytes) -> Pending<'_, Option<Bytes>>;
    /// Merges an operand into a row.
    fn merge(&self, merge: Merge) -> Pending<'_, ()>;
    /// Calls a function; `None` if the node is built without them.
    fn call(&self, call: Call) -> Option<Pending<'_, Bytes>>;
    /// The deployed functions.
    fn functions(&self) -> Pending<'_, Vec<Arc<Function>>>;

    /// Whether this node leads a slot, or with `or_replica` has a replica of it.
    fn serves(&self, slot: Slot, or_replica: bool) -> bool;
    /// Where clients reach the leader of a slot, if that is known to be another node.
    fn other_leader(&self, slot: Slot) -> BoxFuture<'_, Option<String>>;
    /// Which nodes hold which slots.
    fn placement(&self) -> Arc<Placement>;
    /// The same with nodes and leaders. Asks for leaders that are not known.
    fn topology(&self) -> BoxFuture<'_, Topology>;
    /// What INFO shows of the node.
    fn status(&self) -> Pending<'_, Status>;

    /// The user that the client has signed in as.
    fn user(&self) -> Option<&str>;
    /// Whether the cluster's mode is `open`.
    fn is_open(&self) -> bool;
    /// The node for the user of a password or token.
    fn sign_in(
        &self,
        user: Option<String>,
        secret: String,
        from: IpAddr,
    ) -> Pending<'_, Arc<dyn Backend>>;
    /// The node for a client that has not signed in.
    fn signed_out(&self) -> Arc<dyn Backend>;
    /// Refuses a client that must sign in first, or has this right nowhere.
    fn check(&self, right: Option<Right>) -> Result<(), RequestError>;
    /// Refuses a client that may not read a key.
    fn check_read(&self, key: &[u8]) -> Result<(), RequestError>;
    /// Refuses a client that may not do a write.
    fn check_write(&self, write: &StringWrite) -> Result<(), RequestError>;
    /// Whether the client may read every key.
    fn may_read_all(&self) -> bool;

    /// The users of the cluster.
    fn users(&self) -> Pending<'_, Vec<Arc<User>>>;
    /// Whether there is such a user. Checks no right.
    fn has_user<'a>(&'a self, name: &'a [u8]) -> Pending<'a, bool>;
    /// Adds or changes a user, in one step.
    fn set_user<'a>(&'a self, name: &'a str, changes: Vec<UserChange>) -> Pending<'a, ()>;
    /// Removes a user.
    fn remove_user<'a>(&'a self, name: &'a str) -> Pending<'a, ()>;
    /// What is stored of a password; the same as before if the user has it already.
    fn hash_password<'a>(&'a self, name: &'a str, password: String) -> Pending<'a, PasswordHash>;
}

/// Writes on their way. Their replies come by awaiting it, in their order.
pub trait InFlight: Future<Output = Vec<Result<StringReply, RequestError>>> + Unpin + Send {
    /// Lets later writes be queued behind these. `false` if these have to be awaited first.
    fn let_follow(&mut self) -> bool;
}

/// A call of a function on keys of one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// Its name.
    pub function: String,
    /// Whether only a read function will do.
    pub reads: bool,
    /// The keys.
    pub keys: Vec<Bytes>,
    /// What else it gets.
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
    /// By which a repetition is known.
    pub request_id: Option<RequestId>,
}

/// The cluster as one node sees it.
#[derive(Debug)]
pub struct Topology {
    /// That node.
    pub own: NodeId,
    /// Which nodes hold which slots.
    pub placement: Arc<Placement>,
    /// All nodes.
    pub members: Vec<Member>,
    /// The leaders that are certain.
    pub leaders: BTreeMap<ShardId, NodeId>,
    /// Whether the node answers requests at all.
    pub answers: bool,
}

/// What INFO shows of a node.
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
