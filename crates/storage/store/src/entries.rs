//! The rows of the reserved table of index entries. The store knows only that an entry's key ends
//! with the slot of its row, and that its value is an empty row with that row's expiry.

use std::ops::ControlFlow;

use breccia_types::Timestamp;
use breccia_types::kv::Direction;
use breccia_types::table::INDEX_ENTRIES_TABLE_ID;

use crate::engine::{Bounds, Cursor};
use crate::error::StoreError;
use crate::row;

/// The start of the raw key of every entry.
const PREFIX: &[u8] = &INDEX_ENTRIES_TABLE_ID.get().to_be_bytes();

/// Whether a raw key belongs to an index entry.
pub(crate) fn is_entry(raw: &[u8]) -> bool {
    raw.starts_with(PREFIX)
}

/// Whether both bounds of a range lie among the index entries.
pub(crate) fn contain(bounds: &Bounds) -> bool {
    is_entry(&bounds.lower) && is_entry(&bounds.upper)
}

/// Calls `on_entry` with the raw key of each unexpired entry of a cursor, until it breaks.
pub(crate) fn visit(
    cursor: &mut dyn Cursor,
    direction: Direction,
    now: Timestamp,
    on_entry: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    match direction {
        Direction::Forward => cursor.seek_to_first(),
        Direction::Reverse => cursor.seek_to_last(),
    }
    while let Some((raw, stored)) = cursor.item() {
        if !row::decode_head(stored)?.is_expired(now) && on_entry(raw).is_break() {
            return Ok(());
        }
        match direction {
            Direction::Forward => cursor.next(),
            Direction::Reverse => cursor.prev(),
        }
    }
    cursor.status()
}
