//! Loads a stream of new rows into a table.
//!
//! Few rows are inserted by one commit. A larger load fills a private copy of an empty table and
//! publishes it, or else spills its rows, unless it is non-atomic. The shards find all duplicates.

mod block;
mod packed;
mod rounds;
mod source;

use std::sync::Arc;

use breccia_node::Node;
use breccia_postgres_dialect::write::outdated;
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_schema::Schema;
use breccia_types::Table;
use breccia_types::kv::Expiry;
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use breccia_types::sql_name::SqlName;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};

use self::rounds::Progress;
use self::source::{Round, Source};
use crate::errors::definite;
use crate::request::canceled;
use crate::{Request, Statements, error_of};

/// Batches of rows whose values have the types of their columns.
pub(crate) type Batches<'a> = BoxStream<'a, Result<Vec<Vec<Value>>>>;

/// Batches of rows, with their lines and expiries.
pub(crate) type InputRows<'a> = BoxStream<'a, Result<Vec<InputRow>>>;

/// The rows of a query, and the table that they are for.
pub(crate) struct Load<'a> {
    /// The table's name in messages.
    pub(crate) name: &'a str,
    pub(crate) table: &'a Arc<Table>,
    pub(crate) schema: &'a Arc<Schema>,
    /// The positions of the columns for which the rows have values. The others get their defaults.
    pub(crate) columns: &'a [usize],
    pub(crate) rows: Batches<'a>,
}

/// Rows that have values for the same columns.
pub(crate) struct Batch {
    pub(crate) columns: Vec<usize>,
    pub(crate) rows: Vec<InputRow>,
}

pub(crate) struct InputRow {
    /// The line in the data of a `copy`, or zero.
    pub(crate) line: u64,
    pub(crate) values: Vec<Value>,
    /// The expiry of a row that is copied, or `None` for the table's default.
    pub(crate) expiry: Option<Expiry>,
}

/// A live table or a private copy, as one user writes to it.
#[derive(Clone)]
pub(crate) struct Destination {
    node: Node,
    name: Arc<str>,
    table: Arc<Table>,
    schema: Arc<Schema>,
    /// Whether the table is a private copy that has never had a row, and so has no stale entries.
    is_fresh: bool,
}

impl Statements {
    /// Inserts rows into a live table, and returns their number.
    pub(crate) fn load<'a>(
        &self,
        load: Load<'a>,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<u64>> {
        let destination = Destination::new(&self.node, load.name, load.table, load.schema);
        destination.load(load.into_batches(), request)
    }

    /// Fills a new private copy, which the caller publishes, or discards after an error. The rows have
    /// values for the columns at these positions.
    pub(crate) fn fill<'a>(
        &self,
        table: &Arc<Table>,
        columns: Vec<usize>,
        rows: InputRows<'a>,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<u64>> {
        let node = self.node.clone();
        let table = Arc::clone(table);
        Box::pin(async move {
            let schema = node.catalog().schema_of(table.id).ok_or_else(outdated)?;
            // The rows of an altered table need not satisfy its unvalidated checks.
            let schema = Arc::new(schema.validated_only());
            let destination =
                Destination::new(&node, &table.name, &table, &schema).into_fresh(table);
            let batches = rows.map_ok(move |rows| Batch { columns: columns.clone(), rows });
            let source = Source::new(destination.clone(), batches.boxed(), request);
            staged_result(destination.write_all(None, source, request).await)
        })
    }
}

impl<'a> Load<'a> {
    fn into_batches(self) -> BoxStream<'a, Result<Batch>> {
        let columns = self.columns;
        input_rows(self.rows).map_ok(move |rows| Batch { columns: columns.to_vec(), rows }).boxed()
    }
}

/// Converts the results of a query, which have no lines and get the table's default expiry.
pub(crate) fn input_rows(rows: Batches<'_>) -> BoxStream<'_, Result<Vec<InputRow>>> {
    let input = |values| InputRow { line: 0, values, expiry: None };
    rows.map_ok(move |rows| rows.into_iter().map(input).collect()).boxed()
}

impl InputRow {
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.values.iter().map(Value::size_bytes).sum::<usize>()
    }
}

impl Destination {
    pub(crate) fn new(node: &Node, name: &str, table: &Arc<Table>, schema: &Arc<Schema>) -> Self {
        Self {
            node: node.clone(),
            name: name.into(),
            table: Arc::clone(table),
            schema: Arc::clone(schema),
            is_fresh: false,
        }
    }

    /// Redirects the rows to a private copy that has never had any.
    fn into_fresh(self, copy: Arc<Table>) -> Self {
        Self { table: copy, is_fresh: true, ..self }
    }

    pub(crate) fn load<'a>(
        self,
        batches: BoxStream<'a, Result<Batch>>,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<u64>> {
        let mut source = Source::new(self.clone(), batches, request);
        Box::pin(async move {
            if let Some(transaction) = request.transaction {
                return Box::pin(self.load_in(transaction, source, request)).await;
            }
            let first = source.round(TRANSACTION_COMMANDS_MAX, TRANSACTION_BYTES_MAX).await?;
            if source.has_ended() {
                return Ok(
                    Box::pin(self.insert_alone(&first.rows, request)).await?.changed.len() as u64
                );
            }
            if !request.options.is_non_atomic {
                return if self.is_empty().await? {
                    self.replace_empty(first, source, request).await
                } else {
                    Box::pin(self.load_alone(first, source, request)).await
                };
            }
            if request.id.is_some() {
                return Err(Error::unsupported("a request id for an insert that commits in parts"));
            }
            live_result(self.write_all(Some(first), source, request).await)
        })
    }

    async fn replace_empty(
        &self,
        first: Round,
        source: Source<'_>,
        request: Request<'_>,
    ) -> Result<u64> {
        let tables = self.node.typed_tables();
        let copy = tables.stage_load(&self.table).await.map_err(definite)?;
        let staged = self.clone().into_fresh(Arc::clone(copy.table()));
        let result = staged_result(staged.write_all(Some(first), source, request).await);
        if result.is_err() || request.cancel.is_cancelled() {
            copy.discard().await;
            return result.and(Err(canceled()));
        }
        if copy.publish().await.map_err(error_of)?.is_none() {
            let message = format!("table \"{}\" was changed during the load", self.name);
            return Err(Error::new(SqlState::SERIALIZATION_FAILURE, message)
                .with_detail("No rows were loaded.")
                .with_hint("Run the load again."));
        }
        result
    }

    async fn is_empty(&self) -> Result<bool> {
        self.node.typed_tables().is_empty(&self.table).await.map_err(definite)
    }
}

fn staged_result(progress: Progress) -> Result<u64> {
    progress.error.map(unpublished).map_or(Ok(progress.rows), Err)
}

/// An unknown outcome within a copy that is never published has certainly changed nothing.
pub(crate) fn unpublished(error: Error) -> Error {
    if error.state() != SqlState::STATEMENT_COMPLETION_UNKNOWN {
        return error;
    }
    Error::new(SqlState::SERIALIZATION_FAILURE, "a shard did not respond, so no rows were loaded")
}

fn live_result(Progress { rows, error }: Progress) -> Result<u64> {
    let Some(mut error) = error else { return Ok(rows) };
    let is_unknown = error.state() == SqlState::STATEMENT_COMPLETION_UNKNOWN;
    // Drivers repeat a statement after these errors, which would load these rows twice.
    if matches!(error.state(), SqlState::SERIALIZATION_FAILURE | SqlState::LOCK_NOT_AVAILABLE)
        && rows > 0
    {
        error = Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, error.message());
    }
    let detail = format!(
        "{} {}{rows} rows were inserted, which need not be the first ones.",
        error.detail().unwrap_or_default(),
        if is_unknown { "At least " } else { "" },
    );
    Err(error.with_detail(detail.trim_start()))
}

/// Adds the line of a `copy` to the error of a row.
fn at_line(error: Error, table: &str, line: u64) -> Error {
    if line == 0 {
        error
    } else {
        error.with_context(format!("COPY {}, line {line}", SqlName::of(table).name))
    }
}
