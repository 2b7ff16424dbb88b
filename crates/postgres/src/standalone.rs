//! Runs a write that arrives through another protocol, as if on a connection of its own.

use std::collections::HashSet;
use std::sync::Arc;

use breccia_postgres_dialect::statement::Command;
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_dialect::{Scope, Statement, ddl, parse, write};
use breccia_postgres_values::{
    Context, Error, Field, Result, SqlState, Timestamp, Type, Value, meter, write_json,
};
use breccia_resources::memory::Account;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::backend::Database;
use crate::cancel::CancelKey;
use crate::connection::text_columns;
use crate::execution::{Completed, Execution, after_commit, stop};
use crate::limits::{CATALOG_BYTES_MAX, CATALOG_BYTES_MIN, RETURNED_JSON_BYTES_MAX};
use crate::memory::{retained, row_bytes};
use crate::parameters;
use crate::prepared::{Prepared, Script, WritePlan};
use crate::session::SessionView;
use crate::settings::Settings;
use crate::startup::Client;
use crate::workers::Workers;

/// Runs single writes with the default settings.
pub struct Standalone {
    workers: Workers,
}

/// A write with its inputs.
pub struct Call {
    /// The node, as the caller sees it.
    pub database: Arc<dyn Database>,
    /// The account to which the statement's memory is charged.
    pub account: Account,
    /// One statement.
    pub text: String,
    /// The values of the parameters.
    pub arguments: Vec<Argument>,
    /// Whether the statement may commit in parts.
    pub is_non_atomic: bool,
    /// Resolves to a reason once the statement should stop.
    pub interruption: BoxFuture<'static, Error>,
    /// Receives progress and warnings.
    pub notify: Box<dyn Fn(Error) + Send + Sync>,
}

/// The value of a parameter.
#[derive(Debug)]
pub struct Argument {
    /// The type, or `None` to infer it from the statement.
    pub ty: Option<Type>,
    /// The text form, or `None` for null.
    pub text: Option<String>,
    /// Whether the text is that of an array, which must not be mistaken for a string.
    pub is_array: bool,
}

/// The result of a [`Call`].
pub struct CallResult {
    /// The command tag, such as `INSERT 0 2`.
    pub tag: String,
    /// The number of rows that were written or deleted.
    pub count: u64,
    /// The columns of `rows`, with distinct names.
    pub columns: Vec<Output>,
    /// The returned rows, as JSON objects.
    pub rows: Vec<String>,
}

struct Bound {
    prepared: Prepared,
    parameters: Arc<[Value]>,
}

impl Default for Standalone {
    fn default() -> Self {
        Self { workers: Workers::new() }
    }
}

impl Standalone {
    /// Runs a write. Dropping the future leaves the outcome unknown, unlike an interruption.
    pub fn run(&self, call: Call) -> BoxFuture<'_, Result<CallResult>> {
        Box::pin(async move {
            let Call {
                database,
                account,
                text,
                arguments,
                is_non_atomic,
                mut interruption,
                notify,
            } = call;
            let cancel = CancellationToken::new();
            let now = Timestamp::now();
            let catalog = database.catalog().await?;
            let mut execution = Execution {
                catalog,
                context: Context {
                    transaction_time: now,
                    statement_time: now,
                    ..Context::default()
                },
                session: session(database, &account, is_non_atomic)?,
                workers: &self.workers,
                account,
                cancel: &cancel,
                notify: &notify,
            };
            let Bound { prepared, parameters } = tokio::select! {
                bound = bind(&execution, text, arguments) => bound?,
                cause = &mut interruption => return Err(cause),
            };
            let memory = execution.account.reservation();
            memory.set(row_bytes(&parameters));
            let completed = {
                let mut running = execution.run(&prepared, &parameters, None).boxed();
                tokio::select! {
                    result = &mut running => result?,
                    cause = interruption => stop(running, &cancel, &cause).await?,
                }
            };
            encode(&execution, &prepared, completed).await.map_err(|error| after_commit(&error, 1))
        })
    }
}

fn session(
    database: Arc<dyn Database>,
    account: &Account,
    is_non_atomic: bool,
) -> Result<SessionView> {
    let mut settings = Settings::new(database.user(), &[])?;
    if is_non_atomic {
        settings.set("breccia.non_atomic", Some("on"), false)?;
    }
    let pool_bytes = account.pool().usage().capacity_bytes;
    let client = Client {
        database,
        database_name: "breccia",
        key: CancelKey { process_id: 0, secret: 0 },
        initial_settings: settings.clone(),
        catalog_bytes_max: pool_bytes.clamp(CATALOG_BYTES_MIN, CATALOG_BYTES_MAX),
    };
    Ok(SessionView {
        client: Arc::new(client),
        settings: Mutex::new(settings),
        statements: Arc::default(),
        cursors: Vec::new(),
        waiter: None,
    })
}

async fn bind(execution: &Execution<'_>, text: String, arguments: Vec<Argument>) -> Result<Bound> {
    Script::check_length(&text)?;
    let names = execution.names();
    let account = execution.account.clone();
    let binding = execution.on_worker(move |scope, budget| {
        let memory = account.reservation();
        memory.set(2 * text.len());
        let script = Arc::new(Script { text, _memory: memory });
        budget.charge(script.syntax_bytes())?;
        let Ok([statement]) = <[Statement; 1]>::try_from(parse(&script.text)?) else {
            let message = "a request must have exactly one statement";
            return Err(Error::new(SqlState::SYNTAX_ERROR, message));
        };
        let declared: Vec<_> = arguments.iter().map(|argument| argument.ty).collect();
        let mut prepared = Prepared {
            script,
            index: 0,
            command: None,
            plan: None,
            write: None,
            parameter_types: Vec::new(),
        };
        match statement {
            Statement::Write {
                command: command @ (None | Some(Command::Explain { .. })),
                syntax,
            } => {
                let analyzed = write::analyze(&syntax, &declared, scope)?;
                prepared.parameter_types.clone_from(&analyzed.parameters);
                prepared.write =
                    Some(WritePlan::new(analyzed, names, account.reservation(), budget)?);
                prepared.command = command;
            }
            Statement::Command { command: Command::Define(syntax), .. } => {
                prepared.parameter_types = ddl::parameters(&syntax, &declared, scope)?;
                prepared.command = Some(Command::Define(syntax));
            }
            Statement::Rejected(error) => return Err(error),
            _ => return Err(not_a_write()),
        }
        let parameters = decode(&arguments, &prepared.parameter_types, scope)?;
        Ok(Bound { prepared, parameters })
    });
    binding.await
}

fn not_a_write() -> Error {
    let message = "this interface runs only INSERT, UPDATE, DELETE and changes to tables";
    Error::new(SqlState::FEATURE_NOT_SUPPORTED, message).with_hint(
        "Run queries without --write, or with /v1/sql or Sql.Query. COPY and SET need the \
         PostgreSQL port.",
    )
}

fn decode(arguments: &[Argument], types: &[Type], scope: &Scope<'_>) -> Result<Arc<[Value]>> {
    if arguments.len() != types.len() {
        let message =
            format!("the statement has {} parameters, not {}", types.len(), arguments.len());
        return Err(Error::new(SqlState::UNDEFINED_PARAMETER, message));
    }
    let values = arguments.iter().zip(types).enumerate().map(|(index, (argument, &ty))| {
        let value = match &argument.text {
            None => Ok(Value::Null),
            Some(_) if argument.is_array && !ty.is_array => {
                let message = format!("a list is not a value of type {ty}");
                Err(Error::new(SqlState::DATATYPE_MISMATCH, message)
                    .with_hint("Write = any($1) instead of in ($1), and pass JSON as text."))
            }
            Some(text) => parameters::decode(text.as_bytes(), ty, false, scope),
        };
        retained(value).map_err(|error| error.with_context(format!("parameter ${}", index + 1)))
    });
    values.collect()
}

async fn encode(
    execution: &Execution<'_>,
    prepared: &Prepared,
    completed: Completed,
) -> Result<CallResult> {
    let Completed { mut tag, count, rows } = completed;
    let mut columns = prepared.columns().unwrap_or_default().to_vec();
    if matches!(prepared.command, Some(Command::Explain { .. })) {
        tag = "EXPLAIN".to_owned();
        columns = text_columns(&["QUERY PLAN"]).to_vec();
    }
    let mut names = HashSet::new();
    for (index, column) in columns.iter_mut().enumerate() {
        while !names.insert(column.name.clone()) {
            column.name = format!("{}_{}", column.name, index + 1);
        }
    }
    let memory = execution.account.reservation();
    memory.set(rows.iter().map(|row| row_bytes(row)).sum());
    let mut result = CallResult { tag, count, columns, rows: Vec::new() };
    if rows.is_empty() {
        return Ok(result);
    }
    let encoding = execution.on_worker(move |scope, _| {
        let mut bytes = 0;
        for row in rows {
            let fields = row.into_iter().zip(&result.columns).map(|(value, column)| Field {
                name: column.name.as_str().into(),
                ty: column.ty,
                value,
            });
            let mut json = String::new();
            write_json(&Value::Record(fields.collect()), Type::RECORD, scope.context, &mut json)?;
            meter::retain(json.len())?;
            bytes += json.len();
            if bytes > RETURNED_JSON_BYTES_MAX {
                let message = format!("the returned rows exceed {RETURNED_JSON_BYTES_MAX} bytes");
                return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
            }
            result.rows.push(json);
        }
        Ok(result)
    });
    encoding.await
}
