//! The common type of values that are compared, or that are alternatives for one result.

use std::mem::take;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef, TimeUnit};
use datafusion::common::tree_node::TreeNode;
use datafusion::common::utils::base_type;
use datafusion::common::{DFSchema, Result, plan_err};
use datafusion::logical_expr::{Expr, ExprSchemable, SortExpr, cast, lit};

use super::dates;
use super::numerals::parse_number;
use crate::corrections::instants::INSTANT;

/// With more decimal places than this, a 64-bit integer might not fit in a decimal.
pub(super) const LITERAL_SCALE_MAX: i8 = 18;

/// Returns the type to which a value must be cast before DataFusion combines it with `other`.
pub(super) fn meet(own: &DataType, other: &DataType) -> Result<DataType> {
    use DataType::{Date32, Float64, List, Struct, Timestamp, UInt64};
    let field = |own: &FieldRef, other: &DataType| -> Result<FieldRef> {
        Ok(Arc::new(own.as_ref().clone().with_data_type(meet(own.data_type(), other)?)))
    };
    Ok(match (own, other) {
        // DataFusion combines signed and unsigned integers as decimals.
        _ if (own.is_decimal() || *own == UInt64) && other.is_floating() => Float64,
        _ if own.is_floating() && other.is_decimal() => Float64,
        (Date32 | Timestamp(..), number) | (number, Date32 | Timestamp(..))
            if number.is_numeric() =>
        {
            return plan_err!(
                "a date or timestamp has no common type with a number; write a date in quotes, as \
                 in '2027-01-01', or cast one of the values"
            );
        }
        (Date32, Timestamp(..)) | (Timestamp(TimeUnit::Nanosecond, None), &INSTANT) => INSTANT,
        // DataFusion would read the other value as a local time of the zone, although it is in UTC.
        (Timestamp(_, Some(_)), Timestamp(_, None) | Date32) => INSTANT,
        (Timestamp(_, Some(_)), text) | (text, Timestamp(..)) if text.is_string() => INSTANT,
        (text, Date32) if text.is_string() => Date32,
        (List(own), List(other)) => List(field(own, other.data_type())?),
        (Struct(own), Struct(other)) if own.len() == other.len() => {
            let fields = own.iter().map(|own| match other.find(own.name()) {
                Some((_, other)) => field(own, other.data_type()),
                None => Ok(Arc::clone(own)),
            });
            Struct(fields.collect::<Result<_>>()?)
        }
        _ => own.clone(),
    })
}

/// Applies [`meet`] to each of the other types in turn.
pub(super) fn meet_all<'a>(
    own: &DataType,
    others: impl IntoIterator<Item = &'a DataType>,
) -> Result<DataType> {
    others.into_iter().try_fold(own.clone(), |own, other| meet(&own, other))
}

/// The number of decimal places of a type.
pub(super) const fn scale_of(data_type: &DataType) -> i8 {
    match data_type {
        DataType::Decimal128(_, scale) => *scale,
        _ => 0,
    }
}

/// Converts the operands of the expressions in one node of a plan.
#[derive(Clone, Copy)]
pub(super) struct Operands<'a> {
    pub(super) schema: &'a DFSchema,
    /// Whether the query has decimals that do not come from literals.
    pub(super) declares_decimals: bool,
}

impl Operands<'_> {
    /// Returns `Null` for an invalid expression, which DataFusion reports later.
    pub(super) fn type_of(self, expr: &Expr) -> DataType {
        expr.get_type(self.schema).unwrap_or(DataType::Null)
    }

    /// Casts an expression unless it has the type already. A numeric literal stays a literal.
    pub(super) fn convert(self, expr: &mut Expr, to: &DataType) {
        if let Expr::Literal(value, _) = expr
            && to.is_floating()
            && let Ok(converted) = value.cast_to(to)
        {
            *value = converted;
        } else if self.type_of(expr) != *to {
            *expr = cast(take(expr), to.clone());
        }
    }

    /// Casts an expression to a double if it is a decimal.
    pub(super) fn approximate(self, expr: &mut Expr) {
        if self.type_of(expr).is_decimal() {
            self.convert(expr, &DataType::Float64);
        }
    }

    /// Casts an expression to a double if only its literals make it a decimal.
    pub(super) fn approximate_literals(self, expr: &mut Expr) {
        if !self.has_declared_decimal(expr) {
            self.approximate(expr);
        }
    }

    /// Turns a negative zero into zero, for the operations that compare the bits of floats.
    pub(super) fn merge_zeros(self, expr: &mut Expr) {
        if self.type_of(expr) == DataType::Float64 {
            *expr = take(expr).unalias() + lit(0.0);
        }
    }

    /// Makes the zeros of sort keys equal wherever a further key should decide their order.
    pub(super) fn merge_zeros_of_keys(self, keys: &mut [SortExpr]) {
        keys.iter_mut().rev().skip(1).for_each(|key| self.merge_zeros(&mut key.expr));
    }

    /// Whether an expression contains a decimal column, or a cast to a decimal.
    pub(super) fn has_declared_decimal(self, expr: &Expr) -> bool {
        use Expr::{Cast, Column, OuterReferenceColumn, ScalarSubquery, TryCast};
        let is_declared = |part: &Expr| {
            let has_own_type = matches!(
                part,
                Column(_) | OuterReferenceColumn(..) | ScalarSubquery(_) | Cast(_) | TryCast(_)
            );
            Ok(has_own_type && self.type_of(part).is_decimal())
        };
        self.declares_decimals && expr.exists(is_declared).unwrap_or(true)
    }

    /// Converts values that are compared with each other.
    pub(super) fn compare(self, operands: &mut [&mut Expr]) -> Result<()> {
        self.read_numbers(operands);
        self.read_booleans(operands);
        let types = self.distinct_types(operands);
        for operand in operands.iter_mut() {
            if types.iter().any(dates::is_interval) {
                dates::measure(operand, self.schema);
            }
            // This is the plan of `> ANY (array)`. Quoted numbers must not be ordered as text.
            if let Expr::ScalarFunction(call) = &mut **operand
                && matches!(call.func.name(), "array_min" | "array_max")
                && types.iter().any(DataType::is_numeric)
                && let [items] = call.args.as_mut_slice()
                && base_type(&self.type_of(items)).is_string()
            {
                self.convert(items, &DataType::new_list(DataType::Float64, true));
            }
            // DataFusion would round the text to the scale of the decimal.
            if types.iter().any(DataType::is_string) && scale_of(&self.type_of(operand)) > 0 {
                self.approximate(operand);
            }
        }
        if types.len() > 1 { self.unify(operands) } else { Ok(()) }
    }

    /// Replaces quoted numbers with numbers, if another operand is a number.
    pub(super) fn read_numbers(self, operands: &mut [&mut Expr]) {
        let number = |expr: &Expr| parse_number(expr.as_literal()?.try_as_str()??.trim());
        if operands.iter().any(|it| number(it).is_some())
            && operands.iter().any(|it| self.type_of(it).is_numeric())
        {
            for operand in operands {
                if let Some(number) = number(operand) {
                    **operand = lit(number);
                }
            }
        }
    }

    /// Casts text literals such as `'true'` to booleans, if another operand is a boolean.
    pub(super) fn read_booleans(self, operands: &mut [&mut Expr]) {
        let is_quoted =
            |expr: &Expr| expr.as_literal().is_some_and(|it| it.data_type().is_string());
        if operands.iter().any(|it| is_quoted(it))
            && operands.iter().any(|it| self.type_of(it) == DataType::Boolean)
        {
            for operand in operands.iter_mut().filter(|it| is_quoted(it)) {
                self.convert(operand, &DataType::Boolean);
            }
        }
    }

    /// Converts values so that DataFusion finds the right common type for them.
    pub(super) fn unify(self, operands: &mut [&mut Expr]) -> Result<()> {
        let mut types = self.distinct_types(operands);
        if types.len() < 2 {
            return Ok(());
        }
        // Reading such text as a date would drop its time of day.
        let has_time = |expr: &Expr| Some(expr.as_literal()?.try_as_str()??.contains(':'));
        if types.contains(&DataType::Date32) && operands.iter().any(|it| has_time(it) == Some(true))
        {
            types.push(INSTANT);
        }
        let needs_floats =
            types.iter().any(|it| it.is_string() || scale_of(it) > LITERAL_SCALE_MAX)
                && !operands.iter().any(|it| self.has_declared_decimal(it));
        for operand in operands {
            self.convert(operand, &meet_all(&self.type_of(operand), &types)?);
            if needs_floats {
                self.approximate(operand);
            }
        }
        Ok(())
    }

    fn distinct_types(self, operands: &[&mut Expr]) -> Vec<DataType> {
        let mut types: Vec<_> = operands.iter().map(|it| self.type_of(it)).collect();
        types.sort_unstable();
        types.dedup();
        types
    }
}
