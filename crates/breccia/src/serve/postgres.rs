//! The PostgreSQL port, which refuses connections until its node is open.
//!
//! A node can wait for its cluster indefinitely. A client with several hosts tries the next one if
//! its connection is refused, but by default it waits without a timeout once it is connected.

use std::net::SocketAddr;

use anyhow::Result;
use breccia_node::Node;
use breccia_server::{http, postgres};
use futures::FutureExt;
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::serve::listeners::{cannot_listen, reserve};

const FLAG: &str = "--postgres";
/// The number of connections that may wait to be accepted.
const BACKLOG: u32 = 1_024;

/// A socket that is bound, but does not listen yet.
pub(super) struct PostgresPort(TcpSocket);

impl PostgresPort {
    pub(super) fn bind(address: SocketAddr) -> Result<Self> {
        Ok(Self(reserve(FLAG, address)?))
    }

    /// Starts the front end, and returns its address.
    pub(super) fn serve(
        self,
        node: &Node,
        http: &mut http::Config,
        front_ends: &mut JoinSet<Result<()>>,
        stop: &CancellationToken,
    ) -> Result<SocketAddr> {
        let address = self.0.local_addr()?;
        let listener =
            self.0.listen(BACKLOG).map_err(|error| cannot_listen(FLAG, address, &error))?;
        front_ends.spawn(postgres::Server::over(listener, node, http)?.run(stop.clone()).map(Ok));
        Ok(address)
    }
}
