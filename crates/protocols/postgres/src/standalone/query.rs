//! Runs the query of a call.

use std::sync::Arc;

use breccia_postgres_dialect::explain;
use breccia_postgres_dialect::statement::{Command, Part};
use breccia_postgres_dialect::syntax::{Place, Shape};
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_dialect::{
    Analyzed, QuerySyntax, Scope, Statement, analyze, analyze_with_literals,
};
use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type, Value, meter};
use breccia_resources::memory::{Account, Reservation};
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio_util::sync::CancellationToken;

use super::steps::{Bound, check_count, decode, script};
use super::{Argument, Standalone, distinguish_names, session};
use crate::backend::{Database, QueryEvent, QueryOptions};
use crate::execution::{Execution, Started};
use crate::memory::row_bytes;
use crate::prepared::{Plan, Prepared, Script};
use crate::startup::Interface;

/// The size of the batches into which a complete result is divided.
const BATCH_BYTES: usize = 1 << 20;
/// The precision of a `numeric` column whose scale is fixed for the caller.
const FIXED_PRECISION: i32 = 38;

/// A query with its inputs.
pub struct QueryCall {
    /// The node, as the caller sees it.
    pub database: Arc<dyn Database>,
    /// The account to which the query's memory is charged, outside the analytical engine.
    pub account: Account,
    /// One query, optionally preceded by `explain`.
    pub text: String,
    /// The values of the parameters.
    pub arguments: Vec<Argument>,
    /// The settings of the query.
    pub options: QueryOptions,
    /// Whether a computed `numeric` column gets a modifier if its decimal places are bounded.
    pub fixes_scales: bool,
}

/// A query that has been started.
pub struct QueryResult {
    /// The columns, with distinct names.
    pub columns: Vec<Output>,
    /// The rows, in batches of about 1 MiB at most. Dropping the stream cancels the query.
    pub rows: BoxStream<'static, Result<Vec<Vec<Value>>>>,
    /// The rows that the row executor has read, which is zero in the analytical engine.
    pub rows_read: usize,
    /// The shards that the row executor has asked, counted once for each of its reads.
    pub shards_asked: usize,
    /// The size of the values that the row executor has received.
    pub bytes_read: usize,
}

/// The query of a call, before its names are resolved.
struct Parsed {
    syntax: QuerySyntax,
    explain: Option<explain::Options>,
}

impl Standalone {
    /// Starts a query. Dropping the future cancels it.
    pub fn query(&self, call: QueryCall) -> BoxFuture<'_, Result<QueryResult>> {
        Box::pin(async move {
            let QueryCall { database, account, text, arguments, options, fixes_scales } = call;
            let cancel = CancellationToken::new();
            let session = session(database, &account, Interface::Query)?;
            let execution = self.execution(session, account, options, &cancel, &drop).await?;
            let count = arguments.len();
            let Bound { prepared, parameters } = self.bind(&execution, text, arguments).await?;
            let plan = prepared.plan()?;
            check_count(plan.analyzed.placeholders, count)?;
            let memory = execution.account.reservation();
            memory.set(row_bytes(&parameters));
            if let Some(Command::Explain(how)) = prepared.command {
                let explaining = execution.explain(plan, &parameters, options, how.analyzes);
                let rows = Box::pin(explaining).await?.rows(how);
                let started = Started::Complete { rows, reads: Vec::new() };
                return Ok(QueryResult::new(vec![how.column()], started, memory));
            }
            let mut columns = plan.columns.to_vec();
            distinguish_names(&mut columns);
            if fixes_scales && columns.iter().any(lacks_scale) {
                let plan = Arc::clone(plan);
                let parameters = Arc::clone(&parameters);
                let scales = execution.in_scope(plan.is_light, move |_, _| {
                    Ok(plan.analyzed.query.scales(&parameters))
                });
                fix_scales(&mut columns, scales.await?)?;
            }
            let started = execution.query(plan, &parameters, options).await?;
            Ok(QueryResult::new(columns, started, memory))
        })
    }

    async fn bind(
        &self,
        execution: &Execution<'_>,
        text: String,
        arguments: Vec<Argument>,
    ) -> Result<Bound> {
        let script = script(execution, text);
        let shape = Shape::scan(&script.text).filter(|shape| !shape.starts_as_write);
        // The analysis below reports any error, unless literals in place of parameters avoid it.
        let shared = Bound::shared(execution, &self.plans, &script, shape, &arguments).await;
        if let Ok(Some(bound)) = shared
            && bound.prepared.plan.is_some()
        {
            return Ok(bound);
        }
        let names = execution.names();
        let memory = execution.account.reservation();
        let binding = execution.on_worker(move |scope, budget| {
            let Parsed { syntax, explain } = Parsed::of(&script)?;
            let (analyzed, parameters) = resolve(&syntax, &arguments, scope)?;
            let prepared = Prepared {
                command: explain.map(Command::Explain),
                plan: Some(Arc::new(Plan::new(analyzed, names, memory, budget)?)),
                ..Prepared::empty(&script, 0)
            };
            Ok(Bound { prepared, parameters })
        });
        binding.await
    }
}

impl Parsed {
    fn of(script: &Script) -> Result<Self> {
        let part = Part::parse(&script.text, Place::START, usize::MAX)?;
        meter::retain(part.size_bytes)?;
        let Ok([statement]) = <[Statement; 1]>::try_from(part.statements) else {
            return Err(Error::new(
                SqlState::SYNTAX_ERROR,
                "a query must be exactly one statement",
            ));
        };
        match statement {
            Statement::Query(syntax) => Ok(Self { syntax, explain: None }),
            Statement::Command { command: Command::Explain(options), query: Some(syntax) } => {
                Ok(Self { syntax, explain: Some(options) })
            }
            Statement::Rejected(error) => Err(error),
            _ => Err(not_a_query()),
        }
    }
}

fn not_a_query() -> Error {
    Error::new(SqlState::READ_ONLY_SQL_TRANSACTION, "queries are read-only").with_hint(
        "Run writes and DDL with `breccia sql --write`, POST /v1/statements or Sql.Execute, \
         and other statements on the PostgreSQL port.",
    )
}

/// Analyzes a query, and binds its parameters. If an argument without a type does not get one from
/// its places, the query is analyzed again with a literal in each of them.
fn resolve(
    syntax: &QuerySyntax,
    arguments: &[Argument],
    scope: &Scope<'_>,
) -> Result<(Analyzed, Arc<[Value]>)> {
    let bind = |analyzed: Analyzed| {
        let parameters = decode(&Vec::from_iter(arguments), &analyzed.parameters, scope)?;
        Ok((analyzed, parameters))
    };
    let declared = Vec::from_iter(arguments.iter().map(Argument::declared));
    let error: Error = match analyze(syntax, &declared, scope).and_then(bind) {
        Ok(resolved) => return Ok(resolved),
        Err(error) => error,
    };
    if arguments.iter().all(|argument| argument.ty.is_some()) {
        return Err(error);
    }
    let literal = |argument: &Argument| {
        let value = || argument.text.as_deref().map_or(Value::Null, Value::from);
        argument.declared().is_none().then(value)
    };
    let as_text = |argument: &Argument| {
        argument.ty.or(Some(if argument.is_array { Type::TEXT.array() } else { Type::TEXT }))
    };
    let literals = Vec::from_iter(arguments.iter().map(literal));
    let declared = Vec::from_iter(arguments.iter().map(as_text));
    let second = analyze_with_literals(syntax, &declared, &literals, scope).and_then(bind);
    // An invalid value is best reported with the number of its parameter.
    second.map_err(|second| if error.context().is_some() { error } else { second })
}

fn lacks_scale(column: &Output) -> bool {
    column.ty == Type::NUMERIC && column.modifier == Modifier::NONE
}

fn fix_scales(columns: &mut [Output], scales: Vec<Option<i64>>) -> Result<()> {
    for (column, scale) in columns.iter_mut().zip(scales).filter(|(it, _)| lacks_scale(it)) {
        // A larger scale would leave too few digits before the point.
        let scale = scale.and_then(|it| i32::try_from(it).ok());
        if let Some(scale) = scale.filter(|scale| *scale <= FIXED_PRECISION / 2) {
            column.modifier = Modifier::new(Type::NUMERIC, &[FIXED_PRECISION, scale])?;
        }
    }
    Ok(())
}

impl QueryResult {
    fn new(columns: Vec<Output>, started: Started, memory: Reservation) -> Self {
        let (rows, reads) = match started {
            Started::Complete { rows, reads } => (in_batches(rows, memory), reads),
            // The caller learns of skipped rows and missing shards from its database.
            Started::Streamed(events) => {
                let rows = events.try_filter_map(|event| match event {
                    QueryEvent::Rows(rows) => ready(Ok(Some(rows))),
                    QueryEvent::Warning(_) | QueryEvent::Plan(_) => ready(Ok(None)),
                });
                (rows.boxed(), Vec::new())
            }
        };
        let found = reads.iter().filter_map(|read| read.found.as_ref()?.as_ref().ok());
        let values = found.clone().flat_map(|found| &found.rows).flatten();
        Self {
            columns,
            rows,
            rows_read: found.clone().map(|found| found.rows_read).sum(),
            shards_asked: found.map(|found| found.shards).sum(),
            bytes_read: values.map(Value::size_bytes).sum(),
        }
    }
}

/// Divides complete rows into batches. They are charged to `memory` until they are taken.
fn in_batches(
    rows: Vec<Vec<Value>>,
    memory: Reservation,
) -> BoxStream<'static, Result<Vec<Vec<Value>>>> {
    memory.set(rows.iter().map(|row| row_bytes(row)).sum());
    let mut rows = rows.into_iter();
    let batches = std::iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(row) = rows.next()
        {
            bytes += row_bytes(&row);
            batch.push(row);
        }
        memory.set(memory.bytes().saturating_sub(bytes));
        (!batch.is_empty()).then_some(Ok(batch))
    });
    stream::iter(batches).boxed()
}
