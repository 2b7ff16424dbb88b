//! Writes rows to a Parquet file that Spark, DuckDB and pyarrow can read.

use std::borrow::Cow;
use std::io::{self, Write};
use std::sync::Arc;

use arrow_array::builder::{
    BooleanBuilder, Date32Builder, Decimal128Builder, Float64Builder, Int64Builder, StringBuilder,
    TimestampMicrosecondBuilder,
};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use breccia_types::{ColumnType, date, instant};
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::metadata::KeyValue;
use parquet::file::properties::WriterProperties;
use serde_json::value::RawValue;

use super::{DEFINITION, JSON_COLUMNS};

/// The size and the number of rows after which the collected rows are encoded.
const BATCH_BYTES: usize = 8 << 20;
const BATCH_ROWS: usize = 8_192;
/// The encoded size of a row group, which is held in memory until it is complete.
const ROW_GROUP_BYTES: usize = 64 << 20;

/// The name and type of a column.
pub type FieldType = (String, ColumnType);

/// The value of a column in one row.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum Cell<'a> {
    /// No value.
    #[default]
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer, or a timestamp in microseconds since 1970.
    Integer(i64),
    /// A float.
    Float(f64),
    /// A date in days since 1970.
    Date(i32),
    /// A decimal in units of its last decimal place.
    Decimal(i128),
    /// Text, or JSON text.
    Text(Cow<'a, str>),
}

impl<'a> Cell<'a> {
    /// Converts a JSON value. Returns `None` if it is not of this type.
    #[must_use]
    pub fn of_json(value: &'a RawValue, column_type: ColumnType) -> Option<Self> {
        let json = value.get();
        let text = || match json.strip_prefix('"')?.strip_suffix('"')? {
            plain if !plain.contains('\\') => Some(Cow::Borrowed(plain)),
            _ => serde_json::from_str::<String>(json).ok().map(Cow::Owned),
        };
        Some(match column_type {
            _ if json == "null" => Self::Null,
            ColumnType::Boolean => Self::Boolean(json.parse().ok()?),
            ColumnType::Integer => Self::Integer(json.parse().ok()?),
            ColumnType::Float => Self::Float(json.parse().ok().filter(|it: &f64| it.is_finite())?),
            ColumnType::Timestamp => Self::Integer(instant::parse(&text()?)?.instant.as_micros()),
            ColumnType::Date => Self::Date(date::parse(&text()?)?),
            ColumnType::Decimal(decimal) => {
                Self::Decimal(decimal.parse(text().as_deref().unwrap_or(json)).ok()?)
            }
            ColumnType::Text => Self::Text(text()?),
            ColumnType::Json => Self::Text(json.into()),
        })
    }
}

/// A Parquet file that is being written.
pub struct Writer<W: Write + Send> {
    file: ArrowWriter<W>,
    schema: SchemaRef,
    builders: Vec<Builder>,
    rows: usize,
    text_bytes: usize,
}

enum Builder {
    Boolean(BooleanBuilder),
    Integer(Int64Builder),
    Float(Float64Builder),
    Timestamp(TimestampMicrosecondBuilder),
    Date(Date32Builder),
    Decimal(Decimal128Builder),
    Text(StringBuilder),
}

impl<W: Write + Send> Writer<W> {
    /// Starts a file with these columns, compressed with zstd.
    ///
    /// # Errors
    /// If `out` cannot be written.
    pub fn new(out: W, columns: &[FieldType]) -> io::Result<Self> {
        let mut builders: Vec<_> = columns.iter().map(|(_, it)| Builder::new(*it)).collect();
        let fields = columns.iter().zip(&mut builders).map(|((name, _), builder)| {
            Field::new(name, builder.finish().data_type().clone(), true)
        });
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let json = columns.iter().filter(|(_, it)| *it == ColumnType::Json).map(|(name, _)| name);
        let json =
            KeyValue::new(JSON_COLUMNS.into(), serde_json::to_string(&json.collect::<Vec<_>>())?);
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_max_row_group_bytes(Some(ROW_GROUP_BYTES))
            .set_key_value_metadata(Some(vec![json]));
        let file = ArrowWriter::try_new(out, Arc::clone(&schema), Some(properties.build()));
        Ok(Self { file: file.map_err(failed)?, schema, builders, rows: 0, text_bytes: 0 })
    }

    /// Adds the definition of the exported table to the file's metadata.
    pub fn set_definition(&mut self, json: String) {
        self.file.append_key_value_metadata(KeyValue::new(DEFINITION.into(), json));
    }

    /// Adds a row, which has a cell of the right type for each column.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn write(&mut self, cells: &[Cell<'_>]) -> io::Result<()> {
        for (builder, cell) in self.builders.iter_mut().zip(cells) {
            self.text_bytes += if let Cell::Text(text) = cell { text.len() } else { 0 };
            builder.append(cell);
        }
        self.rows += 1;
        match self.rows >= BATCH_ROWS || self.text_bytes >= BATCH_BYTES {
            true => self.encode(),
            false => Ok(()),
        }
    }

    /// Returns the number of bytes that have been written to the output.
    #[must_use]
    pub fn bytes_written(&self) -> usize {
        self.file.bytes_written()
    }

    /// Writes the remaining rows and the footer, and returns the output.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn finish(mut self) -> io::Result<W> {
        self.encode()?;
        self.file.into_inner().map_err(failed)
    }

    fn encode(&mut self) -> io::Result<()> {
        (self.rows, self.text_bytes) = (0, 0);
        let columns = self.builders.iter_mut().map(Builder::finish).collect();
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns);
        self.file.write(&batch.map_err(io::Error::other)?).map_err(failed)
    }
}

/// Keeps the kind of an error of the output, so that a closed pipe is recognized.
fn failed(error: parquet::errors::ParquetError) -> io::Error {
    match error {
        parquet::errors::ParquetError::External(cause) => {
            cause.downcast::<io::Error>().map_or_else(io::Error::other, |cause| *cause)
        }
        other => io::Error::other(other),
    }
}

impl Builder {
    fn new(column_type: ColumnType) -> Self {
        match column_type {
            ColumnType::Boolean => Self::Boolean(BooleanBuilder::new()),
            ColumnType::Integer => Self::Integer(Int64Builder::new()),
            ColumnType::Float => Self::Float(Float64Builder::new()),
            // Spark rejects nanoseconds.
            ColumnType::Timestamp => {
                Self::Timestamp(TimestampMicrosecondBuilder::new().with_timezone("UTC"))
            }
            ColumnType::Date => Self::Date(Date32Builder::new()),
            ColumnType::Decimal(decimal) => {
                let data_type =
                    DataType::Decimal128(decimal.precision(), decimal.scale().cast_signed());
                Self::Decimal(Decimal128Builder::new().with_data_type(data_type))
            }
            ColumnType::Text | ColumnType::Json => Self::Text(StringBuilder::new()),
        }
    }

    fn append(&mut self, cell: &Cell<'_>) {
        match (self, cell) {
            (Self::Boolean(to), Cell::Boolean(value)) => to.append_value(*value),
            (Self::Boolean(to), _) => to.append_null(),
            (Self::Integer(to), Cell::Integer(value)) => to.append_value(*value),
            (Self::Integer(to), _) => to.append_null(),
            (Self::Float(to), Cell::Float(value)) => to.append_value(*value),
            (Self::Float(to), _) => to.append_null(),
            (Self::Timestamp(to), Cell::Integer(value)) => to.append_value(*value),
            (Self::Timestamp(to), _) => to.append_null(),
            (Self::Date(to), Cell::Date(value)) => to.append_value(*value),
            (Self::Date(to), _) => to.append_null(),
            (Self::Decimal(to), Cell::Decimal(value)) => to.append_value(*value),
            (Self::Decimal(to), _) => to.append_null(),
            (Self::Text(to), Cell::Text(value)) => to.append_value(value),
            (Self::Text(to), _) => to.append_null(),
        }
    }

    fn finish(&mut self) -> ArrayRef {
        match self {
            Self::Boolean(builder) => Arc::new(builder.finish()),
            Self::Integer(builder) => Arc::new(builder.finish()),
            Self::Float(builder) => Arc::new(builder.finish()),
            Self::Timestamp(builder) => Arc::new(builder.finish()),
            Self::Date(builder) => Arc::new(builder.finish()),
            Self::Decimal(builder) => Arc::new(builder.finish()),
            Self::Text(builder) => Arc::new(builder.finish()),
        }
    }
}
