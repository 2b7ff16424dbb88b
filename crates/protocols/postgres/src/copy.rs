//! Encodes the output of `copy … to stdout`.

use breccia_postgres_dialect::statement::{CopyFormat, CopyOptions, ForcedColumns};
use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::{Error, Result, SqlState, Value};
use bytes::{BufMut, BytesMut};
use pgwire::messages::copy::{CopyDone, CopyOutResponse, MESSAGE_TYPE_BYTE_COPY_DATA as COPY_DATA};

use crate::response::{Formats, Responses, RowEncoder, column_count, row_length};

/// The signature, the flags and the length of the header extension.
const BINARY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";

/// Writes one `CopyData` message for each row.
pub(crate) struct CopyWriter<'a> {
    options: &'a CopyOptions,
    pub(crate) formats: Formats,
    /// Whether each column is quoted regardless of its value.
    forced: Vec<bool>,
    /// The binary header until it is sent. ADBC expects it in one message with the first row.
    header: &'static [u8],
}

impl<'a> CopyWriter<'a> {
    pub(crate) fn start(
        options: &'a CopyOptions,
        columns: &[Output],
        responses: &mut Responses,
    ) -> Result<Self> {
        let is_binary = options.format == CopyFormat::Binary;
        let forced = forced_columns(&options.forced_quotes, columns)?;
        let writer =
            Self { options, formats: Formats::uniform(is_binary), forced, header: BINARY_HEADER };
        let codes = vec![is_binary.into(); columns.len()];
        responses.push(&CopyOutResponse::new(is_binary.into(), column_count(columns)?, codes))?;
        if options.has_header {
            responses.push_with(COPY_DATA, |output| {
                for (index, column) in columns.iter().enumerate() {
                    output.extend((index > 0).then_some(options.delimiter));
                    writer.write_field(&column.name, false, output);
                }
                output.put_u8(b'\n');
                Ok(())
            })?;
        }
        Ok(writer)
    }

    pub(crate) fn write(
        &mut self,
        row: &[Value],
        encoder: &mut RowEncoder<'_>,
        responses: &mut Responses,
    ) -> Result<()> {
        responses.push_with(COPY_DATA, |output| {
            if self.options.format == CopyFormat::Binary {
                output.put_slice(std::mem::take(&mut self.header));
                return encoder.write(row, &self.formats, output);
            }
            for (index, (value, column)) in row.iter().zip(encoder.columns).enumerate() {
                output.extend((index > 0).then_some(self.options.delimiter));
                if value.is_null() {
                    output.put_slice(self.options.null.as_bytes());
                } else {
                    let is_forced = self.forced.get(index) == Some(&true);
                    self.write_field(encoder.text(value, column)?, is_forced, output);
                }
                row_length(output.len())?;
            }
            output.put_u8(b'\n');
            Ok(())
        })
    }

    pub(crate) fn finish(self, responses: &mut Responses) -> Result<()> {
        if self.options.format == CopyFormat::Binary {
            responses.push_with(COPY_DATA, |output| {
                output.put_slice(self.header);
                output.put_i16(-1);
                Ok(())
            })?;
        }
        responses.push(&CopyDone::new())
    }

    fn write_field(&self, text: &str, is_forced: bool, output: &mut BytesMut) {
        let CopyOptions { format, delimiter, quote, escape, .. } = *self.options;
        if format == CopyFormat::Text {
            return write_escaped(text, output, |byte| match byte {
                8..=13 => b"btnvfr".get(usize::from(byte - 8)).map(|&letter| [b'\\', letter]),
                _ => (byte == b'\\' || byte == delimiter).then_some([b'\\', byte]),
            });
        }
        let is_end_marker = self.forced.len() == 1 && text == "\\.";
        let is_special = |byte| byte == delimiter || byte == quote || matches!(byte, b'\n' | b'\r');
        if is_forced || is_end_marker || text == self.options.null || text.bytes().any(is_special) {
            output.put_u8(quote);
            write_escaped(text, output, |byte| {
                (byte == quote || byte == escape).then_some([escape, byte])
            });
            output.put_u8(quote);
        } else {
            output.put_slice(text.as_bytes());
        }
    }
}

fn write_escaped(text: &str, output: &mut BytesMut, escape: impl Fn(u8) -> Option<[u8; 2]>) {
    for run in text.as_bytes().split_inclusive(|&byte| escape(byte).is_some()) {
        if let Some((&last, plain)) = run.split_last()
            && let Some(escaped) = escape(last)
        {
            output.put_slice(plain);
            output.put_slice(&escaped);
        } else {
            output.put_slice(run);
        }
    }
}

fn forced_columns(quotes: &ForcedColumns, columns: &[Output]) -> Result<Vec<bool>> {
    let ForcedColumns::Columns(names) = quotes else { return Ok(vec![true; columns.len()]) };
    let mut forced = vec![false; columns.len()];
    for name in names {
        let position = columns.iter().position(|column| column.name == *name);
        let Some(is_forced) = position.and_then(|position| forced.get_mut(position)) else {
            return Err(Error::new(
                SqlState::UNDEFINED_COLUMN,
                format!("column \"{name}\" does not exist"),
            ));
        };
        if std::mem::replace(is_forced, true) {
            return Err(Error::new(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{name}\" specified more than once"),
            ));
        }
    }
    Ok(forced)
}
