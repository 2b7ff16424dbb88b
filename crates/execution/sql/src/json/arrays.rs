//! Functions that read a JSON array as a list.

use std::sync::Arc;

use breccia_postgres_dialect::own::json::{boolean, float, integer, parse, unquoted};
use breccia_postgres_dialect::own::path::Path;
use datafusion::arrow::array::{
    ArrayBuilder, ArrayRef, AsArray, BooleanBuilder, Float64Builder, Int64Builder, ListBuilder,
    StringBuilder,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};

use super::{Kind, arguments, failed};

/// `json_text_array(value, path)` and its siblings return the array at a path, or null if there is
/// none. An item of another type is null, except that any item can be read as text.
pub(crate) fn functions() -> [Arc<ScalarUDF>; 4] {
    let all = [
        ("json_text_array", DataType::Utf8, Kind::Text),
        ("json_int_array", DataType::Int64, Kind::Integer),
        ("json_float_array", DataType::Float64, Kind::Float),
        ("json_bool_array", DataType::Boolean, Kind::Boolean),
    ];
    all.map(|(name, item, kind)| {
        let run = Arc::new(move |args: &[ColumnarValue]| {
            let (documents, path) = arguments(name, args)?;
            read(kind, &documents, &path).map(ColumnarValue::Array)
        });
        let list = DataType::new_list(item, true);
        Arc::new(create_udf(name, vec![DataType::Utf8; 2], list, Volatility::Immutable, run))
    })
}

fn read(kind: Kind, documents: &ArrayRef, path: &Path) -> Result<ArrayRef> {
    match kind {
        Kind::Text => lists(documents, path, StringBuilder::new(), unquoted),
        Kind::Integer => lists(documents, path, Int64Builder::new(), |it| integer(parse(it)?)),
        Kind::Float => lists(documents, path, Float64Builder::new(), |it| float(parse(it)?)),
        Kind::Boolean => lists(documents, path, BooleanBuilder::new(), |it| boolean(parse(it)?)),
    }
}

fn lists<'j, T>(
    documents: &'j ArrayRef,
    path: &Path,
    values: impl ArrayBuilder + Extend<Option<T>>,
    convert: impl Fn(&'j str) -> Option<T>,
) -> Result<ArrayRef> {
    let mut lists = ListBuilder::new(values);
    for document in documents.as_string::<i32>() {
        let items = document.map_or(Ok(None), |it| path.items(it)).map_err(failed)?;
        lists.append_option(items.map(|items| items.map(&convert)));
    }
    Ok(Arc::new(lists.finish()))
}
