//! Starts queries, in the row interpreter or on the cluster.

use std::sync::Arc;

use breccia_postgres_dialect::{Budget, Catalog, Scope, local, translate};
use breccia_postgres_values::{Result, Value};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::Connection;
use super::portals::Sink;
use crate::backend::{QueryMode, QueryOptions, Results};
use crate::memory::row_bytes;
use crate::portal::{Portal, Rows};
use crate::prepared::{LIGHT_VALUES_BYTES_MAX, Plan};
use crate::session::{SessionBudget, SessionView, Waiter};

impl Connection<'_> {
    pub(super) async fn start_query(
        &mut self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
    ) -> Result<Rows> {
        let columns = Arc::clone(&plan.columns);
        let memory = self.socket.account().reservation();
        if !plan.is_local {
            let results = self.submit(plan, parameters, QueryMode::Rows).await?;
            return Ok(Rows::streamed(columns, results, memory));
        }
        let plan = Arc::clone(plan);
        let parameters = Arc::clone(parameters);
        self.compute(is_light(&plan, &parameters), move |scope, budget| {
            let rows = local::run(&plan.analyzed, &parameters, scope, budget)?;
            Ok(Rows::complete(columns, rows, memory))
        })
        .await
    }

    pub(super) async fn explain(&mut self, portal: &Portal, analyzes: bool) -> Result<Rows> {
        let plan = portal.prepared.plan()?;
        let columns = portal.columns.clone().unwrap_or_default();
        let memory = self.socket.account().reservation();
        if !plan.is_local {
            let mode = if analyzes { QueryMode::ExplainAnalyze } else { QueryMode::Explain };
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
        let plan = Arc::clone(plan);
        let parameters = Arc::clone(parameters);
        let translation = self
            .compute(is_light(&plan, &parameters), move |scope, _| {
                translate(&plan.analyzed, &parameters, scope)
            })
            .await?;
        Ok(self
            .client
            .database
            .query(translation, QueryOptions { mode, ..self.settings.values().query }))
    }

    pub(super) async fn catalog(&mut self) -> Result<Arc<Catalog>> {
        if let Some(catalog) = &self.catalog {
            return Ok(Arc::clone(catalog));
        }
        let catalog = self.socket.wait(self.client.database.catalog()).await?;
        Ok(Arc::clone(self.catalog.insert(catalog)))
    }

    /// Runs synchronous work in the statement's scope: in place if it is light, or on a worker.
    pub(super) async fn compute<T: Send + 'static>(
        &mut self,
        is_light: bool,
        work: impl FnOnce(&Scope<'_>, &dyn Budget) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let catalog = self.catalog().await?;
        let context = self.context();
        let memory = self.socket.account().reservation();
        let canceled = (!is_light).then(CancellationToken::new);
        let _cancel_on_exit = canceled.clone().map(CancellationToken::drop_guard);
        let session = SessionView {
            client: Arc::clone(&self.client),
            settings: Mutex::new(self.settings.clone()),
            statements: Arc::clone(&self.statements),
            cursors: self.portals.values().filter_map(|portal| portal.cursor.clone()).collect(),
            waiter: canceled.map(|canceled| Waiter { runtime: Handle::current(), canceled }),
        };
        let run = move || {
            let scope = Scope { catalog: &catalog, session: &session, context: &context };
            let output = work(&scope, &SessionBudget::new(&session, memory))?;
            Ok((output, session.settings.into_inner()))
        };
        let (output, settings) = if is_light {
            run()?
        } else {
            self.socket.wait(Box::pin(self.shared.workers.run(run))).await?
        };
        self.settings = settings;
        Ok(output)
    }
}

fn is_light(plan: &Plan, parameters: &[Value]) -> bool {
    plan.is_light && row_bytes(parameters) <= LIGHT_VALUES_BYTES_MAX
}
