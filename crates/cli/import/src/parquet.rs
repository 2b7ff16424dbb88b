//! Rows of Parquet files. The types come from the file's footer, so the file is read once.

mod restore;
mod specials;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};

use anyhow::Result;
use breccia_client::{Column, ColumnType};
use breccia_command::exit::Failure;
use breccia_command::payload::to_field;
use breccia_files::Blob;
use breccia_files::parquet::Reader;
use breccia_transfer::exported::definition::Definition;
use breccia_transfer::exported::parquet::{Layout, text_of, write_object};
use breccia_transfer::exported::{Content, ExportedRow};
use indicatif::ProgressBar;

use self::restore::Restore;
use self::specials::Specials;
use super::Rows;
use super::block::Block;
use super::inference::COLUMNS_MAX;
use super::keys::Keys;
use super::lines::Numbered;
use super::schema::{Rules, Schema};
use super::source::{Source, unreadable};
use super::table::RowForm;

/// The number of rows between two updates of the progress bar.
const PROGRESS_ROWS: u64 = 4_096;

struct Table {
    reader: Reader,
    name: String,
    names: Vec<String>,
    /// The names under which the columns are stored, and notes on those that differ.
    stored: Vec<String>,
    notes: Vec<String>,
    /// The rules for the columns whose values must be checked, and the position of each column.
    rules: Rules,
    positions: Vec<usize>,
    /// The conversions of columns without a rule, by position.
    restores: BTreeMap<usize, Restore>,
    specials: Specials,
    /// The columns as the file describes them.
    in_file: Vec<Column>,
    /// The positions of the table's columns that have been null in every row so far.
    blank: Vec<usize>,
    /// The key and the value of the last row, whose memory is reused.
    key: String,
    value: Vec<u8>,
    block: Block,
    /// Each stored name as JSON, and a colon.
    labels: Vec<String>,
    form: Form,
    /// Whether the file has every column of the table.
    is_covering: bool,
    /// The number of the last row that was read, which messages call its line.
    line: u64,
    bar: ProgressBar,
    bytes: u64,
}

enum Form {
    Keyed(Keys),
    Export(Layout),
}

/// Whether an export brings a schema to a table that has no columns yet.
fn creates_typed_table(reader: &Reader, schema: &Schema) -> bool {
    let definition = reader.definition().and_then(|json| Definition::read(json.as_bytes()).ok());
    schema.columns.is_empty() && definition.is_some_and(|it| it.typed.is_some())
}

/// Opens a file. Without keys it must be an export.
pub(super) fn open(
    source: &Source,
    blob: &Blob,
    keys: Option<Keys>,
    schema: &Schema,
) -> Result<Box<dyn Rows>> {
    let reader = Reader::open(blob, to_field).map_err(|error| unreadable(&source.name, &error))?;
    let names = reader.names();
    check_names(&names)?;
    let form = match Layout::of_names(&names).filter(|_| keys.is_none()) {
        Some(layout) => Form::Export(layout),
        None => Form::Keyed(Keys::require(keys.or(schema.primary_key.clone()), &names)?),
    };
    schema.check_dates(&names)?;
    let (stored, notes) = schema.stored_names(&names);
    let checked = reader.columns().filter_map(|column| {
        let at = names.iter().position(|name| *name == column.name)?;
        let mut rule = schema.rule(stored.get(at)?)?;
        if let (ColumnType::Decimal(reset), ColumnType::Decimal(own)) =
            (rule.column_type, column.column_type)
            && schema.forgotten.contains(&rule.name)
        {
            rule.column_type = ColumnType::Decimal(reset.union(own).unwrap_or(own));
        }
        // Unsigned integers may turn out to be too large.
        let fits = rule.column_type == column.column_type
            && column.column_type != ColumnType::Integer
            && !rule.is_narrow
            && !rule.rounds_times();
        (!fits && (!schema.is_export || Layout::is_member(&column.name))).then_some((at, rule))
    });
    let (positions, rules) = checked.unzip();
    let in_file: Vec<_> = reader.columns().cloned().collect();
    // A complete export has not been through a data frame.
    let is_exact = schema.is_export && names.iter().any(|name| name == "_value");
    let restores = in_file.iter().filter(|_| !is_exact).filter_map(|column| {
        let at = names.iter().position(|name| *name == column.name)?;
        let types = (column.column_type, schema.type_in_table(stored.get(at)?)?);
        (types == (ColumnType::Text, ColumnType::Json)).then(|| (at, Restore::default()))
    });
    let restores = restores.collect();
    let is_typed = schema.is_typed || schema.is_export && creates_typed_table(&reader, schema);
    let specials = Specials::of(&in_file, &names, &stored, schema, is_typed);
    let in_table = stored.iter().enumerate().filter(|(_, name)| schema.is_in_table(name));
    let blank = in_table.map(|(at, _)| at).collect();
    let labels = stored.iter().map(|name| Ok(serde_json::to_string(name)? + ":"));
    let labels = labels.collect::<Result<_>>()?;
    let (name, bar, bytes) = (source.name.clone(), source.bar.clone(), blob.length());
    Ok(Box::new(Table {
        is_covering: schema.is_covered_by(&names),
        reader,
        name,
        names,
        stored,
        notes,
        rules: Rules(rules),
        positions,
        restores,
        specials,
        in_file,
        blank,
        key: String::new(),
        value: Vec::new(),
        block: Block::default(),
        labels,
        form,
        line: 0,
        bar,
        bytes,
    }))
}

fn check_names(names: &[String]) -> Result<(), Failure> {
    let mut seen = HashSet::new();
    if let Some(twice) = names.iter().find(|name| !seen.insert(*name)) {
        return Err(Failure::fix(format!("the file contains the column {twice:?} twice")));
    }
    if names.len() > COLUMNS_MAX {
        return Err(Failure::fix(format!("the file has more than {COLUMNS_MAX} columns")));
    }
    Ok(())
}

impl Rows for Table {
    fn next(&mut self) -> Result<Option<Numbered<ExportedRow>>> {
        if self.line.is_multiple_of(PROGRESS_ROWS) {
            let done = u128::from(self.bytes) * u128::from(self.line)
                / u128::from(self.reader.rows().max(1));
            self.bar.set_position(done.try_into().unwrap_or(self.bytes));
        }
        let values = self.reader.next_row().map_err(|error| unreadable(&self.name, &error))?;
        let Some(mut values) = values else { return Ok(None) };
        self.line += 1;
        if let Err(reason) = self.specials.check(&mut values) {
            return Ok(Some((self.line, Err(reason))));
        }
        let mut fitted = Vec::new();
        for (at, rule) in self.positions.iter().zip(&mut self.rules.0) {
            match values.get(*at).map_or(Ok(None), |json| rule.fit_json(json)) {
                Ok(json) => fitted.extend(json.map(|json| (*at, json))),
                Err(reason) => return Ok(Some((self.line, Err(reason)))),
            }
        }
        let restored = self.restores.iter_mut();
        let restored = restored.filter_map(|(at, it)| Some((*at, it.convert(values.get(*at)?)?)));
        let restored: Vec<_> = restored.collect();
        // Restoring a value does not change the key.
        let (original, keyed) = (&values, replaced(&values, &fitted));
        let values = replaced(&keyed, &restored);
        self.blank.retain(|at| values.get(*at).is_some_and(|json| *json == b"null"));
        let row = match &self.form {
            Form::Export(layout) => layout
                .check_unedited(original, &self.in_file)
                .and_then(|()| layout.row_of(&self.labels, &values)),
            Form::Keyed(keys) => {
                let position = |name: &str| self.names.iter().position(|it| it == name);
                let field = |name: &str| text_of(keyed.get(position(name)?)?);
                keys.write(&mut self.key, self.line, field).map(|version| {
                    write_object(&mut self.value, self.labels.iter().zip(&*values));
                    let key = self.block.copy(self.key.as_bytes());
                    let content = Content::Value(self.block.copy(&self.value));
                    ExportedRow { key, content, version, expires_at: None }
                })
            }
        };
        Ok(Some((self.line, row)))
    }

    fn kind(&self) -> Option<RowForm> {
        Some(match &self.form {
            Form::Keyed(keys) => {
                RowForm { has_versions: keys.version.is_some(), has_states: false }
            }
            Form::Export(layout) => {
                RowForm { has_versions: layout.has_versions(), has_states: layout.has_states() }
            }
        })
    }

    fn columns(&self) -> Option<Vec<Column>> {
        let is_export = matches!(self.form, Form::Export(_));
        let columns = self.reader.columns().filter(|it| !is_export || Layout::is_member(&it.name));
        let mut columns = columns.peekable();
        columns.peek()?;
        let columns = columns.filter_map(|column| {
            let at = self.names.iter().position(|name| *name == column.name)?;
            // A data frame gives an arbitrary type to a column without values.
            if self.blank.contains(&at) {
                return None;
            }
            let name = self.stored.get(at)?.clone();
            let column_type =
                self.restores.get(&at).map_or(column.column_type, |_| ColumnType::Json);
            let nullable = column.nullable || self.specials.has_nulls();
            Some(self.rules.typed(Column { name, column_type, nullable }))
        });
        Some(columns.collect())
    }

    fn definition(&self) -> Option<&[u8]> {
        self.reader.definition().filter(|_| matches!(self.form, Form::Export(_))).map(str::as_bytes)
    }

    fn names(&self) -> Option<Vec<String>> {
        Some(self.names.clone())
    }

    fn has_expiry_times(&self) -> bool {
        matches!(&self.form, Form::Export(layout) if layout.has_expiry_times())
    }

    fn has_whole_rows(&self) -> bool {
        self.is_covering && matches!(self.form, Form::Export(_))
    }

    fn notes(&self) -> Vec<String> {
        let restored =
            self.restores.iter().filter_map(|(at, it)| Some(it.note(self.stored.get(*at)?)));
        let notes = self.notes.iter().cloned().chain(self.reader.notes()).chain(self.rules.notes());
        notes.chain(restored).collect()
    }
}

/// Returns the values of a row, with new ones at some positions.
fn replaced<'v>(values: &'v [&'v [u8]], new: &'v [(usize, Vec<u8>)]) -> Cow<'v, [&'v [u8]]> {
    let mut values = Cow::Borrowed(values);
    for (at, json) in new {
        values.to_mut().get_mut(*at).into_iter().for_each(|value| *value = json);
    }
    values
}
