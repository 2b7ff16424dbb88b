//! The server: one listener for gRPC, REST and metrics.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use breccia_node::{Identity, Node};
use breccia_types::limits::{CONNECTIONS_MAX, SHUTDOWN_GRACE};
use futures::future::BoxFuture;
use prometheus_client::collector::Collector;
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;

use super::app::{App, AppState};
use super::connection::ConnectionContext;
use super::listener::{TOO_MANY_CONNECTIONS, serve_admin_socket, serve_port};
use super::metrics::{Connections, Metrics};
use super::{console, grpc, middleware, rest, services};
use crate::sockets::Port;
use crate::stream::Tls;
use crate::{Certificate, Extensions};

/// The response to a plain-text client when TLS is required.
const NO_TLS: &[u8] = b"HTTP/1.1 426 Upgrade Required\r\n\
    content-type: text/plain; charset=utf-8\r\n\
    content-length: 29\r\n\
    upgrade: TLS/1.3, HTTP/1.1\r\n\
    connection: upgrade, close\r\n\r\n\
    this port requires https://.\n";

/// The configuration of the gRPC and REST server.
#[derive(Debug)]
pub struct Config {
    /// The address to listen on. Port 0 selects any free port.
    pub address: SocketAddr,
    /// The maximum number of open connections; further ones are rejected. A low limit on open files
    /// lowers this limit.
    pub connections_max: usize,
    /// The metrics of other front ends, to serve on `/metrics`. Their names get the prefix
    /// `breccia_`.
    pub collectors: Vec<Box<dyn Collector>>,
    /// The certificate to present to TLS clients, instead of one issued by the cluster's CA.
    pub tls: Option<Certificate>,
    /// The admin socket. Its clients need no credentials and have all permissions.
    pub admin: Option<UnixListener>,
    /// The extensions that the node was opened with.
    pub extensions: Extensions,
    /// The limits of SQL queries.
    #[cfg(feature = "sql")]
    pub sql: breccia_sql::Limits,
}

impl Config {
    /// Returns the default configuration for this address.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        Self {
            address,
            connections_max: CONNECTIONS_MAX,
            collectors: Vec::new(),
            tls: None,
            admin: None,
            extensions: Extensions::default(),
            #[cfg(feature = "sql")]
            sql: breccia_sql::Limits::default(),
        }
    }
}

/// gRPC, REST and metrics of one node on one port, over HTTP/1.1 and HTTP/2 with and without TLS.
pub struct Server {
    port: Port,
    tls: Arc<Tls>,
    node: Node,
    address: SocketAddr,
    router: Router,
    admin: Option<(UnixListener, Router)>,
    closing: CancellationToken,
    #[cfg(feature = "sql")]
    sql: breccia_sql::Sql,
}

impl Server {
    /// Binds the address. Connections wait until [`Server::run`] is called.
    ///
    /// # Errors
    /// If the address is in use, or does not belong to this machine.
    pub async fn bind(node: Node, config: Config) -> io::Result<Self> {
        Self::over(TcpListener::bind(config.address).await?, node, config)
    }

    /// Uses an existing listener, and ignores the address in the configuration. Connections wait
    /// until [`Server::run`] is called.
    ///
    /// # Errors
    /// If the listener's address cannot be read.
    pub fn over(listener: TcpListener, node: Node, config: Config) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let tls = Arc::new(Tls::new(config.tls, &[b"h2", b"http/1.1"], node.clone(), NO_TLS));
        let port = Port::new(listener, config.connections_max, TOO_MANY_CONNECTIONS);
        let connections = Connections {
            counts: Arc::clone(port.counts()),
            memory: node.request_memory().clone(),
        };
        #[cfg(feature = "functions")]
        let functions = config.extensions.functions(node.clone());
        let services = config.extensions.services(node.clone());
        let metrics = Metrics::new(&node, services.clone(), connections, config.collectors);
        #[cfg(feature = "sql")]
        node.passes().set_evaluator(Arc::new(breccia_statements::PassEvaluator));
        let app = App::new(AppState {
            services,
            page: config.extensions.page,
            cors_origins: config.extensions.cors_origins.into(),
            #[cfg(feature = "sql")]
            sql: config.extensions.sql.unwrap_or_else(|| {
                breccia_sql::Sql::new(node.clone(), functions.clone(), config.sql)
            }),
            #[cfg(feature = "sql")]
            statements: Arc::new(super::statements::StatementRunner::new(&node)),
            #[cfg(feature = "functions")]
            functions,
            node,
            metrics: Arc::new(metrics),
            admission: Arc::default(),
            closing: CancellationToken::new(),
        });
        let admin = config.admin.map(|listener| (listener, router(&app)));
        #[cfg(feature = "sql")]
        let sql = app.sql.clone();
        let app = app.at(app.node.asked_by(Identity::Anonymous));
        let closing = app.closing.clone();
        let node = app.node.clone();
        Ok(Self {
            port,
            tls,
            node,
            address,
            router: router(&app),
            admin,
            closing,
            #[cfg(feature = "sql")]
            sql,
        })
    }

    /// The address that the server listens on.
    #[must_use]
    pub const fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Serves until the token is canceled. The server then stops accepting connections, and waits
    /// up to `SHUTDOWN_GRACE` for the requests in flight.
    ///
    /// # Errors
    /// None at present. A failed connection does not stop the server.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            let Self { port, tls, node, address, router, admin, closing, .. } = self;
            #[cfg(feature = "sql")]
            let _warming = {
                let sql = self.sql;
                let warming = async move { sql.keep_columns_warm().await };
                let warming = node.reports().task_monitor().watch("column-cache", warming);
                tokio_util::task::AbortOnDropHandle::new(tokio::spawn(warming))
            };
            tracing::info!(%address, "serving gRPC and REST");
            let service =
                |router| ConnectionContext { router, node: node.clone(), stop: stop.clone() };
            let clients = serve_port(port, tls, service(router));
            let owner = async {
                if let Some((listener, router)) = admin {
                    serve_admin_socket(listener, service(router)).await;
                }
            };
            let too_late = async {
                stop.cancelled().await;
                closing.cancel();
                tokio::time::sleep(SHUTDOWN_GRACE).await;
            };
            tokio::select! {
                biased;
                () = too_late => {
                    tracing::warn!("requests were still in flight at the end of the grace period");
                }
                ((), ()) = async { tokio::join!(clients, owner) } => {}
            }
            Ok(())
        })
    }
}

/// Every route of every protocol.
fn router(app: &App) -> Router {
    let routes = grpc::router(app).merge(services::router(app)).merge(rest::router(app.clone()));
    routes
        .merge(console::router())
        .layer(from_fn_with_state((app.clone(), rest::rights()), middleware::handle))
        // Builds the handlers' services once, rather than for each request.
        .with_state(())
}
