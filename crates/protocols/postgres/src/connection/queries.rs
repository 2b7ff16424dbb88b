//! Starts the queries of a connection, within its transaction.

use std::sync::Arc;

use breccia_postgres_dialect::explain::{Explanation, Options};
use breccia_postgres_dialect::{Budget, Catalog, Scope};
use breccia_postgres_values::{Error, Result, Value};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Connection;
use crate::execution::{Execution, Started};
use crate::portal::{Portal, Rows};
use crate::prepared::Plan;
use crate::session::SessionView;

impl<'s> Connection<'s> {
    pub(super) async fn start_query(
        &mut self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
    ) -> Result<Rows> {
        self.admit_query(plan).await?;
        let cancel = CancellationToken::new();
        let execution = self.execution(&cancel, &drop).await?;
        let options = self.settings.values().query;
        let started = self.socket.wait(execution.query(plan, parameters, options)).await?;
        let memory = execution.account.reservation();
        self.settings = execution.session.settings.into_inner();
        let columns = Arc::clone(&plan.columns);
        Ok(match started {
            Started::Complete { rows, .. } => Rows::complete(columns, rows, memory),
            Started::Streamed(results) => Rows::streamed(columns, results, memory),
        })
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
        if analyzes {
            self.admit_query(plan).await?;
        }
        let cancel = CancellationToken::new();
        let warnings = Mutex::new(Vec::new());
        let warn = |warning| warnings.lock().push(warning);
        let execution = self.execution(&cancel, &warn).await?;
        let options = self.settings.values().query;
        let explaining = execution.explain(plan, parameters, options, analyzes);
        let explanation = self.socket.wait(explaining).await?;
        self.settings = execution.session.settings.into_inner();
        warnings.lock().iter().try_for_each(|warning| self.socket.responses.warning(warning))?;
        Ok(explanation)
    }

    /// Returns the scope and the workers for a statement that does not write.
    async fn execution<'e>(
        &mut self,
        cancel: &'e CancellationToken,
        notify: &'e (dyn Fn(Error) + Sync),
    ) -> Result<Execution<'e>>
    where
        's: 'e,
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
            notify,
        })
    }

    /// Opens the buffer if a query leaves locks or a snapshot for later statements.
    async fn admit_query(&mut self, plan: &Plan) -> Result<()> {
        let isolation = self.fix_isolation()?;
        let locking = plan.analyzed.locking().filter(|_| !plan.is_local);
        if let Some(verb) = locking {
            self.check_writable(verb)?;
        }
        if (isolation.has_snapshot() || locking.is_some()) && !self.transaction().is_ending() {
            self.open_buffer(isolation);
        }
        if isolation.has_snapshot() {
            // The snapshot must have all tables that the statement was planned for.
            self.catalog().await?;
            self.socket.wait(self.client.database.take_snapshot()).await?;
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
        let cancel = CancellationToken::new();
        let execution = self.execution(&cancel, &drop).await?;
        let output = self.socket.wait(execution.in_scope(is_light, work)).await?;
        self.settings = execution.session.settings.into_inner();
        Ok(output)
    }

    pub(super) fn session(&self) -> SessionView {
        SessionView {
            client: Arc::clone(&self.client),
            settings: Mutex::new(self.settings.clone()),
            statements: Arc::clone(&self.statements),
            cursors: self.portals.values().filter_map(|portal| portal.cursor.clone()).collect(),
            seen: Arc::default(),
            waiter: None,
        }
    }
}
