//! Chooses the reader for a file.

use anyhow::Result;
use breccia_command::exit::Failure;
use breccia_files::parquet::is_parquet;
use breccia_files::workbook::{self, is_workbook};

use super::format::{self, Decimal, Format};
use super::keys::Keys;
use super::schema::Schema;
use super::source::{Source, unreadable};
use super::{Import, Rows, csv, json, parquet};

impl Import {
    /// Reads as much as must be known before rows are written. Without keys the file must be an
    /// export. `notes` is the text before each note, or `None` to print none.
    pub(super) fn open(
        &self,
        source: &mut Source,
        keys: Option<Keys>,
        schema: &Schema,
        notes: Option<&str>,
    ) -> Result<Box<dyn Rows>> {
        let needs_keys = self.version.is_some() || self.option_for_keyed_files().is_some();
        let keys = keys.or_else(|| schema.primary_key.clone().filter(|_| needs_keys));
        let is_export = keys.is_none();
        let rows = match (self.binary_format(source)?, source.blob()) {
            (Some(Format::Parquet), Some(blob)) => {
                self.check_options(Format::Parquet)?;
                parquet::open(source, blob, keys, schema)?
            }
            (Some(Format::Xlsx), Some(blob)) => {
                self.check_options(Format::Xlsx)?;
                if schema.dates.iter().any(|option| option.format.changes_iso_dates()) {
                    let reason = "this --date-format would swap the day and month of date cells, \
                                  which need no format: omit it, or save the sheet as CSV";
                    return Err(Failure::usage(reason).into());
                }
                let decimal_commas = self.decimal == Some(Decimal::Comma);
                let sheet = workbook::convert(blob, self.sheet.as_deref(), decimal_commas);
                let (sheet, uncomputed) = sheet.map_err(|it| unreadable(&source.name, &it))?;
                if let Some(prefix) =
                    notes.filter(|_| self.sheet.is_none() && !sheet.others.is_empty())
                {
                    let (name, others) = (&sheet.name, sheet.others.join(", "));
                    eprintln!(
                        "{prefix}reading the sheet {name}; for the others, use --sheet: {others}"
                    );
                }
                if let Some((cell, count)) = uncomputed
                    && !self.nulls.iter().any(|null| null == "=")
                {
                    return Err(Failure::fix(format!(
                        "the formula in {cell} has no saved result ({count} in total); open and \
                         save the workbook in a spreadsheet program, or use --null '=' to read \
                         such cells as null"
                    ))
                    .into());
                }
                source.replace(sheet.csv);
                self.open_text(source, keys, schema, (Some(Format::Xlsx), notes))?
            }
            _ => self.open_text(source, keys, schema, (None, notes))?,
        };
        if is_export && self.version.is_some() && rows.kind().is_some() {
            let reason = "--version needs --key: the rows of an export contain their versions";
            return Err(Failure::usage(reason).into());
        }
        Ok(rows)
    }

    /// Detects Parquet and Excel files by their contents, whatever their names are.
    fn binary_format(&self, source: &Source) -> Result<Option<Format>, Failure> {
        let Some(blob) = source.blob() else { return Ok(None) };
        let detect = || match is_parquet(blob)? {
            true => Ok(Some(Format::Parquet)),
            false => Ok(is_workbook(blob)?.then_some(Format::Xlsx)),
        };
        detect().map_err(|error| unreadable(&source.name, &error))
    }

    /// Opens a file of text, or the text to which a file of the format `converted` was converted.
    fn open_text(
        &self,
        source: &mut Source,
        keys: Option<Keys>,
        schema: &Schema,
        (converted, notes): (Option<Format>, Option<&str>),
    ) -> Result<Box<dyn Rows>> {
        let (first, text) = source.text()?;
        let given = converted.or(self.format);
        let format = given.map_or_else(|| Format::of(&source.name, &first), Ok)?;
        self.check_options(format)?;
        let keys = keys.or_else(|| schema.keys_of_text(format, &first));
        let delimiter = match format {
            Format::Ndjson => return json::open(&first, text, keys, self.rows.as_deref(), schema),
            Format::Tsv => b'\t',
            Format::Csv => b',',
            Format::Xlsx if converted.is_some() => b',',
            Format::Parquet | Format::Xlsx if first.is_empty() => {
                let reason = format!("{} is empty: save or download it again", source.name);
                return Err(Failure::fix(reason).into());
            }
            Format::Parquet | Format::Xlsx | Format::Rocksdb => {
                let name = match format {
                    Format::Xlsx => "an Excel workbook",
                    Format::Rocksdb => "a RocksDB database",
                    _ => "a Parquet file",
                };
                let reason = format!("{} is not {name}; if it is text, use --format", source.name);
                return Err(Failure::fix(reason).into());
            }
        };
        if let Some(delimiter) = format::export_delimiter(&first).filter(|_| keys.is_none()) {
            return csv::open_export(text, delimiter, schema);
        }
        let has_header = !self.no_header && self.columns.is_empty();
        let expected = csv::Expected {
            delimiter,
            above: self.skip_lines,
            names: (!has_header).then_some(&self.columns),
            keys,
            fields: csv::Fields {
                schema,
                decimal: self.decimal,
                layout: self.layout,
                has_text_cells: converted.is_some() && self.decimal.is_none(),
            },
            notes,
        };
        csv::open(source, text, expected)
    }

    /// Rejects an option that does not apply to a format.
    fn check_options(&self, format: Format) -> Result<(), Failure> {
        let csv = (
            matches!(format, Format::Csv | Format::Tsv | Format::Xlsx),
            "CSV and TSV files and workbooks",
        );
        let text = (matches!(format, Format::Csv | Format::Tsv), "CSV and TSV files");
        let options = [
            ("--skip-lines", self.skip_lines > 0, csv),
            ("--no-header", self.no_header, csv),
            ("--columns", !self.columns.is_empty(), csv),
            ("--decimal", self.decimal.is_some(), csv),
            ("--keep-totals", self.layout.keep_totals, csv),
            ("--no-quotes", self.layout.no_quotes, text),
            ("--multiline", self.layout.multiline, text),
            ("--rows", self.rows.is_some(), (format == Format::Ndjson, "JSON")),
            ("--sheet", self.sheet.is_some(), (format == Format::Xlsx, "Excel workbooks")),
        ];
        match options.into_iter().find(|(_, is_given, (applies, _))| *is_given && !applies) {
            Some((option, _, (_, formats))) => {
                Err(Failure::usage(format!("{option} applies only to {formats}")))
            }
            None => Ok(()),
        }
    }
}
