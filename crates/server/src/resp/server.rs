//! Accepts connections on the Redis protocol port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use breccia_node::Node;
use breccia_redis::front::metrics::Metrics;
use breccia_redis::front::{Front, Options};
use breccia_types::limits::SHUTDOWN_GRACE;
use futures::future::BoxFuture;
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
    front: Front,
    port: Port,
    tls: Arc<Tls>,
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
        let address = listener.local_addr()?;
        let port = Port::new(listener, config.connections_max, TOO_MANY_CLIENTS);
        let tls = Arc::new(Tls::new(config.tls.clone(), &[], node.clone(), NO_TLS));
        let Config { is_advertised, keys_of, extensions, .. } = config;
        let options = Options { fsync: node.status().fsync, is_advertised, keys_of };
        let front = Front::new(NodeBackend::for_strangers(node, &extensions), options);
        Ok(Self { front, port, tls, address })
    }

    /// The address that the server listens on.
    #[must_use]
    pub const fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Returns a handle to the server's metrics, which can be read at any time.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.front.metrics().clone()
    }

    /// Serves until the token is canceled. The server then stops accepting connections, and closes
    /// each connection when its current commands have finished. After `SHUTDOWN_GRACE`, it closes
    /// the remaining connections.
    ///
    /// # Errors
    /// None at present. A failed connection does not stop the server.
    pub fn run(mut self, stop: CancellationToken) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            tracing::info!(address = %self.address, "serving the Redis protocol");
            let mut connections = JoinSet::new();
            loop {
                let accepted = tokio::select! {
                    () = stop.cancelled() => break,
                    accepted = self.port.accept() => accepted,
                    Some(_) = connections.join_next() => continue,
                };
                match accepted.map(|accepted| self.connection(accepted, &stop)) {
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
            Ok(())
        })
    }

    fn connection(
        &self,
        Accepted { stream, peer, slot }: Accepted,
        stop: &CancellationToken,
    ) -> io::Result<impl Future<Output = ()> + use<>> {
        let addresses = (peer, stream.local_addr()?);
        let serving = self.front.serve(Box::new(Stream::new(stream, &self.tls)), addresses, stop);
        Ok(async move {
            serving.await;
            drop(slot);
        })
    }
}
