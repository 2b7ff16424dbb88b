//! What a request is about.

use serde::{Deserialize, Serialize};

/// Longer keys are truncated.
const KEY_BYTES_MAX: usize = 256;

/// The table or service that a request is for, and its first key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The name of the table or service.
    pub table: String,
    /// The first 256 bytes of the key; `None` for a request without a key, such as a scan.
    pub key: Option<Vec<u8>>,
    /// Whether the request is a write.
    pub is_write: bool,
}

impl Subject {
    /// The subject of a read that names no table and no key.
    pub const EMPTY: Self = Self { table: String::new(), key: None, is_write: false };

    /// Creates a subject, and truncates a long key.
    #[must_use]
    pub fn new(table: &str, key: Option<&[u8]>, is_write: bool) -> Self {
        Self { table: table.to_owned(), key: key.map(|key| truncated(key).to_vec()), is_write }
    }
}

#[inline]
pub(crate) fn truncated(key: &[u8]) -> &[u8] {
    key.get(..KEY_BYTES_MAX).unwrap_or(key)
}
