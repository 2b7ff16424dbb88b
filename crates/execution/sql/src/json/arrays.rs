//! Functions that read a JSON array as a list.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_types::json::member;
use breccia_types::json::{Scanner, Value};
use datafusion::arrow::array::{
    ArrayBuilder, ArrayRef, AsArray, BooleanBuilder, Float64Builder, Int64Builder, ListBuilder,
    StringBuilder,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};

use super::{Kind, arguments, boolean, integer, number};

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
            Ok(ColumnarValue::Array(read(kind, &documents, &path)))
        });
        let list = DataType::new_list(item, true);
        Arc::new(create_udf(name, vec![DataType::Utf8; 2], list, Volatility::Immutable, run))
    })
}

fn read(kind: Kind, documents: &ArrayRef, path: &[String]) -> ArrayRef {
    let arrays = documents.as_string::<i32>().iter().map(|it| array_at(it?, path));
    match kind {
        Kind::Text => lists(arrays, StringBuilder::new(), text),
        Kind::Integer => lists(arrays, Int64Builder::new(), |it| integer(parse(it)?)),
        Kind::Float => lists(arrays, Float64Builder::new(), |it| number(parse(it)?)?.as_f64()),
        Kind::Boolean => lists(arrays, BooleanBuilder::new(), |it| boolean(parse(it)?)),
    }
}

fn lists<'j, T>(
    arrays: impl Iterator<Item = Option<&'j str>>,
    values: impl ArrayBuilder + Extend<Option<T>>,
    convert: impl Fn(&'j str) -> Option<T>,
) -> ArrayRef {
    let mut lists = ListBuilder::new(values);
    for array in arrays {
        lists.append_option(array.and_then(items).map(|items| items.map(&convert)));
    }
    Arc::new(lists.finish())
}

/// Returns the source text of the array at a path, if the document is valid.
pub(super) fn array_at<'j>(document: &'j str, path: &[String]) -> Option<&'j str> {
    let mut json = Scanner::new(document.as_bytes()).ok()?;
    let root = json.raw().ok()?;
    json.end().ok()?;
    let found = path.iter().try_fold(root, |parent, step| match items(parent) {
        Some(mut items) => items.nth(step.parse().ok()?),
        None => member(parent, step).ok()?,
    });
    found.filter(|found| found.starts_with('['))
}

/// Returns the source text of each item, if valid JSON is an array.
pub(super) fn items(array: &str) -> Option<impl Iterator<Item = &str>> {
    let mut json = Scanner::new(array.as_bytes()).ok()?;
    let mut rest = json.open_array().ok()?;
    Some(std::iter::from_fn(move || json.has_next(&mut rest).ok()?.then(|| json.raw().ok())?))
}

pub(super) fn parse(item: &str) -> Option<Value<'_>> {
    Scanner::new(item.as_bytes()).ok()?.value().ok()
}

/// Reads an item like a `json` column: a string loses its quotes, and other values stay JSON.
pub(super) fn text(item: &str) -> Option<Cow<'_, str>> {
    match parse(item)? {
        Value::Text(text) => text.unescaped().ok(),
        Value::Null => None,
        _ => Some(item.into()),
    }
}
