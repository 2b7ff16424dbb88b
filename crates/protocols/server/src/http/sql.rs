//! Runs the SQL queries of gRPC and REST, and streams their results as events.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::RequestContext;
use breccia_postgres::{Argument, QueryCall, QueryOptions, QueryResult};
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::{Result, SqlState, Value};
use breccia_resources::memory::Account;
use breccia_sql::Report;
use breccia_sql::format::{Encoder, Format};
use breccia_sql::postgres::error_of;
use breccia_types::RequestError;
use breccia_types::limits::{REDUCE_PROGRESS_INTERVAL, SWITCHES_MAX};
use breccia_types::reduce::{Coverage, Progress, Read};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio::time::{Instant, timeout};

use super::app::App;
use super::deadline::Deadline;
use super::{reduction, statements};

/// A query that may be partial skips the row executor if it has less time than this. That executor
/// waits half a second for a missing shard before the analytical engine starts again.
const PARTIAL_ROWS_WITHIN_MIN: Duration = Duration::from_secs(2);

/// A client's query.
#[derive(Debug)]
pub(crate) struct Query {
    pub(crate) sql: String,
    pub(crate) arguments: Vec<Argument>,
    pub(crate) format: Format,
    pub(crate) options: QueryOptions,
    /// The deadline for the complete result.
    pub(crate) deadline: Deadline,
    /// The request's account, whose connection is closed if its client stalls while holding rows.
    pub(crate) account: Account,
}

/// The events of a query, in the order in which they occur. `Progress` can occur at any time.
pub(crate) enum Event {
    Columns(Vec<Output>),
    Rows(Bytes),
    Progress(Progress),
    End(End),
}

/// The events of a query, which end with [`Event::End`] or with an error.
pub(crate) type Events = BoxStream<'static, Result<Event>>;

/// The statistics of a completed query.
pub(crate) struct End {
    /// The number of rows in the result.
    pub(crate) rows: u64,
    pub(crate) coverage: Coverage,
    pub(crate) bytes_gathered: usize,
}

/// A query that has produced its first rows, or has ended without any.
struct Reading {
    result: QueryResult,
    /// The rows that have been read but not encoded.
    pending: VecDeque<Vec<Value>>,
    encoder: Encoder,
    rows: u64,
    report: Report,
}

impl Query {
    /// How long a step of the query may take, so that it can still say why it has failed.
    pub(crate) fn within(&self) -> Duration {
        reduction::within(self.deadline.of_step())
    }
}

/// Runs a query. Dropping the stream cancels the query on all nodes.
pub(crate) fn run(app: App, query: Query) -> Events {
    let deadline = query.deadline;
    let report = Report::default();
    let events = stream::once(start(app, query, report.clone())).try_flatten().boxed();
    let paced = stream::unfold(Some((events, report)), move |state| async move {
        let (mut events, report) = state?;
        let event = match deadline.limit(timeout(REDUCE_PROGRESS_INTERVAL, events.next())).await {
            Ok(Ok(event)) => event?,
            Ok(Err(_)) => Ok(Event::Progress(report.progress())),
            Err(error) => Err(error_of(error.into())),
        };
        let rest = event.is_ok().then_some((events, report));
        Some((event, rest))
    });
    paced.boxed()
}

/// Waits for the first rows, and starts again if a table's columns change before then.
async fn start(app: App, query: Query, report: Report) -> Result<Events> {
    let mut retries = 0..SWITCHES_MAX;
    let reading = loop {
        match Reading::start(&app, &query, &report).await {
            Err(error)
                if error.state() == SqlState::SERIALIZATION_FAILURE
                    && error.converted_from::<RequestError>().is_none()
                    && retries.next().is_some() => {}
            started => break started?,
        }
    };
    let columns = Event::Columns(reading.result.columns.clone());
    let rest = stream::try_unfold(Some(reading), |reading| async move {
        let Some(reading) = reading else { return Ok(None) };
        reading.next().await.map(Some)
    });
    let rest = rest.map_ok(|events| stream::iter(events).map(Ok)).try_flatten();
    Ok(stream::iter([Ok(columns)]).chain(rest).boxed())
}

impl Reading {
    async fn start(app: &App, query: &Query, report: &Report) -> Result<Self> {
        let within = query.within();
        let sql = app.sql.at(app.node.clone());
        let context = RequestContext::current();
        let context =
            Instant::now().checked_add(within).map_or(context, |at| context.with_deadline(at));
        context.scope(sql.check_available()).await?;
        let mut database = statements::database(app);
        database.observe(sql, within, query.deadline.time_left().is_some(), report.clone());
        let is_analytical = query.options.allows_partial && within < PARTIAL_ROWS_WITHIN_MIN;
        let call = QueryCall {
            database: Arc::new(database),
            account: query.account.clone(),
            text: query.sql.clone(),
            arguments: query.arguments.clone(),
            options: QueryOptions { is_analytical, ..query.options },
            fixes_scales: query.format == Format::Arrow,
        };
        let mut result = context.scope(app.statements.standalone.query(call)).await?;
        let encoder = Encoder::new(query.format, &result.columns)?;
        let first = result.rows.try_next().await?;
        if first.is_none() {
            result.rows = stream::empty().boxed();
        }
        Ok(Self {
            result,
            pending: first.unwrap_or_default().into(),
            encoder,
            rows: 0,
            report: report.clone(),
        })
    }

    /// Returns the next events, and the query again unless it has ended.
    async fn next(mut self) -> Result<(Vec<Event>, Option<Self>)> {
        if self.pending.is_empty() {
            self.pending = self.result.rows.try_next().await?.unwrap_or_default().into();
        }
        if !self.pending.is_empty() {
            let before = self.pending.len();
            // Drop spare capacity, so that the length equals the memory used.
            let rows = self.encoder.encode(&mut self.pending)?.into_boxed_slice();
            self.rows += (before - self.pending.len()) as u64;
            return Ok((vec![Event::Rows(rows.into())], Some(self)));
        }
        let QueryResult { rows_read, shards_asked, bytes_read, .. } = self.result;
        let mut coverage = self.report.coverage();
        let read = Read { rows: rows_read as u64, bytes: bytes_read as u64, skipped: 0 };
        coverage.read = coverage.read.and(read);
        coverage.shards_asked += shards_asked;
        let bytes_gathered = self.report.bytes_gathered() + bytes_read;
        let end = End { rows: self.rows, coverage, bytes_gathered };
        Ok((vec![Event::Rows(self.encoder.finish()?.into()), Event::End(end)], None))
    }
}
