//! Runs the queries whose rows a statement writes.

use std::future::ready;
use std::sync::Arc;

use breccia_postgres_dialect::translate::Projection;
use breccia_postgres_dialect::{Analyzed, local, translate};
use breccia_postgres_values::{Error, Result, SqlState, Value, meter};
use breccia_sql::Asked;
use breccia_sql::postgres::{Event, Mode};
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::sync::mpsc;

use crate::load::Batches;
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
        if local::can_run(analyzed) {
            return Ok(interpreted(Arc::clone(analyzed), request));
        }
        self.translated(analyzed, Mode::Rows, request).await
    }

    pub(crate) async fn translated<'a>(
        &self,
        analyzed: &Arc<Analyzed>,
        mode: Mode,
        request: Request<'a>,
    ) -> Result<Batches<'a>> {
        let analyzed = Arc::clone(analyzed);
        let parameters = Arc::clone(request.parameters);
        let mut translation =
            request.compute(move |scope, _| translate(&analyzed, &parameters, scope)).await?;
        let projection = translation.projection.take_if(|_| mode == Mode::Rows);
        let overlaid = request.transaction.map(|it| it.reader(&self.sql));
        let sql = overlaid.as_ref().unwrap_or(&self.sql);
        let events =
            sql.query_postgres(translation, Asked::default(), mode).map_err(without_skipping);
        Ok(events.and_then(move |event| rows_of(event, projection.clone(), request)).boxed())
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

async fn rows_of(
    event: Event,
    projection: Option<Projection>,
    request: Request<'_>,
) -> Result<Vec<Vec<Value>>> {
    let rows = match event {
        Event::Rows(rows) => rows,
        Event::Warning(gap) => return Err(Error::new(SqlState::DATA_EXCEPTION, gap.message())),
    };
    let Some(projection) = projection else { return Ok(rows) };
    // The outputs of a lookup can take any time, and the engine would compute them on this task.
    request.compute(move |_, _| rows.iter().map(|row| project(&projection, row)).collect()).await
}

fn project(projection: &Projection, row: &[Value]) -> Result<Vec<Value>> {
    let retain = |value: Value| meter::retain(value.size_bytes()).map(|()| value);
    projection.apply(row).map(|value| value.and_then(retain)).collect()
}

/// The worker waits for the consumer, so a generated series of any length needs little memory.
fn interpreted(analyzed: Arc<Analyzed>, request: Request<'_>) -> Batches<'_> {
    let (sender, mut receiver) = mpsc::channel(1);
    let parameters = Arc::clone(request.parameters);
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
