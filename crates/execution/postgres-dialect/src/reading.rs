//! The contract between the row executor, which asks for rows, and the node, which reads them.

use std::any::Any;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use breccia_postgres_values::{Result, Value};

use crate::UserTable;

/// The rows that one execution may receive, and the bytes of their values. A statement that needs
/// more continues in the analytical engine.
pub const ROWS_MAX: usize = 4096;
/// See [`ROWS_MAX`].
pub const BYTES_MAX: usize = 1 << 20;

/// Reads the tables of one execution of a query, with the permissions and the transaction of its
/// client.
pub trait Reader: Send {
    /// Returns false if the node knows that a table is too large for [`Path::Whole`].
    fn may_be_small(&self, table: &UserTable) -> bool;

    /// Answers, in one batch, the reads whose `found` is `None`.
    ///
    /// Each call receives the reads of the earlier calls at the same positions, possibly with a
    /// higher limit and without their answer. The query sees each shard at one instant: if a shard
    /// has changed since an earlier call, the answers that it contributed to are replaced.
    fn fetch<'a>(&'a mut self, reads: &'a mut [Read]) -> Fetching<'a>;

    /// Returns the number of shards that a read of this kind asks, for a plan that is not run.
    fn shards(&self, access: &Access) -> usize;
}

/// The completion of [`Reader::fetch`].
pub type Fetching<'a> = Pin<Box<dyn Future<Output = Result<(), Retreat>> + Send + 'a>>;

/// A reason to run a statement in the analytical engine instead. Nothing has been returned yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retreat {
    /// The statement exceeds a budget. A plan that usually does so is no longer tried.
    TooLarge,
    /// The analytical engine handles or reports the situation, such as a row that does not fit.
    Unsupported,
}

/// A request for the rows of a table, and its answer.
#[derive(Debug)]
pub struct Read {
    /// The part of the request that is the same in every execution.
    pub access: Arc<Access>,
    /// The answer has all rows that meet this condition, up to the limit. It may have others,
    /// because the executor tests each row again.
    pub condition: Condition,
    /// The number of rows that suffice, if they are the first in the order of the access.
    pub limit: Option<usize>,
    /// The answer. An error fails the query only if the query turns out to need these rows.
    pub found: Option<Result<Found>>,
}

/// The way in which a plan reads one reference to a table. Columns are positions in
/// [`UserTable::columns`].
#[derive(Debug)]
pub struct Access {
    /// The table, as the statement was analyzed for it.
    pub table: Arc<UserTable>,
    /// The path that the plan relies on. If a condition does not allow it and no other is
    /// selective, the reader retreats.
    pub path: Path,
    /// The values of each returned row. They include the columns of conditions and of the order.
    pub columns: Vec<usize>,
    /// The order of the returned rows. It is empty unless reads have a limit, and has only columns
    /// whose stored form sorts as in PostgreSQL.
    pub order: Vec<ColumnOrder>,
    /// Whatever the reader derives from the other fields once. All users share it.
    pub prepared: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// The means by which rows are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// `_key`, or every column of the primary key, equals one of some values.
    Key,
    /// Every column of the unique constraint at this position in the schema does.
    Unique(usize),
    /// A prefix or a range of the primary key or of `_key`, or their order with a limit.
    KeyRange,
    /// The same for the index at this position in [`UserTable::indexes`]. The reader may prefer
    /// another index.
    Index(usize),
    /// All rows, in the hope that the table is small.
    Whole,
}

/// A sort key that is a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColumnOrder {
    /// The column.
    pub column: usize,
    /// Whether larger values come first.
    pub is_descending: bool,
    /// Whether nulls come first, in either direction.
    pub nulls_first: bool,
}

/// A condition on the columns of one table.
#[derive(Clone, Debug, PartialEq)]
pub enum Condition {
    /// Always holds if it is empty.
    All(Vec<Condition>),
    /// Never holds if it is empty.
    Any(Vec<Condition>),
    /// A comparison by PostgreSQL's rules.
    Compare {
        /// The left operand.
        column: usize,
        /// The operator.
        comparison: Comparison,
        /// The right operand, which is not null and has the column's type. It can be beyond what
        /// the column stores: too large for a `smallint`, infinite, or with more decimal places.
        value: Value,
    },
    /// A column equals one of at least two distinct values, as in [`Condition::Compare`].
    In {
        /// The column.
        column: usize,
        /// The values.
        values: Vec<Value>,
    },
    /// A `text` or `varchar` column matches a pattern of `like`, whose escape is the backslash.
    Like {
        /// The column.
        column: usize,
        /// The pattern.
        pattern: Arc<str>,
    },
    /// A column is null.
    IsNull(usize),
    /// A column is not null.
    IsNotNull(usize),
}

/// The operators of [`Condition::Compare`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// `=`.
    Equal,
    /// `<>`.
    NotEqual,
    /// `<`.
    Less,
    /// `<=`.
    LessOrEqual,
    /// `>`.
    Greater,
    /// `>=`.
    GreaterOrEqual,
}

/// The answer to a [`Read`].
#[derive(Debug, Default)]
pub struct Found {
    /// The values of [`Access::columns`] for each row, which appears once.
    pub rows: Vec<Vec<Value>>,
    /// Whether the limit may have left out further rows.
    pub is_cut: bool,
    /// The rows that the shards have read to answer, including those that they did not return.
    pub rows_read: usize,
    /// The shards that were asked.
    pub shards: usize,
}
