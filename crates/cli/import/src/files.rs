//! Reads the files of an import one after another, as one sequence of rows.
//!
//! If there are several files, each is opened once before anything is written. That finds the
//! problems which would reject a whole file, and gives each column one type for all files.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, Result};
use breccia_client::{Column, ColumnType, TableKind, Timestamp};
use breccia_command::exit::Failure;
use breccia_command::progress;
use breccia_files::Input;
use breccia_transfer::collection::{is_part, is_redis};
use breccia_transfer::exported::definition::Definition;
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_transfer::field::{write_declared, write_json};
use indexmap::IndexMap;
use indicatif::ProgressBar;
use serde::Serializer;

use super::inference::Evidence;
use super::keys::{FILE, Keys, LINE};
use super::lines::Numbered;
use super::rule::Rule;
use super::schema::{Schema, spans};
use super::send::NEVER;
use super::source::Source;
use super::table::{RowForm, merge_columns, notes_on_disagreements};
use super::{AllRows, Import, Rows, definition, listing};

/// A line number has the index of its file in the bits above these.
const LINE_BITS: u32 = 40;
const CUT_OFF: &str = "the export is cut off, because it has a definition but no end marker: \
                       export the table again, or pass --allow-incomplete-source to import the \
                       rows that it has";

/// The names of the files of an import, for messages.
#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    names: Arc<[String]>,
    /// Whether the sources are databases, which have numbered rows instead of lines.
    are_databases: bool,
}

/// The rows of all files.
pub(super) struct Files {
    import: Import,
    inputs: Vec<Input>,
    keys: Option<Keys>,
    schema: Schema,
    /// Whether [`Rows::has_whole_rows`] holds for every file that has been opened.
    has_whole_rows: bool,
    /// The columns that must not become floats.
    wide: BTreeSet<String>,
    /// The columns that the names of directories stand for.
    partitions: Vec<Column>,
    kind: Option<RowForm>,
    /// The different definitions that the files carry, if they are exports.
    definitions: Vec<Definition>,
    /// The rules for the columns of the table that the rows of an export must fit.
    checked: Vec<Rule>,
    bar: ProgressBar,
    current: Option<Current>,
    next_index: usize,
    /// The number of rows that the markers of exports promise, less those that have been read.
    unread_rows: u64,
    /// The columns of the files that have been read; `Err` if columns do not describe every row.
    found: Result<Option<Vec<Column>>, ()>,
}

struct Current {
    rows: Box<dyn Rows>,
    has_rows: bool,
    is_stream: bool,
    /// The expiry time of a row that has none in the file.
    default_expiry: Option<Timestamp>,
    /// The text before each note.
    prefix: String,
    /// The members for the partition columns, each followed by a comma.
    members: Vec<u8>,
}

impl Files {
    /// Reads as much as must be known before rows are written.
    pub(super) fn open(
        import: Import,
        inputs: Vec<Input>,
        schema: Schema,
        bar: ProgressBar,
    ) -> Result<Self> {
        let keys = import.key.as_ref().map(|key| Keys::parse(key, import.version.clone()));
        let keys = keys.transpose()?;
        let partitions = partition_columns(&inputs, &schema)?;
        // A replacement compares the number of rows that it has written.
        let is_counted =
            keys.is_none() && !import.replace && !import.sources.allow_incomplete_source;
        let unread_rows = is_counted.then(|| listing::exported_rows(&inputs)).flatten();
        let (kind, current, next_index, found) = (None, None, 0, Ok(None));
        let mut files = Self {
            import,
            inputs,
            keys,
            schema,
            has_whole_rows: true,
            wide: BTreeSet::new(),
            partitions,
            kind,
            definitions: Vec::new(),
            checked: Vec::new(),
            bar,
            current,
            next_index,
            unread_rows: unread_rows.unwrap_or(0),
            found,
        };
        if files.inputs.len() > 1 {
            files.survey()?;
        }
        files.open_next()?;
        files.kind = files.kind.or(files.current.as_ref().and_then(|it| files.kind_of(&*it.rows)));
        if let ([only], Some(current)) = (files.inputs.as_slice(), &files.current) {
            files.definitions = Vec::from_iter(files.definition_of(only, &*current.rows)?);
        }
        if files.schema.is_export && !files.import.sources.allow_unfit_rows {
            files.checked = files.schema.rules().0;
            // The copy of a column keeps the rows that did not fit the original.
            let copied = || files.definitions.iter().flat_map(|it| &it.options.columns);
            files.checked.retain(|rule| {
                !copied().any(|it| it.name == rule.name && it.column_type == rule.column_type)
            });
        }
        Ok(files)
    }

    /// Rejects a row of an export that does not fit the columns of the table.
    fn check_fit(&mut self, row: ExportedRow) -> Result<ExportedRow, String> {
        let is_collection = row.version.is_some() && is_redis(&self.import.table);
        if let Content::Value(json) = &row.content
            && !self.checked.is_empty()
            && !is_collection
        {
            for (name, span) in spans(json).unwrap_or_default() {
                if let Some(rule) = self.checked.iter_mut().find(|rule| rule.name == name) {
                    rule.check_exported(json.get(span).unwrap_or_default())?;
                }
            }
        }
        Ok(row)
    }

    /// Checks that all files can be opened and agree, and chooses the types of their columns.
    fn survey(&mut self) -> Result<()> {
        let (mut first, mut joint) = (None::<(&str, BTreeSet<String>)>, Vec::new());
        for (index, input @ Input { name, .. }) in self.inputs.iter().enumerate() {
            let (_, rows) = self.rows_of(index, "reading columns", None)?;
            let own = self.definition_of(input, &*rows)?;
            let own = own.filter(|own| !self.definitions.iter().any(|it| it.agrees_with(own)));
            self.definitions.extend(own);
            let names = rows.names().map(|names| self.schema.add_file(&names));
            let has_line_column = names.as_ref().is_some_and(|names| names.contains(LINE));
            if self.keys.as_ref().is_some_and(|it| it.contains(LINE) && !it.contains(FILE))
                && !has_line_column
            {
                return Err(Failure::usage(format!(
                    "the line numbers of several files repeat: use a key such as '{{{FILE}}}/{{{LINE}}}'"
                )).into());
            }
            if let Some(names) = names.filter(|_| !self.import.allow_different_columns) {
                let (other, expected) = first.get_or_insert_with(|| (name, names.clone()));
                if let Some(column) = names.symmetric_difference(expected).next() {
                    let (has, lacks) =
                        if names.contains(column) { (&**name, *other) } else { (*other, &**name) };
                    return Err(Failure::fix(format!(
                        "the files have different columns: {has} has {column:?}, but {lacks} does \
                         not; to import them anyway, use --allow-different-columns"
                    ))
                    .into());
                }
            }
            let kind = self.kind_of(&*rows);
            if self.kind.zip(kind).is_some_and(|(others, own)| others != own) {
                return Err(Failure::fix(format!(
                    "{name} was exported from another kind of table"
                ))
                .into());
            }
            self.kind = self.kind.or(kind);
            self.has_whole_rows &= rows.has_whole_rows();
            joint = merge_columns(&joint, &rows.columns().unwrap_or_default());
        }
        joint.retain(|column| self.schema.type_in_table(&column.name).is_none());
        // In CSV, a column with both numbers and other values is text.
        let mixed = joint.iter_mut().filter(|column| column.column_type == ColumnType::Json);
        mixed.for_each(|column| column.column_type = ColumnType::Text);
        self.schema.agreed = joint;
        Ok(())
    }

    /// The definition that an export carries, in the file itself or beside it.
    fn definition_of(&self, input: &Input, rows: &dyn Rows) -> Result<Option<Definition>, Failure> {
        match rows.definition() {
            _ if self.keys.is_some() => Ok(None),
            Some(json) => Definition::read(json).map(Some),
            None => definition::beside(input),
        }
    }

    /// What the table must be able to hold for the rows of one file. In the export of a Redis
    /// database, a version marks a collection and does not require a versioned table.
    fn kind_of(&self, rows: &dyn Rows) -> Option<RowForm> {
        let has_collections = self.keys.is_none() && is_redis(&self.import.table);
        rows.kind().map(|it| RowForm { has_versions: it.has_versions && !has_collections, ..it })
    }

    /// Rejects a part of a Redis collection unless the table is a Redis database. In any other
    /// table, the parts of a collection would replace each other.
    fn check_collection(&mut self, row: ExportedRow) -> Result<ExportedRow, String> {
        match row.version {
            // The fields of a collection's JSON form are not columns of the table.
            Some(_) if is_redis(&self.import.table) => self.found = Err(()),
            Some(version)
                if is_part(row.content.bytes(), version)
                    || matches!(self.definitions.as_slice(), [only] if only.options.kind == TableKind::Plain) =>
            {
                return Err("the row is a part of a Redis collection: import it into one of the \
                            tables redis and redis:0 to redis:15"
                    .to_owned());
            }
            _ => {}
        }
        Ok(row)
    }

    /// Opens a file. `notes` is the text before each note, or `None` to print none.
    fn rows_of(
        &self,
        index: usize,
        label: &str,
        notes: Option<&str>,
    ) -> Result<(Source, Box<dyn Rows>)> {
        let input = self.inputs.get(index).context("there is no such file")?;
        let mut source = Source::open(input, self.import.encoding, &self.bar)?;
        progress::go_on(&self.bar, source.bytes(), &self.label(label, index));
        let name = input.relative.as_ref().unwrap_or(&input.name);
        let constants =
            input.partition().into_iter().chain([(FILE.to_owned(), Some(name.clone()))]);
        let keys = self.keys.as_ref().map(|keys| keys.with_constants(constants.collect()));
        let rows = self.import.open(&mut source, keys, &self.schema, notes);
        Ok((source, rows.map_err(|error| self.in_file(index, error))?))
    }

    /// Adds the name of a file to an error, if there are several files and the error lacks it.
    fn in_file(&self, index: usize, error: anyhow::Error) -> anyhow::Error {
        match self.inputs.get(index).filter(|_| self.inputs.len() > 1) {
            Some(Input { name, .. }) if !error.to_string().contains(name) => {
                error.context(name.clone())
            }
            _ => error,
        }
    }

    fn label(&self, label: &str, index: usize) -> String {
        match self.inputs.len() {
            1 => label.to_owned(),
            count => format!("{label} (file {} of {count})", index + 1),
        }
    }

    /// Ends the current file, and opens the next one if there is one.
    fn open_next(&mut self) -> Result<()> {
        if let Some(Current { rows, prefix, .. }) = self.current.take().filter(|it| it.has_rows) {
            let mut notes = rows.notes();
            if let (Ok(Some(earlier)), Some(own)) = (&self.found, rows.columns()) {
                notes.extend(notes_on_disagreements(earlier, &own));
            }
            self.bar.suspend(|| notes.iter().for_each(|note| eprintln!("{prefix}{note}")));
            self.wide.extend(rows.wide_columns());
            if self.import.typed {
                self.schema.add_file(&rows.seen_names());
            }
            let columns =
                self.found.clone().and_then(|found| Ok((found, rows.columns().ok_or(())?)));
            self.found = columns.map(|(found, own)| match found {
                Some(found) => Some(merge_columns(&found, &own)),
                None => Some(own),
            });
        }
        let index = self.next_index;
        let Some(input) = self.inputs.get(index) else { return Ok(()) };
        let prefix =
            if self.inputs.len() > 1 { format!("{}: ", input.name) } else { String::new() };
        let (source, rows) = self.rows_of(index, "reading columns", Some(&prefix))?;
        self.has_whole_rows &= rows.has_whole_rows();
        progress::go_on(&self.bar, source.bytes(), &self.label("reading rows", index));
        let own = rows.names().unwrap_or_default();
        let mut members = Vec::new();
        for (name, value) in input.partition().into_iter().filter(|(name, _)| !own.contains(name)) {
            let column = self.partitions.iter().find(|column| column.name == name);
            let column_type = column.map_or(ColumnType::Text, |column| column.column_type);
            members.extend((serde_json::to_string(&name)? + ":").bytes());
            let fitted = |value: &str| Some(self.schema.rule(&name)?.fit(value).ok()?.into_owned());
            match value.map(|value| fitted(&value).unwrap_or(value)) {
                Some(value) if write_declared(&mut members, column_type, &value) => {}
                Some(value) => drop(write_json(&mut members, ColumnType::Json, &value)),
                None => members.extend(b"null"),
            }
            members.push(b',');
        }
        let is_stream = source.blob().is_none();
        // A row that was exempt from its table's time to live must remain so.
        let has_ttl = self.definition_of(input, &*rows)?.is_some_and(|export| {
            export.options.kind == TableKind::Plain && export.options.ttl.is_some()
        });
        let is_exempt = has_ttl && rows.has_expiry_times() && !is_redis(&self.import.table);
        let default_expiry = is_exempt.then_some(NEVER);
        self.current =
            Some(Current { rows, has_rows: false, is_stream, default_expiry, prefix, members });
        self.next_index = index + 1;
        Ok(())
    }
}

impl AllRows for Files {
    fn next(&mut self) -> Result<Option<Numbered<ExportedRow>>> {
        while let Some(current) = &mut self.current {
            let index = self.next_index - 1;
            match current.rows.next() {
                Err(error) => return Err(self.in_file(index, error)),
                Ok(None) => {
                    if current.rows.is_cut_off() && !self.import.sources.allow_incomplete_source {
                        return Err(self.in_file(index, Failure::fix(CUT_OFF).into()));
                    }
                    self.open_next()?;
                }
                Ok(Some((line, row))) => {
                    current.has_rows |= row.is_ok();
                    self.unread_rows = self.unread_rows.saturating_sub(1);
                    let row = row.map(|mut row| {
                        row.expires_at = row.expires_at.or(current.default_expiry);
                        with_members(row, &current.members)
                    });
                    let row = row.and_then(|row| self.check_collection(row));
                    let row = row.and_then(|row| self.check_fit(row));
                    return Ok(Some((Names::number(index, line), row)));
                }
            }
        }
        match self.unread_rows {
            0 => Ok(None),
            rows => Err(Failure::fix(format!(
                "the export is cut off, because it lacks {rows} of the rows that its file _SUCCESS \
                 counts: copy or export it again, or pass --allow-incomplete-source to import the \
                 rows that it has"
            ))
            .into()),
        }
    }

    fn names(&self) -> Names {
        let names = self.inputs.iter().map(|input| input.name.clone()).collect();
        Names { names, are_databases: false }
    }

    fn new_names(&self) -> Vec<String> {
        self.schema.new_names.iter().cloned().collect()
    }

    fn kind(&self) -> Option<RowForm> {
        self.kind
    }

    fn definitions(&self) -> &[Definition] {
        &self.definitions
    }

    fn has_whole_rows(&self) -> bool {
        self.has_whole_rows
    }

    fn is_stream(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.is_stream)
    }

    fn columns(&self) -> Option<Vec<Column>> {
        let found = self.found.clone().ok().flatten();
        let mut columns = definition::columns(&self.definitions, &self.schema.columns, found)?;
        for column in columns.iter_mut().filter(|it| it.column_type == ColumnType::Float) {
            if self.wide.contains(&column.name) && !self.schema.is_in_table(&column.name) {
                column.column_type = ColumnType::Json;
            }
        }
        let is_new = |new: &&Column| columns.iter().all(|column| column.name != new.name);
        let partitions: Vec<_> = self.partitions.iter().filter(is_new).cloned().collect();
        columns.extend(partitions);
        Some(columns)
    }
}

/// Infers the columns that directories such as `day=2026-01-01` stand for.
fn partition_columns(inputs: &[Input], schema: &Schema) -> Result<Vec<Column>, Failure> {
    let (mut seen, mut rules) = (IndexMap::<String, Evidence>::new(), schema.rules());
    for (name, value) in inputs.iter().flat_map(Input::partition) {
        if let Some((rule, value)) =
            rules.0.iter_mut().find(|it| it.name == name).zip(value.as_ref())
        {
            let failure = |reason| Failure::fix(format!("directory {name}={value}: {reason}"));
            rule.fit(value).map_err(failure)?;
        }
        let declared = schema.type_in_table(&name);
        let evidence = seen.entry(name).or_insert_with(|| Evidence::of_column(declared));
        value.iter().for_each(|value| evidence.observe_text(value));
    }
    for note in rules.notes() {
        eprintln!("directory names: {note}");
    }
    let files = inputs.len() as u64;
    let columns = seen.iter().filter_map(|(name, it)| it.column(name, it.type_of_texts(), files));
    Ok(columns.map(|column| rules.typed(column)).collect())
}

/// Inserts members, each of which ends with a comma, at the start of a row's object.
fn with_members(mut row: ExportedRow, members: &[u8]) -> ExportedRow {
    if let (Content::Value(value), Some((b',', members))) = (&mut row.content, members.split_last())
        && let Some(rest) = value.strip_prefix(b"{")
    {
        let comma: &[u8] = if rest.trim_ascii_start().starts_with(b"}") { b"" } else { b"," };
        *value = [b"{", members, comma, rest].concat().into();
    }
    row
}

impl Names {
    pub(super) fn of_databases(names: impl Iterator<Item = String>) -> Self {
        Self { names: names.collect(), are_databases: true }
    }

    /// Combines the index of a source and the number of a line in it.
    pub(super) const fn number(index: usize, line: u64) -> u64 {
        line | (index as u64) << LINE_BITS
    }

    pub(super) fn count(&self) -> usize {
        self.names.len()
    }

    /// The word for one source.
    pub(super) const fn noun(&self) -> &'static str {
        if self.are_databases { "database" } else { "file" }
    }

    pub(super) fn serialize_count<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(self.count() as u64)
    }

    /// Returns the file of a line, if there are several files, and its number within that file.
    pub(super) fn locate(&self, line: u64) -> (Option<String>, u64) {
        let name = usize::try_from(line >> LINE_BITS).ok().and_then(|index| self.names.get(index));
        (name.filter(|_| self.count() > 1).cloned(), line & ((1 << LINE_BITS) - 1))
    }

    pub(super) fn show(&self, line: u64) -> String {
        let unit = if self.are_databases { "row" } else { "line" };
        match self.locate(line) {
            (Some(file), line) => format!("{file}: {unit} {line}"),
            (None, line) => format!("{unit} {line}"),
        }
    }
}
