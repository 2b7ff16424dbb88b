//! Long Redis strings that are stored in pages, so that a bit command accesses only one of them.
//!
//! ```text
//! 00 00 00 03 | database u8 | id u64 | 09 | index u32   -> the page, without trailing zeros
//! ```
//!
//! In the head, `count` is the length of the string and `state` is its database. A page of zeros has
//! no row. Readers that know only rows see the whole string, unless it is too long to be a value.

use breccia_types::Timestamp;
use breccia_types::limits::VALUE_BYTES_MAX;
use breccia_types::table::MEMBERS_TABLE_ID;
use bytes::Bytes;

use super::{Body, Head, Kind, Large, malformed};
use crate::engine::{Bounds, Reader};
use crate::error::StoreError;
use crate::{key, row};

/// The length of a page, in bytes.
pub const PAGE_BYTES: usize = 1_024;
/// The section of a collection's rows that holds its pages.
const SECTION: u8 = 9;

/// Returns the raw key of the page that contains the byte at `offset`.
#[must_use]
pub fn page_key(large: &Large, offset: usize) -> Vec<u8> {
    let index = u32::try_from(offset / PAGE_BYTES).unwrap_or(u32::MAX).to_be_bytes();
    let parts: [&[u8]; 4] = [&large.state, &large.id.to_be_bytes(), &[SECTION], &index];
    key::row(MEMBERS_TABLE_ID, &parts.concat())
}

/// Returns the range of the pages that contain the bytes from `start` to just before `end`.
#[must_use]
pub fn page_bounds(large: &Large, start: usize, end: usize) -> Bounds {
    let end = end.max(start).next_multiple_of(PAGE_BYTES);
    Bounds { lower: page_key(large, start), upper: page_key(large, end) }
}

/// Returns the offset of the first byte of a page, given its raw key.
#[must_use]
pub fn page_offset(raw: &[u8]) -> usize {
    let index = u32::from_be_bytes(raw.last_chunk().copied().unwrap_or_default());
    usize::try_from(index).unwrap_or_default() * PAGE_BYTES
}

/// Whether a stored value is the head of a string in pages.
#[must_use]
#[inline]
pub fn is_head(stored: &[u8]) -> bool {
    row::is_collection(stored)
        && row::decode_head(stored)
            .is_ok_and(|head| stored.get(head.bytes) == Some(&(Kind::Bitmap as u8)))
}

/// A string in pages that is being copied into one stored value.
pub(crate) struct Assembly {
    large: Large,
    expires_at: Option<Timestamp>,
}

impl Assembly {
    /// Returns `None` unless a stored value is the head of a string that readers see whole.
    pub(crate) fn of(stored: &Bytes, now: Timestamp) -> Result<Option<Self>, StoreError> {
        if !is_head(stored) {
            return Ok(None);
        }
        let head = row::decode_head(stored)?;
        let Body::Large(large) = Head::decode(stored.slice(head.bytes..))?.body else {
            return Err(malformed());
        };
        let is_visible = large.count <= VALUE_BYTES_MAX && !head.is_expired(now);
        Ok(is_visible.then_some(Self { large, expires_at: head.expires_at }))
    }

    pub(crate) fn bounds(&self) -> Bounds {
        page_bounds(&self.large, 0, self.large.count)
    }

    /// Builds the stored value. `scan` must pass it the raw key and the stored value of each page.
    pub(crate) fn finish(
        &self,
        scan: impl FnOnce(&mut dyn FnMut(&[u8], &[u8])) -> Result<(), StoreError>,
    ) -> Result<Bytes, StoreError> {
        let mut whole = row::encode(&[], self.expires_at);
        let start = whole.len();
        whole.resize(start + self.large.count, 0);
        scan(&mut |raw, stored| {
            let place = whole.iter_mut().skip(start + page_offset(raw));
            place.zip(stored.get(1..).unwrap_or_default()).for_each(|(to, byte)| *to = *byte);
        })?;
        Ok(whole.into())
    }
}

/// Replaces the head of a string in pages with the whole string. Any other stored value is returned
/// unchanged. If `reader` is not a snapshot, the result may be a later state of the row.
pub(crate) fn assemble(
    reader: &dyn Reader,
    raw: &[u8],
    mut stored: Bytes,
    now: Timestamp,
) -> Result<Option<Bytes>, StoreError> {
    while let Some(assembly) = Assembly::of(&stored, now)? {
        let mut cursor = reader.cursor(assembly.bounds());
        // The cursor's state matches the head if that has not grown or been replaced meanwhile.
        let Some(current) = reader.get(raw)? else { return Ok(None) };
        let is_same = |it: Assembly| {
            (it.large, it.expires_at) == (assembly.large.clone(), assembly.expires_at)
        };
        if !Assembly::of(&current, now)?.is_some_and(is_same) {
            stored = current;
            continue;
        }
        let whole = assembly.finish(|on_page| {
            cursor.seek_to_first();
            while let Some((raw, page)) = cursor.item() {
                on_page(raw, page);
                cursor.next();
            }
            cursor.status()
        });
        return whole.map(Some);
    }
    Ok(Some(stored))
}
