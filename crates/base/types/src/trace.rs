//! The trace context of a call, as defined by W3C Trace Context.

use std::fmt;

use crate::wire::{DecodeError, Reader, Writer};

/// The flags that are passed on: `sampled` and `random-trace-id`.
const KNOWN_FLAGS: u8 = 0b11;

/// The contents of a `traceparent` header. Its `Display` form is the header's value.
///
/// ```
/// let header = "00-5e1f0c9a7be2d4a3816f00c2d95b7a41-7c3d9e0a1b5f2468-01";
/// let trace = breccia_types::Trace::parse(header.as_bytes());
/// assert_eq!(trace.map(|trace| trace.to_string()).as_deref(), Some(header));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Trace {
    id: [u8; 16],
    parent: [u8; 8],
    flags: u8,
}

impl Trace {
    /// Parses the value of a `traceparent` header. Returns `None` if it is malformed. The fields
    /// and flags that later versions of the standard add are discarded.
    #[must_use]
    pub fn parse(header: &[u8]) -> Option<Self> {
        let mut fields = header.trim_ascii().split(|byte| *byte == b'-');
        let [version] = from_hex(fields.next()?)?;
        let (id, parent) = (from_hex::<16>(fields.next()?)?, from_hex::<8>(fields.next()?)?);
        let [flags] = from_hex(fields.next()?)?;
        let fits_version = version != 0xff && (version > 0 || fields.next().is_none());
        let is_valid = fits_version && id != [0; 16] && parent != [0; 8];
        is_valid.then_some(Self { id, parent, flags: flags & KNOWN_FLAGS })
    }

    /// The trace ID: 32 lowercase hexadecimal digits.
    #[must_use]
    pub fn id(self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.id))
    }

    /// Encodes the trace ID, the parent ID and the flags, in 25 bytes.
    #[doc(hidden)]
    pub fn put(self, to: &mut Writer<'_>) {
        to.put_array(&self.id);
        to.put_array(&self.parent);
        to.put_u8(self.flags);
    }

    /// Decodes a trace that [`Trace::put`] encoded.
    ///
    /// # Errors
    /// [`DecodeError`].
    #[doc(hidden)]
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { id: from.take_array()?, parent: from.take_array()?, flags: from.take_u8()? })
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{:016x}-{:02x}", self.id(), u64::from_be_bytes(self.parent), self.flags)
    }
}

/// Decodes exactly `2 * N` lowercase hexadecimal digits.
fn from_hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
    let mut values = digits.iter().map(|digit| match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    });
    let mut bytes = [0; N];
    for byte in &mut bytes {
        *byte = (values.next()?? << 4) | values.next()??;
    }
    values.next().is_none().then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_traceparent_is_accepted() {
        let (id, parent) = ("0e1f0c9a7be2d4a3816f00c2d95b7a41", "0c3d9e0a1b5f2468");
        for (header, flags) in [
            (format!("00-{id}-{parent}-01"), Some("01")),
            (format!(" 00-{id}-{parent}-00\t"), Some("00")),
            (format!("00-{id}-{parent}-ff"), Some("03")),
            (format!("07-{id}-{parent}-01"), Some("01")),
            (format!("07-{id}-{parent}-01-more-fields"), Some("01")),
            (format!("07-{id}-{parent}-01.more"), None),
            (format!("00-{id}-{parent}-01-"), None),
            (format!("ff-{id}-{parent}-01"), None),
            (format!("0-{id}-{parent}-01"), None),
            (format!("00-{id}0-{parent}-01"), None),
            (format!("00-{id}-{parent}-+1"), None),
            (format!("00-{id}-{parent}"), None),
            (format!("00-{}-{parent}-01", id.to_uppercase()), None),
            (format!("00-{:032}-{parent}-01", 0), None),
            (format!("00-{id}-{:016}-01", 0), None),
            (String::new(), None),
        ] {
            let passed_on = Trace::parse(header.as_bytes()).map(|trace| trace.to_string());
            assert_eq!(passed_on, flags.map(|it| format!("00-{id}-{parent}-{it}")), "{header}");
        }
    }
}
