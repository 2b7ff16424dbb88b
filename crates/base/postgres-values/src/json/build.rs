//! Converts SQL values to JSON.

use super::{JSON, JSONB, from_valid, is_number};
use crate::Pattern::{Any, AnyArray, AnyElement};
use crate::limits::check_size;
use crate::strings::append;
use crate::{
    Call, Context, Error, Pattern, Result, Routine, SqlState, Type, Value, datetime, text,
};

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("to_json", &[AnyElement], JSON, to_json),
    Routine::scalar("to_jsonb", &[AnyElement], JSONB, to_json),
    Routine::scalar("array_to_json", &[AnyArray], JSON, to_json),
    Routine::scalar("row_to_json", &[Pattern::RECORD], JSON, to_json),
    Routine::scalar("json_build_array", &[], JSON, build_array),
    Routine::scalar("jsonb_build_array", &[], JSONB, build_array),
    Routine::scalar("json_build_array", &[Any], JSON, build_array).variadic().accepting_nulls(),
    Routine::scalar("jsonb_build_array", &[Any], JSONB, build_array).variadic().accepting_nulls(),
    Routine::scalar("json_build_object", &[], JSON, build_object),
    Routine::scalar("jsonb_build_object", &[], JSONB, build_object),
    Routine::scalar("json_build_object", &[Any], JSON, build_object).variadic().accepting_nulls(),
    Routine::scalar("jsonb_build_object", &[Any], JSONB, build_object).variadic().accepting_nulls(),
];

/// Appends any value as `to_json` writes it.
pub fn write(value: &Value, ty: Type, context: &Context, output: &mut String) -> Result<()> {
    match value {
        Value::Null => append(output, "null"),
        Value::Text(json) if matches!(ty, Type::JSON | Type::JSONB) => append(output, json),
        Value::Array(elements) => {
            output.push('[');
            for (index, element) in elements.iter().enumerate() {
                output.extend((index > 0).then_some(','));
                write(element, ty.element().unwrap_or(ty), context, output)?;
            }
            append(output, "]")
        }
        Value::Record(fields) => {
            output.push('{');
            for (index, field) in fields.iter().enumerate() {
                output.extend((index > 0).then_some(','));
                write_string(&field.name, output)?;
                output.push(':');
                write(&field.value, field.ty, context, output)?;
            }
            append(output, "}")
        }
        _ => {
            let text = scalar_text(value, ty, context)?;
            let is_finite = is_number(ty) && text.ends_with(|last: char| last.is_ascii_digit());
            if is_finite || ty == Type::BOOL {
                append(output, &text)
            } else {
                write_string(&text, output)
            }
        }
    }
}

/// Appends a value as the quoted key of an object.
pub(crate) fn write_name(
    value: &Value,
    ty: Type,
    context: &Context,
    output: &mut String,
) -> Result<()> {
    if value.is_null() {
        return Err(Error::new(SqlState::NULL_VALUE_NOT_ALLOWED, NULL_KEY));
    }
    if ty.element().is_some() || matches!(ty, Type::RECORD | Type::JSON | Type::JSONB) {
        return Err(Error::invalid_parameter(format!("an object key cannot have the type {ty}")));
    }
    write_string(&scalar_text(value, ty, context)?, output)
}

const NULL_KEY: &str = "an object key must not be null";

fn scalar_text(value: &Value, ty: Type, context: &Context) -> Result<String> {
    let mut text = String::new();
    write_unquoted(value, ty, context, &mut text)?;
    Ok(text)
}

/// Appends the text form of a value, but with JSON's spelling of booleans, dates and timestamps.
pub fn write_unquoted(value: &Value, ty: Type, context: &Context, out: &mut String) -> Result<()> {
    match value {
        Value::Bool(truth) => append(out, if *truth { "true" } else { "false" }),
        _ if ty.is_datetime() => datetime::write_json(value, ty, context, out),
        _ => text::write(value, ty, context, out),
    }
}

pub(super) fn write_string(text: &str, output: &mut String) -> Result<()> {
    // The escape of a control character adds up to five bytes.
    check_size(text.len() + 5 * text.bytes().filter(u8::is_ascii_control).count())?;
    append(output, &serde_json::to_string(text).map_err(Error::internal)?)
}

fn to_json(call: &Call<'_>) -> Result<Value> {
    let mut output = String::new();
    write(call.value(0)?, call.ty(0)?, call.context, &mut output)?;
    from_valid(&output, call.result)
}

fn build_array(call: &Call<'_>) -> Result<Value> {
    let mut output = "[".to_owned();
    for (index, value) in call.values.iter().enumerate() {
        output.extend((index > 0).then_some(", "));
        write(value, call.ty(index)?, call.context, &mut output)?;
    }
    from_valid(&(output + "]"), call.result)
}

fn build_object(call: &Call<'_>) -> Result<Value> {
    if !call.values.len().is_multiple_of(2) {
        return Err(Error::invalid_parameter("the arguments must be pairs of a key and a value"));
    }
    let mut output = "{".to_owned();
    for (index, key) in call.values.iter().enumerate().step_by(2) {
        if key.is_null() && call.result == Type::JSONB {
            return Err(Error::invalid_parameter(NULL_KEY));
        }
        output.extend((index > 0).then_some(", "));
        write_name(key, call.ty(index)?, call.context, &mut output)?;
        output.push_str(" : ");
        write(call.value(index + 1)?, call.ty(index + 1)?, call.context, &mut output)?;
    }
    from_valid(&(output + "}"), call.result)
}
