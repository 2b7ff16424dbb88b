//! Writes the rows of an export in the chosen format, to standard output or to numbered files.

use std::io::{self, BufWriter, IsTerminal, Stdout, Write};

use anyhow::Result;
use breccia_client::{Row, RowVersion, TableDescription, TableKind, Timestamp};
use breccia_command::exit::Failure;
use breccia_files::{Part, Target, parquet};
use breccia_transfer::collection::{self, is_redis};
use breccia_transfer::exported::csv::{self, Extent};
use breccia_transfer::exported::definition::{Definition, END};
use breccia_transfer::exported::parquet::Layout;
use breccia_transfer::exported::summary::{Share, Summary};
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_types::csv::CsvForm;
use bytes::Bytes;
use indicatif::ProgressBar;
use serde_json::value::{RawValue, to_raw_value};

use super::typed::Defaulted;
use super::{ExportFormat, Selection};

/// The size after which the next file is started.
const PART_BYTES: usize = 256 << 20;

/// Writes rows in one of the formats.
pub(crate) struct RowWriter {
    form: Form,
    /// The place for the files, with its name; `None` for standard output.
    target: Option<(Target, String)>,
    /// `None` between two files.
    file: Option<File>,
    names: Vec<String>,
    is_monoid: bool,
    defaulted: Defaulted,
    pub(crate) rows: u64,
    /// The share of the table that is exported, unless that is all of it.
    pub(crate) share: Option<Share>,
    /// The JSON of the table's definition, unless only rows are exported.
    definition: Option<Box<RawValue>>,
    /// The number of rows that the declared columns do not describe.
    irregular_rows: u64,
}

enum Form {
    Ndjson,
    Csv(csv::Writer),
    Parquet(Layout),
}

enum File {
    Text(Output),
    Parquet(Box<parquet::Writer<Output>>),
}

enum Output {
    Standard(BufWriter<Stdout>),
    Part { part: Part, bytes: usize, name: String },
}

impl RowWriter {
    /// Starts an export. Only a typed table has `defaulted`.
    pub(crate) fn new(
        selection: &Selection,
        table: &TableDescription,
        definition: Option<&Definition>,
        defaulted: Option<Defaulted>,
    ) -> Result<Self> {
        let form = Form::of(selection, table, defaulted.is_some())?;
        if let Form::Parquet(layout) = &form
            && let Some((one, other)) = layout.names_alike()
        {
            eprintln!(
                "warning: the columns {one:?} and {other:?} differ only in case, so Spark reads the \
                 files only with spark.sql.caseSensitive=true"
            );
        }
        let target = selection.to.as_ref().map(|place| {
            let name = place.display().to_string();
            match Target::open(place, selection.s3.credentials()) {
                Ok(target) => Ok((target, name)),
                Err(error) => Err(unwritable(&name, &error)),
            }
        });
        let mut writer = Self {
            form,
            target: target.transpose()?,
            file: None,
            names: Vec::new(),
            is_monoid: matches!(table.options.kind, TableKind::Monoid(_)),
            defaulted: defaulted.unwrap_or_default(),
            rows: 0,
            share: None,
            definition: definition.map(to_raw_value).transpose()?,
            irregular_rows: 0,
        };
        // Even an empty export has a file, with its header or schema.
        writer.file = Some(writer.start_file()?);
        Ok(writer)
    }

    pub(crate) fn write_row(&mut self, row: Row) -> Result<()> {
        let content = match self.is_monoid {
            true => Content::State(row.value),
            false => Content::Value(self.defaulted.with_nulls(row.value)),
        };
        let exported =
            ExportedRow { key: row.key, content, version: row.version, expires_at: row.expires_at };
        self.write(&exported, row.presented.as_deref())
    }

    /// Writes a page of the members of the Redis collection in `row`.
    pub(crate) fn write_part(&mut self, row: &Row, part: Bytes) -> Result<()> {
        let version = Some(Timestamp::from_micros(collection::Part::read(&part)?.version));
        let (key, expires_at) = (row.key.clone(), row.expires_at);
        self.write(&ExportedRow { key, content: Content::Value(part), version, expires_at }, None)
    }

    pub(crate) fn write_version(&mut self, version: RowVersion) -> Result<()> {
        let value = version.value.map(|value| self.defaulted.with_nulls(value));
        let exported = ExportedRow {
            key: version.key,
            content: value.map_or(Content::Deleted, Content::Value),
            version: Some(version.version),
            expires_at: None,
        };
        self.write(&exported, None)
    }

    /// Completes the output, removes the progress bar, and reports what was written.
    pub(crate) fn finish(mut self, bar: &ProgressBar) -> Result<()> {
        self.finish_file()?;
        bar.finish_and_clear();
        if let rows @ 1.. = self.irregular_rows {
            eprintln!(
                "{rows} rows do not match the declared columns, or have other fields; their whole \
                 values are in _value"
            );
        }
        if let Some((target, name)) = &self.target {
            let summary = Summary {
                files: self.names.clone(),
                rows: self.rows,
                share: self.share.take(),
                definition: self.definition.take(),
                indexes: Vec::new(),
            };
            let summary = serde_json::to_string(&summary)? + "\n";
            target.complete(summary.as_bytes()).map_err(|error| unwritable(name, &error))?;
            let files = self.names.len();
            let plural = if files == 1 { "" } else { "s" };
            eprintln!("exported {} rows to {files} file{plural} in {name}", self.rows);
        }
        Ok(())
    }

    fn start_file(&mut self) -> Result<File> {
        let extension = match self.form {
            Form::Ndjson => "ndjson",
            Form::Csv(_) => "csv",
            Form::Parquet(_) => "parquet",
        };
        let mut out = match &self.target {
            None => Output::Standard(BufWriter::new(io::stdout())),
            Some((target, place)) => {
                let name = format!("part-{:05}.{extension}", self.names.len());
                self.names.push(name.clone());
                Output::Part { part: target.part(&name), bytes: 0, name: place.clone() }
            }
        };
        Ok(match &self.form {
            Form::Ndjson => {
                self.definition.iter().try_for_each(|json| writeln!(out, "{json}"))?;
                File::Text(out)
            }
            Form::Csv(csv) => csv.write_header(&mut out).map(|()| File::Text(out))?,
            Form::Parquet(layout) => {
                let mut file = parquet::Writer::new(out, &layout.columns)?;
                if let Some(json) = &self.definition {
                    file.set_definition(json.to_string());
                }
                File::Parquet(file.into())
            }
        })
    }

    fn write(&mut self, row: &ExportedRow, presented: Option<&str>) -> Result<()> {
        if self.file.is_none() {
            self.file = Some(self.start_file()?);
        }
        let (is_irregular, bytes) = match (&self.form, &mut self.file) {
            (Form::Parquet(layout), Some(File::Parquet(file))) => {
                let (cells, is_irregular) = layout.cells(row, presented);
                file.write(&cells).map(|()| (is_irregular, file.bytes_written()))?
            }
            (Form::Csv(csv), Some(File::Text(out))) => {
                csv.write_row(out, row, presented).map(|()| (false, out.bytes()))?
            }
            (_, Some(File::Text(out))) => row.write(&mut *out).map(|()| (false, out.bytes()))?,
            _ => anyhow::bail!("the export has no open file"),
        };
        self.rows += 1;
        self.irregular_rows += u64::from(is_irregular);
        if self.target.is_some() && bytes >= PART_BYTES { self.finish_file() } else { Ok(()) }
    }

    fn finish_file(&mut self) -> Result<()> {
        let out = match self.file.take() {
            Some(File::Text(mut out)) => {
                if matches!(self.form, Form::Ndjson) && self.definition.is_some() {
                    writeln!(out, "{END}")?;
                }
                out
            }
            Some(File::Parquet(file)) => file.finish()?,
            None => return Ok(()),
        };
        match out {
            Output::Standard(mut out) => Ok(out.flush()?),
            Output::Part { mut part, name, .. } => {
                Ok(part.finish().map_err(|it| unwritable(&name, &it))?)
            }
        }
    }
}

impl Form {
    fn of(
        selection: &Selection,
        table: &TableDescription,
        is_typed: bool,
    ) -> Result<Self, Failure> {
        let versions = selection.versions(&table.options);
        let is_redis = is_redis(&table.name);
        let csv = |form| {
            let whole = if is_redis { Extent::Collections } else { Extent::Everything };
            let extent = if selection.columns_only { Extent::DeclaredColumns } else { whole };
            Ok(Self::Csv(csv::Writer::new(&table.options, versions, extent, form)))
        };
        match selection.format {
            format if selection.values && format != ExportFormat::Parquet => {
                Err(Failure::usage("--values applies only to Parquet"))
            }
            _ if selection.columns_only && is_redis => {
                Err(Failure::usage("--columns-only cannot represent the collections of Redis"))
            }
            ExportFormat::Csv => csv(CsvForm::Exact),
            ExportFormat::Spreadsheet => csv(CsvForm::Spreadsheet),
            _ if selection.columns_only => {
                Err(Failure::usage("--columns-only applies only to CSV"))
            }
            ExportFormat::Ndjson => Ok(Self::Ndjson),
            ExportFormat::Parquet if selection.to.is_none() && io::stdout().is_terminal() => {
                Err(Failure::usage("Parquet is binary: use --to, or redirect the output to a file"))
            }
            ExportFormat::Parquet => {
                let mut layout = Layout::of(&table.options, versions, selection.values);
                layout.is_typed = is_typed;
                Ok(Self::Parquet(if is_redis { layout.with_collections() } else { layout }))
            }
        }
    }
}

fn unwritable(name: &str, error: &io::Error) -> Failure {
    Failure::fix(format!("cannot export to {name}: {error}"))
}

impl Output {
    const fn bytes(&self) -> usize {
        match self {
            Self::Standard(_) => 0,
            Self::Part { bytes, .. } => *bytes,
        }
    }
}

impl Write for Output {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        match self {
            Self::Standard(out) => out.write(buffer),
            Self::Part { part, bytes, name } => {
                let written = part.write(buffer).inspect(|count| *bytes += count);
                written.map_err(|error| io::Error::other(unwritable(name, &error)))
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Standard(out) => out.flush(),
            Self::Part { .. } => Ok(()),
        }
    }
}
