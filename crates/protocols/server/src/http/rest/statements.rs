//! The REST routes for SQL writes and their passes.

use std::collections::VecDeque;
use std::future::pending;

use axum::Json;
use axum::extract::{FromRequest, Request};
use breccia_api::v1;
use breccia_api::v1::execute_response::Event;
use breccia_postgres_values::{Error, SqlState};
use futures::{FutureExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::extract::{Idempotency, JsonBody, PathParts, invalid};
use super::problem::Problem;
use crate::http::app::App;
use crate::http::deadline::Deadline;
use crate::http::statements::{self, NOTICES_MAX, StatementFailure};
use crate::http::{parameters, passes};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StatementBody {
    sql: String,
    /// Kept as text, so that numbers are not rounded.
    parameters: Option<Box<RawValue>>,
    #[serde(default)]
    non_atomic: bool,
}

#[derive(Serialize)]
pub(super) struct ResultBody {
    #[serde(flatten)]
    result: v1::StatementResult,
    #[serde(skip_serializing_if = "VecDeque::is_empty")]
    notices: VecDeque<String>,
}

pub(super) async fn execute(
    app: App,
    Idempotency(request_id): Idempotency,
    request: Request,
) -> Result<Json<ResultBody>, Problem> {
    statements::admit(&app.node)?;
    let deadline = Deadline::of(request.extensions());
    let JsonBody(body) = JsonBody::<StatementBody>::from_request(request, &()).await?;
    let statement = v1::Statement {
        sql: body.sql,
        parameters: parameters::messages(body.parameters.as_deref().map_or("[]", RawValue::get))?,
        non_atomic: body.non_atomic,
        ..v1::Statement::default()
    };
    let mut events = statements::start(&app, statement, request_id, deadline, pending().boxed())?;
    let mut notices = VecDeque::new();
    while let Some(event) = events.try_next().await? {
        match event {
            Event::Result(result) => return Ok(Json(ResultBody { result, notices })),
            Event::Notice(notice) => notices.push_back(notice),
        }
        if notices.len() > NOTICES_MAX {
            notices.pop_front();
        }
    }
    let lost = Error::new(SqlState::STATEMENT_COMPLETION_UNKNOWN, "the statement gave no result");
    Err(StatementFailure::new(&lost, body.non_atomic).into())
}

pub(super) async fn list_passes(app: App) -> Result<Json<v1::ListPassesResponse>, Problem> {
    Ok(Json(passes::list(&app).await?))
}

pub(super) async fn cancel_pass(
    app: App,
    PathParts(id): PathParts<String>,
) -> Result<Json<v1::TablePass>, Problem> {
    statements::admit(&app.node)?;
    let id = id.parse::<u64>().map_err(|error| invalid("id", error.to_string()))?;
    Ok(Json(passes::cancel(&app, id).await?))
}
