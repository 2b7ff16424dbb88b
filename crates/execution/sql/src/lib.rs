//! The analytical engine. Apache DataFusion optimizes and executes queries, and the per-row work is
//! sent to the shards.
//!
//! [`Sql::query`] takes a query that `breccia-postgres-dialect` has translated ([`postgres`]), and
//! plans it (`session`) over the tables that it names (`relation`). The plan is then split (`cut`).
//! Scans with their filters and projections, and the first phase of an
//! aggregation or of a sort with a limit, become *stages*. A [`Stage`] is a reduction that carries
//! its operators as a `fragment`. Every node rebuilds them, and runs them over the rows of its shards
//! (`pump`). The results are combined on each node and on the way back. The
//! rest of the plan runs on the node that received the query, where `gather` supplies the results
//! of the stages.
//!
//! Joins get their order (`join_order`) from samples of their tables (`statistics`).
//!
//! All queries and stages on a node share one amount of `memory`. A `guard` around each operator
//! accounts for its batches, and `sizes` for the plan. Sorts, aggregations and joins
//! that do not fit in memory `spill` to disk.
//!
//! The `corrections` replace those parts of DataFusion that return wrong results.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

mod admission;
mod buffer;
mod columns;
mod corrections;
mod cut;
mod decode;
mod delivery;
mod error;
mod estimate;
mod expansion;
mod fragment;
mod function;
mod gather;
mod guard;
mod join_order;
mod keys;
mod leaf;
mod limits;
mod lookup;
mod memory;
mod overlay;
mod per_node;
mod pump;
mod pushdown;
mod query;
mod ranges;
mod relation;
mod running;
mod session;
mod sieve;
mod sizes;
mod spill;
mod split;
mod stack;
mod stage;
mod states;
mod statistics;
#[cfg(test)]
mod testing;
mod typed;
mod view;
mod widths;

pub mod format;
pub mod postgres;

pub use buffer::Buffer;
pub use error::SqlError;
pub use limits::Limits;
pub use query::{Asked, Report, Sql, StageReport};
pub use stage::{Stage, with_stages};
