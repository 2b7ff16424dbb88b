//! The gRPC services `Sql` and `ParameterizedSql`.

use axum::Router;
use axum::middleware::map_request;
use breccia_api::v1;
use breccia_api::v1::parameterized_sql_server::{ParameterizedSql, ParameterizedSqlServer};
use breccia_api::v1::sql_server::{Sql, SqlServer};
use breccia_postgres::QueryOptions;
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::Error;
use breccia_sql::format::Format;
use breccia_types::Right;
use breccia_types::limits::HTTP_BODY_BYTES_MAX;
use breccia_types::reduce::Progress;
use futures::stream::{self, StreamExt, TryStreamExt};
use tonic::service::Routes;
use tonic::{Request, Status, Streaming};

use super::statements::{cancel_pass, execute, list_passes};
use super::{CallRejection, Messages, metadata, shortened, sql_messages, wire};
use crate::http::admission::RequestMemory;
use crate::http::app::App;
use crate::http::deadline::Deadline;
use crate::http::sql::{End, Event, Query, run};
use crate::http::statements::StatementFailure;
use crate::http::{consistency, parameters};

pub(super) fn router(app: &App) -> Router {
    let sql = SqlServer::new(app.clone())
        .max_decoding_message_size(sql_messages::BYTES_MAX)
        .max_encoding_message_size(HTTP_BODY_BYTES_MAX);
    let parameterized = ParameterizedSqlServer::new(app.clone())
        .max_decoding_message_size(sql_messages::BYTES_MAX)
        .max_encoding_message_size(HTTP_BODY_BYTES_MAX);
    let routes = Routes::new(sql).add_service(parameterized).into_axum_router();
    routes.route_layer(map_request(sql_messages::limit)).reset_fallback()
}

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
    app.node.access().check_right(Right::Read)?;
    let asked = request.metadata().get(consistency::HEADER).map(|value| value.as_bytes());
    let app = app.reading(asked)?;
    let deadline = Deadline::of(request.extensions());
    let account = RequestMemory::account_of(request.extensions(), &app);
    let v1::ParameterizedQueryRequest { query, parameters } = request.into_inner().into();
    let request = query.unwrap_or_default();
    let query = Query {
        format: match request.format() {
            v1::QueryFormat::Unspecified | v1::QueryFormat::Ndjson => Format::Ndjson,
            v1::QueryFormat::Csv => Format::Csv,
            v1::QueryFormat::Spreadsheet => Format::Spreadsheet,
            v1::QueryFormat::Arrow => Format::Arrow,
        },
        options: QueryOptions {
            skips_unfit_rows: request.skip_unfit_rows,
            allows_partial: request.allow_partial,
            ..QueryOptions::default()
        },
        deadline,
        account,
        sql: request.sql,
        arguments: parameters::of_query(parameters)?,
    };
    let shards = app.node.placement().shards().count();
    let mut events = run(app, query);
    // A body is polled at the pace of its client, on which a small query must not depend.
    let events = stream::iter(events.next().await).chain(events);
    Ok(events.map_ok(move |event| response(event, shards)).map_err(|error| status(&error)).boxed())
}

fn status(error: &Error) -> Status {
    let StatementFailure { message, codes, code, actor, .. } = StatementFailure::of_query(error);
    Status::with_metadata(codes.grpc, shortened(message), metadata(code, actor))
}

fn response(event: Event, shards: usize) -> v1::QueryResponse {
    use v1::query_response::Event as Wire;
    let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    let event = match event {
        Event::Columns(columns) => {
            let column = |Output { name, ty, .. }| v1::QueryColumn { name, r#type: ty.to_string() };
            Wire::Columns(v1::QueryColumns { columns: columns.into_iter().map(column).collect() })
        }
        Event::Rows(rows) => Wire::Rows(rows),
        Event::Progress(Progress { shards: shards_done, rows, bytes }) => {
            let shards = count(shards);
            Wire::Progress(v1::ReduceProgress { shards_done, shards, rows, bytes })
        }
        Event::End(End { rows, coverage, bytes_gathered }) => Wire::End(v1::QueryEnd {
            rows,
            shards_asked: count(coverage.shards_asked),
            shards_answered: count(coverage.shards_answered()),
            rows_read: coverage.read.rows,
            bytes_read: coverage.read.bytes,
            skipped: coverage.read.skipped,
            bytes_gathered: count(bytes_gathered),
            missing: wire::missing_shards(coverage.missing),
        }),
    };
    v1::QueryResponse { event: Some(event) }
}
