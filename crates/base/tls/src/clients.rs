//! The certificates that nodes present to clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use breccia_types::{AuthorityId, Timestamp};
use parking_lot::Mutex;
use rcgen::SanType;
use rustls::sign::CertifiedKey;

use crate::authority::{KeyError, Validity};
use crate::keyring::Keyring;

const DAY: u64 = 24 * 60 * 60;
/// Lifetime of a certificate in seconds. Some clients reject lifetimes of more than 398 days.
const LASTS: u64 = 90 * DAY;
/// Seconds by which certificates are backdated, for clients whose clocks are behind.
const BEFORE: u64 = 2 * DAY;
/// Maximum number of local addresses for which certificates are cached.
const ADDRESSES_MAX: usize = 64;

/// The certificates that a node presents to clients, one for each local address. Each is reissued
/// daily and whenever the signing CA changes.
#[derive(Debug)]
pub struct ClientCertificate {
    names: Vec<String>,
    made: Mutex<BTreeMap<IpAddr, Made>>,
}

#[derive(Debug)]
struct Made {
    by: AuthorityId,
    at: u64,
    shown: Arc<CertifiedKey>,
}

impl ClientCertificate {
    /// Creates the set for a node that clients reach by these host names or IP addresses, in
    /// addition to its socket addresses.
    #[must_use]
    pub fn new(names: Vec<String>) -> Self {
        Self { names, made: Mutex::default() }
    }

    /// Returns the certificate for clients that connected to the local address `address`.
    ///
    /// # Errors
    /// [`KeyError::Unusable`].
    pub fn at(
        &self,
        address: IpAddr,
        keyring: &Keyring,
        now: Timestamp,
    ) -> Result<Arc<CertifiedKey>, KeyError> {
        let now = u64::try_from(now.as_micros() / 1_000_000).unwrap_or(0);
        let mut made = self.made.lock();
        if let Some(known) = made.get(&address)
            && known.by == keyring.signing()
            && now.abs_diff(known.at) < DAY
        {
            return Ok(Arc::clone(&known.shown));
        }
        let validity = Validity { from: now.saturating_sub(BEFORE), until: now + LASTS };
        let names = self.names_at(address);
        let shown = Arc::new(keyring.signer()?.certify(names, validity)?);
        if made.len() >= ADDRESSES_MAX {
            made.clear();
        }
        let (by, at) = (keyring.signing(), now);
        made.insert(address, Made { by, at, shown: Arc::clone(&shown) });
        Ok(shown)
    }

    fn names_at(&self, address: IpAddr) -> Vec<SanType> {
        let near = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST), address];
        let named = self.names.iter().map(String::as_str).chain(["localhost"]);
        // Skip names that are invalid in a certificate, because no client can request them.
        let named = named.filter_map(|name| match name.parse() {
            Ok(address) => Some(SanType::IpAddress(address)),
            Err(_) => name.try_into().ok().map(SanType::DnsName),
        });
        near.map(SanType::IpAddress).into_iter().chain(named).collect()
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::ClusterId;

    use super::*;

    #[test]
    fn a_certificate_is_made_anew_every_day_and_for_new_keys() {
        let day = |day: i64| Timestamp::from_micros(day * 86_400_000_000);
        let keyring = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let next = keyring.with_successor().expect("keys");
        let on = |trusted: Vec<AuthorityId>| {
            let signing = *trusted.last().expect("one");
            breccia_types::Authorities { trusted, signing, is_required: true }
        };
        let next = next.agreed(None, &on(next.ids())).expect("they are there");
        let certificate = ClientCertificate::new(vec!["db.example".to_owned()]);
        let address = IpAddr::from([10, 0, 0, 1]);
        let at = |keyring: &Keyring, now| certificate.at(address, keyring, now).expect("one");
        let first = at(&keyring, day(20_000));
        assert!(Arc::ptr_eq(&first, &at(&keyring, day(20_000))));
        assert!(!Arc::ptr_eq(&first, &at(&next, day(20_000))));
        assert!(!Arc::ptr_eq(&at(&next, day(20_000)), &at(&next, day(20_001))));
        let other = certificate.at(IpAddr::from([10, 0, 0, 2]), &next, day(20_001));
        assert!(!Arc::ptr_eq(&other.expect("one"), &at(&next, day(20_001))));
    }

    fn shown_by(keyring: &Keyring) -> Arc<CertifiedKey> {
        let certificate = ClientCertificate::new(Vec::new());
        let shown = certificate.at(Ipv4Addr::LOCALHOST.into(), keyring, Timestamp::from_micros(0));
        shown.expect("a certificate")
    }

    #[test]
    fn keys_are_on_the_curve_that_every_client_offers() {
        let keyring = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let offered = [rustls::SignatureScheme::ECDSA_NISTP256_SHA256];
        assert!(shown_by(&keyring).key.choose_scheme(&offered).is_some());
    }

    /// NSS followed the new root, and so rejected the previous `ca.pem`.
    #[test]
    fn after_a_rotation_the_chain_has_the_bridge_and_no_root() {
        let both = Keyring::new(ClusterId::new([7; 16])).and_then(|old| old.with_successor());
        let both = both.expect("keys");
        let settled = breccia_types::Authorities::new(both.ids()[1], true);
        let shown = shown_by(&both.agreed(None, &settled).expect("it is there"));
        assert_eq!(shown.cert.len(), 2);
        assert!(both.authorities().all(|root| !shown.cert.contains(&root.certificate)));
    }
}
