//! Reads the numbers and strings of a payload.

use breccia_types::limits::VALUE_BYTES_MAX;
use breccia_types::strings::StringRefusal;
use bytes::{Buf, Bytes};

use super::require;
use crate::error::ReplyError;

const TOO_LONG: ReplyError = ReplyError::Refused(StringRefusal::TooLong);

/// The unread part of a payload. Its strings may have [`VALUE_BYTES_MAX`] bytes in total.
#[derive(Clone)]
pub(crate) struct Reader {
    rest: Bytes,
    string_bytes: usize,
}

impl Reader {
    pub(super) const fn new(rest: Bytes) -> Self {
        Self { rest, string_bytes: 0 }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The total size of the strings so far, after decompression.
    pub(crate) const fn string_bytes(&self) -> usize {
        self.string_bytes
    }

    /// Reads a string, which may be encoded as an integer or compressed.
    pub(crate) fn string(&mut self) -> Result<Bytes, ReplyError> {
        match self.byte()? {
            0xc0 => self.decimal(1),
            0xc1 => self.decimal(2),
            0xc2 => self.decimal(4),
            0xc3 => {
                let (compressed, length) = (as_length(self.number()?)?, as_length(self.number()?)?);
                let compressed = self.take(compressed)?;
                self.count_string(length)?;
                decompress(compressed, length).map(Bytes::from)
            }
            first => {
                let length = as_length(self.number_from(first)?)?;
                let string = self.take(length)?;
                self.count_string(length).map(|()| string)
            }
        }
    }

    fn count_string(&mut self, length: usize) -> Result<(), ReplyError> {
        self.string_bytes = as_length((self.string_bytes + length) as u64)?;
        Ok(())
    }

    /// Reads a number in the variable-length encoding of lengths and counts.
    pub(crate) fn number(&mut self) -> Result<u64, ReplyError> {
        let first = self.byte()?;
        self.number_from(first)
    }

    /// Reads the rest of a number whose first byte was read.
    pub(super) fn number_from(&mut self, first: u8) -> Result<u64, ReplyError> {
        match first {
            0..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3f, self.byte()?]).into()),
            0x80 => Ok(u32::from_be_bytes(self.chunk()?).into()),
            0x81 => Ok(u64::from_be_bytes(self.chunk()?)),
            _ => Err(ReplyError::DumpFormat),
        }
    }

    /// Reads a signed little-endian integer of one to eight bytes, and returns it as text.
    pub(super) fn decimal(&mut self, bytes: usize) -> Result<Bytes, ReplyError> {
        require((1..=self.rest.len().min(8)).contains(&bytes))?;
        let unused_bits = 64 - 8 * bytes;
        let number = (self.rest.get_uint_le(bytes) << unused_bits).cast_signed() >> unused_bits;
        Ok(number.to_string().into())
    }

    pub(super) fn byte(&mut self) -> Result<u8, ReplyError> {
        self.chunk().map(u8::from_le_bytes)
    }

    pub(crate) fn chunk<const N: usize>(&mut self) -> Result<[u8; N], ReplyError> {
        let chunk = *self.rest.first_chunk().ok_or(ReplyError::DumpFormat)?;
        self.rest.advance(N);
        Ok(chunk)
    }

    pub(super) fn take(&mut self, length: impl TryInto<usize>) -> Result<Bytes, ReplyError> {
        let length = length.try_into().ok().filter(|length| *length <= self.rest.len());
        Ok(self.rest.split_to(length.ok_or(ReplyError::DumpFormat)?))
    }

    pub(super) const fn remaining(&self) -> usize {
        self.rest.len()
    }
}

fn as_length(number: u64) -> Result<usize, ReplyError> {
    usize::try_from(number).ok().filter(|length| *length <= VALUE_BYTES_MAX).ok_or(TOO_LONG)
}

/// Decompresses LZF, which consists of literal runs and references to earlier output.
fn decompress(compressed: Bytes, length: usize) -> Result<Vec<u8>, ReplyError> {
    let mut value = Vec::new();
    let mut rest = Reader::new(compressed);
    while !rest.is_empty() && value.len() <= length {
        let [control] = rest.chunk()?;
        if control < 32 {
            value.extend_from_slice(&rest.take(usize::from(control) + 1)?);
            continue;
        }
        let mut count = usize::from(control >> 5) + 2;
        if control >> 5 == 7 {
            count += usize::from(u8::from_le_bytes(rest.chunk()?));
        }
        let back = usize::from(u16::from_be_bytes([control & 0x1f, rest.chunk::<1>()?[0]])) + 1;
        let start = value.len().checked_sub(back).ok_or(ReplyError::DumpFormat)?;
        // The copy may go on into itself.
        for at in start..start + count {
            let byte = value.get(at).copied().ok_or(ReplyError::DumpFormat)?;
            value.push(byte);
        }
    }
    if value.len() == length { Ok(value) } else { Err(ReplyError::DumpFormat) }
}
