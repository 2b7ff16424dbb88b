//! The text form of every type.

pub(crate) mod bytes;
pub(crate) mod floats;
pub(crate) mod integers;

use std::fmt::Write;

use crate::limits::{NAME_BYTES_MAX, check_size};
use crate::{Context, Error, Field, Modifier, Numeric, Result, Scalar, SqlState, Type, Value};
use crate::{arrays, datetime, json, uuid};

/// Checks that bytes from a client are UTF-8 without a zero byte. Fails with `22021`.
pub fn utf8(bytes: &[u8]) -> Result<&str> {
    let byte = match std::str::from_utf8(bytes) {
        Ok(text) if !bytes.contains(&0) => return Ok(text),
        Ok(_) => 0,
        Err(error) => bytes.get(error.valid_up_to()).copied().unwrap_or(0),
    };
    let message = format!("invalid byte sequence for encoding \"UTF8\": {byte:#04x}");
    Err(Error::new(SqlState::CHARACTER_NOT_IN_REPERTOIRE, message))
}

/// Parses a value. A reference such as a `regclass` must be a number, as names need the catalog.
pub fn parse(text: &str, ty: Type, context: &Context) -> Result<Value> {
    if ty.element().is_some() {
        return arrays::parse_text(text, ty, context);
    }
    let invalid = || Error::invalid_text(ty, text);
    match ty.scalar {
        Scalar::Text | Scalar::Varchar | Scalar::Bpchar | Scalar::Unknown => Ok(text.into()),
        Scalar::Name => Ok(text.split_at(text.floor_char_boundary(NAME_BYTES_MAX)).0.into()),
        Scalar::Char => Ok(bytes::char_value(bytes::char_code(text))),
        Scalar::Void => Ok("".into()),
        Scalar::Bool => parse_bool(text).map(Value::Bool).ok_or_else(invalid),
        Scalar::Int2 | Scalar::Int4 | Scalar::Int8 => integers::parse(text, ty),
        Scalar::Oid => integers::parse_oid(text, ty).map(Value::from),
        Scalar::Xid => Ok(integers::parse_oid(text, ty)?.to_string().into()),
        Scalar::Float4 | Scalar::Float8 => floats::parse(text, ty).map(Value::Float),
        Scalar::Numeric => Numeric::parse(text).map(Value::Numeric),
        Scalar::Bytea => Ok(Value::Bytes(bytes::parse(text)?.into())),
        Scalar::Uuid => uuid::parse(text).map(Value::Uuid).ok_or_else(invalid),
        Scalar::Enum(reference) => reference.get().parse(text),
        Scalar::Json | Scalar::Jsonb => json::parse(text, ty),
        _ if ty.is_datetime() => datetime::parse_text(text, ty, context),
        _ if ty.is_object() => match integers::parse_oid(text, ty) {
            Ok(oid) => Ok(unnamed_object(oid)),
            Err(_) => Err(Error::unsupported(format_args!("a {ty} name in this position"))),
        },
        _ => Err(Error::unsupported(format_args!("input of type {ty}"))),
    }
}

/// Parses a value for a type with a modifier, which is not applied yet. Only an interval's fields
/// matter: `5` is five days in an `interval day`.
pub fn parse_for(text: &str, ty: Type, modifier: Modifier, context: &Context) -> Result<Value> {
    if ty == Type::INTERVAL {
        return datetime::parse_interval(text, modifier).map(Value::from);
    }
    parse(text, ty, context)
}

/// Parses `1`, `0`, or an unambiguous prefix of `true`, `false`, `yes`, `no`, `on` or `off`.
pub fn parse_bool(text: &str) -> Option<bool> {
    let text = trim(text);
    let begins =
        |word: &&str| word.get(..text.len()).is_some_and(|start| start.eq_ignore_ascii_case(text));
    let is_true = ["true", "yes", "on", "1"].iter().any(begins);
    let is_false = ["false", "no", "off", "0"].iter().any(begins);
    (is_true != is_false).then_some(is_true)
}

/// Returns the text that [`write()`] appends.
pub fn to_string(value: &Value, ty: Type, context: &Context) -> Result<String> {
    let mut text = String::new();
    write(value, ty, context, &mut text)?;
    Ok(text)
}

/// Appends the text of a value, or nothing for null. Fails if an array or a record is too large.
pub fn write(value: &Value, ty: Type, context: &Context, out: &mut String) -> Result<()> {
    match value {
        Value::Null => {}
        Value::Bool(truth) => out.push(if *truth { 't' } else { 'f' }),
        Value::Int(number) => out.push_str(itoa::Buffer::new().format(*number)),
        Value::Float(number) => floats::write(*number, ty, context.extra_float_digits, out)?,
        Value::Numeric(number) => write!(out, "{number}")?,
        Value::Text(text) => out.push_str(text),
        Value::Bytes(content) => {
            out.push_str("\\x");
            bytes::write_hex(content, out);
        }
        Value::Date(_) | Value::Time(_) | Value::Timestamp(_) | Value::Interval(_) => {
            datetime::write_text(value, ty, context, out)?
        }
        Value::Uuid(content) => uuid::write(content, out),
        Value::Object(object) => out.push_str(&object.name),
        Value::Array(items) => arrays::write_text(items, ty, context, out)?,
        Value::Record(fields) => write_record(fields, context, out)?,
    }
    Ok(())
}

fn write_record(fields: &[Field], context: &Context, out: &mut String) -> Result<()> {
    let start = out.len();
    out.push('(');
    for (index, field) in fields.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        if field.value.is_null() {
            continue;
        }
        let text = to_string(&field.value, field.ty, context)?;
        // Each level of nesting doubles the quotes.
        check_size(out.len() - start + text.len())?;
        if text.is_empty() || text.contains(|letter| is_space(letter) || "\"\\(),".contains(letter))
        {
            out.extend(["\"", &text.replace('\\', "\\\\").replace('"', "\"\""), "\""]);
        } else {
            out.push_str(&text);
        }
    }
    out.push(')');
    Ok(())
}

/// A reference whose name was not looked up in the catalog.
pub(crate) fn unnamed_object(oid: u32) -> Value {
    Value::object(oid, if oid == 0 { "-".to_owned() } else { oid.to_string() })
}

pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(is_space)
}

fn is_space(letter: char) -> bool {
    matches!(letter, ' ' | '\t'..='\r')
}

fn out_of_range(ty: Type, text: &str) -> Error {
    let message = format!("value \"{text:.200}\" is out of range for type {ty}");
    Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, message)
}
