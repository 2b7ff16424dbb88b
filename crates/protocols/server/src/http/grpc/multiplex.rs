//! The gRPC service `Multiplex`, which runs many independent calls on one stream.
//!
//! One task reads the stream, and each of its messages gets a task that runs the message's calls.
//! Calls therefore finish even if the client does not read their results.

mod call;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use breccia_api::multiplex::{CALLS_MAX, MESSAGE_BYTES_TARGET, REQUEST_BYTES_MAX};
use breccia_api::v1;
use breccia_resources::memory::{Account, Reservation};
use breccia_types::{AccessMode, RequestError};
use bytes::{BufMut, Bytes};
use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered, StreamExt};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinSet, yield_now};
use tokio_util::task::AbortOnDropHandle;
use tonic::codec::Codec;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;

use super::wire::invalid;
use super::{CONTENT_TYPE, busy, status_of};
use crate::http::admission::{HeldBody, RequestMemory};
use crate::http::app::App;

/// The compression flag and the length that precede a gRPC message.
const PREFIX_BYTES: usize = 5;

/// The reading side of a stream.
struct Reader {
    app: App,
    input: Streaming<v1::CallsRequest>,
    held: HeldBody,
    /// The mode in which the caller was authenticated.
    access_mode: AccessMode,
    /// A permit for each call that may be running or waiting to be sent.
    places: Arc<Semaphore>,
    outbox: Outbox,
}

/// Where calls put their results.
#[derive(Clone)]
struct Outbox {
    /// Bounded by [`Reader::places`].
    results: UnboundedSender<Finished>,
    /// The stream's account. Charging results to it exposes a client that does not read.
    account: Account,
}

/// A result that has not been sent yet.
struct Finished {
    result: v1::MultiplexedResult,
    memory: Reservation,
    _place: OwnedSemaphorePermit,
}

/// The route does not use tonic's encoder, whose buffer would keep the size of the largest response
/// for as long as the stream is open.
pub(super) fn router(app: &App) -> Router {
    Router::new().route("/breccia.v1.Multiplex/Calls", post(open)).with_state(app.clone())
}

async fn open(app: App, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let decoder = ProstCodec::<v1::CallsResponse, v1::CallsRequest>::default().decoder();
    let (results, finished) = unbounded_channel();
    let reader = Reader {
        input: Streaming::new_request(decoder, body, None, Some(REQUEST_BYTES_MAX)),
        held: HeldBody::of(&head.extensions),
        access_mode: app.node.access().access_mode(),
        places: Arc::new(Semaphore::new(CALLS_MAX)),
        outbox: Outbox { results, account: RequestMemory::account_of(&head.extensions, &app) },
        app,
    };
    let reading = AbortOnDropHandle::new(tokio::spawn(reader.run()));
    let messages = stream::unfold(finished, async |mut finished| {
        next_message(&mut finished).await.map(|message| (Frame::data(message), finished))
    });
    let end = stream::once(async {
        let status = reading.await.unwrap_or_else(|_| aborted());
        let mut trailers = HeaderMap::new();
        // Only metadata that is invalid in a header can fail, and these statuses have none.
        let _valid = status.add_header(&mut trailers);
        Frame::trailers(trailers)
    });
    let body = Body::new(StreamBody::new(messages.chain(end).map(Ok::<_, Infallible>)));
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], body).into_response()
}

/// Waits for a result, and encodes it together with the others that are ready.
async fn next_message(finished: &mut UnboundedReceiver<Finished>) -> Option<Bytes> {
    let mut next = Some(finished.recv().await?);
    // Other calls may be about to finish.
    yield_now().await;
    let (mut message, mut bytes) = (v1::CallsResponse::default(), 0);
    while let Some(Finished { result, memory, .. }) = next {
        bytes += memory.bytes();
        message.results.push(result);
        next = (bytes < MESSAGE_BYTES_TARGET).then(|| finished.try_recv().ok()).flatten();
    }
    let length = message.encoded_len();
    let mut encoded = Vec::with_capacity(PREFIX_BYTES + length);
    encoded.put_u8(0);
    encoded.put_u32(u32::try_from(length).ok()?);
    message.encode(&mut encoded).ok()?;
    Some(encoded.into())
}

/// The status of a stream whose calls may have started without finishing. It has no error code.
fn aborted() -> Status {
    Status::internal("a call on the stream failed unexpectedly")
}

impl Reader {
    /// Starts calls until the stream must end, waits for them, and returns the stream's status.
    fn run(mut self) -> BoxFuture<'static, Status> {
        Box::pin(async move {
            let (closing, mut tasks) = (self.app.closing.clone(), JoinSet::new());
            let starting = async {
                loop {
                    match self.next_calls().await {
                        Ok(calls) => drop(tasks.spawn(calls)),
                        Err(end) => return end,
                    }
                    while let Some(ended) = tasks.try_join_next() {
                        if ended.is_err() {
                            return aborted();
                        }
                    }
                }
            };
            let end = closing.run_until_cancelled(starting).await;
            while let Some(ended) = tasks.join_next().await {
                if ended.is_err() {
                    return aborted();
                }
            }
            end.unwrap_or_else(|| status_of(&RequestError::ShuttingDown))
        })
    }

    /// Reads a message, and returns the work of its calls.
    ///
    /// # Errors
    /// The status with which the stream ends, which is OK at the end of its input.
    async fn next_calls(&mut self) -> Result<BoxFuture<'static, ()>, Status> {
        let mut calls = match self.input.message().await {
            Ok(Some(message)) => message.calls,
            Ok(None) => return Err(Status::new(Code::Ok, "")),
            Err(status) => return Err(self.held.overload().map_or(status, busy)),
        };
        // Each call reserves its own memory.
        self.held.release();
        self.check(calls.len()).map_err(|error| status_of(&error))?;
        let count = u32::try_from(calls.len()).unwrap_or(u32::MAX);
        let places = Arc::clone(&self.places).acquire_many_owned(count).await;
        let mut places = places.map_err(|_| aborted())?;
        for call in &mut calls {
            // Otherwise one slow call would keep the whole message in memory.
            call.request = Bytes::copy_from_slice(&call.request);
        }
        let (app, outbox) = (self.app.clone(), self.outbox.clone());
        Ok(Box::pin(async move {
            let placed = calls.into_iter().zip(std::iter::from_fn(|| places.split(1)));
            let running = placed.map(|(call, place)| outbox.fill(&app, call, place));
            running.collect::<FuturesUnordered<_>>().collect::<()>().await;
        }))
    }

    /// Checks that the stream may continue with a message of this many calls.
    fn check(&self, calls: usize) -> Result<(), RequestError> {
        if calls > CALLS_MAX {
            return Err(invalid("calls", &format!("a message can have at most {CALLS_MAX}")));
        }
        // An open cluster may ignore credentials, so the caller's identity may be unknown.
        if self.app.node.access().access_mode() != self.access_mode {
            let reason = "the cluster's access mode has changed; open a new stream".to_owned();
            return Err(RequestError::Unauthenticated { reason });
        }
        self.app.node.access().check_signed_in()
    }
}

impl Outbox {
    /// Runs a call, and queues its result.
    async fn fill(&self, app: &App, call: v1::MultiplexedCall, place: OwnedSemaphorePermit) {
        let id = call.id;
        let result = match call::run(app, call).await {
            Ok(response) => v1::MultiplexedResult { id, response, error: None },
            Err(status) => {
                v1::MultiplexedResult { id, response: Bytes::new(), error: Some(status.into()) }
            }
        };
        let memory = self.account.reservation();
        memory.set(result.encoded_len());
        // The client may have canceled the stream.
        let _sent = self.results.send(Finished { result, memory, _place: place });
    }
}
