//! The payloads of DUMP and RESTORE, which hold one value in Redis's RDB encoding.
//!
//! ```text
//! type u8 | value | version u16 LE | CRC-64 of everything before it, LE
//! ```
//!
//! A payload is untrusted: no count in it determines the size of an allocation.

mod fields;
mod reader;
mod writer;

pub(crate) mod collections;
pub(crate) mod libraries;
pub(crate) mod packed;

#[cfg(test)]
mod tests;

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};

pub(crate) use self::reader::Reader;
pub(crate) use self::writer::Writer;
use crate::error::ReplyError;
use crate::limits::RESTORED_ROWS_MAX;
use crate::rows::{ApplyError, Outcome, TOO_MUCH_WORK};

/// A constant would be copied to each place that uses it.
static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
/// The version that Redis 7.0 writes, and that later versions and Valkey accept.
const VERSION: u16 = 10;
/// The type of strings.
pub(crate) const STRING: u8 = 0;

/// The error for a valid value that Breccia cannot represent.
pub(crate) const UNSUPPORTED: &str = "ERR the payload uses a type or a feature that Breccia does \
    not have, such as a module, a vector set or idempotent producers. Copy the key with ordinary \
    commands";

/// A payload whose checksum is correct.
pub(crate) struct Payload {
    pub(crate) value_type: u8,
    pub(crate) version: u16,
    pub(crate) value: Reader,
}

impl Payload {
    /// Verifies the checksum, and splits a payload into its parts.
    pub(crate) fn open(payload: &Bytes) -> Result<Self, ReplyError> {
        let (body, checksum) = payload.split_last_chunk().ok_or(ReplyError::DumpChecksum)?;
        if CHECKSUM.checksum(body) != u64::from_le_bytes(*checksum) {
            return Err(ReplyError::DumpChecksum);
        }
        let Some(([value_type, value @ ..], version)) = body.split_last_chunk() else {
            return Err(ReplyError::DumpFormat);
        };
        let value = Reader::new(payload.slice_ref(value));
        Ok(Self { value_type: *value_type, version: u16::from_le_bytes(*version), value })
    }

    /// Reads the value, which must be a string.
    pub(crate) fn string(&mut self) -> Result<Bytes, ReplyError> {
        if self.value_type != STRING {
            return Err(ReplyError::DumpType);
        }
        let value = self.value.string()?;
        require(self.value.is_empty()).map(|()| value)
    }
}

/// The payload of a string. Its length always takes four bytes, because scripts can see it.
pub(crate) fn dump_string(value: &[u8]) -> Vec<u8> {
    let mut to = Writer::new(STRING);
    to.wide_number(value.len() as u64);
    to.raw(value);
    to.finish()
}

/// Rejects a payload that has reached this number of rows, if that is too many.
pub(crate) const fn check_rows(count: usize) -> Outcome {
    if count > RESTORED_ROWS_MAX { Err(ApplyError::Limit(TOO_MUCH_WORK)) } else { Ok(()) }
}

/// Rejects a payload as malformed unless a condition holds.
pub(crate) const fn require(condition: bool) -> Result<(), ReplyError> {
    if condition { Ok(()) } else { Err(ReplyError::DumpFormat) }
}
