//! The encoding of one page of a stage's result.

use breccia_shard::reduce::Pause;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

/// Some of the rows of a shard.
///
/// ```text
/// 0 | Arrow IPC stream                  the last ones
/// 1 | key with its length | the same    those up to this key
/// 2 | key | cursor | the same           those up to a member of this key's Redis collection
/// ```
pub(crate) struct Page {
    /// An Arrow IPC stream.
    pub(crate) part: Bytes,
    /// The position after which the next page begins.
    pub(crate) after: Option<Pause>,
}

impl Page {
    /// The bytes that precede the Arrow IPC stream.
    pub(super) fn header(after: Option<&Pause>) -> Vec<u8> {
        let mut out = Vec::new();
        let mut to = Writer::new(&mut out);
        match after {
            None => to.put_u8(0),
            Some(Pause { key, cursor }) => {
                to.put_u8(if cursor.is_some() { 2 } else { 1 });
                to.put_bytes(key);
                cursor.iter().for_each(|cursor| to.put_bytes(cursor));
            }
        }
        out
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes.clone());
        let after = match from.take_u8()? {
            0 => None,
            1 => Some(Pause { key: from.take_bytes()?.into(), cursor: None }),
            2 => {
                let key = from.take_bytes()?.into();
                Some(Pause { key, cursor: Some(from.take_bytes()?.into()) })
            }
            tag => return Err(from.unknown("page", tag)),
        };
        let part = bytes.slice(from.position()..);
        Ok(Self { part, after })
    }
}
