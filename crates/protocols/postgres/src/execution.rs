//! One execution of a statement. A write is planned again while the node's tables prove outdated.

mod queries;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use breccia_postgres_dialect::ddl::{DdlSyntax, Defined};
use breccia_postgres_dialect::statement::Command;
use breccia_postgres_dialect::write::{self, Host, Outcome, Pending, REPLANS_MAX, Work, Written};
use breccia_postgres_dialect::{Budget, Catalog, Scope, Statement};
use breccia_postgres_values::{Context, Error, Result, SqlState, Type, Value, meter};
use breccia_resources::memory::Account;
use futures::future::{BoxFuture, TryFutureExt};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub(crate) use self::queries::Started;
use crate::backend::{Change, Database, WriteRequest};
use crate::interrupts::canceling;
use crate::limits::CANCEL_TIMEOUT;
use crate::prepared::{Namespace, Prepared, WritePlan, as_prepared, check_columns};
use crate::session::{SessionBudget, SessionView};
use crate::workers::Workers;

/// Light work that turns out to need more memory than this starts again on a worker.
const LIGHT_MEMORY_BYTES_MAX: usize = 512 << 10;

/// The state that a statement needs. It is a copy, so a connection can watch its socket meanwhile.
pub(crate) struct Execution<'a> {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) context: Context,
    pub(crate) session: SessionView,
    pub(crate) workers: &'a Workers,
    pub(crate) account: Account,
    /// Whether a buffer is known to be open, which guards whatever a new plan reads.
    pub(crate) is_buffered: bool,
    pub(crate) cancel: &'a CancellationToken,
    pub(crate) notify: &'a (dyn Fn(Error) + Sync),
}

/// The result of a write.
#[derive(Default)]
pub(crate) struct Completed {
    pub(crate) tag: String,
    pub(crate) count: u64,
    pub(crate) rows: Vec<Vec<Value>>,
}

pub(crate) type Running<'a> = BoxFuture<'a, Result<Completed>>;

impl Execution<'_> {
    /// Runs a write or a definition, or else `copy`.
    pub(crate) async fn run(
        &mut self,
        prepared: &Prepared,
        parameters: &Arc<[Value]>,
        copy: Option<Change<'_>>,
    ) -> Result<Completed> {
        if let Some(plan) = &prepared.write {
            return self.write(prepared, Arc::clone(plan), parameters).await;
        }
        if let Some(Command::Define(syntax)) = &prepared.command {
            return self.define(syntax, &prepared.parameter_types, parameters).await;
        }
        let copy = copy.ok_or_else(|| Error::internal("the statement does not write"))?;
        // The client cannot be asked to send its data again.
        let Outcome::Done(written) = self.database().write(copy, self.request(parameters)).await?
        else {
            return Err(write::outdated());
        };
        let count = written.count;
        Ok(Completed { tag: format!("COPY {count}"), count, rows: Vec::new() })
    }

    /// Commits the database's buffer.
    pub(crate) fn commit(&self) -> Running<'_> {
        Box::pin(async move {
            let parameters: Arc<[Value]> = Arc::default();
            self.database().commit(self.request(&parameters)).await?;
            Ok(Completed::default())
        })
    }

    async fn write(
        &mut self,
        prepared: &Prepared,
        mut plan: Arc<WritePlan>,
        parameters: &Arc<[Value]>,
    ) -> Result<Completed> {
        let explain = match prepared.command {
            Some(Command::Explain(options)) => Some(options),
            _ => None,
        };
        for _ in 0..=REPLANS_MAX {
            if !plan.names.is_current(&self.catalog, self.session.settings.get_mut()) {
                let current = Box::pin(self.replan(prepared)).await?;
                // The connection has decided by the first plan whether to open a buffer.
                let starts_reading =
                    self.needs_guarded_reads(&current) && !self.needs_guarded_reads(&plan);
                if starts_reading && !self.is_buffered {
                    return Err(write::outdated());
                }
                plan = current;
            }
            let change = Change::Rows { write: &plan.analyzed, explain };
            let outcome = self.database().write(change, self.request(parameters)).await?;
            if let Outcome::Done(Written { count, rows }) = outcome {
                return Ok(Completed { tag: plan.analyzed.tag(count), count, rows });
            }
            self.refresh().await?;
        }
        Err(write::outdated())
    }

    /// Whether a plan keeps the isolation level only with a buffer, which guards what it reads.
    fn needs_guarded_reads(&self, plan: &WritePlan) -> bool {
        let settings = self.session.settings.lock();
        let values = settings.values();
        values.isolation().has_snapshot() && plan.analyzed.may_read_other_rows(values.write)
    }

    async fn replan(&self, prepared: &Prepared) -> Result<Arc<WritePlan>> {
        let names = self.names();
        let memory = self.account.reservation();
        let prepared = prepared.clone();
        self.on_worker(move |scope, budget| {
            let Statement::Write { syntax, .. } = prepared.script.statement(prepared.index)? else {
                return Err(Error::internal("the script lacks the write"));
            };
            let types = prepared.present_types(scope.catalog)?;
            let analyzed =
                write::analyze(&syntax, &types, &as_prepared(scope, prepared.context.as_ref()))?;
            check_columns(
                &prepared.columns().unwrap_or_default(),
                analyzed.outputs.as_deref().unwrap_or_default(),
            )?;
            WritePlan::new(analyzed, names, memory, budget)
        })
        .await
    }

    async fn define(
        &mut self,
        syntax: &DdlSyntax,
        types: &[Type],
        parameters: &Arc<[Value]>,
    ) -> Result<Completed> {
        self.session.client.has_defined.store(true, Ordering::Relaxed);
        let types: Vec<_> = types.iter().copied().map(Some).collect();
        for _ in 0..=REPLANS_MAX {
            let defined = self.database().define(syntax, &types, self.request(parameters)).await?;
            if let Defined::Done { tag, count } = defined {
                return Ok(Completed { tag, count, rows: Vec::new() });
            }
            self.refresh().await?;
        }
        Err(write::outdated())
    }

    async fn refresh(&mut self) -> Result<()> {
        let catalog = self.database().catalog(Default::default()).await?;
        self.catalog = catalog;
        if self.cancel.is_cancelled() { Err(canceling("user request")) } else { Ok(()) }
    }

    pub(crate) fn names(&self) -> Namespace {
        Namespace::new(&self.catalog, &self.session.settings.lock())
    }

    pub(crate) fn database(&self) -> &dyn Database {
        &*self.session.client.database
    }

    fn request<'a>(&'a self, parameters: &'a Arc<[Value]>) -> WriteRequest<'a> {
        let options = self.session.settings.lock().values().write;
        WriteRequest {
            host: self,
            parameters,
            account: &self.account,
            options,
            cancel: self.cancel,
        }
    }

    /// Runs synchronous work in the statement's scope: in place if it is light, or on a worker.
    pub(crate) async fn in_scope<T: Send + 'static>(
        &self,
        is_light: bool,
        work: impl Fn(&Scope<'_>, &dyn Budget) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let in_place =
            || work(&self.scope(), &SessionBudget::new(&self.session, self.account.reservation()));
        if is_light && let Ok(result) = meter::run(Box::new(grant_light), in_place) {
            return result;
        }
        self.on_worker(work).await
    }

    pub(crate) fn on_worker<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Scope<'_>, &dyn Budget) -> Result<T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        let catalog = Arc::clone(&self.catalog);
        let context = self.context.clone();
        let memory = self.account.reservation();
        let session = SessionView {
            client: Arc::clone(&self.session.client),
            settings: Mutex::new(self.session.settings.lock().clone()),
            statements: Arc::clone(&self.session.statements),
            cursors: self.session.cursors.clone(),
            seen: Arc::clone(&self.session.seen),
            waiter: None,
        };
        let running = self.workers.run(self.account.clone(), move |waiter| {
            let session = SessionView { waiter: Some(waiter), ..session };
            let scope = Scope { catalog: &catalog, session: &session, context: &context };
            let output = work(&scope, &SessionBudget::new(&session, memory))?;
            Ok((output, session.settings.into_inner()))
        });
        Box::pin(running.map_ok(move |(output, settings)| {
            *self.session.settings.lock() = settings;
            output
        }))
    }
}

impl Host for Execution<'_> {
    fn scope(&self) -> Scope<'_> {
        Scope { catalog: &self.catalog, session: &self.session, context: &self.context }
    }

    fn compute(&self, work: Work) -> Pending<'_> {
        self.on_worker(work)
    }

    fn notice(&self, notice: Error) {
        (self.notify)(notice);
    }
}

fn grant_light(bytes: usize) -> Result<()> {
    if bytes > LIGHT_MEMORY_BYTES_MAX {
        Err(Error::internal("the work is not light"))
    } else {
        Ok(())
    }
}

/// Asks a write to stop because of `cause`, and returns what has really happened.
pub(crate) async fn stop(
    running: Running<'_>,
    cancel: &CancellationToken,
    cause: &Error,
) -> Result<Completed> {
    cancel.cancel();
    let Ok(result) = timeout(CANCEL_TIMEOUT, running).await else {
        let message = "the statement could not be stopped, and may still take effect";
        return Err(Error::new(SqlState::STATEMENT_COMPLETION_UNKNOWN, message)
            .with_hint("`breccia sql --passes` lists the changes that are still running."));
    };
    let plain = canceling("user request");
    result.map_err(|error| {
        // A client would retry the statement that it has just canceled.
        if error.state() == SqlState::SERIALIZATION_FAILURE {
            cause.clone().with_detail(error.message())
        } else if error.state() != SqlState::QUERY_CANCELED || *cause == plain {
            error
        } else if error == plain {
            cause.clone()
        } else {
            cause.clone().with_detail(error.detail().unwrap_or(error.message()))
        }
    })
}

/// Converts an error that follows committed writes. With its own SQLSTATE, it would claim that they
/// were rolled back, and a client might repeat them.
pub(crate) fn after_commit(error: &Error, writes: u64) -> Error {
    let committed = if writes == 1 { "1 write".to_owned() } else { format!("{writes} writes") };
    let message = format!("{error} (SQLSTATE {}), after {committed} had committed", error.state());
    let converted = Error::new(SqlState::STATEMENT_COMPLETION_UNKNOWN, message)
        .with_hint("Those writes are not rolled back. Do not repeat them.");
    let converted = error.detail().into_iter().fold(converted, Error::with_detail);
    error.context().into_iter().fold(converted, Error::with_context)
}
