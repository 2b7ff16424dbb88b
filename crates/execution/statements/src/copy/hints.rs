//! Names the likely cause when a row of text or CSV cannot be read.

use breccia_postgres_dialect::statement::{CopyFormat, CopyTarget};
use breccia_postgres_values::{Error, SqlState};

use super::fields::{Field, Fields};

/// Adds a hint to the error of the row with `fields`, if the row shows a common mistake.
#[cold]
pub(super) fn explain(error: Error, fields: &Fields, target: &CopyTarget) -> Error {
    if error.hint().is_some() || !error.state().as_str().starts_with("22") {
        return error;
    }
    match for_layout(fields, target).or_else(|| for_value(error.state())) {
        Some(hint) => error.with_hint(hint),
        None => error,
    }
}

fn for_layout(fields: &Fields, target: &CopyTarget) -> Option<&'static str> {
    let is_unsplit = fields.count() == 1 && target.columns.len() > 1;
    let is_csv = target.options.format == CopyFormat::Csv;
    let first = match fields.get(0).ok()? {
        Field::Text(text) => text,
        Field::Null => target.options.null.as_str(),
        Field::Default => return None,
    };
    if !is_unsplit {
        let is_name = first.eq_ignore_ascii_case(&target.columns.first()?.definition.name);
        return is_name.then_some(if target.options.has_header {
            "If this line is the header, remove the lines above it."
        } else {
            "If this line is the header, add the option HEADER."
        });
    }
    if first.trim().is_empty() {
        return Some("Remove the empty line.");
    }
    match first.bytes().find(|byte| b",;\t".contains(byte))? {
        found if found == target.options.delimiter => None,
        b';' => Some("If semicolons separate the fields, use (FORMAT csv, DELIMITER ';')."),
        b'\t' => Some("If tabs separate the fields, use DELIMITER E'\\t'."),
        _ if is_csv => Some("If commas separate the fields, omit DELIMITER."),
        _ => Some("If commas separate the fields, use (FORMAT csv)."),
    }
}

fn for_value(state: SqlState) -> Option<&'static str> {
    if state == SqlState::CHARACTER_NOT_IN_REPERTOIRE {
        Some("Save the file as UTF-8 without NUL bytes, or add an option like ENCODING 'WIN1252'.")
    } else if state == SqlState::DATETIME_FIELD_OVERFLOW {
        Some("If dates have the day first, use `breccia import --date-format dmy`.")
    } else {
        None
    }
}
