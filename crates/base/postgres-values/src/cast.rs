//! Conversions between types, and to a length or a precision.

use crate::limits::check_size;
use crate::numbers::{floats, integer, whole, wrap};
use crate::text::bytes::{char_code, char_value};
use crate::{Context, Error, Modifier, Numeric, Result, Scalar, SqlState, Type, Value};
use crate::{arrays, binary, datetime, json, text};

/// The contexts of casts. Each also allows the casts of the lesser ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coercion {
    /// Any expression.
    Implicit,
    /// A value that is stored in a column, or given to a clause such as `limit`.
    Assignment,
    /// `cast` or `::`.
    Explicit,
}

/// Each of these types is implicitly cast to the later ones.
const NUMBERS: [Type; 6] =
    [Type::INT2, Type::INT4, Type::INT8, Type::NUMERIC, Type::FLOAT4, Type::FLOAT8];

/// The least context in which a cast is allowed, or `None` if there is no such cast.
pub fn coercion(from: Type, to: Type) -> Option<Coercion> {
    if from == to || from == Type::UNKNOWN {
        return Some(Coercion::Implicit);
    }
    if to.is_array
        && let Some(element) = from.element()
    {
        return coercion(element, to.scalar.into());
    }
    if to == Type::OID_VECTOR && from.is_array && is_oid(from.scalar.into()) {
        return Some(Coercion::Explicit);
    }
    // Every type converts to and from strings through its text form.
    scalar_coercion(from, to)
        .or(is_string(to).then_some(Coercion::Assignment))
        .or(is_string(from).then_some(Coercion::Explicit))
}

fn scalar_coercion(from: Type, to: Type) -> Option<Coercion> {
    use Coercion::{Assignment, Explicit, Implicit};
    use Scalar::{
        Bool, Bpchar, Bytea, Char, Int2, Int4, Int8, Json, Jsonb, Name, NodeTree, Oid, Regclass,
        Text, Varchar,
    };
    if from.is_array || to.is_array {
        return None;
    }
    let rank = |ty| NUMBERS.iter().position(|number| *number == ty);
    if let (Some(from), Some(to)) = (rank(from), rank(to)) {
        return Some(if from < to { Implicit } else { Assignment });
    }
    match (from.scalar, to.scalar) {
        (Text | Varchar | Bpchar, Text | Varchar | Bpchar | Name)
        | (Name | Char | NodeTree, Text)
        | (Text | Varchar, Regclass) => Some(Implicit),
        (Int2 | Int4 | Int8 | Oid, _) if is_oid(to) => Some(Implicit),
        (_, Oid) if from.is_object() => Some(Implicit),
        (_, Int4 | Int8) if is_oid(from) => Some(Assignment),
        (Text | Varchar | Bpchar, Char) => Some(Assignment),
        (Scalar::Regproc, Scalar::Regprocedure) | (Scalar::Regprocedure, Scalar::Regproc) => {
            Some(Implicit)
        }
        (Bool | Char, Int4)
        | (Int4, Bool | Char)
        | (Bytea, Int2 | Int4 | Int8)
        | (Int2 | Int4 | Int8, Bytea) => Some(Explicit),
        (Json | Jsonb, _) => json::coercion(from, to),
        _ => datetime::coercion(from, to),
    }
}

/// Performs a cast that [`coercion`] allows.
///
/// Casts to references such as `regclass` need the catalog; this function does not look up names.
pub fn cast(value: Value, from: Type, to: Type, context: &Context) -> Result<Value> {
    if from == to || value.is_null() {
        return Ok(value);
    }
    if let Some((element, target)) = from.element().zip(to.element()) {
        return map_items(&value, &|item| cast(item, element, target, context));
    }
    if is_string(to) {
        return to_string(value, from, to, context);
    }
    if is_string(from) || from == Type::UNKNOWN {
        return text::parse(value.text()?, to, context);
    }
    match &value {
        Value::Int(_) | Value::Object(_) => from_integer(value.int()?, from, to, context),
        Value::Float(number) => from_float(*number, from, to),
        Value::Numeric(number) => from_numeric(number, to),
        Value::Bool(truth) if to == Type::INT4 => Ok(Value::Int((*truth).into())),
        Value::Text(text) if from == Type::CHAR && to == Type::INT4 => {
            Ok(Value::Int(char_code(text).cast_signed().into()))
        }
        Value::Bytes(bytes) if to.is_integer() => {
            if bytes.len() > usize::from(to.length().unsigned_abs()) {
                return Err(Error::out_of_range(to));
            }
            Ok(wrap(bytes.iter().fold(0, |bits, byte| (bits << 8) | i64::from(*byte)), to).into())
        }
        _ if from.is_datetime() => datetime::cast(&value, from, to, context),
        _ if matches!(from, Type::JSON | Type::JSONB) => json::cast(&value, from, to, context),
        _ => Err(impossible(from, to)),
    }
}

fn to_string(value: Value, from: Type, to: Type, context: &Context) -> Result<Value> {
    match &value {
        Value::Text(text) if from == Type::BPCHAR => {
            text::parse(text.trim_end_matches(' '), to, context)
        }
        Value::Text(_) if to != Type::NAME => Ok(value),
        Value::Bool(truth) if to != Type::NAME => Ok(if *truth { "true" } else { "false" }.into()),
        _ => {
            let text = text::to_string(&value, from, context)?;
            check_size(text.len())?;
            text::parse(&text, to, context)
        }
    }
}

fn from_integer(number: i64, from: Type, to: Type, context: &Context) -> Result<Value> {
    match to {
        // OIDs and 32-bit integers convert by their bits.
        Type::INT4 if is_oid(from) => Ok(wrap(number, to).into()),
        Type::INT2 | Type::INT4 | Type::INT8 => integer(number.into(), to),
        Type::NUMERIC => Ok(Value::Numeric(number.into())),
        Type::FLOAT4 => Ok(Value::Float((number as f32).into())),
        Type::FLOAT8 => Ok(Value::Float(number as f64)),
        Type::BOOL => Ok(Value::Bool(number != 0)),
        Type::CHAR => {
            let code = i8::try_from(number).map_err(|_| Error::out_of_range(to))?;
            Ok(char_value(code.cast_unsigned()))
        }
        Type::BYTEA => {
            let mut bytes = Vec::new();
            binary::write(&number.into(), from, context, &mut bytes)?;
            Ok(Value::Bytes(bytes.into()))
        }
        _ if is_oid(to) => {
            let bits = if from == Type::INT8 { number } else { number & 0xffff_ffff };
            let oid = u32::try_from(bits).map_err(|_| Error::out_of_range(Type::OID))?;
            Ok(if to == Type::OID { oid.into() } else { text::unnamed_object(oid) })
        }
        _ => Err(impossible(from, to)),
    }
}

fn from_float(number: f64, from: Type, to: Type) -> Result<Value> {
    const BOUND: f64 = -(i64::MIN as f64);
    match to {
        Type::FLOAT4 | Type::FLOAT8 => floats::fit(number, &[number], to),
        Type::NUMERIC => Numeric::from_float(number, from).map(Value::Numeric),
        _ if !to.is_integer() => Err(impossible(from, to)),
        _ if (-BOUND..BOUND).contains(&number) => {
            integer(whole(number.round_ties_even()).into(), to)
        }
        _ => Err(Error::out_of_range(to)),
    }
}

fn from_numeric(number: &Numeric, to: Type) -> Result<Value> {
    match to {
        // A detour through 64 bits would round twice.
        Type::FLOAT4 => text::floats::parse(&number.to_string(), to).map(Value::Float),
        Type::FLOAT8 => number.to_f64().map(Value::Float),
        _ if !to.is_integer() => Err(impossible(Type::NUMERIC, to)),
        _ if !number.is_finite() => {
            Err(Error::unsupported(format_args!("converting {number} to {to}")))
        }
        _ => integer(number.to_i64().ok_or_else(|| Error::out_of_range(to))?.into(), to),
    }
}

/// Reads an integer or a `numeric`.
pub(crate) fn to_numeric(value: &Value) -> Result<Numeric> {
    match value {
        Value::Int(number) => Ok((*number).into()),
        _ => value.numeric().cloned(),
    }
}

/// Rounds, pads or truncates a value, or each element of an array, as a modifier requires.
///
/// Unless the cast is explicit, a string that would lose more than spaces fails with `22001`.
pub fn apply_modifier(
    value: Value,
    ty: Type,
    modifier: Modifier,
    is_explicit: bool,
) -> Result<Value> {
    if modifier.0 < 0 || value.is_null() {
        return Ok(value);
    }
    if ty.is_array {
        return map_items(&value, &|item| {
            apply_modifier(item, ty.scalar.into(), modifier, is_explicit)
        });
    }
    if ty == Type::NUMERIC
        && let (Some(precision), Some(scale)) =
            (modifier.numeric_precision(), modifier.numeric_scale())
    {
        return value.numeric()?.fit(precision.into(), scale.into()).map(Value::Numeric);
    }
    let value = match value {
        Value::Interval(interval) => datetime::keep_fields(interval, modifier)?.into(),
        other => other,
    };
    if ty.is_datetime()
        && let Some(digits) = modifier.time_precision()
    {
        return datetime::apply_precision(value, digits);
    }
    let Some(length) = modifier.length().filter(|_| matches!(ty, Type::VARCHAR | Type::BPCHAR))
    else {
        return Ok(value);
    };
    let length = length.unsigned_abs() as usize;
    let text = value.text()?;
    if let Some((end, _)) = text.char_indices().nth(length) {
        let (kept, lost) = text.split_at(end);
        if !is_explicit && lost.bytes().any(|byte| byte != b' ') {
            let message = format!("value too long for type {}", ty.format(modifier));
            return Err(Error::new(SqlState::STRING_DATA_RIGHT_TRUNCATION, message));
        }
        return Ok(kept.into());
    }
    if ty == Type::VARCHAR {
        return Ok(value);
    }
    let padding = length - text.chars().count();
    check_size(text.len() + padding)?;
    Ok([text, &" ".repeat(padding)].concat().into())
}

fn map_items(array: &Value, convert: &dyn Fn(Value) -> Result<Value>) -> Result<Value> {
    arrays::collect(&mut array.array()?.iter().cloned().map(convert))
}

fn is_string(ty: Type) -> bool {
    ty.category() == 'S'
}

fn is_oid(ty: Type) -> bool {
    ty == Type::OID || ty.is_object()
}

fn impossible(from: Type, to: Type) -> Error {
    Error::new(SqlState::CANNOT_COERCE, format!("cannot cast type {from} to {to}"))
}
