//! Passwords in the form of PostgreSQL's SCRAM-SHA-256 verifiers (RFC 5802 and RFC 7677).

use std::num::NonZeroU32;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{hmac, pbkdf2};
use base64::prelude::{BASE64_STANDARD, Engine};
use breccia_types::access::PasswordHash;
use sha2::{Digest, Sha256};

const PREFIX: &str = "SCRAM-SHA-256$";
/// PostgreSQL's default, and the most that a sign-in with a plain password computes.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).unwrap();
const ITERATIONS_MAX: u32 = 1_000_000;

type Key = [u8; 32];

/// What a node needs to check a proof of a password.
pub struct Verifier {
    /// The number of rounds in which a client derives its key.
    pub iterations: NonZeroU32,
    /// The salt of that derivation.
    pub salt: Vec<u8>,
    stored_key: Key,
    server_key: Key,
}

impl Verifier {
    /// Reads a verifier in PostgreSQL's notation.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (derivation, keys) = text.strip_prefix(PREFIX)?.split_once('$')?;
        let (iterations, salt) = derivation.split_once(':')?;
        let (stored_key, server_key) = keys.split_once(':')?;
        let key = |text| Key::try_from(BASE64_STANDARD.decode(text).ok()?).ok();
        Some(Self {
            iterations: iterations
                .parse()
                .ok()
                .filter(|it: &NonZeroU32| it.get() <= ITERATIONS_MAX)?,
            salt: BASE64_STANDARD.decode(salt).ok()?,
            stored_key: key(stored_key)?,
            server_key: key(server_key)?,
        })
    }

    /// Computes a verifier with a new salt.
    pub(super) fn of(password: &str) -> Self {
        Self::derive(password, ITERATIONS, rand::random::<[u8; 16]>().into())
    }

    fn derive(password: &str, iterations: NonZeroU32, salt: Vec<u8>) -> Self {
        let prepared = stringprep::saslprep(password).unwrap_or(password.into());
        let mut salted = Key::default();
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            iterations,
            &salt,
            prepared.as_bytes(),
            &mut salted,
        );
        let stored_key = Sha256::digest(sign(&salted, b"Client Key")).into();
        Self { iterations, salt, stored_key, server_key: sign(&salted, b"Server Key") }
    }

    pub(super) fn to_hash(&self) -> PasswordHash {
        let [salt, stored_key, server_key] = [&self.salt[..], &self.stored_key, &self.server_key]
            .map(|it| BASE64_STANDARD.encode(it));
        PasswordHash(format!("{PREFIX}{}:{salt}${stored_key}:{server_key}", self.iterations))
    }

    pub(super) fn accepts(&self, password: &str) -> bool {
        let derived = Self::derive(password, self.iterations, self.salt.clone());
        verify_slices_are_equal(&derived.stored_key, &self.stored_key).is_ok()
    }

    /// Returns the node's signature of an exchange, if the client's proof of it is right.
    pub(super) fn countersign(&self, exchange: &[u8], proof: &[u8]) -> Option<Key> {
        let mut client_key = Key::try_from(proof).ok()?;
        for (byte, mask) in client_key.iter_mut().zip(sign(&self.stored_key, exchange)) {
            *byte ^= mask;
        }
        verify_slices_are_equal(&Sha256::digest(client_key), &self.stored_key).ok()?;
        Some(sign(&self.server_key, exchange))
    }
}

fn sign(key: &Key, message: &[u8]) -> Key {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message);
    tag.as_ref().try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exchange_of_rfc_7677_is_accepted_and_a_changed_one_is_not() {
        let decode = |text| BASE64_STANDARD.decode(text).unwrap();
        let derived = Verifier::derive("pencil", ITERATIONS, decode("W22ZaJ0SNY7soEsUEjb6gQ=="));
        let verifier = Verifier::parse(&derived.to_hash().0).unwrap();
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let exchange = format!(
            "n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r={nonce}"
        );
        let proof = decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        assert_eq!(
            verifier.countersign(exchange.as_bytes(), &proof).map(Vec::from),
            Some(decode("6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="))
        );
        assert_eq!(verifier.countersign(b"another exchange", &proof), None);
        assert!(verifier.accepts("pencil") && !verifier.accepts("pencil "));
    }
}
