//! Functions that extract values from JSON.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_service::json::{Number, Value};
use breccia_service::reduce::find;
use breccia_types::reduce::FieldPath;
use datafusion::arrow::array::{
    ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, StringBuilder,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, exec_err};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};

/// `json_text(value, path)` and its siblings return the scalar at a path in a JSON document, or
/// null if it is missing or has another type. The path is a dot-separated list of names, or a JSON
/// pointer.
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
        let [documents, ColumnarValue::Scalar(ScalarValue::Utf8(Some(path)))] = args else {
            return exec_err!("the path of {name} must be a constant");
        };
        let path: FieldPath = path.parse().map_err(|error| exec_datafusion_err!("{error}"))?;
        Ok(ColumnarValue::Array(self.get(&documents.to_array(1)?, &path)))
    }

    fn get(self, documents: &ArrayRef, path: &FieldPath) -> ArrayRef {
        let found = documents
            .as_string::<i32>()
            .iter()
            .map(|document| find(document?.as_bytes(), path.steps()).ok()?);
        match self {
            Self::Text => {
                let mut builder = StringBuilder::new();
                for (value, document) in found.zip(documents.as_string::<i32>()) {
                    // A column of mixed types holds text without quotes, which is not valid JSON.
                    let whole = || document.map(Cow::Borrowed).filter(|_| path.steps().is_empty());
                    builder.append_option(value.map_or_else(whole, scalar));
                }
                Arc::new(builder.finish())
            }
            Self::Integer => Arc::new(Int64Array::from_iter(
                found.map(|value| number(value?)?.canonical()?.parse::<i64>().ok()),
            )),
            Self::Float => {
                Arc::new(Float64Array::from_iter(found.map(|value| number(value?)?.as_f64())))
            }
            Self::Boolean => Arc::new(BooleanArray::from_iter(found.map(|value| match value? {
                Value::Boolean(value) => Some(value),
                _ => None,
            }))),
        }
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
