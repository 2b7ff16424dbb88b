//! The types, fields and constants of a fragment.
//!
//! ```text
//! type      tag | fields of that type
//! field     name | type | is nullable | pairs of metadata
//! constant  0 | 64-bit integer,  1 | text,  or  2 | array with one item
//! array     type | length | offset | optional null bits | buffers | child arrays
//! ```
//!
//! The buffers are those of Arrow's columnar format, and are validated when they are read.

use std::sync::Arc;

use breccia_types::wire::{Reader, Writer};
use datafusion::arrow::array::{ArrayData, make_array};
use datafusion::arrow::buffer::{BooleanBuffer, Buffer, NullBuffer};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, IntervalUnit, TimeUnit};
use datafusion::common::ScalarValue;

use super::{Result, inexpressible, invalid};

/// Types and arrays are read recursively.
const NESTING_MAX: usize = 64;

/// The types without fields. The tag of each is its position.
static PLAIN: [DataType; 32] = [
    DataType::Null,
    DataType::Boolean,
    DataType::Int8,
    DataType::Int16,
    DataType::Int32,
    DataType::Int64,
    DataType::UInt8,
    DataType::UInt16,
    DataType::UInt32,
    DataType::UInt64,
    DataType::Float16,
    DataType::Float32,
    DataType::Float64,
    DataType::Utf8,
    DataType::LargeUtf8,
    DataType::Utf8View,
    DataType::Binary,
    DataType::LargeBinary,
    DataType::BinaryView,
    DataType::Date32,
    DataType::Date64,
    DataType::Time32(TimeUnit::Second),
    DataType::Time32(TimeUnit::Millisecond),
    DataType::Time64(TimeUnit::Microsecond),
    DataType::Time64(TimeUnit::Nanosecond),
    DataType::Duration(TimeUnit::Second),
    DataType::Duration(TimeUnit::Millisecond),
    DataType::Duration(TimeUnit::Microsecond),
    DataType::Duration(TimeUnit::Nanosecond),
    DataType::Interval(IntervalUnit::YearMonth),
    DataType::Interval(IntervalUnit::DayTime),
    DataType::Interval(IntervalUnit::MonthDayNano),
];
const UNITS: [TimeUnit; 4] =
    [TimeUnit::Second, TimeUnit::Millisecond, TimeUnit::Microsecond, TimeUnit::Nanosecond];

const TIMESTAMP: u8 = 64;
const DECIMAL_32: u8 = 65;
const DECIMAL_64: u8 = 66;
const DECIMAL_128: u8 = 67;
const DECIMAL_256: u8 = 68;
const FIXED_BINARY: u8 = 69;
const LIST: u8 = 70;
const LARGE_LIST: u8 = 71;
const FIXED_LIST: u8 = 72;
const STRUCT: u8 = 73;
const MAP: u8 = 74;
const DICTIONARY: u8 = 75;

pub(super) fn put_field(to: &mut Writer<'_>, field: &Field) -> Result<()> {
    put_nested_field(to, field, 0)
}

pub(super) fn take_field(from: &mut Reader) -> Result<FieldRef> {
    take_nested_field(from, 0)
}

fn put_nested_field(to: &mut Writer<'_>, field: &Field, depth: usize) -> Result<()> {
    to.put_bytes(field.name().as_bytes());
    put_type(to, field.data_type(), depth + 1)?;
    to.put_bool(field.is_nullable());
    to.put_count(field.metadata().len());
    for (key, value) in field.metadata() {
        to.put_bytes(key.as_bytes());
        to.put_bytes(value.as_bytes());
    }
    Ok(())
}

fn take_nested_field(from: &mut Reader, depth: usize) -> Result<FieldRef> {
    let mut field = Field::new(from.take_text()?, take_type(from, depth + 1)?, from.take_bool()?);
    let metadata = from.take_many(2, |from| Ok((from.take_text()?, from.take_text()?)))?;
    field.metadata_mut().extend(metadata);
    Ok(Arc::new(field))
}

fn put_type(to: &mut Writer<'_>, data_type: &DataType, depth: usize) -> Result<()> {
    if depth > NESTING_MAX {
        return Err(inexpressible("a type of this depth"));
    }
    match data_type {
        DataType::Timestamp(unit, zone) => {
            to.put_u8(TIMESTAMP);
            to.put_count(UNITS.iter().take_while(|known| *known != unit).count());
            to.put_option(zone.as_deref().map(str::as_bytes), Writer::put_bytes);
        }
        DataType::Decimal32(digits, scale) => put_decimal(to, DECIMAL_32, *digits, *scale),
        DataType::Decimal64(digits, scale) => put_decimal(to, DECIMAL_64, *digits, *scale),
        DataType::Decimal128(digits, scale) => put_decimal(to, DECIMAL_128, *digits, *scale),
        DataType::Decimal256(digits, scale) => put_decimal(to, DECIMAL_256, *digits, *scale),
        DataType::FixedSizeBinary(size) => {
            to.put_u8(FIXED_BINARY);
            to.put_varint(size.cast_unsigned().into());
        }
        DataType::List(item) => {
            to.put_u8(LIST);
            put_nested_field(to, item, depth)?;
        }
        DataType::LargeList(item) => {
            to.put_u8(LARGE_LIST);
            put_nested_field(to, item, depth)?;
        }
        DataType::FixedSizeList(item, size) => {
            to.put_u8(FIXED_LIST);
            put_nested_field(to, item, depth)?;
            to.put_varint(size.cast_unsigned().into());
        }
        DataType::Struct(fields) => {
            to.put_u8(STRUCT);
            to.put_count(fields.len());
            fields.iter().try_for_each(|field| put_nested_field(to, field, depth))?;
        }
        DataType::Map(entry, is_sorted) => {
            to.put_u8(MAP);
            put_nested_field(to, entry, depth)?;
            to.put_bool(*is_sorted);
        }
        DataType::Dictionary(key, value) => {
            to.put_u8(DICTIONARY);
            put_type(to, key, depth + 1)?;
            put_type(to, value, depth + 1)?;
        }
        other => {
            let tag = PLAIN.iter().position(|known| known == other);
            to.put_count(tag.ok_or_else(|| inexpressible(other))?);
        }
    }
    Ok(())
}

fn put_decimal(to: &mut Writer<'_>, tag: u8, digits: u8, scale: i8) {
    to.put_array(&[tag, digits, scale.cast_unsigned()]);
}

fn take_type(from: &mut Reader, depth: usize) -> Result<DataType> {
    if depth > NESTING_MAX {
        return Err(invalid("depth of a type"));
    }
    Ok(match from.take_u8()? {
        TIMESTAMP => {
            let unit = UNITS.get(from.take_number::<usize>()?).ok_or(invalid("unit of time"))?;
            DataType::Timestamp(*unit, from.take_option(Reader::take_text)?.map(Arc::from))
        }
        DECIMAL_32 => DataType::Decimal32(from.take_u8()?, from.take_u8()?.cast_signed()),
        DECIMAL_64 => DataType::Decimal64(from.take_u8()?, from.take_u8()?.cast_signed()),
        DECIMAL_128 => DataType::Decimal128(from.take_u8()?, from.take_u8()?.cast_signed()),
        DECIMAL_256 => DataType::Decimal256(from.take_u8()?, from.take_u8()?.cast_signed()),
        FIXED_BINARY => DataType::FixedSizeBinary(from.take_number()?),
        LIST => DataType::List(take_nested_field(from, depth)?),
        LARGE_LIST => DataType::LargeList(take_nested_field(from, depth)?),
        FIXED_LIST => DataType::FixedSizeList(take_nested_field(from, depth)?, from.take_number()?),
        STRUCT => {
            let fields = (0..from.take_count(4)?).map(|_| take_nested_field(from, depth));
            DataType::Struct(fields.collect::<Result<Vec<_>>>()?.into())
        }
        MAP => DataType::Map(take_nested_field(from, depth)?, from.take_bool()?),
        DICTIONARY => {
            let key = take_type(from, depth + 1)?;
            if !key.is_dictionary_key_type() {
                return Err(invalid("key of a dictionary"));
            }
            DataType::Dictionary(Box::new(key), Box::new(take_type(from, depth + 1)?))
        }
        tag => PLAIN.get(usize::from(tag)).ok_or(from.unknown("type", tag))?.clone(),
    })
}

pub(super) fn put_constant(to: &mut Writer<'_>, value: &ScalarValue) -> Result<()> {
    match value {
        ScalarValue::Int64(Some(integer)) => {
            to.put_u8(0);
            to.put_zigzag(*integer);
        }
        ScalarValue::Utf8(Some(text)) => {
            to.put_u8(1);
            to.put_bytes(text.as_bytes());
        }
        other => {
            to.put_u8(2);
            put_array(to, &other.to_array()?.to_data(), 0)?;
        }
    }
    Ok(())
}

pub(super) fn take_constant(from: &mut Reader) -> Result<ScalarValue> {
    match from.take_u8()? {
        0 => Ok(ScalarValue::Int64(Some(from.take_zigzag()?))),
        1 => Ok(ScalarValue::Utf8(Some(from.take_text()?))),
        2 => {
            let array = take_array(from, 0)?;
            if array.len() != 1 {
                return Err(invalid("constant"));
            }
            Ok(ScalarValue::try_from_array(&make_array(array), 0)?)
        }
        tag => Err(from.unknown("constant", tag).into()),
    }
}

fn put_array(to: &mut Writer<'_>, array: &ArrayData, depth: usize) -> Result<()> {
    put_type(to, array.data_type(), depth)?;
    to.put_count(array.len());
    to.put_count(array.offset());
    to.put_option(array.nulls(), |to, nulls| to.put_bytes(nulls.inner().sliced().as_slice()));
    to.put_many(array.buffers(), |to, buffer| to.put_bytes(buffer.as_slice()));
    to.put_count(array.child_data().len());
    array.child_data().iter().try_for_each(|child| put_array(to, child, depth + 1))
}

fn take_array(from: &mut Reader, depth: usize) -> Result<ArrayData> {
    let take_buffer = |from: &mut Reader| from.take_bytes().map(|it| Buffer::from(it.as_ref()));
    let builder = ArrayData::builder(take_type(from, depth)?);
    let length = from.take_number::<u32>()? as usize;
    let offset = from.take_number::<u32>()? as usize;
    let nulls = from.take_option(take_buffer)?;
    if nulls.as_ref().is_some_and(|bits| bits.len() < length.div_ceil(8)) {
        return Err(invalid("null bits"));
    }
    let nulls = nulls.map(|bits| NullBuffer::new(BooleanBuffer::new(bits, 0, length)));
    let buffers = from.take_many(1, take_buffer)?;
    let children = (0..from.take_count(1)?).map(|_| take_array(from, depth + 1));
    let builder = builder.child_data(children.collect::<Result<_>>()?).buffers(buffers);
    Ok(builder.len(length).offset(offset).nulls(nulls).align_buffers(true).build()?)
}
