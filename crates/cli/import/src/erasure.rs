//! Warns if an import erases fields, because its rows replace rows that have more of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_client::{Column, Right, Table};
use breccia_command::client::Server;
use breccia_command::payload;
use breccia_transfer::collection::is_part;
use breccia_transfer::exported::{Content, ExportedRow};
use futures::TryStreamExt;
use serde::de::IgnoredAny;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// The number of first rows that are compared with the rows that they replace.
const COMPARED_ROWS: u64 = 4;
/// The number of first rows that are compared if they lack a column. Of the later rows, those whose
/// number is a power of two are examined.
const EXAMINED_ROWS: u64 = 32;
/// The time after which the import continues without reading the table.
const READ_WITHIN: Duration = Duration::from_secs(5);
/// The number of fields that a warning names.
const SHOWN_FIELDS_MAX: usize = 10;
const ADVICE: &str = "an import replaces whole rows, so the file must have every field to keep";

/// The members of an object; a null member is `None`.
type Fields = BTreeMap<String, Option<IgnoredAny>>;

/// Examines a sample of the imported rows before they are written.
pub(super) struct ErasureCheck {
    table: Table,
    runtime: Handle,
    /// The prefixes of the keys that the user may read.
    readable: Vec<String>,
    columns: Vec<String>,
    rows: u64,
    compared: u64,
}

impl ErasureCheck {
    /// Returns `None` if the table is known to be empty.
    pub(super) async fn of(server: &Server, name: &str, columns: &[Column]) -> Option<Self> {
        let readable = match server.signed_in_user().await {
            Some(user) => user.prefixes(Right::Read, name).into_iter().map(Into::into).collect(),
            None => vec![String::new()],
        };
        let table = server.rows_of(name);
        if readable.iter().any(String::is_empty) {
            let mut pages = table.scan().page_rows(1).limit(1).pages();
            if let Ok(Ok(None)) = timeout(READ_WITHIN, pages.try_next()).await {
                return None;
            }
        }
        let columns = columns.iter().map(|column| column.name.clone()).collect();
        Some(Self { table, runtime: Handle::current(), readable, columns, rows: 0, compared: 0 })
    }

    /// Returns a warning if this row is found to erase fields. Blocks while it reads the old row.
    pub(super) fn examine(&mut self, row: &ExportedRow) -> Option<String> {
        let Content::Value(value) = &row.content else { return None };
        // A part adds members to its collection, and does not replace the collection's row.
        if row.version.is_some_and(|version| is_part(value, version)) {
            return None;
        }
        self.rows += 1;
        if self.rows > EXAMINED_ROWS && !self.rows.is_power_of_two() {
            return None;
        }
        let new: Fields = serde_json::from_slice(value).ok()?;
        let is_complete = self.columns.iter().all(|name| new.contains_key(name));
        let may_read = self.readable.iter().any(|prefix| row.key.starts_with(prefix.as_bytes()));
        if !may_read || is_complete && self.rows > COMPARED_ROWS {
            return None;
        }
        let reading = async { timeout(READ_WITHIN, self.table.get(&row.key)).await };
        let Ok(Ok(old)) = self.runtime.block_on(reading) else {
            self.readable.clear();
            return None;
        };
        self.compared += 1;
        // Another version is added to the history, and replaces nothing.
        let old = old.filter(|old| row.version.is_none() || row.version == old.version)?;
        let old: Fields = serde_json::from_slice(&old.value).ok()?;
        let erased = old.iter().filter(|(name, value)| value.is_some() && !new.contains_key(*name));
        let (fields, key) = (list(erased.map(|(name, _)| name))?, payload::show(&row.key));
        Some(format!(
            "warning: the import erases {fields} from the row {key}, and possibly from others; {ADVICE}"
        ))
    }

    /// Returns a warning if the files lacked columns, unless every row was compared.
    pub(super) fn finish(&self, in_files: &BTreeSet<String>) -> Option<String> {
        let absent = list(self.columns.iter().filter(|name| !in_files.contains(*name)))?;
        (self.compared < self.rows).then(|| {
            format!("warning: the import erases {absent} from any rows that it replaces; {ADVICE}")
        })
    }
}

fn list<'n>(names: impl Iterator<Item = &'n String>) -> Option<String> {
    let mut names = names.map(String::as_str);
    let shown: Vec<_> = names.by_ref().take(SHOWN_FIELDS_MAX).collect();
    let more = if names.next().is_some() { " and more" } else { "" };
    (!shown.is_empty()).then(|| shown.join(", ") + more)
}
