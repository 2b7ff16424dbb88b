//! What a client is told when it is made.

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
    /// How nodes prove who they are; not at all if `None`.
    pub(crate) tls: Option<Trust>,
}

impl Config {
    /// Reads `host:port`, with or without `http://`. With `https://` all nodes are asked by TLS.
    fn read_address(&mut self, text: &str) -> Result<Address, Error> {
        if text.starts_with("https://") {
            self.tls.get_or_insert_with(Trust::of_system);
        }
        read_address(text)
    }
}

/// Makes a [`Client`] with other limits than the defaults.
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
    /// How long a request may take that does not say itself; see
    /// [`Request::deadline`](crate::Request::deadline). 30 s by default.
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.0.deadline = deadline;
        self
    }

    /// How long connecting to a node may take before another is asked; 2 s by default.
    pub const fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.0.connect_timeout = timeout;
        self
    }

    /// How often a request is sent at most, the first time included. By default only the
    /// deadline ends the retries; 1 turns them off.
    pub const fn tries_max(mut self, tries: u32) -> Self {
        self.0.tries_max = tries;
        self
    }

    /// Signs in with a token, such as `breccia token USER` makes.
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

    /// Connects with TLS, and trusts nodes that present one of these certificates, in PEM form, or a certificate
    /// that one of them has issued. Without this, addresses with `https://` use the system's certificates.
    pub fn trust(mut self, certificates: impl AsRef<[u8]>) -> Self {
        self.0.tls = Some(Trust::of_pem(certificates.as_ref()));
        self
    }

    /// Asks the nodes at `addresses`, in no order, what the cluster looks like. The others
    /// are found by that; name some more than one, in case one of them is down.
    ///
    /// # Errors
    /// [`Error::NoAddress`], [`Error::InvalidAddress`], or that of the last node asked when
    /// none answers within the deadline.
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

    /// Connects to the node at `address`, and sends all requests to it; what is not its own it
    /// forwards. This is for nodes behind a proxy or a tunnel, and for questions to a certain
    /// node, such as [`Client::status`]. The path of a node's `admin.sock` is an address, too.
    ///
    /// # Errors
    /// [`Error::InvalidAddress`], or [`Error::Unreachable`] if nothing listens there.
    pub async fn connect_to(mut self, address: &str) -> Result<Client, Error> {
        let address = self.0.read_address(address)?;
        let node = Node::reached(address, &self.0).await?;
        Ok(Client::new(Arc::new(Cluster::of_one(self.0, node))))
    }
}
