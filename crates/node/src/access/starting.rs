//! The certificate that a node presents to clients before it is open.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use breccia_tls::{ClientCertificate, Keyring};
use breccia_types::time::{Clock, SystemClock};
use breccia_types::{ClusterId, NodeId};
use rustix::system::uname;
use rustls::sign::CertifiedKey;

use crate::base::keys::Keys;

/// Issues certificates with the keys in a data directory. A node without keys uses a temporary CA,
/// which only health checks that do not verify certificates accept.
pub struct StartingKeys {
    keyring: Option<Arc<Keyring>>,
    certificates: ClientCertificate,
}

impl StartingKeys {
    /// Reads the keys in a data directory, if it has any. `names` are the node's host names.
    #[must_use]
    pub fn read(data: &Path, mut names: Vec<String>) -> Self {
        let stored = Keys::open(NodeId::default(), Some(data.to_owned()), Vec::new()).ok();
        let temporary = || Keyring::new(ClusterId::new(rand::random())).ok().map(Arc::new);
        names.push(uname().nodename().to_string_lossy().into_owned());
        let keyring = stored.and_then(|keys| keys.used()).or_else(temporary);
        Self { keyring, certificates: ClientCertificate::new(names) }
    }

    /// Returns the certificate for clients that connected to the local address `address`.
    #[must_use]
    pub fn certificate_at(&self, address: IpAddr) -> Option<Arc<CertifiedKey>> {
        self.certificates.at(address, self.keyring.as_ref()?, SystemClock.wall()).ok()
    }
}
