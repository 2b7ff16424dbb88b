//! What a client of the PostgreSQL port is doing, as `pg_stat_activity` shows it.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::lock::LockQueues;
use crate::{NodeId, Timestamp};

/// A process id is positive. It combines one of this many node tags with a connection's number.
const NODE_TAGS: u64 = 1 << 10;
/// The bits of that number.
pub const CONNECTION_BITS: u32 = 21;

/// Returns the process id of the connection to a node that has this number.
#[must_use]
pub fn process_id(node: NodeId, number: i32) -> i32 {
    (i32::try_from(node.get() % NODE_TAGS).unwrap_or_default() << CONNECTION_BITS) | number
}

/// Whether a process id may be from this node. Nodes whose ids differ by 1,024 look alike.
#[must_use]
pub fn names_node(id: i32, node: NodeId) -> bool {
    id >> CONNECTION_BITS == process_id(node, 0) >> CONNECTION_BITS
}

/// A connection whose client has signed in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// The value of `pg_backend_pid()`.
    pub process_id: i32,
    /// The name that the client has given.
    pub user: String,
    /// Whether the client has proved that name. Only then does the connection belong to the user.
    pub is_authenticated: bool,
    /// The name by which the client opened the database.
    pub database: String,
    /// The setting `application_name`.
    pub application: String,
    /// The client's address.
    pub client: SocketAddr,
    /// When the client signed in.
    pub started_at: Timestamp,
    /// What the connection is doing.
    pub state: ConnectionState,
    /// When it began to do that.
    pub state_changed_at: Timestamp,
    /// The start of the open transaction.
    pub transaction_started_at: Option<Timestamp>,
    /// The start of the current or latest statement.
    pub statement_started_at: Option<Timestamp>,
    /// The beginning of that statement's text, or `None` if the caller may not see it.
    pub statement: Option<String>,
}

/// What a connection is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConnectionState {
    /// It runs a statement, or waits for the rest of a pipeline.
    Active,
    /// It waits for a statement, without a transaction.
    Idle,
    /// It waits for the next statement of a transaction.
    InTransaction,
    /// It waits for the rollback of a failed transaction.
    InFailedTransaction,
}

impl ConnectionState {
    /// Returns the state as `pg_stat_activity` names it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Idle => "idle",
            Self::InTransaction => "idle in transaction",
            Self::InFailedTransaction => "idle in transaction (aborted)",
        }
    }
}

/// The connections to a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Connections {
    /// The connections to the nodes that have responded, sorted by process id.
    pub open: Vec<Connection>,
    /// Their advisory locks.
    pub locks: LockQueues,
    /// The other nodes.
    pub unreachable: Vec<NodeId>,
}

/// A request to interrupt a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Signal {
    /// Cancels its current statement.
    Cancel,
    /// Rolls back its transaction, and closes it.
    Terminate,
    /// Closes it, because other nodes have taken its advisory locks away.
    Evict,
}
