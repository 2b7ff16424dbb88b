//! Encrypts and authenticates gossip, so that only nodes of the cluster can read or send it.
//!
//! ```text
//! 1 | authority, its first 4 bytes | salt, 16 bytes | nonce, 12 bytes | AES-256-GCM
//! ```
//!
//! Each run of a node has its own key, derived from the CA key and the salt, so no key is used for
//! more messages than is safe with random nonces. Old messages can be replayed, but they give nodes
//! no new information.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::authority::{Authority, KeyError, unusable};
use crate::keyring::Keyring;

const VERSION: u8 = 1;
const PURPOSE: &[u8] = b"gossip";
const NAME_BYTES: usize = 4;
const SALT_BYTES: usize = 16;
const HEAD_BYTES: usize = 1 + NAME_BYTES + SALT_BYTES + NONCE_LEN;
/// The number of bytes that sealing adds to a message.
pub const SEAL_BYTES: usize = HEAD_BYTES + 16;

/// Seals a node's outgoing gossip and opens incoming gossip.
pub struct GossipSeal {
    keyring: Keyring,
    head: [u8; 1 + NAME_BYTES + SALT_BYTES],
    key: LessSafeKey,
}

impl GossipSeal {
    /// Creates a seal from a cluster's keys.
    ///
    /// # Errors
    /// [`KeyError::Unusable`].
    pub fn new(keyring: Keyring) -> Result<Self, KeyError> {
        let salt: [u8; SALT_BYTES] = rand::random();
        let signer = keyring.signer()?;
        let key = key_of(signer, &salt)?;
        let mut head = [VERSION; 1 + NAME_BYTES + SALT_BYTES];
        let named = signer.id.as_bytes().iter().take(NAME_BYTES).chain(&salt);
        head.iter_mut().skip(1).zip(named).for_each(|(to, from)| *to = *from);
        Ok(Self { keyring, head, key })
    }

    /// Encrypts a message for sending.
    ///
    /// # Errors
    /// [`KeyError::Unusable`].
    pub fn seal(&self, message: &[u8]) -> Result<Vec<u8>, KeyError> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut sealed = message.to_vec();
        let (by, aad) = (Nonce::assume_unique_for_key(nonce), Aad::from(self.head));
        let done = self.key.seal_in_place_append_tag(by, aad, &mut sealed);
        done.map_err(|error| unusable(&error))?;
        Ok([&self.head[..], &nonce[..], &sealed[..]].concat())
    }

    /// Decrypts a datagram. Returns `None` unless a node of the cluster sealed it.
    #[must_use]
    pub fn open(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        let (head, rest) = datagram.split_first_chunk::<{ 1 + NAME_BYTES + SALT_BYTES }>()?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>()?;
        let (version, named) = head.split_first()?;
        let (name, salt) = named.split_first_chunk::<NAME_BYTES>()?;
        let is_named = |authority: &&Authority| authority.id.as_bytes().starts_with(name);
        let sealer = self.keyring.authorities().find(is_named).filter(|_| *version == VERSION)?;
        let key = key_of(sealer, salt).ok()?;
        let mut message = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = key.open_in_place(nonce, Aad::from(head), &mut message).ok()?.len();
        message.truncate(opened);
        Some(message)
    }
}

/// Whether a datagram is sealed. Plain gossip begins with a different byte.
#[must_use]
pub fn is_sealed(datagram: &[u8]) -> bool {
    datagram.first() == Some(&VERSION)
}

fn key_of(authority: &Authority, salt: &[u8]) -> Result<LessSafeKey, KeyError> {
    let secret = authority.secret(&[PURPOSE, salt].concat())?;
    let key = UnboundKey::new(&AES_256_GCM, &secret).map_err(|error| unusable(&error))?;
    Ok(LessSafeKey::new(key))
}

impl fmt::Debug for GossipSeal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipSeal").field("keyring", &self.keyring).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::ClusterId;

    use super::*;

    #[test]
    fn only_nodes_of_the_cluster_read_and_write_gossip() {
        let keyring = || Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let seal = |keyring: &Keyring| GossipSeal::new(keyring.clone()).expect("a seal");
        let ours = keyring();
        let (here, there, stranger) = (seal(&ours), seal(&ours), seal(&keyring()));
        let sealed = here.seal(b"alive").expect("sealed");
        assert_eq!(sealed.len(), b"alive".len() + SEAL_BYTES);
        assert!(is_sealed(&sealed));
        assert_eq!(there.open(&sealed).as_deref(), Some(&b"alive"[..]));
        assert_eq!(stranger.open(&sealed), None);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(there.open(&changed), None, "byte {at} was changed");
            assert_eq!(there.open(&sealed[..at]), None);
        }
        let rotating = seal(&ours.with_successor().expect("keys"));
        assert_eq!(rotating.open(&sealed).as_deref(), Some(&b"alive"[..]));
    }
}
