//! The Parquet form of rows, which `export --format parquet` writes and `import` reads back.
//!
//! A file has `_key`, the declared columns with their types, and those of `_version`, `_deleted`,
//! `_expires_at`, `_value` and `_state` that apply to the table. `_value` holds the whole value of
//! each row that the declared columns do not describe completely, so that nothing is lost.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::ops::Range;

use breccia_command::payload::{from_base64, from_field, to_base64, to_field};
use breccia_command::units::parse_instant;
use breccia_files::parquet::{Cell, FieldType};
use breccia_types::{Column, ColumnType, TableKind, TableOptions, Timestamp};
use bytes::Bytes;
use serde_json::value::RawValue;

use super::csv::{DELETED, EXPIRES_AT, KEY, NO_VALUE, STATE, VALUE, VERSION, Versions};
use super::{Content, ExportedRow, has_expiry_times};

const RESERVED: [&str; 6] = [KEY, VERSION, DELETED, EXPIRES_AT, VALUE, STATE];

/// The microseconds of the years 0 to 9999, outside which an import rejects a column's timestamp.
const CALENDAR: Range<i64> = -62_167_219_200_000_000..253_402_300_800_000_000;

/// The columns of an export.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The types are known only when the export is written.
    pub columns: Vec<FieldType>,
    /// Whether every row has `_value`.
    has_all_values: bool,
    /// Whether a row with a version is a Redis collection, which columns do not describe.
    has_collections: bool,
    /// Whether the table has a schema. An absent member is then null, and a column of text takes the
    /// digits of a `numeric`.
    pub is_typed: bool,
}

impl Layout {
    /// The columns for the rows of a table. With `has_all_values`, every row has its whole value.
    pub fn of(options: &TableOptions, versions: Versions, has_all_values: bool) -> Self {
        let own = |name: &str, column_type| (name.to_owned(), column_type);
        let mut columns = vec![own(KEY, ColumnType::Text)];
        match options.kind {
            TableKind::Monoid(_) => columns.push(own(STATE, ColumnType::Text)),
            TableKind::Versioned => columns.push(own(VERSION, ColumnType::Timestamp)),
            _ => {}
        }
        columns.extend(has_expiry_times(options).then(|| own(EXPIRES_AT, ColumnType::Timestamp)));
        columns.extend((versions == Versions::All).then(|| own(DELETED, ColumnType::Boolean)));
        // A table can declare a name twice, but a file cannot.
        let mut taken = HashSet::from(RESERVED);
        let declared = options.columns.iter().filter(|column| taken.insert(&column.name));
        let declared: Vec<_> = declared.map(|it| own(&it.name, it.column_type)).collect();
        let has_all_values = has_all_values || declared.is_empty();
        columns.extend(declared.into_iter().chain([own(VALUE, ColumnType::Text)]));
        Self { columns, has_all_values, has_collections: false, is_typed: false }
    }

    /// Adds the column that distinguishes the collections of a Redis database from its strings.
    pub fn with_collections(mut self) -> Self {
        self.columns.insert(1, (VERSION.to_owned(), ColumnType::Timestamp));
        Self { has_collections: true, ..self }
    }

    /// Returns the layout of a file with these columns, unless it is not an export.
    pub fn of_names(names: &[String]) -> Option<Self> {
        let columns = names.iter().map(|name| (name.clone(), ColumnType::Json)).collect();
        let layout =
            Self { columns, has_all_values: false, has_collections: false, is_typed: false };
        names.iter().any(|name| name == KEY).then_some(layout)
    }

    /// Whether a column holds a member of the values.
    pub fn is_member(name: &str) -> bool {
        !RESERVED.contains(&name)
    }

    /// Whether the rows have versions.
    pub fn has_versions(&self) -> bool {
        self.columns.iter().any(|(name, _)| name == VERSION)
    }

    /// Whether there is a column for expiry times.
    pub fn has_expiry_times(&self) -> bool {
        self.columns.iter().any(|(name, _)| name == EXPIRES_AT)
    }

    /// Whether the rows are states of a monoid.
    pub fn has_states(&self) -> bool {
        self.columns.iter().any(|(name, _)| name == STATE)
    }

    fn has_only_deletions(&self) -> bool {
        let names = || self.columns.iter().map(|(name, _)| name);
        !names().any(|name| name == VALUE || Self::is_member(name))
            && names().any(|name| name == DELETED)
    }

    /// Returns two names that differ only in case, which Spark rejects.
    pub fn names_alike(&self) -> Option<(&str, &str)> {
        let mut seen = HashMap::new();
        let mut names = self.columns.iter().map(|(name, _)| name.as_str());
        names.find_map(|name| Some((seen.insert(name.to_lowercase(), name)?, name)))
    }

    /// Returns the cells of a row, and whether it needs `_value` although the table has columns.
    /// `presented` is the readable form of a state.
    pub fn cells<'r>(
        &self,
        row: &'r ExportedRow,
        presented: Option<&'r str>,
    ) -> (Vec<Cell<'r>>, bool) {
        let mut members = match &row.content {
            Content::Value(_) if self.has_collections && row.version.is_some() => None,
            Content::Value(value) => {
                serde_json::from_slice::<HashMap<String, &RawValue>>(value).ok()
            }
            Content::State(_) | Content::Deleted => None,
        };
        let mut is_irregular = members.is_none();
        let mut is_inexact = false;
        let timestamp =
            |at: Option<Timestamp>| at.map_or(Cell::Null, |at| Cell::Integer(at.as_micros()));
        let mut cell = |(name, column_type): &FieldType| match (name.as_str(), &row.content) {
            (KEY, _) => Cell::Text(to_field(&row.key)),
            (VERSION, _) => timestamp(row.version),
            (EXPIRES_AT, _) => timestamp(row.expires_at),
            (DELETED, content) => Cell::Boolean(*content == Content::Deleted),
            (STATE, Content::State(state)) => Cell::Text(to_base64(state).into()),
            (VALUE, Content::State(_)) => presented.map_or(Cell::Null, |it| Cell::Text(it.into())),
            // This is the last column, so all declared members have been removed.
            (VALUE, Content::Value(value)) => {
                is_irregular |= members.iter().flatten().any(|(_, other)| other.get() != "null");
                is_inexact |= members.as_ref().is_some_and(|members| !members.is_empty());
                if is_irregular || self.has_all_values || is_inexact && !self.is_typed {
                    Cell::Text(to_field(value))
                } else {
                    Cell::Null
                }
            }
            _ => {
                let member = members.as_mut().and_then(|members| members.remove(name));
                let cell = member.map_or(Some(Cell::Null), |it| Cell::of_json(it, *column_type));
                let cell = cell.filter(|cell| match (cell, column_type) {
                    (Cell::Integer(micros), ColumnType::Timestamp) => CALENDAR.contains(micros),
                    _ => true,
                });
                let spelled = member.filter(|_| self.is_typed).map(RawValue::get);
                let cell = cell.or_else(|| match column_type {
                    ColumnType::Text => Some(Cell::Text(spelled?.into())),
                    // NaN and the infinities are strings.
                    ColumnType::Float => spelled?.trim_matches('"').parse().ok().map(Cell::Float),
                    _ => None,
                });
                is_irregular |= cell.is_none();
                is_inexact |= member.is_none_or(|it| loses_detail(it.get(), *column_type));
                cell.unwrap_or_default()
            }
        };
        let cells = self.columns.iter().map(&mut cell).collect();
        (cells, is_irregular && !self.has_all_values && matches!(row.content, Content::Value(_)))
    }

    /// Rejects a row in which a program has changed a column but not `_value`, which would hide the
    /// change. `values` are the JSON values of the row's columns, and `types` the file's columns.
    pub fn check_unedited(&self, values: &[&[u8]], types: &[Column]) -> Result<(), String> {
        if !self.columns.iter().any(|(name, _)| Self::is_member(name)) {
            return Ok(());
        }
        let position = |wanted: &str| self.columns.iter().position(|(name, _)| name == wanted);
        let value_of = |name: &str| values.get(position(name)?).copied();
        let Some(whole) = value_of(VALUE).and_then(text_of) else { return Ok(()) };
        let members =
            serde_json::from_str::<HashMap<String, &RawValue>>(&whole).unwrap_or_default();
        for Column { name, column_type, .. } in types.iter().filter(|it| Self::is_member(&it.name))
        {
            let own =
                value_of(name).and_then(|json| serde_json::from_slice::<&RawValue>(json).ok());
            // A member that does not fit its column is exported as null.
            let Some(own) = own.filter(|own| own.get() != "null") else { continue };
            let cell = Cell::of_json(own, *column_type);
            let is_same = members.get(name).is_some_and(|member| {
                *column_type == ColumnType::Json
                    || Cell::of_json(member, *column_type) == cell
                    || cell == Some(Cell::Text(member.get().into()))
            });
            if !is_same {
                return Err(format!(
                    "column {name} differs from the whole row in {VALUE}: change that too, or set \
                     it to null"
                ));
            }
        }
        Ok(())
    }

    /// Converts the JSON values of a row's columns. `labels` has each name as JSON, and a colon.
    pub fn row_of(&self, labels: &[String], values: &[&[u8]]) -> Result<ExportedRow, String> {
        let text = |wanted: &str| {
            text_of(values.get(self.columns.iter().position(|(name, _)| name == wanted)?)?)
        };
        let timestamp = |name| {
            text(name)
                .map(|it| parse_instant(&it).map_err(|error| format!("{name}: {error}")))
                .transpose()
        };
        let key = text(KEY).ok_or_else(|| format!("{KEY} has no value"))?;
        let content = match (text(DELETED).as_deref(), text(STATE), text(VALUE)) {
            (Some("true"), ..) => Ok(Content::Deleted),
            (_, Some(state), _) => from_base64(&state).map(Content::State),
            (.., Some(value)) => from_field(&value).map(Content::Value),
            (.., None) if self.has_only_deletions() => return Err(NO_VALUE.to_owned()),
            (.., None) => {
                let all = self.columns.iter().zip(labels.iter().zip(values));
                let members = all.filter(|((name, _), _)| Self::is_member(name));
                Ok(Content::Value(object(members.map(|(_, member)| member))))
            }
        };
        Ok(ExportedRow {
            key: from_field(&key).map_err(|error| error.to_string())?,
            content: content.map_err(|error| error.to_string())?,
            version: timestamp(VERSION)?,
            expires_at: timestamp(EXPIRES_AT)?,
        })
    }
}

/// Whether a column of this type drops an offset, a leap second or digits from a member's JSON.
fn loses_detail(json: &str, column_type: ColumnType) -> bool {
    match column_type {
        // A float preserves 15 digits.
        ColumnType::Float if json.len() > 15 => json.parse::<f64>().is_ok_and(|float| {
            [format!("{float}"), format!("{float:?}")].iter().all(|shortest| shortest != json)
        }),
        ColumnType::Timestamp => {
            let time = json.get("\"2026-01-01".len()..).unwrap_or_default();
            let fraction = time.split_once('.').map_or("", |(_, fraction)| fraction);
            time.contains(['+', '-'])
                || time.contains(":60")
                || fraction.bytes().take_while(u8::is_ascii_digit).count() > 6
        }
        _ => false,
    }
}

/// Returns the JSON object with these members.
fn object<'a>(members: impl Iterator<Item = (&'a String, &'a &'a [u8])>) -> Bytes {
    let mut object = Vec::with_capacity(512);
    write_object(&mut object, members);
    Bytes::copy_from_slice(&object)
}

/// Replaces the contents of `out` with a JSON object. Each label is a name as JSON, and a colon.
pub fn write_object<'a>(
    out: &mut Vec<u8>,
    members: impl Iterator<Item = (&'a String, &'a &'a [u8])>,
) {
    out.clear();
    out.push(b'{');
    for (label, value) in members {
        if out.len() > 1 {
            out.push(b',');
        }
        out.extend_from_slice(label.as_bytes());
        out.extend_from_slice(value);
    }
    out.push(b'}');
}

/// Returns the text of a JSON scalar, or `None` for null, an array or an object.
pub fn text_of(json: &[u8]) -> Option<Cow<'_, str>> {
    match json {
        b"null" | [b'[' | b'{', ..] => None,
        [b'"', ..] => serde_json::from_slice::<String>(json).ok().map(Cow::Owned),
        _ => str::from_utf8(json).ok().map(Cow::Borrowed),
    }
}
