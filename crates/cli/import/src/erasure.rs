//! Finds the rows of an import that would erase a field, because they replace a row that has more.

use std::borrow::Cow;
use std::collections::HashMap;

use breccia_client::{Code, Error, Row, Table};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_command::payload;
use breccia_schema::DefaultKind;
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_types::table::live_name;
use futures::TryStreamExt;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::check::Destination;
use super::keys::LINE;
use super::validation::ValidRow;

/// The number of fields that a message names.
const SHOWN_FIELDS_MAX: usize = 10;
const ADVICE: &str = "an import replaces whole rows, so add the missing fields to the file, or use \
                      --overwrite to erase them, or --if-absent to leave existing rows alone";
const LINE_ADVICE: &str = "line numbers repeat in every file, so give the files different names \
                           and use --key '{_file}/{_line}' to keep both rows, --overwrite to \
                           replace that row, or --replace to replace all rows";

/// Compares the rows of an import with those that they would replace.
pub(super) struct ErasureCheck {
    table: Table,
    /// The prefixes of the keys that the user may read.
    readable: Vec<String>,
    columns: Vec<String>,
    is_typed: bool,
    is_redis: bool,
    has_line_keys: bool,
    /// The JSON of the constant defaults, by column.
    defaults: HashMap<String, String>,
}

/// The name of a member, which is borrowed unless it has escapes.
#[derive(Deserialize)]
struct Name<'j>(#[serde(borrow)] Cow<'j, str>);

/// The names and values of the members of an object.
#[derive(Default)]
struct Members<'j>(Vec<(Name<'j>, &'j RawValue)>);

impl ErasureCheck {
    /// Returns `None` if the table is known to be empty.
    pub(super) async fn of(server: &Server, table: &Destination) -> Result<Option<Self>, Failure> {
        let rows = server.rows_of(&table.name);
        if table.readable.iter().any(String::is_empty) {
            let mut pages = rows.scan().page_rows(1).limit(1).pages();
            let mut is_empty = true;
            while is_empty && let Some(page) = server.ask(pages.try_next()).await? {
                is_empty = page.rows.is_empty();
            }
            if is_empty {
                return Ok(None);
            }
        } else if live_name(&table.name).is_some() {
            // A staged copy starts out empty, and its loaders need not be able to read.
            return Ok(None);
        }
        let typed = table.schema.iter().flat_map(|schema| &schema.columns);
        let defaults = typed.filter_map(|column| match &column.default.as_ref()?.kind {
            DefaultKind::Constant(json) => Some((column.name.clone(), json.clone())),
            _ => None,
        });
        Ok(Some(Self {
            table: rows,
            readable: table.readable.clone(),
            columns: table.columns.clone(),
            is_typed: table.schema.is_some(),
            is_redis: table.is_redis,
            has_line_keys: table.has_line_keys,
            defaults: defaults.collect(),
        }))
    }

    /// Returns the line of the first row that would erase a field, and what it would erase.
    pub(super) async fn first(&self, rows: &[ValidRow]) -> Result<Option<(u64, String)>, Error> {
        let mut compared = Vec::with_capacity(rows.len());
        let mut unreadable = None;
        for valid @ ValidRow { line, row, .. } in rows {
            let Content::Value(value) = &row.content else { continue };
            // Only the rows of an untyped table can have fields that are not columns.
            let is_harmless = || !self.has_line_keys && self.lacking(value).is_none();
            if self.is_typed && (row.key.is_empty() || is_harmless()) {
                continue;
            }
            if self.readable.iter().any(|prefix| row.key.starts_with(prefix.as_bytes())) {
                compared.push(valid);
            } else if let Some(doubt) = self.doubt(row) {
                unreadable = Some((*line, doubt));
                break;
            }
        }
        // A stack of the parts that remain, because a response has a maximum size.
        let mut parts = vec![compared.as_slice()];
        while let Some(part) = parts.pop().filter(|part| !part.is_empty()) {
            let stored = match part {
                [only] => self.table.get(&only.row.key).await.map(|row| vec![row]),
                _ => {
                    self.table
                        .multi_get(part.iter().map(|it| &it.row.key).collect::<Vec<_>>())
                        .await
                }
            };
            if let Err(error) = &stored
                && error.code() == Some(Code::InvalidArgument)
                && part.len() > 1
            {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
                continue;
            }
            for (new, old) in part.iter().zip(stored?) {
                if let Some(erased) = old.and_then(|old| self.erased(&new.row, &old)) {
                    return Ok(Some((new.line, erased)));
                }
            }
        }
        Ok(unreadable)
    }

    /// Lists the columns that a value lacks.
    fn lacking(&self, value: &[u8]) -> Option<String> {
        let members = Members::of(value);
        let columns = self.columns.iter().enumerate();
        list(columns.filter(|(at, name)| !members.has(name, *at)).map(|(_, name)| name.as_str()))
    }

    /// Describes what a row may erase from one that the user may not read.
    fn doubt(&self, row: &ExportedRow) -> Option<String> {
        let undeclared = || self.columns.is_empty().then(|| "fields".to_owned());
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
        let kept = Members::of(new.content.bytes());
        let stored = Members::of(&old.value);
        // A column with the name of the line number identifies its rows like any other.
        let is_numbered = self.has_line_keys && !kept.has(LINE, 0);
        let erased = stored.0.iter().enumerate().filter(|(at, (Name(name), value))| {
            kept.get(name, *at).is_none_or(|new| is_numbered && !is_same(new, value))
                && value.get() != "null"
                && self.defaults.get(&**name).is_none_or(|default| default != value.get())
        });
        let fields = list(erased.map(|(_, (Name(name), _))| &**name))?;
        let key = payload::show(&new.key);
        if is_numbered {
            return Some(format!("would overwrite {fields} in the row {key}; {LINE_ADVICE}"));
        }
        Some(format!("would erase {fields} from the row {key}; {ADVICE}"))
    }
}

impl<'j> Members<'j> {
    /// A value that is not an object has no members.
    fn of(json: &'j [u8]) -> Self {
        let mut parser = serde_json::Deserializer::from_slice(json);
        parser.deserialize_map(Self::default()).unwrap_or_default()
    }

    /// The value of a member. Most rows have it at the `likely` position.
    fn get(&self, name: &str, likely: usize) -> Option<&'j RawValue> {
        let mut members = self.0.get(likely).into_iter().chain(&self.0);
        members.find(|(own, _)| own.0 == name).map(|(_, value)| *value)
    }

    fn has(&self, name: &str, likely: usize) -> bool {
        self.get(name, likely).is_some()
    }
}

impl<'j> Visitor<'j> for Members<'j> {
    type Value = Self;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'j>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some(member) = object.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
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
