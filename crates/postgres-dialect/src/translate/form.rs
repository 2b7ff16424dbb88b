//! The forms in which the engine holds PostgreSQL's values.

use breccia_postgres_values::{
    Context, Date, Error, Result, SqlState, Timestamp, Type, Value, order, text,
};
use serde::{Deserialize, Serialize};

use crate::tree::Column;

/// The number of digits in the engine's widest decimal.
pub(super) const PRECISION_MAX: u8 = 38;

/// A type of the engine, and the way in which it represents a value. Null is always null.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// A `jsonb` as the text that a table stores. No program returns this form.
    Document,
    /// Bytes that preserve any value, but neither its order nor its equality.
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
    pub(super) fn of(ty: Type) -> Self {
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
    pub(super) fn stored(column: Column) -> Self {
        let digits = |count: Option<i32>| count.and_then(|count| u8::try_from(count).ok());
        match column.ty {
            Type::JSONB => Self::Document,
            Type::NUMERIC => Self::Decimal {
                precision: digits(column.modifier.numeric_precision()).unwrap_or(PRECISION_MAX),
                scale: digits(column.modifier.numeric_scale()).unwrap_or(0),
            },
            ty => Self::of(ty),
        }
    }

    /// Returns whether the engine compares, sorts and groups this form as PostgreSQL would.
    pub(super) fn is_comparable(self) -> bool {
        !matches!(self, Self::Document | Self::Encoded | Self::List)
    }

    /// Returns the text that casts an expression of the engine to this form.
    pub(super) fn cast(self, operand: &str) -> String {
        let name = match self {
            Self::Bool => "boolean",
            Self::Int => "bigint",
            Self::Float => "double",
            Self::Text | Self::Document => "varchar",
            Self::Date => "date",
            Self::Timestamp => "timestamp(6)",
            Self::Decimal { precision, scale } => &format!("decimal({precision}, {scale})"),
            Self::Encoded | Self::Key => "bytea",
            Self::List => "bytea[]",
        };
        format!("cast({operand} as {name})")
    }

    /// Converts a value to a boolean, an integer, a float, text or bytes, as this form requires.
    pub(super) fn write(self, value: Value, ty: Type) -> Result<Value> {
        Ok(match (self, value) {
            (_, Value::Null) => Value::Null,
            (Self::Encoded, value) => {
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

/// Reads a [`Form::Date`]. Fails outside PostgreSQL's range.
pub fn read_date(days: i32) -> Result<Value> {
    Ok(Value::Date(if Date(days).is_finite() { Date::from_unix(days)? } else { Date(days) }))
}

/// Reads a [`Form::Timestamp`]. Fails outside PostgreSQL's range.
pub fn read_timestamp(micros: i64) -> Result<Value> {
    let raw = Timestamp(micros);
    Ok(Value::Timestamp(if raw.is_finite() { Timestamp::from_unix(micros)? } else { raw }))
}

/// Reads a [`Form::Text`] or a [`Form::Document`]. Fails if `jsonb` cannot hold the document.
pub fn read_text(stored: &str, ty: Type) -> Result<Value> {
    if ty == Type::JSONB { text::parse(stored, ty, &Context::default()) } else { Ok(stored.into()) }
}

/// Reads a [`Form::Encoded`]. Fails if records are nested more than about 40 levels deep.
pub fn read_encoded(bytes: &[u8]) -> Result<Value> {
    serde_json::from_slice(bytes).map_err(Error::internal)
}
