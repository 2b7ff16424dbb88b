//! The CSV form of rows, which `export --format csv` writes and `import` reads back.
//!
//! The header starts with `_key`. The columns `_version`, `_deleted`, `_value` and `_state` have
//! the same names as in SQL, and every other column is a member of the rows' JSON values. A
//! member's field is read as JSON if it is valid JSON, as null if it is empty, and as text
//! otherwise. Ambiguous text is quoted: a quoted field is text unless it is an array, an object or
//! a JSON string. Programs that save an export again do not preserve the quotes, so a type that the
//! table declares takes precedence. `_expires_at` and `_other` hold what the other columns
//! cannot.

mod write;

use anyhow::Result;
use breccia_command::exit::Failure;
use breccia_command::payload::{from_base64, from_field};
use breccia_command::units::parse_instant;
use breccia_types::ColumnType;
use bytes::Bytes;
use serde_json::value::RawValue;

pub use self::write::{Extent, Writer};
use super::{Content, ExportedRow};
use crate::field::{Commas, Field, Marks, boolean, marks, with_point, write_declared};

/// The first column of every export.
pub const KEY: &str = "_key";
pub(super) const VERSION: &str = "_version";
pub(super) const DELETED: &str = "_deleted";
pub(super) const EXPIRES_AT: &str = "_expires_at";
pub(super) const VALUE: &str = "_value";
pub(super) const STATE: &str = "_state";
/// The reason to reject a row that is not a deletion, in a file that can only hold deletions.
pub(super) const NO_VALUE: &str = "_deleted is not true, and the file has no values, so the row is \
                                   left unchanged; select only the rows to delete";
/// The column for the members that have none of their own, or for a value that has no members.
const OTHER: &str = "_other";

/// The columns of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    columns: Vec<Column>,
    /// How numbers are written, where a table declares them.
    commas: Commas,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Column {
    Key,
    Version,
    /// The expiry time. This name is reserved only next to `_value` or `_other`.
    ExpiresAt,
    /// `true` if the version is a deletion.
    Deleted,
    /// The whole value or, next to a state, the readable form of that state.
    Value,
    State,
    /// The undeclared members as an object, or a whole value that the members cannot describe.
    Other,
    Member(String),
    /// A member whose type the table declares.
    Typed(String, ColumnType),
}

/// Which versions of a row are exported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Versions {
    /// The latest one, unless it is a deletion.
    Latest,
    /// All of them, and deletions.
    All,
}

impl Header {
    /// Parses the names of a header line.
    ///
    /// # Errors
    /// [`Failure`] if the first column is not the key, or if there are columns for both the whole
    /// value and its members.
    pub fn read(names: &[String]) -> Result<Self, Failure> {
        if names.first().is_none_or(|name| name != KEY) {
            return Err(Failure::fix(format!("the header of an export must start with {KEY}")));
        }
        let has_whole = names.iter().any(|name| name == VALUE || name == OTHER);
        let column = |name: &String| match name.as_str() {
            EXPIRES_AT if has_whole => Column::ExpiresAt,
            name => Column::named(name),
        };
        let columns: Vec<_> = names.iter().map(column).collect();
        let is_whole = columns.iter().any(|column| matches!(column, Column::Value | Column::State));
        if is_whole && columns.iter().any(|column| matches!(column, Column::Member(_))) {
            return Err(Failure::fix(format!(
                "the header has both {VALUE}, which holds whole values, and columns for their \
                 fields: remove one or the other",
            )));
        }
        Ok(Self { columns, commas: Commas::Never })
    }

    /// Converts a record to a row.
    ///
    /// # Errors
    /// The reason why the record is invalid.
    pub fn row_of<'r>(
        &self,
        fields: impl Iterator<Item = Field<'r>>,
    ) -> Result<ExportedRow, String> {
        let (mut key, mut version, mut whole) = (Bytes::new(), None, None);
        let (mut state, mut is_deleted, mut expires_at) = (None, false, None);
        let mut members = Vec::new();
        let mut other = None;
        let said = |failure: Failure| failure.to_string();
        for (column, field) in self.columns.iter().zip(fields) {
            match column {
                Column::Key => key = from_field(field.text).map_err(said)?,
                Column::Version | Column::ExpiresAt if field.text.is_empty() => {}
                Column::Version => {
                    let instant = parse_instant(field.text);
                    version = Some(instant.map_err(|error| format!("{VERSION}: {error}"))?);
                }
                Column::ExpiresAt => {
                    let instant = parse_instant(field.text);
                    expires_at = Some(instant.map_err(|error| format!("{EXPIRES_AT}: {error}"))?);
                }
                Column::Deleted => is_deleted = is_true(field.text)?,
                Column::Value => whole = Some(field.text),
                Column::State => state = Some(from_base64(field.text).map_err(said)?),
                Column::Other => other = Some(field.text).filter(|text| !text.is_empty()),
                Column::Member(name) => put_member(&mut members, name, field)?,
                Column::Typed(name, declared) => {
                    put_declared(&mut members, name, *declared, field, self.commas)?;
                }
            }
        }
        match other.map(|text| (text, inner_members(text))) {
            Some((_, Some(inner))) if !inner.is_empty() => {
                members.push(if members.is_empty() { b'{' } else { b',' });
                members.extend_from_slice(inner.as_bytes());
            }
            Some((text, None)) => whole = Some(text),
            _ => {}
        }
        let content = match (is_deleted, state, whole) {
            (true, ..) => Content::Deleted,
            (_, Some(state), _) => Content::State(state),
            (_, _, Some(value)) => Content::Value(from_field(value).map_err(said)?),
            (_, None, None) if members.is_empty() && self.columns.contains(&Column::Deleted) => {
                return Err(NO_VALUE.to_owned());
            }
            (_, None, None) => {
                members.extend_from_slice(if members.is_empty() { b"{}" } else { b"}" });
                Content::Value(members.into())
            }
        };
        Ok(ExportedRow { key, content, version, expires_at })
    }

    /// Applies the column types that a table declares. `has_commas` means that the delimiter is not
    /// a comma, so numbers may have decimal commas.
    pub fn declared_by(self, table: &[breccia_types::Column], has_commas: bool) -> Self {
        let columns = self.columns.into_iter().map(|column| match column {
            Column::Member(name) => match table.iter().find(|declared| declared.name == name) {
                Some(declared) => Column::Typed(name, declared.column_type),
                None => Column::Member(name),
            },
            other => other,
        });
        let commas = if has_commas { Commas::Perhaps } else { Commas::Never };
        Self { columns: columns.collect(), commas }
    }

    /// Learns from a record whether numbers have decimal commas.
    pub fn learn<'r>(&mut self, fields: impl Iterator<Item = Field<'r>>) {
        let is_number = |column: &Column| {
            matches!(
                column,
                Column::Typed(_, ColumnType::Integer | ColumnType::Float | ColumnType::Decimal(_))
            )
        };
        let numbers = self.columns.iter().zip(fields).filter(|(column, _)| is_number(column));
        let shown = numbers.map(|(_, field)| field.text).find_map(|text| match marks(text) {
            Some(Marks::Decimal) => Some(Commas::Usual),
            None if text.contains('.') && text.parse::<f64>().is_ok() => Some(Commas::Thousands),
            _ => None,
        });
        if self.commas == Commas::Perhaps {
            self.commas = shown.unwrap_or(Commas::Perhaps);
        }
    }

    /// Whether its rows have versions.
    pub fn has_versions(&self) -> bool {
        self.columns.contains(&Column::Version)
    }

    /// Whether it has a column for expiry times.
    pub fn has_expiry_times(&self) -> bool {
        self.columns.contains(&Column::ExpiresAt)
    }

    /// Whether its rows are states of a monoid.
    pub fn has_states(&self) -> bool {
        self.columns.contains(&Column::State)
    }
}

impl Column {
    fn named(name: &str) -> Self {
        match name {
            KEY => Self::Key,
            VERSION => Self::Version,
            DELETED => Self::Deleted,
            VALUE => Self::Value,
            STATE => Self::State,
            OTHER => Self::Other,
            member => Self::Member(member.to_owned()),
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::Key => KEY,
            Self::Version => VERSION,
            Self::ExpiresAt => EXPIRES_AT,
            Self::Deleted => DELETED,
            Self::Value => VALUE,
            Self::State => STATE,
            Self::Other => OTHER,
            Self::Member(name) | Self::Typed(name, _) => name,
        }
    }
}

/// The text between the braces of a JSON object.
fn inner_members(text: &str) -> Option<&str> {
    let object = serde_json::from_str::<&RawValue>(text).ok()?;
    Some(object.get().strip_prefix('{')?.strip_suffix('}')?.trim())
}

fn is_true(text: &str) -> Result<bool, String> {
    let is_true = if text.is_empty() { Some(false) } else { boolean(text) };
    is_true.ok_or_else(|| format!("{DELETED} is {text:?}, but must be true or empty"))
}

/// Adds a member to an object that is not closed.
fn put_member(object: &mut Vec<u8>, name: &str, field: Field<'_>) -> Result<(), String> {
    put_name(object, name)?;
    put_spelled(object, field)
}

/// Adds the JSON that a field spells, or else its text.
fn put_spelled(object: &mut Vec<u8>, field: Field<'_>) -> Result<(), String> {
    match json_of(field) {
        Some(json) => object.extend_from_slice(json.as_bytes()),
        None if field.text.is_empty() && !field.quoted => object.extend_from_slice(b"null"),
        None => serde_json::to_writer(object, field.text).map_err(|error| error.to_string())?,
    }
    Ok(())
}

/// Adds a member whose type the table declares. Quotes are not evidence of the type, because
/// programs drop them or quote every field. A value that does not fit the type is kept.
fn put_declared(
    object: &mut Vec<u8>,
    name: &str,
    declared: ColumnType,
    field: Field<'_>,
    commas: Commas,
) -> Result<(), String> {
    match declared {
        ColumnType::Json => return put_member(object, name, field),
        ColumnType::Text => {
            let quoted = field.quoted || !field.text.is_empty();
            return put_member(object, name, Field { quoted, ..field });
        }
        _ => put_name(object, name)?,
    }
    if commas == Commas::Perhaps && matches!(marks(field.text), Some(Marks::Point | Marks::Comma)) {
        return Err(format!(
            "{} in column {name:?} may have a decimal or a thousands separator; save the export \
             with commas between its fields, and with decimal points",
            field.text
        ));
    }
    if field.is_missing() {
        object.extend_from_slice(b"null");
    } else if !write_declared(object, declared, &with_point(field.text, commas)) {
        return put_spelled(object, field);
    }
    Ok(())
}

fn put_name(object: &mut Vec<u8>, name: &str) -> Result<(), String> {
    object.push(if object.is_empty() { b'{' } else { b',' });
    serde_json::to_writer(&mut *object, name).map_err(|error| error.to_string())?;
    object.push(b':');
    Ok(())
}

/// The field if it is JSON, and not text.
fn json_of(field: Field<'_>) -> Option<&str> {
    let first = *field.text.as_bytes().first()?;
    let may_be = match field.quoted {
        true => matches!(first, b'[' | b'{' | b'"'),
        false => !first.is_ascii_whitespace(),
    };
    let json = serde_json::from_str::<&RawValue>(field.text).ok().filter(|_| may_be)?;
    (json.get().len() == field.text.len()).then_some(field.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_that_a_spreadsheet_saved_again_have_the_types_that_the_table_declares() {
        use ColumnType::{Boolean, Float, Integer, Json, Text, Timestamp};
        let column = |(name, column_type): (&str, ColumnType)| breccia_types::Column {
            name: name.to_owned(),
            column_type,
            nullable: true,
        };
        let types = [Text, Integer, Float, Boolean, Timestamp, Json];
        let names = ["zip", "n", "price", "on", "at", "any"];
        let declared: Vec<_> = names.into_iter().zip(types).map(column).collect();
        let names = ["_key", "zip", "n", "price", "on", "at", "any"].map(str::to_owned);
        let header = Header::read(&names).expect("a header").declared_by(&declared, true);
        let value = |fields: [&str; 6], quoted: bool| {
            let fields = ["k"].into_iter().chain(fields).map(|text| Field { text, quoted });
            let mut header = header.clone();
            header.learn(fields.clone());
            header.row_of(fields).map(|row| String::from_utf8(row.content.bytes().to_vec()))
        };
        let clean = r#"{"zip":"12345","n":1250,"price":2.50,"on":true,"at":"2026-02-01","any":5}"#;
        for fields in [
            ["12345", "1250", "2.50", "true", "2026-02-01", "5"],
            ["12345", "1.250", "2,50", "TRUE", "2026-02-01", "5"],
            ["12345", "1,250", "2.50", "TRUE", "2026-02-01", "5"],
        ] {
            assert_eq!(value(fields, false), Ok(Ok(clean.to_owned())));
        }
        for number in ["1.250", "1,250"] {
            let ambiguous = value(["", "", number, "", "", ""], false).expect_err("is ambiguous");
            assert!(ambiguous.contains("a decimal or a thousands separator"), "{ambiguous}");
        }
        let quoted = value(["12345", "1250", "2.50", "True", "2026-02-01", "[5]"], true);
        assert_eq!(quoted, Ok(Ok(clean.replace("5}", "[5]}"))));
        let missing = r#"{"zip":null,"n":null,"price":null,"on":null,"at":null,"any":null}"#;
        assert_eq!(value(["", "NA", "", "", "", ""], false), Ok(Ok(missing.to_owned())));
        let other = value(["", "x", "", "", "01/02/2026", ""], false);
        let kept = missing.replace("\"n\":null", "\"n\":\"x\"");
        let kept = kept.replace("\"at\":null", "\"at\":\"01/02/2026\"");
        assert_eq!(other, Ok(Ok(kept)));
    }

    #[test]
    fn only_a_header_that_starts_with_the_key_is_that_of_an_export() {
        let read = |names: &[&str]| {
            Header::read(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
        };
        assert!(read(&["_key", "a"]).is_ok());
        assert!(read(&["id", "_key"]).is_err() && read(&["_key", "a", "_value"]).is_err());
    }
}
