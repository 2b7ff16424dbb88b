//! Starts queries, in the row interpreter or on the cluster.

use std::sync::Arc;
use std::time::Instant;

use breccia_postgres_dialect::explain::{Executor, Explanation, Node, Options};
use breccia_postgres_dialect::local::Executed;
use breccia_postgres_dialect::reading::Reader;
use breccia_postgres_dialect::{Budget, Catalog, Scope, local, translate};
use breccia_postgres_values::{Error, Result, Value, meter};
use breccia_resources::memory::charge_reads_to;
use futures::TryStreamExt;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Connection;
use crate::backend::{QueryEvent, QueryMode, QueryOptions, Results};
use crate::execution::Execution;
use crate::memory::row_bytes;
use crate::portal::{Portal, Rows};
use crate::prepared::{LIGHT_VALUES_BYTES_MAX, Plan};
use crate::session::{SessionBudget, SessionView};

/// Light work that turns out to need more memory than this starts again on a worker.
const LIGHT_MEMORY_BYTES_MAX: usize = 512 << 10;

impl<'s> Connection<'s> {
    pub(super) async fn start_query(
        &mut self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
    ) -> Result<Rows> {
        let columns = Arc::clone(&plan.columns);
        let account = self.socket.account().clone();
        self.fix_isolation()?;
        if !plan.is_local {
            self.admit_query(plan)?;
            if let Some(executed) = self.execute_small(plan, parameters).await? {
                return Ok(Rows::complete(columns, executed.rows, account.reservation()));
            }
            let results = self.submit(plan, parameters, QueryMode::Rows).await?;
            return Ok(Rows::streamed(columns, results, account.reservation()));
        }
        let plan = Arc::clone(plan);
        let parameters = Arc::clone(parameters);
        self.compute(is_light(&plan, &parameters), move |scope, budget| {
            let rows = local::run(&plan.analyzed, &parameters, scope, budget)?;
            Ok(Rows::complete(Arc::clone(&columns), rows, account.reservation()))
        })
        .await
    }

    pub(super) async fn explain(&mut self, portal: &Portal, options: Options) -> Result<Rows> {
        let columns = portal.columns.clone().unwrap_or_default();
        let rows = if portal.prepared.write.is_some() {
            self.write(&portal.prepared, &portal.parameters, None).await?.rows
        } else {
            let plan = portal.prepared.plan()?;
            Box::pin(self.explanation(plan, &portal.parameters, options.analyzes))
                .await?
                .rows(options)
        };
        Ok(Rows::complete(columns, rows, self.socket.account().reservation()))
    }

    async fn explanation(
        &mut self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
        analyzes: bool,
    ) -> Result<Explanation> {
        let began = Instant::now();
        if analyzes {
            self.fix_isolation()?;
            if !plan.is_local {
                self.admit_query(plan)?;
            }
        }
        let cancel = CancellationToken::new();
        let host = self.row_host(&cancel).await?;
        let reader = self.reader(plan);
        let describing = local::explain(&plan.analyzed, parameters, &host, reader, analyzes);
        let memory = Arc::new(host.account.reservation());
        let small = self.socket.wait(charge_reads_to(memory, Box::pin(describing))).await?;
        self.settings = host.session.settings.into_inner();
        let (plan, executor) = match small {
            Some(plan) => (plan, Executor::Rows),
            None => (self.analytical_plan(plan, parameters, analyzes).await?, Executor::Analytical),
        };
        Ok(Explanation { plan, executor, elapsed: analyzes.then(|| began.elapsed()) })
    }

    async fn analytical_plan(
        &mut self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
        analyzes: bool,
    ) -> Result<Node> {
        let mode = if analyzes { QueryMode::ExplainAnalyze } else { QueryMode::Explain };
        let mut events = self.submit(plan, parameters, mode).await?;
        let mut found = None;
        while let Some(event) = self.socket.wait(events.try_next()).await? {
            match event {
                QueryEvent::Plan(plan) => found = Some(*plan),
                QueryEvent::Warning(warning) => self.socket.responses.warning(&warning)?,
                QueryEvent::Rows(_) => {}
            }
        }
        found.ok_or_else(|| Error::internal("the engine has returned no plan"))
    }

    /// Runs a query in the row executor, or returns `None` if it needs the analytical engine.
    async fn execute_small(
        &mut self,
        plan: &Plan,
        parameters: &Arc<[Value]>,
    ) -> Result<Option<Executed>> {
        let cancel = CancellationToken::new();
        let host = self.row_host(&cancel).await?;
        let Some(mut reader) = self.reader(plan) else { return Ok(None) };
        let running = Box::pin(local::execute(&plan.analyzed, parameters, &host, &mut *reader));
        let memory = Arc::new(host.account.reservation());
        let executed = self.socket.wait(charge_reads_to(memory, running)).await?;
        self.settings = host.session.settings.into_inner();
        Ok(executed)
    }

    /// Returns the scope and the workers for one run of the row executor.
    async fn row_host<'h>(&mut self, cancel: &'h CancellationToken) -> Result<Execution<'h>>
    where
        's: 'h,
    {
        let shared = self.shared;
        Ok(Execution {
            catalog: self.catalog().await?,
            context: self.context(),
            session: self.session(),
            workers: &shared.workers,
            account: self.socket.account().clone(),
            is_buffered: false,
            cancel,
            notify: &drop,
        })
    }

    fn reader(&self, plan: &Plan) -> Option<Box<dyn Reader>> {
        let options = self.settings.values().query;
        let reader = || self.client.database.reader(&plan.analyzed.tables, options);
        (!options.is_analytical).then(reader)?
    }

    async fn submit(
        &mut self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
        mode: QueryMode,
    ) -> Result<Results> {
        let plan = Arc::clone(plan);
        let parameters = Arc::clone(parameters);
        let is_light = is_light(&plan, &parameters);
        let translation = self
            .compute(is_light, move |scope, _| translate(&plan.analyzed, &parameters, scope))
            .await?;
        let options = QueryOptions { mode, ..self.settings.values().query };
        Ok(self.client.database.query(translation, options))
    }

    /// Opens the buffer if the commit must validate what a query reads.
    fn admit_query(&mut self, plan: &Plan) -> Result<()> {
        let locking = plan.analyzed.locking();
        if let Some(verb) = locking {
            self.check_writable(verb)?;
        }
        let isolation = self.fix_isolation()?;
        if isolation.guards_reads() || (locking.is_some() && !self.transaction().is_ending()) {
            self.open_buffer(isolation);
        }
        Ok(())
    }

    pub(super) async fn catalog(&mut self) -> Result<Arc<Catalog>> {
        if let Some(catalog) = &self.catalog {
            return Ok(Arc::clone(catalog));
        }
        let options = self.settings.values().query;
        let catalog = self.socket.wait(self.client.database.catalog(options)).await?;
        Ok(Arc::clone(self.catalog.insert(catalog)))
    }

    /// Runs synchronous work in the statement's scope: in place if it is light, or on a worker.
    pub(super) async fn compute<T: Send + 'static>(
        &mut self,
        is_light: bool,
        work: impl Fn(&Scope<'_>, &dyn Budget) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let catalog = self.catalog().await?;
        let context = self.context();
        let account = self.socket.account().clone();
        let run = move |session: SessionView| -> Result<_> {
            let scope = Scope { catalog: &catalog, session: &session, context: &context };
            let output = work(&scope, &SessionBudget::new(&session, account.reservation()))?;
            Ok((output, session.settings.into_inner()))
        };
        if is_light && let Ok(result) = meter::run(Box::new(grant_light), || run(self.session())) {
            let (output, settings) = result?;
            self.settings = settings;
            return Ok(output);
        }
        let session = self.session();
        let running =
            Box::pin(self.shared.workers.run(self.socket.account().clone(), move |waiter| {
                run(SessionView { waiter: Some(waiter), ..session })
            }));
        let (output, settings) = self.socket.wait(running).await?;
        self.settings = settings;
        Ok(output)
    }

    pub(super) fn session(&self) -> SessionView {
        SessionView {
            client: Arc::clone(&self.client),
            settings: Mutex::new(self.settings.clone()),
            statements: Arc::clone(&self.statements),
            cursors: self.portals.values().filter_map(|portal| portal.cursor.clone()).collect(),
            waiter: None,
        }
    }
}

fn grant_light(bytes: usize) -> Result<()> {
    if bytes > LIGHT_MEMORY_BYTES_MAX {
        Err(Error::internal("the work is not light"))
    } else {
        Ok(())
    }
}

fn is_light(plan: &Plan, parameters: &[Value]) -> bool {
    plan.is_light && row_bytes(parameters) <= LIGHT_VALUES_BYTES_MAX
}
