//! Recovers the stored JSON of `json` columns from the values of their rows.
//!
//! Such a column holds a string without its quotes, so it cannot tell `"1"` from `1`. A translation
//! still reads the column, because that determines which rows are null or do not fit.

use std::sync::Arc;

use breccia_postgres_dialect::translate::DOCUMENT;
use breccia_postgres_values::Type;
use datafusion::arrow::array::{ArrayRef, RecordBatch, StringBuilder};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::cast::as_string_array;
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};

use crate::json::arrays::member;
use crate::relation::VALUE;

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

/// Applies [`DOCUMENT`] to the result of a lookup, which calls no function. The columns of any other
/// result have generated names.
pub(super) fn recover_all(batch: RecordBatch, types: &[Type]) -> Result<RecordBatch> {
    let Some(values) = batch.column_by_name(VALUE).filter(|_| types.contains(&Type::JSONB)) else {
        return Ok(batch);
    };
    let mut columns = batch.columns().to_vec();
    for ((column, field), ty) in columns.iter_mut().zip(batch.schema_ref().fields()).zip(types) {
        if *ty == Type::JSONB {
            *column = recover(column, values, field.name())?;
        }
    }
    Ok(RecordBatch::try_new(batch.schema(), columns)?)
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
