//! Serves one HTTP connection, and closes it if its client holds resources without using them.

mod activity;
mod socket;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::{Request, Response, Version};
use breccia_node::Node;
use breccia_resources::memory::{Account, STALLED_AFTER, charge_reads_to};
use breccia_types::AccessMode;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

pub(crate) use self::activity::Activity;
use self::activity::Watchdog;
use self::socket::{ClientSocket, WatchedSocket};
use super::admission::RequestMemory;
use super::limits::{CONNECTION_WINDOW_BYTES, HEAD_BYTES_MAX, STREAM_WINDOW_BYTES};
use super::listener::ClientAddress;
use super::response::ChargedBody;

/// Bytes of a response that hyper buffers before it stops asking for more. For HTTP/1.1, hyper has
/// one setting for this and for the head of a request.
const BUFFER_BYTES: usize = HEAD_BYTES_MAX;

/// The state that all connections of a listener share.
#[derive(Clone)]
pub(crate) struct ConnectionContext {
    pub(crate) router: Router,
    pub(crate) node: Node,
    /// When this token is canceled, connections finish their requests and close.
    pub(crate) stop: CancellationToken,
}

/// Serves a connection until it ends.
pub(crate) async fn serve(
    socket: impl ClientSocket,
    origin: Option<ClientAddress>,
    service: ConnectionContext,
) {
    let ConnectionContext { router, node, stop } = service;
    let activity = Arc::new(Activity::default());
    let socket = TokioIo::new(WatchedSocket::new(socket, Arc::clone(&activity)));
    let requests = service_fn(|mut request: Request<Incoming>| {
        if let Some(origin) = origin {
            request.extensions_mut().insert(ConnectInfo(origin));
        }
        let account = Account::new(node.request_memory(), 0);
        respond(router.clone(), request, account, Arc::clone(&activity))
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(BUFFER_BYTES);
    builder
        .http2()
        .max_send_buf_size(BUFFER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let mut connection = pin!(builder.serve_connection(socket, requests));

    let is_remote = origin.is_some_and(|ClientAddress(address)| !address.is_loopback());
    let mut watchdog = Watchdog::new(Instant::now());
    let mut checks = interval_at(Instant::now() + STALLED_AFTER, STALLED_AFTER);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stopped = pin!(stop.cancelled());
    let mut is_stopping = false;
    loop {
        tokio::select! {
            biased;
            ended = connection.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "a connection failed");
                }
                return;
            }
            () = stopped.as_mut(), if !is_stopping => {
                is_stopping = true;
                connection.as_mut().graceful_shutdown();
            }
            _ = checks.tick() => {
                let must_sign_in = is_remote && node.access().access_mode() == AccessMode::Required;
                if let Some(reason) = watchdog.check(activity.observe(must_sign_in), Instant::now()) {
                    let client = origin.map(|ClientAddress(address)| address);
                    tracing::debug!(?client, ?reason, "closing a connection");
                    return;
                }
            }
        }
    }
}

/// Runs one request. Its memory stays charged to `account` until the response has been sent.
async fn respond(
    mut router: Router,
    mut request: Request<Incoming>,
    account: Account,
    activity: Arc<Activity>,
) -> Result<Response<ChargedBody>, Infallible> {
    activity.on_request(&account, request.version() == Version::HTTP_2);
    let reads = Arc::new(account.reservation());
    let memory = RequestMemory::new(&account, activity);
    request.extensions_mut().insert(memory.clone());
    let responding = tonic::codegen::Service::call(&mut router, request);
    let response = charge_reads_to(Arc::clone(&reads), responding).await?;
    Ok(response.map(|body| ChargedBody::new(body, memory, reads)))
}
