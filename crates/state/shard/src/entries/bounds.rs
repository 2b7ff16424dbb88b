//! The ranges of raw keys that contain the entries of an index.

use breccia_store::Bounds;
use breccia_types::IndexId;

use super::layout::{HEADER_BYTES, ROW_KEY, put_header, put_value};
use crate::cells::Scalar;

/// The values of the leading columns of an index. Each value must have the type of its column.
///
/// Where a text is cut, a range contains the entries of all texts with the same start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prefix {
    raw: Vec<u8>,
}

impl Prefix {
    /// Creates a prefix without values.
    #[must_use]
    pub fn new(index: IndexId) -> Self {
        let mut raw = Vec::new();
        put_header(&mut raw, index);
        Self { raw }
    }

    /// Adds the value of the next column.
    #[must_use]
    pub fn with(mut self, value: &Scalar<'_>) -> Self {
        put_value(&mut self.raw, value);
        self
    }

    /// Returns the bytes with which the raw keys of the entries start.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.raw
    }

    /// Returns the range of all entries with these values, which never includes misfits.
    #[must_use]
    pub fn all(&self) -> Bounds {
        let mut bounds = bounds_of_prefix(self.raw.clone());
        if self.raw.len() == HEADER_BYTES {
            bounds.lower.push(ROW_KEY + 1);
        }
        bounds
    }
}

/// Returns the range of all entries of an index.
#[must_use]
pub fn bounds_of_index(index: IndexId) -> Bounds {
    bounds_of_prefix(Prefix::new(index).raw)
}

/// Returns the range of the entries that have no values. Every lookup must include it.
#[must_use]
pub fn bounds_of_misfits(index: IndexId) -> Bounds {
    bounds_of_prefix([Prefix::new(index).as_bytes(), &[ROW_KEY]].concat())
}

/// Returns the range of the entries whose raw keys start with these bytes.
#[must_use]
pub fn bounds_of_prefix(prefix: Vec<u8>) -> Bounds {
    Bounds { upper: after(prefix.clone()), lower: prefix }
}

/// Returns the smallest key that is greater than all keys with a prefix. Such a key exists, because
/// the key of an entry starts with a zero.
fn after(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.pop() {
        if let Some(next) = last.checked_add(1) {
            prefix.push(next);
            break;
        }
    }
    prefix
}
