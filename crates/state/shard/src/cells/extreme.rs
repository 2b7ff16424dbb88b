//! Reads the values of typed tables that untyped ones cannot have.

use breccia_schema::{Type, Value, parse_extreme};
use breccia_types::ColumnType;

use super::Cell;

/// Reads NaN, an infinity or a distant date. Infinite dates are the ends of their integer type.
#[cold]
pub(super) fn extreme(content: &str, column_type: ColumnType) -> Option<Cell> {
    let ty = match column_type {
        ColumnType::Float => Type::FLOAT8,
        ColumnType::Date => Type::DATE,
        ColumnType::Timestamp if content.contains('Z') => Type::TIMESTAMPTZ,
        ColumnType::Timestamp => Type::TIMESTAMP,
        _ => return None,
    };
    match parse_extreme(content, ty)? {
        // A NaN sorts last only if it is positive.
        Value::Float(number) if number.is_nan() => Some(Cell::Float(number.abs())),
        Value::Float(number) => Some(Cell::Float(number)),
        Value::Date(date) => Some(Cell::Date(date.to_unix().unwrap_or(date.0))),
        Value::Timestamp(time) => Some(Cell::Instant(time.to_unix().unwrap_or(time.0))),
        _ => None,
    }
}
