//! The columns that a table declares for its JSON values.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::decimal::{DecimalType, PRECISION_MAX};

/// A column of a table's JSON values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// The JSON member's name.
    pub name: String,
    /// The type that all present values share.
    pub column_type: ColumnType,
    /// Whether an import found rows without a value. This is not a constraint.
    pub nullable: bool,
}

/// The type of a column. Its text and JSON form is its name, such as `float` or `decimal(15,2)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum ColumnType {
    /// `true` or `false`.
    Boolean,
    /// A 64-bit integer.
    Integer,
    /// A 64-bit floating-point number.
    Float,
    /// An RFC 3339 timestamp, or a date with a time.
    Timestamp,
    /// Text.
    Text,
    /// Arrays, objects, or mixed types.
    Json,
    /// A calendar date, as a string such as `2026-02-01`.
    Date,
    /// An exact number with a fixed number of decimal places, as a JSON number or a string.
    Decimal(DecimalType),
}

/// The text is not the name of a [`ColumnType`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "{0:?} is not a valid column type: use one of boolean, integer, float, timestamp, text, json, \
     date, or decimal(P,S) for numbers with P digits (at most {PRECISION_MAX}), of which S follow \
     the decimal point"
)]
pub struct ColumnTypeError(String);

impl ColumnType {
    /// Returns the closest type that every release supports.
    #[must_use]
    pub const fn basic(self) -> Self {
        match self {
            Self::Date => Self::Text,
            Self::Decimal(_) => Self::Float,
            other => other,
        }
    }
}

impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Float => "float",
            Self::Timestamp => "timestamp",
            Self::Text => "text",
            Self::Json => "json",
            Self::Date => "date",
            Self::Decimal(decimal) => return decimal.fmt(f),
        })
    }
}

impl FromStr for ColumnType {
    type Err = ColumnTypeError;

    fn from_str(text: &str) -> Result<Self, ColumnTypeError> {
        use ColumnType::{Boolean, Date, Float, Integer, Json, Text, Timestamp};
        let mut simple = [Boolean, Integer, Float, Timestamp, Text, Json, Date].into_iter();
        let decimal = || {
            let arguments = text.strip_prefix("decimal(")?.strip_suffix(')')?;
            let (precision, scale) = arguments.split_once(',').unwrap_or((arguments, "0"));
            DecimalType::new(precision.trim().parse().ok()?, scale.trim().parse().ok()?)
        };
        let found = simple.find(|it| it.to_string() == text);
        found.or_else(|| decimal().map(Self::Decimal)).ok_or_else(|| ColumnTypeError(text.into()))
    }
}

impl From<ColumnType> for String {
    fn from(column_type: ColumnType) -> Self {
        column_type.to_string()
    }
}

impl TryFrom<String> for ColumnType {
    type Error = ColumnTypeError;

    fn try_from(text: String) -> Result<Self, ColumnTypeError> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_is_parsed_from_its_name() {
        for name in ["boolean", "integer", "float", "timestamp", "text", "json", "date"] {
            assert_eq!(name.parse::<ColumnType>().expect("a type").to_string(), name);
        }
        for (text, name) in [("decimal(15, 2)", "decimal(15,2)"), ("decimal(38)", "decimal(38,0)")]
        {
            assert_eq!(text.parse::<ColumnType>().expect("a type").to_string(), name);
        }
        for text in
            ["", "decimal", "decimal(0,0)", "decimal(39,2)", "decimal(2,3)", "decimal(5,-1)"]
        {
            assert!(text.parse::<ColumnType>().is_err(), "{text}");
        }
    }
}
