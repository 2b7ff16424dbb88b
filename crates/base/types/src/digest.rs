//! SHA-256 digests, shown as 64 hexadecimal digits.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! sha256 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name([u8; 32]);

        impl $name {
            /// Creates a digest from its bytes.
            #[must_use]
            pub const fn new(bytes: [u8; 32]) -> Self {
                Self(bytes)
            }

            /// Returns the bytes of the digest.
            #[must_use]
            pub const fn as_bytes(&self) -> &[u8; 32] {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                let malformed = || serde::de::Error::custom(format!("{text:?} is not 64 hex digits"));
                thirty_two_bytes(&text).map(Self).ok_or_else(malformed)
            }
        }
    };
}

sha256!(
    /// The SHA-256 of a module's bytes.
    ModuleDigest
);
sha256!(
    /// The SHA-256 of the secret of a token.
    SecretDigest
);
sha256!(
    /// The id of a certificate authority: the SHA-256 of its certificate.
    AuthorityId
);

/// Parses 64 hexadecimal digits.
#[must_use]
pub fn thirty_two_bytes(text: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(text).ok()
}
