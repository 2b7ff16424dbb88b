//! Reads rows from CSV and TSV files.
//!
//! The types of columns depend on every row, so a file is read twice: `survey` infers the types,
//! and `rows` converts the records. An export encodes its own types and is read once.

mod column;
mod dialect;
mod records;
#[cfg(test)]
mod round_trip;
mod rows;
mod separators;
mod survey;
mod tally;

use anyhow::Result;
use breccia_command::exit::Failure;
use breccia_transfer::exported::csv::{Header, KEY};
use breccia_transfer::field::number;

use self::dialect::{Dialect, Quotes};
use self::records::{Records, column_name, split_line};
use self::rows::{Exported, Table};
pub(super) use self::survey::Fields;
use self::survey::survey;
use super::Rows;
use super::inference::Members;
use super::keys::Keys;
use super::lines::{Line, Lines};
use super::schema::Schema;
use super::source::{Source, Text};

/// The maximum number of lines, and of bytes, that are examined to detect the layout of a file.
const DIALECT_LINES: usize = 200;
const DIALECT_BYTES: usize = 256 << 10;

/// The options that settle which lines of a text are rows.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct Layout {
    /// Read quotes in a CSV or TSV file as ordinary characters
    #[arg(long)]
    pub(crate) no_quotes: bool,
    /// Accept a quoted field in a TSV file even if its lines look like rows
    #[arg(long, conflicts_with = "no_quotes")]
    pub(crate) multiline: bool,
    /// Import a last line that is labeled as a total, even if it has the sums of its columns
    #[arg(long)]
    pub(crate) keep_totals: bool,
}

/// What is known of a file before it is read.
pub(super) struct Expected<'a> {
    pub(super) delimiter: u8,
    /// How many lines stand above its header, at least.
    pub(super) above: u64,
    /// The names of the columns if the file has no header; empty if they are to be numbered.
    pub(super) names: Option<&'a [String]>,
    pub(super) keys: Option<Keys>,
    pub(super) fields: Fields<'a>,
    /// The text before each note; `None` if notes are not printed.
    pub(super) notes: Option<&'a str>,
}

/// Surveys the text of a source, prints notes on skipped lines and ambiguous values, and rewinds
/// it.
pub(super) fn open(source: &mut Source, text: Text, file: Expected<'_>) -> Result<Box<dyn Rows>> {
    let mut lines = Lines::new(source.keep(text)?);
    for _ in 0..file.above {
        let Some(_skipped) = lines.find(|_| true)? else { break };
    }
    let first = sample(&mut lines, file.fields.layout)?;
    let wanted = match &file.keys {
        Some(keys) => keys.columns().chain(keys.version_column()).cloned().collect(),
        None => vec![KEY.to_owned()],
    };
    let found = match file.names {
        None => Dialect::of(&first, file.delimiter, &wanted),
        Some(_) => Dialect::without_header(&first, file.delimiter),
    };
    if let Some(line) = found.first_of_rows_above(&first) {
        return Err(Failure::fix(format!(
            "line {} looks like the header, but the lines from {line} on look like rows; correct \
             --key, or use --skip-lines {} to skip them",
            found.above + 1,
            found.above
        ))
        .into());
    }
    let quotes = Quotes::of(file.fields.layout, found.delimiter);
    let dialect = Dialect { above: found.above.max(file.above), quotes, ..found };
    let open = |lines| match file.names {
        None => Records::open(lines, dialect),
        Some([]) => {
            let numbered = (0..dialect.width(&first)).map(|position| column_name(position, ""));
            Records::without_header(lines, dialect, numbered.collect())
        }
        Some(names) => Records::without_header(lines, dialect, names.to_vec()),
    };
    let (names, records) = open(lines)?;
    let keys = Keys::require(file.keys, &names).map_err(|failure| {
        let advice = if file.names.is_none() { advice(&first, found, &names) } else { "" };
        Failure::new(failure.exit(), format!("{failure}{advice}"))
    })?;
    file.fields.schema.check_dates(&names)?;
    let mut survey = survey(records, &names, &keys, file.fields)?;
    survey.decide_repeated_headers(file.names.is_none());
    if let Some(prefix) = file.notes {
        if dialect.above > file.above {
            eprintln!("{prefix}skipped the lines above the header, up to line {}", dialect.above);
        }
        let left_out = survey.left_out.iter();
        left_out.for_each(|(line, what)| eprintln!("{prefix}skipped line {line}: {what}"));
        survey.doubts.iter().for_each(|doubt| eprintln!("{prefix}{doubt}"));
    }
    let (again, records) = open(Lines::new(source.text()?.1))?;
    if again != names {
        return Err(Failure::fix("the file changed while it was being read").into());
    }
    Ok(Box::new(Table::new(records, keys, survey)))
}

/// Returns the lines from which the dialect is detected, without the quotes that mean nothing.
fn sample(lines: &mut Lines, layout: Layout) -> Result<Vec<Line>> {
    let mut first = lines.peek(DIALECT_LINES, DIALECT_BYTES)?;
    if layout.no_quotes {
        let bytes = first.iter_mut().flat_map(|line| &mut line.bytes);
        bytes.filter(|byte| **byte == b'"').for_each(|byte| *byte = b'\'');
    }
    Ok(first)
}

/// Suggests an option if the line that was taken for the header may be a title or a row.
fn advice(first: &[Line], dialect: Dialect, names: &[String]) -> &'static str {
    let records = first.iter().filter_map(|line| split_line(line, dialect.delimiter));
    let mut widths = records.filter(|record| !record.is_blank()).map(|record| record.len());
    if dialect.above == 0 && widths.next().zip(widths.next()).is_some_and(|(a, b)| a != b) {
        "; if the header is on a later line, use --skip-lines N"
    } else if names.iter().any(|name| number(name).is_some()) {
        "; if the file has no header, use --columns or --no-header"
    } else {
        ""
    }
}

/// Reads the header of an export.
pub(super) fn open_export(text: Text, delimiter: u8, schema: &Schema) -> Result<Box<dyn Rows>> {
    let mut lines = Lines::of_export(text);
    let first = lines.peek(DIALECT_LINES, DIALECT_BYTES)?;
    // The header decides first: the lines of a value with line breaks can look like anything.
    let names = first.iter().find(|line| !line.is_blank());
    let names = names.and_then(|line| split_line(line, delimiter));
    let last_name = names.as_ref().and_then(|names| names.fields().last());
    let ends_empty = last_name.is_some_and(|name| name.text.is_empty() && !name.quoted)
        && Dialect::of(&first, delimiter, &[KEY.to_owned()]).ends_empty;
    let (names, records) =
        Records::open_export(lines, Dialect { ends_empty, ..Dialect::plain(delimiter) })?;
    schema.check_dates(&names)?;
    let declared = [schema.columns.as_slice(), &schema.agreed].concat();
    let mut header = Header::read(&names)?.declared_by(&declared, delimiter != b',');
    let first = first.iter().filter_map(|line| split_line(line, delimiter));
    first.for_each(|record| header.learn(record.fields()));
    let members = Members::with_rules(schema.rules());
    let has_whole_rows = schema.is_covered_by(&names);
    Ok(Box::new(Exported { records, header, members, has_begun: false, has_whole_rows }))
}
