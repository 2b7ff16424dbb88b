//! Functions that extract values from JSON.

pub(crate) mod arrays;
pub(crate) mod implicit;
pub(crate) mod operators;
mod path;

use std::borrow::Cow;
use std::sync::Arc;

use breccia_types::json::find;
use breccia_types::json::{Number, Value};
use breccia_types::reduce::FieldPath;
use datafusion::arrow::array::{
    ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, StringArray, StringBuilder,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};

use self::path::{Step, is_json_path, value_at};

/// `json_text(value, path)` and its siblings return the scalar at a path in a JSON document, or
/// null if it is missing or has another type. The path is a dot-separated list of names, a JSON
/// pointer, or a JSONPath. An empty path means the whole document.
pub(crate) fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    let all = [
        ("json_text", DataType::Utf8, Kind::Text),
        ("json_int", DataType::Int64, Kind::Integer),
        ("json_float", DataType::Float64, Kind::Float),
        ("json_bool", DataType::Boolean, Kind::Boolean),
    ];
    all.into_iter().map(|(name, gives, kind)| {
        let run = Arc::new(move |args: &[ColumnarValue]| kind.invoke(name, args));
        Arc::new(create_udf(name, vec![DataType::Utf8; 2], gives, Volatility::Immutable, run))
    })
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Text,
    Integer,
    Float,
    Boolean,
}

impl Kind {
    fn invoke(self, name: &str, args: &[ColumnarValue]) -> Result<ColumnarValue> {
        let (documents, path) = arguments(name, args)?;
        Ok(ColumnarValue::Array(self.get(&documents, &path)))
    }

    fn get(self, documents: &ArrayRef, path: &[String]) -> ArrayRef {
        let found = documents
            .as_string::<i32>()
            .iter()
            .map(|document| find(document?.as_bytes(), path).ok()?);
        match self {
            Self::Text => {
                let mut builder = StringBuilder::new();
                for (value, document) in found.zip(documents.as_string::<i32>()) {
                    // A column of mixed types holds text without quotes, which is not valid JSON.
                    let whole = || document.map(Cow::Borrowed).filter(|_| path.is_empty());
                    builder.append_option(value.map_or_else(whole, scalar));
                }
                Arc::new(builder.finish())
            }
            Self::Integer => Arc::new(Int64Array::from_iter(found.map(|value| integer(value?)))),
            Self::Float => {
                Arc::new(Float64Array::from_iter(found.map(|value| number(value?)?.as_f64())))
            }
            Self::Boolean => Arc::new(BooleanArray::from_iter(found.map(|value| boolean(value?)))),
        }
    }
}

/// Returns the documents of a call, and the steps of its path.
fn arguments(name: &str, args: &[ColumnarValue]) -> Result<(ArrayRef, Vec<String>)> {
    let [documents, ColumnarValue::Scalar(ScalarValue::Utf8(Some(path)))] = args else {
        return exec_err!("the path of {name} must be a constant");
    };
    let steps = match path.parse::<FieldPath>() {
        Ok(path) => path.steps().to_vec(),
        Err(_) if path.is_empty() => Vec::new(),
        Err(error) => return exec_err!("{error}"),
    };
    let documents = documents.to_array(1)?;
    if is_json_path(path) {
        return Ok((follow(&documents, path, steps)?, Vec::new()));
    }
    Ok((documents, steps))
}

/// Returns the JSON at a JSONPath in each document. If a document has a member such as `$`, the
/// path stands for the dot-separated `names` instead.
fn follow(documents: &ArrayRef, json_path: &str, names: Vec<String>) -> Result<ArrayRef> {
    let names: Vec<_> = names.into_iter().map(Step::Either).collect();
    let first_name = names.get(..1).unwrap_or_default();
    let steps = path::parse(json_path).map_err(Arc::new);
    let found = documents.as_string::<i32>().iter().map(|document| {
        let Some(document) = document else { return Ok(None) };
        // Most documents have no such name, and need only one scan.
        if document.contains(['$', '\\']) && value_at(document, first_name).is_some() {
            return Ok(value_at(document, &names));
        }
        Ok(value_at(document, steps.as_ref()?))
    });
    Ok(Arc::new(found.collect::<Result<StringArray>>()?))
}

fn integer(value: Value<'_>) -> Option<i64> {
    breccia_types::json::whole_number(number(value)?.text()).ok()
}

fn boolean(value: Value<'_>) -> Option<bool> {
    match value {
        Value::Boolean(value) => Some(value),
        _ => None,
    }
}

fn number(value: Value<'_>) -> Option<Number<'_>> {
    match value {
        Value::Number(number) => Some(number),
        _ => None,
    }
}

fn scalar(value: Value<'_>) -> Option<Cow<'_, str>> {
    match value {
        Value::Text(text) => text.unescaped().ok(),
        Value::Number(number) => number.canonical(),
        Value::Boolean(true) => Some("true".into()),
        Value::Boolean(false) => Some("false".into()),
        Value::Null | Value::Array | Value::Object => None,
    }
}
