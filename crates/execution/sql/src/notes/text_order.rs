//! The note for a query that orders the numbers of a monoid table by their text.

use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::source_as_provider;
use datafusion::execution::SessionState;
use datafusion::logical_expr::Operator::{Gt, GtEq, Lt, LtEq};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Between, BinaryExpr, Distinct, Expr, ExprSchemable, LogicalPlan, SortExpr, TableScan,
};

use crate::monoids::StateColumn;
use crate::relation::{Relation, VALUE};

const NOTE: &str =
    "_value is text, so 9 sorts after 10; to order a monoid table by its numbers, use _number";

/// Adds the note if a plan sorts by such a `_value`, compares it with text, or takes its extremes.
pub(crate) fn check(plan: &LogicalPlan, state: &SessionState) -> Result<()> {
    plan.apply_with_subqueries(|node| {
        let values = ordered_values(node)?;
        if node.inputs().iter().any(|input| values.iter().any(|it| is_number_as_text(it, input))) {
            super::add(state, NOTE);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}

fn ordered_values(node: &LogicalPlan) -> Result<Vec<Expr>> {
    let value_of = |key: &SortExpr| key.expr.clone();
    let mut values = match node {
        LogicalPlan::Sort(_) => node.expressions(),
        LogicalPlan::Distinct(Distinct::On(distinct)) => {
            distinct.sort_expr.iter().flatten().map(value_of).collect()
        }
        _ => Vec::new(),
    };
    let mut collect = |expr: &Expr| {
        let (name, args, keys) = match expr {
            Expr::AggregateFunction(it) => (it.func.name(), &it.params.args, &it.params.order_by),
            Expr::WindowFunction(it) => (it.fun.name(), &it.params.args, &it.params.order_by),
            Expr::BinaryExpr(BinaryExpr { left, op: Lt | LtEq | Gt | GtEq, right })
            | Expr::Between(Between { expr: left, low: right, .. }) => {
                values.extend(compared_as_text([left.as_ref(), right.as_ref()], node).cloned());
                return Ok(TreeNodeRecursion::Continue);
            }
            _ => return Ok(TreeNodeRecursion::Continue),
        };
        values.extend(keys.iter().map(value_of));
        if matches!(name, "min" | "max") {
            values.extend_from_slice(args);
        }
        Ok(TreeNodeRecursion::Continue)
    };
    node.apply_expressions(|expr| expr.apply(&mut collect))?;
    Ok(values)
}

/// Returns the side of a comparison that is such a `_value`, unless the other side is a number.
fn compared_as_text<'a>(sides: [&'a Expr; 2], node: &LogicalPlan) -> Option<&'a Expr> {
    let inputs = node.inputs();
    let is_value = |side: &Expr| inputs.iter().any(|input| is_number_as_text(side, input));
    let value = sides.into_iter().find(|side| is_value(side))?;
    let schema = merge_schema(&inputs);
    sides.iter().all(|it| it.get_type(&schema).is_ok_and(|of| !of.is_numeric())).then_some(value)
}

/// Whether an expression over the rows of `plan` is the `_value` of a numeric monoid, by any name.
fn is_number_as_text(expr: &Expr, plan: &LogicalPlan) -> bool {
    let column = match expr {
        Expr::Alias(alias) => return is_number_as_text(&alias.expr, plan),
        Expr::Column(column) => column,
        _ => return false,
    };
    let Some(at) = plan.schema().maybe_index_of_column(column) else { return false };
    let mut inputs = plan.inputs().into_iter();
    match plan {
        LogicalPlan::TableScan(scan) => column.name == VALUE && has_numbers(scan),
        LogicalPlan::Projection(projection) => {
            projection.expr.get(at).is_some_and(|it| is_number_as_text(it, &projection.input))
        }
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => inputs.any(|input| {
            input.schema().iter().nth(at).is_some_and(|it| is_number_as_text(&it.into(), input))
        }),
        _ => inputs.any(|input| is_number_as_text(expr, input)),
    }
}

fn has_numbers(scan: &TableScan) -> bool {
    let Ok(provider) = source_as_provider(&scan.source) else { return false };
    let relation = provider.downcast_ref::<Relation>();
    relation.is_some_and(|it| StateColumn::named(&it.table, "_number").is_some())
}
