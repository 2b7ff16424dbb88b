//! The packed form of a row, in which a column's id leads directly to its value.
//!
//! ```text
//! row   ff | width u8: 1, 2 or 4 | highest id u16 LE | the end of each id's value, LE | values
//! ```
//!
//! No JSON begins with `ff`, so a table can have rows of both forms. Each value is JSON text. It is
//! empty if the writer has omitted the member, or if the column was already dropped.

use std::ops::Range;

use breccia_types::json::Malformed;
use breccia_types::locator::Lineage;

use crate::{ColumnId, Error, SqlState};

const MARK: u8 = 0xff;
const HEADER_BYTES: usize = 4;

/// A packed row whose header has been checked.
#[derive(Clone, Copy, Debug)]
pub struct PackedRow<'r> {
    width: usize,
    highest_id: u16,
    ends: &'r [u8],
    values: &'r [u8],
}

impl<'r> PackedRow<'r> {
    /// A value that is not equal to any row.
    pub const INVALID: &'static [u8] = &[MARK];

    /// Whether a row of a typed table is packed, and not JSON.
    #[inline]
    pub const fn is_packed(row: &[u8]) -> bool {
        matches!(row.first(), Some(&MARK))
    }

    /// Fails unless `row` is packed, and has the length that its header gives.
    #[inline]
    pub fn parse(row: &'r [u8]) -> Result<Self, Malformed> {
        let Some((&[MARK, width @ (1 | 2 | 4), low, high], rest)) = row.split_first_chunk() else {
            return Err(Malformed);
        };
        let (width, highest_id) = (usize::from(width), u16::from_le_bytes([low, high]));
        let (ends, values) =
            rest.split_at_checked(width * usize::from(highest_id)).ok_or(Malformed)?;
        let row = Self { width, highest_id, ends, values };
        if row.end(highest_id) == values.len() { Ok(row) } else { Err(Malformed) }
    }

    /// The highest id that the table had when the row was written.
    pub const fn highest_id(&self) -> ColumnId {
        ColumnId(self.highest_id)
    }

    /// All values, in the order of their ids.
    pub const fn values(&self) -> &'r [u8] {
        self.values
    }

    /// Returns the place of a value among [`PackedRow::values`], which a damaged row may not have.
    /// It is empty if the row lacks the value.
    #[inline]
    pub fn span(&self, ColumnId(id): ColumnId) -> Range<usize> {
        if id > self.highest_id { 0..0 } else { self.end(id.saturating_sub(1))..self.end(id) }
    }

    /// Returns the JSON of a column, which is empty if its member is absent.
    #[inline]
    pub fn member<'a>(&self, id: u16, lineage: &'a Lineage) -> Result<&'a [u8], Malformed>
    where
        'r: 'a,
    {
        if id > self.highest_id {
            return Ok(lineage.fill().unwrap_or_default().as_bytes());
        }
        self.values.get(self.span(ColumnId(id))).ok_or(Malformed)
    }

    #[inline]
    fn end(&self, id: u16) -> usize {
        let Some(index) = usize::from(id).checked_sub(1) else { return 0 };
        match self.ends.get(index * self.width..(index + 1) * self.width) {
            Some(&[end]) => end.into(),
            Some(&[low, high]) => u16::from_le_bytes([low, high]).into(),
            Some(&[a, b, c, d]) => u32::from_le_bytes([a, b, c, d]) as usize,
            _ => 0,
        }
    }
}

/// Returns the packed row with these values, each of which has its end in `ends`, by id.
pub(crate) fn pack(values: &str, ends: &[usize]) -> Vec<u8> {
    let width: u8 = match values.len() {
        ..0x100 => 1,
        0x100..0x1_0000 => 2,
        _ => 4,
    };
    let [low, high, ..] = ends.len().to_le_bytes();
    let mut row = Vec::with_capacity(HEADER_BYTES + usize::from(width) * ends.len() + values.len());
    row.extend([MARK, width, low, high]);
    for end in ends {
        row.extend(end.to_le_bytes().into_iter().take(width.into()));
    }
    row.extend_from_slice(values.as_bytes());
    row
}

/// The error `XX001`, for a row that is neither packed correctly nor a JSON object.
#[cold]
pub fn damaged(_: Malformed) -> Error {
    Error::new(SqlState::DATA_CORRUPTED, "the stored row is damaged")
        .with_hint("Delete or replace the row, or restore the table.")
}
