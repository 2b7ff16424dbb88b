//! Converts the parameters of gRPC and REST to PostgreSQL's text forms.

use breccia_api::v1::QueryParameter;
use breccia_api::v1::query_parameter::Value;
use breccia_postgres::Argument;
use breccia_postgres_values::Type;
use breccia_types::RequestError;

pub(super) fn convert(parameters: Vec<QueryParameter>) -> Result<Vec<Argument>, RequestError> {
    let numbered = parameters.into_iter().enumerate().map(|(index, parameter)| {
        argument(parameter).map_err(|reason| RequestError::InvalidArgument {
            argument: "parameters",
            reason: format!("${}: {reason}", index + 1),
        })
    });
    numbered.collect()
}

fn argument(parameter: QueryParameter) -> Result<Argument, &'static str> {
    let ty = match parameter.r#type.as_str() {
        "" => None,
        "boolean" => Some(Type::BOOL),
        "integer" => Some(Type::INT8),
        "float" => Some(Type::FLOAT8),
        "decimal" => Some(Type::NUMERIC),
        "text" => Some(Type::TEXT),
        "date" => Some(Type::DATE),
        "timestamp" => Some(Type::TIMESTAMPTZ),
        _ => return Err("write this type as a cast in the statement, such as $1::numeric(9,2)"),
    };
    let items = match parameter.value {
        Some(Value::List(list)) => list.items,
        value => return Ok(Argument { ty, text: text(value)?, is_array: false }),
    };
    let mut elements = Vec::new();
    for item in items {
        if !item.r#type.is_empty() {
            return Err("declare the type of the list instead of that of its items");
        }
        elements.push(match text(item.value)? {
            Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
            None => "NULL".to_owned(),
        });
    }
    let text = Some(format!("{{{}}}", elements.join(",")));
    Ok(Argument { ty: ty.map(Type::array), text, is_array: true })
}

fn text(value: Option<Value>) -> Result<Option<String>, &'static str> {
    Ok(match value.ok_or("the value is missing; for a null, set the field `null`")? {
        Value::Null(_) => None,
        Value::Text(text) | Value::Number(text) => Some(text),
        Value::Boolean(value) => Some(value.to_string()),
        Value::Integer(value) => Some(value.to_string()),
        Value::Float(value) => Some(value.to_string()),
        Value::List(_) => return Err("lists cannot be nested"),
    })
}
