//! The order in which SQL sorts and groups values. Null is the greatest value, and equals itself.

use std::cmp::Ordering;

use crate::text::bytes::char_code;
use crate::{Scalar, Type, Value, json};

// The first byte of a key, and the byte that ends the keys of an array or a record.
const END: u8 = 0;
const PRESENT: u8 = 1;
const NULL: u8 = 2;

/// Compares two values of a type for which [`Type::is_ordered`] holds.
pub fn compare(left: &Value, right: &Value, ty: Type) -> Ordering {
    match (left, right) {
        (Value::Int(a), Value::Int(b)) => a.cmp(b),
        (Value::Null, _) | (_, Value::Null) => left.is_null().cmp(&right.is_null()),
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Float(a), Value::Float(b)) => compare_floats(*a, *b),
        (Value::Numeric(a), Value::Numeric(b)) => a.cmp(b),
        (Value::Text(a), Value::Text(b)) => match ty.scalar {
            Scalar::Bpchar => a.trim_end_matches(' ').cmp(b.trim_end_matches(' ')),
            Scalar::Char => char_code(a).cmp(&char_code(b)),
            Scalar::Jsonb | Scalar::Enum(_) => key(left, ty).cmp(&key(right, ty)),
            _ => a.cmp(b),
        },
        (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Date(a), Value::Date(b)) => a.cmp(b),
        (Value::Time(a), Value::Time(b)) => a.cmp(b),
        (Value::Timestamp(a), Value::Timestamp(b)) => a.cmp(b),
        (Value::Interval(a), Value::Interval(b)) => a.length().cmp(&b.length()),
        (Value::Uuid(a), Value::Uuid(b)) => a.cmp(b),
        _ => key(left, ty).cmp(&key(right, ty)),
    }
}

/// Compares floats so that both zeros are equal, and NaN is the greatest number.
pub(crate) fn compare_floats(left: f64, right: f64) -> Ordering {
    left.partial_cmp(&right).unwrap_or_else(|| left.is_nan().cmp(&right.is_nan()))
}

/// Returns the key that [`write_key`] appends.
pub fn key(value: &Value, ty: Type) -> Vec<u8> {
    let mut key = Vec::new();
    write_key(value, ty, &mut key);
    key
}

/// Appends bytes whose order and equality agree with [`compare`].
///
/// No key is a prefix of another key of its type, so keys can be concatenated, or inverted for a
/// descending order. All integer types have the same keys, and so have both types of floats.
/// Unique constraints store digests of these bytes, so the keys of a column's type must not change.
/// Those of an enum do when it gets a label, so such a digest uses the label's key instead.
pub fn write_key(value: &Value, ty: Type, out: &mut Vec<u8>) {
    out.push(if value.is_null() { NULL } else { PRESENT });
    match value {
        Value::Null => {}
        Value::Bool(truth) => out.push(u8::from(*truth)),
        Value::Int(number) => write_integer(*number, out),
        Value::Float(number) if number.is_nan() => write_integer(i64::MAX, out),
        Value::Float(number) => {
            let magnitude = number.abs().to_bits().cast_signed();
            write_integer(if *number < 0.0 { -magnitude } else { magnitude }, out);
        }
        Value::Numeric(number) => number.write_key(out),
        Value::Text(text) => match ty.scalar {
            Scalar::Bpchar => write_bytes(text.trim_end_matches(' ').as_bytes(), out),
            Scalar::Char => out.push(char_code(text)),
            Scalar::Jsonb => json::write_key(text, out),
            Scalar::Enum(reference) => {
                let position = reference.get().position(text).unwrap_or(usize::MAX);
                out.extend_from_slice(&(position as u64).to_be_bytes());
            }
            _ => write_bytes(text.as_bytes(), out),
        },
        Value::Bytes(bytes) => write_bytes(bytes, out),
        Value::Date(date) => write_integer(date.0.into(), out),
        Value::Time(time) => write_integer(time.0, out),
        Value::Timestamp(timestamp) => write_integer(timestamp.0, out),
        Value::Interval(interval) => {
            out.extend_from_slice(&(interval.length() ^ i128::MIN).to_be_bytes())
        }
        Value::Uuid(bytes) => out.extend_from_slice(bytes),
        Value::Object(object) => write_integer(object.oid.into(), out),
        Value::Array(items) => {
            if ty == Type::OID_VECTOR {
                out.extend_from_slice(&(items.len() as u64).to_be_bytes());
            }
            for item in items.iter() {
                write_key(item, ty.element().unwrap_or(ty), out);
            }
            out.push(END);
        }
        Value::Record(fields) => {
            for field in fields.iter() {
                write_key(&field.value, field.ty, out);
            }
            out.push(END);
        }
    }
}

fn write_integer(number: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(&(number ^ i64::MIN).to_be_bytes());
}

/// Two zeros end the key, so a zero in the content is followed by a one.
fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    if bytes.contains(&0) {
        for byte in bytes {
            out.push(*byte);
            if *byte == 0 {
                out.push(1);
            }
        }
    } else {
        out.extend_from_slice(bytes);
    }
    out.extend_from_slice(&[0, 0]);
}
