//! A connection to the Redis server that is being copied.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use breccia_command::exit::{Exit, Failure};
use bytes::Bytes;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::address::Address;
use super::reply::Reply;

/// The timeout for connecting, including the TLS handshake.
const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// The timeout for sending commands, and for each reply.
const REPLY_DEADLINE: Duration = Duration::from_secs(120);
const READ_BYTES: usize = 64 << 10;

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// A connection that has signed in and selected its database. Commands are pipelined: they are
/// sent when the next reply is requested.
pub(super) struct Connection {
    pub(super) address: Address,
    /// Whether the expiry times of hash fields are read, which takes more round trips.
    pub(super) reads_field_expiries: bool,
    socket: BufReader<Box<dyn Socket>>,
    unsent: Vec<u8>,
}

impl Connection {
    pub(super) async fn open(address: &Address) -> Result<Self, Failure> {
        let socket = within(CONNECT_DEADLINE, connect(address)).await;
        let socket = socket
            .map_err(|error| Failure::fix(format!("cannot connect to {address}: {error}")))?;
        let socket = BufReader::with_capacity(READ_BYTES, socket);
        let mut connection = Self {
            address: address.clone(),
            reads_field_expiries: false,
            socket,
            unsent: Vec::new(),
        };
        if address.user.is_some() || address.password.is_some() {
            let mut words: Vec<&[u8]> = vec![b"AUTH"];
            words.extend(address.user.as_deref());
            words.push(address.password.as_deref().unwrap_or_default());
            connection.add(&words);
            // The reply is not shown, because a server that lacks AUTH quotes the arguments.
            if let Reply::Error(_) = connection.receive().await? {
                return Err(Failure::fix(format!("{address} rejected the user or the password")));
            }
        }
        match address.database {
            0 => connection.ask(&[b"PING"]).await?,
            number => connection.ask(&[b"SELECT", number.to_string().as_bytes()]).await?,
        };
        Ok(connection)
    }

    /// Sends a command and returns its reply. No other replies may be outstanding.
    pub(super) async fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        self.add(words);
        match self.receive().await? {
            Reply::Error(text) => Err(self.rejected(&text)),
            reply => Ok(reply),
        }
    }

    /// Like [`Connection::ask`], but see [`Connection::receive_about_key`].
    pub(super) async fn ask_about_key(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        self.add(words);
        self.receive_about_key().await
    }

    /// Adds a command to the pipeline.
    pub(super) fn add(&mut self, words: &[&[u8]]) {
        self.unsent.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
        for word in words {
            self.unsent.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            self.unsent.extend_from_slice(word);
            self.unsent.extend_from_slice(b"\r\n");
        }
    }

    /// Returns the next reply, or null if another client has just replaced or deleted the key or
    /// the consumer group that the command reads.
    pub(super) async fn receive_about_key(&mut self) -> Result<Reply, Failure> {
        const GONE: [&str; 3] = ["WRONGTYPE", "NOGROUP", "ERR no such key"];
        match self.receive().await? {
            Reply::Error(text) if GONE.iter().any(|code| text.starts_with(code)) => Ok(Reply::Null),
            Reply::Error(text) => Err(self.rejected(&text)),
            reply => Ok(reply),
        }
    }

    /// Returns the next reply, which may be an error.
    pub(super) async fn receive(&mut self) -> Result<Reply, Failure> {
        let exchange = async {
            if !self.unsent.is_empty() {
                self.socket.write_all(&self.unsent).await?;
                self.socket.flush().await?;
                self.unsent.clear();
            }
            Reply::read(&mut self.socket).await
        };
        within(REPLY_DEADLINE, exchange).await.map_err(|error| {
            let address = &self.address;
            match error.kind() {
                io::ErrorKind::InvalidData => Failure::fix(format!(
                    "cannot read the reply of {address} ({error}): check the port, and whether \
                     the server requires rediss://"
                )),
                _ => {
                    Failure::new(Exit::Retry, format!("lost the connection to {address}: {error}"))
                }
            }
        })
    }

    /// Returns one page of SCAN, which is restricted to one type if that is given, and updates the
    /// cursor. A scan starts with the cursor `0`, and is over when the cursor is `None`.
    pub(super) async fn scan(
        &mut self,
        cursor: &mut Option<Bytes>,
        only: Option<&str>,
    ) -> Result<Option<Vec<Bytes>>, Failure> {
        let Some(start) = cursor.take() else { return Ok(None) };
        let mut words: Vec<&[u8]> = vec![b"SCAN", &start, b"COUNT", b"1000"];
        words.extend(only.into_iter().flat_map(|name| ["TYPE", name]).map(str::as_bytes));
        let (next, keys) = self.ask(&words).await?.into_page();
        *cursor = next;
        Ok(Some(keys.into_items().map(Reply::into_bytes).collect()))
    }

    /// The failure for an error reply.
    pub(super) fn rejected(&self, text: &str) -> Failure {
        let address = &self.address;
        match text.split(' ').next() {
            Some("NOAUTH") => Failure::fix(format!(
                "{address} requires a password: put it in the URL, as in redis://:PASSWORD@HOST, \
                 or in REDISCLI_AUTH"
            )),
            Some("MOVED" | "ASK") => Failure::new(
                Exit::Retry,
                format!("a slot has moved away from {address}: wait until the cluster is stable"),
            ),
            _ => Failure::fix(format!("{address} rejected a command: {text}")),
        }
    }
}

async fn within<T>(deadline: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(deadline, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn connect(address: &Address) -> io::Result<Box<dyn Socket>> {
    let socket = TcpStream::connect((address.host.as_str(), address.port)).await?;
    socket.set_nodelay(true)?;
    if !address.uses_tls {
        return Ok(Box::new(socket));
    }
    let certificates = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.certs);
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.map_err(io::Error::other)?.with_root_certificates(roots);
    let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
    let socket = connector.connect(name, socket).await.map_err(|error| {
        io::Error::other(format!("TLS failed ({error}); to trust a private CA, set SSL_CERT_FILE"))
    })?;
    Ok(Box::new(socket))
}
