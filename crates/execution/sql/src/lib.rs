//! SQL over tables. Apache DataFusion plans and executes queries, and the per-row work is sent to
//! the shards.
//!
//! [`Sql::query`] plans a query (`session`) over the tables that it names (`relation`). The plan is
//! then split (`cut`). Scans with their filters and projections, and the first phase of an
//! aggregation or of a sort with a limit, become *stages*. A [`Stage`] is a reduction that carries
//! its operators as a `fragment`. Every node rebuilds them, and runs them over the rows of its shards
//! (`pump`). The results are combined on each node and on the way back. The
//! rest of the plan runs on the node that received the query, where `gather` supplies the results
//! of the stages.
//!
//! Joins get their order (`join_order`) from samples of their tables (`statistics`).
//!
//! Lookups by key and by index skip all of this, and take the `short` path.
//!
//! All queries and stages on a node share one amount of `memory`. A `guard` around each operator
//! accounts for its batches, and `sizes` for the results of functions. Sorts, aggregations and joins
//! that do not fit in memory `spill` to disk.
//!
//! The `corrections` replace those parts of DataFusion that return wrong results.
//!
//! Queries from PostgreSQL's clients arrive translated, with functions of their own ([`postgres`]).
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
mod explain;
mod fragment;
mod function;
mod gather;
mod grouping;
mod guard;
mod hashes;
mod join_order;
mod json;
mod keys;
mod lambda;
mod leaf;
mod limits;
mod lookup;
mod memory;
mod monoids;
mod nesting;
mod notes;
mod overlay;
mod parameter;
mod per_node;
mod place;
mod pump;
mod pushdown;
mod query;
mod ranges;
mod relation;
mod running;
mod session;
mod short;
mod sieve;
mod sizes;
mod spill;
mod split;
mod stack;
mod stage;
mod states;
mod statistics;
mod typed;
mod view;
mod walk;
mod widths;

pub mod format;
pub mod postgres;

pub use buffer::Buffer;
pub use error::SqlError;
pub use limits::Limits;
pub use parameter::{Parameter, ParameterError};
pub use query::{Answer, Asked, Report, Sql, StageReport};
pub use short::ShortAnswer;
pub use stage::{Stage, with_stages};
