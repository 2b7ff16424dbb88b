//! Builds the JSON request of a watch from a query string, which has a parameter for each field.

use breccia_types::RequestError;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value};

use super::events::TOKEN_PARAMETER;
use super::extract::invalid;
use crate::http::deadline::TIMEOUT_PARAMETER;

/// The parameters that are never fields.
pub(super) const RESERVED: [&str; 2] = [TOKEN_PARAMETER, TIMEOUT_PARAMETER];

/// Converts query parameters to a JSON object. Unknown ones are ignored, as in a JSON body.
pub(super) fn to_json(
    message: &MessageDescriptor,
    parameters: Vec<(String, String)>,
) -> Result<String, RequestError> {
    let mut members = Map::new();
    for (name, text) in parameters {
        let field = message.get_field_by_json_name(&name).or(message.get_field_by_name(&name));
        let Some(field) = field.filter(|_| !RESERVED.contains(&name.as_str())) else { continue };
        let value =
            value_of(&field, text).map_err(|rule| invalid("query", format!("{name} {rule}")))?;
        match members.get_mut(field.json_name()) {
            Some(Value::Array(values)) if field.is_list() => values.push(value),
            Some(_) => return Err(invalid("query", format!("{name} is given more than once"))),
            None => {
                let value = if field.is_list() { Value::Array(vec![value]) } else { value };
                members.insert(field.json_name().to_owned(), value);
            }
        }
    }
    Ok(Value::Object(members).to_string())
}

fn value_of(field: &FieldDescriptor, text: String) -> Result<Value, String> {
    match unwrapped(field.kind()) {
        _ if takes_json(field) => {
            serde_json::from_str(&text).map_err(|error| format!("must be JSON: {error}"))
        }
        Kind::Bool => text.parse().map(Value::Bool).map_err(|_| "must be true or false".to_owned()),
        Kind::Enum(_) if let Ok(number) = text.parse::<i32>() => Ok(number.into()),
        // The JSON mapping accepts every number as a string.
        _ => Ok(Value::String(text)),
    }
}

/// Whether the parameter of a field holds a JSON text, because its value has parts.
pub(super) fn takes_json(field: &FieldDescriptor) -> bool {
    unwrapped(field.kind()).as_message().is_some_and(|message| {
        !matches!(well_known(message), Some("Timestamp" | "Duration" | "FieldMask"))
    })
}

/// Replaces a wrapper such as `google.protobuf.BoolValue` with its scalar, as the JSON mapping does.
pub(super) fn unwrapped(kind: Kind) -> Kind {
    let is_wrapper =
        |it: &&MessageDescriptor| well_known(it).is_some_and(|name| name.ends_with("Value"));
    let value = kind.as_message().filter(is_wrapper).and_then(|it| it.get_field_by_name("value"));
    value.map_or(kind, |value| value.kind())
}

/// The short name of a message, if it is one of those that come with protobuf.
pub(super) fn well_known(message: &MessageDescriptor) -> Option<&str> {
    message.full_name().strip_prefix("google.protobuf.")
}
