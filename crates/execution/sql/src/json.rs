//! Functions that extract values from JSON.

pub(crate) mod arrays;
pub(crate) mod implicit;
pub(crate) mod operators;

use std::sync::Arc;

use breccia_postgres_dialect::own::json::{boolean, float, integer};
use breccia_postgres_dialect::own::path::Path;
use breccia_postgres_values::Error;
use datafusion::arrow::array::{
    ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, StringArray,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DataFusionError, Result, ScalarValue, exec_err};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};

/// `json_text(value, path)` and its siblings.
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
        self.get(&documents, &path).map(ColumnarValue::Array).map_err(failed)
    }

    fn get(self, documents: &ArrayRef, path: &Path) -> Result<ArrayRef, Error> {
        let documents = documents.as_string::<i32>().iter();
        let found = documents.clone().map(|it| it.map_or(Ok(None), |it| path.value(it)));
        Ok(match self {
            Self::Text => {
                let texts = documents.map(|it| it.map_or(Ok(None), |it| path.text(it)));
                Arc::new(texts.collect::<Result<StringArray, _>>()?)
            }
            Self::Integer => {
                let integers = found.map(|it| it.map(|value| value.and_then(integer)));
                Arc::new(integers.collect::<Result<Int64Array, _>>()?)
            }
            Self::Float => {
                let floats = found.map(|it| it.map(|value| value.and_then(float)));
                Arc::new(floats.collect::<Result<Float64Array, _>>()?)
            }
            Self::Boolean => {
                let booleans = found.map(|it| it.map(|value| value.and_then(boolean)));
                Arc::new(booleans.collect::<Result<BooleanArray, _>>()?)
            }
        })
    }
}

/// Returns the documents of a call, and its path.
fn arguments(name: &str, args: &[ColumnarValue]) -> Result<(ArrayRef, Path)> {
    let [documents, ColumnarValue::Scalar(ScalarValue::Utf8(Some(path)))] = args else {
        return exec_err!("the path of {name} must be a constant");
    };
    Ok((documents.to_array(1)?, Path::parse(path).map_err(failed)?))
}

/// Reports the error of one of Breccia's own functions without its SQLSTATE.
pub(crate) fn failed(error: Error) -> DataFusionError {
    DataFusionError::Execution(error.message().to_owned())
}
