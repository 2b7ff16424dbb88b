//! Signs the sessions of browsers, so that any node can verify them.
//!
//! ```text
//! base64url( claims | HMAC-SHA-256 of the claims, 32 bytes )
//! ```
//!
//! The HMAC key is derived from a CA, so sessions end when that CA is dropped.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::authority::{Authority, KeyError};
use crate::keyring::Keyring;

const PURPOSE: &[u8] = b"sessions";
const MAC_BYTES: usize = 32;

/// Returns a text that proves that a node of the cluster made these claims. It does not hide them.
///
/// # Errors
/// [`KeyError::Unusable`].
pub fn sign(keyring: &Keyring, claims: &[u8]) -> Result<String, KeyError> {
    let mac = hmac::sign(&key_of(keyring.signer()?)?, claims);
    Ok(URL_SAFE_NO_PAD.encode([claims, mac.as_ref()].concat()))
}

/// Returns the claims in a text from [`sign`], if one of the cluster's CAs signed them.
#[must_use]
pub fn verify(keyring: &Keyring, text: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (claims, mac) = bytes.split_last_chunk::<MAC_BYTES>()?;
    let mut keys = keyring.authorities().flat_map(key_of);
    keys.any(|key| hmac::verify(&key, claims, mac).is_ok()).then(|| claims.to_vec())
}

fn key_of(authority: &Authority) -> Result<hmac::Key, KeyError> {
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &authority.secret(PURPOSE)?))
}

#[cfg(test)]
mod tests {
    use breccia_types::ClusterId;

    use super::*;

    #[test]
    fn a_session_is_valid_only_unchanged_and_in_its_cluster() {
        let [own, other] = [(); 2].map(|()| Keyring::new(ClusterId::new([7; 16])).expect("keys"));
        let session = sign(&own, b"anna").expect("signs");
        let rotating = own.with_successor().expect("keys");
        assert_eq!(verify(&rotating, &session).as_deref(), Some(&b"anna"[..]));
        assert_eq!(verify(&other, &session), None);
        for forged in [&format!("Z{}", &session[1..]), &session[4..], ""] {
            assert_eq!(verify(&own, forged), None);
        }
    }
}
