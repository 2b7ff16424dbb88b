//! Answers health checks on the HTTP port while the node is still waiting for its cluster.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::http::Request;
use axum::response::{IntoResponse, Response};
use breccia_node::StartingKeys;
use breccia_types::{RequestError, ShardId};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;

use super::cors::Origin;
use super::grpc;
use super::middleware::adapt_to_browsers;
use super::rest::{Problem, render_problems};
use crate::sockets::ACCEPT_PAUSE;
use crate::stream::HANDSHAKE;
use crate::tls::{self, Certificate};

/// Connections wait for this long, because most nodes are ready by then.
const QUIET_FOR: Duration = Duration::from_secs(1);
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(5);
const REASON: &str = "the node is starting; its log says what it is waiting for";

/// Reports that the node is live but not ready, and rejects other requests, until the future is
/// dropped. TLS clients get the configured certificate, or else one from `keys`.
pub async fn answer_while_starting(
    listener: &TcpListener,
    configured: Option<Certificate>,
    keys: StartingKeys,
) -> Infallible {
    answer_while_starting_with_cors(listener, configured, keys, &[]).await
}

/// Like [`answer_while_starting`], and lets the pages of `cors_origins` read the responses, so that
/// their watches keep reconnecting.
pub async fn answer_while_starting_with_cors(
    listener: &TcpListener,
    configured: Option<Certificate>,
    keys: StartingKeys,
    cors_origins: &[Origin],
) -> Infallible {
    let (mut connections, certificates) = (JoinSet::new(), Arc::new((configured, keys)));
    sleep(QUIET_FOR).await;
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => {
                    let serving = serve(stream, Arc::clone(&certificates), cors_origins.to_vec());
                    connections.spawn(timeout(CONNECTION_TIME_MAX, serving));
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

async fn serve(
    stream: TcpStream,
    certificates: Arc<(Option<Certificate>, StartingKeys)>,
    cors_origins: Vec<Origin>,
) -> Option<()> {
    let mut first = [0];
    stream.peek(&mut first).await.ok()?;
    let stream = if first == [HANDSHAKE] {
        let shown = match &*certificates {
            (Some(configured), _) => configured.shown(),
            (None, keys) => keys.certificate_at(stream.local_addr().ok()?.ip().to_canonical())?,
        };
        Either::Left(tls::acceptor(shown, &[b"h2", b"http/1.1"]).ok()?.accept(stream).await.ok()?)
    } else {
        Either::Right(stream)
    };
    let service = service_fn(|request: Request<Incoming>| {
        let request = request.map(|_| Body::empty());
        let cors_origins = cors_origins.clone();
        let render = |request| render_problems(request, |request| ready(respond(&request)));
        async move { Ok::<_, Infallible>(adapt_to_browsers(&cors_origins, request, render).await) }
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().keep_alive(false);
    builder.serve_connection(TokioIo::new(stream), service).await.ok()
}

fn respond(request: &Request<Body>) -> Response {
    if grpc::is_grpc(request.headers()) {
        let error =
            RequestError::ShardUnavailable { shard: ShardId::META, reason: REASON.to_owned() };
        return grpc::status_of(&error).into_http();
    }
    match request.uri().path() {
        "/health/live" => Json(serde_json::json!({ "status": "live" })).into_response(),
        _ => Problem::not_ready(REASON.to_owned()).into_response(),
    }
}
