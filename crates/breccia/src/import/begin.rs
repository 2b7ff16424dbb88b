//! The beginning of an import: how its file is to be read, and what is learnt of it before
//! anything is written.
//!
//! The types of CSV and TSV columns depend on every row, so such a file is read to its end first
//! and then once more; a pipe is kept for that. All else tells its types itself and is read once.

use anyhow::{Context, Result};
use breccia_types::Column;
use indicatif::ProgressBar;

use super::delimited::{Records, split_line};
use super::dialect::{DELIMITERS, Dialect};
use super::elements::elements;
use super::format::{Format, begins_export, peek};
use super::lines::Lines;
use super::members::Points;
use super::plan::Recipe;
use super::readable::readable;
use super::rows::{Layout, Rows};
use super::source::{Source, Text};
use super::spool::Spool;
use super::survey::{Export, LeftOut, Survey, header, survey_delimited, survey_ndjson};
use crate::exit::Failure;
use crate::exported::csv::{Header, KEY};

/// How many lines of NDJSON are looked at first, unless they have more than so many bytes.
const FIRST_LINES: usize = 1_000;
const FIRST_BYTES: usize = 4 << 20;
/// How many lines tell how a file of separated values is laid out, unless they have more bytes.
const DIALECT_LINES: usize = 200;
const DIALECT_BYTES: usize = 256 << 10;

/// What is known of a file before it is read.
#[derive(Debug)]
pub(crate) struct Hints {
    /// Its format, if the caller says it.
    pub(crate) format: Option<Format>,
    /// How many lines stand above its header, at least.
    pub(crate) lines_skipped: u64,
    /// How its rows get their keys.
    pub(crate) recipe: Recipe,
    /// The columns that the table declares.
    pub(crate) declared: Vec<Column>,
}

/// A file of which as much is known as must be before rows are written.
pub(crate) struct Begun {
    /// How its rows are written.
    pub(crate) format: Format,
    /// What it holds.
    pub(crate) survey: Survey,
    /// The length of what the rows are read from; `None` for a pipe.
    pub(crate) bytes: Option<u64>,
    rest: Rest,
}

/// What is to be read next.
enum Rest {
    /// All of it again, without the records that begin in these lines.
    Whole(Source, Dialect, Vec<u64>),
    /// The lines, the first of them again.
    Lines(Lines),
    /// The records of an export, behind its header.
    Exported(Records, Header),
}

/// Begins to read; `bar` counts the bytes.
///
/// # Errors
/// If nothing tells the format, or the file cannot be read, or has no valid header or not the
/// columns that keys and versions are made of.
pub(crate) fn begin(source: Source, hints: &Hints, bar: &ProgressBar) -> Result<Begun> {
    let shown = source.shown();
    let cannot = || format!("{shown} cannot be read");
    let text = source.read(bar).with_context(cannot)?;
    let text = readable(text, source.encoding()).with_context(cannot)?;
    let (format, text) = match hints.format {
        Some(format) => (format, text),
        None => Format::of(source.name(), text)?,
    };
    let bytes = source.bytes();
    let Some(delimiter) = format.delimiter() else {
        if hints.lines_skipped > 0 {
            return Err(Failure::usage("--skip-lines is for CSV and TSV").into());
        }
        let mut lines = Lines::new(elements(text).with_context(cannot)?);
        let survey = survey_ndjson(&lines.peek(FIRST_LINES, FIRST_BYTES).with_context(cannot)?)?;
        return Ok(Begun { format, survey, bytes, rest: Rest::Lines(lines) });
    };
    let (first, text) = peek(text).with_context(cannot)?;
    // A spreadsheet may have saved it with another one.
    let mut delimiters = [delimiter].into_iter().chain(DELIMITERS);
    let of_export = delimiters.find(|delimiter| begins_export(&first, *delimiter));
    if let Some(delimiter) = of_export.filter(|_| hints.recipe.key.is_none()) {
        let (survey, rest) = begin_export(text, delimiter, &hints.declared)?;
        return Ok(Begun { format, survey, bytes, rest });
    }
    let survey = |text| survey_table(text, delimiter, hints);
    let ((survey, dialect), source) = match bytes {
        Some(_) => (survey(text)?, source),
        None => {
            let spool = Spool::new()?;
            (survey(spool.keep(text)?)?, spool.into_source(source.name())?)
        }
    };
    if dialect.above > hints.lines_skipped {
        eprintln!("skipped the lines above the table, up to line {}", dialect.above);
    }
    tell(&survey);
    let left_out = survey.left_out.iter().map(|left_out| left_out.line).collect();
    let bytes = source.bytes();
    Ok(Begun { format, survey, bytes, rest: Rest::Whole(source, dialect, left_out) })
}

/// Reads a table to its end.
fn survey_table(text: Text, delimiter: u8, hints: &Hints) -> Result<(Survey, Dialect)> {
    let mut lines = Lines::new(text);
    for _ in 0..hints.lines_skipped {
        lines.next()?;
    }
    let first = lines.peek(DIALECT_LINES, DIALECT_BYTES)?;
    let mut dialect = Dialect::of(&first, delimiter, &hints.recipe.names()?);
    let records = first.iter().filter_map(|line| split_line(line, dialect.delimiter));
    let widths = records.filter(|record| !record.is_blank()).map(|record| record.len());
    let widths: Vec<usize> = widths.take(2).collect();
    // The first line may be a title, though nothing tells it from a header.
    let is_odd = dialect.above == 0 && widths.first() != widths.last();
    dialect.above = dialect.above.max(hints.lines_skipped);
    let bind = |columns: &[String]| {
        let bound = hints.recipe.bind(columns).map(Some);
        bound.map_err(|failure| match is_odd {
            true => Failure::new(
                failure.exit(),
                format!("{failure}; if another line is the header, say --skip-lines N"),
            ),
            false => failure,
        })
    };
    let survey = survey_delimited(Records::new(lines, dialect), &hints.declared, bind)?;
    Ok((survey, dialect))
}

/// Reads the header of a CSV export.
fn begin_export(text: Text, delimiter: u8, declared: &[Column]) -> Result<(Survey, Rest)> {
    let mut lines = Lines::new(text);
    let first = lines.peek(DIALECT_LINES, DIALECT_BYTES)?;
    let ends_empty = Dialect::of(&first, delimiter, &[KEY.to_owned()]).ends_empty;
    let dialect = Dialect { ends_empty, ..Dialect::plain(delimiter) };
    let mut records = Records::new(lines, dialect);
    let header = Header::read(&header(&mut records)?)?;
    let mut header = header.declared_by(declared, delimiter != b',');
    let first = first.iter().filter_map(|line| split_line(line, delimiter));
    first.for_each(|record| header.learn(record.fields()));
    records.allow_long();
    let export = Export { versions: header.has_versions(), states: header.has_states() };
    let survey = Survey { export: Some(export), ..Survey::default() };
    Ok((survey, Rest::Exported(records, header)))
}

/// Says what was taken for what, where it may be something else.
fn tell(survey: &Survey) {
    for LeftOut { line, what } in &survey.left_out {
        eprintln!("skipped line {line}: {what}");
    }
    if let Some(line) = survey.unclear_total {
        eprintln!(
            "line {line} is taken for a row, though it is called a total: no column adds up to it"
        );
    }
    for column in &survey.columns.unclear_commas {
        eprintln!(
            "the commas in the numbers of the column {column} are taken for decimal commas: if they \
             separate thousands, take them out of the file"
        );
    }
    for (column, points) in &survey.columns.unclear_points {
        let (taken, remedy) = match points {
            Points::Decimals => ("decimal points: if they separate thousands", "take them out"),
            Points::Thousands => ("points between thousands: if they are decimal", "write commas"),
        };
        eprintln!(
            "the points in the numbers of the column {column} are taken for {taken}, {remedy}"
        );
    }
}

impl Begun {
    /// The rows; without a layout they are as an export writes them.
    ///
    /// # Errors
    /// If the file cannot be read again, or was changed.
    pub(crate) fn rows(self, layout: Option<Layout>, bar: &ProgressBar) -> Result<Rows> {
        let (lines, dialect) = match self.rest {
            Rest::Exported(records, header) => return Ok(Rows::exported_records(records, header)),
            Rest::Lines(lines) => (lines, None),
            Rest::Whole(source, dialect, left_out) => {
                bar.reset();
                let text = readable(source.read(bar)?, source.encoding())?;
                (Lines::new(text), Some((dialect, left_out)))
            }
        };
        match (layout, dialect) {
            (None, _) => Ok(Rows::exported(lines)),
            (Some(layout), None) => Ok(Rows::ndjson(lines, layout)),
            (Some(layout), Some((dialect, left_out))) => {
                let mut records = Records::new(lines, dialect);
                records.leave_out(left_out);
                Rows::delimited(records, layout)
            }
        }
    }
}
