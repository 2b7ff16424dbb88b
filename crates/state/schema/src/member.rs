//! The JSON form of each type's values.
//!
//! Encoding rounds a value as an assignment in SQL does. Decoding rejects a member that would need
//! rounding, because the row is stored as the client wrote it.

use breccia_postgres_values::cast::apply_modifier;
use breccia_postgres_values::limits::check_size;
use breccia_postgres_values::{Date, Numeric, Timestamp, order, text};
use breccia_types::decimal::DecimalError;
use breccia_types::{date, instant};
use serde_json::value::RawValue;

use crate::column::decimal;
use crate::extreme::{self, is_extreme, parse_extreme};
use crate::json::{self, quote, unquote};
use crate::{CONTEXT, Column, Error, Modifier, Result, SqlState, Type, Value};

const DATE_BYTES: usize = "2000-01-01".len();
const UUID_BYTES: usize = 36;
/// The memory that an item of an array is assumed to need, apart from its text.
const ITEM_BYTES: usize = 48;

/// The type of a column, or of the items of an array.
#[derive(Clone, Copy)]
struct Form {
    ty: Type,
    modifier: Modifier,
}

impl Column {
    /// Applies the modifier to a value of the column's type, and appends the result as JSON.
    pub fn encode(&self, value: &Value, out: &mut String) -> Result<()> {
        self.form().encode(value, out).map_err(|error| error.with_column(&self.name))
    }

    /// Reads a member, which must be valid JSON without surrounding whitespace.
    pub fn decode(&self, json: &str) -> Result<Value> {
        self.form().decode(json).map_err(|error| error.with_column(&self.name))
    }

    /// Returns the integer that [`Column::decode`] would return, or `None` for any other outcome.
    #[inline]
    pub fn integer(&self, json: &str) -> Option<i64> {
        match self.ty {
            Type::INT2 => json.parse::<i16>().ok().map(i64::from),
            Type::INT4 => json.parse::<i32>().ok().map(i64::from),
            Type::INT8 => json.parse().ok(),
            _ => None,
        }
    }

    /// Reads the text that a query finds in a column whose mirror type is `text` or `json`.
    pub fn decode_cell(&self, text: &str) -> Result<Value> {
        self.form().decode_cell(text).map_err(|error| error.with_column(&self.name))
    }

    /// Checks that [`Column::decode`] would succeed. The common types need no allocation.
    #[inline]
    pub fn verify(&self, json: &str) -> Result<()> {
        if self.form().surely_fits(json) { Ok(()) } else { self.decode(json).map(drop) }
    }

    /// Like [`Column::verify`], for a table that is not packed.
    #[inline]
    pub fn verify_unpacked(&self, json: &str) -> Result<()> {
        if self.form().surely_fits(json) || !is_extreme(&self.decode(json)?) {
            return Ok(());
        }
        let what =
            "storing NaN, an infinity or a year outside 1 to 9999 in a table of an earlier version";
        Err(Error::unsupported(what)
            .with_column(&self.name)
            .with_hint("Run VACUUM FULL on the table."))
    }

    fn form(&self) -> Form {
        Form { ty: self.ty, modifier: self.modifier }
    }
}

/// Few strings have a backslash, and a loop without branches costs less than a substring search.
#[inline]
fn has_unicode_escape(json: &str) -> bool {
    json.bytes().fold(false, |found, byte| found | (byte == b'\\')) && json.contains("\\u")
}

impl Form {
    fn encode(self, value: &Value, out: &mut String) -> Result<()> {
        match value {
            Value::Null => out.push_str("null"),
            Value::Bool(truth) => out.push_str(if *truth { "true" } else { "false" }),
            Value::Int(_) => text::write(value, self.ty, &CONTEXT, out)?,
            Value::Float(_) if is_extreme(value) => extreme::encode(value, self.ty, out)?,
            Value::Float(_) => text::write(value, self.ty, &CONTEXT, out)?,
            Value::Numeric(_) => self.encode_numeric(&self.fit(value)?, out)?,
            Value::Text(text) if self.is_json() => json::embed(text, out),
            Value::Text(text) if self.has_room(text.len()) => quote(self.unpadded(text), out),
            Value::Text(_) => quote(self.unpadded(self.fit(value)?.text()?), out),
            Value::Array(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    out.extend((index > 0).then_some(','));
                    self.item().encode(item, out)?;
                }
                out.push(']');
            }
            _ => match self.fit(value)? {
                value if is_extreme(&value) => extreme::encode(&value, self.ty, out)?,
                value => {
                    // The backslash that starts a `bytea` is the only character that needs an escape.
                    out.push_str(if self.ty == Type::BYTEA { "\"\\" } else { "\"" });
                    write_plain(&value, self.ty, out)?;
                    out.push_str(if self.ty == Type::TIMESTAMPTZ { "Z\"" } else { "\"" });
                }
            },
        }
        Ok(())
    }

    fn encode_numeric(self, value: &Value, out: &mut String) -> Result<()> {
        let number = value.numeric()?;
        if number.is_finite() {
            let start = out.len();
            text::write(value, self.ty, &CONTEXT, out)?;
            return json::check_numbers(out.split_at(start).1);
        }
        if decimal(self.modifier).is_some() {
            return Err(self.not_finite());
        }
        quote(&number.to_string(), out);
        Ok(())
    }

    #[inline]
    fn surely_fits(self, json: &str) -> bool {
        let is_shorter_than = |limit: &str| {
            json.len() < limit.len() && json.bytes().all(|byte| byte.is_ascii_digit())
        };
        match self.ty {
            _ if json.is_empty() => false,
            Type::INT2 => is_shorter_than("32767"),
            Type::INT4 => is_shorter_than("2147483647"),
            Type::INT8 => is_shorter_than("9223372036854775807"),
            Type::TEXT | Type::VARCHAR | Type::BPCHAR => {
                json.starts_with('"')
                    && self.has_room(json.len().saturating_sub(2))
                    && !has_unicode_escape(json)
                    && !(self.ty == Type::BPCHAR && json.ends_with(" \""))
            }
            Type::NUMERIC if self.modifier == Modifier::NONE => {
                json.starts_with(|first: char| first.is_ascii_digit()) && json::is_ordinary(json)
            }
            Type::JSON | Type::JSONB => json::is_ordinary(json),
            _ => false,
        }
    }

    fn decode(self, json: &str) -> Result<Value> {
        let is_number = self.ty.is_integer() || self.ty.is_float();
        let is_string = !is_number && !self.ty.is_array && self.ty != Type::BOOL;
        match json.bytes().next().unwrap_or_default() {
            b'n' => Ok(Value::Null),
            b'-' | b'0'..=b'9' if self.ty.is_integer() => self.decode_integer(json),
            b'-' | b'0'..=b'9' if is_number || self.ty == Type::NUMERIC => self.decode_cell(json),
            b'"' if self.is_json() => json::extract_string(&unquote(json)?, self.ty),
            b'"' if self.ty.is_float() => {
                parse_extreme(&unquote(json)?, self.ty).ok_or_else(|| self.mismatch("a string"))
            }
            b'"' if is_string => self.decode_cell(&unquote(json)?),
            b't' | b'f' if self.ty == Type::BOOL => Ok(Value::Bool(json == "true")),
            b'[' if self.ty.is_array => self.decode_array(json),
            _ if self.is_json() => self.decode_cell(json),
            b'"' => Err(self.mismatch("a string")),
            b't' | b'f' => Err(self.mismatch("a boolean")),
            b'[' => Err(self.mismatch("an array")),
            b'{' => Err(self.mismatch("an object")),
            _ => Err(self.mismatch("a number")),
        }
    }

    fn decode_cell(self, cell: &str) -> Result<Value> {
        let value = match self.ty {
            Type::INT2 | Type::INT4 | Type::INT8 => return self.decode_integer(cell),
            Type::JSON | Type::JSONB => return json::extract(cell, self.ty),
            Type { is_array: true, .. } => return self.decode_array(cell),
            Type::NUMERIC => return self.decode_numeric(cell),
            // With one spelling of each value, keys, indexes and filters can compare the text.
            Type::BPCHAR if self.unpadded(cell) != cell => {
                return Err(self.mismatch("a string with trailing spaces"));
            }
            Type::TEXT | Type::VARCHAR | Type::BPCHAR => cell.into(),
            ty if ty.is_enum() => text::parse(cell, ty, &CONTEXT)?,
            Type::FLOAT4 | Type::FLOAT8 => {
                text::parse(cell, self.ty, &CONTEXT).map_err(|_| Error::out_of_range(self.ty))?
            }
            Type::DATE => match date::parse(cell) {
                Some(days) => Date::from_unix(days)?.into(),
                None => parse_extreme(cell, self.ty).ok_or_else(|| self.misspelled())?,
            },
            Type::TIMESTAMP | Type::TIMESTAMPTZ => match instant::parse(cell) {
                Some(written) => Timestamp::from_unix(written.instant.as_micros())?.into(),
                None => parse_extreme(cell, self.ty).ok_or_else(|| self.misspelled())?,
            },
            _ => self.decode_canonical(cell).ok_or_else(|| self.misspelled())?,
        };
        self.fit_exactly(value)
    }

    fn decode_integer(self, cell: &str) -> Result<Value> {
        let fits = |number: &i64| match self.ty {
            Type::INT2 => i16::try_from(*number).is_ok(),
            Type::INT4 => i32::try_from(*number).is_ok(),
            _ => true,
        };
        match cell.parse().ok().filter(fits) {
            Some(number) => Ok(Value::Int(number)),
            None if cell.contains(['.', 'e', 'E']) => {
                Err(self.mismatch("a number with a fraction or exponent"))
            }
            None => Err(Error::out_of_range(self.ty)),
        }
    }

    fn decode_numeric(self, cell: &str) -> Result<Value> {
        let Some(decimal) = decimal(self.modifier) else {
            json::check_numbers(cell)?;
            // The limit on digits does not count hexadecimal ones.
            let number = if cell.contains(['x', 'X']) { None } else { Numeric::parse(cell).ok() };
            return self.fit_exactly(number.ok_or_else(|| self.misspelled())?.into());
        };
        match decimal.parse(cell) {
            Ok(units) => Ok(Numeric::new(units, decimal.scale().into()).into()),
            Err(DecimalError::NotANumber) => Err(self.misspelled()),
            Err(DecimalError::Overflow) => Err(Error::out_of_range(self.ty)),
            Err(DecimalError::Inexact) => Err(self.inexact()),
        }
    }

    /// Accepts one spelling of each value, so that indexes and filters can compare the text.
    fn decode_canonical(self, cell: &str) -> Option<Value> {
        let value = text::parse(cell, self.ty, &CONTEXT).ok()?;
        let is_canonical = if self.ty == Type::UUID {
            cell.len() == UUID_BYTES
                && [8, 13, 18, 23].iter().all(|&at| cell.as_bytes().get(at) == Some(&b'-'))
                && !cell.bytes().any(|byte| byte.is_ascii_uppercase())
        } else {
            text::to_string(&value, self.ty, &CONTEXT).ok()? == cell
        };
        is_canonical.then_some(value)
    }

    fn decode_array(self, json: &str) -> Result<Value> {
        let members: Vec<&RawValue> = serde_json::from_str(json).map_err(Error::internal)?;
        let mut items = Vec::new();
        let mut bytes = 0;
        for member in members {
            let item = self.item().decode(member.get())?;
            bytes += ITEM_BYTES + if let Value::Text(text) = &item { text.len() } else { 0 };
            check_size(bytes)?;
            items.push(item);
        }
        Ok(items.into())
    }

    fn fit(self, value: &Value) -> Result<Value> {
        apply_modifier(value.clone(), self.ty, self.modifier, false)
    }

    fn fit_exactly(self, value: Value) -> Result<Value> {
        if self.modifier == Modifier::NONE {
            return Ok(value);
        }
        let fitted = self.fit(&value)?;
        if order::compare(&fitted, &value, self.ty).is_eq() {
            Ok(fitted)
        } else {
            Err(self.inexact())
        }
    }

    fn has_room(self, characters: usize) -> bool {
        self.modifier.length().is_none_or(|length| characters <= length.unsigned_abs() as usize)
    }

    fn unpadded(self, text: &str) -> &str {
        let is_padded = self.ty == Type::BPCHAR && self.modifier != Modifier::NONE;
        if is_padded { text.trim_end_matches(' ') } else { text }
    }

    fn item(self) -> Self {
        Self { ty: self.ty.scalar.into(), ..self }
    }

    fn is_json(self) -> bool {
        matches!(self.ty, Type::JSON | Type::JSONB)
    }

    fn mismatch(self, found: &str) -> Error {
        let message = format!("expected a value of type {}, but found {found}", self.ty);
        Error::new(SqlState::INVALID_TEXT_REPRESENTATION, message)
    }

    fn misspelled(self) -> Error {
        let example = match self.ty {
            Type::DATE => "2026-02-01",
            Type::TIME => "09:30:00",
            Type::TIMESTAMP => "2026-02-01T09:30:00",
            Type::TIMESTAMPTZ => "2026-02-01T09:30:00Z",
            Type::INTERVAL => "1 year 2 mons 3 days 09:30:00",
            Type::UUID => "0b7e5c1a-93d4-4f6e-8a21-5c0d9e3f7b42",
            Type::BYTEA => "\\x00ff",
            _ => "12.5",
        };
        let state = if self.ty.is_datetime() {
            SqlState::INVALID_DATETIME_FORMAT
        } else {
            SqlState::INVALID_TEXT_REPRESENTATION
        };
        Error::new(state, format!("expected a value of type {}, spelled like {example:?}", self.ty))
    }

    fn inexact(self) -> Error {
        let ty = self.ty.format(self.modifier);
        let message = format!("the value does not fit type {ty} without rounding or truncation");
        Error::new(SqlState::DATA_EXCEPTION, message)
    }

    fn not_finite(self) -> Error {
        let ty = self.ty.format(self.modifier);
        Error::unsupported(format_args!("storing NaN as {ty}"))
            .with_hint("Use numeric without a precision.")
    }
}

/// Appends the text of a value. A timestamp is in UTC, with a `T` and without a zone.
pub(crate) fn write_plain(value: &Value, ty: Type, out: &mut String) -> Result<()> {
    if is_extreme(value) {
        return Err(Error::unsupported("a date outside the years 1 to 9999 in a primary key"));
    }
    if !matches!(value, Value::Timestamp(_)) {
        return text::write(value, ty, &CONTEXT, out);
    }
    let space = out.len() + DATE_BYTES;
    text::write(value, Type::TIMESTAMP, &CONTEXT, out)?;
    out.replace_range(space..=space, "T");
    Ok(())
}
