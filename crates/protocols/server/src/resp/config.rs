//! The configuration of the Redis protocol server.

use std::net::SocketAddr;

use breccia_redis::front::KeysOf;
use breccia_types::limits::CONNECTIONS_MAX;

use crate::{Certificate, Extensions};

/// The configuration of the Redis protocol server.
#[derive(Debug, Clone)]
pub struct Config {
    /// The address to listen on. Port 0 selects any free port.
    pub address: SocketAddr,
    /// The maximum number of open connections; further ones are rejected. A low limit on open files
    /// lowers this limit.
    pub connections_max: usize,
    /// The certificate to present to TLS clients, instead of one issued by the cluster's CA.
    pub tls: Option<Certificate>,
    /// The extensions that the node was opened with.
    pub extensions: Extensions,
    /// Whether clients can reach this node only at its advertised address, for example from outside
    /// a container.
    pub is_advertised: bool,
    /// Which keys SCAN, KEYS and DBSIZE cover.
    pub keys_of: KeysOf,
}

impl Config {
    /// Returns the default configuration for this address.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        let extensions = Extensions::default();
        Self {
            address,
            connections_max: CONNECTIONS_MAX,
            tls: None,
            extensions,
            is_advertised: false,
            keys_of: KeysOf::default(),
        }
    }
}
