//! The JSON form of the parameters of an SQL query, which REST and the command line accept.

use breccia_types::RequestError;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::v1::query_parameter::Value;
use crate::v1::{QueryParameter, QueryParameterList};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Typed<'a> {
    r#type: String,
    #[serde(borrow)]
    value: &'a RawValue,
}

/// Parses a JSON array of parameters. Each is a string, a number, a boolean, null, an array of
/// these, or an object such as `{"type": "date", "value": "2026-01-31"}`. Numbers keep all digits.
///
/// # Errors
/// [`RequestError::InvalidArgument`], which names the parameter.
pub fn parameters_from_json(json: &str) -> Result<Vec<QueryParameter>, RequestError> {
    let invalid = |reason| RequestError::InvalidArgument { argument: "parameters", reason };
    let items: Vec<&RawValue> = serde_json::from_str(json)
        .map_err(|error| invalid(format!("expected a JSON array of values: {error}")))?;
    let parse = |(item, number): (&RawValue, usize)| {
        parameter(item.get()).ok_or_else(|| {
            invalid(format!(
                "${number} must be a string, a number, a boolean, null, an array of these, or an \
                 object with the fields `type` and `value`"
            ))
        })
    };
    items.into_iter().zip(1..).map(parse).collect()
}

fn parameter(json: &str) -> Option<QueryParameter> {
    if !json.starts_with('{') {
        return value(json).map(untyped);
    }
    let typed: Typed<'_> = serde_json::from_str(json).ok()?;
    Some(QueryParameter { value: Some(value(typed.value.get())?), r#type: typed.r#type })
}

fn value(json: &str) -> Option<Value> {
    if !json.starts_with('[') {
        return scalar(json);
    }
    let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
    let items = items.into_iter().map(|item| scalar(item.get()).map(untyped));
    Some(Value::List(QueryParameterList { items: items.collect::<Option<_>>()? }))
}

/// Converts valid JSON, whose first character therefore determines its type.
fn scalar(json: &str) -> Option<Value> {
    Some(match json.chars().next()? {
        '[' | '{' => return None,
        '"' => Value::Text(serde_json::from_str(json).ok()?),
        'n' => Value::Null(true),
        't' => Value::Boolean(true),
        'f' => Value::Boolean(false),
        _ => Value::Number(json.to_owned()),
    })
}

const fn untyped(value: Value) -> QueryParameter {
    QueryParameter { value: Some(value), r#type: String::new() }
}
