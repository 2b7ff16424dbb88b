//! The values of the short path, from constants and to Arrow arrays.

use std::sync::Arc;

use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{ColumnType, date, instant};
use datafusion::arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, StringArray,
    TimestampMicrosecondArray,
};
use datafusion::arrow::compute::kernels::cast_utils::string_to_timestamp_nanos;
use serde::{Deserialize, Serialize};

use crate::parameter::{Kind, is_number};
use crate::relation::decimal_type;

/// A value of a column. Values of one type, other than null, compare as they do in SQL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Datum {
    Null,
    /// An integer, a boolean as 0 or 1, microseconds or days since 1970, the units of a decimal, or
    /// the bits of a float's magnitude, which are inverted if the float is negative.
    Number(i128),
    Text(String),
}

impl Datum {
    /// A float that must not be compared: in SQL, it equals zero except in some sorts.
    pub(super) const NEGATIVE_ZERO: Self = Self::Number(!0);

    /// Converts a constant that is compared with a column. Returns `None` unless the full path would
    /// compare the column with exactly this value, which is never null.
    pub(super) fn of_constant(constant: &Kind, column_type: ColumnType) -> Option<Self> {
        use ColumnType::{Boolean, Date, Decimal, Float, Integer, Json, Text, Timestamp};
        let text = match (constant, column_type) {
            (Kind::Boolean(value), Boolean) => return Some(Self::number(*value)),
            (Kind::Untyped(text) | Kind::Text(text), _)
            | (Kind::Number(text), Integer | Float | Decimal(_))
            | (Kind::Cast(Some(text), Float), Float)
            | (Kind::Cast(Some(text), Decimal(_)), Float | Decimal(_))
            | (Kind::Cast(Some(text), Date), Date | Timestamp)
            | (Kind::Cast(Some(text), Timestamp), Timestamp) => text.as_str(),
            _ => return None,
        };
        match column_type {
            Text | Json => Some(Self::Text(text.to_owned())),
            Boolean => text.parse::<bool>().ok().map(Self::number),
            Integer | Float | Decimal(_) if !is_number(text) => None,
            Integer => text.parse::<i64>().ok().map(Self::number),
            Float => text.parse().ok().map(Self::float).filter(|it| *it != Self::NEGATIVE_ZERO),
            // With an exponent, the constant is a float, to which the column would be converted.
            Decimal(_) if text.contains(['e', 'E']) => None,
            Decimal(decimal) => decimal.parse(text).ok().map(Self::Number),
            Date => date::parse(text).map(Self::number),
            Timestamp => {
                let micros = instant::parse(text)?.instant.as_micros();
                let nanos = string_to_timestamp_nanos(text).ok()?;
                (micros.checked_mul(1_000)? == nanos).then(|| Self::number(micros))
            }
        }
    }

    pub(super) fn number(value: impl Into<i128>) -> Self {
        Self::Number(value.into())
    }

    pub(super) fn float(value: f64) -> Self {
        let magnitude = i128::from(value.abs().to_bits());
        Self::Number(if value.is_sign_positive() { magnitude } else { !magnitude })
    }

    pub(super) fn as_number<T: TryFrom<i128>>(&self) -> Option<T> {
        let Self::Number(number) = self else { return None };
        T::try_from(*number).ok()
    }

    pub(super) fn as_boolean(&self) -> Option<bool> {
        self.as_number::<u8>().map(|number| number != 0)
    }

    pub(super) fn as_float(&self) -> Option<f64> {
        let bits: i64 = self.as_number()?;
        let magnitude = f64::from_bits(bits.max(!bits).unsigned_abs());
        Some(if bits < 0 { -magnitude } else { magnitude })
    }

    pub(super) fn as_text(&self) -> Option<&str> {
        let Self::Text(text) = self else { return None };
        Some(text)
    }

    /// The memory that the value takes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.as_text().map_or(0, str::len)
    }

    pub(super) fn encode(&self, to: &mut Writer<'_>) {
        match self {
            Self::Null => to.put_u8(0),
            Self::Number(number) => {
                to.put_u8(1);
                to.put_array(&number.to_le_bytes());
            }
            Self::Text(text) => {
                to.put_u8(2);
                to.put_bytes(text.as_bytes());
            }
        }
    }

    pub(super) fn decode(from: &mut Reader) -> Result<Self, DecodeError> {
        match from.take_u8()? {
            0 => Ok(Self::Null),
            1 => Ok(Self::Number(i128::from_le_bytes(from.take_array()?))),
            2 => Ok(Self::Text(from.take_text()?)),
            tag => Err(from.unknown("value", tag)),
        }
    }
}

/// Collects the values of a column.
pub(super) fn array<'a>(
    column_type: ColumnType,
    values: impl Iterator<Item = &'a Datum>,
) -> ArrayRef {
    match column_type {
        ColumnType::Boolean => {
            Arc::new(BooleanArray::from(values.map(Datum::as_boolean).collect::<Vec<_>>()))
        }
        ColumnType::Integer => Arc::new(Int64Array::from_iter(values.map(Datum::as_number::<i64>))),
        ColumnType::Float => Arc::new(Float64Array::from_iter(values.map(Datum::as_float))),
        ColumnType::Timestamp => {
            Arc::new(TimestampMicrosecondArray::from_iter(values.map(Datum::as_number::<i64>)))
        }
        ColumnType::Date => Arc::new(Date32Array::from_iter(values.map(Datum::as_number::<i32>))),
        ColumnType::Decimal(decimal) => {
            let units = Decimal128Array::from_iter(values.map(Datum::as_number::<i128>));
            Arc::new(units.with_data_type(decimal_type(decimal)))
        }
        ColumnType::Text | ColumnType::Json => {
            Arc::new(StringArray::from_iter(values.map(Datum::as_text)))
        }
    }
}
