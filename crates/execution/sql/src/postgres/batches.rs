//! Evaluates the arithmetic, comparisons and substrings of programs on whole batches.
//!
//! Every step returns `None` unless it is sure of PostgreSQL's result for all rows: for another
//! operation, an overflow, a division by zero, or a float that is not finite. The caller then
//! evaluates the batch row by row, which skips the branches that a row does not reach and reports
//! the right error.

use std::iter::repeat_n;
use std::sync::Arc;

use breccia_postgres_dialect::tree::{Expr, ExprKind, When};
use breccia_postgres_values::{Modifier, Numeric, Type, Value};
use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array,
    StringArray, TimestampMicrosecondArray, new_null_array,
};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::kernels::substring::substring_by_char;
use datafusion::arrow::compute::kernels::{boolean, cmp, comparison, numeric, zip};
use datafusion::arrow::compute::{self, binary, nullif};
use datafusion::arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, Float64Type, Int64Type, TimeUnit,
};

/// A smaller batch is evaluated faster row by row.
const ROWS_MIN: usize = 16;
/// The levels of an expression, each of which may hold an array.
const DEPTH_MAX: usize = 24;
/// Bytes of a constant string, which is copied for each row.
const TEXT_BYTES_MAX: usize = 128;
/// The items of a constant array, each of which is compared with all rows.
const ITEMS_MAX: usize = 64;
/// The largest power of ten that a float holds exactly.
const EXACT_POWER_MAX: i8 = 22;

/// The arguments of a program.
#[derive(Clone, Copy)]
pub(super) struct Batch<'a> {
    columns: &'a [ArrayRef],
    rows: usize,
    depth: usize,
}

impl<'a> Batch<'a> {
    pub(super) fn new(columns: &'a [ArrayRef], rows: usize) -> Option<Self> {
        (rows >= ROWS_MIN).then_some(Self { columns, rows, depth: 0 })
    }

    /// Returns the values of an expression. A `numeric` has the same scale in all rows.
    pub(super) fn values(self, expr: &Expr) -> Option<ArrayRef> {
        let this = self.deeper()?;
        let values = match &expr.kind {
            ExprKind::Column(id) => Arc::clone(this.columns.get(id.index())?),
            ExprKind::Constant(value) => this.constant(value, expr.ty)?,
            ExprKind::Cast(operand) if expr.modifier == Modifier::NONE => {
                cast(this.values(operand)?, expr.ty)?
            }
            ExprKind::Call { routine, arguments } => this.call(routine.name, arguments)?,
            ExprKind::Quantified { operator, is_all, left, array } => {
                Arc::new(this.quantified(operator.name, *is_all, left, array)?)
            }
            ExprKind::And(parts) => this.connect(parts, boolean::and_kleene)?,
            ExprKind::Or(parts) => this.connect(parts, boolean::or_kleene)?,
            ExprKind::Not(operand) => Arc::new(boolean::not(&this.truths(operand)?).ok()?),
            ExprKind::IsNull(operand) => Arc::new(boolean::is_null(&this.values(operand)?).ok()?),
            ExprKind::NullIf { left, right, .. } if left.ty == right.ty || left.ty.is_integer() => {
                let values = this.values(left)?;
                let are_equal = compare("=", &values, &this.values(right)?)?;
                nullif(&values, &are_equal).ok()?
            }
            ExprKind::Case { branches, otherwise } => {
                branches.iter().rev().try_fold(this.values(otherwise)?, |rest, branch| {
                    choose(&this.truths(&branch.condition)?, &this.values(&branch.result)?, &rest)
                })?
            }
            ExprKind::Coalesce(operands) => {
                let (last, others) = operands.split_last()?;
                others.iter().rev().try_fold(this.values(last)?, |rest, operand| {
                    let values = this.values(operand)?;
                    choose(&boolean::is_not_null(&values).ok()?, &values, &rest)
                })?
            }
            _ => return None,
        };
        holds(expr.ty, &values).then_some(values)
    }

    /// Returns numbers that have the same sum as the values of a `numeric`. Each alternative of
    /// `case` and `coalesce` gives one, so that the sum has the scale of those that occur.
    pub(super) fn partial_sums(self, expr: &Expr) -> Option<Vec<Value>> {
        let mut sums = Vec::new();
        self.add_sums(expr, BooleanBuffer::new_set(self.rows), &mut sums)?;
        Some(sums)
    }

    fn add_sums(self, expr: &Expr, mut rows: BooleanBuffer, sums: &mut Vec<Value>) -> Option<()> {
        let this = self.deeper()?;
        let mut add = |values: ArrayRef, rows: &BooleanBuffer| {
            let values = values.as_primitive_opt::<Decimal128Type>()?;
            let skipped = BooleanArray::new(!rows, None);
            let chosen = nullif(values, &skipped).ok()?;
            let sum = compute::sum_checked(chosen.as_primitive::<Decimal128Type>()).ok()?;
            let scale = values.scale().unsigned_abs().into();
            sums.extend(sum.map(|units| Value::Numeric(Numeric::new(units, scale))));
            Some(())
        };
        match &expr.kind {
            ExprKind::Case { branches, otherwise } => {
                for When { condition, result } in branches {
                    let passes = passing(&this.truths(condition)?);
                    this.add_sums(result, &rows & &passes, sums)?;
                    rows &= &!&passes;
                }
                this.add_sums(otherwise, rows, sums)
            }
            ExprKind::Coalesce(operands) => operands.iter().try_for_each(|operand| {
                let values = this.values(operand)?;
                let are_null = boolean::is_null(&values).ok()?;
                add(values, &rows)?;
                rows &= are_null.values();
                Some(())
            }),
            _ => add(this.values(expr)?, &rows),
        }
    }

    fn deeper(self) -> Option<Self> {
        (self.depth < DEPTH_MAX).then_some(Self { depth: self.depth + 1, ..self })
    }

    fn truths(self, expr: &Expr) -> Option<BooleanArray> {
        self.values(expr)?.as_boolean_opt().cloned()
    }

    fn connect<E>(
        self,
        parts: &[Expr],
        both: fn(&BooleanArray, &BooleanArray) -> Result<BooleanArray, E>,
    ) -> Option<ArrayRef> {
        let (first, rest) = parts.split_first()?;
        let connect = |earlier, part| both(&earlier, &self.truths(part)?).ok();
        Some(Arc::new(rest.iter().try_fold(self.truths(first)?, connect)?))
    }

    fn quantified(
        self,
        operator: &str,
        is_all: bool,
        left: &Expr,
        array: &Expr,
    ) -> Option<BooleanArray> {
        let (ExprKind::Constant(items), Some(ty)) = (&array.kind, array.ty.element()) else {
            return None;
        };
        let items = items.array().ok().filter(|it| it.len() <= ITEMS_MAX && left.ty == ty)?;
        let values = self.values(left)?;
        let both = if is_all { boolean::and_kleene } else { boolean::or_kleene };
        items.iter().try_fold(BooleanArray::from(vec![is_all; self.rows]), |earlier, item| {
            let item = self.constant(item, ty).filter(|item| holds(ty, item))?;
            both(&earlier, &compare(operator, &values, &item)?).ok()
        })
    }

    fn constant(self, value: &Value, ty: Type) -> Option<ArrayRef> {
        let rows = self.rows;
        Some(match value {
            Value::Null => new_null_array(&data_type(ty)?, rows),
            Value::Bool(truth) => Arc::new(BooleanArray::from(vec![*truth; rows])),
            Value::Int(number) => Arc::new(Int64Array::from_value(*number, rows)),
            Value::Float(number) => Arc::new(Float64Array::from_value(*number, rows)),
            Value::Numeric(number) => {
                let scale = i8::try_from(number.scale()).ok()?;
                let units = number.to_mantissa(scale.unsigned_abs().into())?;
                decimals(Decimal128Array::from_value(units, rows), scale)?
            }
            Value::Text(text) if text.len() <= TEXT_BYTES_MAX => {
                Arc::new(StringArray::from_iter_values(repeat_n(text, rows)))
            }
            Value::Date(date) => Arc::new(Date32Array::from_value(date.to_unix()?, rows)),
            Value::Timestamp(time) => {
                Arc::new(TimestampMicrosecondArray::from_value(time.to_unix()?, rows))
            }
            _ => return None,
        })
    }

    fn call(self, name: &str, arguments: &[Expr]) -> Option<ArrayRef> {
        match (name, arguments) {
            ("-", [operand]) if operand.ty.category() == 'N' => {
                numeric::neg(&self.values(operand)?).ok()
            }
            ("+" | "-" | "*" | "/" | "%", [left, right])
                if left.ty.category() == 'N' && right.ty.category() == 'N' =>
            {
                arithmetic(name, &self.values(left)?, &self.values(right)?)
            }
            ("=" | "<>" | "<" | "<=" | ">" | ">=", [left, right])
                if left.ty == right.ty || !left.ty.is_datetime() =>
            {
                Some(Arc::new(compare(name, &self.values(left)?, &self.values(right)?)?))
            }
            ("substring" | "substr", [text, start, length @ ..]) => {
                let start = natural(start)?.checked_sub(1)?;
                let length = length.first().map_or(Some(None), |it| natural(it).map(Some))?;
                self.substring(text, start, length)
            }
            ("left", [text, length]) => self.substring(text, 0, Some(natural(length)?)),
            ("~~", [text, Expr { kind: ExprKind::Constant(Value::Text(pattern)), .. }])
                if !pattern.contains('\\') && pattern.len() <= TEXT_BYTES_MAX =>
            {
                let pattern = StringArray::new_scalar(pattern);
                Some(Arc::new(comparison::like(&self.values(text)?, &pattern).ok()?))
            }
            _ => None,
        }
    }

    fn substring(self, text: &Expr, start: u32, length: Option<u32>) -> Option<ArrayRef> {
        let texts = self.values(text)?;
        let parts =
            substring_by_char(texts.as_string_opt::<i32>()?, start.into(), length.map(u64::from));
        Some(Arc::new(parts.ok()?))
    }
}

/// Returns the value of a constant integer that is not negative.
fn natural(expr: &Expr) -> Option<u32> {
    let ExprKind::Constant(Value::Int(number)) = expr.kind else { return None };
    number.try_into().ok()
}

/// Returns the arrays of a supported type. Those of `numeric` can have any precision and scale.
fn data_type(ty: Type) -> Option<DataType> {
    Some(match ty {
        Type::BOOL => DataType::Boolean,
        Type::INT2 | Type::INT4 | Type::INT8 => DataType::Int64,
        Type::FLOAT8 => DataType::Float64,
        Type::NUMERIC => DataType::Decimal128(DECIMAL128_MAX_PRECISION, 0),
        Type::TEXT | Type::VARCHAR => DataType::Utf8,
        Type::DATE => DataType::Date32,
        Type::TIMESTAMP | Type::TIMESTAMPTZ => DataType::Timestamp(TimeUnit::Microsecond, None),
        _ => return None,
    })
}

/// Whether an array represents a supported type, and all its values are finite and in range.
fn holds(ty: Type, values: &ArrayRef) -> bool {
    fn all<T: Copy>(values: &[T], valid: &dyn Array, test: impl Fn(T) -> bool) -> bool {
        values.iter().enumerate().all(|(row, value)| test(*value) || valid.is_null(row))
    }
    let integers = || values.as_primitive::<Int64Type>().values();
    match (ty, values.data_type()) {
        (Type::NUMERIC, DataType::Decimal128(..)) => true,
        (_, own) if data_type(ty).as_ref() != Some(own) => false,
        (Type::INT2, _) => all(integers(), values, |it| i16::try_from(it).is_ok()),
        (Type::INT4, _) => all(integers(), values, |it| i32::try_from(it).is_ok()),
        (Type::FLOAT8, _) => {
            all(values.as_primitive::<Float64Type>().values(), values, f64::is_finite)
        }
        _ => true,
    }
}

fn cast(values: ArrayRef, to: Type) -> Option<ArrayRef> {
    match (values.data_type(), to) {
        (DataType::Int64, Type::INT2 | Type::INT4 | Type::INT8)
        | (DataType::Decimal128(..), Type::NUMERIC)
        | (DataType::Utf8, Type::TEXT | Type::VARCHAR) => Some(values),
        (DataType::Int64, Type::FLOAT8) => compute::cast(&values, &DataType::Float64).ok(),
        (DataType::Int64, Type::NUMERIC) => {
            decimals(values.as_primitive::<Int64Type>().unary(i128::from), 0)
        }
        // The quotient of two exact floats is rounded correctly.
        (DataType::Decimal128(_, scale @ 0..=EXACT_POWER_MAX), Type::FLOAT8) => {
            let divisor = 10_i128.pow(scale.unsigned_abs().into()) as f64;
            let exact = |units: i128| {
                i64::try_from(units).ok().filter(|it| it.unsigned_abs() < 1 << f64::MANTISSA_DIGITS)
            };
            let divide = |units| exact(units).map(|units| units as f64 / divisor).ok_or(());
            let floats = values.as_primitive::<Decimal128Type>().try_unary(divide);
            Some(Arc::new(floats.ok()? as Float64Array))
        }
        _ => None,
    }
}

fn decimals(units: Decimal128Array, scale: i8) -> Option<ArrayRef> {
    Some(Arc::new(units.with_precision_and_scale(DECIMAL128_MAX_PRECISION, scale).ok()?))
}

fn arithmetic(operator: &str, left: &ArrayRef, right: &ArrayRef) -> Option<ArrayRef> {
    let result = match (operator, left.data_type()) {
        ("+", _) => numeric::add(left, right),
        ("-", _) => numeric::sub(left, right),
        ("*", _) => numeric::mul(left, right),
        // The scale of a quotient of decimals depends on their values.
        ("/", DataType::Int64 | DataType::Float64) => numeric::div(left, right),
        ("%", DataType::Int64) => numeric::rem(left, right),
        _ => return None,
    };
    let result = result.ok()?;
    let (Some(floats), "*" | "/") = (result.as_primitive_opt::<Float64Type>(), operator) else {
        return Some(result);
    };
    let [left, right] = [left, right].map(|side| side.as_primitive::<Float64Type>().values());
    let operands = left.iter().zip(right);
    let underflows =
        |(result, (a, b)): (&f64, (&f64, &f64))| *result == 0.0 && *a != 0.0 && *b != 0.0;
    (!floats.values().iter().zip(operands).any(underflows)).then_some(result)
}

fn compare(operator: &str, left: &ArrayRef, right: &ArrayRef) -> Option<BooleanArray> {
    let (left, right): (ArrayRef, ArrayRef) = match left.data_type() {
        // Arrow orders -0 before 0.
        DataType::Float64 => {
            let floats = |side: &'_ ArrayRef| side.as_primitive_opt::<Float64Type>().cloned();
            let order = |a: f64, b: f64| i64::from(a > b) - i64::from(a < b);
            let signs: Int64Array = binary(&floats(left)?, &floats(right)?, order).ok()?;
            (Arc::new(signs), Arc::new(Int64Array::from_value(0, left.len())))
        }
        DataType::Decimal128(..) => {
            let difference = numeric::sub(left, right).ok()?;
            let zeros = Decimal128Array::from_value(0, left.len());
            let zeros = zeros.with_data_type(difference.data_type().clone());
            (difference, Arc::new(zeros))
        }
        _ => (Arc::clone(left), Arc::clone(right)),
    };
    let kernel = match operator {
        "=" => cmp::eq,
        "<>" => cmp::neq,
        "<" => cmp::lt,
        "<=" => cmp::lt_eq,
        ">" => cmp::gt,
        ">=" => cmp::gt_eq,
        _ => return None,
    };
    kernel(&left, &right).ok()
}

/// Takes `first` where the condition is true, and `other` elsewhere. Their scales must be equal.
fn choose(condition: &BooleanArray, first: &ArrayRef, other: &ArrayRef) -> Option<ArrayRef> {
    zip::zip(&BooleanArray::new(passing(condition), None), first, other).ok()
}

fn passing(condition: &BooleanArray) -> BooleanBuffer {
    match condition.nulls() {
        Some(valid) => condition.values() & valid.inner(),
        None => condition.values().clone(),
    }
}

#[cfg(test)]
mod tests;
