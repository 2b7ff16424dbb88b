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
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::ScalarValue;

use super::{Result, inexpressible, invalid};

/// Types and arrays are read recursively.
const NESTING_MAX: usize = 64;

/// The types without fields. The tag of each is its position.
static PLAIN: [DataType; 13] = [
    DataType::Null,
    DataType::Boolean,
    DataType::Int32,
    DataType::Int64,
    DataType::UInt8,
    DataType::UInt16,
    DataType::UInt32,
    DataType::UInt64,
    DataType::Float64,
    DataType::Utf8,
    DataType::Utf8View,
    DataType::Binary,
    DataType::Date32,
];
const UNITS: [TimeUnit; 4] =
    [TimeUnit::Second, TimeUnit::Millisecond, TimeUnit::Microsecond, TimeUnit::Nanosecond];

const TIMESTAMP: u8 = 64;
const DECIMAL_128: u8 = 65;
const DECIMAL_256: u8 = 66;
const LIST: u8 = 67;
const STRUCT: u8 = 68;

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
        DataType::Decimal128(digits, scale) => put_decimal(to, DECIMAL_128, *digits, *scale),
        DataType::Decimal256(digits, scale) => put_decimal(to, DECIMAL_256, *digits, *scale),
        DataType::List(item) => {
            to.put_u8(LIST);
            put_nested_field(to, item, depth)?;
        }
        DataType::Struct(fields) => {
            to.put_u8(STRUCT);
            to.put_count(fields.len());
            fields.iter().try_for_each(|field| put_nested_field(to, field, depth))?;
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
        DECIMAL_128 => DataType::Decimal128(from.take_u8()?, from.take_u8()?.cast_signed()),
        DECIMAL_256 => DataType::Decimal256(from.take_u8()?, from.take_u8()?.cast_signed()),
        LIST => DataType::List(take_nested_field(from, depth)?),
        STRUCT => {
            let fields = (0..from.take_count(4)?).map(|_| take_nested_field(from, depth));
            DataType::Struct(fields.collect::<Result<Vec<_>>>()?.into())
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
