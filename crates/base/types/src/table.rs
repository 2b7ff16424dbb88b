//! Tables: a named keyspace with a kind, a partition rule and a retention.

mod reference;
mod system;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use breccia_monoid::Monoid;
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::reference::{TableRef, TableView};
pub use self::system::*;
use crate::RequestError;
pub use crate::column::{Column, ColumnType};
use crate::id::{Slot, TableId};
use crate::limits::{KEY_BYTES_MAX, TABLE_NAME_BYTES_MAX};
use crate::sql_name::{is_canonical, is_namespace};

/// The end of the name of a table's staged copy, which a publish makes live.
pub const STAGED_SUFFIX: &str = ":next";
/// The end of the name of a table's previous copy, which a rollback makes live again.
pub const PREVIOUS_SUFFIX: &str = ":previous";

/// Returns the name of a table's staged copy.
#[must_use]
pub fn staged_name(live: &str) -> String {
    format!("{live}{STAGED_SUFFIX}")
}

/// Returns the name of the live table, if `name` is that of its staged or previous copy.
#[must_use]
pub fn live_name(name: &str) -> Option<&str> {
    name.strip_suffix(STAGED_SUFFIX).or_else(|| name.strip_suffix(PREVIOUS_SUFFIX))
}

/// A table as the catalog describes it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// The table's id, which is never reused.
    pub id: TableId,
    /// The table's name, which is unique among existing tables.
    pub name: String,
    /// The options that the table was created with.
    pub options: TableOptions,
    /// How often the table has been renamed; see [`TableRef::renames`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub renames: u32,
}

impl Table {
    /// Describes a table that has never been renamed.
    #[must_use]
    pub const fn new(id: TableId, name: String, options: TableOptions) -> Self {
        Self { id, name, options, renames: 0 }
    }
}

/// Whether a count can be left out of a serialized record.
#[must_use]
pub const fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// The options of a table, which are chosen when it is created.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct TableOptions {
    /// The kind of the table.
    #[serde(with = "as_text")]
    pub kind: TableKind,
    /// The rule that selects the partition key, which determines a row's shard.
    #[serde(with = "as_text")]
    pub partition: Partition,
    /// The time for which a row lives after its last write, unless the write sets its own expiry.
    pub ttl: Option<Duration>,
    /// The retention of old versions. Applies only to versioned tables.
    pub retention: Retention,
    /// The columns of the JSON values, if known: declared, or inferred by an import.
    #[serde(default)]
    pub columns: Vec<Column>,
    /// The template with which an import built keys from columns, such as `{carrier}/{flight}`.
    #[serde(default)]
    pub key_template: Option<String>,
}

/// The kind of a table, which determines what a row stores.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum TableKind {
    /// One value per key.
    #[default]
    Plain,
    /// A history per key: one value per timestamp, newest first.
    Versioned,
    /// One mergeable value per key.
    Monoid(Monoid),
}

impl TableKind {
    /// Returns the kind without its parameters, as it is stored in log entries.
    #[must_use]
    pub const fn row_kind(&self) -> RowKind {
        match self {
            Self::Plain => RowKind::Plain,
            Self::Versioned => RowKind::Versioned,
            Self::Monoid(_) => RowKind::Monoid,
        }
    }

    /// Returns `plain`, `versioned` or `monoid`, without parameters.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Versioned => "versioned",
            Self::Monoid(_) => "monoid",
        }
    }

    /// Converts the encoded state of a monoid table's row to JSON. Returns `None` for other kinds
    /// of tables, whose values are opaque.
    ///
    /// # Errors
    /// [`RequestError::Storage`] if the state cannot be decoded.
    pub fn presented(&self, value: &[u8]) -> Result<Option<serde_json::Value>, RequestError> {
        let Self::Monoid(monoid) = self else { return Ok(None) };
        let presented = monoid.present(value).map_err(|error| RequestError::Storage {
            reason: format!("cannot decode the state of a row: {error}"),
        })?;
        Ok(Some(presented.to_json()))
    }
}

/// A table's kind without parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RowKind {
    /// See [`TableKind::Plain`].
    Plain,
    /// See [`TableKind::Versioned`].
    Versioned,
    /// See [`TableKind::Monoid`].
    Monoid,
}

/// The rule that selects the partition key: the part of a key that determines its slot and shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Partition {
    /// The whole key.
    #[default]
    WholeKey,
    /// The part before the first occurrence of this byte, or the whole key if the byte does not
    /// occur.
    Before(u8),
    /// The first N bytes, where N is at least 1, or the whole key if it is shorter.
    FirstBytes(u16),
    /// Redis's rule: the part between the first `{` and the next `}` if it is not empty, and the
    /// whole key otherwise.
    HashTag,
    /// All keys are in this slot. Only the tables `redis:0` to `redis:15` have this rule.
    Slot(Slot),
    /// The first column of a typed table's key, which is an integer. Up to 128 consecutive values
    /// share a slot, and values below 1,024 have one each.
    Integer,
    /// The first N columns of a typed table's key, where N is at least 1: the part before the Nth
    /// `/`, or the whole key if it has fewer.
    Columns(u8),
}

impl Partition {
    /// The part between the first and the second zero byte, or the whole key if it has no zero
    /// byte. The indexes of services use this rule, which places an entry with its row.
    ///
    /// The value has never been a valid use of [`Partition::FirstBytes`], and
    /// [`TableOptions::check`] rejects it, so no other table can have this rule.
    pub const SECOND_COMPONENT: Self = Self::FirstBytes(0);

    /// Whether the rule divides keys into components that end with a zero byte, as the tables of
    /// services do.
    #[must_use]
    pub const fn has_components(self) -> bool {
        matches!(self, Self::Before(0) | Self::SECOND_COMPONENT)
    }

    /// Whether the rule hashes the columns of a typed table's key, which needs feature level 29.
    #[must_use]
    pub const fn is_shard_key(self) -> bool {
        matches!(self, Self::Integer | Self::Columns(_))
    }
}

/// The retention of a row's versions. A version that exceeds either limit is hidden from reads
/// immediately, and compaction reclaims its space. The newest version is always kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Retention {
    /// The maximum number of versions per key, or `None` for no limit.
    pub keep_versions: Option<u32>,
    /// The time for which a version is kept after a newer one replaces it, or `None` for no limit.
    pub keep_for: Option<Duration>,
}

impl Retention {
    /// Whether every version is kept.
    #[must_use]
    pub const fn keeps_all(&self) -> bool {
        self.keep_versions.is_none() && self.keep_for.is_none()
    }
}

/// The reason why a table's name or options were rejected.
#[derive(Debug, Clone, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum TableError {
    /// The name is empty, is too long, does not start with a letter, or contains characters other
    /// than letters, digits, `_`, `-` and `.`.
    #[error(
        "table name {name:?} is not valid: use 1 to {TABLE_NAME_BYTES_MAX} letters, digits, '_', \
         '-' or '.', starting with a letter or '_'"
    )]
    Name {
        /// The name given.
        name: String,
    },
    /// The table kind is not valid.
    #[error("{text:?} is not a valid table kind (plain, versioned or monoid:<name>): {reason}")]
    Kind {
        /// The text given.
        text: String,
        /// The problem with the text.
        reason: String,
    },
    /// The partition rule is not valid.
    #[error(
        "unknown partition rule {text:?}: use key, before:<byte>, first:<1..{KEY_BYTES_MAX}> or tag"
    )]
    Partition {
        /// The text given.
        text: String,
    },
    /// Retention was configured for a table that is not versioned.
    #[error("retention applies only to versioned tables; omit it for a {kind} table")]
    RetentionWithoutVersions {
        /// The table's kind.
        kind: &'static str,
    },
    /// An option that must be positive is zero.
    #[error("{option} must be greater than zero")]
    Zero {
        /// A description of the option.
        option: &'static str,
    },
}

/// Checks a table's name: a letter or `_`, then letters, digits, `_`, `-` and `.`. The tables of SQL
/// can also have a schema before a `~`, and other bytes as `@` and two hexadecimal digits.
///
/// # Errors
/// [`TableError::Name`].
pub fn check_name(name: &str) -> Result<(), TableError> {
    if is_namespace(name) {
        return Err(TableError::Name { name: name.to_owned() });
    }
    check_object_name(name)
}

/// Like [`check_name`], but also accepts the name of a schema or a database.
///
/// # Errors
/// [`TableError::Name`].
#[doc(hidden)]
pub fn check_object_name(name: &str) -> Result<(), TableError> {
    let valid = name.len() <= TABLE_NAME_BYTES_MAX && is_canonical(name);
    if valid { Ok(()) } else { Err(TableError::Name { name: name.to_owned() }) }
}

impl TableOptions {
    /// Checks that the options are consistent and that no limit is zero.
    ///
    /// # Errors
    /// [`TableError::RetentionWithoutVersions`] or [`TableError::Zero`].
    pub fn check(&self) -> Result<(), TableError> {
        if !self.retention.keeps_all() && self.kind.row_kind() != RowKind::Versioned {
            return Err(TableError::RetentionWithoutVersions { kind: self.kind.name() });
        }
        let zero = |option| Err(TableError::Zero { option });
        // Timestamps have microsecond resolution, so a shorter duration counts as zero.
        let is_zero = |duration: Option<Duration>| duration.is_some_and(|d| d.as_micros() == 0);
        if is_zero(self.ttl) {
            return zero("the time to live");
        }
        if self.retention.keep_versions == Some(0) {
            return zero("the number of versions to keep");
        }
        if is_zero(self.retention.keep_for) {
            return zero("the time for which versions are kept");
        }
        if let Partition::Slot(_) = self.partition {
            return Err(TableError::Partition { text: self.partition.to_string() });
        }
        if self.partition == Partition::Columns(0) {
            return zero("the number of columns in the partition rule columns:");
        }
        if self.partition == Partition::FirstBytes(0) {
            return zero("the number of bytes in the partition rule first:");
        }
        Ok(())
    }
}

impl fmt::Display for TableKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain => f.write_str("plain"),
            Self::Versioned => f.write_str("versioned"),
            Self::Monoid(monoid) => write!(f, "monoid:{monoid}"),
        }
    }
}

impl FromStr for TableKind {
    type Err = TableError;

    fn from_str(text: &str) -> Result<Self, TableError> {
        let refuse = |reason: String| TableError::Kind { text: text.to_owned(), reason };
        match text {
            "plain" => Ok(Self::Plain),
            "versioned" => Ok(Self::Versioned),
            "monoid" => Err(refuse("the name of the monoid is missing".into())),
            _ => match text.strip_prefix("monoid:") {
                Some(name) => {
                    name.parse().map(Self::Monoid).map_err(|error| refuse(error.to_string()))
                }
                None => Err(refuse("no such kind exists".into())),
            },
        }
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::WholeKey => f.write_str("key"),
            Self::Before(byte) if byte.is_ascii_graphic() => {
                write!(f, "before:{}", char::from(byte))
            }
            Self::Before(byte) => write!(f, "before:0x{byte:02x}"),
            Self::SECOND_COMPONENT => f.write_str("second"),
            Self::FirstBytes(count) => write!(f, "first:{count}"),
            Self::HashTag => f.write_str("tag"),
            Self::Slot(slot) => write!(f, "slot:{}", slot.get()),
            Self::Integer => f.write_str("integer"),
            Self::Columns(count) => write!(f, "columns:{count}"),
        }
    }
}

impl FromStr for Partition {
    type Err = TableError;

    fn from_str(text: &str) -> Result<Self, TableError> {
        let refuse = || TableError::Partition { text: text.to_owned() };
        if let Some(delimiter) = text.strip_prefix("before:") {
            return match (delimiter.as_bytes(), delimiter.strip_prefix("0x")) {
                ([byte], _) => Ok(Self::Before(*byte)),
                (_, Some(hex)) => {
                    u8::from_str_radix(hex, 16).map(Self::Before).map_err(|_| refuse())
                }
                _ => Err(refuse()),
            };
        }
        if let Some(count) = text.strip_prefix("first:") {
            return match count.parse() {
                Ok(count) if count > 0 => Ok(Self::FirstBytes(count)),
                _ => Err(refuse()),
            };
        }
        if let Some(count) = text.strip_prefix("columns:") {
            return count.parse().ok().filter(|it| *it > 0).map(Self::Columns).ok_or_else(refuse);
        }
        if let Some(slot) = text.strip_prefix("slot:") {
            return slot.parse().ok().and_then(Slot::new).map(Self::Slot).ok_or_else(refuse);
        }
        match text {
            "key" => Ok(Self::WholeKey),
            "tag" => Ok(Self::HashTag),
            "integer" => Ok(Self::Integer),
            "second" => Ok(Self::SECOND_COMPONENT),
            _ => Err(refuse()),
        }
    }
}

impl Serialize for Partition {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        as_text::serialize(self, to)
    }
}

impl<'de> Deserialize<'de> for Partition {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        as_text::deserialize(from)
    }
}

/// Stores a type by its `Display` and `FromStr`.
#[doc(hidden)]
pub mod as_text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<T: Display, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_rules_read_what_they_show() {
        for text in
            ["key", "tag", "second", "before:/", "before:0x00", "first:8", "integer", "columns:2"]
        {
            let rule: Partition = text.parse().expect(text);
            assert_eq!(rule.to_string(), text);
        }
        for text in ["", "before:", "before:ab", "first:0", "first:x", "Key", "columns:0"] {
            assert!(text.parse::<Partition>().is_err(), "{text}");
        }
    }

    #[test]
    fn names_start_with_a_letter_and_hold_no_blanks() {
        for name in ["a", "flights", "prices-2013.v1"] {
            assert_eq!(check_name(name), Ok(()));
        }
        for name in ["", "1st", "a b", "ü", &"x".repeat(TABLE_NAME_BYTES_MAX + 1)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn retention_is_refused_where_there_are_no_versions() {
        let mut options = TableOptions::default();
        options.retention.keep_versions = Some(3);
        assert_eq!(options.check(), Err(TableError::RetentionWithoutVersions { kind: "plain" }));
        options.kind = TableKind::Versioned;
        assert_eq!(options.check(), Ok(()));
        options.retention.keep_versions = Some(0);
        let option = "the number of versions to keep";
        assert_eq!(options.check(), Err(TableError::Zero { option }));
    }
}
