//! The binary form of constants and arguments: a tag, followed by the content.

use breccia_postgres_values::{Date, Interval, Numeric, Time, Timestamp};
use breccia_types::wire::{DecodeError, Reader, Writer};

use crate::Value;

const NULL: u8 = 0;
const BOOL: u8 = 1;
const INT: u8 = 2;
const FLOAT: u8 = 3;
const SHORT_NUMERIC: u8 = 4;
const NUMERIC: u8 = 5;
const TEXT: u8 = 6;
const BYTES: u8 = 7;
const DATE: u8 = 8;
const TIME: u8 = 9;
const TIMESTAMP: u8 = 10;
const INTERVAL: u8 = 11;
const UUID: u8 = 12;
const ARRAY: u8 = 13;
const UNSUPPORTED: u8 = 255;

/// Writes values. Records and references to the catalog cannot be read back.
pub fn put_values(to: &mut Writer<'_>, values: &[Value]) {
    to.put_many(values, put_value);
}

/// Reads what [`put_values`] wrote.
pub fn take_values(from: &mut Reader) -> Result<Vec<Value>, DecodeError> {
    from.take_many(1, take_value)
}

pub(super) fn is_encodable(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().all(|item| tag(item) < ARRAY),
        _ => tag(value) != UNSUPPORTED,
    }
}

fn tag(value: &Value) -> u8 {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => BOOL,
        Value::Int(_) => INT,
        Value::Float(_) => FLOAT,
        Value::Numeric(number) if short_mantissa(number).is_some() => SHORT_NUMERIC,
        Value::Numeric(_) => NUMERIC,
        Value::Text(_) => TEXT,
        Value::Bytes(_) => BYTES,
        Value::Date(_) => DATE,
        Value::Time(_) => TIME,
        Value::Timestamp(_) => TIMESTAMP,
        Value::Interval(_) => INTERVAL,
        Value::Uuid(_) => UUID,
        Value::Array(_) => ARRAY,
        Value::Object(_) | Value::Record(_) => UNSUPPORTED,
    }
}

fn short_mantissa(number: &Numeric) -> Option<i64> {
    number.to_mantissa(number.scale().try_into().ok()?)?.try_into().ok()
}

pub(super) fn put_value(to: &mut Writer<'_>, value: &Value) {
    to.put_u8(tag(value));
    match value {
        Value::Null | Value::Object(_) | Value::Record(_) => {}
        Value::Bool(truth) => to.put_bool(*truth),
        Value::Int(number) | Value::Time(Time(number)) | Value::Timestamp(Timestamp(number)) => {
            to.put_zigzag(*number);
        }
        Value::Float(number) => to.put_array(&number.to_be_bytes()),
        Value::Numeric(number) => match short_mantissa(number) {
            Some(mantissa) => {
                to.put_zigzag(mantissa);
                to.put_varint(number.scale().unsigned_abs());
            }
            None => to.put_bytes(number.to_string().as_bytes()),
        },
        Value::Text(text) => to.put_bytes(text.as_bytes()),
        Value::Bytes(bytes) => to.put_bytes(bytes),
        Value::Date(date) => to.put_array(&date.0.to_be_bytes()),
        Value::Interval(interval) => {
            to.put_array(&interval.months.to_be_bytes());
            to.put_array(&interval.days.to_be_bytes());
            to.put_zigzag(interval.micros);
        }
        Value::Uuid(bytes) => to.put_array(bytes),
        Value::Array(items) => put_values(to, items),
    }
}

pub(super) fn take_value(from: &mut Reader) -> Result<Value, DecodeError> {
    let tag = from.take_u8()?;
    if tag != ARRAY {
        return take_scalar(from, tag);
    }
    let items = from.take_many(1, |from| {
        let tag = from.take_u8()?;
        take_scalar(from, tag)
    })?;
    Ok(items.into())
}

fn take_scalar(from: &mut Reader, tag: u8) -> Result<Value, DecodeError> {
    let invalid = from.unknown("value", tag);
    Ok(match tag {
        NULL => Value::Null,
        BOOL => Value::Bool(from.take_bool()?),
        INT => Value::Int(from.take_zigzag()?),
        FLOAT => Value::Float(f64::from_be_bytes(from.take_array()?)),
        SHORT_NUMERIC => Numeric::new(from.take_zigzag()?.into(), from.take_number()?).into(),
        NUMERIC => Numeric::parse(&from.take_text()?).map_err(|_| invalid)?.into(),
        TEXT => std::str::from_utf8(&from.take_bytes()?).map_err(|_| invalid)?.into(),
        BYTES => Value::Bytes((&*from.take_bytes()?).into()),
        DATE => Date(i32::from_be_bytes(from.take_array()?)).into(),
        TIME => Time(from.take_zigzag()?).into(),
        TIMESTAMP => Timestamp(from.take_zigzag()?).into(),
        INTERVAL => Value::Interval(Interval {
            months: i32::from_be_bytes(from.take_array()?),
            days: i32::from_be_bytes(from.take_array()?),
            micros: from.take_zigzag()?,
        }),
        UUID => Value::Uuid(from.take_array()?),
        _ => return Err(invalid),
    })
}
