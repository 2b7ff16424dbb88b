//! Estimates the size of a function's result from its arguments.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::length::length;
use datafusion::arrow::datatypes::{
    DataType, Field, Float64Type, IntervalMonthDayNanoType, TimeUnit,
};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions::regex::regexp_count;
use datafusion::functions_nested::position::array_positions_udf;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF};

use super::bytes_of_constant;
use crate::limits::SLICE_BYTES;
use crate::widths;

/// Bytes of a number, and of what a text takes beside its own bytes.
const ITEM_BYTES: f64 = 8.0;
const DAY_NANOS: f64 = 86_400e9;

/// How the size of a result follows from the arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Size {
    /// All arguments together.
    Sum,
    /// At most this multiple of all arguments together.
    Times(u8),
    /// All arguments, with the first between the others.
    Separated,
    /// The result is small, but takes one step for each pair of characters.
    Pairs,
    Repeat,
    Pad,
    Replace,
    /// Replaces the matches of a regular expression.
    ReplaceMatches,
    /// Replaces the items of a list.
    ReplaceItems,
    /// Returns the groups of a regular expression, which may contain each other.
    Groups,
    Resize,
    Range,
    Join,
    /// Pads all lists to the length of the longest.
    Zip,
    /// A lambda, which uses its item so many times, and repeats the other arguments for each item.
    Lambda(usize),
}

type OfRow = Box<dyn Fn(usize) -> f64>;

impl Size {
    /// Whether one call can multiply its arguments by any factor.
    pub(super) const fn is_unbounded(self) -> bool {
        !matches!(self, Self::Times(_) | Self::Groups | Self::Zip | Self::Lambda(_))
    }

    /// An upper estimate for the results of all rows together.
    pub(super) fn of(self, call: &ScalarFunctionArgs, rows: usize) -> Result<f64> {
        let args = &call.args;
        let given = || args.iter().map(|arg| bytes_of(arg, rows)).sum::<f64>();
        let first = || args.first().map_or(0.0, |first| bytes_of(first, rows));
        let total = |of_row: OfRow| (0..rows).map(|row| of_row(row).max(0.0)).sum::<f64>();
        Ok(match self {
            Self::Sum => given(),
            Self::Times(factor) => given() * f64::from(factor),
            Self::Separated => given() + first() * args.len().saturating_sub(2) as f64,
            Self::ReplaceMatches | Self::ReplaceItems => {
                // Assuming that everything matches is cheap, and usually good enough.
                let worst = total(self.replaced(args, None)?);
                let counted = (worst > SLICE_BYTES as f64).then(|| self.matches(call, rows));
                match counted.flatten() {
                    Some(matches) => total(self.replaced(args, Some(matches))?),
                    None => worst,
                }
            }
            Self::Resize | Self::Join => first() + total(self.of_row(args)?),
            Self::Zip => given() + total(self.of_row(args)?),
            Self::Lambda(uses) => first() * uses as f64 + total(self.of_row(args)?),
            _ => total(self.of_row(args)?),
        })
    }

    fn of_row(self, args: &[ColumnarValue]) -> Result<OfRow> {
        let column = |at, measure| column(args, at, measure);
        Ok(match self {
            Self::Pairs => {
                let (left, right) = (column(0, lengths)?, column(1, lengths)?);
                Box::new(move |row| left.at(row) * right.at(row))
            }
            Self::Repeat | Self::Resize => {
                let item = column(if self == Self::Repeat { 0 } else { 2 }, sizes)?;
                let null =
                    args.first().filter(|_| self == Self::Resize).map_or(0.0, null_item_bytes);
                let times = column(1, numbers)?;
                Box::new(move |row| (item.at(row).max(null) + ITEM_BYTES) * times.at(row))
            }
            Self::Pad => {
                let is_ascii = |fill: &ColumnarValue| match fill {
                    ColumnarValue::Scalar(it) => {
                        it.try_as_str().flatten().is_none_or(str::is_ascii)
                    }
                    ColumnarValue::Array(_) => false,
                };
                let width = if args.get(2).is_none_or(is_ascii) { 1.0 } else { 4.0 };
                let length = column(1, numbers)?;
                Box::new(move |row| length.at(row) * width)
            }
            Self::Replace => {
                // An empty pattern is found between all characters.
                let (text, found) = (column(0, lengths)?, column(1, lengths)?);
                let new = column(2, lengths)?;
                Box::new(move |row| {
                    text.at(row) + (text.at(row) + 1.0) / found.at(row).max(1.0) * new.at(row)
                })
            }
            Self::Groups => {
                let (text, groups) =
                    (column(0, lengths)?, column(1, |it| occurrences(it, &['(']))?);
                Box::new(move |row| (text.at(row) + ITEM_BYTES) * groups.at(row).max(1.0))
            }
            Self::Range => {
                let (from, to, step) =
                    (column(0, numbers)?, column(1, numbers)?, column(2, numbers)?);
                let has_step = args.len() > 2;
                Box::new(move |row| {
                    let step = if has_step { step.at(row).abs() } else { 1.0 };
                    // The function itself rejects a step of zero.
                    let items = (to.at(row) - from.at(row)).abs() / step;
                    if step > 0.0 { items * ITEM_BYTES } else { 0.0 }
                })
            }
            Self::Join => {
                let (items, between) = (column(0, all_items)?, column(1, lengths)?);
                let null = column(2, lengths)?;
                Box::new(move |row| items.at(row) * (between.at(row) + null.at(row)))
            }
            Self::Zip => {
                let lists = args.iter().map(lengths).collect::<Result<Vec<_>>>()?;
                let width: f64 = args.iter().map(null_item_bytes).sum();
                Box::new(move |row| lists.iter().map(|it| it.at(row)).fold(0.0, f64::max) * width)
            }
            Self::Lambda(_) => {
                let items = column(0, lengths)?;
                let captured = args.iter().skip(1).map(sizes).collect::<Result<Vec<_>>>()?;
                Box::new(move |row| {
                    items.at(row) * captured.iter().map(|it| it.at(row)).sum::<f64>()
                })
            }
            _ => Box::new(|_| 0.0),
        })
    }

    /// The size of a row after its replacements, of which there are `matches` if they were counted.
    fn replaced(self, args: &[ColumnarValue], matches: Option<Column>) -> Result<OfRow> {
        let (own, new) = (column(args, 0, sizes)?, column(args, 2, sizes)?);
        let matches = matches.map_or_else(|| column(args, 0, lengths), Ok)?;
        if self == Self::ReplaceItems {
            let most = args.get(3).map(numbers).transpose()?;
            return Ok(Box::new(move |row| {
                let most = most.as_ref().map_or(f64::MAX, |most| most.at(row).max(0.0));
                own.at(row) + matches.at(row).min(most) * new.at(row)
            }));
        }
        // Each back reference can copy the whole text.
        let references = column(args, 2, |it| occurrences(it, &['\\', '$']))?;
        let is_global = column(args, 3, |it| occurrences(it, &['g']))?;
        Ok(Box::new(move |row| {
            let matches = if is_global.at(row) > 0.0 { matches.at(row) + 1.0 } else { 1.0 };
            own.at(row) * references.at(row).max(1.0) + matches * new.at(row)
        }))
    }

    /// Counts the matches in each row, if another function can.
    fn matches(self, call: &ScalarFunctionArgs, rows: usize) -> Option<Column> {
        let mut args = call.args.get(..2)?.to_vec();
        if self == Self::ReplaceItems {
            return lengths(&invoke(&array_positions_udf(), args, call, rows).ok()?).ok();
        }
        let ColumnarValue::Scalar(flags) = call.args.get(3)? else { return None };
        let flags = flags.try_as_str()??.replace('g', "");
        if !flags.is_empty() {
            let flags = ScalarValue::from(flags).cast_to(&args.first()?.data_type()).ok()?;
            args.extend([ScalarValue::from(1_i64), flags].map(ColumnarValue::Scalar));
        }
        numbers(&invoke(&regexp_count(), args, call, rows).ok()?).ok()
    }
}

fn invoke(
    function: &ScalarUDF,
    args: Vec<ColumnarValue>,
    like: &ScalarFunctionArgs,
    number_rows: usize,
) -> Result<ColumnarValue> {
    let field = |data_type| Arc::new(Field::new("", data_type, true));
    let types: Vec<_> = args.iter().map(ColumnarValue::data_type).collect();
    function.invoke_with_args(ScalarFunctionArgs {
        args,
        return_field: field(function.return_type(&types)?),
        arg_fields: types.into_iter().map(field).collect(),
        number_rows,
        config_options: Arc::clone(&like.config_options),
    })
}

/// Bytes of an argument for so many rows.
pub(super) fn bytes_of(arg: &ColumnarValue, rows: usize) -> f64 {
    match arg {
        ColumnarValue::Array(array) => widths::of_array(array) as f64,
        ColumnarValue::Scalar(value) => {
            (bytes_of_constant(value) as f64 + ITEM_BYTES) * rows as f64
        }
    }
}

/// Measures an argument, which may be absent.
fn column(
    args: &[ColumnarValue],
    at: usize,
    measure: fn(&ColumnarValue) -> Result<Column>,
) -> Result<Column> {
    args.get(at).map_or_else(|| Ok(Column::default()), measure)
}

/// One number for each row, or one for all; 0 where there is none.
#[derive(Default)]
struct Column(Option<Float64Array>);

impl Column {
    fn of(array: &ArrayRef, of_row: impl Fn(usize) -> usize) -> Self {
        Self(Some((0..array.len()).map(|row| of_row(row) as f64).collect()))
    }

    fn at(&self, row: usize) -> f64 {
        let Some(column) = &self.0 else { return 0.0 };
        let row = if column.len() == 1 { 0 } else { row };
        if row < column.len() && column.is_valid(row) { column.value(row) } else { 0.0 }
    }
}

/// Bytes of texts, and how many items lists have; 0 for what has no length.
fn lengths(arg: &ColumnarValue) -> Result<Column> {
    match length(&array_of(arg)?) {
        Ok(lengths) => numbers(&ColumnarValue::Array(lengths)),
        Err(_) => Ok(Column::default()),
    }
}

/// Bytes of each row.
fn sizes(arg: &ColumnarValue) -> Result<Column> {
    let array = array_of(arg)?;
    if !array.data_type().is_nested() && !widths::is_fixed(array.data_type()) {
        return lengths(arg);
    }
    let ruler = widths::ruler(&array);
    Ok(Column::of(&array, |row| ruler(row..row + 1)))
}

/// The items of each list, including those of inner lists.
fn all_items(arg: &ColumnarValue) -> Result<Column> {
    let array = array_of(arg)?;
    Ok(Column::of(&array, |row| widths::items(&array, &(row..row + 1), usize::MAX)))
}

/// How often these characters occur in each text.
fn occurrences(arg: &ColumnarValue, wanted: &[char]) -> Result<Column> {
    let array = cast(&array_of(arg)?, &DataType::Utf8)?;
    let texts = array.as_string::<i32>();
    Ok(Column::of(&array, |row| texts.value(row).matches(wanted).count()))
}

/// Bytes that a null item of a list takes.
fn null_item_bytes(list: &ColumnarValue) -> f64 {
    match list.data_type() {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            widths::of_type(item.data_type()) as f64
        }
        _ => 0.0,
    }
}

/// An argument as an array. A scalar becomes one element rather than one for each row.
fn array_of(arg: &ColumnarValue) -> Result<ArrayRef> {
    match arg {
        ColumnarValue::Array(array) => Ok(Arc::clone(array)),
        ColumnarValue::Scalar(value) => value.to_array(),
    }
}

/// Numbers as they are; timestamps and intervals in nanoseconds.
fn numbers(arg: &ColumnarValue) -> Result<Column> {
    let array = &array_of(arg)?;
    let (array, unit) = match array.data_type() {
        DataType::Interval(_) => {
            let nanos = |interval| {
                let (months, days, nanos) = IntervalMonthDayNanoType::to_parts(interval);
                (f64::from(months) * 28.0 + f64::from(days)) * DAY_NANOS + nanos as f64
            };
            let intervals = array.as_primitive_opt::<IntervalMonthDayNanoType>();
            return Ok(Column(
                intervals.map(|intervals| intervals.iter().map(|i| i.map(nanos)).collect()),
            ));
        }
        DataType::Date32 => (cast(array, &DataType::Int32)?, DAY_NANOS),
        DataType::Date64 => (cast(array, &DataType::Int64)?, 1e6),
        DataType::Timestamp(unit, _) => {
            let nanos = match unit {
                TimeUnit::Second => 1e9,
                TimeUnit::Millisecond => 1e6,
                TimeUnit::Microsecond => 1e3,
                TimeUnit::Nanosecond => 1.0,
            };
            (cast(array, &DataType::Int64)?, nanos)
        }
        _ => (Arc::clone(array), 1.0),
    };
    let numbers = cast(&array, &DataType::Float64)?;
    let numbers = numbers.as_primitive_opt::<Float64Type>();
    Ok(Column(numbers.map(|numbers| numbers.unary(|number| number * unit))))
}
