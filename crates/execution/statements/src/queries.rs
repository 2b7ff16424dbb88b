//! Runs the queries whose rows a statement writes.

use std::future::ready;
use std::sync::Arc;

use breccia_postgres_dialect::effects::Split;
use breccia_postgres_dialect::explain::{Executor, Node};
use breccia_postgres_dialect::reading::Reader;
use breccia_postgres_dialect::{Analyzed, local, translate};
use breccia_postgres_values::{Error, Result, SqlState, Value, meter};
use breccia_sql::postgres::{Event, Mode};
use breccia_sql::{Asked, Report};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio::sync::mpsc;

use crate::load::Batches;
use crate::reader::Locked;
use crate::request::canceled;
use crate::{Request, Statements};

/// The size at which the interpreter passes its rows on.
const BATCH_BYTES: usize = 256 << 10;

impl Statements {
    /// Streams all rows of a query. A missing shard or a row that does not fit is an error.
    pub(crate) async fn rows<'a>(
        &self,
        analyzed: &Arc<Analyzed>,
        request: Request<'a>,
    ) -> Result<Batches<'a>> {
        if analyzed.locking().is_some() {
            return self.lock_and_read(Arc::clone(analyzed), request).await;
        }
        self.read(analyzed, request.parameters, request, &Locked::default()).await
    }

    /// Like [`Statements::rows`], for a query without locking clauses, whose `parameters` may extend
    /// those of the request.
    pub(crate) async fn read<'a>(
        &self,
        analyzed: &Arc<Analyzed>,
        parameters: &Arc<[Value]>,
        request: Request<'a>,
        locked: &Locked,
    ) -> Result<Batches<'a>> {
        let mut split = None;
        if Split::may_apply(analyzed) {
            let analyzed = Arc::clone(analyzed);
            split = request.compute(move |_, _| Ok(Split::of(&analyzed))).await?;
        }
        let Some(Split { source, projection }) = split else {
            return self.read_directly(analyzed, parameters, request, locked).await;
        };
        let batches =
            Box::pin(self.read_directly(&Arc::new(source), parameters, request, locked)).await?;
        let parameters = Arc::clone(parameters);
        let projected = batches.and_then(move |rows| {
            let (projection, parameters) = (Arc::clone(&projection), Arc::clone(&parameters));
            request.compute(move |scope, _| projection.apply(rows, &parameters, scope))
        });
        Ok(projected.boxed())
    }

    async fn read_directly<'a>(
        &self,
        analyzed: &Arc<Analyzed>,
        parameters: &Arc<[Value]>,
        request: Request<'a>,
        locked: &Locked,
    ) -> Result<Batches<'a>> {
        if local::can_run(analyzed) {
            return Ok(interpreted(Arc::clone(analyzed), Arc::clone(parameters), request));
        }
        request.take_snapshot().await?;
        if let Some(mut reader) = self.row_reader(analyzed, request, locked) {
            let running = local::execute(analyzed, parameters, request.host, &mut *reader);
            if let Some(executed) = request.interruptible(Box::pin(running)).await? {
                let batch = (!executed.rows.is_empty()).then_some(Ok(executed.rows));
                return Ok(stream::iter(batch).boxed());
            }
        }
        let events =
            self.translated(analyzed, Mode::Rows, Request { parameters, ..request }).await?;
        Ok(events.and_then(|event| ready(rows_of(event))).boxed())
    }

    /// Returns the plan of a query within a write, and its executor. With `analyzes`, it runs.
    ///
    /// # Errors
    /// Any error of the query.
    pub async fn plan(
        &self,
        analyzed: &Arc<Analyzed>,
        analyzes: bool,
        request: Request<'_>,
    ) -> Result<(Node, Executor)> {
        request.take_snapshot().await?;
        let reader = self.row_reader(analyzed, request, &Locked::default());
        let plan = local::explain(analyzed, request.parameters, request.host, reader, analyzes);
        if let Some(plan) = Box::pin(plan).await? {
            return Ok((plan, Executor::Rows));
        }
        let mode = if analyzes { Mode::ExplainAnalyze } else { Mode::Explain };
        match self.translated(analyzed, mode, request).await?.try_next().await? {
            Some(Event::Plan(plan)) => Ok((*plan, Executor::Analytical)),
            _ => Err(Error::internal("the engine has returned no plan")),
        }
    }

    fn row_reader(
        &self,
        analyzed: &Analyzed,
        request: Request<'_>,
        locked: &Locked,
    ) -> Option<Box<dyn Reader>> {
        (!request.options.is_analytical)
            .then(|| self.reader_for(&analyzed.tables, request, locked))?
    }

    async fn translated(
        &self,
        analyzed: &Arc<Analyzed>,
        mode: Mode,
        request: Request<'_>,
    ) -> Result<BoxStream<'static, Result<Event>>> {
        let analyzed = Arc::clone(analyzed);
        let parameters = Arc::clone(request.parameters);
        let translation =
            request.compute(move |scope, _| translate(&analyzed, &parameters, scope)).await?;
        let overlaid = request.transaction.zip(self.overlay_of(request));
        let overlaid = overlaid.map(|(it, overlay)| it.reader_over(&self.sql, overlay));
        let sql = overlaid.as_ref().unwrap_or(&self.sql);
        Ok(sql
            .query(translation, Asked::default(), mode, Report::default())
            .map_err(without_skipping)
            .boxed())
    }
}

/// A query's hint for a row that does not fit names a setting that writes ignore.
fn without_skipping(error: Error) -> Error {
    if error.state() == SqlState::DATA_EXCEPTION && error.hint().is_some() {
        return error
            .with_hint("A write never skips a row. Correct the row, or delete it by _key.");
    }
    error
}

fn rows_of(event: Event) -> Result<Vec<Vec<Value>>> {
    match event {
        Event::Rows(rows) => Ok(rows),
        Event::Warning(gap) => Err(Error::new(SqlState::DATA_EXCEPTION, gap.message())),
        Event::Plan(_) => Err(Error::internal("the engine has returned a plan instead of rows")),
    }
}

/// The worker waits for the consumer, so a generated series of any length needs little memory.
fn interpreted(
    analyzed: Arc<Analyzed>,
    parameters: Arc<[Value]>,
    request: Request<'_>,
) -> Batches<'_> {
    let (sender, mut receiver) = mpsc::channel(1);
    let running = request.compute(move |scope, budget| {
        let send = |batch: Vec<Vec<Value>>| sender.blocking_send(batch).map_err(|_| canceled());
        let mut batch = Vec::new();
        let mut bytes = 0;
        local::stream(&analyzed, &parameters, scope, budget, &mut |row| {
            bytes += row_bytes(&row);
            batch.push(row);
            if bytes < BATCH_BYTES {
                return Ok(());
            }
            // One batch is being filled, one waits, and the consumer has one.
            meter::need(3 * std::mem::take(&mut bytes))?;
            send(std::mem::take(&mut batch))
        })?;
        if batch.is_empty() { Ok(()) } else { send(batch) }
    });
    let failure = stream::once(running).filter_map(|end| ready(end.err().map(Err)));
    let batches = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
    stream::select(batches, failure).boxed()
}

pub(crate) fn row_bytes(row: &[Value]) -> usize {
    size_of::<Vec<Value>>() + row.iter().map(Value::size_bytes).sum::<usize>()
}
