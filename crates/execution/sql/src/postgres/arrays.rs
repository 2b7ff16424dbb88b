//! Converts between Arrow's arrays and PostgreSQL's values.

use std::sync::Arc;

use breccia_postgres_dialect::translate::{
    Form, read_date, read_encoded, read_real, read_text, read_timestamp,
};
use breccia_postgres_values::{Error, Numeric, Result, SqlState, Type, Value};
use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder, BooleanArray, Date32Array, Float64Array,
    Int64Array, ListBuilder, StringArray, TimestampMicrosecondArray,
};
use datafusion::arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Float64Type, Int64Type, TimeUnit,
    TimestampMicrosecondType,
};

/// Replaces the content of `row` with the values at one position of the columns.
pub(super) fn read_row(
    columns: &[ArrayRef],
    types: &[Type],
    at: usize,
    row: &mut Vec<Value>,
) -> Result<()> {
    row.clear();
    for (column, ty) in columns.iter().zip(types) {
        row.push(read(column.as_ref(), *ty, at)?);
    }
    Ok(())
}

fn read(array: &dyn Array, ty: Type, at: usize) -> Result<Value> {
    if array.is_null(at) {
        return Ok(Value::Null);
    }
    match (array.data_type(), ty) {
        (DataType::Null, _) => Ok(Value::Null),
        (DataType::Boolean, Type::BOOL) => Ok(Value::Bool(array.as_boolean().value(at))),
        (DataType::Int64, Type::INT2 | Type::INT4 | Type::INT8) => {
            Ok(Value::Int(array.as_primitive::<Int64Type>().value(at)))
        }
        (DataType::Float64, Type::FLOAT4) => {
            read_real(array.as_primitive::<Float64Type>().value(at))
        }
        (DataType::Float64, Type::FLOAT8) => {
            Ok(Value::Float(array.as_primitive::<Float64Type>().value(at)))
        }
        (DataType::Decimal128(_, scale), Type::NUMERIC) => {
            let units = array.as_primitive::<Decimal128Type>().value(at);
            Ok(Value::Numeric(Numeric::new(units, u16::from(scale.unsigned_abs()))))
        }
        (DataType::Utf8, _) if matches!(Form::of(ty), Form::Text | Form::Encoded) => {
            read_text(array.as_string::<i32>().value(at), ty)
        }
        (DataType::Date32, Type::DATE) => read_date(array.as_primitive::<Date32Type>().value(at)),
        (DataType::Timestamp(TimeUnit::Microsecond, _), Type::TIMESTAMP | Type::TIMESTAMPTZ) => {
            read_timestamp(array.as_primitive::<TimestampMicrosecondType>().value(at))
        }
        (DataType::Binary, _) => read_encoded(array.as_binary::<i32>().value(at), ty),
        (other, _) => {
            let message = format!("a column changed from {ty} to {other} while the query started");
            Err(Error::new(SqlState::SERIALIZATION_FAILURE, message))
        }
    }
}

/// Returns the type of the arrays that hold a form.
pub(super) fn data_type(form: Form) -> DataType {
    match form {
        Form::Decimal { precision, scale } => DataType::Decimal128(precision, scale.cast_signed()),
        Form::Document | Form::Canonical => DataType::Utf8,
        _ => collect(form, &[]).data_type().clone(),
    }
}

/// Builds an array from the results of a program.
pub(super) fn collect(form: Form, results: &[Value]) -> ArrayRef {
    let values = results.iter().map(|value| (!value.is_null()).then_some(value));
    let integers = values.clone().map(|value| value?.int().ok());
    match form {
        Form::Bool => {
            Arc::new(BooleanArray::from(Vec::from_iter(values.map(|it| it?.bool().ok()))))
        }
        Form::Int => Arc::new(Int64Array::from_iter(integers)),
        Form::Float => Arc::new(Float64Array::from_iter(values.map(|it| it?.float().ok()))),
        Form::Text => Arc::new(StringArray::from_iter(values.map(|it| it?.text().ok()))),
        Form::Date => Arc::new(Date32Array::from_iter(integers.map(|it| i32::try_from(it?).ok()))),
        Form::Timestamp => Arc::new(TimestampMicrosecondArray::from_iter(integers)),
        Form::List => {
            let mut lists = ListBuilder::new(BinaryBuilder::new());
            for list in results {
                for item in list.array().unwrap_or_default() {
                    lists.values().append_option(item.bytes().ok());
                }
                lists.append(true);
            }
            Arc::new(lists.finish())
        }
        _ => Arc::new(BinaryArray::from_iter(values.map(|it| it?.bytes().ok()))),
    }
}
