//! The configuration of a client, and its builder.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;

use crate::client::Client;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::node::{Credentials, Node, read_address};
use crate::tls::Trust;
use crate::topology::Address;

const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) deadline: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) tries_max: u32,
    pub(crate) credentials: Credentials,
    /// The certificates to trust, or `None` to connect without TLS.
    pub(crate) tls: Option<Trust>,
}

impl Config {
    /// Whether the client may use addresses that it was not given. From this machine, they can lead
    /// to other servers, which must not receive credentials.
    pub(crate) const fn discovers_nodes(&self) -> bool {
        self.tls.is_some() || self.credentials.is_empty()
    }

    /// Parses `host:port`, with or without `http://`. An `https://` address enables TLS for all
    /// nodes.
    fn read_address(&mut self, text: &str) -> Result<Address, Error> {
        if text.starts_with("https://") {
            self.tls.get_or_insert_with(Trust::of_system);
        }
        read_address(text)
    }
}

/// Builds a [`Client`] with credentials, TLS or custom limits.
///
/// ```no_run
/// # async fn example() -> Result<(), breccia_client::Error> {
/// use std::time::Duration;
///
/// let client = breccia_client::Client::builder()
///     .deadline(Duration::from_secs(5))
///     .connect(["10.0.0.1:7400", "10.0.0.2:7400"])
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct ClientBuilder(Config);

impl Default for ClientBuilder {
    fn default() -> Self {
        Self(Config {
            deadline: REQUEST_DEADLINE_DEFAULT,
            connect_timeout: CONNECT_TIMEOUT_DEFAULT,
            tries_max: u32::MAX,
            credentials: Credentials::default(),
            tls: None,
        })
    }
}

impl ClientBuilder {
    /// Sets the deadline for requests that do not set their own with
    /// [`Request::deadline`](crate::Request::deadline). The default is 30 s.
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.0.deadline = deadline;
        self
    }

    /// Sets how long connecting to a node may take before the client tries another. The default is
    /// 2 s.
    pub const fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.0.connect_timeout = timeout;
        self
    }

    /// Sets the maximum number of attempts per request, including the first. By default, only the
    /// deadline limits retries. A value of 1 disables retries.
    pub const fn tries_max(mut self, tries: u32) -> Self {
        self.0.tries_max = tries;
        self
    }

    /// Signs in with a token, such as one from `breccia token USER`.
    pub fn token(mut self, token: impl AsRef<str>) -> Self {
        self.0.credentials = Credentials::new(&format!("Bearer {}", token.as_ref()));
        self
    }

    /// Signs in with a user's name and password.
    pub fn password(mut self, user: &str, password: &str) -> Self {
        let pair = STANDARD.encode(format!("{user}:{password}"));
        self.0.credentials = Credentials::new(&format!("Basic {pair}"));
        self
    }

    /// Connects with TLS, and trusts nodes that present one of these PEM certificates or a
    /// certificate issued by one of them. Without this option, `https://` addresses use the
    /// system's certificates.
    pub fn trust(mut self, certificates: impl AsRef<[u8]>) -> Self {
        self.0.tls = Some(Trust::of_pem(certificates.as_ref()));
        self
    }

    /// Connects to a cluster. The client fetches the topology from any of the nodes at `addresses`,
    /// and discovers the other nodes from it. Give more than one address, in case a node is down.
    /// With credentials but without TLS, the client uses only the nodes at `addresses`.
    ///
    /// # Errors
    /// [`Error::NoAddress`], [`Error::InvalidAddress`], or the error of the last attempt if no node
    /// responds before the deadline.
    pub async fn connect<A: AsRef<str>>(
        mut self,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Client, Error> {
        let given: Result<Vec<_>, _> = {
            let addresses = addresses.into_iter();
            addresses.map(|address| self.0.read_address(address.as_ref())).collect()
        };
        let deadline = self.0.deadline;
        let cluster = Arc::new(Cluster::new(self.0, given?));
        cluster.learn(deadline).await?;
        Ok(Client::new(cluster))
    }

    /// Connects to the node at `address` and sends all requests to it. The node forwards requests
    /// to other nodes as needed. Use this for a node behind a proxy or tunnel, or to query a
    /// specific node, as with [`Client::status`]. The address can also be the path of a node's
    /// `admin.sock`.
    ///
    /// # Errors
    /// [`Error::InvalidAddress`], or [`Error::Unreachable`] if nothing listens there.
    pub async fn connect_to(mut self, address: &str) -> Result<Client, Error> {
        let address = self.0.read_address(address)?;
        let node = Node::reached(address, &self.0).await?;
        Ok(Client::new(Arc::new(Cluster::of_one(self.0, node))))
    }

    /// Creates a client that sends all requests to the first of these nodes, and moves on to the
    /// next whenever its node fails. The nodes must belong to one cluster. The client discovers no
    /// others, and connects at its first request.
    ///
    /// # Errors
    /// [`Error::InvalidAddress`].
    pub fn connect_in_turn<A: AsRef<str>>(
        mut self,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Client, Error> {
        let given = addresses.into_iter().map(|address| self.0.read_address(address.as_ref()));
        let given = given.collect::<Result<_, _>>()?;
        Ok(Client::new(Arc::new(Cluster::in_turn(self.0, given))))
    }
}
