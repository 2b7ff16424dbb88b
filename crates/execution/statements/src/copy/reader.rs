//! Turns the data of a `copy` into batches of values. This module performs no I/O.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_postgres_dialect::TableColumn;
use breccia_postgres_dialect::statement::{CopyEncoding, CopyFormat, CopyTarget};
use breccia_postgres_values::{Context, Error, Result, SqlState, Value, cast, meter, text};
use breccia_types::limits::TRANSACTION_BYTES_MAX;

use super::fields::{Field, Fields};
use super::lines::LineScanner;
use super::{binary, hints, malformed};
use crate::load::{Batch, InputRow};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// A batch ends once its values take this much memory.
const BATCH_BYTES: usize = 1 << 20;
/// The number of skipped rows that get a notice of their own.
const REPORTED_ROWS_MAX: u64 = 1_000;

pub(super) struct Reader {
    target: Arc<CopyTarget>,
    buffer: Vec<u8>,
    /// The offset of the first unread row in `buffer`.
    start: usize,
    has_all_data: bool,
    is_drained: bool,
    stage: Stage,
    scanner: LineScanner,
    fields: Fields,
    /// The number of lines that have been read.
    line: u64,
    /// The positions of the columns for which the latest row has values.
    given: Vec<usize>,
    /// The latest row, if it has other columns than the batch before it.
    held: Option<InputRow>,
    skipped_rows: u64,
    notices: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Start,
    Header,
    Rows,
    /// The end marker has been read.
    End,
}

impl Reader {
    pub(super) fn new(target: Arc<CopyTarget>) -> Self {
        Self {
            given: target.columns.iter().map(|column| column.position).collect(),
            target,
            buffer: Vec::new(),
            start: 0,
            has_all_data: false,
            is_drained: true,
            stage: Stage::Start,
            scanner: LineScanner::default(),
            fields: Fields::default(),
            line: 0,
            held: None,
            skipped_rows: 0,
            notices: Vec::new(),
        }
    }

    /// Appends data. `None` is its end.
    pub(super) fn push(&mut self, chunk: Option<&[u8]>) {
        self.buffer.drain(..std::mem::take(&mut self.start));
        self.buffer.extend_from_slice(chunk.unwrap_or_default());
        self.has_all_data = chunk.is_none();
        self.is_drained = false;
    }

    pub(super) fn has_all_data(&self) -> bool {
        self.has_all_data
    }

    /// Whether all complete rows have been read.
    pub(super) fn is_drained(&self) -> bool {
        self.is_drained
    }

    /// The memory of the input, and of the fields of its longest row.
    pub(super) fn size_bytes(&self) -> usize {
        // A converted row and its fields can each take three bytes for one of the input.
        let copies = if self.target.input.encoding == CopyEncoding::Utf8 { 2 } else { 7 };
        copies * self.buffer.capacity()
    }

    pub(super) fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notices)
    }

    /// Returns the next complete rows, of which there may be none.
    pub(super) fn read(&mut self, context: &Context) -> Result<Batch> {
        let mut batch =
            Batch { columns: self.given.clone(), rows: Vec::from_iter(self.held.take()) };
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            let values = if self.target.options.format == CopyFormat::Binary {
                self.binary_row(context)
            } else {
                self.text_row(context)
            };
            let Some(values) = values.map_err(|error| self.at(self.line + 1, None, error))? else {
                self.on_drained()?;
                break;
            };
            let row = InputRow { line: self.line, values, expiry: None };
            if self.given != batch.columns {
                self.held = Some(row);
                break;
            }
            bytes += row.size_bytes();
            batch.rows.push(row);
        }
        Ok(batch)
    }

    fn on_drained(&mut self) -> Result<()> {
        self.is_drained = true;
        let unread = self.buffer.len() - self.start;
        let lacks_header = self.stage == Stage::Start
            || (self.stage == Stage::Header && self.target.input.matches_header);
        if self.has_all_data && (unread > 0 || lacks_header) {
            return Err(self.at(self.line + 1, None, malformed("the data ends unexpectedly")));
        }
        if unread > TRANSACTION_BYTES_MAX {
            let message = format!("a row exceeds the limit of {TRANSACTION_BYTES_MAX} bytes");
            let error = Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
                .with_hint("In CSV, look for a quote that is not closed.");
            return Err(self.at(self.line + 1, None, error));
        }
        if self.has_all_data && self.skipped_rows > 0 && self.target.input.reports_total {
            self.notices.push(format!("rows skipped for invalid values: {}", self.skipped_rows));
        }
        Ok(())
    }

    fn binary_row(&mut self, context: &Context) -> Result<Option<Vec<Value>>> {
        if self.stage == Stage::Start {
            let Some(length) = binary::header_length(&self.buffer)? else { return Ok(None) };
            self.start = length;
            self.stage = Stage::Rows;
        }
        let mut input = self.buffer.get(self.start..).unwrap_or_default();
        if self.stage == Stage::Rows
            && let Some(rest) = input.strip_prefix(binary::TRAILER)
        {
            self.start += binary::TRAILER.len();
            self.stage = Stage::End;
            input = rest;
        }
        if self.stage == Stage::End && !input.is_empty() {
            return Err(malformed("data follows the end marker"));
        }
        let Some(tuple) = binary::tuple(input, self.target.columns.len())? else { return Ok(None) };
        self.start += tuple.length;
        self.line += 1;
        let mut values = Vec::with_capacity(tuple.fields.len());
        for (field, column) in tuple.fields.into_iter().zip(&self.target.columns) {
            let column = &column.definition;
            let value = binary::value(field, column.ty, context).and_then(|it| fit(it, column));
            values.push(value.map_err(|error| self.at(self.line, Some(column), error))?);
        }
        Ok(Some(values))
    }

    fn text_row(&mut self, context: &Context) -> Result<Option<Vec<Value>>> {
        if self.stage == Stage::Start {
            let is_utf8 = self.target.input.encoding == CopyEncoding::Utf8;
            if is_utf8 && self.buffer.starts_with(BYTE_ORDER_MARK) {
                self.start = BYTE_ORDER_MARK.len();
            } else if BYTE_ORDER_MARK.starts_with(&self.buffer) && !self.has_all_data {
                return Ok(None);
            }
            self.stage = if self.target.options.has_header { Stage::Header } else { Stage::Rows };
        }
        while self.stage != Stage::End {
            let input = self.buffer.get(self.start..).unwrap_or_default();
            let options = &self.target.options;
            let Some(line) = self.scanner.next(input, self.has_all_data, options)? else {
                return Ok(None);
            };
            self.start += line.length;
            self.line += 1 + line.quoted_breaks;
            let is_header = std::mem::replace(&mut self.stage, Stage::Rows) == Stage::Header;
            if options.format == CopyFormat::Text && line.text == b"\\." && line.length > 2 {
                self.stage = Stage::End;
            } else if !is_header || self.target.input.matches_header {
                let split = to_utf8(line.text, self.target.input.encoding)
                    .and_then(|text| self.fields.split(&text, &self.target));
                split.map_err(|error| self.at(self.line, None, error))?;
                if is_header {
                    self.check_header().map_err(|error| self.at(self.line, None, error))?;
                } else if let Some(values) = self
                    .parse_fields(context)
                    .map_err(|error| hints::explain(error, &self.fields, &self.target))?
                {
                    return Ok(Some(values));
                }
            } else {
                to_utf8(line.text, self.target.input.encoding)
                    .and_then(|header| text::utf8(&header).map(drop))
                    .map_err(|error| self.at(self.line, None, error))?;
            }
        }
        self.start = self.buffer.len();
        Ok(None)
    }

    fn check_header(&self) -> Result<()> {
        for (index, column) in self.target.columns.iter().enumerate() {
            let name = &column.definition.name;
            if self.fields.get(index)? != Field::Text(name) {
                return Err(malformed(format!("header field {} is not \"{name}\"", index + 1)));
            }
        }
        Ok(())
    }

    /// Returns `None` if the row is skipped.
    fn parse_fields(&mut self, context: &Context) -> Result<Option<Vec<Value>>> {
        let mut values = Vec::with_capacity(self.target.columns.len());
        self.given.clear();
        for (index, given) in self.target.columns.iter().enumerate() {
            let column = &given.definition;
            let field = self.fields.get(index);
            let parsed = match field.map_err(|error| self.at(self.line, Some(column), error))? {
                Field::Default => continue,
                Field::Null => Ok(Value::Null),
                Field::Text(field) => text::parse_for(field, column.ty, column.modifier, context)
                    .and_then(|value| fit(value, column)),
            };
            match parsed {
                Ok(value) => values.push(value),
                Err(error) => {
                    let error = self.at(self.line, Some(column), error);
                    return self.skip(error).map(|()| None);
                }
            }
            self.given.push(given.position);
        }
        Ok(Some(values))
    }

    fn skip(&mut self, error: Error) -> Result<()> {
        let limit = self.target.input.skipped_rows_max;
        if limit == 0 || !error.state().as_str().starts_with("22") {
            return Err(error);
        }
        self.skipped_rows += 1;
        let place = error.context().unwrap_or_default();
        if self.skipped_rows > limit {
            let message = format!("the invalid rows exceed REJECT_LIMIT {limit}: {error}");
            return Err(
                Error::new(SqlState::INVALID_TEXT_REPRESENTATION, message).with_context(place)
            );
        }
        if self.target.input.reports_rows && self.skipped_rows <= REPORTED_ROWS_MAX {
            self.notices.push(format!("skipped a row ({place}): {:.300}", error.message()));
        }
        Ok(())
    }

    /// Adds the place in the data to an error that has none.
    fn at(&self, line: u64, column: Option<&TableColumn>, error: Error) -> Error {
        if error.context().is_some() {
            return error;
        }
        let column = column.map(|column| format!(", column {}", column.name)).unwrap_or_default();
        error.with_context(format!("COPY {}, line {line}{column}", self.target.table.name))
    }
}

fn to_utf8(line: &[u8], encoding: CopyEncoding) -> Result<Cow<'_, [u8]>> {
    let text = match encoding {
        CopyEncoding::Utf8 => return Ok(Cow::Borrowed(line)),
        CopyEncoding::Latin1 => encoding_rs::mem::decode_latin1(line),
        CopyEncoding::Win1252 => {
            // The decoder would turn the unassigned bytes into control characters.
            if let Some(byte) = line.iter().find(|byte| b"\x81\x8d\x8f\x90\x9d".contains(byte)) {
                let message = format!("the byte {byte:#x} is not a character in WIN1252");
                return Err(Error::new(SqlState::UNTRANSLATABLE_CHARACTER, message));
            }
            encoding_rs::WINDOWS_1252.decode_without_bom_handling(line).0
        }
    };
    Ok(Cow::Owned(text.into_owned().into_bytes()))
}

/// Applies a column's modifier, and charges the value, which can be much longer than its input.
fn fit(value: Value, column: &TableColumn) -> Result<Value> {
    let value = cast::apply_modifier(value, column.ty, column.modifier, false)?;
    match value.size_bytes() {
        ..1_024 => Ok(value),
        bytes => meter::retain(bytes).map(|()| value),
    }
}
