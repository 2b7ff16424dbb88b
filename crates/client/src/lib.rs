//! The Rust client for a Breccia cluster.
//!
//! A [`Client`] starts from the addresses of one or more nodes, and discovers the other nodes and
//! the leader of each slot. It sends each request directly to the leader of the key's slot, spreads
//! requests that any node can serve across the nodes, and fails over when a node does not respond.
//! Nodes forward requests as needed, so an outdated view of the cluster costs only an extra hop
//! until the client refreshes it in the background.
//!
//! ```no_run
//! # async fn example() -> Result<(), breccia_client::Error> {
//! use std::time::Duration;
//!
//! use breccia_client::{Client, TableOptions};
//! use futures::TryStreamExt;
//!
//! let client = Client::connect(["10.0.0.1:7400", "10.0.0.2:7400"]).await?;
//! client.create_table("sessions", TableOptions::default()).await?;
//!
//! let sessions = client.table("sessions").await?;
//! sessions.put("alice", "berlin").ttl(Duration::from_secs(1_800)).await?;
//! if let Some(row) = sessions.get("alice").await? {
//!     println!("{:?} expires at {:?}", row.value, row.expires_at);
//! }
//!
//! let mut rows = sessions.scan().prefix("a").rows();
//! while let Some(row) = rows.try_next().await? {
//!     println!("{:?}", row.key);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! This crate is part of Breccia's supported API, together with the items that it re-exports. See
//! "API stability" in `docs/rust.md`.
//!
//! # Transactions
//!
//! [`Client::transaction`] runs a closure that reads and writes any keys and tables atomically, and
//! runs it again after a conflict. [`Client::transact`] commits an explicit list of commands.
//!
//! # Queries
//!
//! [`Client::sql`] runs SQL queries over any tables, and [`Table::reduce`] reduces the rows of one
//! table to a single value. Both run on the nodes that store the rows.
//!
//! ```no_run
//! # async fn example(client: breccia_client::Client) -> Result<(), breccia_client::Error> {
//! use futures::TryStreamExt;
//!
//! let query = "select origin, count(*) as flights from flights group by origin";
//! let mut rows = client.sql(query).rows::<serde_json::Value>();
//! while let Some(row) = rows.try_next().await? {
//!     println!("{}: {}", row["origin"], row["flights"]);
//! }
//! let longest = client.table("flights").await?.reduce("max:f64").field("air_time").await?;
//! println!("the longest took {} minutes", longest.presented);
//! # Ok(())
//! # }
//! ```
//!
//! [`Table::import`] writes many rows, [`Client::stage_table`] replaces all rows at once, and
//! [`Table::changes`] follows a table's changes. [`Client::deploy_function`] and [`Table::call`]
//! deploy and call WebAssembly functions. The [`admin`] module is for operating the cluster,
//! [`backup`] is for its backups, and [`access`] is for managing users and permissions.
//!
//! # Services of your own
//!
//! To generate a client for a service that was written with Breccia's toolkit, call
//! `breccia_build::compile_clients(&["proto/stock.proto"], "proto")` in `build.rs`:
//!
//! ```ignore
//! breccia_client::include_proto!("shop.v1");
//!
//! let stock = StockClient(Client::connect(["10.0.0.1:7400"]).await?);
//! let level = stock.get(Article { article: "shoe".into() }).await?;
//! ```
//!
//! # Requests
//!
//! A method that contacts the cluster returns a [`Request`], which is sent when it is awaited.
//! Until then, you can set its options. Every request has a [`deadline`](Request::deadline), a read
//! has a [`consistency`](Request::consistency), and a write has a
//! [`request_id`](Request::request_id). Some requests have further options, such as
//! [`ttl`](Request::ttl).
//!
//! Clones of a client share their connections. Small gets, writes and service calls with a key are
//! sent together on one stream for each node, which is faster than a gRPC call for each. Dropping
//! such a request does not cancel it on the node.
//!
//! # Retries
//!
//! The client retries a failed request until its deadline, with exponential backoff and jitter, if
//! a node reported that the request had no effect or if the request is safe to repeat. Reads are
//! safe to repeat. So are writes of rows, because all attempts carry the same request id: the shard
//! applies the write once and returns its original reply. A rejection that a retry cannot change is
//! returned immediately.
//!
//! If a write may have been applied but no attempt received a response, the error is
//! [`Error::OutcomeUnknown`]. No other error leaves the outcome of a write in doubt. See [`Error`]
//! for who must act on each error.

mod client;
mod request;
mod table;

mod batch;
mod changes;
mod functions;
mod import;
mod indexes;
mod members;
mod multi_get;
mod parameter;
mod passes;
mod read;
mod reduce;
mod replacement;
mod scan;
mod sql;
mod statement;
mod tables;
mod transact;
mod transaction;
mod write;

pub mod access;
pub mod admin;
pub mod backup;
#[doc(hidden)]
pub mod direct;
pub mod service;
pub mod service_admin;
pub mod statistics;

mod consistency;
mod row;

mod code;
mod error;

mod call;
mod cluster;
mod config;
mod events;
mod failure;
mod multiplex;
mod node;
mod retry;
mod tls;
mod topology;

pub use breccia_types::changes::{Event, Part};
pub use breccia_types::kv::Expiry;
pub use breccia_types::table::TableError;
pub use breccia_types::{
    AccessMode, Actor, Column, ColumnType, DecimalType, Function, FunctionKind, FunctionLimits,
    Grant, ModuleDigest, Partition, RequestError, RequestId, Retention, Right, Slot, TableId,
    TableKind, TableOptions, Timestamp, Trace, monoid,
};

pub use batch::{Batch, Command, Reply};
pub use changes::{Change, ChangePage, Changes, Feed, ListFeeds, SetFeed};
pub use client::Client;
pub use code::Code;
pub use config::ClientBuilder;
pub use consistency::Consistency;
pub use error::Error;
pub use functions::{CallFunction, DeployFunction, ListFunctions, RemoveFunction};
pub use import::{Import, ImportFailure, ImportProgress, ImportRow, ImportSummary};
pub use indexes::{CreateIndex, CreatedIndex, DropIndex, IndexState, ListIndexes, TableIndex};
pub use members::{MemberPage, Members};
pub use multi_get::MultiGet;
pub use parameter::Parameter;
pub use passes::{CancelPass, ListPasses, TablePass};
pub use read::{Count, Get, History};
pub use reduce::{Reduce, ReduceEvent, ReduceProgress, ReduceResult};
pub use replacement::{
    ListPrevious, PreviousCopy, PublishTable, RecordLoad, RestoreSchema, RollBackTable, StageTable,
    Switched,
};
pub use request::{Operation, ReadOperation, Request, WriteOperation};
pub use row::{Cursor, Page, Row, RowVersion, Swap, Version, VersionPage};
pub use scan::Scan;
pub use sql::{MissingShard, Query, QueryColumn, QueryEnd, QueryEvent, QueryFormat};
pub use statement::{Execute, Executed};
pub use table::Table;
#[doc(hidden)]
pub use tables::StoredSchema;
pub use tables::{
    CreateTable, DescribeSchema, DropTable, ListTables, OpenTable, SchemaCheck, SchemaColumn,
    SchemaUnique, SetColumns, TableDescription, TableSchema,
};
pub use transact::Transact;
pub use transaction::{RunTransaction, Transaction};
pub use write::{CompareAndSet, Delete, Merge, Put};

/// Includes the code that `breccia-build` generated for a protobuf package, as in
/// `breccia_client::include_proto!("shop.v1")`.
#[macro_export]
macro_rules! include_proto {
    ($package:literal) => {
        include!(concat!(env!("OUT_DIR"), "/", $package, ".rs"));
    };
}
