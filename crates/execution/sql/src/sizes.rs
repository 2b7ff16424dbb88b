//! Functions whose results can be far larger than their arguments: `repeat('x', 2000000000)`.
//!
//! DataFusion does not account for what a function allocates, and a call cannot be interrupted. So
//! the size of the result is estimated, and reserved, before the function runs.

mod centroids;
mod estimate;
pub(crate) mod functions;
mod internal;
pub(crate) mod transfer;

use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use breccia_postgres_dialect::translate::Program;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue, plan_err, resources_err};
use datafusion::execution::{SessionState, SessionStateDefaults};
use datafusion::logical_expr::expr::{BinaryExpr, Cast, ScalarFunction, TryCast};
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{
    ColumnarValue, Documentation, Expr, ExprSchemable, LogicalPlan, Operator, ReturnFieldArgs,
    ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::expressions::Literal;
use parking_lot::Mutex;

use crate::limits::{
    BATCH_ROWS, FIXED_TYPE_BYTES_MAX, FUNCTION_BYTES_MAX, FUNCTION_STEPS_MAX, FUNCTIONS_AT_ONCE,
    PLAN_BYTES, PLAN_NODE_BYTES,
};
use crate::memory::{Account, Charge, scratch};
use crate::stack::on_large_stack;
use crate::{lambda, widths};
use estimate::Size;
use internal::{JoinTexts, LambdaInput};

/// How many copies of a result are charged: its buffer grows by doubling, and the enclosing
/// expression may copy it.
const RESULT_COPIES: f64 = 2.0;
/// How many copies of a constant are charged, because the optimizer clones it.
const CONSTANT_COPIES: f64 = 4.0;

/// Makes the growing functions bounded in all queries of a session, both where they are called by
/// name and where DataFusion inserts them.
pub(crate) fn bound(state: &mut SessionState) -> Result<()> {
    static UNCLASSIFIED: LazyLock<Vec<Arc<ScalarUDF>>> = LazyLock::new(|| {
        let all = SessionStateDefaults::default_scalar_functions().into_iter();
        all.filter(|function| !functions::is_classified(function.name())).collect()
    });
    for function in &*UNCLASSIFIED {
        state.deregister_udf(function.name())?;
    }
    let bounds = Bounds::default();
    for (name, size) in functions::GROWING {
        let inner = state.udf(name)?;
        state.register_udf(bounds.bounded(inner, size))?;
    }
    state.register_function_rewrite(Arc::new(bounds))
}

/// Whether a function reserves the memory for its result.
pub(crate) fn is_bounded(function: &ScalarUDF) -> bool {
    function.inner().is::<Bounded>()
}

/// Plans a query on a large stack, and charges the planner and the constants that it computes.
pub(crate) fn planning<T: Send>(
    length: usize,
    account: &Arc<Account>,
    plan: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    let _planner = account.charge(plan_bytes(length))?;
    let planned = on_large_stack(|| scratch::within(account, plan));
    // The optimizer skips a constant that it fails to compute, which would hide the refusal.
    account.refusal().map_or(planned, |refusal| Err(refusal.into()))
}

/// Charges a finished plan with its constants, in place of those computed while it was planned.
pub(crate) fn charge_plan(
    length: usize,
    programs: &[Arc<Program>],
    plan: &Arc<dyn ExecutionPlan>,
    account: &Arc<Account>,
) -> Result<Charge> {
    let mut bytes = plan_bytes(length) + program_bytes(programs);
    plan.apply(|operator| {
        operator.apply_expressions(&mut |root| {
            root.apply(|expr| {
                bytes += PLAN_NODE_BYTES;
                bytes += expr.downcast_ref::<Literal>().map_or(0, |it| it.value().size());
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    scratch::release();
    account.charge(bytes)
}

/// The memory of a translated query's programs, which hold its long constants.
pub(crate) fn program_bytes(programs: &[Arc<Program>]) -> usize {
    programs.iter().map(|program| program.size_bytes()).sum()
}

const fn plan_bytes(length: usize) -> usize {
    PLAN_BYTES.0 + PLAN_BYTES.1 * length
}

/// Bytes that a constant takes in each row, beyond those of a number.
pub(crate) fn bytes_of_constant(value: &ScalarValue) -> usize {
    let data_type = value.data_type();
    let nested = data_type.is_nested().then(|| value.to_array().ok()).flatten();
    let own = match nested {
        Some(array) => widths::of_array(&array),
        None => value.size() - size_of::<ScalarValue>(),
    };
    own.max(padding_of(&data_type))
}

/// Bytes that every value of a type takes, if that is more than for a number.
fn padding_of(data_type: &DataType) -> usize {
    let is_sized = matches!(data_type, DataType::FixedSizeBinary(_) | DataType::FixedSizeList(..));
    if is_sized { widths::of_type(data_type) } else { 0 }
}

/// The maximum number of rows in a batch of this plan. Every row has a copy of the constants, and
/// all function calls share one budget. Fails if a sketch would be too large.
pub(crate) fn batch_rows(plan: &LogicalPlan) -> Result<usize> {
    let (mut constants, mut listed, mut calls, mut budget) = (0, 0, 0, None);
    let bytes_of = |expr: &Expr| match expr {
        Expr::Literal(value, _) => bytes_of_constant(value),
        _ => 0,
    };
    let mut count = |expr: &Expr| {
        centroids::check(expr)?;
        constants += bytes_of(expr);
        match expr {
            // The items of an `IN` list are not copied for each row.
            Expr::InList(list) => listed += list.list.iter().map(bytes_of).sum::<usize>(),
            Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) => {
                constants += padding_of(field.data_type());
            }
            Expr::ScalarFunction(call) => {
                if let Some(bounded) = call.func.inner().downcast_ref::<Bounded>()
                    && bounded.size.is_unbounded()
                {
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

/// The memory that the functions of a query may use, and have used.
#[derive(Debug, Clone, Default)]
struct Budget(Arc<Mutex<Bytes>>);

#[derive(Debug)]
struct Bytes {
    /// Bytes that functions of constants produced during planning. Each result lives as long as the
    /// plan.
    of_constants: f64,
    /// Bytes that one call may produce for the rows of a batch.
    of_call: f64,
}

impl Default for Bytes {
    fn default() -> Self {
        Self { of_constants: 0.0, of_call: FUNCTION_BYTES_MAX as f64 }
    }
}

/// The budget does not affect a function's result, so all budgets are equal.
impl PartialEq for Budget {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Budget {}

impl Hash for Budget {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// A function that fails before its results use too much memory.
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

    fn documentation(&self) -> Option<&Documentation> {
        self.inner.documentation()
    }

    fn is_strict(&self) -> bool {
        self.inner.is_strict()
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let most = self.size.of(&args, if is_constant { 1 } else { args.number_rows })?;
        if self.size == Size::Pairs {
            if most > FUNCTION_STEPS_MAX {
                return resources_err!(
                    "{} would compare {most:.0} pairs of characters at once, and at most \
                     {FUNCTION_STEPS_MAX:.0} are allowed",
                    self.name()
                );
            }
            return self.inner.invoke_with_args(args);
        }
        if self.size.is_unbounded() {
            self.check(most, is_constant)?;
        }
        let copies = if is_constant { CONSTANT_COPIES } else { RESULT_COPIES };
        let charge = scratch::charge(whole_bytes(most * copies))?;
        let result = self.inner.invoke_with_args(args)?;
        if let Some(mut charge) = charge {
            // A lambda runs only after the function that checks its input has returned.
            if !matches!(self.size, Size::Lambda(_)) {
                charge.resize(whole_bytes(estimate::bytes_of(&result, 1) * copies))?;
            }
            scratch::keep(charge);
        }
        Ok(result)
    }
}

impl Bounded {
    /// Enforces the limit of a call, which is the same on every node.
    fn check(&self, most: f64, is_constant: bool) -> Result<()> {
        let mut budget = self.budget.0.lock();
        let (bytes, allowed) = if is_constant {
            (budget.of_constants + most, FUNCTION_BYTES_MAX as f64)
        } else {
            (most, budget.of_call)
        };
        if bytes > allowed {
            return resources_err!(
                "{} would return {bytes:.0} bytes at once, and at most {allowed:.0} are allowed",
                self.name()
            );
        }
        if is_constant {
            budget.of_constants = bytes;
        }
        Ok(())
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the conversion saturates"
)]
const fn whole_bytes(bytes: f64) -> usize {
    bytes as usize
}

/// Replaces growing functions, and `||` on text, with bounded equivalents.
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
        check_cast(&expr, schema)?;
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right })
                if is_text(&left) || is_text(&right) || (is_binary(&left) && is_binary(&right)) =>
            {
                let join = Arc::new(ScalarUDF::new_from_impl(JoinTexts::default()));
                let joined = self.bounded(join, Size::Sum).call(vec![*left, *right]);
                Ok(Transformed::yes(joined))
            }
            Expr::ScalarFunction(ScalarFunction { func, args }) => {
                match functions::growth_of(func.name()).filter(|_| !is_bounded(&func)) {
                    Some(size) => Ok(Transformed::yes(self.bounded(func, size).call(args))),
                    None => {
                        Ok(Transformed::no(Expr::ScalarFunction(ScalarFunction { func, args })))
                    }
                }
            }
            Expr::HigherOrderFunction(mut call) => {
                if let [list, Expr::Lambda(lambda)] = call.args.as_mut_slice() {
                    let (mut args, item_uses) = lambda::captures(lambda)?;
                    args.insert(0, std::mem::take(list));
                    let input = Arc::new(ScalarUDF::new_from_impl(LambdaInput::default()));
                    *list = self.bounded(input, Size::Lambda(item_uses)).call(args);
                }
                Ok(Transformed::yes(Expr::HigherOrderFunction(call)))
            }
            other => Ok(Transformed::no(other)),
        }
    }
}

/// Rejects a cast to a type of which even a null is huge, such as `int[1000000000]`.
fn check_cast(expr: &Expr, schema: &DFSchema) -> Result<()> {
    let is_cast = match expr {
        Expr::Cast(_) | Expr::TryCast(_) => true,
        Expr::ScalarFunction(call) => matches!(call.name(), "arrow_cast" | "arrow_try_cast"),
        _ => false,
    };
    match is_cast.then(|| expr.get_type(schema)) {
        Some(Ok(to)) if largest_fixed_size(&to) > FIXED_TYPE_BYTES_MAX => plan_err!(
            "a value of type {to} takes more than {FIXED_TYPE_BYTES_MAX} bytes; cast to a type \
             without a fixed size"
        ),
        _ => Ok(()),
    }
}

fn largest_fixed_size(data_type: &DataType) -> usize {
    match data_type {
        DataType::List(item) | DataType::LargeList(item) => largest_fixed_size(item.data_type()),
        other => widths::of_type(other),
    }
}

fn is_text(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => is_text(values),
        other => other.is_string(),
    }
}
