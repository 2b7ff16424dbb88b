//! A typed value that does not depend on the reader of its row.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// A value in the declared type of a column: from a row, or from a condition on the column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Scalar<'v> {
    /// No value.
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Float(#[serde(with = "as_bits")] f64),
    /// A timestamp, in microseconds since 1970.
    Instant(i64),
    /// A date, in days since 1970.
    Date(i32),
    /// A decimal, in units of the column's last decimal place.
    Decimal(i128),
    /// Text.
    Text(Cow<'v, str>),
}

impl Scalar<'_> {
    /// Copies any borrowed text.
    #[must_use]
    pub fn into_owned(self) -> Scalar<'static> {
        match self {
            Self::Null => Scalar::Null,
            Self::Boolean(value) => Scalar::Boolean(value),
            Self::Integer(value) => Scalar::Integer(value),
            Self::Float(value) => Scalar::Float(value),
            Self::Instant(micros) => Scalar::Instant(micros),
            Self::Date(days) => Scalar::Date(days),
            Self::Decimal(units) => Scalar::Decimal(units),
            Self::Text(text) => Scalar::Text(Cow::Owned(text.into_owned())),
        }
    }
}

/// Serializes a float as its bits, because JSON has no NaN and no infinities.
mod as_bits {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &f64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(value.to_bits())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
        u64::deserialize(from).map(f64::from_bits)
    }
}
