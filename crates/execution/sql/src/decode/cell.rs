//! Appends the values of columns to arrays.

use std::sync::Arc;

use breccia_shard::cells::Cell;
use breccia_types::ColumnType;
use datafusion::arrow::array::{
    ArrayRef, BinaryBuilder, BooleanBuilder, Date32Builder, Decimal128Builder, Float64Builder,
    Int64Builder, StringBuilder, TimestampMicrosecondBuilder,
};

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

impl Builder {
    /// Reserves nothing, because the cache keeps the spare capacity of each column of each shard.
    pub(super) fn new(column_type: ColumnType) -> Self {
        match column_type {
            ColumnType::Boolean => Self::Boolean(BooleanBuilder::with_capacity(0)),
            ColumnType::Integer => Self::Integer(Int64Builder::with_capacity(0)),
            ColumnType::Float => Self::Float(Float64Builder::with_capacity(0)),
            ColumnType::Timestamp => Self::Instant(TimestampMicrosecondBuilder::with_capacity(0)),
            ColumnType::Date => Self::Date(Date32Builder::with_capacity(0)),
            ColumnType::Decimal(decimal) => Self::Decimal(
                Decimal128Builder::with_capacity(0).with_data_type(decimal_type(decimal)),
            ),
            ColumnType::Text | ColumnType::Json => Self::Text(StringBuilder::with_capacity(0, 0)),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_of_few_rows_takes_little_memory() {
        for column_type in [ColumnType::Integer, ColumnType::Timestamp, ColumnType::Text] {
            let mut builder = Builder::new(column_type);
            (0..25).for_each(|_| builder.append(Cell::Null, &[]));
            assert!(builder.finish().get_array_memory_size() < 1 << 10, "{column_type:?}");
        }
    }
}
