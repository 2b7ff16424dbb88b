//! Restores the types that values lose in a data frame, for columns that the table already has.

use breccia_client::ColumnType;
use breccia_transfer::exported::parquet::text_of;
use breccia_transfer::field::whole;
use serde_json::value::RawValue;

/// The conversion of one column.
pub(super) enum Restore {
    /// Floats for an integer column, which is how pandas stores integers with nulls.
    Integers { has_others: bool },
    /// Text for a JSON column, which is how a query returns arrays and objects.
    Nested { count: u64 },
}

impl Restore {
    pub(super) const fn of(in_file: ColumnType, in_table: ColumnType) -> Option<Self> {
        match (in_file, in_table) {
            (ColumnType::Float, ColumnType::Integer) => Some(Self::Integers { has_others: false }),
            (ColumnType::Text, ColumnType::Json) => Some(Self::Nested { count: 0 }),
            _ => None,
        }
    }

    /// Returns the JSON that must replace a value, if any.
    pub(super) fn convert(&mut self, json: &[u8]) -> Option<Vec<u8>> {
        let text = text_of(json)?;
        match self {
            Self::Integers { has_others } => {
                let digits = whole(&text);
                *has_others |= digits.is_none();
                digits.map(Vec::from)
            }
            Self::Nested { count } if text.starts_with(['[', '{']) => {
                let nested: &RawValue = serde_json::from_str(&text).ok()?;
                *count += 1;
                Some(nested.get().replace(['\n', '\r'], " ").into())
            }
            Self::Nested { .. } => None,
        }
    }

    /// The type of the values so far.
    pub(super) const fn column_type(&self) -> ColumnType {
        match self {
            Self::Integers { has_others: false } => ColumnType::Integer,
            Self::Integers { has_others: true } => ColumnType::Float,
            Self::Nested { .. } => ColumnType::Json,
        }
    }

    pub(super) fn note(&self, column: &str) -> Option<String> {
        let Self::Nested { count } = self else { return None };
        Some(format!(
            "column {column} is json, but the file has text: arrays and objects are parsed \
             ({count} in total), and any other values are stored as strings"
        ))
    }
}
