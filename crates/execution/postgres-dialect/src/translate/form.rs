//! The forms in which the engine holds PostgreSQL's values.

use breccia_postgres_values::{
    Context, Date, Error, Modifier, Result, Scalar, SqlState, Timestamp, Type, Value, order, text,
};
use breccia_schema::ColumnId;
use breccia_types::ColumnType;
use serde::{Deserialize, Serialize};

use crate::tree::Column;

/// The number of digits in the engine's widest decimal.
pub(super) const PRECISION_MAX: u8 = 38;

/// A type of the engine, and the way in which it represents a value. Null is always null.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Form {
    /// A boolean.
    Bool,
    /// A 64-bit integer, for integers of any width.
    Int,
    /// A 64-bit float. NaN has no sign, so it sorts after all numbers.
    Float,
    /// Text.
    Text,
    /// Days since 1970. The ends of `i32` are the infinities.
    Date,
    /// Microseconds since 1970. The ends of `i64` are the infinities.
    Timestamp,
    /// A `numeric` that has the same scale in all rows. No program returns this form.
    Decimal {
        /// The number of digits.
        precision: u8,
        /// The number of digits after the point.
        scale: u8,
    },
    /// A value as a table stores it, without its order or equality. No program returns this form.
    Document,
    /// The only spelling that a typed table allows for a value, which has its order and equality.
    /// No program returns this form.
    Canonical,
    /// Bytes that preserve any value, but neither its order nor its equality. A `bytea` is itself.
    Encoded,
    /// Bytes that have the order and equality of a value, but cannot be read again.
    Key,
    /// A list of [`Form::Encoded`] items.
    List,
}

impl Form {
    /// The decimal that holds every 64-bit integer.
    pub(super) const WIDE_INT: Self = Self::Decimal { precision: 19, scale: 0 };

    /// Returns the form that holds every value of a type.
    pub fn of(ty: Type) -> Self {
        match ty {
            Type::BOOL => Self::Bool,
            Type::INT2 | Type::INT4 | Type::INT8 => Self::Int,
            Type::FLOAT4 | Type::FLOAT8 => Self::Float,
            Type::TEXT | Type::VARCHAR | Type::NAME => Self::Text,
            Type::DATE => Self::Date,
            Type::TIMESTAMP | Type::TIMESTAMPTZ => Self::Timestamp,
            _ => Self::Encoded,
        }
    }

    /// Returns the form in which the engine can compare all values of a type.
    pub(super) fn comparable(ty: Type) -> Self {
        Some(Self::of(ty)).filter(|form| form.is_comparable()).unwrap_or(Self::Key)
    }

    /// Returns the form of a user table's column.
    pub(crate) fn stored(column: Column) -> Self {
        let stored = stored_column(column.ty, column.modifier);
        match (stored.mirror_type(), Self::of(column.ty)) {
            (ColumnType::Decimal(decimal), _) => {
                Self::Decimal { precision: decimal.precision(), scale: decimal.scale() }
            }
            _ if !stored.is_mirror_exact() => Self::Document,
            (_, Self::Encoded) => Self::Canonical,
            (_, form) => form,
        }
    }

    /// Returns whether the engine compares, sorts and groups this form as PostgreSQL would.
    pub(crate) fn is_comparable(self) -> bool {
        !matches!(self, Self::Document | Self::Encoded | Self::List)
    }

    /// Converts a value to a boolean, an integer, a float, text or bytes, as this form requires.
    pub(super) fn write(self, value: Value, ty: Type) -> Result<Value> {
        Ok(match (self, value) {
            (_, Value::Null) => Value::Null,
            (Self::Encoded, value) if ty != Type::BYTEA => {
                Value::Bytes(serde_json::to_vec(&value).map_err(Error::internal)?.into())
            }
            (Self::Key, value) => {
                let mut key = Vec::new();
                order::write_key(&value, ty, &mut key);
                Value::Bytes(key.into())
            }
            (_, Value::Float(number)) if number.is_nan() => Value::Float(f64::NAN.abs()),
            (_, Value::Date(date)) => date.to_unix().unwrap_or(date.0).into(),
            (_, Value::Timestamp(time)) if !time.is_finite() => time.0.into(),
            (_, Value::Timestamp(time)) => {
                let overflow =
                    || Error::new(SqlState::DATETIME_FIELD_OVERFLOW, "timestamp out of range");
                time.to_unix().filter(|micros| *micros < i64::MAX).ok_or_else(overflow)?.into()
            }
            (_, value) => value,
        })
    }
}

/// Returns the modifier that restores the spaces or zeros that a table need not store.
pub(super) fn padding(column: Column) -> Option<Modifier> {
    let is_padded = matches!(column.ty.scalar, Scalar::Bpchar | Scalar::Numeric)
        && column.modifier != Modifier::NONE
        && !matches!(Form::stored(column), Form::Decimal { .. });
    is_padded.then_some(column.modifier)
}

fn stored_column(ty: Type, modifier: Modifier) -> breccia_schema::Column {
    breccia_schema::Column::new(ColumnId(1), "", ty, modifier)
}

/// Reads a [`Form::Date`]. Fails outside PostgreSQL's range.
pub fn read_date(days: i32) -> Result<Value> {
    Ok(Value::Date(if Date(days).is_finite() { Date::from_unix(days)? } else { Date(days) }))
}

/// Reads a [`Form::Timestamp`]. Fails outside PostgreSQL's range.
pub fn read_timestamp(micros: i64) -> Result<Value> {
    let raw = Timestamp(micros);
    Ok(Value::Timestamp(if raw.is_finite() { Timestamp::from_unix(micros)? } else { raw }))
}

/// Reads any form that is text. Fails if `jsonb` cannot hold a document.
pub fn read_text(stored: &str, ty: Type) -> Result<Value> {
    let decode = || stored_column(ty, Modifier::NONE).decode_cell(stored);
    match ty {
        Type::TEXT | Type::VARCHAR | Type::NAME => Ok(stored.into()),
        // Untyped tables allow longer numbers, and only typed ones have strings without quotes.
        Type::JSONB => {
            text::parse(stored, ty, &Context::default()).or_else(|error| decode().or(Err(error)))
        }
        _ => decode(),
    }
}

/// Reads a `real`. A table stores its shortest digits, which the engine parses with 64 bits.
#[expect(clippy::cast_possible_truncation, reason = "the cast tests whether rounding is needed")]
pub fn read_real(number: f64) -> Result<Value> {
    if number.is_nan() || f64::from(number as f32) == number {
        return Ok(Value::Float(number));
    }
    // A cast would round the digits for a second time.
    text::parse(&format!("{number:e}"), Type::FLOAT4, &Context::default())
}

/// Reads a [`Form::Encoded`]. Fails if records are nested more than about 40 levels deep.
pub fn read_encoded(bytes: &[u8], ty: Type) -> Result<Value> {
    if ty == Type::BYTEA {
        return Ok(Value::Bytes(bytes.into()));
    }
    serde_json::from_slice(bytes).map_err(Error::internal)
}
