//! `import`: fills a table from a CSV, TSV or NDJSON file, or from a pipe.
//!
//! First as much is read as must be known before rows are written, then the rows are sent. The
//! table's description is written last, so that a table with columns is one whose import came to
//! its end.

mod begin;
mod delimited;
mod dialect;
mod elements;
mod format;
mod inference;
mod key_template;
mod lines;
mod members;
mod plan;
mod readable;
mod rows;
mod send;
mod source;
mod spool;
mod survey;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use breccia_client::{Code, Column, ImportFailure, TableDescription};
use clap::Args;
use encoding_rs::Encoding;
use serde_json::{Map, Value, json};

use self::begin::{Hints, begin};
use self::format::Format;
use self::members::COLUMNS_MAX;
use self::plan::{Recipe, Wish, decide};
use self::send::{BAD_LINES_SHOWN, BadLines, Sent, send};
use self::source::Source;
use crate::client::{Server, ServerArgs};
use crate::exit::{Exit, Failure};
use crate::payload;
use crate::progress;
use crate::rows::write_line;
use crate::table::type_name;

/// What the caller wants to know of any failure before rows are sent.
const NOTHING: &str = "nothing was written";

/// Arguments of `import`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each row becomes a JSON object with typed fields; empty fields and NA are null. Types that the \
table declares are used; the others are detected from the whole file, and declared. If the table \
does not exist, it is created: versioned with --version, else plain.

Without --key the file must be an export of `breccia export`; its rows get back their values, versions \
and expiries. Create the table first if it needs a time to live, a retention or a partition rule.

FILE can be - or a pipe, and can be compressed with gzip or zstd. CSV and TSV from a pipe are first \
stored in a temporary file (in TMPDIR, compressed, up to 16 GiB), since the types depend on every row; \
NDJSON and exports are written as they arrive.

Invalid lines and refused rows are reported with their line numbers and left out; the other rows are \
written, and the exit code is 4. Importing the same file again writes the same rows again.")]
pub(crate) struct ImportArgs {
    /// The table
    table: String,
    /// The file; - is standard input
    file: PathBuf,
    /// The format of the file [default: detected from its name and first bytes]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// The template of the keys, such as '{carrier}/{flight}': column names in braces
    #[arg(long, value_name = "TEMPLATE")]
    key: Option<String>,
    /// The column with the timestamp of each version: RFC 3339, a date, or microseconds since
    /// 1970
    #[arg(long, value_name = "COLUMN")]
    version: Option<String>,
    /// The encoding of the text, such as windows-1252 or utf-16le [default: that of the
    /// byte-order mark, or UTF-8]
    #[arg(long, value_name = "NAME", value_parser = encoding_named)]
    encoding: Option<&'static Encoding>,
    /// The number of lines above the header of CSV or TSV [default: up to the first line that has
    /// the columns named by --key]
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    skip_lines: u64,
    #[command(flatten)]
    server: ServerArgs,
}

fn encoding_named(name: &str) -> Result<&'static Encoding, String> {
    let found = Encoding::for_label(name.as_bytes());
    found.ok_or_else(|| {
        "no such encoding: utf-8, utf-16le, windows-1252 and others are known".into()
    })
}

/// A file to be imported.
#[derive(Debug)]
pub(crate) struct Import {
    table: String,
    source: Source,
    format: Option<Format>,
    lines_skipped: u64,
    recipe: Recipe,
}

/// What became of an import.
#[derive(Debug)]
pub(crate) struct Imported {
    table: String,
    /// Rows written.
    pub(crate) rows: u64,
    /// Lines that were no rows.
    bad: BadLines,
    /// Rows that the node refused.
    refused: u64,
    /// The first of them.
    failures: Vec<ImportFailure>,
    /// Rows that had the key of an earlier one, and replaced it.
    repeated: u64,
    /// Whether there should have been rows, and there was none.
    has_no_rows: bool,
    elapsed: Duration,
}

/// Imports a file, and says what became of it.
pub(crate) async fn run(args: ImportArgs) -> Result<Exit> {
    let source = Source::open(&args.file)?.encoded(args.encoding);
    let ImportArgs { table, format, key, version, skip_lines: lines_skipped, server, .. } = args;
    let import = Import { table, source, format, lines_skipped, recipe: Recipe { key, version } };
    let imported = import.run(&Server::connect(&server.server).await?).await?;
    imported.report_refusals();
    write_line(&match server.json {
        true => imported.to_json().to_string(),
        false => imported.to_text(),
    })?;
    let is_done = imported.problems() == 0 && !imported.has_no_rows;
    Ok(if is_done { Exit::Done } else { Exit::Fix })
}

impl Import {
    /// An import of a file whose name tells its format, with keys made by this template.
    ///
    /// # Errors
    /// [`Failure`] if there is no such file.
    pub(crate) fn with_key(table: &str, file: &Path, key: &str) -> Result<Self, Failure> {
        let recipe = Recipe { key: Some(key.to_owned()), version: None };
        let (table, source) = (table.to_owned(), Source::open(file)?);
        Ok(Self { table, source, format: None, lines_skipped: 0, recipe })
    }

    /// Imports the file.
    ///
    /// # Errors
    /// If the file, the key or the table does not allow it (nothing is written then), or if
    /// the import ends early.
    pub(crate) async fn run(self, server: &Server) -> Result<Imported> {
        let Self { table, source, format, lines_skipped, recipe } = self;
        // A mistake of the command line is found before the file is read.
        recipe.names()?;
        let started = Instant::now();
        let existing = existing(server, &table).await?;
        let declared = existing.as_ref().map(|table| table.options.columns.clone());
        let declared = declared.unwrap_or_default();
        let hints =
            Hints { format, lines_skipped, recipe: recipe.clone(), declared: declared.clone() };
        let bar = progress::bytes(source.bytes(), "reading columns");
        let counting = bar.clone();
        let begun = tokio::task::spawn_blocking(move || begin(source, &hints, &counting)).await;
        let begun = begun.context("the thread that reads the file failed")?.context(NOTHING)?;
        let wish = Wish { table: &table, format: begun.format, recipe: &recipe };
        let plan = decide(wish, &begun.survey, existing.as_ref()).context(NOTHING)?;
        let (bytes, rows) = (begun.bytes, begun.rows(plan.layout, &bar)?);
        progress::go_on(&bar, bytes, &format!("importing {table}"));
        let is_new = plan.create.is_some();
        if let Some(options) = plan.create {
            server.ask(server.create_table(&table, options)).await?;
        }
        let sent = send(server, &table, rows, &bar).await;
        bar.finish_and_clear();
        let is_empty = sent.as_ref().is_ok_and(|sent| sent.summary.rows_written == 0);
        if is_new && (sent.is_err() || is_empty) {
            let dropped = drop_if_empty(server, &table).await;
            // What failed first is told.
            dropped.or_else(|error| if sent.is_err() { Ok(()) } else { Err(error) })?;
        }
        let Sent { summary, bad, columns, repeated } = sent?;
        match plan.description.columns(columns) {
            // What is not there describes nothing.
            _ if is_empty => {}
            Some(columns) => {
                tell_changes(&declared, &columns);
                let key_template = plan.description.key_template;
                server.ask(server.set_columns(&table, &columns, key_template)).await?;
            }
            None if recipe.key.is_some() && summary.rows_written > 0 => eprintln!(
                "the rows have more than {COLUMNS_MAX} fields: the table declares no columns",
            ),
            None => {}
        }
        Ok(Imported {
            table,
            rows: summary.rows_written,
            bad,
            refused: summary.rows_failed,
            failures: summary.failures,
            repeated,
            // An export of an empty table has none, either.
            has_no_rows: is_empty && (is_new || recipe.key.is_some()),
            elapsed: started.elapsed(),
        })
    }
}

/// The table, if it is there.
pub(crate) async fn existing(server: &Server, table: &str) -> Result<Option<TableDescription>> {
    match server.table(table).await {
        Ok(table) => Ok(Some(table.description().clone())),
        Err(error) if error.code() == Some(Code::UnknownTable) => Ok(None),
        Err(error) => Err(server.failed(error).into()),
    }
}

/// Drops a table that this import has made, unless it has rows: nothing is left of a failure.
async fn drop_if_empty(server: &Server, table: &str) -> Result<(), Failure> {
    if server.ask(server.rows_of(table).count()).await? == 0 {
        server.ask(server.drop_table(table)).await?;
    }
    Ok(())
}

/// Says which columns have another type from now on.
fn tell_changes(declared: &[Column], columns: &[Column]) {
    for Column { name, column_type, .. } in declared {
        let new = columns.iter().find(|new| new.name == *name).map(|new| new.column_type);
        if let Some(new) = new.filter(|new| new != column_type) {
            let (old, new) = (type_name(*column_type), type_name(new));
            eprintln!("the column {name} is {new} from now on: it has values that are not {old}");
        }
    }
}

impl Imported {
    /// Bad lines and rows refused.
    pub(crate) const fn problems(&self) -> u64 {
        self.bad.count.saturating_add(self.refused)
    }

    /// Says what was not said while the rows were sent: which of them the node refused.
    fn report_refusals(&self) {
        say_more(self.bad.count, self.bad.first.len(), "bad lines");
        for failure in self.failures.iter().take(BAD_LINES_SHOWN) {
            let key = payload::show(&failure.key);
            eprintln!("line {}: key {key}: {}", failure.line, failure.message);
        }
        say_more(self.refused, self.failures.len().min(BAD_LINES_SHOWN), "refused rows");
    }

    fn rate(&self) -> f64 {
        self.rows as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// One line for people.
    pub(crate) fn to_text(&self) -> String {
        let seconds = self.elapsed.as_secs_f64();
        let mut text = format!(
            "imported {} rows into {} in {seconds:.1} s ({:.0} rows/s)",
            self.rows,
            self.table,
            self.rate()
        );
        if self.bad.count > 0 {
            text.push_str(&format!("; {} bad lines", self.bad.count));
        }
        if self.refused > 0 {
            text.push_str(&format!("; {} rows refused", self.refused));
        }
        if self.has_no_rows {
            text.push_str("; the file has no valid row");
        }
        if self.repeated > 0 {
            text.push_str(&format!("; {} replaced a row of the same key", self.repeated));
        }
        text
    }

    fn to_json(&self) -> Value {
        let bad = self.bad.first.iter();
        let bad: Vec<_> =
            bad.map(|bad| json!({"line": bad.number, "reason": bad.reason})).collect();
        let refused = self.failures.iter().map(|failure| {
            let mut row = Map::new();
            row.insert("line".to_owned(), failure.line.into());
            payload::insert(&mut row, "key", &failure.key);
            row.insert("code".to_owned(), failure.code.as_str().into());
            row.insert("reason".to_owned(), failure.message.as_str().into());
            Value::Object(row)
        });
        json!({
            "table": self.table,
            "rows": self.rows,
            "bad_lines": self.bad.count,
            "first_bad_lines": bad,
            "refused_rows": self.refused,
            "repeated_keys": self.repeated,
            "first_refused_rows": refused.collect::<Vec<_>>(),
            "seconds": self.elapsed.as_secs_f64(),
            "rows_per_second": self.rate(),
        })
    }
}

/// Says how many there are beside those that were shown.
fn say_more(count: u64, shown: usize, of_what: &str) {
    let more = count.saturating_sub(u64::try_from(shown).unwrap_or(u64::MAX));
    if more > 0 {
        eprintln!("... and {more} more {of_what}");
    }
}

/// The header and the records of a CSV text.
#[cfg(test)]
pub(crate) fn records_of(text: &str) -> (Vec<String>, Vec<delimited::Record>) {
    let text = Box::new(std::io::Cursor::new(text.to_owned()));
    let dialect = dialect::Dialect::plain(b',');
    let mut records = delimited::Records::new(lines::Lines::new(text), dialect);
    let names = survey::header(&mut records).expect("a header");
    let next = || records.next().expect("reads").map(|record| record.expect("a record"));
    (names, std::iter::from_fn(next).collect())
}
