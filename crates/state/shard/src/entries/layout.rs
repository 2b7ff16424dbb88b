//! The components of an entry's key.
//!
//! Each component starts with a tag, so a key can be parsed without the definition of its index. No
//! component is a prefix of another, and components of one type sort like their values.

use std::borrow::Cow;

use breccia_types::IndexId;
use breccia_types::table::INDEX_ENTRIES_TABLE_ID;

use crate::cells::Scalar;

/// The number of bytes of a text that an entry holds. A longer text is cut, even within a character.
pub const TEXT_BYTES_MAX: usize = 256;

/// The length of the ids of the table of entries and of the index.
pub(super) const HEADER_BYTES: usize = 8;
const SLOT_BYTES: usize = 2;

pub(super) const ROW_KEY: u8 = 0;
const BOOLEAN: u8 = 1;
const INTEGER: u8 = 2;
const FLOAT: u8 = 3;
const INSTANT: u8 = 4;
const DATE: u8 = 5;
const DECIMAL: u8 = 6;
const TEXT: u8 = 7;
const NULL: u8 = 0xfe;

/// The bytes that can follow a zero in a text or a row key. The first two end the component.
const WHOLE: u8 = 1;
const CUT: u8 = 2;
const ZERO: u8 = 0xff;

/// The parsed raw key of an entry.
#[derive(Debug, Clone, Copy)]
pub struct EntryRef<'r> {
    /// The start of the raw key, up to the end of the last value.
    head: &'r [u8],
    escaped_key: &'r [u8],
}

/// The end of one value in the raw key of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueEnd {
    /// The offset of the first byte after the value.
    pub offset: usize,
    /// Whether the value is only the start of a longer text.
    pub is_cut: bool,
}

impl<'r> EntryRef<'r> {
    /// Parses the raw key of an entry. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(raw: &'r [u8]) -> Option<Self> {
        let values_end = value_ends(raw).last().map_or(HEADER_BYTES, |end| end.offset);
        let (head, rest) = raw.split_at_checked(values_end)?;
        let (row_key, _slot) = rest.split_last_chunk::<SLOT_BYTES>()?;
        let escaped_key = row_key.strip_prefix(&[ROW_KEY])?.strip_suffix(&[0, WHOLE])?;
        Some(Self { head, escaped_key })
    }

    /// Returns the key of the row that the entry nominates.
    #[must_use]
    pub fn row_key(&self) -> Cow<'r, [u8]> {
        if !self.escaped_key.contains(&0) {
            return Cow::Borrowed(self.escaped_key);
        }
        let mut key = Vec::with_capacity(self.escaped_key.len());
        let mut bytes = self.escaped_key.iter();
        while let Some(&byte) = bytes.next() {
            key.push(byte);
            if byte == 0 {
                bytes.next();
            }
        }
        Cow::Owned(key)
    }

    /// Returns the end of each value.
    pub fn value_ends(&self) -> impl Iterator<Item = ValueEnd> + use<'r> {
        value_ends(self.head)
    }
}

fn value_ends(raw: &[u8]) -> impl Iterator<Item = ValueEnd> {
    std::iter::successors(value_end(raw, HEADER_BYTES), move |end| value_end(raw, end.offset))
}

/// Returns the end of the value at `start`, or `None` if there is no value.
fn value_end(raw: &[u8], start: usize) -> Option<ValueEnd> {
    let (&tag, rest) = raw.get(start..)?.split_first()?;
    let bytes = match tag {
        NULL => 0,
        BOOLEAN => 1,
        DATE => 4,
        INTEGER | FLOAT | INSTANT => 8,
        DECIMAL => 16,
        TEXT => rest.windows(2).position(|pair| matches!(pair, [0, WHOLE | CUT]))? + 2,
        _ => return None,
    };
    let is_cut = tag == TEXT && rest.get(..bytes)?.ends_with(&[CUT]);
    Some(ValueEnd { offset: start + 1 + bytes, is_cut })
}

/// Appends the bytes with which all entries of an index start.
pub(super) fn put_header(raw: &mut Vec<u8>, index: IndexId) {
    raw.extend_from_slice(&INDEX_ENTRIES_TABLE_ID.get().to_be_bytes());
    raw.extend_from_slice(&index.get().to_be_bytes());
}

/// Appends a value to the key of an entry, and returns whether it is a text that had to be cut.
pub fn put_value(raw: &mut Vec<u8>, value: &Scalar<'_>) -> bool {
    match value {
        Scalar::Null => raw.push(NULL),
        Scalar::Boolean(value) => put_fixed(raw, BOOLEAN, &[u8::from(*value)]),
        Scalar::Integer(value) => put_fixed(raw, INTEGER, &(*value ^ i64::MIN).to_be_bytes()),
        Scalar::Float(value) => put_fixed(raw, FLOAT, &sortable(*value).to_be_bytes()),
        Scalar::Instant(micros) => put_fixed(raw, INSTANT, &(*micros ^ i64::MIN).to_be_bytes()),
        Scalar::Date(days) => put_fixed(raw, DATE, &(*days ^ i32::MIN).to_be_bytes()),
        Scalar::Decimal(units) => put_fixed(raw, DECIMAL, &(*units ^ i128::MIN).to_be_bytes()),
        Scalar::Text(text) => {
            let is_cut = text.len() > TEXT_BYTES_MAX;
            let bytes = text.as_bytes();
            raw.push(TEXT);
            put_escaped(raw, bytes.get(..TEXT_BYTES_MAX).unwrap_or(bytes));
            raw.extend_from_slice(&[0, if is_cut { CUT } else { WHOLE }]);
            return is_cut;
        }
    }
    false
}

/// Appends the key of a row, with its tag, after the last value of an entry. It is never cut.
pub fn put_row_key(raw: &mut Vec<u8>, key: &[u8]) {
    raw.push(ROW_KEY);
    put_escaped(raw, key);
    raw.extend_from_slice(&[0, WHOLE]);
}

fn put_fixed(raw: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    raw.push(tag);
    raw.extend_from_slice(bytes);
}

fn put_escaped(raw: &mut Vec<u8>, bytes: &[u8]) {
    for run in bytes.split_inclusive(|byte| *byte == 0) {
        raw.extend_from_slice(run);
        if run.ends_with(&[0]) {
            raw.push(ZERO);
        }
    }
}

/// Maps floats to integers of the same order. As in queries, the two zeros are equal, and a NaN lies
/// beyond the infinity of its sign.
const fn sortable(value: f64) -> u64 {
    const SIGN: u64 = 1 << 63;
    let bits = value.to_bits();
    if bits > SIGN { !bits } else { bits | SIGN }
}
