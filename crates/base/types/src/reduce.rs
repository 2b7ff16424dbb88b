//! Reductions, which compute one result from many rows of a table, and the coverage of a result.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use breccia_monoid::Monoid;
use bytes::Bytes;
use thiserror::Error;

use crate::id::{ReductionId, ShardId};
use crate::limits::{FIELD_PATH_BYTES_MAX, REQUEST_DEADLINE_DEFAULT};
use crate::table::TableView;

mod codec;
mod meter;

pub use meter::{Meter, Progress};

/// A built-in reduction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Aggregate {
    /// Counts the rows.
    Count,
    /// Takes an operand from each row and merges the operands.
    Operands {
        /// The monoid that merges the operands.
        monoid: Monoid,
        /// The part of each row that contains the operand.
        input: Input,
    },
    /// Merges the states of the rows of a monoid table.
    Merge,
}

/// The part of a row that is reduced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The row's key.
    Key,
    /// The row's value, as text.
    Value,
    /// A scalar field of the row's JSON value.
    Field(FieldPath),
}

/// The path to a value in a JSON document: a sequence of member names and array indexes.
///
/// A path is written with dots between the steps, such as `address.city`, or as a JSON pointer (RFC
/// 6901), such as `/a.b/0`, which allows names that contain dots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldPath {
    text: String,
    steps: Vec<String>,
}

/// The text is not a valid [`FieldPath`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "a path must be a dot-separated list of names, such as address.city, or a JSON pointer, such \
     as /a.b/0, and have at most {FIELD_PATH_BYTES_MAX} bytes"
)]
pub struct FieldPathError;

impl FieldPath {
    /// Returns the steps of the path, outermost first. There is always at least one.
    #[must_use]
    pub fn steps(&self) -> &[String] {
        &self.steps
    }
}

impl FromStr for FieldPath {
    type Err = FieldPathError;

    fn from_str(text: &str) -> Result<Self, FieldPathError> {
        if text.len() > FIELD_PATH_BYTES_MAX {
            return Err(FieldPathError);
        }
        let steps: Vec<String> = match text.strip_prefix('/') {
            Some(pointer) => {
                let unescaped = |step: &str| step.replace("~1", "/").replace("~0", "~");
                pointer.split('/').map(unescaped).collect()
            }
            None => text.split('.').map(str::to_owned).collect(),
        };
        if !text.starts_with('/') && steps.iter().any(String::is_empty) {
            return Err(FieldPathError);
        }
        Ok(Self { text: text.to_owned(), steps })
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The range of keys that a reduction covers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyRange {
    /// Restricts the range to keys with this prefix.
    pub prefix: Bytes,
    /// The inclusive lower bound.
    pub from: Option<Bytes>,
    /// The exclusive upper bound.
    pub to: Option<Bytes>,
}

impl KeyRange {
    /// Whether a key is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix)
            && self.from.as_deref().is_none_or(|from| from <= key)
            && self.to.as_deref().is_none_or(|to| key < to)
    }

    /// Creates a range that contains only this key.
    #[must_use]
    pub fn only(key: Bytes) -> Self {
        let to = [&key[..], &[0]].concat().into();
        Self { from: Some(key), to: Some(to), ..Self::default() }
    }

    /// Returns the key if the range contains exactly one.
    #[must_use]
    pub fn only_key(&self) -> Option<&Bytes> {
        let (from, to) = (self.from.as_ref()?, self.to.as_ref()?);
        let is_narrow = to.strip_suffix(&[0]).is_some_and(|last| last == from);
        (is_narrow && from.starts_with(&self.prefix)).then_some(from)
    }
}

/// The policy for rows that do not fit a reduction or the columns of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Misfits {
    /// Such rows are skipped and counted.
    Count,
    /// The reduction fails with an error that names the first such row found.
    #[default]
    Refuse,
}

impl Misfits {
    /// Returns the policy of a request that does or does not ask to skip such rows.
    #[must_use]
    pub const fn skipped_if(is_asked: bool) -> Self {
        if is_asked { Self::Count } else { Self::Refuse }
    }
}

/// The policy for shards that a reduction cannot read in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Gaps {
    /// The reduction fails with an error that names the shard.
    #[default]
    Refuse,
    /// The result covers the other shards, and its [`Coverage`] names the missing shard.
    Allow,
}

/// The rows that a reduction covers, and its options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    /// The range of keys.
    pub keys: KeyRange,
    /// Restricts the reduction to one shard.
    pub shard: Option<ShardId>,
    /// The policy for rows without a valid operand.
    pub misfits: Misfits,
    /// The policy for shards that do not respond.
    pub gaps: Gaps,
    /// The timeout of the reduction.
    pub within: Duration,
}

impl Default for Scope {
    fn default() -> Self {
        Self {
            keys: KeyRange::default(),
            shard: None,
            misfits: Misfits::default(),
            gaps: Gaps::default(),
            within: REQUEST_DEADLINE_DEFAULT,
        }
    }
}

/// A request for a reduction, as it is sent to the leaders of the shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The reduction to run.
    pub reduction: ReductionId,
    /// The reduction's arguments, in its own encoding.
    pub request: Bytes,
    /// The table to read.
    pub table: TableView,
    /// The range of keys.
    pub keys: KeyRange,
    /// The policy for rows without a valid operand.
    pub misfits: Misfits,
}

/// The combined result of a reduction for a subset of the shards.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Part {
    /// The partial result in the reduction's own encoding, or `None` if no shard was reduced.
    pub partial: Option<Bytes>,
    /// The amount of data that was read.
    pub read: Read,
}

/// The amount of data that a reduction has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Read {
    /// The number of rows read, including skipped rows.
    pub rows: u64,
    /// The total size of the keys and values read.
    pub bytes: u64,
    /// The number of rows that were skipped because they have no valid operand.
    pub skipped: u64,
}

impl Read {
    /// Returns the sum of both amounts.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self {
            rows: self.rows.saturating_add(other.rows),
            bytes: self.bytes.saturating_add(other.bytes),
            skipped: self.skipped.saturating_add(other.skipped),
        }
    }
}

/// The coverage of a result. Each requested shard is either missing, or included in full and
/// exactly once.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Coverage {
    /// The number of shards that were requested.
    pub shards_asked: usize,
    /// The shards that are missing from the result, sorted by id.
    pub missing: Vec<MissingShard>,
    /// The amount of data that was read from the other shards.
    pub read: Read,
}

impl Coverage {
    /// Returns the number of shards that the result covers.
    #[must_use]
    pub const fn shards_answered(&self) -> usize {
        self.shards_asked.saturating_sub(self.missing.len())
    }
}

/// A shard that is missing from a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingShard {
    /// The shard's id.
    pub shard: ShardId,
    /// The reason why the shard could not be read.
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_names_with_dots_or_a_json_pointer() {
        for (text, steps) in [
            ("delay", &["delay"][..]),
            ("a.b.0", &["a", "b", "0"]),
            ("/a.b/0", &["a.b", "0"]),
            ("/a~1b/~0c", &["a/b", "~c"]),
            ("/", &[""]),
        ] {
            let path: FieldPath = text.parse().expect("a path");
            assert_eq!(path.steps(), steps);
            assert_eq!(path.to_string(), text);
        }
        for text in ["", ".", "a.", "a..b", &"x".repeat(FIELD_PATH_BYTES_MAX + 1)] {
            assert_eq!(text.parse::<FieldPath>(), Err(FieldPathError), "{text:.10}");
        }
    }
}
