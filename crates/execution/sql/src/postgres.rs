//! Connects the engine to `breccia-postgres-dialect`: its plans, programs, values and errors.
//!
//! The gateway registers a translation's programs as `functions` and `aggregates`, and builds its
//! logical plan in `lower`. Each fragment carries the programs that it calls.

mod stored_column;
mod tables;

mod aggregates;
mod arrays;
mod batches;
mod documents;
mod errors;
mod functions;
mod lower;
pub(crate) mod plan;
pub(crate) mod results;

use breccia_postgres_dialect::explain::Node;
use breccia_postgres_values::{Error, Value};

pub use errors::error_of;
pub(crate) use errors::{raised, with_advice};
pub(crate) use functions::{Function as ProgramFunction, built_in_functions, register};
pub(crate) use lower::lower;
pub use stored_column::StoredColumn;
pub(crate) use tables::check_tables;
pub use tables::{unlisted, user_table};

/// The kind of output of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The query's rows.
    Rows,
    /// The plan, without running the query.
    Explain,
    /// The plan with the measurements of a run.
    ExplainAnalyze,
}

/// A part of the output of a query.
#[derive(Debug)]
pub enum Event {
    /// One or more rows, of about 1 MiB at most unless a single row is larger.
    Rows(Vec<Vec<Value>>),
    /// A warning that the result omits rows or shards.
    Warning(Error),
    /// The plan, which takes the place of the rows unless the mode is [`Mode::Rows`].
    Plan(Box<Node>),
}
