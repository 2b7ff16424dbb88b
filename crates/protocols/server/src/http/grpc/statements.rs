//! The methods of the gRPC service `Sql` that write.

use std::future::pending;

use breccia_api::{SQLSTATE_METADATA, v1};
use breccia_types::RequestError;
use futures::{FutureExt, StreamExt, TryStreamExt};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status, Streaming};

use super::{Messages, metadata, shortened, wire};
use crate::http::app::App;
use crate::http::deadline::Deadline;
use crate::http::passes;
use crate::http::statements::{self, StatementFailure};

pub(super) async fn execute(
    app: App,
    request: Request<Streaming<v1::ExecuteRequest>>,
) -> Result<Messages<v1::ExecuteResponse>, RequestError> {
    statements::admit(&app.node)?;
    let deadline = Deadline::of(request.extensions());
    let mut messages = request.into_inner();
    let first = messages.message().await.map_err(|status| invalid(status.message()))?;
    let Some(v1::ExecuteRequest { statement: Some(mut statement), cancel: false }) = first else {
        return Err(invalid("the first message must have a statement, and nothing else"));
    };
    let request_id = wire::request_id(&std::mem::take(&mut statement.request_id));
    let canceled = async move {
        // The only valid second message is a cancellation.
        if !matches!(messages.message().await, Ok(Some(_))) {
            pending::<()>().await;
        }
    };
    let events = statements::start(&app, statement, request_id, deadline, canceled.boxed())?;
    Ok(events.map_ok(|event| v1::ExecuteResponse { event: Some(event) }).map_err(status).boxed())
}

pub(super) async fn list_passes(
    app: App,
    _: Request<v1::ListPassesRequest>,
) -> Result<v1::ListPassesResponse, RequestError> {
    passes::list(&app).await
}

pub(super) async fn cancel_pass(
    app: App,
    request: Request<v1::CancelPassRequest>,
) -> Result<v1::TablePass, RequestError> {
    statements::admit(&app.node)?;
    passes::cancel(&app, request.into_inner().id).await
}

fn invalid(reason: &str) -> RequestError {
    RequestError::InvalidArgument { argument: "statement", reason: reason.to_owned() }
}

fn status(failure: StatementFailure) -> Status {
    let mut metadata = metadata(failure.code, failure.actor);
    if let Ok(state) = failure.state.as_str().parse::<AsciiMetadataValue>() {
        metadata.insert(SQLSTATE_METADATA, state);
    }
    Status::with_metadata(failure.codes.grpc, shortened(failure.message), metadata)
}
