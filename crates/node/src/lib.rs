//! Wires the parts into a process that can be embedded: a [`Node`] opens its shards, and
//! answers the request vocabulary of `breccia-types`.
//!
//! It has three components: `storage`, `requests` and `cluster`. The `start.rs` of each has its options, its
//! start and its handle; [`Node::open`] starts them in this order. `report` only reads them.
//!
//! A write takes this way: [`Node::write`] checks it and finds its shard, the shard's
//! `RaftGroup` orders it and hands the entry to each `replica`, whose services decide what
//! it writes and replies, and the store writes the batch.
//!
//! Methods that other crates await return boxed futures. Without the box each of those crates would
//! compile them anew, and all that they await.

pub mod config;
pub mod node;
pub mod open;

mod access;
mod cluster;
mod health;
mod report;
mod requests;
mod shared;
mod storage;

pub use breccia_membership::Load;
pub use breccia_replication::FsyncPolicy;
pub use breccia_ring::Placement;
pub use breccia_router::{Consistency, RouterMetrics};
pub use cluster::upgrade;
pub use config::{MembershipKind, NodeConfig, Peering, ReduceConfig, Storage, cores};
pub use report::doctor::{Finding, Severity};
pub use report::{doctor, overview, status};
pub use storage::directory::DirectoryError;

pub use access::authorities::{ClusterKeys, JoinToken};
pub use access::identity::{Identity, SignedIn};
pub use access::keys::KeysError;
pub use access::users::{Credentials, NewToken};
pub use cluster::founding::FoundingError;
pub use cluster::join::JoinError;
pub use cluster::membership::{Heard, Watched};
pub use cluster::upgrade::{NodeVersion, UpgradeStatus};
pub use node::Node;
pub use open::OpenError;
pub use report::overview::{ClusterOverview, NodeOverview, ReplicaOverview, ShardOverview};
pub use report::status::{NodeMetrics, NodeStatus, ShardRole, ShardStatus};
pub use requests::context::RequestContext;
pub use requests::functions::{ModuleStore, NewFunction};
pub use requests::named::Named;
pub use requests::reduce::{ReduceMetrics, Reduction};
pub use requests::route::{Lead, LeadError, Routes};
pub use requests::strings::StringsInFlight;
pub use storage::maintenance::DiskSpace;
pub use storage::replicas::HoldError;
