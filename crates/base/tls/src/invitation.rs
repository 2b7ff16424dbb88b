//! Join tokens, which contain everything that a new node needs to join a cluster.
//!
//! ```text
//! "brj_" base64url( 1 | expiry, seconds since 1970, u64 BE | authority, 32 bytes
//!                   | HMAC-SHA-256 of the preceding bytes, 32 bytes | "host:port,host:port"
//!                   | the first 4 bytes of the SHA-256 of the preceding bytes )
//! ```
//!
//! Any node can verify a token with the cluster's keys, so tokens are not stored. The CA digest
//! lets the new node authenticate the cluster before it presents the token. The HMAC key is derived
//! from the newest CA, so a rotation revokes older tokens as soon as it begins, and they cannot be
//! used to obtain the new key.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use breccia_types::{AuthorityId, Timestamp};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::authority::KeyError;
use crate::keyring::Keyring;

/// The prefix of every join token.
pub const BEGINS: &str = "brj_";
const VERSION: u8 = 1;
const PURPOSE: &[u8] = b"join tokens";
const PURPOSE_OF_MEMBERS: &[u8] = b"members";
const SIGNED_BYTES: usize = 1 + 8 + 32;
const MAC_BYTES: usize = 32;
/// Length of the checksum that detects a truncated token.
const CHECK_BYTES: usize = 4;

/// A join token, which lets nodes join until it expires.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Invitation {
    /// The peer addresses of some nodes of the cluster.
    pub addresses: Vec<String>,
    /// The CA with which those nodes authenticate.
    pub authority: AuthorityId,
    ends: u64,
    mac: [u8; MAC_BYTES],
}

/// The reason why a join token is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InvitationError {
    /// The text is truncated or is not a join token.
    #[error(
        "the join token is incomplete or malformed: copy all of the output of `breccia join-token`"
    )]
    Malformed,
    /// The token has expired.
    #[error("the join token has expired: create a new one with `breccia join-token`")]
    Ended,
    /// The token was not created with this cluster's current keys.
    #[error(
        "the join token belongs to another cluster, or was revoked by a CA rotation: create a new \
         one with `breccia join-token`"
    )]
    Foreign,
}

impl Invitation {
    /// Creates a token that lets nodes join through `addresses` until `ends`.
    ///
    /// # Errors
    /// [`KeyError::Unusable`].
    pub fn new(
        keyring: &Keyring,
        addresses: Vec<String>,
        ends: Timestamp,
    ) -> Result<Self, KeyError> {
        let newest = keyring.authorities().last().unwrap_or(keyring.signer()?);
        let ends = u64::try_from(ends.as_micros() / 1_000_000).unwrap_or(0);
        Ok(Self { addresses, ..Self::by(&newest.secret(PURPOSE)?, keyring.signing(), ends) })
    }

    /// Creates the token with which a member that has the signing key requests the next key. This
    /// token never expires, so it does not depend on any clock.
    ///
    /// # Errors
    /// [`KeyError::Unusable`].
    pub fn of_member(keyring: &Keyring) -> Result<Self, KeyError> {
        Ok(Self::by(&keyring.signer()?.secret(PURPOSE_OF_MEMBERS)?, keyring.signing(), u64::MAX))
    }

    fn by(secret: &[u8], authority: AuthorityId, ends: u64) -> Self {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &signed(ends, authority));
        let mac = tag.as_ref().try_into().unwrap_or_default();
        Self { addresses: Vec::new(), authority, ends, mac }
    }

    /// Checks that the token is valid for `keyring` at the time `now`.
    ///
    /// # Errors
    /// [`InvitationError`].
    pub fn check(&self, keyring: &Keyring, now: Timestamp) -> Result<(), InvitationError> {
        let of_members = keyring.authorities().map(|it| it.secret(PURPOSE_OF_MEMBERS));
        let of_tokens = keyring.authorities().last().map(|newest| newest.secret(PURPOSE));
        let fits = |secret: [u8; 32]| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &secret);
            hmac::verify(&key, &signed(self.ends, self.authority), &self.mac).is_ok()
        };
        if !of_members.chain(of_tokens).flatten().any(fits) {
            return Err(InvitationError::Foreign);
        }
        let is_over = i128::from(now.as_micros()) >= i128::from(self.ends) * 1_000_000;
        if is_over { Err(InvitationError::Ended) } else { Ok(()) }
    }
}

fn check(bytes: &[u8]) -> Vec<u8> {
    let digest = digest::digest(&digest::SHA256, bytes);
    digest.as_ref().iter().copied().take(CHECK_BYTES).collect()
}

fn signed(ends: u64, authority: AuthorityId) -> [u8; SIGNED_BYTES] {
    let mut signed = [VERSION; SIGNED_BYTES];
    let fields = ends.to_be_bytes().into_iter().chain(*authority.as_bytes());
    signed.iter_mut().skip(1).zip(fields).for_each(|(to, from)| *to = from);
    signed
}

impl FromStr for Invitation {
    type Err = InvitationError;

    fn from_str(text: &str) -> Result<Self, InvitationError> {
        let read = || {
            let bytes = URL_SAFE_NO_PAD.decode(text.trim().strip_prefix(BEGINS)?).ok()?;
            let (bytes, sum) = bytes.split_last_chunk::<CHECK_BYTES>()?;
            let (version, rest) = bytes.split_first()?;
            let (ends, rest) = rest.split_first_chunk::<8>()?;
            let (authority, rest) = rest.split_first_chunk::<32>()?;
            let (mac, addresses) = rest.split_first_chunk::<MAC_BYTES>()?;
            let addresses = std::str::from_utf8(addresses).ok()?.split(',');
            let addresses: Vec<_> = addresses.map(str::to_owned).collect();
            (*version == VERSION && check(bytes) == *sum).then(|| Self {
                addresses,
                authority: AuthorityId::new(*authority),
                ends: u64::from_be_bytes(*ends),
                mac: *mac,
            })
        };
        read().ok_or(InvitationError::Malformed)
    }
}

impl From<Invitation> for String {
    fn from(invitation: Invitation) -> Self {
        let Invitation { addresses, authority, ends, mac } = invitation;
        let signed = signed(ends, authority);
        let mut bytes = [&signed[..], &mac[..], addresses.join(",").as_bytes()].concat();
        bytes.extend(check(&bytes));
        format!("{BEGINS}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl TryFrom<String> for Invitation {
    type Error = InvitationError;

    fn try_from(text: String) -> Result<Self, InvitationError> {
        text.parse()
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invitation").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::ClusterId;

    use super::*;

    #[test]
    fn a_token_counts_for_its_time_and_its_cluster() {
        let at = |seconds: i64| Timestamp::from_micros(seconds * 1_000_000);
        let keyring = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let addresses = vec!["10.0.0.1:7401".to_owned(), "[::1]:7401".to_owned()];
        let made = Invitation::new(&keyring, addresses, at(1_000)).expect("a token");
        let text = String::from(made.clone());
        let read: Invitation = format!(" {text}\n").parse().expect("it is whole");
        assert_eq!(read, made);
        assert_eq!(read.check(&keyring, at(999)), Ok(()));
        assert_eq!(read.check(&keyring, at(1_000)), Err(InvitationError::Ended));
        let rotated = keyring.with_successor().expect("keys");
        assert_eq!(
            read.check(&rotated, at(0)),
            Err(InvitationError::Foreign),
            "it would get the new key"
        );
        for counts in
            [Invitation::of_member(&keyring), Invitation::new(&rotated, Vec::new(), at(1))]
        {
            assert_eq!(counts.expect("a token").check(&rotated, at(0)), Ok(()));
        }
        let other = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        assert_eq!(read.check(&other, at(0)), Err(InvitationError::Foreign));
        let longer = Invitation { ends: 2_000, ..read.clone() };
        assert_eq!(longer.check(&keyring, at(0)), Err(InvitationError::Foreign));
        assert!(!format!("{read:?}").contains(&format!("{:?}", read.mac)));
    }

    #[test]
    fn half_a_token_is_none() {
        let keyring = Keyring::new(ClusterId::new([7; 16])).expect("keys");
        let made = Invitation::new(&keyring, vec!["n:1".to_owned()], Timestamp::from_micros(0));
        let text = String::from(made.expect("a token"));
        for length in 0..text.len() {
            assert_eq!(text[..length].parse::<Invitation>(), Err(InvitationError::Malformed));
        }
    }
}
