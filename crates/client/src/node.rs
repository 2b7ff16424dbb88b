//! A connection to one node.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use breccia_api::CLUSTER_METADATA;
use breccia_api::v1::admin_client::AdminClient;
use breccia_api::v1::functions_client::FunctionsClient;
use breccia_api::v1::import_client::ImportClient;
use breccia_api::v1::key_value_client::KeyValueClient;
use breccia_api::v1::parameterized_sql_client::ParameterizedSqlClient;
use breccia_api::v1::sql_client::SqlClient;
use breccia_api::v1::tables_client::TablesClient;
use breccia_types::limits::HTTP_BODY_BYTES_MAX;
use parking_lot::Mutex;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::config::Config;
use crate::error::Error;
use crate::multiplex::Multiplexer;
use crate::topology::Address;

/// The keepalive interval and timeout of a connection that is waiting for a response. A node that
/// disappears silently is detected after their sum.
const PROBES: Probes = Probes { every: Duration::from_secs(1), within: Duration::from_secs(3) };
/// The keepalive settings when there is no other node to fail over to.
const PATIENT_PROBES: Probes =
    Probes { every: Duration::from_secs(10), within: Duration::from_secs(20) };
/// The flow-control window of a stream, which is no larger than a page of a scan.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The maximum number of watches on one connection. A node accepts 200 streams per connection, and
/// may still count some that the client has closed.
const WATCHES_PER_CONNECTION_MAX: u32 = 150;
/// The flow-control window of a watch. The window of its connection has room for those of all its
/// watches, so a watch that is not read delays no other.
const WATCH_WINDOW_BYTES: u32 = 64 << 10;

#[derive(Clone, Copy)]
struct Probes {
    every: Duration,
    within: Duration,
}

/// A node. The connection is opened on first use, and reopened after it is lost.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) address: Address,
    /// Shared, because a node is cloned for each attempt, and a channel is expensive to clone.
    connection: Arc<Connection>,
    watches: Arc<WatchConnections>,
    pub(crate) multiplexer: Arc<Multiplexer>,
}

/// The connections that carry watches. Watches have no end, so they would otherwise use up the
/// streams of the connection that other requests need.
#[derive(Debug)]
struct WatchConnections {
    endpoint: Endpoint,
    credentials: Credentials,
    open: Mutex<Vec<Weak<Connection>>>,
}

/// A watch's share of a connection, which closes when its last watch ends.
pub(crate) struct WatchPlace(Arc<Connection>);

/// A connection that adds credentials to each request.
pub(crate) type Connection = InterceptedService<Channel, Credentials>;

/// The headers that say who sends a request, and to which cluster.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    authorization: Option<AsciiMetadataValue>,
    cluster: Option<AsciiMetadataValue>,
}

/// Omits the secret, so that it never appears in logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_empty() { "no credentials" } else { "Credentials" })
    }
}

impl Credentials {
    /// Creates credentials from a header value. An invalid value is replaced by one that every node
    /// rejects.
    pub(crate) fn new(authorization: &str) -> Self {
        let value = authorization.parse().unwrap_or(AsciiMetadataValue::from_static("unreadable"));
        Self { authorization: Some(value), cluster: None }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.authorization.is_none()
    }
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.authorization {
            request.metadata_mut().insert("authorization", value.clone());
        }
        if let Some(value) = &self.cluster {
            request.metadata_mut().insert(CLUSTER_METADATA, value.clone());
        }
        Ok(request)
    }
}

impl Node {
    pub(crate) fn new(address: Address, config: &Config) -> Result<Self, Error> {
        let endpoint = endpoint(&address, config, PROBES)?;
        Ok(Self::with(address, endpoint.connect_lazy(), endpoint, config))
    }

    /// Creates a node at an advertised address, which rejects all requests if the address leads to
    /// another cluster from this machine.
    pub(crate) fn of_cluster(address: Address, config: &Config, id: &str) -> Result<Self, Error> {
        let mut config = config.clone();
        config.credentials.cluster = id.parse().ok().filter(|_| !id.is_empty());
        Self::new(address, &config)
    }

    /// Connects immediately, for a client that uses only this node.
    pub(crate) async fn reached(address: Address, config: &Config) -> Result<Self, Error> {
        let endpoint = endpoint(&address, config, PATIENT_PROBES)?;
        let connected = endpoint.connect().await;
        let channel = connected.map_err(|error| {
            let source = Box::new(Status::from_error(error.into()));
            Error::Unreachable { tries: 1, source }
        })?;
        Ok(Self::with(address, channel, endpoint, config))
    }

    fn with(address: Address, channel: Channel, endpoint: Endpoint, config: &Config) -> Self {
        let credentials = config.credentials.clone();
        let connection = InterceptedService::new(channel, credentials.clone());
        let endpoint = endpoint
            .initial_stream_window_size(WATCH_WINDOW_BYTES)
            .initial_connection_window_size(WATCH_WINDOW_BYTES * (WATCHES_PER_CONNECTION_MAX + 1));
        let watches = Arc::new(WatchConnections { endpoint, credentials, open: Mutex::default() });
        let multiplexer = Multiplexer::new(connection.clone());
        Self { address, connection: Arc::new(connection), watches, multiplexer }
    }

    fn connection(&self) -> Connection {
        Connection::clone(&self.connection)
    }

    pub(crate) fn key_value(&self) -> KeyValueClient<Connection> {
        KeyValueClient::new(self.connection())
            .max_decoding_message_size(HTTP_BODY_BYTES_MAX)
            .max_encoding_message_size(HTTP_BODY_BYTES_MAX)
    }

    pub(crate) fn tables(&self) -> TablesClient<Connection> {
        TablesClient::new(self.connection()).max_decoding_message_size(HTTP_BODY_BYTES_MAX)
    }

    pub(crate) fn admin(&self) -> AdminClient<Connection> {
        AdminClient::new(self.connection()).max_decoding_message_size(HTTP_BODY_BYTES_MAX)
    }

    pub(crate) fn sql(&self) -> SqlClient<Connection> {
        SqlClient::new(self.connection()).max_decoding_message_size(HTTP_BODY_BYTES_MAX)
    }

    pub(crate) fn parameterized_sql(&self) -> ParameterizedSqlClient<Connection> {
        ParameterizedSqlClient::new(self.connection())
            .max_decoding_message_size(HTTP_BODY_BYTES_MAX)
    }

    pub(crate) fn import(&self) -> ImportClient<Connection> {
        ImportClient::new(self.connection()).max_encoding_message_size(HTTP_BODY_BYTES_MAX)
    }

    pub(crate) fn functions(&self) -> FunctionsClient<Connection> {
        FunctionsClient::new(self.connection())
            .max_decoding_message_size(HTTP_BODY_BYTES_MAX)
            .max_encoding_message_size(HTTP_BODY_BYTES_MAX)
    }

    /// Returns a generic gRPC client that can call any method.
    pub(crate) async fn any(&self) -> Result<Grpc<Connection>, Status> {
        ready(self.connection()).await
    }

    /// Makes a unary call to the method with this path.
    pub(crate) async fn unary<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: Request<Q>,
    ) -> Result<Response<A>, Status> {
        let codec = ProstCodec::<Q, A>::default();
        self.any().await?.unary(request, PathAndQuery::from_static(path), codec).await
    }

    /// Returns a generic gRPC client for one watch, which must keep the place until it ends.
    pub(crate) async fn watching(&self) -> Result<(Grpc<Connection>, WatchPlace), Status> {
        let place = self.watches.place();
        Ok((ready(Connection::clone(&place.0)).await?, place))
    }
}

impl WatchConnections {
    fn place(&self) -> WatchPlace {
        let mut open = self.open.lock();
        open.retain(|connection| connection.strong_count() > 0);
        let has_room = |connection: &&Weak<Connection>| {
            connection.strong_count() < WATCHES_PER_CONNECTION_MAX as usize
        };
        let shared = open.iter().filter(has_room).find_map(Weak::upgrade);
        WatchPlace(shared.unwrap_or_else(|| {
            let channel = self.endpoint.connect_lazy();
            let connection = Arc::new(InterceptedService::new(channel, self.credentials.clone()));
            open.push(Arc::downgrade(&connection));
            connection
        }))
    }
}

async fn ready(connection: Connection) -> Result<Grpc<Connection>, Status> {
    let mut grpc = Grpc::new(connection)
        .max_decoding_message_size(HTTP_BODY_BYTES_MAX)
        .max_encoding_message_size(HTTP_BODY_BYTES_MAX);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    Ok(grpc)
}

/// Parses `host:port`, with or without `http://` or `https://`, or the path of a socket.
///
/// # Errors
/// [`Error::InvalidAddress`].
pub(crate) fn read_address(text: &str) -> Result<Address, Error> {
    let schemeless = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    let address = schemeless.unwrap_or(text).trim_end_matches('/');
    named(if is_socket(address) { "unix:" } else { "http://" }, address)?;
    Ok(address.into())
}

/// Whether the address is the path of a Unix domain socket, such as `admin.sock`.
fn is_socket(address: &str) -> bool {
    address.ends_with(".sock")
}

fn named(scheme: &str, address: &str) -> Result<Endpoint, Error> {
    Endpoint::from_shared(format!("{scheme}{address}"))
        .map_err(|source| Error::InvalidAddress { address: address.to_owned(), source })
}

fn endpoint(address: &str, config: &Config, probes: Probes) -> Result<Endpoint, Error> {
    let endpoint = match &config.tls {
        _ if is_socket(address) => named("unix:", address)?,
        None => named("http://", address)?,
        Some(tls) => {
            let endpoint = tls.apply(named("https://", address)?);
            endpoint.map_err(|source| Error::InvalidCertificates { source })?
        }
    };
    Ok(endpoint
        .connect_timeout(config.connect_timeout)
        .http2_keep_alive_interval(probes.every)
        .keep_alive_timeout(probes.within)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .tcp_nodelay(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_with_and_without_their_scheme() {
        for text in ["localhost:7400", "http://localhost:7400/", "https://localhost:7400"] {
            assert_eq!(read_address(text).ok().as_deref(), Some("localhost:7400"), "{text}");
        }
        for text in ["", "local host:7400"] {
            assert!(matches!(read_address(text), Err(Error::InvalidAddress { .. })), "{text}");
        }
    }

    #[test]
    fn the_path_of_a_socket_need_not_be_a_valid_url() {
        for path in ["data/admin.sock", "/var/lib/breccia/admin.sock", "my data/admin.sock"] {
            assert_eq!(read_address(path).ok().as_deref(), Some(path));
        }
    }
}
