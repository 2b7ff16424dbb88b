//! An embeddable Breccia node. A [`Node`] opens its shards and serves requests for their rows.
//!
//! A program that embeds a node needs no other Breccia crate:
//!
//! - [`types`] has the tables, rows, requests, ids and errors in the methods of [`Node`].
//! - [`handles`] has the methods of all other features, such as backups and users.
//! - [`reduce`] has the types for running reductions and for implementing your own.
//! - [`route`] has the types for serving requests from the memory of a shard's leader.
//! - [`service`] has the types for adding commands to the replicated log.
//!
//! The crate's `examples` folder has two complete programs.
//!
//! This crate is part of Breccia's supported API, together with the items that it re-exports. See
//! "API stability" in `docs/rust.md`.
//!
//! # Source layout
//!
//! The source has these layers, from the bottom up. A module imports only from lower layers, except
//! within layer 5. The tests in `layers.rs` enforce this order.
//!
//! 1. `base`: the cluster state, the context of a request, digests and the keys of the cluster CA.
//! 2. `storage`: the data directory, the databases, this node's replicas and their health.
//!    Directly above it, `transactions` coordinates and resolves transactions.
//! 3. Features that have their own types, and do not depend on [`Node`]:
//!    - `cut`: a consistent point across shards, on which `backup` and `check` are built.
//!    - `feeds`: configuring and reading change feeds.
//!    - `inspect`: statistics of tables and requests, and compactions on request.
//!    - `recovery`: continuing from the surviving replicas after a majority is lost.
//!    - `replace`: staging, publishing and rolling back tables.
//!    - `restore`: reading backups.
//!    - `split`: splitting a shard while it serves requests.
//!    - `typed`: creating, truncating and loading typed tables, and their identities.
//! 4. `backup`, which uses `cut` and `restore`, and `indexes` and `passes`, which use `inspect`.
//! 5. The node handle, its configuration, its opening, and folders that import each other:
//!    - `requests`: reads, writes, scans, reductions, route methods, functions and tables.
//!    - `cluster`: bootstrapping, joining, membership, the placement driver and upgrades.
//!    - `access`: users, permission checks, the exchange of CA keys and the audit log.
//!    - `redis`: the node's part in the Redis protocol.
//!    - `report`: status, the cluster overview and `doctor`. It reads the state of the others.
//! 6. `admin`, with the methods of handles that use layers 3 and 4, and `check`, which compares
//!    replicas.
//!
//! `storage`, `requests` and `cluster` are components. The `start.rs` of each defines its options,
//! its startup and its handle, and [`Node::open`] starts them in that order, after a first step of
//! `cluster` that bootstraps a cluster if necessary and creates the transport. The state of
//! `access` is part of the handle of `cluster`. `shared.rs` holds the state that they share.
//!
//! [`Node::write`] checks a write and finds its shard. The shard's `RaftGroup` orders the write and
//! passes the entry to each replica. There, a service decides what to write and what to reply, and
//! the store writes the batch.
//!
//! Many methods that other crates await return boxed futures. Otherwise each of those crates would
//! compile the method again, together with everything that it awaits.

pub mod backup;
pub mod check;
pub mod config;
pub mod handles;
pub mod inspect;
pub mod node;
pub mod open;
#[doc(hidden)]
pub mod passes;
pub mod program;
pub mod restore;
pub mod typed;

mod access;
mod admin;
mod base;
mod cluster;
mod cut;
mod feeds;
mod indexes;
mod recovery;
mod redis;
mod reexports;
mod replace;
mod report;
mod requests;
mod rpc;
mod shared;
mod split;
mod storage;
mod transactions;

#[cfg(test)]
mod layers;

pub use breccia_membership::Load;
pub use breccia_meta::maintenance::{MaintenancePeriod, MaintenanceScope};
pub use breccia_replication::FsyncPolicy;
pub use breccia_ring::{Placement, Weight};
pub use breccia_router::{Consistency, RouterMetrics};
pub use breccia_tls::SharedSecret;
pub use breccia_types::{Index, IndexColumn, IndexId};
pub use cluster::discovery::Discovery;
pub use cluster::upgrade;
pub use config::{MembershipKind, NodeConfig, Peering, ReduceConfig, Storage, cores};
pub use reexports::{reduce, route, service, types};
pub use report::backlog::Backlog;
#[doc(hidden)]
pub use report::certificates::{CertificateSource, CertificateStatus, Certificates};
pub use report::doctor::{Finding, Severity};
#[doc(hidden)]
pub use report::methods::{MethodFault, MethodFaults, MethodHealth};
pub use report::{doctor, overview, status};
pub use storage::directory::DirectoryError;

pub use access::authorities::{ClusterKeys, JoinToken};
pub use access::identity::{Identity, SignedIn};
pub use access::sign_in::Credentials;
pub use access::starting::StartingKeys;
pub use access::users::NewToken;
pub use admin::maintenance::{Maintenance, MaintenanceTarget};
pub use base::context::RequestContext;
pub use base::keys::KeysError;
pub use base::member_page::MemberPage;
pub use base::reasons::REASON_HIDDEN;
#[doc(hidden)]
pub use cluster::connections::LocalConnections;
pub use cluster::driver::load::{LeaderLoad, LoadAction, LoadReport};
pub use cluster::driver::preview::{MoveAction, MovePlan, PlanOptions, PlannedMove};
pub use cluster::founding::FoundingError;
pub use cluster::join::JoinError;
pub use cluster::membership::{Heard, Watched};
pub use cluster::route_table::{RouteTable, ShardRoute};
pub use cluster::stopping::{GroupStopCheck, StopCheck};
pub use cluster::upgrade::{NodeVersion, UpgradeStatus};
pub use feeds::{ChangeFeeds, ChangeReader};
pub use indexes::{CreatedIndex, IndexMetrics, IndexState, IndexStatus, TableIndexes};
pub use node::Node;
pub use open::OpenError;
pub use recovery::{RecoverOptions, RecoveredShard, Recovery, RecoveryBackup};
pub use replace::{LoadStep, PublishOptions, Replacer, StagedStatus, Switched};
pub use report::overview::{ClusterOverview, NodeOverview, ReplicaOverview, ShardOverview};
pub use report::programs::NodeDetails;
pub use report::snapshots::SnapshotMetrics;
pub use report::status::DAMAGE_PREFIX;
pub use report::status::{NodeMetrics, NodeStatus, ShardRole, ShardStatus};
pub use requests::functions::{ModuleStore, NewFunction};
#[doc(hidden)]
pub use requests::loads::{LoadPart, Loader};
pub use requests::members::ImportedPart;
pub use requests::named::Named;
pub use requests::reduce::{ReduceMetrics, Reduction};
pub use requests::route::{Lead, LeadError, Routes};
pub use requests::schemas::IndexProgress;
pub use requests::selections::Moment;
pub use requests::snapshots::Snapshots;
pub use requests::snapshots::transaction::TransactionSnapshot;
pub use requests::strings::StringsInFlight;
pub use split::{BlockedSplit, SplitOutcome, SplitPolicy, SplitStatus};
pub use storage::maintenance::DiskSpace;
pub use storage::replicas::HoldError;
#[doc(hidden)]
pub use transactions::StatementId;
#[doc(hidden)]
pub use transactions::advisory::AdvisoryLocks;
#[doc(hidden)]
pub use transactions::locks::LockError;
#[doc(hidden)]
pub use transactions::row_locks::{LockOptions, LockedRow, Releasing, RowLocks, SpillRound};
pub use transactions::{StoredTransactions, TableStep, TransactionMetrics, Transactions};
#[doc(hidden)]
pub use {breccia_transactions::Spilled, requests::spills::OwnSpills};
