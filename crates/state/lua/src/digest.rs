//! The name of a script.

use std::fmt;

/// The SHA-1 hash of a script's source, displayed as 40 lower-case hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Digest(pub [u8; 20]);

impl Digest {
    /// Hashes `source`, including its shebang line.
    pub fn of(source: &[u8]) -> Self {
        Self(sha1_smol::Sha1::from(source).digest().bytes())
    }

    /// Parses exactly 40 hexadecimal digits in either case.
    pub fn parse(hex: &[u8]) -> Option<Self> {
        let (pairs, _) = <&[u8; 40]>::try_from(hex).ok()?.as_chunks::<2>();
        let digit = |byte: u8| char::from(byte).to_digit(16);
        let mut bytes = [0; 20];
        for (byte, &[high, low]) in bytes.iter_mut().zip(pairs) {
            *byte = u8::try_from(digit(high)? * 16 + digit(low)?).ok()?;
        }
        Some(Self(bytes))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(formatter, "{byte:02x}"))
    }
}
