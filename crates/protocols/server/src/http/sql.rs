//! Runs the SQL queries of gRPC and REST, and streams their results as events.

use std::sync::Arc;

use breccia_node::Node;
use breccia_sql::format::{Encoder, Format};
use breccia_sql::{Answer, Asked, Parameter, Report, ShortAnswer, Sql, SqlError};
use breccia_types::RequestError;
use breccia_types::limits::REDUCE_PROGRESS_INTERVAL;
use breccia_types::reduce::{Coverage, Meter, Progress};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{Stream, StreamExt, iter, unfold};
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::deadline::Deadline;

/// A client's query.
#[derive(Debug, Clone)]
pub(crate) struct Query {
    pub(crate) sql: String,
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) format: Format,
    pub(crate) asked: Asked,
    /// The deadline for the complete result.
    pub(crate) deadline: Deadline,
}

/// The events of a query, in the order in which they occur. `Progress` can occur at any time.
pub(crate) enum Event {
    /// The notes are repeated at the end.
    Columns {
        columns: Vec<Column>,
        notes: Vec<String>,
    },
    Rows(Bytes),
    Progress(Progress),
    End(End),
}

/// A column of a result.
pub(crate) struct Column {
    pub(crate) name: String,
    /// The name of the column's Arrow type.
    pub(crate) data_type: String,
}

/// The statistics of a completed query.
pub(crate) struct End {
    /// The number of rows in the result.
    pub(crate) rows: u64,
    pub(crate) coverage: Coverage,
    pub(crate) bytes_gathered: usize,
    pub(crate) notes: Vec<String>,
}

/// The complete, encoded result of a query that has taken the short path.
pub(crate) struct ShortResult {
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: Vec<u8>,
    pub(crate) end: End,
}

impl ShortResult {
    /// Runs a query on the short path, or returns `None` if it must be passed to [`run`]. Handlers
    /// call this before they respond, because a body is polled at the pace of the client.
    pub(crate) async fn of(sql: &Sql, node: Node, query: &mut Query) -> Option<Self> {
        let sql = sql.at(node);
        let ShortAnswer { batch, coverage, bytes_gathered, .. } =
            sql.query_short(&query.sql, &query.parameters, &mut query.asked).await?;
        let schema = batch.schema_ref();
        let mut encoder = Encoder::new(query.format, schema).ok()?;
        let count = u64::try_from(batch.num_rows()).ok()?;
        let mut rows = if count == 0 { Vec::new() } else { encoder.encode(&batch).ok()? };
        rows.extend(encoder.finish(schema).ok()?);
        let columns = schema.fields().iter().map(|it| Column::new(it.name(), it.data_type()));
        let end = End { rows: count, coverage, bytes_gathered, notes: Vec::new() };
        Some(Self { columns: columns.collect(), rows, end })
    }

    pub(crate) fn into_events(self) -> impl Stream<Item = Result<Event, SqlError>> + Send {
        let columns = Event::Columns { columns: self.columns, notes: Vec::new() };
        let rows = Event::Rows(self.rows.into_boxed_slice().into());
        iter([Ok(columns), Ok(rows), Ok(Event::End(self.end))])
    }
}

/// Runs a query on the full path. Dropping the stream cancels the query on all nodes.
pub(crate) fn run(
    sql: &Sql,
    node: Node,
    query: Query,
) -> impl Stream<Item = Result<Event, SqlError>> + Send + use<> {
    let sql = sql.at(node).without_short_path();
    let sql = if query.deadline.time_left().is_none() { sql.without_deadline() } else { sql };
    let meter = Arc::new(Meter::default());
    let told = Arc::clone(&meter);
    let Query { sql: text, parameters, format, asked, deadline } = query;
    let planning = async move { sql.query_with(&text, parameters, &asked, &meter).await };
    let mut ticks = interval(REDUCE_PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let state = QueryState::Planning(planning.boxed());
    let running = RunningQuery { state, format, ticks, meter: told };
    unfold(running, move |mut running| async move {
        let event = match deadline.limit(running.next()).await {
            Ok(event) => event?,
            Err(error) => {
                // Dropping the previous state cancels the query on all nodes.
                running.state = QueryState::Over;
                Err(error.into())
            }
        };
        Some((event, running))
    })
}

struct RunningQuery {
    state: QueryState,
    format: Format,
    ticks: Interval,
    meter: Arc<Meter>,
}

enum QueryState {
    Planning(BoxFuture<'static, Result<Answer, SqlError>>),
    Reading(Box<Reading>),
    Ending(End),
    Over,
}

struct Reading {
    answer: Answer,
    encoder: Encoder,
    rows: u64,
}

impl RunningQuery {
    async fn next(&mut self) -> Option<Result<Event, SqlError>> {
        let event = match &mut self.state {
            QueryState::Over => return None,
            QueryState::Planning(planning) => tokio::select! {
                answer = planning => answer.and_then(|answer| self.begin(answer)),
                _ = self.ticks.tick() => Ok(Event::Progress(self.meter.progress())),
            },
            QueryState::Reading(reading) => tokio::select! {
                batch = reading.answer.batches.next() => match batch {
                    Some(batch) => batch.and_then(|batch| {
                        reading.rows += u64::try_from(batch.num_rows()).unwrap_or_default();
                        let rows = reading.encoder.encode(&batch).map_err(unwritable)?;
                        // Drop spare capacity, so that the length equals the memory used.
                        Ok(Event::Rows(rows.into_boxed_slice().into()))
                    }),
                    None => self.end(),
                },
                _ = self.ticks.tick() => Ok(Event::Progress(self.meter.progress())),
            },
            QueryState::Ending(_) => match std::mem::replace(&mut self.state, QueryState::Over) {
                QueryState::Ending(end) => Ok(Event::End(end)),
                _ => return None,
            },
        };
        if event.is_err() {
            self.state = QueryState::Over;
        }
        Some(event)
    }

    fn begin(&mut self, answer: Answer) -> Result<Event, SqlError> {
        let encoder = Encoder::new(self.format, &answer.schema).map_err(unwritable)?;
        let fields = answer.schema.fields().iter();
        let columns = fields.map(|field| Column::new(field.name(), field.data_type())).collect();
        let notes = answer.report.notes().to_vec();
        self.state = QueryState::Reading(Box::new(Reading { answer, encoder, rows: 0 }));
        Ok(Event::Columns { columns, notes })
    }

    /// Finishes the encoding, and returns its last bytes.
    fn end(&mut self) -> Result<Event, SqlError> {
        let QueryState::Reading(reading) = std::mem::replace(&mut self.state, QueryState::Over)
        else {
            return Err(unwritable("the result has already ended"));
        };
        let Reading { answer: Answer { schema, report, .. }, encoder, rows } = *reading;
        let last = encoder.finish(&schema).map_err(unwritable)?;
        self.state = QueryState::Ending(End::new(rows, &report));
        Ok(Event::Rows(last.into()))
    }
}

impl Column {
    fn new(name: &str, data_type: &impl ToString) -> Self {
        Self { name: name.to_owned(), data_type: data_type.to_string() }
    }
}

impl End {
    fn new(rows: u64, report: &Report) -> Self {
        Self {
            rows,
            coverage: report.coverage(),
            bytes_gathered: report.bytes_gathered(),
            notes: report.notes().to_vec(),
        }
    }
}

/// The message of an error that is reported as `busy`. The message of [`RequestError::Busy`] cannot
/// be used, because it names a shard.
pub(crate) fn busy_message(error: &SqlError) -> Option<String> {
    matches!(error, SqlError::Busy | SqlError::Cancelled).then(|| error.to_string())
}

fn unwritable(error: impl ToString) -> SqlError {
    let reason = format!("cannot encode the result in this format: {}", error.to_string());
    RequestError::InvalidQuery { reason }.into()
}
