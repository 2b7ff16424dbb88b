//! The sockets on which a node accepts clients.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;

use anyhow::Result;
use breccia_command::exit::Failure;
use breccia_server::Certificate;
use tokio::net::{TcpListener, TcpSocket};

use crate::serve::config::Config;
#[cfg(feature = "sql")]
use crate::serve::postgres::PostgresPort;

/// The sockets and the certificate for client connections.
pub(super) struct Listeners {
    pub(super) http: TcpListener,
    pub(super) resp: TcpListener,
    pub(super) resp_standalone: Option<TcpListener>,
    #[cfg(feature = "sql")]
    pub(super) postgres: Option<PostgresPort>,
    pub(super) tls: Option<Certificate>,
}

impl Listeners {
    pub(super) async fn bind(config: &Config) -> Result<Self> {
        let bind = async |flag, address: SocketAddr| {
            TcpListener::bind(address).await.map_err(|error| cannot_listen(flag, address, &error))
        };
        let resp = bind("--resp", config.resp).await?;
        let resp_standalone = match config.resp_standalone {
            Some(address) => Some(bind("--resp-standalone", address).await?),
            None => None,
        };
        let http = bind("--http", config.http).await?;
        let tls = config.tls.as_ref().map(|(certificate, key)| Certificate::read(certificate, key));
        let unusable = |error| Failure::usage(format!("{:#}", anyhow::Error::from(error)));
        Ok(Self {
            http,
            resp,
            resp_standalone,
            #[cfg(feature = "sql")]
            postgres: config.postgres.map(PostgresPort::bind).transpose()?,
            tls: tls.transpose().map_err(unusable)?,
        })
    }
}

/// Binds a socket without listening on it. Connections to the address are refused, and the kernel
/// gives its port to nobody who asks for a free one. A listener can still bind it by number.
pub(super) fn reserve(flag: &str, address: SocketAddr) -> Result<TcpSocket, Failure> {
    let bind = || -> io::Result<TcpSocket> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(socket)
    };
    bind().map_err(|error| cannot_listen(flag, address, &error))
}

pub(crate) fn cannot_listen(flag: &str, address: impl Display, error: &io::Error) -> Failure {
    let reason = match error.kind() {
        io::ErrorKind::AddrInUse => "the address is already in use".to_owned(),
        io::ErrorKind::AddrNotAvailable => "this machine does not have this address".to_owned(),
        _ => error.to_string(),
    };
    Failure::fix(format!(
        "cannot listen on {address}: {reason}; choose another address with {flag} HOST:PORT (port \
         0 means any free port)",
    ))
}
