//! Functions whose results may be far larger than what they are given: `repeat('x', 2000000000)`.
//! What they allocate counts for no memory pool, and nobody can end them on the way, so what they
//! will come to is worked out before they run.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::concat_elements::concat_elements_dyn;
use datafusion::arrow::compute::kernels::length::length;
use datafusion::arrow::datatypes::{
    DataType, FieldRef, Float64Type, IntervalMonthDayNanoType, TimeUnit,
};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue, plan_err, resources_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr::{BinaryExpr, ScalarFunction};
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use parking_lot::Mutex;

use crate::limits::{BATCH_ROWS, FUNCTION_BYTES_MAX, FUNCTION_STEPS_MAX, FUNCTIONS_AT_ONCE};

/// Bytes of a number, and of what a text takes beside its own bytes.
const ITEM_BYTES: f64 = 8.0;
const DAY_NANOS: f64 = 86_400e9;

/// How large the result for a row is, about, and at most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Size {
    /// As what it is given, together.
    Sum,
    /// The same, with the first between the others.
    Separated,
    /// Small, but as many steps away as there are pairs of letters.
    Pairs,
    Repeat,
    Pad,
    Replace,
    Resize,
    Range,
    Join,
}

const GROWING: [(&str, Size); 22] = [
    ("concat", Size::Sum),
    ("make_array", Size::Sum),
    ("array_append", Size::Sum),
    ("array_prepend", Size::Sum),
    ("array_concat", Size::Sum),
    ("array_union", Size::Sum),
    ("map", Size::Sum),
    ("struct", Size::Sum),
    ("named_struct", Size::Sum),
    ("overlay", Size::Sum),
    ("concat_ws", Size::Separated),
    ("levenshtein", Size::Pairs),
    ("repeat", Size::Repeat),
    ("array_repeat", Size::Repeat),
    ("lpad", Size::Pad),
    ("rpad", Size::Pad),
    ("replace", Size::Replace),
    ("regexp_replace", Size::Replace),
    ("array_resize", Size::Resize),
    ("range", Size::Range),
    ("generate_series", Size::Range),
    ("array_to_string", Size::Join),
];

/// Sees to it that these functions run with a bound in all queries that are planned: where they are
/// found by name, and where DataFusion puts its own.
pub(crate) fn bound(state: &mut SessionState) -> Result<()> {
    let bounds = Bounds::default();
    for (name, size) in GROWING {
        let inner = state.udf(name)?;
        state.register_udf(bounds.bounded(inner, size))?;
    }
    state.register_function_rewrite(Arc::new(bounds))
}

/// How many rows a batch of this plan may have: every row has a copy of the constants, and many
/// functions share what one may come to.
pub(crate) fn batch_rows(plan: &LogicalPlan) -> Result<usize> {
    let (mut constants, mut listed, mut calls, mut budget) = (0, 0, 0, None);
    let bytes_of = |expr: &Expr| match expr {
        Expr::Literal(value, _) => value.size() - size_of::<ScalarValue>(),
        _ => 0,
    };
    let mut count = |expr: &Expr| {
        constants += bytes_of(expr);
        match expr {
            // What is looked up there has no copies.
            Expr::InList(list) => listed += list.list.iter().map(bytes_of).sum::<usize>(),
            Expr::ScalarFunction(call) => {
                if let Some(bounded) = call.func.inner().downcast_ref::<Bounded>() {
                    calls += 1;
                    budget = Some(bounded.budget.clone());
                }
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| expr.apply(&mut count))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    let calls = FUNCTIONS_AT_ONCE.max(calls);
    if let Some(budget) = budget {
        budget.0.lock().of_call = (FUNCTION_BYTES_MAX * FUNCTIONS_AT_ONCE / calls) as f64;
    }
    let fitting = FUNCTION_BYTES_MAX / 2 / (constants - listed).max(1);
    Ok((BATCH_ROWS * FUNCTIONS_AT_ONCE / calls).min(fitting).max(1))
}

/// What the functions of a query may take, and have taken.
#[derive(Debug, Clone, Default)]
struct Budget(Arc<Mutex<Bytes>>);

#[derive(Debug)]
struct Bytes {
    /// What functions of constants have come to while the query was planned: each result is kept
    /// for as long as the plan.
    of_constants: f64,
    /// What a call may come to, for the rows of a batch.
    of_call: f64,
}

impl Default for Bytes {
    fn default() -> Self {
        Self { of_constants: 0.0, of_call: FUNCTION_BYTES_MAX as f64 }
    }
}

/// It says nothing of what a function does.
impl PartialEq for Budget {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Budget {}

impl Hash for Budget {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// A function that fails before its results take too much.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Bounded {
    inner: Arc<ScalarUDF>,
    size: Size,
    budget: Budget,
}

impl ScalarUDFImpl for Bounded {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.inner.return_type(types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.inner.return_field_from_args(args)
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(types)
    }

    fn is_strict(&self) -> bool {
        self.inner.is_strict()
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let rows = if is_constant { 1 } else { args.number_rows };
        let most = self.size.of(&args.args, rows)?;
        if self.size == Size::Pairs {
            if most > FUNCTION_STEPS_MAX {
                return resources_err!(
                    "{} would compare {most:.0} pairs of letters at once, and at most \
                     {FUNCTION_STEPS_MAX:.0} are allowed",
                    self.name()
                );
            }
            return self.inner.invoke_with_args(args);
        }
        let (bytes, allowed) = {
            let mut budget = self.budget.0.lock();
            if is_constant {
                budget.of_constants += most;
                (budget.of_constants, FUNCTION_BYTES_MAX as f64)
            } else {
                (most, budget.of_call)
            }
        };
        if bytes > allowed {
            return resources_err!(
                "{} would give {bytes:.0} bytes at once, and at most {allowed:.0} are allowed",
                self.name()
            );
        }
        self.inner.invoke_with_args(args)
    }
}

impl Size {
    /// What the results for all rows come to together.
    fn of(self, args: &[ColumnarValue], rows: usize) -> Result<f64> {
        let lengths = |at: usize| args.get(at).map_or_else(|| Ok(Column::default()), lengths);
        let numbers = |at: usize| args.get(at).map_or_else(|| Ok(Column::default()), numbers);
        let of_row: Box<dyn Fn(usize) -> f64> = match self {
            Self::Sum => return Ok(args.iter().map(|arg| bytes_of(arg, rows)).sum()),
            Self::Separated => {
                let times = args.len().saturating_sub(2) as f64;
                let between = args.first().map_or(0.0, |first| bytes_of(first, rows) * times);
                return Ok(args.iter().map(|arg| bytes_of(arg, rows)).sum::<f64>() + between);
            }
            Self::Pairs => {
                let (left, right) = (lengths(0)?, lengths(1)?);
                Box::new(move |row| left.at(row) * right.at(row))
            }
            Self::Repeat | Self::Resize => {
                let item = args.get(if self == Self::Repeat { 0 } else { 2 });
                let item = item.map_or_else(|| Ok(Column::default()), sizes)?;
                let times = numbers(1)?;
                Box::new(move |row| (item.at(row) + ITEM_BYTES) * times.at(row))
            }
            Self::Pad => {
                let length = numbers(1)?;
                Box::new(move |row| length.at(row))
            }
            Self::Replace => {
                // An empty pattern is found between all letters.
                let (text, found, new) = (lengths(0)?, lengths(1)?, lengths(2)?);
                Box::new(move |row| {
                    text.at(row) + (text.at(row) + 1.0) / found.at(row).max(1.0) * new.at(row)
                })
            }
            Self::Range => {
                let (from, to, step) = (numbers(0)?, numbers(1)?, numbers(2)?);
                let has_step = args.len() > 2;
                Box::new(move |row| {
                    let step = if has_step { step.at(row).abs() } else { 1.0 };
                    // A step of nothing is for the function to refuse.
                    let items = (to.at(row) - from.at(row)).abs() / step;
                    if step > 0.0 { items * ITEM_BYTES } else { 0.0 }
                })
            }
            Self::Join => {
                let (items, between) = (lengths(0)?, lengths(1)?);
                Box::new(move |row| items.at(row) * (between.at(row) + ITEM_BYTES))
            }
        };
        Ok((0..rows).map(|row| of_row(row).max(0.0)).sum())
    }
}

/// Bytes of the rows of an array, which may be a part of a larger one.
pub(crate) fn bytes_of_rows(array: &ArrayRef) -> usize {
    let bytes = array.to_data().get_slice_memory_size();
    bytes.unwrap_or_else(|_| array.get_array_memory_size())
}

/// Bytes of an argument for so many rows.
fn bytes_of(arg: &ColumnarValue, rows: usize) -> f64 {
    match arg {
        ColumnarValue::Array(array) => bytes_of_rows(array) as f64,
        ColumnarValue::Scalar(value) => {
            let bytes = value.size() - size_of::<ScalarValue>();
            (bytes as f64 + ITEM_BYTES) * rows as f64
        }
    }
}

/// Puts the same functions with a bound in their places, and one in the place of `||` of texts.
#[derive(Debug, Default)]
struct Bounds(Budget);

impl Bounds {
    fn bounded(&self, inner: Arc<ScalarUDF>, size: Size) -> Arc<ScalarUDF> {
        let budget = self.0.clone();
        Arc::new(ScalarUDF::new_from_impl(Bounded { inner, size, budget }))
    }
}

impl FunctionRewrite for Bounds {
    fn name(&self) -> &str {
        "bounds"
    }

    fn rewrite(
        &self,
        expr: Expr,
        schema: &DFSchema,
        _: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let is_text = |expr: &Expr| expr.get_type(schema).is_ok_and(|of| is_text(&of));
        let is_binary = |expr: &Expr| expr.get_type(schema).is_ok_and(|of| of.is_binary());
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right })
                if is_text(&left) || is_text(&right) || (is_binary(&left) && is_binary(&right)) =>
            {
                let join = Arc::new(ScalarUDF::new_from_impl(JoinTexts::default()));
                let joined = self.bounded(join, Size::Sum).call(vec![*left, *right]);
                Ok(Transformed::yes(joined))
            }
            Expr::ScalarFunction(ScalarFunction { func, args }) => {
                let size = GROWING.iter().find(|(name, _)| *name == func.name());
                match size.filter(|_| !func.inner().is::<Bounded>()) {
                    Some((_, size)) => Ok(Transformed::yes(self.bounded(func, *size).call(args))),
                    None => {
                        Ok(Transformed::no(Expr::ScalarFunction(ScalarFunction { func, args })))
                    }
                }
            }
            other => Ok(Transformed::no(other)),
        }
    }
}

fn is_text(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => is_text(values),
        other => other.is_string(),
    }
}

/// `||` of texts, and of what can be written as text, or of bytes; null if either is.
#[derive(Debug, PartialEq, Eq, Hash)]
struct JoinTexts {
    signature: Signature,
}

impl Default for JoinTexts {
    fn default() -> Self {
        Self { signature: Signature::any(2, Volatility::Immutable) }
    }
}

impl ScalarUDFImpl for JoinTexts {
    fn name(&self) -> &str {
        "join_texts"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let is_binary = types.iter().all(DataType::is_binary);
        Ok(if is_binary { DataType::Binary } else { DataType::Utf8 })
    }

    fn is_strict(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [left, right] = args.args.as_slice() else {
            return plan_err!("{} takes two texts", self.name());
        };
        let is_constant =
            matches!((left, right), (ColumnarValue::Scalar(_), ColumnarValue::Scalar(_)));
        let rows = if is_constant { 1 } else { args.number_rows };
        let of = self.return_type(&[left.data_type(), right.data_type()])?;
        let texts = |arg: &ColumnarValue| cast(&arg.to_array(rows)?, &of);
        let joined = concat_elements_dyn(&texts(left)?, &texts(right)?)?;
        match is_constant {
            true => Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&joined, 0)?)),
            false => Ok(ColumnarValue::Array(joined)),
        }
    }
}

/// One number for each row, or one for all; 0 where there is none.
#[derive(Default)]
struct Column(Option<Float64Array>);

impl Column {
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

/// Bytes of texts; of lists and structs, those of an average row.
fn sizes(arg: &ColumnarValue) -> Result<Column> {
    if !arg.data_type().is_nested() {
        return lengths(arg);
    }
    let array = array_of(arg)?;
    Ok(Column(Some(vec![bytes_of_rows(&array) as f64 / array.len().max(1) as f64].into())))
}

/// An argument as it is for all rows: a scalar is not repeated for each.
fn array_of(arg: &ColumnarValue) -> Result<ArrayRef> {
    match arg {
        ColumnarValue::Array(array) => Ok(Arc::clone(array)),
        ColumnarValue::Scalar(value) => value.to_array(),
    }
}

/// Numbers as they are; instants and intervals in nanoseconds.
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

#[cfg(test)]
mod tests {
    use datafusion::execution::session_state::SessionStateBuilder;

    use super::*;

    /// One of another name would run without a bound.
    #[test]
    fn functions_that_grow_go_by_their_own_names() {
        let state = SessionStateBuilder::new().with_default_features().build();
        for (name, _) in GROWING {
            let found = state.udf(name).expect("there is such a function");
            assert_eq!(found.name(), name);
        }
    }
}
