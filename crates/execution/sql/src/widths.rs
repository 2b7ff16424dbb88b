//! How many bytes rows take once they are copied.
//!
//! Arrow reports the size of buffers, which slices share and dictionaries do not repeat. These
//! functions measure the rows themselves. The field names of a struct count for every value,
//! because they are repeated when it is converted to text or JSON.

use std::ops::Range;

use datafusion::arrow::array::{Array, AsArray, RecordBatch};
use datafusion::arrow::datatypes::{ArrowNativeType, DataType, Schema};

/// Returns the bytes of a range of rows.
pub(crate) type Ruler<'a> = Box<dyn Fn(Range<usize>) -> usize + 'a>;

/// Bytes of all rows of an array.
pub(crate) fn of_array(array: &dyn Array) -> usize {
    ruler(array)(0..array.len())
}

/// Bytes of all rows of a batch.
pub(crate) fn of_batch(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(|column| of_array(column)).sum()
}

/// Bytes of the largest row of an array.
pub(crate) fn widest(array: &dyn Array) -> usize {
    if is_fixed(array.data_type()) {
        return of_type(array.data_type());
    }
    if let Some(texts) = array.as_string_opt::<i32>() {
        return texts.offsets().lengths().max().unwrap_or(0) + size_of::<i32>();
    }
    let ruler = ruler(array);
    (0..array.len()).map(|row| ruler(row..row + 1)).max().unwrap_or(0)
}

/// Measures whole rows of a batch.
pub(crate) fn batch_ruler(batch: &RecordBatch) -> Ruler<'_> {
    sum(batch.columns().iter().map(|column| ruler(column)).collect())
}

/// Measures rows of an array.
pub(crate) fn ruler(array: &dyn Array) -> Ruler<'_> {
    measure(array, false)
}

/// Bytes of a batch, including the escape sequences that JSON needs. Reads every string.
pub(crate) fn escaped(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(|column| measure(column, true)(0..column.len())).sum()
}

fn measure(array: &dyn Array, is_escaped: bool) -> Ruler<'_> {
    let bytes: fn(&[u8]) -> Ruler<'_> = |_| Box::new(|range| range.len());
    let text = if is_escaped { escaped_text } else { bytes };
    let inner = |array| measure(array, is_escaped);
    match array.data_type() {
        fixed if is_fixed(fixed) => {
            let width = of_type(fixed);
            Box::new(move |rows| rows.len() * width)
        }
        DataType::Utf8 => {
            let array = array.as_string::<i32>();
            through(array.value_offsets(), text(array.value_data()))
        }
        DataType::LargeUtf8 => {
            let array = array.as_string::<i64>();
            through(array.value_offsets(), text(array.value_data()))
        }
        DataType::Binary => through(array.as_binary::<i32>().value_offsets(), bytes(&[])),
        DataType::LargeBinary => through(array.as_binary::<i64>().value_offsets(), bytes(&[])),
        DataType::Utf8View => of_views(array.as_string_view().views()),
        DataType::BinaryView => of_views(array.as_binary_view().views()),
        DataType::List(_) => {
            let lists = array.as_list::<i32>();
            through(lists.value_offsets(), inner(lists.values()))
        }
        DataType::LargeList(_) => {
            let lists = array.as_list::<i64>();
            through(lists.value_offsets(), inner(lists.values()))
        }
        DataType::Map(..) => {
            through(array.as_map().value_offsets(), inner(array.as_map().entries()))
        }
        DataType::FixedSizeList(_, length) => {
            let (items, length) = (inner(array.as_fixed_size_list().values()), length.as_usize());
            Box::new(move |rows| items(rows.start * length..rows.end * length))
        }
        DataType::Struct(fields) => {
            let names: usize = fields.iter().map(|field| field.name().len()).sum();
            let values = sum(array.as_struct().columns().iter().map(|it| inner(it)).collect());
            Box::new(move |rows| rows.len() * names + values(rows))
        }
        DataType::Dictionary(..) if !array.as_any_dictionary().values().is_empty() => {
            let dictionary = array.as_any_dictionary();
            let (keys, values) = (dictionary.normalized_keys(), inner(dictionary.values()));
            Box::new(move |rows| {
                keys.get(rows).unwrap_or_default().iter().map(|key| values(*key..key + 1)).sum()
            })
        }
        // In a layout that is not known here, any row may hold all the data.
        _ => {
            let all = array.get_array_memory_size();
            Box::new(move |_| all)
        }
    }
}

fn escaped_text(text: &[u8]) -> Ruler<'_> {
    let width = |byte: &u8| if *byte < b' ' { r"\u0000".len() } else { 1 };
    Box::new(move |range| text.get(range).unwrap_or_default().iter().map(width).sum())
}

fn through<'a, O: ArrowNativeType>(offsets: &'a [O], items: Ruler<'a>) -> Ruler<'a> {
    Box::new(move |rows| rows.len() * size_of::<O>() + items(between(offsets, &rows)))
}

fn between<O: ArrowNativeType>(offsets: &[O], rows: &Range<usize>) -> Range<usize> {
    let at = |row: usize| offsets.get(row).map_or(0, |offset| offset.as_usize());
    at(rows.start)..at(rows.end)
}

fn of_views(views: &[u128]) -> Ruler<'_> {
    // The low 32 bits of a view are its length.
    let width = |view: &u128| size_of::<u128>() + (view & 0xffff_ffff) as usize;
    Box::new(move |rows| views.get(rows).unwrap_or_default().iter().map(width).sum())
}

fn sum(rulers: Vec<Ruler<'_>>) -> Ruler<'_> {
    Box::new(move |rows| rulers.iter().map(|ruler| ruler(rows.clone())).sum())
}

/// The number of items that rows of a list column have, at all levels down to `depth`.
pub(crate) fn items(array: &dyn Array, rows: &Range<usize>, depth: usize) -> usize {
    let (values, range) = match array.data_type() {
        _ if depth == 0 => return 0,
        DataType::List(_) => {
            let lists = array.as_list::<i32>();
            (lists.values(), between(lists.value_offsets(), rows))
        }
        DataType::LargeList(_) => {
            let lists = array.as_list::<i64>();
            (lists.values(), between(lists.value_offsets(), rows))
        }
        DataType::FixedSizeList(_, length) => {
            let length = length.as_usize();
            (array.as_fixed_size_list().values(), rows.start * length..rows.end * length)
        }
        DataType::ListView(_) => return array.as_list_view::<i32>().values().len(),
        DataType::LargeListView(_) => return array.as_list_view::<i64>().values().len(),
        _ => return 0,
    };
    range.len() + items(values, &range, depth - 1)
}

/// Whether all values of a type have the same size.
pub(crate) fn is_fixed(data_type: &DataType) -> bool {
    data_type.is_primitive()
        || matches!(data_type, DataType::Boolean | DataType::Null | DataType::FixedSizeBinary(_))
}

/// Whether all rows of a schema have the same size.
pub(crate) fn are_fixed(schema: &Schema) -> bool {
    schema.fields().iter().all(|field| is_fixed(field.data_type()))
}

/// Bytes that even a null of this type takes.
pub(crate) fn of_type(data_type: &DataType) -> usize {
    match data_type {
        DataType::Boolean | DataType::Null => 1,
        DataType::FixedSizeBinary(length) => length.as_usize(),
        DataType::FixedSizeList(item, length) => {
            of_type(item.data_type()).saturating_mul(length.as_usize())
        }
        DataType::Struct(fields) => {
            fields.iter().map(|field| of_type(field.data_type())).fold(0, usize::saturating_add)
        }
        other => other.primitive_width().unwrap_or(size_of::<i32>()),
    }
}

/// Divides `rows` rows into ranges that cost at most `budget` each, or consist of one row.
pub(crate) fn divide(
    rows: usize,
    budget: usize,
    cost: &dyn Fn(Range<usize>) -> usize,
) -> Vec<Range<usize>> {
    let (mut parts, mut left) = (Vec::new(), Vec::new());
    left.push(0..rows);
    while let Some(part) = left.pop() {
        if part.len() <= 1 || cost(part.clone()) <= budget {
            parts.push(part);
        } else {
            let middle = part.start + part.len() / 2;
            left.extend([middle..part.end, part.start..middle]);
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{ListBuilder, StringArray, StringBuilder};
    use datafusion::arrow::compute::cast;

    use super::*;

    #[test]
    fn one_huge_row_of_a_nested_column_is_measured_as_it_is() {
        let mut lists = ListBuilder::new(StringBuilder::new());
        lists.append_value([Some("a")]);
        lists.append_value([Some("x".repeat(1_000)), None]);
        lists.append_null();
        let lists = lists.finish();
        assert_eq!([0..1, 1..2, 2..3].map(ruler(&lists)), [9, 1_012, 4]);
        assert_eq!(widest(&lists), 1_012);
        assert_eq!(of_array(&lists.slice(2, 1)), 4);
        assert_eq!(items(&lists, &(1..3), 1), 2);
    }

    #[test]
    fn a_shared_value_counts_for_every_row() {
        let texts = StringArray::from(vec!["x".repeat(100); 50]);
        let dictionary = DataType::Dictionary(DataType::Int8.into(), DataType::Utf8.into());
        for layout in [dictionary, DataType::Utf8View, DataType::LargeUtf8] {
            let bytes = of_array(&cast(&texts, &layout).expect("casts"));
            assert!((5_000..6_000).contains(&bytes), "{layout}: {bytes}");
        }
    }

    #[test]
    fn rows_are_divided_in_order_and_an_oversized_row_stands_alone() {
        let widths = [1, 1, 1, 1, 50, 1, 1, 1];
        let parts = divide(widths.len(), 4, &|rows| widths[rows].iter().sum());
        assert_eq!(parts, [0..4, 4..5, 5..6, 6..8]);
    }
}
