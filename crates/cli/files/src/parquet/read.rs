//! Reads the rows of a Parquet file as JSON values.

use std::io::{self, BufReader, Read, Write};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::UInt64Type;
use arrow_array::{Array, ArrayRef, Int64Array};
use arrow_json::writer::{EncoderOptions, make_encoder};
use arrow_schema::{DataType, Field, FieldRef, Schema, TimeUnit};
use breccia_types::{Column, ColumnType, DecimalType};
use bytes::Bytes;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};
use parquet::arrow::parquet_to_arrow_schema;
use parquet::basic::{Compression, ConvertedType, LogicalType, Type as Physical};
use parquet::file::metadata::ParquetMetaData;
use parquet::file::reader::{ChunkReader, Length};
use parquet::schema::types::SchemaDescriptor;
use serde_json::value::RawValue;

use super::encode::Encoders;
use super::hints::{self, RangeIndex};
use super::{DEFINITION, JSON_COLUMNS};
use crate::Blob;

const MAGIC: &[u8] = b"PAR1";
/// The magic bytes of a file whose footer is encrypted.
const ENCRYPTED_MAGIC: &[u8] = b"PARE";
/// The approximate size of the rows that are decoded at a time.
const BATCH_BYTES: i64 = 4 << 20;
const BATCH_ROWS_MAX: i64 = 4_096;
/// The type that holds every duration as seconds.
const SECONDS: Option<DecimalType> = DecimalType::new(28, 9);

/// Converts binary values, which may or may not be text, to text.
type ToText = fn(&[u8]) -> std::borrow::Cow<'_, str>;

/// A Parquet file that is being read.
pub struct Reader {
    batches: ParquetRecordBatchReader,
    columns: Vec<ColumnReader>,
    /// The source of the last column, if the file does not store its values.
    index: Option<RangeIndex>,
    to_text: ToText,
    rows: u64,
    definition: Option<String>,
    /// The number of rows of the current batch, and the index of the next one.
    batch_rows: usize,
    next: usize,
}

struct ColumnReader {
    column: Column,
    form: Form,
    has_values: bool,
    /// The field to which the values are cast for the encoders.
    field: FieldRef,
    encoders: Arc<Encoders>,
    /// The values of the current batch as JSON, and the offset at which each ends.
    json: Vec<u8>,
    ends: Vec<usize>,
}

/// The annotations that the Arrow type of a column does not show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Plain,
    Json,
    Uuid,
    /// Intervals, at any depth.
    Intervals,
}

/// Whether a file starts like a Parquet file.
///
/// # Errors
/// If the file cannot be read.
pub fn is_parquet(blob: &Blob) -> io::Result<bool> {
    // A text file can start with these letters too, but a control character does not follow them.
    let mut first = Vec::new();
    blob.at(0).take(64).read_to_end(&mut first)?;
    let is_binary = first.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
    Ok(is_binary && (first.starts_with(MAGIC) || first.starts_with(ENCRYPTED_MAGIC)))
}

impl Reader {
    /// Reads the footer of a file.
    ///
    /// # Errors
    /// If the file is truncated, damaged or encrypted, or uses an unsupported compression.
    pub fn open(blob: &Blob, to_text: ToText) -> io::Result<Self> {
        let encrypted = || io::Error::other("the Parquet file is encrypted: decrypt it first");
        if blob.has_at(0, ENCRYPTED_MAGIC)? {
            return Err(encrypted());
        }
        if !blob.has_at(0, MAGIC)? {
            return Err(io::Error::other("the file is not in Parquet format"));
        }
        if !blob.has_at(blob.length().saturating_sub(4).max(4), MAGIC)? {
            return Err(io::Error::other("the Parquet file is truncated: its footer is missing"));
        }
        // Without the writer's Arrow schema, each Parquet type has one Arrow type.
        let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
        let mut plain = ArrowReaderMetadata::load(blob, options.clone()).map_err(damaged)?;
        let metadata = Arc::clone(plain.metadata());
        if has_encrypted_columns(blob)? {
            return Err(encrypted());
        }
        check_compression(&metadata)?;
        let (forms, root) = (forms(&metadata), plain.parquet_schema().root_schema_ptr());
        if forms.contains(&Form::Intervals) {
            let schema = SchemaDescriptor::new(hints::with_raw_intervals(&root).map_err(damaged)?);
            let options = options.clone().with_parquet_schema(Arc::new(schema));
            plain = ArrowReaderMetadata::load(blob, options).map_err(damaged)?;
        }
        let leaves = metadata.file_metadata().schema_descr().columns();
        // Spark's INT96 timestamps overflow as nanoseconds after the year 2262.
        let has_int96 = leaves.iter().any(|leaf| leaf.physical_type() == Physical::INT96);
        let file = if has_int96 {
            let fields = plain.schema().fields().iter().map(|it| mapped(it, &in_microseconds));
            let options = options.with_schema(Arc::new(Schema::new(fields.collect::<Vec<_>>())));
            ArrowReaderMetadata::try_new(Arc::clone(plain.metadata()), options).map_err(damaged)?
        } else {
            plain
        };
        let index = RangeIndex::of(metadata.file_metadata());
        let columns = column_readers(&file, forms, index.as_ref());
        let row_bytes =
            metadata.row_groups().iter().map(|it| it.total_byte_size() / it.num_rows().max(1));
        let batch_rows =
            (BATCH_BYTES / row_bytes.max().unwrap_or(1).max(1)).clamp(1, BATCH_ROWS_MAX);
        let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(blob.at(0), file);
        let batches = builder.with_batch_size(batch_rows.try_into().unwrap_or(1)).build();
        let rows = metadata.file_metadata().num_rows().try_into().unwrap_or(0);
        let mut pairs = metadata.file_metadata().key_value_metadata().into_iter().flatten();
        Ok(Self {
            definition: pairs.find(|it| it.key == DEFINITION).and_then(|it| it.value.clone()),
            batches: batches.map_err(damaged)?,
            columns,
            index,
            to_text,
            rows,
            batch_rows: 0,
            next: 0,
        })
    }

    /// Returns the number of rows in the file.
    #[must_use]
    pub const fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the definition of the table, if the file is an export that has one.
    #[must_use]
    pub fn definition(&self) -> Option<&str> {
        self.definition.as_deref()
    }

    /// Returns the names of all columns.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.columns.iter().map(|it| it.column.name.clone()).collect()
    }

    /// Returns the columns as far as they have been read. A column of the null type is omitted.
    pub fn columns(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|it| it.has_values).map(|it| &it.column)
    }

    /// Describes the values that were read in another form than the file has.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.columns.iter().flat_map(|it| it.encoders.notes(&it.column.name))
    }

    /// Returns the JSON value of each column of the next row, or `None` at the end.
    ///
    /// # Errors
    /// If the file is damaged.
    pub fn next_row(&mut self) -> io::Result<Option<Vec<&[u8]>>> {
        while self.next == self.batch_rows {
            let Some(batch) = self.batches.next().transpose().map_err(damaged)? else {
                return Ok(None);
            };
            let index = self.index.as_mut().map(|RangeIndex { next, step, .. }| -> ArrayRef {
                let advance = |_| std::mem::replace(next, next.saturating_add(*step));
                Arc::new(Int64Array::from_iter_values((0..batch.num_rows()).map(advance)))
            });
            for (column, values) in
                self.columns.iter_mut().zip(batch.columns().iter().chain(&index))
            {
                column.convert(values, self.to_text)?;
            }
            (self.batch_rows, self.next) = (batch.num_rows(), 0);
        }
        let row = self.next;
        self.next += 1;
        Ok(Some(self.columns.iter().map(|column| column.value(row)).collect()))
    }
}

fn column_readers(
    file: &ArrowReaderMetadata,
    forms: Vec<Form>,
    index: Option<&RangeIndex>,
) -> Vec<ColumnReader> {
    let pairs = file.metadata().file_metadata().key_value_metadata();
    let written = parquet_to_arrow_schema(file.parquet_schema(), pairs);
    let written = written.as_ref().unwrap_or(file.schema());
    let fields = file.schema().fields().iter().zip(written.fields()).zip(forms);
    let stored = fields.map(|((field, written), form)| ColumnReader::new(field, written, form));
    let index = index.map(|index| Arc::new(Field::new(&index.name, DataType::Int64, false)));
    stored.chain(index.map(|field| ColumnReader::new(&field, &field, Form::Plain))).collect()
}

impl ColumnReader {
    /// `written` is the field in the Arrow schema of the program that wrote the file.
    fn new(field: &FieldRef, written: &Field, form: Form) -> Self {
        let mut frequency = hints::period_frequency(written);
        let days =
            frequency.take_if(|it| it == "D").map(|_| Field::new("", DataType::Date32, true));
        let field = mapped(&hints::with_units(field, days.as_ref().unwrap_or(written)), &encodable);
        let encoders = Arc::new(Encoders::new(form == Form::Intervals, frequency));
        let column_type = match field.data_type() {
            _ if form == Form::Json => ColumnType::Json,
            DataType::Boolean => ColumnType::Boolean,
            DataType::Int64 if encoders.period().is_some() => ColumnType::Text,
            DataType::Duration(_) => SECONDS.map_or(ColumnType::Float, ColumnType::Decimal),
            DataType::Date32 => ColumnType::Date,
            DataType::Date64 | DataType::Timestamp(..) => ColumnType::Timestamp,
            integer if integer.is_integer() => ColumnType::Integer,
            float if float.is_floating() => ColumnType::Float,
            nested if nested.is_nested() => ColumnType::Json,
            other => decimal_of(other).map_or(ColumnType::Text, ColumnType::Decimal),
        };
        let column = Column { name: field.name().clone(), column_type, nullable: false };
        let has_values = !field.data_type().is_null();
        Self { column, form, has_values, field, encoders, json: Vec::new(), ends: Vec::new() }
    }

    fn convert(&mut self, values: &ArrayRef, to_text: ToText) -> io::Result<()> {
        let unsupported = |error| {
            io::Error::other(format!("cannot convert the column {:?}: {error}", self.column.name))
        };
        let to = match values.data_type() {
            DataType::FixedSizeBinary(_) if self.form != Form::Intervals => &DataType::Binary,
            DataType::Decimal256(..) if self.column.column_type == ColumnType::Text => {
                &DataType::Utf8
            }
            _ => self.field.data_type(),
        };
        let values = arrow_cast::cast(values, to).map_err(unsupported)?;
        let options = EncoderOptions::default().with_explicit_nulls(true);
        let options = options.with_encoder_factory(self.encoders.clone());
        let mut encoder = make_encoder(&self.field, &values, &options).map_err(unsupported)?;
        let unsigned = values.as_primitive_opt::<UInt64Type>().into_iter().flatten().flatten();
        if unsigned.max().is_some_and(|most| i64::try_from(most).is_err()) {
            self.column.column_type =
                DecimalType::new(20, 0).map_or(ColumnType::Float, ColumnType::Decimal);
        }
        let (texts, binaries) = (values.as_string_opt::<i32>(), values.as_binary_opt::<i32>());
        self.json.clear();
        self.ends.clear();
        for row in 0..values.len() {
            let (start, is_null) = (self.json.len(), !self.has_values || encoder.is_null(row));
            match (self.form, texts, binaries) {
                _ if is_null => self.json.extend_from_slice(b"null"),
                (Form::Json, Some(texts), _) if let Some(json) = on_one_line(texts.value(row)) => {
                    self.json.extend_from_slice(json.as_bytes());
                }
                (Form::Uuid, _, Some(binaries)) => write_uuid(&mut self.json, binaries.value(row))?,
                (.., Some(binaries)) => {
                    serde_json::to_writer(&mut self.json, &to_text(binaries.value(row)))?
                }
                _ => encoder.encode(row, &mut self.json),
            }
            if self.json.get(start..) == Some(b"null") {
                self.column.nullable = true;
            }
            self.ends.push(self.json.len());
        }
        Ok(())
    }

    fn value(&self, row: usize) -> &[u8] {
        let end_of = |row: Option<usize>| row.and_then(|row| self.ends.get(row)).copied();
        let range = end_of(row.checked_sub(1)).unwrap_or(0)..end_of(Some(row)).unwrap_or(0);
        self.json.get(range).unwrap_or(b"null")
    }
}

/// Returns valid JSON without its line breaks, which can only stand between tokens.
fn on_one_line(text: &str) -> Option<String> {
    serde_json::from_str::<&RawValue>(text).ok().map(|json| json.get().replace(['\n', '\r'], " "))
}

fn write_uuid(out: &mut Vec<u8>, bytes: &[u8]) -> io::Result<()> {
    out.push(b'"');
    for (at, byte) in bytes.iter().enumerate() {
        write!(out, "{}{byte:02x}", if matches!(at, 4 | 6 | 8 | 10) { "-" } else { "" })?;
    }
    out.write_all(b"\"")
}

fn decimal_of(data_type: &DataType) -> Option<DecimalType> {
    use DataType::{Decimal32, Decimal64, Decimal128, Decimal256};
    let (Decimal32(precision, scale)
    | Decimal64(precision, scale)
    | Decimal128(precision, scale)
    | Decimal256(precision, scale)) = data_type
    else {
        return None;
    };
    DecimalType::new(*precision, (*scale).try_into().ok()?)
}

/// Returns the form of each top-level column.
fn forms(metadata: &ParquetMetaData) -> Vec<Form> {
    let file = metadata.file_metadata();
    let listed = file.key_value_metadata().into_iter().flatten().find(|it| it.key == JSON_COLUMNS);
    let listed = listed.and_then(|it| serde_json::from_str::<Vec<String>>(it.value.as_ref()?).ok());
    let fields = file.schema().get_fields().iter().map(|field| {
        let info = field.get_basic_info();
        match info.logical_type_ref() {
            Some(LogicalType::Uuid) => Form::Uuid,
            _ if hints::has_intervals(field) => Form::Intervals,
            _ if info.converted_type() == ConvertedType::JSON => Form::Json,
            _ if listed.iter().flatten().any(|name| name == field.name()) => Form::Json,
            _ => Form::Plain,
        }
    });
    fields.collect()
}

/// Whether a file with a readable footer has encrypted columns. Such a footer is followed by a
/// signature, so it does not end with the zero byte that ends a Thrift structure, except by chance.
fn has_encrypted_columns(blob: &Blob) -> io::Result<bool> {
    blob.has_at(blob.length().saturating_sub(9), &[0]).map(|is_unsigned| !is_unsigned)
}

fn check_compression(metadata: &ParquetMetaData) -> io::Result<()> {
    let mut chunks = metadata.row_groups().iter().flat_map(|group| group.columns());
    let unsupported = chunks.find_map(|chunk| match chunk.compression() {
        Compression::BROTLI(_) => Some("Brotli"),
        Compression::LZO => Some("LZO"),
        _ => None,
    });
    unsupported.map_or(Ok(()), |name| {
        Err(io::Error::other(format!(
            "the Parquet file is compressed with {name}: write it with Snappy, zstd, gzip or LZ4"
        )))
    })
}

/// Returns a field in which `map` has replaced the type of every leaf. The second argument of `map`
/// says whether the leaf is the key of a map.
fn mapped(field: &FieldRef, map: &dyn Fn(&DataType, bool) -> DataType) -> FieldRef {
    let with_type = |field: &FieldRef, to| Arc::new(field.as_ref().clone().with_data_type(to));
    let data_type = match field.data_type() {
        DataType::List(item) => DataType::List(mapped(item, map)),
        DataType::Struct(fields) => {
            DataType::Struct(fields.iter().map(|it| mapped(it, map)).collect())
        }
        DataType::Map(entry, is_sorted)
            if let DataType::Struct(pair) = entry.data_type()
                && let [key, value] = &pair[..] =>
        {
            let pair = vec![with_type(key, map(key.data_type(), true)), mapped(value, map)];
            DataType::Map(with_type(entry, DataType::Struct(pair.into())), *is_sorted)
        }
        leaf => map(leaf, false),
    };
    with_type(field, data_type)
}

fn in_microseconds(data_type: &DataType, _: bool) -> DataType {
    match data_type {
        DataType::Timestamp(TimeUnit::Nanosecond, None) => {
            DataType::Timestamp(TimeUnit::Microsecond, None)
        }
        other => other.clone(),
    }
}

/// Returns the type to which a leaf is cast for the JSON encoder.
fn encodable(data_type: &DataType, is_key: bool) -> DataType {
    match data_type {
        _ if is_key => DataType::Utf8,
        // The only zone in Parquet is UTC, whose name the encoder may not know.
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some("+00:00".into())),
        other => other.clone(),
    }
}

fn damaged(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("the Parquet file is damaged or unsupported: {error}"))
}

impl Length for Blob {
    fn len(&self) -> u64 {
        self.length()
    }
}

impl ChunkReader for Blob {
    type T = BufReader<Self>;

    fn get_read(&self, start: u64) -> parquet::errors::Result<Self::T> {
        Ok(BufReader::new(self.at(start)))
    }

    fn get_bytes(&self, start: u64, length: usize) -> parquet::errors::Result<Bytes> {
        if start.saturating_add(length as u64) > self.length() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let mut bytes = vec![0; length];
        self.at(start).read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}
