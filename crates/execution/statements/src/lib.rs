//! Executes SQL statements that change rows or tables, for every interface.
//!
//! `breccia-postgres-dialect` analyzes a statement, and [`Statements`] runs it with one user's
//! permissions. A `write` becomes a list of edits, which commit as one command or one transaction.
//! A transaction that outgrows its buffer spills rows to the shards.
//!
//! This crate is internal to Breccia. Its items can change in any release, unless a supported crate
//! re-exports them. See "API stability" in `docs/rust.md`.

mod request;

mod copy;
mod ddl;
mod load;
mod locking;
mod references;
mod transaction;
mod write;

mod duplicates;
mod errors;
mod progress;
mod queries;
mod reader;
mod rows;
mod sequences;

use breccia_node::{Consistency, Node};
use breccia_reader::overlay::Overlay;
use breccia_sql::Sql;

pub use errors::{error_of, error_of_lock};
pub use reader::open_reader;
pub use request::Request;
pub use rows::{Identities, NewRow, RowBuilder};
pub use transaction::Transaction;
pub use write::{PassEvaluator, RESULT_BYTES_MAX};

/// Runs statements with the permissions of a node handle.
#[derive(Clone)]
pub struct Statements {
    pub(crate) node: Node,
    pub(crate) sql: Sql,
    /// What queries see of their transaction, unless that is its present state.
    pub(crate) overlay: Option<Overlay>,
}

impl Statements {
    /// Creates an executor whose queries share the queues and the memory of `sql`.
    #[must_use]
    pub fn new(node: Node, sql: &Sql) -> Self {
        let node = node.reading(Consistency::Linearizable).scans().reading_stored();
        Self { sql: sql.at(node.clone()).without_deadline(), node, overlay: None }
    }
}
