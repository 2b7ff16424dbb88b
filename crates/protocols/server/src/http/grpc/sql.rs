//! The gRPC services `Sql` and `ParameterizedSql`.

use breccia_api::v1;
use breccia_api::v1::parameterized_sql_server::ParameterizedSql;
use breccia_api::v1::sql_server::Sql;
use breccia_sql::format::Format;
use breccia_sql::{Asked, Parameter, SqlError};
use breccia_types::reduce::{Gaps, Misfits, Progress};
use breccia_types::{RequestError, Right};
use futures::stream::{StreamExt, TryStreamExt};
use tonic::metadata::MetadataMap;
use tonic::{Request, Status, Streaming};

use super::statements::{cancel_pass, execute, list_passes};
use super::{CallRejection, Messages, status_of, wire};
use crate::http::app::App;
use crate::http::deadline::Deadline;
use crate::http::sql::{Column, End, Event, Query, ShortResult, busy_message, run};
use crate::http::{consistency, parameters, reduction};

impl Sql for App {
    type QueryStream = Messages<v1::QueryResponse>;
    type ExecuteStream = Messages<v1::ExecuteResponse>;

    methods! {
        query []: v1::QueryRequest => Messages<v1::QueryResponse>,
        execute []: Streaming<v1::ExecuteRequest> => Messages<v1::ExecuteResponse>,
        list_passes []: v1::ListPassesRequest => v1::ListPassesResponse,
        cancel_pass []: v1::CancelPassRequest => v1::TablePass,
    }
}

impl ParameterizedSql for App {
    type QueryStream = Messages<v1::QueryResponse>;

    methods! {
        query []: v1::ParameterizedQueryRequest => Messages<v1::QueryResponse>,
    }
}

async fn query(
    app: App,
    request: Request<impl Into<v1::ParameterizedQueryRequest>>,
) -> Result<Messages<v1::QueryResponse>, CallRejection> {
    let app = admit(&app, request.metadata())?;
    let deadline = Deadline::of(request.extensions());
    let request = request.into_inner().into();
    let parameters = parameters::from_messages(request.parameters)?;
    Ok(responses(&app, request.query.unwrap_or_default(), parameters, deadline).await)
}

/// Checks the caller's permission, and applies the requested consistency. `methods!` does this for
/// other reads, but rejects the level that only queries support.
fn admit(app: &App, metadata: &MetadataMap) -> Result<App, RequestError> {
    app.node.access().check_right(Right::Read)?;
    app.querying(metadata.get(consistency::HEADER).map(|value| value.as_bytes()))
}

/// Runs a query, and streams its events.
async fn responses(
    app: &App,
    request: v1::QueryRequest,
    parameters: Vec<Parameter>,
    deadline: Deadline,
) -> Messages<v1::QueryResponse> {
    let shards = app.node.placement().shards().count();
    let mut query = Query {
        format: match request.format() {
            v1::QueryFormat::Unspecified | v1::QueryFormat::Ndjson => Format::Ndjson,
            v1::QueryFormat::Csv => Format::Csv,
            v1::QueryFormat::Spreadsheet => Format::Spreadsheet,
            v1::QueryFormat::Arrow => Format::Arrow,
        },
        asked: Asked {
            misfits: Misfits::skipped_if(request.skip_unfit_rows),
            gaps: if request.allow_partial { Gaps::Allow } else { Gaps::Refuse },
            within: reduction::within(deadline.of_step()),
        },
        deadline,
        sql: request.sql,
        parameters,
    };
    let events = match ShortResult::of(&app.sql, app.node.clone(), &mut query).await {
        Some(result) => result.into_events().boxed(),
        None => run(&app.sql, app.node.clone(), query).boxed(),
    };
    let messages = events.map_ok(move |event| response(event, shards));
    messages.map_err(status).boxed()
}

fn status(error: SqlError) -> Status {
    let message = busy_message(&error);
    let status = status_of(&error.into());
    match message {
        Some(message) => Status::with_metadata(status.code(), message, status.metadata().clone()),
        None => status,
    }
}

fn response(event: Event, shards: usize) -> v1::QueryResponse {
    use v1::query_response::Event as Wire;
    let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    let event = match event {
        Event::Columns { columns, .. } => {
            let columns = columns
                .into_iter()
                .map(|Column { name, data_type }| v1::QueryColumn { name, r#type: data_type });
            Wire::Columns(v1::QueryColumns { columns: columns.collect() })
        }
        Event::Rows(rows) => Wire::Rows(rows),
        Event::Progress(Progress { shards: shards_done, rows, bytes }) => {
            let shards = count(shards);
            Wire::Progress(v1::ReduceProgress { shards_done, shards, rows, bytes })
        }
        Event::End(End { rows, coverage, bytes_gathered, notes }) => Wire::End(v1::QueryEnd {
            rows,
            shards_asked: count(coverage.shards_asked),
            shards_answered: count(coverage.shards_answered()),
            rows_read: coverage.read.rows,
            bytes_read: coverage.read.bytes,
            skipped: coverage.read.skipped,
            bytes_gathered: count(bytes_gathered),
            missing: wire::missing_shards(coverage.missing),
            notes,
        }),
    };
    v1::QueryResponse { event: Some(event) }
}
