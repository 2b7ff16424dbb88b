//! JSON strings, and the way in which a `json` or `jsonb` value is embedded in a row.
//!
//! Queries see a string member without its quotes, and a null member as SQL's null. To keep every
//! value distinct, *a string whose content is valid JSON stands for that JSON*. JSON's null is thus
//! stored as `"null"`, and the string `"1"` as `"\"1\""`. Most values are stored as they are.
//! Such a string is accepted only if its value needs that form, so that `"1"` is never read as 1.

use std::borrow::Cow;
use std::fmt::Write;

use breccia_postgres_values::{Scalar, text};
use serde::de::IgnoredAny;

use crate::limits::{EXPONENT_DIGITS_MAX, NUMBER_DIGITS_MAX};
use crate::{CONTEXT, Error, Result, SqlState, Type, Value};

/// A deeper value is stored as a string, because a row can have only 128 levels.
const EMBEDDED_DEPTH_MAX: usize = 100;

/// Appends a `json` or `jsonb` value as a member.
pub(crate) fn embed(json: &str, out: &mut String) {
    if is_plain(json) { out.push_str(json) } else { quote(json, out) }
}

fn is_plain(json: &str) -> bool {
    if json.starts_with('"') {
        unquote(json).is_ok_and(|content| !is_valid(&content) && quoted(&content) == json)
    } else {
        json != "null"
            && json.trim_ascii().len() == json.len()
            && !json.contains(['\n', '\r'])
            && Outline::of(json).depth <= EMBEDDED_DEPTH_MAX
    }
}

/// Reads a `json` or `jsonb` value from the content of a string member.
pub(crate) fn extract_string(content: &str, ty: Type) -> Result<Value> {
    let value = extract(content, ty)?;
    if is_valid(content) && (is_plain(content) || value.text()? != content) {
        let what = format!("a {ty} string whose content is valid JSON, unless it is quoted twice,");
        return Err(Error::unsupported(what));
    }
    Ok(value)
}

/// Reads a `json` or `jsonb` value from a member, or from its content if the member is a string.
pub(crate) fn extract(cell: &str, ty: Type) -> Result<Value> {
    if !is_valid(cell) {
        return Ok(quoted(cell).into());
    }
    if ty == Type::JSON {
        return Ok(cell.into());
    }
    check_numbers(cell)?;
    text::parse(cell, ty, &CONTEXT)
}

/// Whether a member is certain to be a valid `json` and `jsonb`.
pub(crate) fn is_ordinary(json: &str) -> bool {
    let outline = Outline::of(json);
    !json.starts_with('"')
        && !json.contains("\\u")
        && outline.exponent_digits == 0
        && outline.digits <= NUMBER_DIGITS_MAX
}

fn is_valid(json: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(json).is_ok()
}

/// Rejects text whose cast to `to` would parse numbers that are too long.
pub(crate) fn check_cast(value: &Value, to: Type) -> Result<()> {
    match value {
        _ if !matches!(to.scalar, Scalar::Numeric | Scalar::Jsonb) => Ok(()),
        // The items of an array's text may be quoted.
        Value::Text(text) if to.is_array => check_numbers(&text.replace(['"', '\\'], "")),
        Value::Text(text) => check_numbers(text),
        Value::Array(items) => items.iter().try_for_each(|it| check_cast(it, to.scalar.into())),
        _ => Ok(()),
    }
}

/// Rejects numbers that take much longer to parse than their length suggests.
pub(crate) fn check_numbers(json: &str) -> Result<()> {
    let outline = Outline::of(json);
    if outline.digits > NUMBER_DIGITS_MAX || outline.exponent_digits > EXPONENT_DIGITS_MAX {
        let what = format!("storing a number with more than {NUMBER_DIGITS_MAX} digits");
        return Err(Error::unsupported(what));
    }
    Ok(())
}

/// The deepest nesting and the longest runs of digits in a text, outside its strings.
#[derive(Default)]
struct Outline {
    depth: usize,
    digits: usize,
    exponent_digits: usize,
}

impl Outline {
    fn of(json: &str) -> Self {
        let mut outline = Self::default();
        let mut depth = 0_usize;
        let mut digits = 0;
        let mut is_exponent = false;
        let mut is_string = false;
        let mut bytes = json.bytes();
        while let Some(byte) = bytes.next() {
            match byte {
                b'"' => is_string = !is_string,
                b'\\' => _ = bytes.next(),
                _ if is_string => {}
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth = depth.saturating_sub(1),
                b'0'..=b'9' => digits += 1,
                b'+' | b'-' | b'_' => {}
                _ => {
                    digits = 0;
                    is_exponent = matches!(byte, b'e' | b'E');
                }
            }
            outline.depth = outline.depth.max(depth);
            let longest =
                if is_exponent { &mut outline.exponent_digits } else { &mut outline.digits };
            *longest = usize::max(*longest, digits);
        }
        outline
    }
}

/// Returns the content of a JSON string.
pub(crate) fn unquote(json: &str) -> Result<Cow<'_, str>> {
    let content = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    if let Some(content) = content.filter(|content| !content.contains('\\')) {
        return Ok(Cow::Borrowed(content));
    }
    let content = serde_json::from_str::<String>(json).ok().filter(|it| !it.contains('\0'));
    content.map(Cow::Owned).ok_or_else(|| {
        let message = "text cannot contain \\u0000 or an unpaired surrogate";
        Error::new(SqlState::UNTRANSLATABLE_CHARACTER, message)
    })
}

pub(crate) fn quoted(text: &str) -> String {
    let mut json = String::with_capacity(text.len() + 2);
    quote(text, &mut json);
    json
}

/// Appends a JSON string, with the escapes that `jsonb` uses.
pub(crate) fn quote(text: &str, out: &mut String) {
    out.push('"');
    let mut start = 0;
    for (at, byte) in text.bytes().enumerate() {
        let escape = match byte {
            b'"' | b'\\' => char::from(byte),
            0x20.. => continue,
            0x08 => 'b',
            0x0c => 'f',
            b'\n' => 'n',
            b'\r' => 'r',
            b'\t' => 't',
            _ => 'u',
        };
        out.extend(text.get(start..at));
        out.extend(['\\', escape]);
        if escape == 'u' {
            // Writing to a string cannot fail.
            _ = write!(out, "{byte:04x}");
        }
        start = at + 1;
    }
    out.extend(text.get(start..));
    out.push('"');
}
