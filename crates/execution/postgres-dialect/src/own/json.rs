//! Functions that read JSON text. Unlike PostgreSQL's, they give null for a value of another type.

use std::borrow::Cow;

use breccia_postgres_values::limits::check_size;
use breccia_postgres_values::{Call, Error, Pattern as P, Result, Routine, Type, Value};
use breccia_types::json::{Scanner, Value as Json, whole_number};

use super::path::{Path, Step, steps_of, value_at};

const TEXTS: &[P] = &[P::TEXT; 2];

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("json_text", TEXTS, P::TEXT, |call| {
        Ok(Path::parse(call.text(1)?)?.text(call.text(0)?)?.as_deref().into())
    }),
    Routine::scalar("json_int", TEXTS, P::INT8, scalar),
    Routine::scalar("json_float", TEXTS, P::FLOAT8, scalar),
    Routine::scalar("json_bool", TEXTS, P::BOOL, scalar),
    Routine::scalar("json_text_array", TEXTS, P::TEXT_ARRAY, array),
    Routine::scalar("json_int_array", TEXTS, P::Exact(Type::INT8.array()), array),
    Routine::scalar("json_float_array", TEXTS, P::Exact(Type::FLOAT8.array()), array),
    Routine::scalar("json_bool_array", TEXTS, P::Exact(Type::BOOL.array()), array),
    Routine::scalar("->", TEXTS, P::TEXT, |call| Ok(part(call)?.into())),
    Routine::scalar("->", &[P::TEXT, P::INT8], P::TEXT, |call| Ok(part(call)?.into())),
    Routine::scalar("->>", TEXTS, P::TEXT, unquoted_part),
    Routine::scalar("->>", &[P::TEXT, P::INT8], P::TEXT, unquoted_part),
    Routine::scalar(Purpose::Count.function(), &[P::TEXT], P::TEXT_ARRAY, |call| {
        list(call, Purpose::Count)
    }),
    Routine::scalar(Purpose::Search.function(), &[P::TEXT], P::TEXT_ARRAY, |call| {
        list(call, Purpose::Search)
    }),
    Routine::scalar(Purpose::Read.function(), &[P::TEXT], P::TEXT_ARRAY, |call| {
        list(call, Purpose::Read)
    }),
];

/// Whether a function takes JSON text and a path.
pub(crate) fn takes_path(function: &str) -> bool {
    function.starts_with("json_") && ROUTINES.iter().any(|routine| routine.name == function)
}

fn scalar(call: &Call<'_>) -> Result<Value> {
    Ok(typed(Path::parse(call.text(1)?)?.value(call.text(0)?)?, call.result))
}

fn array(call: &Call<'_>) -> Result<Value> {
    let items = Path::parse(call.text(1)?)?.items(call.text(0)?)?;
    items.map_or(Ok(Value::Null), |items| collect(items, call.result))
}

fn list(call: &Call<'_>, purpose: Purpose) -> Result<Value> {
    collect(purpose.items(call.text(0)?)?, call.result)
}

fn collect<'j>(items: impl Iterator<Item = &'j str>, array: Type) -> Result<Value> {
    let ty = Type::of(array.scalar);
    let mut bytes = 0;
    let mut values = Vec::new();
    for item in items {
        let value = if ty == Type::TEXT {
            unquoted(item).as_deref().into()
        } else {
            typed(parse(item), ty)
        };
        bytes += value.size_bytes();
        check_size(bytes)?;
        values.push(value);
    }
    Ok(values.into())
}

fn typed(value: Option<Json<'_>>, ty: Type) -> Value {
    match ty {
        Type::INT8 => value.and_then(integer).into(),
        Type::FLOAT8 => value.and_then(float).into(),
        _ => value.and_then(boolean).into(),
    }
}

fn part<'a>(call: &Call<'a>) -> Result<Option<&'a str>> {
    let steps = match call.value(1)? {
        Value::Int(index) => vec![Step::Item(*index)],
        key => steps_of(key.text()?)?,
    };
    Ok(value_at(call.text(0)?, &steps))
}

fn unquoted_part(call: &Call<'_>) -> Result<Value> {
    Ok(part(call)?.and_then(unquoted).as_deref().into())
}

/// Reads the source text of one value.
pub fn parse(item: &str) -> Option<Json<'_>> {
    Scanner::of_text(item).value().ok()
}

/// Reads the source text of one value: a string loses its quotes, and other values stay JSON.
pub fn unquoted(item: &str) -> Option<Cow<'_, str>> {
    match parse(item)? {
        Json::Text(text) => text.unescaped().ok(),
        Json::Null => None,
        _ => Some(item.into()),
    }
}

/// Returns a whole number that fits in 64 bits, however it is written.
pub fn integer(value: Json<'_>) -> Option<i64> {
    let Json::Number(number) = value else { return None };
    whole_number(number.text()).ok()
}

/// Returns the float that is nearest to a number.
pub fn float(value: Json<'_>) -> Option<f64> {
    let Json::Number(number) = value else { return None };
    number.as_f64()
}

/// Returns a boolean.
pub fn boolean(value: Json<'_>) -> Option<bool> {
    let Json::Boolean(truth) = value else { return None };
    Some(truth)
}

/// What a query does with a JSON array that it uses as a list. The items are read as text, which
/// would order numbers wrongly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// Any item is allowed.
    Count,
    /// A number must be an integer.
    Search,
    /// No item may be a number.
    Read,
}

impl Purpose {
    /// Returns how many leading arguments of a function may be JSON, and what it does with them.
    pub fn of(function: &str) -> (usize, Self) {
        match function {
            "array_length" | "cardinality" | "empty" | "array_to_string" => (1, Self::Count),
            "array_has" | "array_position" => (1, Self::Search),
            "array_has_all" | "array_has_any" => (2, Self::Search),
            "unnest" | "array_element" => (1, Self::Read),
            _ => (0, Self::Read),
        }
    }

    /// The name of the function that converts JSON text for this purpose.
    pub const fn function(self) -> &'static str {
        match self {
            Self::Count => "list_to_count",
            Self::Search => "list_to_search",
            Self::Read => "list_to_read",
        }
    }

    /// Returns the source text of each item. Text that is not an array is an error, or its row
    /// would silently vanish.
    pub fn items(self, json: &str) -> Result<impl Iterator<Item = &str>> {
        let whole = Path::parse("")?;
        let items = || {
            whole.items(json)?.ok_or_else(|| {
                Error::invalid_parameter(format!(
                    "{:?} is not a JSON array; use json_text_array(column, '') to read such values \
                     as null, or string_to_array(column, ',') to split them",
                    format!("{json:.40}")
                ))
            })
        };
        if let Some(number) = items()?.find(|item| !self.allows(item)) {
            return Err(Error::invalid_parameter(format!(
                "a JSON array contains the number {number:.40}; choose the type of its items with \
                 json_int_array(column, ''), json_float_array or json_text_array"
            )));
        }
        items()
    }

    fn allows(self, item: &str) -> bool {
        match (self, parse(item)) {
            (Self::Search, Some(Json::Number(number))) => number.is_integer(),
            (Self::Read, Some(Json::Number(_))) => false,
            _ => true,
        }
    }
}
