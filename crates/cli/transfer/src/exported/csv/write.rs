//! Writes the rows of an export as CSV.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::io::{self, Write};

use breccia_command::payload::{to_base64, to_field};
use breccia_command::units::show_instant;
use breccia_types::csv::CsvForm;
use breccia_types::{TableKind, TableOptions, Timestamp};
use serde_json::Value;
use serde_json::value::RawValue;

use super::{Column, DELETED, EXPIRES_AT, KEY, OTHER, STATE, VALUE, VERSION, Versions, json_of};
use crate::exported::{Content, ExportedRow, has_expiry_times};
use crate::field::Field;

const RESERVED: [&str; 7] = [KEY, VERSION, DELETED, EXPIRES_AT, VALUE, STATE, OTHER];
/// The column of a service's table whose values are scalars.
const SCALAR: &str = "value";
/// The name of the key in the form for spreadsheets. Its text is altered, so an import must not
/// take it for an export.
const SPREADSHEET_KEY: &str = "row_key";

/// What the columns of an export cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// All data of the rows.
    Everything,
    /// Everything, in a Redis database, whose collections have versions.
    Collections,
    /// Neither expiry times nor undeclared fields.
    DeclaredColumns,
}

/// Writes the header and the rows of a table.
#[derive(Debug, Clone)]
pub struct Writer {
    columns: Vec<Column>,
    form: CsvForm,
    has_members: bool,
    has_collections: bool,
    /// Whether the table may be a service's table of scalars, whose only column is the whole value.
    may_have_scalars: bool,
}

type Members<'v> = HashMap<String, &'v RawValue>;

impl Writer {
    /// Chooses the columns for the rows of a table: those that it declares, if it has any.
    pub fn new(options: &TableOptions, versions: Versions, extent: Extent, form: CsvForm) -> Self {
        let is_monoid = matches!(options.kind, TableKind::Monoid(_));
        let is_whole = extent != Extent::DeclaredColumns;
        let has_collections = extent == Extent::Collections;
        // A table can declare a name twice, but a header cannot.
        let mut taken = HashSet::from(RESERVED);
        let members = options.columns.iter().filter(|it| !is_monoid && taken.insert(&it.name));
        let members: Vec<_> = members.map(|it| Column::Member(it.name.clone())).collect();
        let has_members = !members.is_empty();
        let mut columns = vec![Column::Key];
        columns.extend((options.kind == TableKind::Versioned).then_some(Column::Version));
        columns.extend((versions == Versions::All).then_some(Column::Deleted));
        columns.extend(members);
        columns.extend((!has_members).then_some(Column::Value));
        columns.extend(is_monoid.then_some(Column::State));
        columns.extend(has_collections.then_some(Column::Version));
        columns.extend((is_whole && has_expiry_times(options)).then_some(Column::ExpiresAt));
        columns.extend((is_whole && has_members).then_some(Column::Other));
        let may_have_scalars = options.partition.has_components()
            && matches!(options.columns.as_slice(), [only] if only.name == SCALAR);
        Self { columns, form, has_members, has_collections, may_have_scalars }
    }

    /// Writes the header line.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn write_header(&self, out: &mut impl Write) -> io::Result<()> {
        let names = self.columns.iter().map(|column| match (column, self.form) {
            (Column::Key, CsvForm::Spreadsheet) => SPREADSHEET_KEY,
            _ => column.name(),
        });
        self.form.write_header(out, names)
    }

    /// Writes a row; `presented` is the readable form of a state.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn write_row(
        &self,
        out: &mut impl Write,
        row: &ExportedRow,
        presented: Option<&str>,
    ) -> io::Result<()> {
        let mut members = self.members_of(row);
        let instant = |at: Option<Timestamp>| at.map_or_else(String::new, show_instant).into();
        for (position, column) in self.columns.iter().enumerate() {
            let (text, is_quoted) = match (column, &row.content) {
                // An empty key is quoted, because an import skips blank records.
                (Column::Key, _) => (to_field(&row.key), row.key.is_empty()),
                (Column::Version, _) => (instant(row.version), false),
                (Column::ExpiresAt, _) => (instant(row.expires_at), false),
                (Column::Deleted, Content::Deleted) => ("true".into(), false),
                (Column::Value, Content::Value(value)) => (to_field(value), value.is_empty()),
                (Column::Value, Content::State(_)) => (presented.unwrap_or_default().into(), false),
                (Column::State, Content::State(state)) => (to_base64(state).into(), false),
                (Column::Member(name), _) => {
                    let member = members.as_mut().and_then(|members| members.remove(name));
                    member.map_or(("".into(), false), to_member)
                }
                // This is the last column, so all declared members have been removed.
                (Column::Other, Content::Value(value)) => (other(value, members.take()), false),
                _ => ("".into(), false),
            };
            self.form.write_field(out, position, &text, is_quoted)?;
        }
        out.write_all(b"\n")
    }

    /// Returns `None` if columns for members cannot describe the row.
    fn members_of<'r>(&self, row: &'r ExportedRow) -> Option<Members<'r>> {
        let Content::Value(value) = &row.content else { return None };
        if !self.has_members || self.has_collections && row.version.is_some() {
            return None;
        }
        if self.may_have_scalars && !value.starts_with(b"{") {
            return Some([(SCALAR.to_owned(), serde_json::from_slice(value).ok()?)].into());
        }
        serde_json::from_slice(value).ok()
    }
}

/// Returns the field `_other`: the remaining members, or else the whole value.
fn other<'v>(value: &'v [u8], members: Option<Members<'v>>) -> Cow<'v, str> {
    let Some(members) = members else {
        // An import would take these for no value, or for members.
        let is_ambiguous = matches!(value.trim_ascii_start(), [] | [b'{', ..]);
        return if is_ambiguous {
            format!("base64:{}", to_base64(value)).into()
        } else {
            to_field(value)
        };
    };
    if members.is_empty() {
        return "".into();
    }
    let mut members = Vec::from_iter(members);
    // The members keep the order that they have in the value.
    members.sort_by_key(|(_, json)| json.get().as_ptr());
    let members = members.into_iter().map(|(name, json)| format!("{}:{json}", Value::from(name)));
    format!("{{{}}}", Vec::from_iter(members).join(",")).into()
}

/// A member as a field: its text, and whether that must be in quotes.
fn to_member(value: &RawValue) -> (Cow<'_, str>, bool) {
    let json = value.get();
    if json == "null" {
        return ("".into(), false);
    }
    if !json.starts_with('"') {
        return (json.into(), false);
    }
    // A string with half of a surrogate pair has no form in UTF-8, and stays JSON.
    let Ok(text) = serde_json::from_str::<String>(json) else { return (json.into(), true) };
    match (json_of(Field { text: &text, quoted: false }), text.is_empty()) {
        (None, false) => (text.into(), false),
        _ if json_of(Field { text: &text, quoted: true }).is_none() => (text.into(), true),
        _ => (json.into(), true),
    }
}
