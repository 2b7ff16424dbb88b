//! Reduces the rows of a subquery to the value that it has in an expression.

use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::utils::take_function_args;
use datafusion::common::{ExprSchema, JoinType, Result, ScalarValue, exec_err, plan_err};
use datafusion::functions_aggregate::any_value::any_value;
use datafusion::functions_aggregate::expr_fn::{bool_or, count, min};
use datafusion::logical_expr::expr::in_subquery_tuple_values;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, LogicalPlanBuilder, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility, ident, lit, when,
};

use super::domain::{Domain, Keyed};
use super::shapes::{has_subquery, is_correlated, is_native};
use super::{SEVERAL_ROWS, columns_of};

/// Outer rows, and the values of subqueries that have been joined to them.
pub(super) struct Values<'a> {
    outer: &'a LogicalPlan,
    rows: LogicalPlanBuilder,
    names: &'a AliasGenerator,
}

impl<'a> Values<'a> {
    pub(super) fn new(outer: &'a LogicalPlan, names: &'a AliasGenerator) -> Self {
        Self { outer, rows: outer.clone().into(), names }
    }

    pub(super) fn into_rows(self) -> LogicalPlanBuilder {
        self.rows
    }

    /// Replaces a subquery that DataFusion cannot plan with an expression over joined columns.
    pub(super) fn replace(&mut self, expr: Expr) -> Result<Transformed<Expr>> {
        let (value, is_negated) = match &expr {
            _ if is_native(&expr, self.outer) => return Ok(Transformed::no(expr)),
            Expr::ScalarSubquery(scalar) => (self.scalar(&scalar.subquery)?, false),
            Expr::Exists(exists) => {
                let mut plan = exists.subquery.subquery.as_ref().clone();
                if !is_correlated(&plan) {
                    plan = LogicalPlanBuilder::from(plan).limit(0, Some(1))?.build()?;
                }
                let [rows] = self.join(&plan, [count(lit(1))])?;
                (rows.gt(lit(0_i64)).is_true(), exists.negated)
            }
            Expr::InSubquery(test) => {
                let (plan, wanted) = (&test.subquery.subquery, self.as_outer(&test.expr)?);
                let tuple = in_subquery_tuple_values(&wanted, plan)?.map(|it| it.to_vec());
                let pairs = tuple.unwrap_or_else(|| vec![wanted]).into_iter().zip(columns_of(plan));
                let equal = pairs.map(|(left, right)| left.eq(right)).fold(lit(true), Expr::and);
                (self.any(plan, equal)?, test.negated)
            }
            _ => return Ok(Transformed::no(expr)),
        };
        Ok(Transformed::yes(if is_negated { !value } else { value }))
    }

    /// The count is checked in the outer expression, so a `CASE` can skip the check.
    fn scalar(&mut self, plan: &LogicalPlan) -> Result<Expr> {
        let (column, data_type) = (only_column(plan)?, plan.schema().field(0).data_type());
        // `min` needs far less memory for each group, but does not preserve all values.
        let has_minimum = data_type.is_integer() || data_type.is_decimal() || data_type.is_string();
        let value = if has_minimum { min(column) } else { any_value(column) };
        let joined = self.join(plan, [value, count(lit(1))])?;
        let check = SingleValue(Signature::any(2, Volatility::Immutable));
        Ok(ScalarUDF::new_from_impl(check).call(joined.into()))
    }

    /// Returns the disjunction of a condition over all rows, in three-valued logic.
    fn any(&mut self, plan: &LogicalPlan, condition: Expr) -> Result<Expr> {
        let name = self.names.next("__holds");
        let tested = LogicalPlanBuilder::from(plan.clone()).project([condition.alias(&name)])?;
        let outcomes = [ident(&name).is_true(), ident(&name).is_null()].map(bool_or);
        let [is_true, is_unknown] = self.join(&tested.build()?, outcomes)?;
        when(is_true, lit(true))
            .when(is_unknown, lit(ScalarValue::Boolean(None)))
            .otherwise(lit(false))
    }

    /// Joins aggregates of a subquery to the outer rows. They may be null if it has no rows.
    fn join<const N: usize>(&mut self, plan: &LogicalPlan, calls: [Expr; N]) -> Result<[Expr; N]> {
        let domain = Domain::distinct(self.outer, plan, self.names)?;
        let Keyed { rows, keys } = domain.evaluate(plan)?;
        let names: [_; N] = std::array::from_fn(|_| self.names.next("__value"));
        let calls = calls.into_iter().zip(&names).map(|(call, name)| call.alias(name));
        let on = domain.matches(&keys);
        let results = rows.aggregate(keys, calls)?.build()?;
        self.rows = self.rows.clone().join_on(results, JoinType::Left, [on])?;
        Ok(names.map(ident))
    }

    /// Rewrites an expression over the outer rows for use inside a subquery.
    fn as_outer(&self, expr: &Expr) -> Result<Expr> {
        if has_subquery(expr) || expr.is_volatile() {
            return plan_err!(
                "the left side of this IN, ANY or ALL cannot contain a subquery or a random \
                 value; compute it in a WITH clause, and refer to the result"
            );
        }
        let refer = |expr| match expr {
            Expr::Column(column) => {
                let field = self.outer.schema().field_from_column(&column)?.clone();
                Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
            }
            other => Ok(Transformed::no(other)),
        };
        expr.clone().transform_up(refer).data()
    }
}

fn only_column(plan: &LogicalPlan) -> Result<Expr> {
    match columns_of(plan).as_slice() {
        [column] => Ok(column.clone()),
        _ => plan_err!("the subquery must return exactly one column"),
    }
}

/// `single_value(value, rows)` returns the value, and fails if there was more than one row.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SingleValue(Signature);

impl ScalarUDFImpl for SingleValue {
    fn name(&self) -> &str {
        "single_value"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let [value, _] = take_function_args(self.name(), types)?;
        Ok(value.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value, rows] = take_function_args(self.name(), call.args)?;
        let rows = rows.into_array(call.number_rows)?;
        if rows.as_primitive::<Int64Type>().iter().flatten().any(|rows| rows > 1) {
            return exec_err!(
                "{SEVERAL_ROWS}; use an aggregate, add ORDER BY and LIMIT 1, or compare with IN"
            );
        }
        Ok(value)
    }
}
