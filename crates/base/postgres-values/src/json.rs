//! `json`, which keeps its text, and `jsonb`, which is kept as the text that PostgreSQL prints.
//!
//! Functions scan that text instead of building a tree, so that reading one field copies only that
//! field, and a `jsonb` is sent to a client as it is.

mod access;
mod build;
mod canonical;
mod compare;
mod modify;
mod scan;

pub(crate) use build::write_name;
pub use build::{write, write_unquoted};
pub(crate) use compare::write_key;

use self::scan::{Json, Kind};
use crate::{Coercion, Context, Error, Numeric, Pattern, Result, Routine, SqlState, Type, Value};

pub(crate) const ROUTINES: &[&[Routine]] =
    &[access::ROUTINES, build::ROUTINES, compare::ROUTINES, modify::ROUTINES];

const BOOL: Pattern = Pattern::BOOL;
const INT4: Pattern = Pattern::INT4;
const JSON: Pattern = Pattern::JSON;
const JSONB: Pattern = Pattern::JSONB;
const TEXT: Pattern = Pattern::TEXT;
const TEXTS: Pattern = Pattern::TEXT_ARRAY;

/// Parses a `json` or a `jsonb`.
pub(crate) fn parse(text: &str, ty: Type) -> Result<Value> {
    serde_json::from_str::<serde::de::IgnoredAny>(text).map_err(syntax_error)?;
    from_valid(text, ty)
}

fn from_valid(text: &str, ty: Type) -> Result<Value> {
    Ok(if ty == Type::JSONB { canonical::rewrite(text)?.into() } else { text.into() })
}

fn syntax_error(error: serde_json::Error) -> Error {
    Error::new(SqlState::INVALID_TEXT_REPRESENTATION, "invalid input syntax for type json")
        .with_detail(format!("The parser reported: {error}."))
}

/// Returns where a cast from JSON applies. Casts through text are not included.
pub(crate) fn coercion(from: Type, to: Type) -> Option<Coercion> {
    match (from, to) {
        (Type::JSON, Type::JSONB) | (Type::JSONB, Type::JSON) => Some(Coercion::Assignment),
        (Type::JSONB, _) if to == Type::BOOL || is_number(to) => Some(Coercion::Explicit),
        _ => None,
    }
}

/// Performs a cast that [`coercion`] allows.
pub(crate) fn cast(value: &Value, from: Type, to: Type, context: &Context) -> Result<Value> {
    let json = Json::new(value.text()?);
    match json.kind() {
        _ if matches!(to, Type::JSON | Type::JSONB) => from_valid(json.text, to),
        Kind::Null => Ok(Value::Null),
        Kind::Boolean if to == Type::BOOL => Ok((json.text == "true").into()),
        Kind::Number if is_number(to) => {
            crate::cast::cast(Numeric::parse(json.text)?.into(), Type::NUMERIC, to, context)
        }
        kind => Err(Error::invalid_parameter(format!(
            "cannot cast {from} {} to type {to}",
            kind.name()
        ))),
    }
}

fn is_number(ty: Type) -> bool {
    ty.is_integer() || ty.is_float() || ty == Type::NUMERIC
}
