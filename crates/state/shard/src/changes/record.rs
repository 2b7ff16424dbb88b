//! The rows in which a shard stores changes.
//!
//! ```text
//! key     00 00 00 05 | table u32 | (timestamp ^ 2^63) u64 | number u32 | slot u16
//! value   the head of an expiring row, and one of
//!           01 | length u32 | raw key | stored row      a row was written
//!           02 | raw key                                a row was deleted
//!           03 | length u32 | lower | upper             a range of raw keys was deleted
//!           04                                          the table was dropped or replaced
//!           05                                          a rollback brought the table back
//!           06 | decided at i64 | one of 01 to 04       a part of a transaction was finished
//! ```
//!
//! All numbers are big-endian. The changes of one command have its timestamp, and are numbered
//! from 0. A change that concerns all slots has the slot `ffff`, so both children of a split keep
//! it.
//!
//! A part is finished after its transaction was decided in another shard. Its changes also have the
//! timestamp of that decision, by which a restore selects all changes of the transaction or none.

use std::ops::ControlFlow;

use breccia_store::{Bounds, Reader, StoreError, key, row};
use breccia_types::table::{CHANGES_TABLE_ID, RowKind};
use breccia_types::{Slot, TableId, Timestamp};

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;
const ENDED: u8 = 4;
const RESUMED: u8 = 5;
const DECIDED: u8 = 6;

const ALL_SLOTS: u16 = u16::MAX;
const KEY_BYTES: usize = 4 + 4 + 8 + 4 + 2;
const SIGN: u64 = 1 << 63;

/// The place of a change in the order of a shard's feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sequence {
    /// The timestamp of the command.
    pub at: Timestamp,
    /// The number of the change within its command.
    pub number: u32,
}

impl Sequence {
    /// Returns the place before all changes with this timestamp.
    #[must_use]
    pub const fn first_at(at: Timestamp) -> Self {
        Self { at, number: 0 }
    }
}

/// A change in terms of raw keys and stored rows. The feed of a Redis database also has changes to
/// the members of its large collections, whose raw keys are in another table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recorded<'r> {
    /// A row was written.
    Put {
        /// The raw key.
        raw: &'r [u8],
        /// The stored row.
        stored: &'r [u8],
    },
    /// A row was deleted.
    Delete {
        /// The raw key.
        raw: &'r [u8],
    },
    /// A range of raw keys was deleted.
    DeleteRange {
        /// The inclusive lower bound.
        lower: &'r [u8],
        /// The exclusive upper bound.
        upper: &'r [u8],
    },
    /// The table was dropped or replaced.
    Ended,
    /// A rollback made the table live again.
    Resumed,
}

/// A stored change.
#[derive(Debug, Clone, Copy)]
pub struct Record<'r> {
    /// The change's place in the feed.
    pub sequence: Sequence,
    /// The slot of the change, or `None` if it concerns all slots.
    pub slot: Option<Slot>,
    /// The change.
    pub change: Recorded<'r>,
    /// When the change was committed. For a part of a transaction, this precedes its place.
    pub decided_at: Timestamp,
}

/// Returns the raw keys of all changes of a table.
#[must_use]
pub fn bounds(table: TableId) -> Bounds {
    key::bounds_of_prefix(CHANGES_TABLE_ID, RowKind::Plain, &table.get().to_be_bytes())
}

/// Calls `on_record` with each change of a table from `from` on, in order, until it breaks. Changes
/// that have expired are included until a compaction drops them.
///
/// # Errors
/// Any error from reading the shard, or from `on_record`.
pub fn visit(
    shard: &dyn Reader,
    table: TableId,
    from: Sequence,
    mut on_record: impl FnMut(Record<'_>) -> Result<ControlFlow<()>, StoreError>,
) -> Result<(), StoreError> {
    let lower = raw_key(table, from, Slot::new(0));
    let mut cursor = shard.cursor(Bounds { lower, ..bounds(table) });
    cursor.seek_to_first();
    while let Some((raw, stored)) = cursor.item() {
        let body = stored.get(row::decode_head(stored)?.bytes..).unwrap_or_default();
        let found = body.first().copied().unwrap_or_default();
        let unknown = StoreError::UnknownFormat { what: "a change", found, known: DECIDED };
        if on_record(decode(raw, body).ok_or(unknown)?)?.is_break() {
            return Ok(());
        }
        cursor.next();
    }
    cursor.status()
}

pub(super) fn raw_key(table: TableId, sequence: Sequence, slot: Option<Slot>) -> Vec<u8> {
    let mut raw = Vec::with_capacity(KEY_BYTES);
    raw.extend(CHANGES_TABLE_ID.get().to_be_bytes());
    raw.extend(table.get().to_be_bytes());
    raw.extend((sequence.at.as_micros().cast_unsigned() ^ SIGN).to_be_bytes());
    raw.extend(sequence.number.to_be_bytes());
    raw.extend(slot.map_or(ALL_SLOTS, Slot::get).to_be_bytes());
    raw
}

impl Recorded<'_> {
    /// Encodes the change as a stored row.
    pub(super) fn encode(&self, decided_at: Option<Timestamp>, expires_at: Timestamp) -> Vec<u8> {
        let (tag, first, second): (_, Option<&[u8]>, &[u8]) = match *self {
            Self::Put { raw, stored } => (PUT, Some(raw), stored),
            Self::Delete { raw } => (DELETE, None, raw),
            Self::DeleteRange { lower, upper } => (DELETE_RANGE, Some(lower), upper),
            Self::Ended => (ENDED, None, &[]),
            Self::Resumed => (RESUMED, None, &[]),
        };
        let length = first.map(|it| u32::try_from(it.len()).unwrap_or(u32::MAX).to_be_bytes());
        let length = length.as_ref().map(|length| length.as_slice());
        let decided_at = decided_at.map(|at| at.as_micros().to_be_bytes());
        let parts: [&[u8]; 6] = [
            if decided_at.is_some() { &[DECIDED] } else { &[] },
            decided_at.as_ref().map(|at| at.as_slice()).unwrap_or_default(),
            &[tag],
            length.unwrap_or_default(),
            first.unwrap_or_default(),
            second,
        ];
        row::encode_parts(&parts, Some(expires_at))
    }
}

fn decode<'r>(raw: &[u8], body: &'r [u8]) -> Option<Record<'r>> {
    let (at, rest) = raw.get(8..)?.split_first_chunk()?;
    let (number, slot) = rest.split_first_chunk()?;
    let at = Timestamp::from_micros((u64::from_be_bytes(*at) ^ SIGN).cast_signed());
    let sequence = Sequence { at, number: u32::from_be_bytes(*number) };
    let (decided_at, body) = match body {
        [DECIDED, rest @ ..] => {
            let (micros, body) = rest.split_first_chunk()?;
            (Timestamp::from_micros(i64::from_be_bytes(*micros)), body)
        }
        _ => (at, body),
    };
    let (&tag, body) = body.split_first()?;
    let pair = || {
        let (length, rest) = body.split_first_chunk()?;
        rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
    };
    let change = match tag {
        PUT => pair().map(|(raw, stored)| Recorded::Put { raw, stored })?,
        DELETE => Recorded::Delete { raw: body },
        DELETE_RANGE => pair().map(|(lower, upper)| Recorded::DeleteRange { lower, upper })?,
        ENDED => Recorded::Ended,
        RESUMED => Recorded::Resumed,
        _ => return None,
    };
    let slot = Slot::new(u16::from_be_bytes(slot.try_into().ok()?));
    Some(Record { sequence, slot, change, decided_at })
}

#[cfg(test)]
mod tests {
    use breccia_store::SlotRules;

    use super::*;

    #[test]
    fn a_change_has_a_stable_format_and_belongs_to_its_slot_in_a_split() {
        let sequence = Sequence { at: Timestamp::from_micros(2), number: 3 };
        let raw = raw_key(TableId::new(16), sequence, Slot::new(4));
        assert_eq!(raw, b"\0\0\0\x05\0\0\0\x10\x80\0\0\0\0\0\0\x02\0\0\0\x03\0\x04");
        assert_eq!(SlotRules::default().slot_of(&raw), Slot::new(4));
        assert_eq!(SlotRules::default().slot_of(&raw_key(TableId::new(16), sequence, None)), None);
        for (change, body) in [
            (Recorded::Put { raw: b"k", stored: b"v" }, &b"\x01\0\0\0\x01kv"[..]),
            (Recorded::Delete { raw: b"k" }, b"\x02k"),
            (Recorded::DeleteRange { lower: b"a", upper: b"bc" }, b"\x03\0\0\0\x01abc"),
            (Recorded::Ended, b"\x04"),
            (Recorded::Resumed, b"\x05"),
        ] {
            let expires_at = Timestamp::from_micros(9);
            assert_eq!(change.encode(None, expires_at), row::encode(body, Some(expires_at)));
            let record = decode(&raw, body).expect("decodes");
            assert_eq!((record.sequence, record.change), (sequence, change));
            assert_eq!(record.decided_at, sequence.at);

            let decided_at = Timestamp::from_micros(1);
            let body = [b"\x06\0\0\0\0\0\0\0\x01", body].concat();
            let stored = change.encode(Some(decided_at), expires_at);
            assert_eq!(stored, row::encode(&body, Some(expires_at)));
            let record = decode(&raw, &body).expect("decodes");
            assert_eq!((record.decided_at, record.change), (decided_at, change));
        }
    }
}
