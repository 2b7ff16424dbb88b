//! Runs statements that arrive through another protocol, as if on a connection of their own.

mod query;
mod steps;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use breccia_postgres_dialect::UNTYPED_LIST;
use breccia_postgres_dialect::statement::Command;
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{
    Context, Error, Field, Result, SqlState, Timestamp, Type, Value, meter, write_json,
};
use breccia_resources::memory::Account;
use breccia_types::Right;
use breccia_types::sql_name::DEFAULT_DATABASE;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub use self::query::{QueryCall, QueryResult};
use self::steps::{Bound, Plan};
use crate::backend::{Database, QueryOptions};
use crate::cancel::CancelKey;
use crate::execution::{Completed, Execution, Running, after_commit, stop};
use crate::limits::{
    CATALOG_BYTES_MAX, CATALOG_BYTES_MIN, PLAN_CACHE_BYTES_MIN, RETURNED_JSON_BYTES_MAX,
};
use crate::memory::row_bytes;
use crate::plans::PlanCache;
use crate::prepared::Prepared;
use crate::session::SessionView;
use crate::settings::Settings;
use crate::startup::{Client, Interface};
use crate::workers::Workers;

/// Runs statements with the default settings.
pub struct Standalone {
    workers: Workers,
    plans: Arc<PlanCache>,
}

/// A write with its inputs.
pub struct Call {
    /// The node, as the caller sees it.
    pub database: Arc<dyn Database>,
    /// The account to which the statement's memory is charged.
    pub account: Account,
    /// One statement, or several that form a transaction and share the parameters.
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
#[derive(Debug, Clone)]
pub struct Argument {
    /// The type, or `None` to infer it from the statement. For a list, it is an array type.
    pub ty: Option<Type>,
    /// The text form, or `None` for null.
    pub text: Option<String>,
    /// Whether the text is that of an array, which must not be mistaken for a string.
    pub is_array: bool,
}

/// The result of the last statement of a [`Call`].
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

impl Argument {
    fn declared(&self) -> Option<Type> {
        self.ty.or(self.is_array.then_some(UNTYPED_LIST))
    }
}

type Interruption = BoxFuture<'static, Error>;

impl Default for Standalone {
    fn default() -> Self {
        Self { workers: Workers::new(), plans: Arc::new(PlanCache::new(PLAN_CACHE_BYTES_MIN)) }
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
            let options = QueryOptions::default();
            let session = session(database, &account, Interface::Write)?;
            let mut execution = self.execution(session, account, options, &cancel, &notify).await?;
            if is_non_atomic {
                execution.session.settings.get_mut().set(
                    "breccia.non_atomic",
                    Some("on"),
                    false,
                )?;
            }
            let plan = tokio::select! {
                plan = Plan::new(&execution, &self.plans, text, arguments) => plan?,
                cause = &mut interruption => return Err(cause),
            };
            if plan.rest.is_empty() {
                let completed = execute(&mut execution, &plan.first, &mut interruption).await?;
                let encoded = encode(&execution, &plan.first.prepared, completed).await;
                return encoded.map_err(|error| after_commit(&error, 1));
            }
            if is_non_atomic {
                return Err(Error::unsupported("the non-atomic mode for several statements"));
            }
            execution.database().begin(Isolation::ReadCommitted, &execution.account);
            let result = transact(&mut execution, plan, &mut interruption).boxed().await;
            // A REST error has no notices, so the error itself says what remains.
            result.inspect_err(|_| execution.database().roll_back())
        })
    }

    async fn execution<'a>(
        &'a self,
        session: SessionView,
        account: Account,
        options: QueryOptions,
        cancel: &'a CancellationToken,
        notify: &'a (dyn Fn(Error) + Sync),
    ) -> Result<Execution<'a>> {
        let now = Timestamp::now();
        let catalog = session.client.database.catalog(options).await?;
        Ok(Execution {
            catalog,
            context: Context { transaction_time: now, statement_time: now, ..Context::default() },
            session,
            workers: &self.workers,
            account,
            is_buffered: false,
            cancel,
            notify,
        })
    }
}

async fn transact(
    execution: &mut Execution<'_>,
    plan: Plan,
    interruption: &mut Interruption,
) -> Result<CallResult> {
    let Plan { first: mut bound, rest } = plan;
    let mut completed = execute(execution, &bound, interruption).await?;
    for step in rest {
        let catalog = execution.database().catalog(Default::default()).await?;
        execution.catalog = catalog;
        bound = tokio::select! {
            bound = step.bind_on_worker(execution) => bound?,
            cause = &mut *interruption => return Err(cause),
        };
        completed = execute(execution, &bound, interruption).await?;
    }
    let result = encode(execution, &bound.prepared, completed).await?;
    supervise(execution.commit(), execution.cancel, interruption).await?;
    Ok(result)
}

async fn execute(
    execution: &mut Execution<'_>,
    bound: &Bound,
    interruption: &mut Interruption,
) -> Result<Completed> {
    let memory = execution.account.reservation();
    memory.set(row_bytes(&bound.parameters));
    let cancel = execution.cancel;
    let running = execution.run(&bound.prepared, &bound.parameters, None).boxed();
    supervise(running, cancel, interruption).await
}

async fn supervise(
    mut running: Running<'_>,
    cancel: &CancellationToken,
    interruption: &mut Interruption,
) -> Result<Completed> {
    let cause = tokio::select! {
        result = &mut running => return result,
        cause = &mut *interruption => cause,
    };
    // If it is too late for this statement, the interruption stops the next one.
    *interruption = std::future::ready(cause.clone()).boxed();
    stop(running, cancel, &cause).await
}

fn session(
    database: Arc<dyn Database>,
    account: &Account,
    interface: Interface,
) -> Result<SessionView> {
    let settings = Settings::new(database.user(), database.has(Right::Admin))?;
    let pool_bytes = account.pool().usage().capacity_bytes;
    let client = Client {
        database,
        database_name: DEFAULT_DATABASE.into(),
        key: CancelKey { process_id: 0, secret: 0 },
        initial_settings: settings.clone(),
        catalog_bytes_max: pool_bytes.clamp(CATALOG_BYTES_MIN, CATALOG_BYTES_MAX),
        interface,
        has_defined: AtomicBool::default(),
        drawn: Mutex::default(),
    };
    Ok(SessionView {
        client: Arc::new(client),
        settings: Mutex::new(settings),
        statements: Arc::default(),
        cursors: Vec::new(),
        seen: Arc::default(),
        waiter: None,
    })
}

async fn encode(
    execution: &Execution<'_>,
    prepared: &Prepared,
    completed: Completed,
) -> Result<CallResult> {
    let Completed { mut tag, count, rows } = completed;
    let mut columns = prepared.columns().unwrap_or_default().to_vec();
    if let Some(Command::Explain(options)) = prepared.command {
        tag = "EXPLAIN".to_owned();
        columns = vec![options.column()];
    }
    distinguish_names(&mut columns);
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

/// Adds a number to each repeated name, because readers of JSON would keep only one such column.
fn distinguish_names(columns: &mut [Output]) {
    let given: HashSet<String> = columns.iter().map(|column| column.name.clone()).collect();
    if given.len() == columns.len() {
        return;
    }
    let mut counts = HashMap::new();
    for column in columns {
        let count: &mut usize = counts.entry(column.name.clone()).or_default();
        *count += 1;
        if *count > 1 {
            let numbered = |count: usize| format!("{}_{count}", column.name);
            while given.contains(&numbered(*count)) {
                *count += 1;
            }
            column.name = numbered(*count);
        }
    }
}

#[cfg(test)]
mod tests {
    use breccia_postgres_values::Modifier;

    use super::*;

    #[test]
    fn columns_of_one_name_get_names_of_their_own() {
        let mut columns = ["a", "a", "b", "a", "a_2"].map(|name| Output {
            name: name.to_owned(),
            ty: Type::INT8,
            modifier: Modifier::NONE,
            origin: None,
        });
        distinguish_names(&mut columns);
        assert_eq!(columns.map(|column| column.name), ["a", "a_3", "b", "a_4", "a_2"]);
    }
}
