//! gRPC calls to an application's own services. One handler passes on the encoded messages of all
//! methods.

use axum::extract::Request;
use axum::response::Response;
use breccia_toolkit::{CallError, Caller};
use breccia_types::Actor;
use bytes::{Buf, BufMut, Bytes};
use futures::future::{BoxFuture, Ready, ready};
use futures::stream::{self, BoxStream, StreamExt};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::server::{Grpc, ServerStreamingService, StreamingService, UnaryService};
use tonic::{Code, Status, Streaming};

use super::wire::request_id;
use super::{metadata, shortened, status_of};
use crate::http::admission::HeldBody;
use crate::http::app::App;
use crate::http::consistency;
use crate::http::deadline::Deadline;
use crate::http::services::{check, guarded};
use breccia_api::REQUEST_ID_METADATA;
use breccia_types::limits::HTTP_BODY_BYTES_MAX;

/// Handles one call.
pub(crate) async fn answer(
    app: App,
    (service, method): (&str, &str),
    request: Request,
) -> Response {
    let (deadline, held) = (Deadline::of(request.extensions()), HeldBody::of(request.extensions()));
    let shape = app.services.shape((service, method));
    let (service, method) = (service.to_owned(), method.to_owned());
    let called = ServiceCall { app, service, method, deadline, held };
    let limit = Some(HTTP_BODY_BYTES_MAX);
    let mut grpc = Grpc::new(PassThroughCodec).apply_max_message_size_config(limit, limit);
    let answer = match (shape.takes_stream, shape.gives_stream) {
        // The response begins immediately, so that the default deadline does not limit the request
        // stream.
        (true, _) => grpc.streaming(called, request).await,
        (_, true) => grpc.server_streaming(called, request).await,
        _ => grpc.unary(called, request).await,
    };
    answer.map(axum::body::Body::new)
}

struct ServiceCall {
    app: App,
    service: String,
    method: String,
    deadline: Deadline,
    held: HeldBody,
}

/// Whether the method is unary, or belongs to no service. In that case, [`call`] reports the error.
pub(super) fn may_be_unary(app: &App, method: (&str, &str)) -> bool {
    let shape = app.services.shape(method);
    !shape.takes_stream && !shape.gives_stream
}

/// Handles one unary call that arrived on a stream of calls.
pub(super) fn call<'a>(
    app: &'a App,
    method: (&'a str, &'a str),
    deadline: Deadline,
    request: tonic::Request<Bytes>,
) -> BoxFuture<'a, Result<Bytes, Status>> {
    Box::pin(async move {
        check(app, method).map_err(|error| status_of(&error))?;
        let caller = caller(request.metadata(), deadline)?;
        app.services.call(method, request.into_inner(), caller).await.map_err(status_of_call)
    })
}

/// Reads the request id and the consistency from a request's metadata.
fn caller(metadata: &MetadataMap, deadline: Deadline) -> Result<Caller, Status> {
    let entry = |name| metadata.get(name).map(AsciiMetadataValue::as_bytes);
    let id = entry(REQUEST_ID_METADATA).and_then(request_id);
    let consistency = entry(consistency::HEADER).map(consistency::parse).transpose();
    let consistency = consistency.map_err(|error| status_of(&error))?;
    Ok(Caller { id, within: deadline.time_left(), consistency })
}

impl StreamingService<Bytes> for ServiceCall {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = Ready<Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Self::Future {
        let caller = match caller(request.metadata(), self.deadline) {
            Ok(caller) => caller,
            Err(status) => return ready(Err(status)),
        };
        let (services, deadline, held) =
            (self.app.services.clone(), self.deadline, self.held.clone());
        let (service, method) = (self.service.clone(), self.method.clone());
        let app = self.app.clone();
        let reply = async move {
            let requests = request.into_inner().map(|message| {
                // A message stays in memory only until its call finishes, and few calls run at a
                // time.
                held.release();
                check(&app, (&service, &method)).map_err(|error| status_of(&error))?;
                message
            });
            let calling = services.call_each((&service, &method), requests, caller);
            match deadline.limit(calling).await {
                Ok(reply) => reply.map_err(status_of_call),
                Err(error) => Err(status_of(&error)),
            }
        };
        ready(Ok(tonic::Response::new(stream::once(reply).boxed())))
    }
}

impl ServerStreamingService<Bytes> for ServiceCall {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = BoxFuture<'static, Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let (services, caller) =
            (self.app.services.clone(), caller(request.metadata(), self.deadline));
        let (service, method) = (self.service.clone(), self.method.clone());
        let (app, deadline) = (self.app.clone(), self.deadline);
        Box::pin(async move {
            let replies = services.call_stream((&service, &method), request.into_inner(), caller?);
            let replies = replies.await.map_err(status_of_call)?;
            let replies = guarded(app, (&service, &method), deadline, replies)
                .map(|reply| reply.map_err(|error| status_of(&error))?.map_err(status_of_call));
            Ok(tonic::Response::new(replies.boxed()))
        })
    }
}

impl UnaryService<Bytes> for ServiceCall {
    type Response = Bytes;
    type Future = BoxFuture<'static, Result<tonic::Response<Bytes>, Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let (services, caller) =
            (self.app.services.clone(), caller(request.metadata(), self.deadline));
        let (service, method) = (self.service.clone(), self.method.clone());
        Box::pin(async move {
            let reply = services.call((&service, &method), request.into_inner(), caller?).await;
            reply.map(tonic::Response::new).map_err(status_of_call)
        })
    }
}

fn status_of_call(error: CallError) -> Status {
    let message = shortened(error.to_string());
    let (code, name, actor) = match error {
        CallError::Node(error) => return status_of(&error),
        CallError::Refused(status) => {
            let (code, message, details) =
                (status.code(), shortened(status.message().to_owned()), status.details().to_vec());
            let metadata = metadata("refused", Actor::Fix);
            return Status::with_details_and_metadata(code, message, details.into(), metadata);
        }
        CallError::Unknown { .. } => (Code::Unimplemented, "unknown-method", Actor::Fix),
        _ => (Code::Internal, "service-failed", Actor::Operator),
    };
    Status::with_metadata(code, message, metadata(name, actor))
}

/// A codec that passes encoded messages through unchanged.
#[derive(Debug, Clone, Copy)]
struct PassThroughCodec;

impl Codec for PassThroughCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for PassThroughCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(message);
        Ok(())
    }
}

impl Decoder for PassThroughCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
