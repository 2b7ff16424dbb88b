//! Accepts connections on the HTTP port and on the admin socket, and serves each in a task.

use std::net::IpAddr;
use std::sync::Arc;

use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::connection::{ConnectionContext, serve};
use crate::sockets::{ACCEPT_PAUSE, Accepted, Port};
use crate::stream::{Stream, Tls};

/// The response to a client that connects while too many connections are open.
pub(crate) const TOO_MANY_CONNECTIONS: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    content-type: text/plain; charset=utf-8\r\n\
    content-length: 44\r\n\
    retry-after: 1\r\n\
    connection: close\r\n\r\n\
    too many connections are open; retry later.\n";

/// The IP address that a request comes from.
#[derive(Clone, Copy)]
pub(crate) struct ClientAddress(pub(crate) IpAddr);

/// Serves a port until the service stops and its connections have ended. Dropping the future closes
/// all connections.
pub(crate) async fn serve_port(mut port: Port, tls: Arc<Tls>, service: ConnectionContext) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = service.stop.cancelled() => break,
            accepted = port.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let Some(Accepted { stream, peer, slot }) = accepted else { continue };
        let origin = ClientAddress(peer.ip().to_canonical());
        let serving = serve(Stream::new(stream, &tls), Some(origin), service.clone());
        connections.spawn(async move {
            serving.await;
            drop(slot);
        });
    }
    drop(port);
    while connections.join_next().await.is_some() {}
}

/// Serves the admin socket like [`serve_port`]. Its connections are not limited, so that the owner
/// of a node can always reach it.
pub(crate) async fn serve_admin_socket(listener: UnixListener, service: ConnectionContext) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = service.stop.cancelled() => break,
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, _)) => drop(connections.spawn(serve(stream, None, service.clone()))),
            Err(error) => {
                tracing::debug!(%error, "cannot accept connections on the admin socket");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}
