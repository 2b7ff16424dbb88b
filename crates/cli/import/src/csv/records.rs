//! Reads records from CSV and TSV files (RFC 4180).
//!
//! This reader exists because of how others handle a stray quote: an opening quote that is never
//! closed pulls the rest of the file into one field. Here an invalid record loses only its first
//! line, and the following lines are read again as separate records.

use std::collections::HashSet;

use anyhow::Result;
use breccia_command::exit::Failure;
use breccia_transfer::field::Field;

use super::dialect::{Dialect, Quotes};
use crate::inference::COLUMNS_MAX;
use crate::lines::{LINE_BYTES_MAX, Line, Lines, Numbered};

/// The most lines that one record may span, through line breaks in quotes.
const RECORD_LINES_MAX: usize = 10_000;

const NO_UTF8: &str =
    "the line is not valid UTF-8; if the file comes from Windows, use --encoding windows-1252";

const TEXT_AFTER_QUOTE: &str =
    "text follows a closing quote; if quotes are ordinary characters, use --no-quotes";
const OPEN_QUOTE: &str =
    "a quote is opened and never closed; if quotes are ordinary characters, use --no-quotes";
const ROWS_IN_QUOTES: &str = "a quoted field spans lines that look like rows; to read them as \
    rows, use --no-quotes; to read them as one field, use --multiline";

/// The fields of one record.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// The number of its first line, from 1.
    pub(super) line: u64,
    text: String,
    /// Where each field ends in `text`, and whether it was in quotes.
    ends: Vec<(u32, bool)>,
    /// The number of bytes between two fields in `text`: 1 if it has the delimiters, or else 0.
    gap: u32,
}

impl Record {
    /// Becomes the first line of `text` if that is complete, has `width` fields and no quote, and
    /// is not blank. Returns the length of the line with its line break.
    fn read_unquoted(&mut self, text: &[u8], delimiter: u8, width: usize) -> Option<usize> {
        self.ends.clear();
        let mut bytes = (0_u32..).zip(text);
        let line_end = loop {
            match bytes.next()? {
                (at, byte) if *byte == delimiter => self.ends.push((at, false)),
                (at, b'\n') => break at as usize,
                (_, b'"') => return None,
                _ => {}
            }
        };
        let line = text.get(..line_end)?;
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        self.ends.push((u32::try_from(line.len()).ok()?, false));
        if self.len() != width || line.iter().all(|byte| *byte == delimiter || *byte == b' ') {
            return None;
        }
        self.text.clear();
        self.text.push_str(str::from_utf8(line).ok()?);
        self.gap = 1;
        Some(line_end + 1)
    }

    /// The number of fields.
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there is nothing in it, as in the rows that spreadsheets write below a table.
    pub(super) fn is_blank(&self) -> bool {
        self.text.is_empty() && self.len() > 1
    }

    /// The number of its last line.
    pub(super) fn last_line(&self) -> u64 {
        self.line + self.text.matches('\n').count() as u64
    }

    pub(super) fn get(&self, index: usize) -> Option<Field<'_>> {
        let (end, quoted) = *self.ends.get(index)?;
        let start = self.ends.get(..index)?.last().map_or(0, |(end, _)| *end + self.gap);
        Some(Field { text: self.text.get(start as usize..end as usize)?, quoted })
    }

    /// The text of a field that is not empty.
    pub(super) fn present(&self, index: usize) -> Option<&str> {
        self.get(index).map(|field| field.text).filter(|text| !text.is_empty())
    }

    pub(crate) fn fields(&self) -> impl Iterator<Item = Field<'_>> {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// The texts of the fields.
    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.fields().map(|field| field.text)
    }

    /// The fields as the names of columns. In concatenated files, each header may begin with a
    /// byte-order mark, which also hides the quotes around its first name.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|text| match text.strip_prefix('\u{feff}') {
            Some(marked) => marked.trim_matches('"').trim(),
            None => text.trim(),
        })
    }
}

/// The record of a line, if it is one by itself.
pub(super) fn split_line(line: &Line, delimiter: u8) -> Option<Record> {
    let mut parser = Parser::default();
    parser.feed(line, Dialect::plain(delimiter)).ok().filter(|()| !parser.is_open)?;
    parser.record(line.number).ok()
}

/// The valid records in some lines, including those with line breaks in quotes.
pub(super) fn split_lines(mut lines: &[Line], delimiter: u8) -> Vec<Record> {
    let mut records = Vec::new();
    while let [first, rest @ ..] = lines {
        let (mut parser, mut unread) = (Parser::default(), lines.iter());
        let is_valid = unread.find_map(|line| match parser.feed(line, Dialect::plain(delimiter)) {
            Ok(()) => (!parser.is_open).then_some(true),
            Err(_) => Some(false),
        });
        lines = rest;
        if is_valid == Some(true) && !first.is_blank() {
            records.extend(parser.record(first.number));
            lines = unread.as_slice();
        }
    }
    records
}

/// The name of the column with this header field. Unnamed columns, such as row numbers, are named
/// by position.
pub(super) fn column_name(position: usize, field: &str) -> String {
    match field.trim() {
        "" => format!("column_{}", position + 1),
        name => name.to_owned(),
    }
}

/// Reads the records below a header.
pub(super) struct Records {
    lines: Lines,
    pub(super) dialect: Dialect,
    /// The number of fields that every record must have; `None` for the header.
    width: Option<usize>,
    lines_max: usize,
    /// A record whose memory the next one uses.
    spare: Record,
}

impl Records {
    fn with_limit(lines: Lines, dialect: Dialect, lines_max: usize) -> Self {
        Self { lines, dialect, width: None, lines_max, spare: Record::default() }
    }

    /// The names in the header, and the records below it.
    pub(super) fn open(lines: Lines, dialect: Dialect) -> Result<(Vec<String>, Self)> {
        let records = Self::with_limit(lines, dialect, RECORD_LINES_MAX);
        records.read_header(|position, field| column_name(position, field.text))
    }

    /// Like [`Records::open`], for a file that begins with its first row.
    pub(super) fn without_header(
        lines: Lines,
        dialect: Dialect,
        names: Vec<String>,
    ) -> Result<(Vec<String>, Self)> {
        let records = Self::with_limit(lines, dialect, RECORD_LINES_MAX);
        records.named(names.iter().enumerate().map(|(at, name)| column_name(at, name)).collect())
    }

    /// Like [`Records::open`], for an export: a quoted name is exact, and a value may have any
    /// number of lines.
    pub(super) fn open_export(lines: Lines, dialect: Dialect) -> Result<(Vec<String>, Self)> {
        let records = Self::with_limit(lines, dialect, usize::MAX);
        records.read_header(|position, field| match field.quoted {
            true => field.text.to_owned(),
            false => column_name(position, field.text),
        })
    }

    fn read_header(
        mut self,
        name_of: fn(usize, Field<'_>) -> String,
    ) -> Result<(Vec<String>, Self)> {
        let refuse = |reason: String| Err(Failure::fix(reason).into());
        let header = match self.next()? {
            None => return refuse("the file is empty: it needs a header line".to_owned()),
            Some((line, Err(reason))) => {
                return refuse(format!("invalid header on line {line}: {reason}"));
            }
            Some((_, Ok(header))) => header,
        };
        let width = header.len() - usize::from(self.dialect.ends_empty);
        let names = header.fields().take(width.min(COLUMNS_MAX + 1)).enumerate();
        self.named(names.map(|(at, field)| name_of(at, field)).collect())
    }

    fn named(self, names: Vec<String>) -> Result<(Vec<String>, Self)> {
        let refuse = |reason: String| Err(Failure::fix(reason).into());
        if names.len() > COLUMNS_MAX {
            return refuse(format!("the file has more than {COLUMNS_MAX} columns"));
        }
        let mut seen = HashSet::new();
        if let Some(name) = names.iter().find(|name| !seen.insert(*name)) {
            return refuse(format!("the header contains the column {name:?} twice"));
        }
        let width = Some(names.len());
        Ok((names, Self { width, ..self }))
    }

    /// The next record, or the reason why the next line is invalid; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<Numbered<Record>>> {
        let Dialect { above, delimiter, trims, .. } = self.dialect;
        if let Some(width) = self.width.filter(|_| !trims) {
            let spare = &mut self.spare;
            let is_read = self.lines.take_buffered(|line, text| {
                spare.line = line;
                spare.read_unquoted(text, delimiter, width).filter(|_| line > above)
            })?;
            if is_read {
                return Ok(Some((spare.line, Ok(std::mem::take(spare)))));
            }
        }
        self.parse_next()
    }

    /// Whether the last record has ended with the text, instead of a line break.
    pub(super) fn ends_midline(&self) -> bool {
        self.lines.ends_midline()
    }

    /// Takes back a record that is no longer needed, so that the next one allocates no memory.
    pub(super) fn recycle(&mut self, record: Record) {
        self.spare = record;
    }

    /// Reads the next record, whatever its form.
    fn parse_next(&mut self) -> Result<Option<Numbered<Record>>> {
        let above = self.dialect.above;
        let counts = |line: &Line| line.number > above && line.bytes.iter().any(|b| *b != b' ');
        let Some(mut line) = self.lines.find(counts)? else { return Ok(None) };
        let first = line.number;
        let mut parser = Parser::reusing(std::mem::take(&mut self.spare));
        // The lines after the first, to be read again if the record is invalid.
        let (mut more, mut more_count) = (Vec::new(), 0);
        let mut are_rows = self.dialect.quotes == Quotes::Doubtful;
        let record = loop {
            are_rows = are_rows && (line.is_blank() || self.is_as_wide_as_row(&line));
            match parser.feed(&line, self.dialect) {
                Err(reason) => break Err(reason.to_owned()),
                Ok(()) if !parser.is_open && are_rows && more_count > 0 => {
                    break Err(ROWS_IN_QUOTES.to_owned());
                }
                Ok(()) if !parser.is_open => break self.checked(parser.record(first)),
                Ok(()) => {}
            }
            if more_count + 1 >= self.lines_max || parser.bytes.len() > LINE_BYTES_MAX {
                break Err(format!("a quote is not closed within {} lines", more_count + 1));
            }
            match self.lines.find(|_| true)? {
                Some(next) => line = next,
                None => break Err(OPEN_QUOTE.to_owned()),
            }
            line.append_to(&mut more);
            more_count += 1;
        };
        Ok(Some((first, record.inspect_err(|_| self.lines.put_back(more, more_count)))))
    }

    fn is_as_wide_as_row(&self, line: &Line) -> bool {
        let fields = line.bytes.split(|byte| *byte == self.dialect.delimiter);
        self.width.is_some_and(|width| fields.count() >= width)
    }

    fn checked(&self, record: Result<Record, &str>) -> Result<Record, String> {
        let mut record = record?;
        let width = self.width.unwrap_or(record.len());
        // A delimiter at the end of the line, behind the last column.
        if record.len() == width + 1 && record.get(width) == Some(Field { text: "", quoted: false })
        {
            record.ends.pop();
        }
        if record.len() != width {
            return Err(format!(
                "the line has {} fields, but the header has {width}",
                record.len()
            ));
        }
        Ok(record)
    }
}

/// Gathers a record from its lines.
#[derive(Default)]
struct Parser {
    bytes: Vec<u8>,
    ends: Vec<(u32, bool)>,
    /// Whether the last line ended within quotes.
    is_open: bool,
}

impl Parser {
    fn reusing(Record { mut text, mut ends, .. }: Record) -> Self {
        text.clear();
        ends.clear();
        Self { bytes: text.into_bytes(), ends, is_open: false }
    }

    fn feed(&mut self, line: &Line, dialect: Dialect) -> Result<(), &'static str> {
        let mut next = Some(line.whole()?);
        self.bytes.reserve(line.bytes.len());
        while let Some(mut rest) = next {
            while !self.is_open
                && dialect.trims
                && let [b' ', after @ ..] = rest
            {
                rest = after;
            }
            if !self.is_open
                && dialect.quotes != Quotes::Literal
                && let [b'"', after @ ..] = rest
            {
                (rest, self.is_open) = (after, true);
            }
            let is_quoted = self.is_open;
            while self.is_open {
                let (text, after) = split_at_first(rest, b'"');
                self.bytes.extend_from_slice(text);
                match after {
                    Some([b'"', after @ ..]) => {
                        self.bytes.push(b'"');
                        rest = after;
                    }
                    Some(after) => (rest, self.is_open) = (after, false),
                    None => {
                        self.bytes.extend_from_slice(line.line_break);
                        return Ok(());
                    }
                }
            }
            (rest, next) = split_at_first(rest, dialect.delimiter);
            let bare = if dialect.trims { rest.trim_ascii() } else { rest };
            if is_quoted && !bare.is_empty() {
                return Err(TEXT_AFTER_QUOTE);
            }
            self.bytes.extend_from_slice(bare);
            self.ends.push((u32::try_from(self.bytes.len()).unwrap_or(u32::MAX), is_quoted));
        }
        Ok(())
    }

    fn record(self, line: u64) -> Result<Record, &'static str> {
        let text = String::from_utf8(self.bytes).map_err(|_| NO_UTF8)?;
        Ok(Record { line, text, ends: self.ends, gap: 0 })
    }
}

/// Splits at the first `mark`. The second part is `None` if there is no such byte.
fn split_at_first(bytes: &[u8], mark: u8) -> (&[u8], Option<&[u8]>) {
    let mut parts = bytes.splitn(2, |byte| *byte == mark);
    (parts.next().unwrap_or_default(), parts.next())
}

#[cfg(test)]
pub(super) mod tests;
