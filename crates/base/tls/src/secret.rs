//! A secret that the nodes of a cluster share before they have its keys.
//!
//! A new node asks another node a question, whose answer only a holder of the secret can write or
//! read. The answer depends on the question, so it cannot be replayed.
//!
//! ```text
//! question   nonce, 32 bytes | HMAC-SHA-256 of "question" and the nonce, 32 bytes
//! answer     nonce, 12 bytes | AES-256-GCM of the content
//! ```
//!
//! The key of the answer is the HMAC of "answer" and the question.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::{constant_time, hmac};

/// The length of a question.
pub const QUESTION_BYTES: usize = 64;
const NONCE_BYTES: usize = 32;

/// A secret that all nodes are configured with. The default is empty, and so protects nothing.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SharedSecret(Vec<u8>);

impl SharedSecret {
    /// The minimum length of a secret. A recorded question lets an attacker test guesses offline.
    pub const BYTES_MIN: usize = 32;

    /// Returns `None` if the secret is shorter than [`SharedSecret::BYTES_MIN`].
    #[must_use]
    pub fn new(bytes: &[u8]) -> Option<Self> {
        (bytes.len() >= Self::BYTES_MIN).then(|| Self(bytes.to_vec()))
    }

    /// Whether this is the default.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Creates a new question.
    #[must_use]
    pub fn question(&self) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        [&nonce, self.mac(b"question", &nonce).as_ref()].concat()
    }

    /// Encrypts an answer. Returns `None` if the question was made with another secret.
    #[must_use]
    pub fn answer(&self, question: &[u8], content: impl FnOnce() -> Vec<u8>) -> Option<Vec<u8>> {
        let (nonce, mac) = question.split_at_checked(NONCE_BYTES)?;
        constant_time::verify_slices_are_equal(self.mac(b"question", nonce).as_ref(), mac).ok()?;
        let (nonce, mut sealed): ([u8; NONCE_LEN], _) = (rand::random(), content());
        let unique = Nonce::assume_unique_for_key(nonce);
        self.key_of(question)?.seal_in_place_append_tag(unique, Aad::empty(), &mut sealed).ok()?;
        Some([&nonce, sealed.as_slice()].concat())
    }

    /// Decrypts an answer. Returns `None` unless a holder of the secret answered this question.
    #[must_use]
    pub fn read(&self, question: &[u8], answer: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = answer.split_first_chunk::<NONCE_LEN>()?;
        let (nonce, mut sealed) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
        let content =
            self.key_of(question)?.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?;
        Some(content.to_vec())
    }

    fn key_of(&self, question: &[u8]) -> Option<LessSafeKey> {
        let key = UnboundKey::new(&AES_256_GCM, self.mac(b"answer", question).as_ref());
        key.ok().map(LessSafeKey::new)
    }

    fn mac(&self, purpose: &[u8], message: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), &[purpose, message].concat())
    }
}

impl fmt::Debug for SharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedSecret").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_only_for_its_question_and_for_holders_of_the_secret() {
        let own = SharedSecret::new(&[1; 32]).expect("long enough");
        let question = own.question();
        assert_eq!(question.len(), QUESTION_BYTES);
        let answer = own.answer(&question, || b"token".to_vec()).expect("the same secret");
        assert_eq!(own.read(&question, &answer).as_deref(), Some(&b"token"[..]));
        assert_eq!(own.read(&own.question(), &answer), None);
        for other in [SharedSecret::new(&[2; 32]).expect("long enough"), SharedSecret::default()] {
            assert_eq!(other.read(&question, &answer), None);
            assert_eq!(own.answer(&other.question(), Vec::new), None);
        }
        assert_eq!(SharedSecret::new(&[1; 31]), None);
    }
}
