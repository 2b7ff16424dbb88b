//! The state machine of a shard: what each command in its log does to its rows.
//!
//! Commands belong to services. A service is a set of methods that run next to the data:
//!
//! | kind | where it runs | interface |
//! |---|---|---|
//! | write | every replica of a shard, in log order | [`Service::write`] |
//! | read | a shard's leader, on its current state | [`Service::read`] |
//! | reduce | a shard's leader, for every shard; partials are combined on the way | [`Reduce`] |
//! | route | a shard's leader, from its memory; nothing is replicated | [`Route`] |
//!
//! The key-value service ([`kv`]) and the string service ([`strings`]) are built on this model. A
//! [`ShardMachine`] uses the services to apply the entries of one shard's log.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod applied;
pub mod base64_text;
pub mod cells;
pub mod dropped;
#[doc(hidden)]
pub mod executor;
pub mod machine;
pub mod reduce;
pub mod replay;
pub mod requests;
pub mod route;
pub mod row_format;
pub mod service;

pub mod builds;
pub mod changes;
pub mod commit;
pub mod edits;
pub mod entries;
pub mod frozen;
pub mod kv;
pub mod loads;
pub mod passes;
pub mod rules;
pub mod schema_rules;
pub mod split;
pub mod strings;
pub mod transactions;
pub mod typed;
pub mod unique;
pub mod upgrade;
mod walk;
pub mod watched;

pub use machine::{Prepared, ShardMachine};
pub use reduce::{Count, Reduce, ReduceError, Reductions};
pub use route::Route;
pub use row_format::{RowFormat, RowFormats};
pub use service::{DroppedTables, ReadError, Service, ServiceContext, Services, WriteError};
