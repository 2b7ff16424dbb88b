//! Routes each request to the local replica, to another node, or to all shards. Within a node, only
//! this crate retries routed requests and enforces their deadlines.
//!
//! A request for one shard enters through [`Router::write`], [`Router::read`] or [`Router::route`],
//! and [`route`](mod@route) decides where it runs. The request then goes either to this node's
//! [`LocalShards`], or through the transport to another node, whose [`Router`] handles it and
//! decides again. `attempt` decides whether a failed attempt may be retried. Requests for many
//! shards go through [`scatter`](mod@scatter), pages of rows through [`merge`](mod@merge), and
//! reductions through [`reduce`](mod@reduce).
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

pub mod route;

pub mod local;
pub mod router;
pub mod wire;

mod attempt;
mod backoff;
mod draws;
mod forward;
mod knowledge;
mod receive;

pub mod metrics;

pub mod merge;
pub mod reduce;
pub mod scatter;

pub use backoff::without_margin;
pub use local::{LocalError, LocalShards, Queued, ShardRead, ShardRoute};
pub use merge::{MergeLimits, PageSource, merged_page};
pub use metrics::RouterMetrics;
pub use receive::METHOD;
pub use reduce::{LocalReduce, Reduced, Reducer, Work};
pub use route::{Consistency, Hint, Journey, LocalRole, Reason, Route, View, decide};
pub use router::{Followed, PlacementWatch, Placements, Router, StartedWrite, Written};
pub use scatter::Scatter;
