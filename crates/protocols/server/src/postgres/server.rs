//! Accepts connections on the PostgreSQL protocol port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use breccia_activity::trace;
use breccia_node::{LocalConnections, Node};
use breccia_postgres::{Front, TOO_MANY_CONNECTIONS};
use breccia_sql::Sql;
use breccia_types::limits::SHUTDOWN_GRACE;
use futures::future::{BoxFuture, FutureExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::backend::{FrontConnections, NodeBackend};
use super::temporary::Temporaries;
use crate::http;
use crate::sockets::{Accepted, Port};
use crate::stream::{PostgresStream, Tls};

/// The PostgreSQL protocol of one node, on a port of its own.
pub struct Server {
    front: Front,
    port: Port,
    address: SocketAddr,
    tls: Arc<Tls>,
    /// The node reaches the connections for as long as this exists.
    offered: Arc<dyn LocalConnections>,
    temporaries: Arc<Temporaries>,
}

impl Server {
    /// Creates a server with the certificate and the limits of the node's HTTP server, which must
    /// then be created from `http`. The queries of both servers wait in the same queues, and
    /// `/metrics` reports both. Connections wait until [`Server::run`] is called.
    ///
    /// # Errors
    /// If the listener's address cannot be read.
    pub fn over(listener: TcpListener, node: &Node, http: &mut http::Config) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let sql = Sql::new(node.clone(), http.extensions.functions(node.clone()), http.sql);
        let backend = Arc::new(NodeBackend::new(node.clone(), sql.clone(), http.connections_max));
        let temporaries = Arc::clone(&backend.temporaries);
        let front = Front::new(backend, node.request_memory().clone());
        http.extensions.sql = Some(sql);
        http.collectors.push(Box::new(front.metrics().clone()));
        let offered: Arc<dyn LocalConnections> = Arc::new(FrontConnections(front.clone()));
        node.cluster().offer_connections(&offered);
        Ok(Self {
            offered,
            temporaries,
            front,
            port: Port::new(listener, http.connections_max, TOO_MANY_CONNECTIONS),
            address,
            tls: Arc::new(Tls::for_postgres(http.tls.clone(), node.clone())),
        })
    }

    /// The address that the server listens on.
    #[must_use]
    pub const fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Serves until the token is canceled. The server then stops accepting connections, and closes
    /// each connection when its transaction has ended, or after `SHUTDOWN_GRACE` at the latest.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let Self { front, mut port, address, tls, offered, temporaries } = self;
        Box::pin(async move {
            tracing::info!(%address, "serving the PostgreSQL protocol");
            let mut connections = JoinSet::new();
            let mut sweeping = Box::pin(temporaries.sweep());
            loop {
                let accepted = tokio::select! {
                    () = &mut sweeping => break,
                    () = stop.cancelled() => break,
                    accepted = port.accept() => accepted,
                    Some(_) = connections.join_next() => continue,
                };
                let Some(Accepted { stream, peer, slot }) = accepted else {
                    front.metrics().on_refused();
                    continue;
                };
                let serving = front.serve(Box::new(PostgresStream::new(stream, &tls)), peer, &stop);
                connections.spawn(trace::scope(serving).map(move |()| drop(slot)));
            }
            drop((port, sweeping));
            let ended = async { while connections.join_next().await.is_some() {} };
            if timeout(SHUTDOWN_GRACE, ended).await.is_err() {
                tracing::warn!("connections were still open at the end of the grace period");
            }
            drop(offered);
        })
    }
}
