//! Accepts connections on the Redis protocol port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use breccia_node::Node;
use breccia_redis::front::metrics::Metrics;
use breccia_redis::front::{Front, Options};
use breccia_types::limits::SHUTDOWN_GRACE;
use futures::future::{BoxFuture, join_all};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::backend::NodeBackend;
use super::config::Config;
use crate::sockets::{Accepted, Port};
use crate::stream::{Stream, Tls};

/// The reply to a client that connects while too many connections are open.
const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";
/// The reply to a plain-text client when TLS is required.
const NO_TLS: &[u8] = b"-ERR this port requires TLS, as in redis-cli --tls\r\n";

/// The Redis protocol of one node, on a port of its own.
///
/// ```no_run
/// # async fn example(node: breccia_node::Node) -> std::io::Result<()> {
/// use breccia_server::resp;
/// use tokio_util::sync::CancellationToken;
///
/// let address = ([127, 0, 0, 1], 6379).into();
/// let server = resp::Server::bind(node, resp::Config::new(address)).await?;
/// println!("redis-cli -p {}", server.local_addr().port());
/// server.run(CancellationToken::new()).await
/// # }
/// ```
pub struct Server {
    main: Endpoint,
    standalone: Option<Endpoint>,
    tls: Arc<Tls>,
    connections_max: usize,
}

/// A listening port, and the front end that serves its clients.
struct Endpoint {
    front: Front,
    port: Port,
    address: SocketAddr,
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
        let tls = Arc::new(Tls::new(config.tls.clone(), &[], node.clone(), NO_TLS));
        let Config { is_advertised, keys_of, extensions, connections_max, .. } = config;
        let options = Options { fsync: node.reports().status().fsync, is_advertised, keys_of };
        let front = Front::new(NodeBackend::for_strangers(node, &extensions), options);
        let main = Endpoint::new(front, listener, connections_max)?;
        Ok(Self { main, standalone: None, tls, connections_max })
    }

    /// Adds names under which Sentinel clients find their master, besides `breccia` and `mymaster`.
    #[must_use]
    pub fn with_sentinel_names(mut self, names: &[String]) -> Self {
        for endpoint in [&mut self.main].into_iter().chain(&mut self.standalone) {
            endpoint.front = endpoint.front.clone().with_master_names(names);
        }
        self
    }

    /// Adds the standalone endpoint: a second port, on which the cluster presents itself as a single
    /// Redis server. Its database 0 is the table `redis:0`. `advertised` is the `host:port` at which
    /// Sentinel clients are told to reach it.
    ///
    /// # Errors
    /// If the listener's address cannot be read.
    pub fn with_standalone(self, listener: TcpListener, advertised: String) -> io::Result<Self> {
        let front = self.main.front.standalone(advertised);
        let standalone = Some(Endpoint::new(front, listener, self.connections_max)?);
        Ok(Self { standalone, ..self })
    }

    /// The address that the server listens on.
    #[must_use]
    pub const fn local_addr(&self) -> SocketAddr {
        self.main.address
    }

    /// The address of the standalone endpoint, if the server has one.
    #[must_use]
    pub fn standalone_addr(&self) -> Option<SocketAddr> {
        self.standalone.as_ref().map(|endpoint| endpoint.address)
    }

    /// Returns a handle to the server's metrics, which can be read at any time.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.main.front.metrics().clone()
    }

    /// Serves until the token is canceled. The server then stops accepting connections, and closes
    /// each connection when its current commands have finished. After `SHUTDOWN_GRACE`, it closes
    /// the remaining connections.
    ///
    /// # Errors
    /// None at present. A failed connection does not stop the server.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            let endpoints = [self.main].into_iter().chain(self.standalone);
            join_all(endpoints.map(|endpoint| endpoint.run(&self.tls, &stop))).await;
            Ok(())
        })
    }
}

impl Endpoint {
    fn new(front: Front, listener: TcpListener, connections_max: usize) -> io::Result<Self> {
        let address = listener.local_addr()?;
        Ok(Self { front, port: Port::new(listener, connections_max, TOO_MANY_CLIENTS), address })
    }

    async fn run(mut self, tls: &Arc<Tls>, stop: &CancellationToken) {
        tracing::info!(address = %self.address, "serving the Redis protocol");
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => break,
                accepted = self.port.accept() => accepted,
                Some(_) = connections.join_next() => continue,
            };
            match accepted.map(|accepted| self.connection(accepted, tls, stop)) {
                Some(Ok(connection)) => drop(connections.spawn(connection)),
                Some(Err(error)) => tracing::debug!(%error, "a connection failed"),
                None => self.front.metrics().on_refused(),
            }
        }
        drop(self.port);
        let ended = async { while connections.join_next().await.is_some() {} };
        if timeout(SHUTDOWN_GRACE, ended).await.is_err() {
            tracing::warn!("connections were still open at the end of the grace period");
            connections.abort_all();
        }
    }

    fn connection(
        &self,
        Accepted { stream, peer, slot }: Accepted,
        tls: &Arc<Tls>,
        stop: &CancellationToken,
    ) -> io::Result<impl Future<Output = ()> + use<>> {
        let addresses = (peer, stream.local_addr()?);
        let serving = self.front.serve(Box::new(Stream::new(stream, tls)), addresses, stop);
        Ok(async move {
            serving.await;
            drop(slot);
        })
    }
}
