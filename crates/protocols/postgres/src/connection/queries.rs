//! Starts queries, in the row interpreter or on the cluster.

use std::sync::Arc;

use breccia_postgres_dialect::translate::Projection;
use breccia_postgres_dialect::{Budget, Catalog, Scope, local, translate};
use breccia_postgres_values::{Error, Result, Value, meter};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;

use super::Connection;
use super::portals::Sink;
use crate::backend::{QueryEvent, QueryMode, QueryOptions, Results};
use crate::memory::{retained, row_bytes};
use crate::portal::{Portal, Rows};
use crate::prepared::{LIGHT_VALUES_BYTES_MAX, Plan};
use crate::session::{SessionBudget, SessionView};

/// Light work that turns out to need more memory than this starts again on a worker.
const LIGHT_MEMORY_BYTES_MAX: usize = 512 << 10;

impl Connection<'_> {
    pub(super) async fn start_query(
        &mut self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
    ) -> Result<Rows> {
        let columns = Arc::clone(&plan.columns);
        let account = self.socket.account().clone();
        self.fix_isolation()?;
        if !plan.is_local {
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

    pub(super) async fn explain(&mut self, portal: &Portal, analyzes: bool) -> Result<Rows> {
        let columns = portal.columns.clone().unwrap_or_default();
        let memory = self.socket.account().reservation();
        let mode = if analyzes { QueryMode::ExplainAnalyze } else { QueryMode::Explain };
        if portal.prepared.write.is_some() {
            let completed = self.write(&portal.prepared, &portal.parameters, None).await?;
            return Ok(Rows::complete(columns, completed.rows, memory));
        }
        let plan = portal.prepared.plan()?;
        if !plan.is_local {
            let results = self.submit(plan, &portal.parameters, mode).await?;
            return Ok(Rows::streamed(columns, results, memory));
        }
        let mut line = "Evaluate on this node".to_owned();
        if analyzes {
            let mut rows = self.start_query(plan, &portal.parameters).await?;
            let count = self.deliver(&mut rows, None, Sink::Discard).await?;
            line = format!("{line} (rows={count})");
        }
        Ok(Rows::complete(columns, vec![vec![line.into()]], memory))
    }

    async fn submit(
        &mut self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
        mode: QueryMode,
    ) -> Result<Results> {
        if mode != QueryMode::Explain {
            self.admit_query(plan)?;
        }
        let plan = Arc::clone(plan);
        let parameters = Arc::clone(parameters);
        let is_light = is_light(&plan, &parameters);
        let mut translation = self
            .compute(is_light, move |scope, _| translate(&plan.analyzed, &parameters, scope))
            .await?;
        let projection = translation.projection.take_if(|_| !is_light && mode == QueryMode::Rows);
        let options = QueryOptions { mode, ..self.settings.values().query };
        let results = self.client.database.query(translation, options);
        Ok(match projection {
            Some(projection) => self.project_on_workers(results, projection),
            None => results,
        })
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

    /// The outputs of a lookup can take any time, and the engine would compute them on this task.
    fn project_on_workers(&self, results: Results, projection: Projection) -> Results {
        let workers = Arc::clone(&self.shared.workers);
        let account = self.socket.account().clone();
        let projected = results.and_then(move |event| {
            let workers = Arc::clone(&workers);
            let account = account.clone();
            let projection = projection.clone();
            async move {
                let QueryEvent::Rows(rows) = event else { return Ok(event) };
                let project = move |row: Vec<Value>| projection.apply(&row).map(retained).collect();
                let work = move |_| rows.into_iter().map(project).collect();
                workers.run(account, work).await.map(QueryEvent::Rows)
            }
        });
        projected.boxed()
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
