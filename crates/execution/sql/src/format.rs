//! Encodes results as NDJSON, CSV or Arrow.

mod arrow;

use std::collections::VecDeque;

use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::{Context, Error, Result, Type, Value, write_json, write_unquoted};
use breccia_types::csv::CsvForm;

use self::arrow::ArrowWriter;
use crate::limits::RESULT_BATCH_BYTES;

/// The encoding of a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// One JSON object per line, with the values that `to_json` gives.
    #[default]
    Ndjson,
    /// CSV with a header line, in which null is an empty field and the empty string is `""`.
    Csv,
    /// CSV in which no text can become a formula.
    Spreadsheet,
    /// An Arrow IPC stream.
    Arrow,
}

/// Encodes a sequence of batches. Instants are written in UTC.
pub struct Encoder {
    writer: Writer,
    types: Vec<Type>,
    context: Context,
    /// The bytes that precede the first rows, until they are returned.
    header: Vec<u8>,
}

enum Writer {
    /// Has each column's name in quotes, with its colon.
    Ndjson(Vec<String>),
    Csv(CsvForm),
    Arrow(Box<ArrowWriter>),
}

/// The lines of one batch.
struct Lines<'a> {
    out: Vec<u8>,
    /// Holds one value at a time.
    text: String,
    types: &'a [Type],
    context: &'a Context,
}

impl Encoder {
    /// Creates an encoder for rows with these columns.
    ///
    /// # Errors
    /// If the format cannot represent the columns.
    pub fn new(format: Format, columns: &[Output]) -> Result<Self> {
        let names = columns.iter().map(|column| column.name.as_str());
        let key = |name| format!("{}:", serde_json::Value::from(name));
        let writer = match format {
            Format::Ndjson => Writer::Ndjson(names.clone().map(key).collect()),
            Format::Csv => Writer::Csv(CsvForm::Exact),
            Format::Spreadsheet => Writer::Csv(CsvForm::Spreadsheet),
            Format::Arrow => Writer::Arrow(Box::new(ArrowWriter::new(columns)?)),
        };
        let mut header = Vec::new();
        if let Writer::Csv(form) = &writer {
            form.write_header(&mut header, names).map_err(Error::internal)?;
        }
        let types = columns.iter().map(|column| column.ty).collect();
        Ok(Self { writer, types, context: Context::default(), header })
    }

    /// Encodes the first rows, and removes them. It stops after about 1 MiB of text, because the
    /// digits of a `numeric` can take much more space than its value.
    ///
    /// # Errors
    /// If the format cannot represent a value.
    pub fn encode(&mut self, rows: &mut VecDeque<Vec<Value>>) -> Result<Vec<u8>> {
        let mut lines = Lines {
            out: std::mem::take(&mut self.header),
            text: String::new(),
            types: &self.types,
            context: &self.context,
        };
        while lines.out.len() < RESULT_BATCH_BYTES
            && let Some(row) = rows.front()
        {
            match &mut self.writer {
                Writer::Ndjson(keys) => lines.json(keys, row)?,
                Writer::Csv(form) => lines.csv(*form, row)?,
                Writer::Arrow(writer) => {
                    return writer.encode(std::mem::take(rows).make_contiguous(), &self.context);
                }
            }
            rows.pop_front();
        }
        Ok(lines.out)
    }

    /// Returns the bytes that come after the last rows.
    ///
    /// # Errors
    /// If the format cannot be completed.
    pub fn finish(self) -> Result<Vec<u8>> {
        match self.writer {
            Writer::Ndjson(_) | Writer::Csv(_) => Ok(self.header),
            Writer::Arrow(writer) => writer.finish(),
        }
    }
}

impl Lines<'_> {
    fn json(&mut self, keys: &[String], row: &[Value]) -> Result<()> {
        self.out.push(b'{');
        for (position, ((key, value), &ty)) in keys.iter().zip(row).zip(self.types).enumerate() {
            self.out.extend((position > 0).then_some(b','));
            self.out.extend_from_slice(key.as_bytes());
            match value {
                // A stored value can be longer than any that a function computes.
                Value::Text(text) if !matches!(ty, Type::JSON | Type::JSONB) => {
                    serde_json::to_writer(&mut self.out, text).map_err(Error::internal)?;
                }
                Value::Int(number) if ty.is_integer() => {
                    serde_json::to_writer(&mut self.out, number).map_err(Error::internal)?;
                }
                _ => {
                    self.text.clear();
                    write_json(value, ty, self.context, &mut self.text)?;
                    // A `json` value keeps its line breaks, which are only white space.
                    let on_one_line =
                        |byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { byte };
                    self.out.extend(self.text.bytes().map(on_one_line));
                }
            }
        }
        self.out.extend_from_slice(b"}\n");
        Ok(())
    }

    fn csv(&mut self, form: CsvForm, row: &[Value]) -> Result<()> {
        for (position, (value, &ty)) in row.iter().zip(self.types).enumerate() {
            self.text.clear();
            let text: &str = match value {
                Value::Null => "",
                Value::Text(text) => text,
                _ => {
                    write_unquoted(value, ty, self.context, &mut self.text)?;
                    &self.text
                }
            };
            let is_quoted = text.is_empty() && !value.is_null();
            form.write_field(&mut self.out, position, text, is_quoted).map_err(Error::internal)?;
        }
        self.out.push(b'\n');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use breccia_postgres_values::{Modifier, Numeric};

    use super::*;

    #[test]
    fn small_values_with_many_digits_are_encoded_in_bounded_chunks() {
        let name = "n".to_owned();
        let column = Output { name, ty: Type::NUMERIC, modifier: Modifier::NONE, origin: None };
        let mut encoder = Encoder::new(Format::Csv, &[column]).unwrap();
        let mut rows = VecDeque::from(vec![vec![Value::Numeric(Numeric::new(1, 16_000))]; 200]);
        let mut lines = 0;
        while !rows.is_empty() {
            let chunk = String::from_utf8(encoder.encode(&mut rows).unwrap()).unwrap();
            assert!(chunk.len() < RESULT_BATCH_BYTES + 17_000);
            lines += chunk.lines().count();
        }
        assert_eq!(lines, 201);
    }
}
