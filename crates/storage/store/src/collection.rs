//! The head of a Redis collection: the value of the row that has the collection's key.
//!
//! ```text
//! small   kind u8 | revision zigzag | 00 | count | (name | value)*
//! large   kind u8 | revision zigzag | 01 | id varint | count | removed | low | high | state [| inner]
//! ```
//!
//! A small collection has its members in the head. A large one has a row for each member in another
//! table, whose layout `breccia-redis` defines. Readers that know only rows see a head as JSON.

pub mod bitmap;
pub mod json;

use breccia_types::Timestamp;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use crate::error::StoreError;

const SMALL: u8 = 0;
const LARGE: u8 = 1;
/// The size of an item with an empty name and an empty value.
const ITEM_BYTES_MIN: usize = 2;

/// The type of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// Fields with values.
    Hash = 1,
    /// Elements in a given order.
    List = 2,
    /// Distinct members.
    Set = 3,
    /// Distinct members, ordered by their scores.
    SortedSet = 4,
    /// Entries in the order of their ids, and consumer groups.
    Stream = 5,
    /// A long string that is [stored in pages](bitmap). Redis clients see it as a string.
    Bitmap = 6,
}

impl Kind {
    /// The kinds that are types in Redis.
    pub const ALL: [Self; 5] = [Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    /// Returns every kind that can be stored.
    pub fn stored() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().chain([Self::Bitmap])
    }

    /// Returns the name in JSON. Except for a bitmap, the Redis command TYPE reports the same.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::Bitmap => "bitmap",
        }
    }

    /// Reads a kind that was written as `kind as u8`.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let tag = from.take_u8()?;
        let kind = Self::stored().find(|kind| *kind as u8 == tag);
        kind.ok_or_else(|| from.unknown("kind of collection", tag))
    }
}

/// The decoded head of a collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// The type.
    pub kind: Kind,
    /// The timestamp of the last change.
    pub revision: Timestamp,
    /// The members, or where to find them.
    pub body: Body,
}

/// The members of a collection, or where to find them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// The members, in order.
    Small(Vec<Item>),
    /// The description of the members' rows.
    Large(Large),
}

/// A member of a collection.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Item {
    /// The field, member or element.
    pub name: Bytes,
    /// The value of a field, or a [score](encode_score). Empty in sets and lists.
    pub value: Bytes,
}

/// The description of a collection that has a row for each member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Large {
    /// The number in the keys of the rows, which no other collection ever has.
    pub id: u64,
    /// The number of members.
    pub count: usize,
    /// The number of rows that were removed from among the members, which cursors may have to skip.
    pub removed: usize,
    /// Where the first member is. Reads start there, and so skip the rows of removed members.
    pub low: Bytes,
    /// Where the last member is.
    pub high: Bytes,
    /// Further state that depends on the kind.
    pub state: Bytes,
    /// In a sorted set, the places next to `low` and `high` up to which there is no other member.
    /// Each is empty if it is unknown, and they are stored only if one is known.
    pub inner: [Bytes; 2],
}

impl Head {
    /// Returns the number of members.
    #[must_use]
    pub const fn count(&self) -> usize {
        match &self.body {
            Body::Small(items) => items.len(),
            Body::Large(large) => large.count,
        }
    }

    /// Appends the encoded head to a row's value.
    pub fn encode(&self, stored: &mut Vec<u8>) {
        let mut to = Writer::new(stored);
        to.put_u8(self.kind as u8);
        to.put_zigzag(self.revision.as_micros());
        match &self.body {
            Body::Small(items) => {
                to.put_u8(SMALL);
                to.put_many(items, |to, item| {
                    to.put_bytes(&item.name);
                    to.put_bytes(&item.value);
                });
            }
            Body::Large(Large { id, count, removed, low, high, state, inner }) => {
                to.put_u8(LARGE);
                to.put_varint(*id);
                to.put_count(*count);
                to.put_count(*removed);
                [low, high, state].into_iter().for_each(|field| to.put_bytes(field));
                if inner.iter().any(|mark| !mark.is_empty()) {
                    inner.iter().for_each(|mark| to.put_bytes(mark));
                }
            }
        }
    }

    /// Decodes a head.
    ///
    /// # Errors
    /// [`StoreError::UnknownFormat`].
    pub fn decode(encoded: Bytes) -> Result<Self, StoreError> {
        Self::take(Reader::new(encoded)).map_err(|_| malformed())
    }

    fn take(mut from: Reader) -> Result<Self, DecodeError> {
        let kind = Kind::take(&mut from)?;
        let revision = Timestamp::from_micros(from.take_zigzag()?);
        let body = match from.take_u8()? {
            SMALL => Body::Small(from.take_many(ITEM_BYTES_MIN, |from| {
                Ok(Item { name: from.take_bytes()?, value: from.take_bytes()? })
            })?),
            LARGE => Body::Large(Large {
                id: from.take_varint()?,
                count: from.take_number()?,
                removed: from.take_number()?,
                low: from.take_bytes()?,
                high: from.take_bytes()?,
                state: from.take_bytes()?,
                inner: match from.remaining() {
                    0 => Default::default(),
                    _ => [from.take_bytes()?, from.take_bytes()?],
                },
            }),
            layout => return Err(from.unknown("layout of a collection", layout)),
        };
        from.finish()?;
        Ok(Self { kind, revision, body })
    }
}

/// Returns the error for a row of a collection that cannot be decoded.
#[must_use]
pub const fn malformed() -> StoreError {
    StoreError::UnknownFormat { what: "a row of a Redis collection", found: 0, known: 1 }
}

/// Encodes a score so that the bytes sort like the numbers. Negative zero becomes zero.
#[must_use]
pub fn encode_score(score: f64) -> [u8; 8] {
    let bits = (score + 0.0).to_bits();
    (if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }).to_be_bytes()
}

/// Decodes the score at the start of `encoded`.
#[must_use]
pub fn decode_score(encoded: &[u8]) -> f64 {
    let bits = u64::from_be_bytes(encoded.first_chunk().copied().unwrap_or_default());
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_scores_sort_like_the_numbers() {
        let scores = [f64::NEG_INFINITY, -1e300, -1.5, -5e-324, 0.0, 5e-324, 2.0, f64::INFINITY];
        assert!(scores.map(encode_score).is_sorted_by(|a, b| a < b));
        assert_eq!(scores.map(|score| decode_score(&encode_score(score))), scores);
        assert_eq!(encode_score(-0.0), encode_score(0.0));
    }

    #[test]
    fn heads_keep_their_encoding() {
        let item = Item { name: "f".into(), value: "v".into() };
        let large = Large { id: 7, count: 300, removed: 9, low: "a".into(), ..Large::default() };
        for (kind, body, bytes) in [
            (Kind::Hash, Body::Small(vec![item]), &b"\x01\x0a\x00\x01\x01f\x01v"[..]),
            (Kind::List, Body::Large(large), b"\x02\x0a\x01\x07\xac\x02\x09\x01a\x00\x00"),
        ] {
            let head = Head { kind, revision: Timestamp::from_micros(5), body };
            let mut encoded = Vec::new();
            head.encode(&mut encoded);
            assert_eq!(encoded, bytes);
            assert_eq!(Head::decode(encoded.into()), Ok(head));
        }
    }
}
