//! Starts a query that has been translated from PostgreSQL's SQL.

use std::sync::Arc;

use breccia_postgres_dialect::Translation;
use breccia_postgres_values::Result;
use breccia_types::Table;

use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};

use super::{Asked, Planned, Request, Sql, detached};
use crate::admission::Turn;
use crate::explain::Explain;
use crate::memory::Role;
use crate::overlay::Overlay;
use crate::postgres::results::Results;
use crate::postgres::{Event, Mode, check_tables, error_of, lower, register, with_advice};
use crate::session;
use crate::typed::Schemas;

impl Sql {
    /// Returns a copy whose queries run inside a transaction: they see its rows, and record the
    /// reads that its commit must guard.
    #[must_use]
    pub fn with_overlay(self, overlay: Overlay) -> Self {
        Self { overlay: Some(overlay), ..self }
    }

    /// Runs a translated query with the permissions of this engine's node handle. The query starts
    /// when the stream is first polled, and stops on all nodes when the stream is dropped.
    pub fn query_postgres(
        &self,
        translation: Translation,
        asked: Asked,
        mode: Mode,
    ) -> BoxStream<'static, Result<Event>> {
        let started = stream::once(self.clone().start_translated(translation, asked, mode));
        let events = started.map_ok(|results| stream::try_unfold(results, step)).try_flatten();
        events.map_err(with_advice).boxed()
    }

    /// Rejects a statement until the cluster's upgrade is finished.
    ///
    /// # Errors
    /// SQLSTATE 57P03, or the error of reading the cluster's feature level.
    pub async fn check_available(&self) -> Result<()> {
        self.node.cluster().check_sql_available().await.map_err(|error| error_of(error.into()))
    }

    async fn start_translated(
        self,
        translation: Translation,
        asked: Asked,
        mode: Mode,
    ) -> Result<Results> {
        self.check_available().await?;
        let locker =
            self.overlay.as_ref().filter(|_| !translation.locked_tables.is_empty()).cloned();
        let explain = match mode {
            Mode::Rows => None,
            Mode::Explain => Some(Explain::Plan),
            Mode::ExplainAnalyze => Some(Explain::Analyze),
        };
        let translation = Arc::new(translation);
        let request = Request {
            sql: String::new(),
            translated: Some((Arc::clone(&translation), explain)),
            parameters: Vec::new(),
            account: self.memory.account(Role::Query, asked.within),
            asked,
            meter: Arc::default(),
            schemas: Schemas::new(),
            deadline: None,
        };
        let answer = detached(self.start_restartable(request)).await.map_err(error_of)?;
        Ok(Results::new(&translation, answer, locker))
    }

    pub(super) fn plan_translated(
        &self,
        request: &Request,
        translation: &Translation,
        tables: &[Arc<Table>],
        turn: Turn,
    ) -> datafusion::common::Result<Planned> {
        check_tables(&translation.tables, tables, &request.schemas)?;
        let mut state = session::open_for_plans(self.aggregates(), self.node.clock().now())?;
        register(&mut state, &translation.programs)?;
        state.config_mut().set_extension(Arc::new(self.sampler(request)));
        let logical = lower(translation, &state, tables, &request.schemas)?;
        let plan = session::plan_logical(&mut state, &logical)?;
        self.divide(request, (&plan, &state), turn)
    }
}

async fn step(mut results: Results) -> Result<Option<(Event, Results)>> {
    let event = results.next().await?;
    Ok(event.map(|event| (event, results)))
}
