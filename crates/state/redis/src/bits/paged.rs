//! Reads and writes parts of strings. A long string whose bits are written is
//! [stored in pages](breccia_store::collection::bitmap), so the cost does not depend on its length.

use std::ops::{ControlFlow, Range};

use breccia_store::collection::bitmap::{PAGE_BYTES, page_bounds, page_key, page_offset};
use breccia_store::collection::{Body, Head, Kind, Large, malformed};
use breccia_types::kv::Direction;
use breccia_types::limits::{RESP_BULK_BYTES_MAX, VALUE_BYTES_MAX};
use breccia_types::strings::StringRefusal;
use breccia_types::{Level, Timestamp};
use bytes::Bytes;

use crate::collection::Collection;
use crate::messages::events::EventClass;
use crate::rows::{Entry, Outcome, Rows, Value, checked_length, widened};

/// A string that a bit command leaves longer than this is stored in pages.
const WHOLE_BYTES_MAX: usize = 4 * PAGE_BYTES;

/// The error for a command that needs all of a string that is too long to be a value.
pub(crate) const TOO_LONG_TO_READ: &str =
    "ERR the bitmap exceeds 64 MiB, so it cannot be read whole; read it in parts with GETRANGE";

/// The bytes of a string, wherever they are stored.
#[derive(Clone, Copy)]
pub(crate) enum Source<'s, 'c, 't> {
    Whole(&'s [u8]),
    Paged(&'s Rows<'c, 't>, &'s Large),
}

impl Source<'_, '_, '_> {
    pub(crate) const fn len(self) -> usize {
        match self {
            Self::Whole(value) => value.len(),
            Self::Paged(_, large) => large.count,
        }
    }

    /// Calls `on_piece` with the offsets and contents of the stored pieces within a range, in order.
    /// All other bytes of the range are zero.
    pub(crate) fn visit(
        self,
        range: &Range<usize>,
        mut on_piece: impl FnMut(usize, &[u8]) -> ControlFlow<()>,
    ) -> Outcome {
        let mut clip = |offset: usize, piece: &[u8]| {
            let (start, end) = (range.start.max(offset), range.end.min(offset + piece.len()));
            match start < end {
                true => {
                    on_piece(start, piece.get(start - offset..end - offset).unwrap_or_default())
                }
                false => ControlFlow::Continue(()),
            }
        };
        match self {
            Self::Whole(value) => drop(clip(0, value)),
            Self::Paged(..) if range.is_empty() => {}
            Self::Paged(rows, large)
                if range.start / PAGE_BYTES == (range.end - 1) / PAGE_BYTES =>
            {
                let raw = page_key(large, range.start);
                let _ = clip(page_offset(&raw), &rows.get_member_row(&raw)?.unwrap_or_default());
            }
            Self::Paged(rows, large) => {
                let bounds = page_bounds(large, range.start, range.end);
                rows.scan_member_rows(&bounds, Direction::Forward, |raw, page| {
                    Ok(clip(page_offset(raw), page))
                })?;
            }
        }
        Ok(())
    }

    /// Returns a range of the bytes. Those beyond the end are zero.
    pub(crate) fn read(self, range: &Range<usize>) -> Outcome<Vec<u8>> {
        if range.len() > VALUE_BYTES_MAX {
            return crate::rows::reject(TOO_LONG_TO_READ);
        }
        if let Self::Paged(rows, _) = self {
            // Pages of zeros have no rows, but filling them in takes time too.
            rows.charge(range.len() / 4)?;
        }
        let mut bytes = vec![0; range.len()];
        self.visit(range, |offset, piece| {
            copy_into(&mut bytes, offset - range.start, piece);
            ControlFlow::Continue(())
        })?;
        Ok(bytes)
    }
}

/// Returns the description of the pages, if a value is a string in pages.
pub(crate) const fn pages_of(value: &Value) -> Option<&Large> {
    match value {
        Value::Collection(Head { kind: Kind::Bitmap, body: Body::Large(large), .. }) => Some(large),
        _ => None,
    }
}

/// A string that a command is changing in parts.
pub(crate) struct Edit {
    content: Content,
    expires_at: Option<Timestamp>,
}

enum Content {
    Whole(Vec<u8>),
    Paged(Large),
}

impl Edit {
    /// Opens the string of a key, and pads it with zeros to at least `length` bytes.
    pub(crate) fn open(rows: &mut Rows<'_, '_>, key: &[u8], length: usize) -> Outcome<Self> {
        let entry = rows.entry(key)?;
        let expires_at = entry.as_ref().and_then(|entry| entry.expires_at);
        let value = entry.map_or(Value::String(Bytes::new()), |entry| entry.value);
        let may_page = length > 0 && rows.scope.level >= Level::REDIS_FUNCTIONS;
        let mut large = match &value {
            Value::String(value) if may_page && value.len().max(length) > WHOLE_BYTES_MAX => {
                let mut large = new_pages(rows, key)?;
                write_pages(rows, &mut large, 0, value)?;
                large
            }
            Value::String(value) => {
                let content = Content::Whole(widened(value, checked_length(Some(length))?));
                return Ok(Self { content, expires_at });
            }
            Value::Collection(_) => pages_of(&value).ok_or(StringRefusal::WrongType)?.clone(),
        };
        if length > RESP_BULK_BYTES_MAX {
            return Err(StringRefusal::TooLong.into());
        }
        large.count = large.count.max(length);
        Ok(Self { content: Content::Paged(large), expires_at })
    }

    pub(crate) const fn len(&self) -> usize {
        match &self.content {
            Content::Whole(value) => value.len(),
            Content::Paged(large) => large.count,
        }
    }

    /// Calls `change` with a range of the bytes, and stores what it leaves. Bytes beyond the end of
    /// the string are zero, and must stay so.
    pub(crate) fn change<T>(
        &mut self,
        rows: &mut Rows<'_, '_>,
        range: &Range<usize>,
        change: impl FnOnce(&mut [u8]) -> T,
    ) -> Outcome<T> {
        let before = match &self.content {
            Content::Whole(value) => Source::Whole(value).read(range)?,
            Content::Paged(large) => Source::Paged(rows, large).read(range)?,
        };
        let mut after = before.clone();
        let result = change(&mut after);
        match &mut self.content {
            _ if after == before => {}
            Content::Whole(value) => copy_into(value, range.start, &after),
            Content::Paged(large) => write_pages(rows, large, range.start, &after)?,
        }
        Ok(result)
    }

    /// Stores the string, and sends the notification `event`.
    pub(crate) fn save(self, rows: &mut Rows<'_, '_>, key: &[u8], event: &str) -> Outcome {
        match self.content {
            Content::Whole(value) => rows.put_as(event, key, &value, self.expires_at),
            Content::Paged(large) => {
                let head =
                    Head { kind: Kind::Bitmap, revision: rows.now(), body: Body::Large(large) };
                let entry = Entry { value: Value::Collection(head), expires_at: self.expires_at };
                rows.put_entry(key, &entry)?;
                rows.notify(EventClass::String, event, key);
                Ok(())
            }
        }
    }
}

/// Allocates the pages of an empty string.
pub(crate) fn new_pages(rows: &mut Rows<'_, '_>, key: &[u8]) -> Outcome<Large> {
    let mut collection = Collection::empty(Bytes::copy_from_slice(key), Kind::Bitmap);
    collection.make_large(rows)?;
    let Body::Large(large) = collection.head.body else { return Err(malformed().into()) };
    Ok(Large { state: vec![rows.scope.database.get()].into(), ..large })
}

/// Overwrites the bytes from `offset` on, and lengthens the string if they go beyond its end.
pub(crate) fn write_pages(
    rows: &mut Rows<'_, '_>,
    large: &mut Large,
    mut offset: usize,
    mut bytes: &[u8],
) -> Outcome {
    let length = large.count;
    while !bytes.is_empty() {
        let (raw, within) = (page_key(large, offset), offset % PAGE_BYTES);
        let (piece, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES - within));
        let stored = if offset - within < length { rows.get_member_row(&raw)? } else { None };
        let mut page = widened(stored.as_deref().unwrap_or_default(), PAGE_BYTES);
        copy_into(&mut page, within, piece);
        match (page.iter().rposition(|byte| *byte != 0), stored) {
            (Some(last), _) => rows.put_member_row(raw, page.get(..=last).unwrap_or_default())?,
            (None, Some(stored)) => rows.delete_member_row(raw, stored.len())?,
            (None, None) => {}
        }
        (offset, bytes) = (offset + piece.len(), rest);
        large.count = large.count.max(offset);
    }
    Ok(())
}

fn copy_into(target: &mut [u8], offset: usize, piece: &[u8]) {
    let place = target.get_mut(offset..).unwrap_or_default();
    let length = place.len().min(piece.len());
    place.split_at_mut(length).0.copy_from_slice(piece.split_at(length).0);
}
