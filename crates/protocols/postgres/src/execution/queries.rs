//! Starts or explains a query, in the row executor or in the analytical engine.

use std::sync::Arc;
use std::time::Instant;

use breccia_postgres_dialect::effects::Projection;
use breccia_postgres_dialect::explain::{Executor, Explanation, Node};
use breccia_postgres_dialect::reading::{Read, Reader};
use breccia_postgres_dialect::{local, translate};
use breccia_postgres_values::{Error, Result, Value};
use breccia_resources::memory::charge_reads_to;
use futures::{StreamExt, TryStreamExt, stream};

use super::Execution;
use crate::backend::{QueryEvent, QueryMode, QueryOptions, Results};
use crate::memory::{grow, row_bytes};
use crate::prepared::{LIGHT_VALUES_BYTES_MAX, Plan};

/// A query that has been started.
pub(crate) enum Started {
    /// The rows of the row executor, which the receiver must charge, and the reads behind them.
    Complete { rows: Vec<Vec<Value>>, reads: Vec<Read> },
    /// The output of the analytical engine.
    Streamed(Results),
}

impl Execution<'_> {
    pub(crate) async fn query(
        &self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
        options: QueryOptions,
    ) -> Result<Started> {
        if let Some((source, projection)) = &plan.split {
            return Box::pin(self.project(source, projection, parameters, options)).await;
        }
        self.start(plan, parameters, options).await
    }

    /// Reads all rows of the source before the first call, so that a failed read has no effect.
    async fn project(
        &self,
        source: &Arc<Plan>,
        projection: &Arc<Projection>,
        parameters: &Arc<[Value]>,
        options: QueryOptions,
    ) -> Result<Started> {
        // A value that is computed from some of the rows could move a sequence back.
        let options = QueryOptions { skips_unfit_rows: false, allows_partial: false, ..options };
        let (mut events, reads) = match self.start(source, parameters, options).await? {
            Started::Complete { rows, reads } => {
                (stream::iter([Ok(QueryEvent::Rows(rows))]).boxed(), reads)
            }
            Started::Streamed(events) => (events, Vec::new()),
        };
        let memory = Arc::new(self.account.reservation());
        let mut rows = Vec::new();
        while let Some(event) = charge_reads_to(Arc::clone(&memory), events.try_next()).await? {
            if let QueryEvent::Rows(batch) = event {
                grow(&memory, batch.iter().map(|row| row_bytes(row)).sum()).await?;
                rows.extend(batch);
            }
        }
        let (projection, parameters) = (Arc::clone(projection), Arc::clone(parameters));
        let projecting = self.on_worker(move |scope, _| projection.apply(rows, &parameters, scope));
        Ok(Started::Complete { rows: projecting.await?, reads })
    }

    async fn start(
        &self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
        options: QueryOptions,
    ) -> Result<Started> {
        if plan.is_local {
            let is_light = is_light(plan, parameters);
            let plan = Arc::clone(plan);
            let parameters = Arc::clone(parameters);
            let running = self.in_scope(is_light, move |scope, budget| {
                local::run(&plan.analyzed, &parameters, scope, budget)
            });
            return Ok(Started::Complete { rows: running.await?, reads: Vec::new() });
        }
        if plan.analyzed.locking().is_some() {
            let locking = self.database().locked_rows(&plan.analyzed, self.request(parameters));
            return Ok(Started::Complete { rows: locking.await?, reads: Vec::new() });
        }
        if let Some(mut reader) = self.reader(plan, options) {
            let running = Box::pin(local::execute(&plan.analyzed, parameters, self, &mut *reader));
            let memory = Arc::new(self.account.reservation());
            if let Some(executed) = charge_reads_to(memory, running).await? {
                return Ok(Started::Complete { rows: executed.rows, reads: executed.reads });
            }
        }
        self.submit(plan, parameters, options).await.map(Started::Streamed)
    }

    /// Describes the plan of a query, and passes any warnings of its run to `notify`.
    pub(crate) async fn explain(
        &self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
        options: QueryOptions,
        analyzes: bool,
    ) -> Result<Explanation> {
        let began = Instant::now();
        let plan = plan.split.as_ref().map_or(plan, |(source, _)| source);
        if analyzes && plan.analyzed.locking().is_some() {
            self.database().locked_rows(&plan.analyzed, self.request(parameters)).await?;
        }
        let reader = self.reader(plan, options);
        let describing = local::explain(&plan.analyzed, parameters, self, reader, analyzes);
        let memory = Arc::new(self.account.reservation());
        let (plan, executor) = match charge_reads_to(memory, Box::pin(describing)).await? {
            Some(plan) => (plan, Executor::Rows),
            None => {
                let mode = if analyzes { QueryMode::ExplainAnalyze } else { QueryMode::Explain };
                let events = self.submit(plan, parameters, QueryOptions { mode, ..options });
                (self.plan_among(events.await?).await?, Executor::Analytical)
            }
        };
        Ok(Explanation { plan, executor, elapsed: analyzes.then(|| began.elapsed()) })
    }

    async fn plan_among(&self, mut events: Results) -> Result<Node> {
        let mut found = None;
        while let Some(event) = events.try_next().await? {
            match event {
                QueryEvent::Plan(plan) => found = Some(*plan),
                QueryEvent::Warning(warning) => (self.notify)(warning),
                QueryEvent::Rows(_) => {}
            }
        }
        found.ok_or_else(|| Error::internal("the engine has returned no plan"))
    }

    fn reader(&self, plan: &Plan, options: QueryOptions) -> Option<Box<dyn Reader>> {
        (!options.is_analytical).then(|| self.database().reader(&plan.analyzed.tables, options))?
    }

    async fn submit(
        &self,
        plan: &Arc<Plan>,
        parameters: &Arc<[Value]>,
        options: QueryOptions,
    ) -> Result<Results> {
        let is_light = is_light(plan, parameters);
        let plan = Arc::clone(plan);
        let parameters = Arc::clone(parameters);
        let translating =
            self.in_scope(is_light, move |scope, _| translate(&plan.analyzed, &parameters, scope));
        let translation = translating.await?;
        Ok(self.database().query(translation, options))
    }
}

fn is_light(plan: &Plan, parameters: &[Value]) -> bool {
    plan.is_light && row_bytes(parameters) <= LIGHT_VALUES_BYTES_MAX
}
