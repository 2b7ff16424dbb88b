//! What an embedder chooses.

use std::net::SocketAddr;

use breccia_redis::front::KeysOf;
use breccia_types::limits::CONNECTIONS_MAX;

use crate::{Certificate, Extensions};

/// Where the Redis protocol is served.
#[derive(Debug, Clone)]
pub struct Config {
    /// Where to listen; port 0 for any free one.
    pub address: SocketAddr,
    /// The most connections at a time; further ones are rejected. A low limit on open files lowers it.
    pub connections_max: usize,
    /// What clients are shown that speak TLS, in place of a certificate of the cluster's CA.
    pub tls: Option<Certificate>,
    /// What the node was opened with for its front ends.
    pub extensions: Extensions,
    /// Whether clients reach this node only where the cluster says, as from outside of a container.
    pub is_advertised: bool,
    /// Of which keys SCAN, KEYS and DBSIZE tell.
    pub keys_of: KeysOf,
}

impl Config {
    /// The defaults, at this address.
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
