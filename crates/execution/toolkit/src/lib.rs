//! Your own services on Breccia's shards.
//!
//! A [`Service`] is a set of functions over typed tables. The kind of a method determines where its
//! calls run:
//!
//! | kind | function | runs |
//! |---|---|---|
//! | write | `fn(&S, &mut Transaction, Q) -> Result<A>` | on the leader of the key; its writes are replicated |
//! | read | `fn(&S, &Snapshot, Q) -> Result<A>` | on the leader, or on any replica if the caller allows it |
//! | stream | `fn(&S, &Snapshot, Q, &mut Replies<A>) -> Result<()>` | on the leader, reading from one snapshot |
//! | route | `async fn(&S, &M, Q) -> Result<A>` | on the leader, with in-memory state that lasts while it leads |
//! | here | `async fn(&S, &Cluster, Q) -> Result<A>` | on the node that received the request; calls other methods |
//! | reduce | `fn(&S, &Snapshot, Q) -> Result<P>` | on every shard; partial results are combined on the way back |
//! | effect | `async fn(&S, &Effect, Q) -> Result<A>` | on the leader of its sender, after the commit; calls external systems |
//! | watch | none | streams the response of a read method whenever it changes |
//!
//! Replicas apply the written rows and never run a service's write functions. The functions can
//! therefore use any crate, clocks and random numbers, can panic, and can change between releases.
//!
//! ```
//! use breccia_toolkit::{Partition, Plain, Result, Service, Tables, Transaction};
//!
//! struct Counters {
//!     counts: Plain<String, u64>,
//! }
//!
//! impl Counters {
//!     fn open(tables: &mut Tables) -> Self {
//!         Self { counts: tables.plain("counts") }
//!     }
//!
//!     fn add(&self, tx: &mut Transaction, name: String) -> Result<u64> {
//!         let count = self.counts.get(tx, &name)?.unwrap_or_default() + 1;
//!         self.counts.put(tx, &name, &count);
//!         Ok(count)
//!     }
//! }
//!
//! let service = Service::new("example.Counters", &[], Counters::open)
//!     .write("Add", |name: &String| Partition::of::<String>("name", name), Counters::add);
//! let mut counters = service.alone(); // rows in memory, for tests
//! counters.write(|counters, tx| counters.add(tx, "visits".to_owned()))?;
//! assert_eq!(counters.write(|counters, tx| counters.add(tx, "visits".to_owned()))?, 2);
//! # Ok::<(), breccia_toolkit::Status>(())
//! ```
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

mod service;

mod table;

mod called_by;
mod later;
mod sends;
mod snapshot;
mod transaction;
mod view;

mod alone;

mod calls;
mod effect;
mod here;
mod history;
mod identity;
mod import;
mod isolation;
mod json;
mod lanes;
mod maps;
mod memory;
mod method_faults;
mod metrics;
mod nodes;
mod observed;
mod pending;
mod reads;
mod reduction;
mod registry;
mod release;
mod replies;
mod streams;
mod watches;
mod wire;

pub mod instant;
pub mod limits;

pub use breccia_ring::key::{AsFirst, AsKey, AsPart, AsPrefix, Down, First, Key, Part, StartsWith};
pub use breccia_ring::partition::{Partition, PartitionError};
pub use breccia_types::Trace;

pub use alone::{Alone, AloneClient, AloneMocks};
pub use called_by::{CalledBy, caller};
pub use calls::{CallError, Caller, Calls};
pub use effect::{Effect, EffectPolicy};
pub use here::Cluster;
pub use history::{CallHistory, CallOutcome, FinishedCall, HistoryFilter};
pub use import::{Exact, ImportedRow, ServiceImport};
#[doc(hidden)]
pub use isolation::StackChecked;
pub use json::JsonError;
pub use later::Later;
pub use metrics::{AttemptMetrics, EffectMetrics, MethodMetrics, Metrics};
pub use nodes::Services;
pub use observed::trace;
pub use pending::{
    CallFilter, CallKind, CallState, ChangedCalls, FailedShard, PendingCall, PendingCalls,
    ResumedEffects, WorkflowStep,
};
pub use registry::{AnyService, Keyed, Shape, Traits};
pub use release::{Conflict, Release};
pub use sends::{JoinedSends, Outgoing, Sent, StepResult, StepResults, Timer};
pub use service::{Combine, Replies, Service};
pub use snapshot::Snapshot;
pub use table::{Index, Merged, Plain, Rows, Tables, Version, Versioned, monoids};
pub use tonic::Status;
pub use transaction::Transaction;
pub use view::View;

/// The result of a service function. An error is returned to the caller, and nothing is written.
pub type Result<T, E = Status> = std::result::Result<T, E>;
