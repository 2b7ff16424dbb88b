//! Encodes the messages for a client.

use breccia_postgres_dialect::tree::Output;
use breccia_postgres_values::{Context, Error, Result, SqlState, Type, Value, binary, text};
use breccia_types::sql_name::SqlName;
use bytes::{BufMut, BytesMut};
use pgwire::messages::Message;
use pgwire::messages::data::MESSAGE_TYPE_BYTE_ROW_DESCRITION as ROW_DESCRIPTION;
use pgwire::messages::response::{ErrorResponse, NoticeResponse};

use crate::limits::{ERROR_FIELD_CHARS_MAX, ROW_BYTES_MAX};
use crate::prepared::changed_columns;
use crate::request::violation;

/// The cost of a row that takes about a millisecond to encode.
const LIGHT_COST_MAX: usize = 8 << 10;

/// Messages that have not been sent yet. A failure never leaves a partial message.
#[derive(Default)]
pub(crate) struct Responses {
    pub(crate) bytes: BytesMut,
}

/// The text or binary format of each parameter or column. The default is text for all.
#[derive(Clone, Default)]
pub(crate) struct Formats(Vec<i16>);

/// Encodes the rows of one result.
pub(crate) struct RowEncoder<'a> {
    pub(crate) columns: &'a [Output],
    /// Whether the values of the current row are results of [`convert`].
    pub(crate) is_converted: bool,
    context: Context,
    text: String,
    binary: Vec<u8>,
}

impl Responses {
    pub(crate) fn push(&mut self, message: &impl Message) -> Result<()> {
        let start = self.bytes.len();
        message.encode(&mut self.bytes).map_err(|error| {
            self.bytes.truncate(start);
            Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, error.to_string())
        })
    }

    /// Writes a message's body in place, which saves a buffer and a copy for each row.
    pub(crate) fn push_with(
        &mut self,
        tag: u8,
        write_body: impl FnOnce(&mut BytesMut) -> Result<()>,
    ) -> Result<()> {
        let start = self.bytes.len();
        self.bytes.put_slice(&[tag, 0, 0, 0, 0]);
        let length = write_body(&mut self.bytes)
            .and_then(|()| row_length(self.bytes.len() - start - 1))
            .inspect_err(|_| self.bytes.truncate(start))?;
        if let Some(prefix) = self.bytes.get_mut(start + 1..start + 5) {
            prefix.copy_from_slice(&length.to_be_bytes());
        }
        Ok(())
    }

    pub(crate) fn error(&mut self, severity: &str, error: &Error) -> Result<()> {
        self.push(&ErrorResponse::new(fields(severity, error)))
    }

    pub(crate) fn warning(&mut self, warning: &Error) -> Result<()> {
        self.push(&NoticeResponse::new(fields("WARNING", warning)))
    }

    pub(crate) fn notice(&mut self, notice: &Error) -> Result<()> {
        self.push(&NoticeResponse::new(fields("NOTICE", notice)))
    }

    pub(crate) fn row_description(&mut self, columns: &[Output], formats: &Formats) -> Result<()> {
        self.push_with(ROW_DESCRIPTION, |output| {
            output.put_i16(column_count(columns)?);
            for (index, column) in columns.iter().enumerate() {
                if column.name.contains('\0') {
                    output.put_slice(column.name.replace('\0', "\u{fffd}").as_bytes());
                } else {
                    output.put_slice(column.name.as_bytes());
                }
                output.put_u8(0);
                output.put_u32(column.origin.map_or(0, |origin| origin.table));
                output.put_i16(column.origin.map_or(0, |origin| origin.attribute));
                output.put_u32(column.ty.oid());
                output.put_i16(column.ty.length());
                output.put_i32(column.modifier.0);
                output.put_i16(formats.is_binary(index).into());
            }
            Ok(())
        })
    }
}

fn fields(severity: &str, error: &Error) -> Vec<(u8, String)> {
    let mut fields = Vec::new();
    let mut add = |code: u8, text: Option<&str>| {
        let chars = text.map(|text| text.chars().filter(|&char| char != '\0'));
        fields.extend(chars.map(|chars| (code, chars.take(ERROR_FIELD_CHARS_MAX).collect())));
    };
    add(b'S', Some(severity));
    add(b'V', Some(severity));
    add(b'C', Some(error.state().as_str()));
    add(b'M', Some(error.message()));
    add(b'D', error.detail());
    add(b'H', error.hint());
    add(b'P', error.position().map(|position| position.to_string()).as_deref());
    add(b'W', error.context());
    let table = error.table().map(SqlName::of);
    add(b's', table.as_ref().map(|table| &*table.schema));
    add(b't', table.as_ref().map(|table| &*table.name));
    add(b'c', error.column());
    add(b'n', error.constraint());
    // asyncpg and JDBC recognize this error by the name of PostgreSQL's function that raises it.
    add(b'R', (*error == changed_columns()).then_some("RevalidateCachedQuery"));
    fields
}

impl Formats {
    /// Checks the format codes for `count` values. A single code applies to all values.
    pub(crate) fn new(codes: Vec<i16>, count: usize) -> Result<Self> {
        if codes.len() > 1 && codes.len() != count {
            return Err(violation(format!(
                "bind message has {} formats for {count} values",
                codes.len()
            )));
        }
        if let Some(code) = codes.iter().find(|code| !matches!(code, 0 | 1)) {
            return Err(Error::invalid_parameter(format!("unsupported format code: {code}")));
        }
        Ok(Self(codes))
    }

    pub(crate) fn uniform(is_binary: bool) -> Self {
        Self(vec![is_binary.into()])
    }

    pub(crate) fn is_binary(&self, index: usize) -> bool {
        self.0.get(index).or(self.0.first()) == Some(&1)
    }
}

impl<'a> RowEncoder<'a> {
    pub(crate) fn new(columns: &'a [Output], context: Context) -> Self {
        Self { columns, is_converted: false, context, text: String::new(), binary: Vec::new() }
    }

    /// Writes the body of a `DataRow`, which is also a row of a binary `copy`.
    pub(crate) fn write(
        &mut self,
        row: &[Value],
        formats: &Formats,
        output: &mut BytesMut,
    ) -> Result<()> {
        output.put_i16(column_count(self.columns)?);
        for (index, (value, column)) in row.iter().zip(self.columns).enumerate() {
            if value.is_null() {
                output.put_i32(-1);
                continue;
            }
            let bytes = if formats.is_binary(index) {
                self.binary.clear();
                let ty = if self.is_converted { Type::BYTEA } else { column.ty };
                binary::write(value, ty, &self.context, &mut self.binary)?;
                &self.binary
            } else {
                self.text(value, column)?.as_bytes()
            };
            row_length(output.len() + bytes.len())?;
            output.put_i32(row_length(bytes.len())?);
            output.put_slice(bytes);
        }
        Ok(())
    }

    /// Returns the text form of a value that is not null.
    pub(crate) fn text<'v>(&'v mut self, value: &'v Value, column: &Output) -> Result<&'v str> {
        let text: &str = if let Value::Text(text) = value {
            text
        } else {
            self.text.clear();
            text::write(value, column.ty, &self.context, &mut self.text)?;
            &self.text
        };
        // Other interfaces can store this character, at which libpq's users would cut the value.
        if text.contains('\0') {
            let message =
                format!("a value of column \"{}\" contains a null character", column.name);
            let hint = "To read the text as bytea, wrap it in convert_to(..., 'UTF8'). \
                        A driver can also ask for binary results.";
            return Err(Error::new(SqlState::CHARACTER_NOT_IN_REPERTOIRE, message).with_hint(hint));
        }
        Ok(text)
    }
}

/// Whether a row has such long numbers or arrays that a worker must [`convert`] its values.
pub(crate) fn is_slow_to_encode(row: &[Value]) -> bool {
    row.iter().map(cost).sum::<usize>() > LIGHT_COST_MAX
}

fn cost(value: &Value) -> usize {
    1 + match value {
        Value::Numeric(number) => {
            number.size_bytes() + usize::try_from(number.scale()).unwrap_or(0)
        }
        Value::Array(items) => items.iter().map(cost).sum(),
        Value::Record(fields) => fields.iter().map(|field| cost(&field.value)).sum(),
        _ => 0,
    }
}

/// Returns a value's binary form as a `bytea`, or its text form as a `text`.
pub(crate) fn convert(
    value: &Value,
    ty: Type,
    is_binary: bool,
    context: &Context,
) -> Result<Value> {
    if value.is_null() {
        Ok(Value::Null)
    } else if is_binary {
        let mut bytes = Vec::new();
        binary::write(value, ty, context, &mut bytes)?;
        Ok(Value::Bytes(bytes.into()))
    } else {
        text::to_string(value, ty, context).map(Value::from)
    }
}

pub(crate) fn column_count(columns: &[Output]) -> Result<i16> {
    i16::try_from(columns.len())
        .map_err(|_| Error::new(SqlState::TOO_MANY_COLUMNS, "the result has too many columns"))
}

/// Converts a length within a row, and fails if it exceeds the limit for rows.
pub(crate) fn row_length(bytes: usize) -> Result<i32> {
    i32::try_from(bytes).ok().filter(|_| bytes <= ROW_BYTES_MAX).ok_or_else(|| {
        let message = format!("a row exceeds the limit of {ROW_BYTES_MAX} bytes");
        Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
    })
}
