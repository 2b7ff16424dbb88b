//! Runs one call of a stream, with the memory, deadline, permissions and metrics of a unary call.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};
use breccia_activity::trace;
use breccia_api::v1::key_value_server::KeyValue;
use breccia_api::{CONSISTENCY_METADATA, FUTURE_VERSIONS_METADATA, REQUEST_ID_METADATA, v1};
use breccia_resources::memory::{Account, charge_reads_to};
use breccia_types::limits::{HTTP_BODY_BYTES_MAX, REQUEST_DEADLINE_DEFAULT};
use breccia_types::{Actor, RequestError};
use bytes::Bytes;
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

use crate::http::app::App;
use crate::http::deadline::Deadline;
use crate::http::grpc::wire::invalid;
use crate::http::grpc::{ResponseFuture, busy, metadata, services, shortened, status_of};
use crate::http::trace::traced;

/// The metadata that a call can have.
const METADATA: [&str; 4] =
    [CONSISTENCY_METADATA, FUTURE_VERSIONS_METADATA, REQUEST_ID_METADATA, "traceparent"];

/// Returns the encoded response of a call.
pub(super) async fn run(app: &App, call: v1::MultiplexedCall) -> Result<Bytes, Status> {
    let measurement = app.metrics.start_call(&call.method);
    let response = trace::scope(pin!(limited(app, call))).await;
    measurement.finish_call(app, None, response.as_ref().map_or_else(Status::code, |_| Code::Ok));
    response
}

async fn limited(app: &App, call: v1::MultiplexedCall) -> Result<Bytes, Status> {
    let timeout = match call.timeout_micros {
        0 => REQUEST_DEADLINE_DEFAULT,
        micros => Duration::from_micros(micros),
    };
    let bytes = call.encoded_len();
    let headers = headers(call.metadata).map_err(|error| status_of(&error))?;
    let deadline = Deadline::of_call(&headers, timeout).map_err(|error| status_of(&error))?;
    let app = &traced(app.clone(), &headers);
    let metadata = MetadataMap::from_headers(headers);
    let request = Request::from_parts(metadata, Extensions::new(), call.request);
    let running = async {
        let account = Account::new(app.node.request_memory(), 0);
        let _memory = app.admission.admit_call(&account, bytes).await.map_err(busy)?;
        let responding = dispatch(app, &call.method, deadline, request);
        charge_reads_to(Arc::new(account.reservation()), responding).await
    };
    let response = deadline.limit(running).await.map_err(|error| status_of(&error))??;
    if response.len() > HTTP_BODY_BYTES_MAX {
        let message = format!("the response is longer than {HTTP_BODY_BYTES_MAX} bytes");
        return Err(Status::out_of_range(message));
    }
    Ok(response)
}

fn headers(entries: Vec<v1::MetadataEntry>) -> Result<HeaderMap, RequestError> {
    let mut headers = HeaderMap::new();
    for entry in entries {
        if let Some(name) = METADATA.into_iter().find(|name| *name == entry.name) {
            let value = HeaderValue::try_from(entry.value);
            headers.insert(name, value.map_err(|_| invalid(name, "it has a control character"))?);
        }
    }
    Ok(headers)
}

async fn dispatch(
    app: &App,
    path: &str,
    deadline: Deadline,
    request: Request<Bytes>,
) -> Result<Bytes, Status> {
    const ROWS: &str = "breccia.v1.KeyValue";
    match path.strip_prefix('/').and_then(|path| path.split_once('/')) {
        Some((ROWS, "Get")) => typed(request, |request| KeyValue::get(app, request)).await,
        Some((ROWS, "Put")) => typed(request, |request| app.put(request)).await,
        Some((ROWS, "Delete")) => typed(request, |request| app.delete(request)).await,
        Some((ROWS, "CompareAndSet")) => {
            typed(request, |request| app.compare_and_set(request)).await
        }
        Some((ROWS, "Merge")) => typed(request, |request| app.merge(request)).await,
        Some((ROWS, "Batch")) => typed(request, |request| app.batch(request)).await,
        Some((ROWS, "Transact")) => typed(request, |request| app.transact(request)).await,
        Some(method) if services::may_be_unary(app, method) => {
            services::call(app, method, deadline, request).await
        }
        _ => {
            let message = shortened(format!("{path:?} is not a method that this stream can call"));
            let metadata = metadata("unknown-method", Actor::Fix);
            Err(Status::with_metadata(Code::Unimplemented, message, metadata))
        }
    }
}

/// Decodes a request for its handler, and encodes the response.
async fn typed<'a, Q: Message + Default, A: Message>(
    request: Request<Bytes>,
    handler: impl FnOnce(Request<Q>) -> ResponseFuture<'a, A>,
) -> Result<Bytes, Status> {
    let (metadata, extensions, encoded) = request.into_parts();
    let message = Q::decode(encoded);
    let message = message.map_err(|error| status_of(&invalid("request", &error.to_string())))?;
    let response = handler(Request::from_parts(metadata, extensions, message)).await?;
    Ok(response.into_inner().encode_to_vec().into())
}
