//! The offsets of `RANGE` frames, which DataFusion rounds to the type of the sort key.

use datafusion::arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::WindowFrameBound::{Following, Preceding};
use datafusion::logical_expr::expr::WindowFunctionParams;

use super::numerals::parse_number;
use super::operands::{Operands, scale_of};
use crate::corrections::instants::INSTANT;

/// Casts the sort key of a window to a type that can hold the offsets of its frame.
pub(super) fn widen_key(window: &mut WindowFunctionParams, operands: Operands<'_>) {
    let [key] = window.order_by.as_mut_slice() else { return };
    let own = operands.type_of(&key.expr);
    let mut wide = own.clone();
    for bound in [&mut window.window_frame.start_bound, &mut window.window_frame.end_bound] {
        // Only the offsets of a `RANGE` frame are still text.
        let (Preceding(offset) | Following(offset)) = bound else { continue };
        let ScalarValue::Utf8(Some(offset)) = offset else { continue };
        match parse_number(offset).map(|number| number.data_type()) {
            Some(DataType::Int64) if own == DataType::Date32 => offset.push_str(" days"),
            None if own == DataType::Date32 => wide = INSTANT,
            Some(DataType::Float64) if own.is_numeric() => wide = DataType::Float64,
            Some(number) if wide.is_decimal() || wide.is_integer() && number.is_decimal() => {
                let scale = scale_of(&wide).max(scale_of(&number));
                wide = DataType::Decimal128(DECIMAL128_MAX_PRECISION, scale);
            }
            _ => {}
        }
    }
    operands.convert(&mut key.expr, &wide);
}

/// Whether window functions no longer share their sort keys, as those of one operator must.
pub(super) fn have_different_keys(calls: &[Expr]) -> bool {
    let mut keys = calls.iter().filter_map(|call| match call.clone().unalias() {
        Expr::WindowFunction(call) => Some(call.params.order_by),
        _ => None,
    });
    keys.next().is_some_and(|first| keys.any(|other| other != first))
}
