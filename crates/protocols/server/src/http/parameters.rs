//! Checks the parameters of the SQL queries of gRPC and REST.

use breccia_api::v1::QueryParameter;
use breccia_api::v1::query_parameter::Value;
use breccia_sql::{Parameter, ParameterError};
use breccia_types::RequestError;

/// Bytes of encoded parameters. Decoding multiplies their size, so this is checked first.
pub(super) const ENCODED_BYTES_MAX: usize = 2 << 20;

#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("the value is missing; for a null, set the field `null`")]
    Missing,
    #[error(transparent)]
    Invalid(#[from] ParameterError),
}

pub(super) fn from_json(json: &str) -> Result<Vec<Parameter>, RequestError> {
    from_messages(messages(json)?)
}

pub(super) fn messages(json: &str) -> Result<Vec<QueryParameter>, RequestError> {
    if json.len() > ENCODED_BYTES_MAX {
        return Err(invalid(format!("the array is longer than {ENCODED_BYTES_MAX} bytes")));
    }
    breccia_api::parameters_from_json(json)
}

pub(super) fn from_messages(messages: Vec<QueryParameter>) -> Result<Vec<Parameter>, RequestError> {
    let convert = |(message, number): (QueryParameter, usize)| {
        parameter(message, None).map_err(|error| invalid(format!("${number}: {error}")))
    };
    messages.into_iter().zip(1..).map(convert).collect()
}

fn parameter(message: QueryParameter, list_type: Option<&str>) -> Result<Parameter, Rejection> {
    let declared = Some(message.r#type.as_str()).filter(|name| !name.is_empty()).or(list_type);
    let typed = |text: String, own| Parameter::typed(Some(&text), declared.unwrap_or(own));
    Ok(match (message.value.ok_or(Rejection::Missing)?, declared) {
        (Value::Null(_), None) => Parameter::NULL,
        (Value::Null(_), Some(name)) => Parameter::typed(None, name)?,
        (Value::Text(text), None) => Parameter::untyped(text),
        (Value::Number(text), None) => Parameter::number(&text)?,
        (Value::Text(text) | Value::Number(text), Some(name)) => typed(text, name)?,
        (Value::Boolean(value), _) => typed(value.to_string(), "boolean")?,
        (Value::Integer(value), _) => typed(value.to_string(), "integer")?,
        (Value::Float(value), _) => typed(format!("{value:?}"), "float")?,
        (Value::List(list), _) => {
            let items = list.items.into_iter().map(|item| parameter(item, declared));
            Parameter::list(items.collect::<Result<_, _>>()?)?
        }
    })
}

const fn invalid(reason: String) -> RequestError {
    RequestError::InvalidArgument { argument: "parameters", reason }
}
