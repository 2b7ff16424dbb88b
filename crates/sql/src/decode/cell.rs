//! Reads the JSON values of declared columns, and appends them to arrays.

use std::ops::Range;
use std::sync::Arc;

use breccia_service::json::{Malformed, Scanner, Value};
use breccia_service::reduce::Misfit;
use breccia_types::decimal::DecimalError;
use breccia_types::{ColumnType, DecimalType, date, instant};
use datafusion::arrow::array::{
    ArrayRef, BinaryBuilder, BooleanBuilder, Date32Builder, Decimal128Builder, Float64Builder,
    Int64Builder, StringBuilder, TimestampMicrosecondBuilder,
};

use crate::monoids::StateColumn;
use crate::relation::decimal_type;

/// The values of a column so far.
pub(super) enum Builder {
    Boolean(BooleanBuilder),
    Integer(Int64Builder),
    Float(Float64Builder),
    Instant(TimestampMicrosecondBuilder),
    Date(Date32Builder),
    Decimal(Decimal128Builder),
    Text(StringBuilder),
    Bytes(BinaryBuilder),
}

/// The value of one column in one row.
#[derive(Clone, Default)]
pub(super) enum Cell {
    #[default]
    Null,
    Boolean(bool),
    Integer(i64),
    Float(f64),
    /// In microseconds since 1970.
    Instant(i64),
    /// In days since 1970.
    Date(i32),
    /// In units of the last decimal place.
    Decimal(i128),
    /// A range of the decoder's `texts`.
    Text(Range<usize>),
    /// A value that does not have the declared type, with a description of it.
    Misfit(&'static str),
}

/// Reads the value of a member whose type is declared.
pub(super) fn read_cell(
    json: &mut Scanner<'_>,
    column_type: ColumnType,
    texts: &mut Vec<u8>,
) -> Result<Cell, Malformed> {
    if column_type == ColumnType::Json {
        let raw = json.raw()?;
        // In a column of mixed types, a string is compared as text, not as quoted JSON.
        let text = raw.starts_with('"').then(|| serde_json::from_str::<String>(raw).ok());
        return Ok(match text.flatten() {
            Some(text) => keep(texts, &text),
            None if raw == "null" => Cell::Null,
            None => keep(texts, raw),
        });
    }
    if column_type == ColumnType::Integer
        && let Some(integer) = json.short_integer()
    {
        return Ok(Cell::Integer(integer));
    }
    Ok(match (json.value()?, column_type) {
        (Value::Null, _) => Cell::Null,
        (Value::Boolean(value), ColumnType::Boolean) => Cell::Boolean(value),
        // Nothing is lost, and a column that is retyped to text keeps its rows.
        (Value::Boolean(value), ColumnType::Text) => keep(texts, &value.to_string()),
        (Value::Number(number), ColumnType::Text) => keep(texts, number.text()),
        (Value::Boolean(_), _) => Cell::Misfit("a boolean"),
        (Value::Number(number), ColumnType::Integer) if number.is_integer() => number
            .text()
            .parse()
            .map_or(Cell::Misfit("outside the range of a 64-bit integer"), Cell::Integer),
        (Value::Number(_), ColumnType::Integer) => {
            Cell::Misfit("a number with a fraction or exponent")
        }
        (Value::Number(number), ColumnType::Float) => {
            number.as_f64().map_or(Cell::Misfit("outside the range of a 64-bit float"), Cell::Float)
        }
        (Value::Number(number), ColumnType::Decimal(decimal)) => {
            read_decimal(number.text(), decimal)
        }
        (Value::Text(text), ColumnType::Decimal(decimal)) => {
            read_decimal(&text.unescaped()?, decimal)
        }
        (Value::Text(text), ColumnType::Date) => date::parse(&text.unescaped()?)
            .map_or(Cell::Misfit("text that is not a valid date"), Cell::Date),
        (Value::Number(_), _) => Cell::Misfit("a number"),
        (Value::Text(text), ColumnType::Text) => keep(texts, &text.unescaped()?),
        (Value::Text(text), ColumnType::Timestamp) => {
            let written = instant::parse(&text.unescaped()?);
            let micros = written.map(|written| written.instant.as_micros());
            micros.map_or(Cell::Misfit("text that is not a valid timestamp"), Cell::Instant)
        }
        (Value::Text(_), _) => Cell::Misfit("text"),
        (Value::Array, _) => Cell::Misfit("an array"),
        (Value::Object, _) => Cell::Misfit("an object"),
    })
}

/// Reads a number from the readable form of a monoid's state.
pub(super) fn read_state_cell(
    presented: &serde_json::Value,
    column: &StateColumn,
) -> Result<Cell, Misfit> {
    let value = column.field.as_ref().map_or(Some(presented), |field| presented.get(field));
    let Some(value) = value.filter(|value| !value.is_null()) else { return Ok(Cell::Null) };
    let cell = if column.column_type == ColumnType::Integer {
        value.as_i64().map(Cell::Integer)
    } else {
        // NaN and the infinities are strings.
        value.as_f64().or_else(|| value.as_str()?.parse().ok()).map(Cell::Float)
    };
    cell.ok_or_else(|| {
        Misfit(format!("{} exceeds 64 bits; read _value instead", column.name).into())
    })
}

fn read_decimal(text: &str, decimal: DecimalType) -> Cell {
    match decimal.parse(text) {
        Ok(units) => Cell::Decimal(units),
        Err(DecimalError::NotANumber) => Cell::Misfit("text that is not a number"),
        Err(DecimalError::Overflow) => Cell::Misfit("a number with too many digits"),
        Err(DecimalError::Inexact) => Cell::Misfit("a number with too many decimal places"),
    }
}

impl Builder {
    pub(super) fn new(column_type: ColumnType) -> Self {
        match column_type {
            ColumnType::Boolean => Self::Boolean(BooleanBuilder::new()),
            ColumnType::Integer => Self::Integer(Int64Builder::new()),
            ColumnType::Float => Self::Float(Float64Builder::new()),
            ColumnType::Timestamp => Self::Instant(TimestampMicrosecondBuilder::new()),
            ColumnType::Date => Self::Date(Date32Builder::new()),
            ColumnType::Decimal(decimal) => {
                Self::Decimal(Decimal128Builder::new().with_data_type(decimal_type(decimal)))
            }
            ColumnType::Text | ColumnType::Json => Self::Text(StringBuilder::new()),
        }
    }

    /// A cell is of the column's type, or null.
    #[inline(always)]
    pub(super) fn append(&mut self, cell: Cell, texts: &[u8]) {
        match (self, cell) {
            (Self::Boolean(to), Cell::Boolean(value)) => to.append_value(value),
            (Self::Boolean(to), _) => to.append_null(),
            (Self::Integer(to), Cell::Integer(value)) => to.append_value(value),
            (Self::Integer(to), _) => to.append_null(),
            (Self::Float(to), Cell::Float(value)) => to.append_value(value),
            (Self::Float(to), _) => to.append_null(),
            (Self::Instant(to), Cell::Instant(value)) => to.append_value(value),
            (Self::Instant(to), _) => to.append_null(),
            (Self::Date(to), Cell::Date(value)) => to.append_value(value),
            (Self::Date(to), _) => to.append_null(),
            (Self::Decimal(to), Cell::Decimal(value)) => to.append_value(value),
            (Self::Decimal(to), _) => to.append_null(),
            (Self::Text(to), Cell::Text(range)) => {
                let text = texts.get(range).and_then(|text| std::str::from_utf8(text).ok());
                to.append_option(text);
            }
            (Self::Text(to), _) => to.append_null(),
            (Self::Bytes(to), _) => to.append_null(),
        }
    }

    pub(super) fn append_bytes(&mut self, bytes: &[u8]) {
        if let Self::Bytes(to) = self {
            to.append_value(bytes);
        }
    }

    pub(super) fn append_text(&mut self, text: &str) {
        if let Self::Text(to) = self {
            to.append_value(text);
        }
    }

    pub(super) fn finish(&mut self) -> ArrayRef {
        match self {
            Self::Boolean(builder) => Arc::new(builder.finish()),
            Self::Integer(builder) => Arc::new(builder.finish()),
            Self::Float(builder) => Arc::new(builder.finish()),
            Self::Instant(builder) => Arc::new(builder.finish()),
            Self::Date(builder) => Arc::new(builder.finish()),
            Self::Decimal(builder) => Arc::new(builder.finish()),
            Self::Text(builder) => Arc::new(builder.finish()),
            Self::Bytes(builder) => Arc::new(builder.finish()),
        }
    }
}

fn keep(texts: &mut Vec<u8>, text: &str) -> Cell {
    let start = texts.len();
    texts.extend_from_slice(text.as_bytes());
    Cell::Text(start..texts.len())
}
