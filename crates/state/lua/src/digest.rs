//! The name of a script.

use std::fmt;

use hex::FromHex;

/// The SHA-1 hash of a script's source, displayed as 40 lower-case hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Digest(pub [u8; 20]);

impl Digest {
    /// Hashes `source`, including its shebang line.
    pub fn of(source: &[u8]) -> Self {
        Self(sha1_smol::Sha1::from(source).digest().bytes())
    }

    /// Parses exactly 40 hexadecimal digits in either case.
    pub fn parse(digits: &[u8]) -> Option<Self> {
        FromHex::from_hex(digits).ok().map(Self)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&hex::encode(self.0))
    }
}
