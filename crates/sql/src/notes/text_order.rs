//! The note for a query that orders the numbers of a monoid table by their text.

use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::source_as_provider;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, SortExpr, TableScan};

use crate::monoids::StateColumn;
use crate::relation::{Relation, VALUE};

const NOTE: &str =
    "_value is text, so 9 sorts after 10; to order a monoid table by its numbers, use _number";

/// Adds the note if a plan sorts by such a `_value`, or takes its minimum or maximum.
pub(crate) fn check(plan: &LogicalPlan, state: &SessionState) -> Result<()> {
    plan.apply_with_subqueries(|node| {
        if let [input] = node.inputs()[..]
            && ordered_values(node)?.iter().any(|value| is_number_as_text(value, input))
        {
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
