//! Recovers the stored JSON of `json` columns from the values of their rows.
//!
//! Such a column holds a string without its quotes, so it cannot tell `"1"` from `1`. A translation
//! still reads the column, because that determines which rows are null or do not fit.

use std::sync::Arc;

use breccia_postgres_dialect::translate::DOCUMENT;
use breccia_types::json::member;
use datafusion::arrow::array::{ArrayRef, StringBuilder};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::cast::as_string_array;
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};

/// Returns the function [`DOCUMENT`].
pub(super) fn function() -> ScalarUDF {
    let arguments = vec![DataType::Utf8; 3];
    create_udf(DOCUMENT, arguments, DataType::Utf8, Volatility::Immutable, Arc::new(invoke))
}

fn invoke(arguments: &[ColumnarValue]) -> Result<ColumnarValue> {
    let [columns @ .., ColumnarValue::Scalar(ScalarValue::Utf8(Some(name)))] = arguments else {
        return internal_err!("{DOCUMENT} needs the name of a column");
    };
    let [cells, values] = take_function_args(DOCUMENT, ColumnarValue::values_to_arrays(columns)?)?;
    recover(&cells, &values, name).map(ColumnarValue::Array)
}

fn recover(cells: &ArrayRef, values: &ArrayRef, name: &str) -> Result<ArrayRef> {
    let mut documents = StringBuilder::new();
    for (cell, value) in as_string_array(cells)?.iter().zip(as_string_array(values)?) {
        // In the table of a service, the column can be a whole value that is not an object.
        let document = cell.and(value).and_then(|value| member(value, name).unwrap_or(Some(value)));
        documents.append_option(document);
    }
    Ok(Arc::new(documents.finish()))
}
