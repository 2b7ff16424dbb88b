//! Finds the rows of an import that would erase a field, because they replace a row that has more.

use std::collections::HashMap;

use breccia_client::{Error, Row, TableKind};
use breccia_command::payload;
use breccia_schema::{DefaultKind, Key};
use breccia_transfer::exported::{Content, ExportedRow};
use serde_json::value::RawValue;

use super::check::Destination;
use super::key_columns::differing;
use super::keys::{Keys, LINE};
use super::object::{RawObject, begin_alike, have_same_names};
use super::stored::StoredRows;
use super::validation::ValidRow;

/// The number of fields that a message names.
const SHOWN_FIELDS_MAX: usize = 10;
const ADVICE: &str = "an import replaces whole rows, so add the missing fields to the file, or use \
                      --overwrite to erase them, or --if-absent to leave existing rows alone";
const LINE_ADVICE: &str = "line numbers repeat in every file, so give the files different names \
                           and use --key '{_file}/{_line}' to keep both rows, --overwrite to \
                           replace that row, or --replace to replace all rows";
const OTHER_ROW_ADVICE: &str = "choose a --key that tells the rows apart, or use --overwrite to \
                                replace that row, or --if-absent to leave it alone";

/// Compares the rows of an import with those that they would replace.
pub(super) struct ErasureCheck {
    columns: Vec<String>,
    /// The columns of the key, unless the table derives its keys.
    key_columns: Vec<String>,
    merges: bool,
    is_typed: bool,
    is_redis: bool,
    has_line_keys: bool,
    /// The JSON of the constant defaults, by column.
    defaults: HashMap<String, String>,
}

impl ErasureCheck {
    pub(super) fn of(table: &Destination) -> Self {
        let typed = table.schema.iter().flat_map(|schema| &schema.columns);
        let defaults = typed.filter_map(|column| match &column.default.as_ref()?.kind {
            DefaultKind::Constant(json) => Some((column.name.clone(), json.clone())),
            _ => None,
        });
        let columns: Vec<_> = table.columns.iter().map(|column| column.name.clone()).collect();
        let merges = matches!(table.kind, TableKind::Monoid(_));
        let derives_keys = table.schema.as_ref().is_some_and(|it| it.key != Key::Generated);
        let template = table.template.as_ref().filter(|_| !merges && !derives_keys);
        let keys = template.and_then(|template| Keys::parse(template, None).ok());
        let keys = Keys::require(keys.clone(), &columns).ok().or(keys);
        Self {
            columns,
            key_columns: keys.iter().flat_map(Keys::columns).cloned().collect(),
            merges,
            is_typed: table.schema.is_some(),
            is_redis: table.is_redis,
            has_line_keys: table.has_line_keys,
            defaults: defaults.collect(),
        }
    }

    /// Returns the line of the first row that would erase a field, and what it would erase.
    pub(super) async fn first(
        &self,
        rows: &[ValidRow],
        stored: &StoredRows,
    ) -> Result<Option<(u64, String)>, Error> {
        let mut compared = Vec::with_capacity(rows.len());
        let mut unreadable = None;
        for valid @ ValidRow { line, row, .. } in rows {
            let Content::Value(value) = &row.content else { continue };
            // Only the rows of an untyped table can have fields that are not columns.
            let is_harmless = || {
                !self.has_line_keys && self.key_columns.is_empty() && self.lacking(value).is_none()
            };
            if self.is_typed && (row.key.is_empty() || is_harmless()) {
                continue;
            }
            if stored.may_read(&row.key) {
                compared.push(valid);
            } else if let Some(doubt) = self.doubt(row) {
                unreadable = Some((*line, doubt));
                break;
            }
        }
        let keys: Vec<_> = compared.iter().map(|valid| valid.row.key.clone()).collect();
        let mut first = None;
        let on_row = |position: usize, old: Row| {
            if let Some(new) = compared.get(position).filter(|_| first.is_none()) {
                first = self.erased(&new.row, &old).map(|erased| (new.line, erased));
            }
        };
        stored.visit(&keys, on_row).await?;
        Ok(first.or(unreadable))
    }

    /// Lists the columns that a value lacks.
    fn lacking(&self, value: &[u8]) -> Option<String> {
        let members = RawObject::of(value);
        let columns = self.columns.iter().enumerate();
        let lacking = columns.filter(|(at, name)| members.get_near(name, *at).is_none());
        list(lacking.map(|(_, name)| name.as_str()))
    }

    /// Describes what a row may erase from one that the user may not read.
    fn doubt(&self, row: &ExportedRow) -> Option<String> {
        let undeclared = || (!self.is_typed || self.has_line_keys).then(|| "fields".to_owned());
        let fields = self.lacking(row.content.bytes()).or_else(undeclared)?;
        let key = payload::show(&row.key);
        Some(format!(
            "could erase {fields} from the row {key}, which the user may not read; {ADVICE}"
        ))
    }

    /// Describes what a row would erase from a stored one.
    fn erased(&self, new: &ExportedRow, old: &Row) -> Option<String> {
        // An earlier version is added to the history, and a Redis collection has no fields.
        if new.version.is_some() && new.version < old.version
            || self.is_redis && old.version.is_some()
        {
            return None;
        }
        let value = new.content.bytes();
        if old.value == value
            || old.value.is_empty()
            || !self.has_line_keys
                && begin_alike(value, &old.value, &self.key_columns)
                && have_same_names(value, &old.value)
        {
            return None;
        }
        let kept = RawObject::of(value);
        let other_row = |reason: &str| {
            let key = payload::show(&new.key);
            format!("would replace the row {key}, {reason}; {OTHER_ROW_ADVICE}")
        };
        let Some(stored) = RawObject::parse(&old.value) else {
            return (!self.merges).then(|| other_row("whose value is not a JSON object"));
        };
        // A column with the name of the line number identifies its rows like any other.
        let is_numbered = self.has_line_keys && kept.get(LINE).is_none();
        let erased = stored.iter().enumerate().filter(|(at, (name, value))| {
            kept.get_near(name, *at).is_none_or(|new| is_numbered && !is_same(new, value))
                && value.get() != "null"
                && self.defaults.get(*name).is_none_or(|default| default != value.get())
        });
        let Some(fields) = list(erased.map(|(_, (name, _))| name)) else {
            let column = differing(self.key_columns.iter(), &kept, &stored)?;
            return Some(other_row(&format!("which has another value in the key column {column}")));
        };
        let key = payload::show(&new.key);
        if is_numbered {
            return Some(format!("would overwrite {fields} in the row {key}; {LINE_ADVICE}"));
        }
        Some(format!("would erase {fields} from the row {key}; {ADVICE}"))
    }
}

/// Whether two values differ at most as the type of a column spells them, like `5` and `"5.00"`.
fn is_same(one: &RawValue, other: &RawValue) -> bool {
    let [one, other] = [one, other].map(|value| {
        let text = value.get().trim_matches('"');
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    });
    one == other
}

fn list<'n>(mut names: impl Iterator<Item = &'n str>) -> Option<String> {
    let shown: Vec<_> = names.by_ref().take(SHOWN_FIELDS_MAX).collect();
    let more = if names.next().is_some() { " and more" } else { "" };
    (!shown.is_empty()).then(|| shown.join(", ") + more)
}
