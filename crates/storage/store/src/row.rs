//! The layout of a row's value.
//!
//! ```text
//! head u8 [| expiry i64 BE, microseconds since 1970] | value
//! ```
//!
//! The upper four bits of the head are the format, which is 2 for a Redis
//! [collection] and 1 for any other row. Bit 0 is set if an expiry follows. Bit
//! 1 is set if this version is a deletion (versioned tables only). An empty value therefore takes
//! one byte, and differs from a missing row. In a monoid table, the value is an encoded state,
//! which has its own format version.

use breccia_types::Timestamp;
use breccia_types::kv::Row;
use bytes::{Buf, Bytes};

use crate::collection;
use crate::error::StoreError;

const FORMAT: u8 = 0x10;
const COLLECTION: u8 = 0x20;
const FORMAT_MASK: u8 = 0xf0;
const HAS_EXPIRY: u8 = 0x01;
const DELETED: u8 = 0x02;
const EXPIRY_BYTES: usize = 8;
const COLLECTION_BYTES_TYPICAL: usize = 96;

/// A row's value and expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRow {
    /// The value, which is empty for a deletion.
    pub value: Bytes,
    /// When the row expires.
    pub expires_at: Option<Timestamp>,
}

/// The decoded head of a stored value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// When the row expires.
    pub expires_at: Option<Timestamp>,
    /// Whether this version is a deletion.
    pub deleted: bool,
    /// The length of the head, which is the offset of the value.
    pub bytes: usize,
}

impl Head {
    /// Whether the row has expired at `now`.
    #[must_use]
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }
}

/// Encodes a value for storage.
#[must_use]
#[inline]
pub fn encode(value: &[u8], expires_at: Option<Timestamp>) -> Vec<u8> {
    encode_head(value, expires_at, FORMAT)
}

/// Like [`encode`], for the concatenation of `parts`.
#[must_use]
pub fn encode_parts(parts: &[&[u8]], expires_at: Option<Timestamp>) -> Vec<u8> {
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    let mut stored = Vec::with_capacity(1 + EXPIRY_BYTES + bytes);
    put_head(&mut stored, expires_at, FORMAT);
    parts.iter().for_each(|part| stored.extend_from_slice(part));
    stored
}

/// Encodes a deletion marker for storage.
#[must_use]
pub fn encode_deleted(expires_at: Option<Timestamp>) -> Vec<u8> {
    encode_head(&[], expires_at, FORMAT | DELETED)
}

/// Encodes the head of a collection for storage.
#[must_use]
pub fn encode_collection(head: &collection::Head, expires_at: Option<Timestamp>) -> Vec<u8> {
    let mut stored = encode_head(&[], expires_at, COLLECTION);
    stored.reserve(COLLECTION_BYTES_TYPICAL);
    head.encode(&mut stored);
    stored
}

/// Whether a stored value is the head of a collection.
#[must_use]
pub fn is_collection(stored: &[u8]) -> bool {
    stored.first().is_some_and(|first| first & FORMAT_MASK == COLLECTION)
}

#[inline]
fn encode_head(value: &[u8], expires_at: Option<Timestamp>, flags: u8) -> Vec<u8> {
    let mut stored = Vec::with_capacity(1 + EXPIRY_BYTES + value.len());
    put_head(&mut stored, expires_at, flags);
    stored.extend_from_slice(value);
    stored
}

#[inline]
fn put_head(stored: &mut Vec<u8>, expires_at: Option<Timestamp>, flags: u8) {
    match expires_at {
        None => stored.push(flags),
        Some(at) => {
            stored.push(flags | HAS_EXPIRY);
            stored.extend_from_slice(&at.as_micros().to_be_bytes());
        }
    }
}

/// Reads the head of a stored value.
///
/// # Errors
/// [`StoreError::UnknownFormat`].
#[inline]
pub fn decode_head(stored: &[u8]) -> Result<Head, StoreError> {
    let unknown = |found| StoreError::UnknownFormat { what: "a row", found, known: FORMAT };
    let (&first, rest) = stored.split_first().ok_or_else(|| unknown(0))?;
    if !matches!(first & FORMAT_MASK, FORMAT | COLLECTION) {
        return Err(unknown(first));
    }
    let deleted = first & DELETED != 0;
    if first & HAS_EXPIRY == 0 {
        return Ok(Head { expires_at: None, deleted, bytes: 1 });
    }
    let micros = rest.first_chunk::<EXPIRY_BYTES>().ok_or_else(|| unknown(first))?;
    Ok(Head {
        expires_at: Some(Timestamp::from_micros(i64::from_be_bytes(*micros))),
        deleted,
        bytes: 1 + EXPIRY_BYTES,
    })
}

/// Decodes a stored value. Returns `None` if it is a deletion or has expired by `now`. The value of
/// a collection is its [JSON form](collection::json).
///
/// # Errors
/// [`StoreError::UnknownFormat`].
pub fn decode(stored: Bytes, now: Timestamp) -> Result<Option<StoredRow>, StoreError> {
    let row = decode_row(Bytes::new(), stored, now)?;
    Ok(row.map(|Row { value, expires_at, .. }| StoredRow { value, expires_at }))
}

/// Like [`decode`], for the row with this key. Only a collection gets a version.
///
/// # Errors
/// [`StoreError::UnknownFormat`].
pub fn decode_row(
    key: Bytes,
    mut stored: Bytes,
    now: Timestamp,
) -> Result<Option<Row>, StoreError> {
    let head = decode_head(&stored)?;
    if head.deleted || head.is_expired(now) {
        return Ok(None);
    }
    let is_collection = is_collection(&stored);
    stored.advance(head.bytes);
    let mut row = Row { key, value: stored, expires_at: head.expires_at, version: None };
    if is_collection {
        let collection = collection::Head::decode(row.value)?;
        row.value = collection::json::of_head(&collection).into();
        row.version = Some(collection.revision);
    }
    Ok(Some(row))
}

/// Merges stored states of a monoid, oldest first. `None` if one of them cannot be read.
pub(crate) fn merge_states<'a>(states: impl Iterator<Item = &'a [u8]>) -> Option<Vec<u8>> {
    let mut payloads = Vec::new();
    for stored in states {
        let head = decode_head(stored).ok()?;
        payloads.push(stored.get(head.bytes..)?);
    }
    let merged = breccia_monoid::merge_all(payloads).ok()?;
    Some(encode(&merged, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_value_is_a_row_and_a_deleted_version_is_none() {
        let now = Timestamp::from_micros(0);
        let empty = decode(encode(b"", None).into(), now).expect("format").expect("row");
        assert_eq!(empty.value.len(), 0);
        assert_eq!(decode(encode_deleted(None).into(), now), Ok(None));
    }

    #[test]
    fn a_row_is_gone_at_the_instant_of_its_expiry() {
        let at = Timestamp::from_micros(100);
        let stored = Bytes::from(encode(b"v", Some(at)));
        let before = Timestamp::from_micros(99);
        assert_eq!(
            decode(stored.clone(), before),
            Ok(Some(StoredRow { value: Bytes::from_static(b"v"), expires_at: Some(at) }))
        );
        assert_eq!(decode(stored, at), Ok(None));
    }

    #[test]
    fn a_value_of_another_format_is_refused() {
        for stored in [&b""[..], b"\x00", b"\x20abc", b"\x11\x00"] {
            assert!(decode(Bytes::copy_from_slice(stored), Timestamp::MIN).is_err());
        }
    }

    #[test]
    fn the_bytes_of_version_one_stay_what_they_are() {
        assert_eq!(encode(b"v", None), b"\x10v");
        assert_eq!(encode(b"v", Some(Timestamp::from_micros(1))), b"\x11\0\0\0\0\0\0\0\x01v");
        assert_eq!(encode_deleted(None), b"\x12");
    }
}
