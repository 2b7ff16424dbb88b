//! Decides which subqueries are left to DataFusion, whose joins read the outer rows only once.

use std::collections::HashSet;

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, FetchType, LogicalPlan, MaterializedCtePlan, Operator, Subquery, TableType,
};

/// Aggregates that do not depend on the order of their rows, and whose result for no rows
/// DataFusion knows.
const PLAIN_AGGREGATES: [&str; 5] = ["count", "sum", "avg", "min", "max"];

pub(super) fn subquery_of(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(it) => Some(&it.subquery),
        Expr::InSubquery(it) => Some(&it.subquery),
        _ => None,
    }
}

pub(super) fn has_subquery(expr: &Expr) -> bool {
    contains(expr, |it| subquery_of(it).is_some())
}

pub(super) fn has_correlated_subquery(expr: &Expr) -> bool {
    contains(expr, |it| subquery_of(it).is_some_and(|it| is_correlated(&it.subquery)))
}

/// Whether an expression over `outer` contains a subquery that DataFusion cannot plan.
pub(super) fn needs_join(expr: &Expr, outer: &LogicalPlan) -> bool {
    contains(expr, |it| !is_native(it, outer))
}

/// Whether DataFusion can plan the topmost operation of an expression over `outer`.
pub(super) fn is_native(expr: &Expr, outer: &LogicalPlan) -> bool {
    let Some(Subquery { subquery, .. }) = subquery_of(expr) else { return true };
    let is_scalar = matches!(expr, Expr::ScalarSubquery(_));
    // DataFusion's join would have two columns such as `sum(t.a)`, one without a table name.
    let is_result = |name: &str| subquery.schema().has_column_with_unqualified_name(name);
    if is_scalar && outer.schema().iter().any(|(table, it)| table.is_none() && is_result(it.name()))
    {
        return false;
    }
    if !is_correlated(subquery) {
        return match expr {
            // DataFusion panics if it removes all columns from the subquery of an `EXISTS`.
            Expr::Exists(_) => false,
            Expr::ScalarSubquery(_) => has_one_row_at_most(subquery),
            _ => !groups_after_total(subquery),
        };
    }
    match expr {
        Expr::ScalarSubquery(_) => shape_of(subquery, outer) == Shape::Total,
        Expr::Exists(_) => matches!(shape_of(subquery, outer), Shape::Columns | Shape::Computed),
        _ => shape_of(subquery, outer) == Shape::Columns,
    }
}

/// The form of a correlated subquery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// Aggregates without groups, over rows that equal outer columns.
    Total,
    /// Columns of filtered rows.
    Columns,
    /// Expressions over filtered rows. DataFusion may confuse them with the columns that they use.
    Computed,
    Other,
}

pub(super) fn shape_of(subquery: &LogicalPlan, outer: &LogicalPlan) -> Shape {
    let LogicalPlan::Projection(projection) = subquery else { return Shape::Other };
    if !refers_only_to(subquery, outer) || !is_self_contained(subquery) || has_namesakes(subquery) {
        return Shape::Other;
    }
    match projection.input.as_ref() {
        node @ LogicalPlan::Aggregate(aggregate)
            if aggregate.group_expr.is_empty()
                && is_self_contained(node)
                && !any_expression(node, is_special_aggregate)
                && is_correlated_by(&aggregate.input, is_column_equality) =>
        {
            Shape::Total
        }
        rows if !is_correlated_by(rows, |it| !has_subquery(it)) => Shape::Other,
        _ if projection.expr.iter().all(|it| matches!(it, Expr::Column(_))) => Shape::Columns,
        _ => Shape::Computed,
    }
}

/// Whether a correlated condition uses a column with the name of another column that is selected
/// or correlated. DataFusion drops the table names of these columns.
fn has_namesakes(subquery: &LogicalPlan) -> bool {
    let mut columns: HashSet<_> = subquery.schema().columns().into_iter().collect();
    let mut pending = vec![subquery];
    while let Some(node) = pending.pop() {
        if let LogicalPlan::Filter(filter) = node {
            let correlated =
                split_conjunction(&filter.predicate).into_iter().filter(|it| it.contains_outer());
            columns.extend(correlated.flat_map(Expr::column_refs).cloned());
        }
        pending.extend(node.inputs());
    }
    columns.iter().map(|it| &it.name).collect::<HashSet<_>>().len() < columns.len()
}

fn is_self_contained(node: &LogicalPlan) -> bool {
    !node.contains_outer_reference() && !any_expression(node, |it| subquery_of(it).is_some())
}

fn is_special_aggregate(expr: &Expr) -> bool {
    matches!(expr, Expr::AggregateFunction(call) if !PLAIN_AGGREGATES.contains(&call.func.name()))
}

/// Whether all outer references are in conditions of this kind, in a filter at the top.
fn is_correlated_by(plan: &LogicalPlan, is_allowed: fn(&Expr) -> bool) -> bool {
    let LogicalPlan::Filter(filter) = plan else { return false };
    let conditions = split_conjunction(&filter.predicate).into_iter();
    !is_correlated(&filter.input) && conditions.filter(|it| it.contains_outer()).all(is_allowed)
}

fn is_column_equality(condition: &Expr) -> bool {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = condition else {
        return false;
    };
    matches!(
        (left.as_ref(), right.as_ref()),
        (Expr::Column(_), Expr::OuterReferenceColumn(..))
            | (Expr::OuterReferenceColumn(..), Expr::Column(_))
    )
}

/// Whether a plan has an aggregation without groups, and a later one of any kind. DataFusion cannot
/// turn such a subquery of `IN` into a join.
fn groups_after_total(plan: &LogicalPlan) -> bool {
    fn search(node: &LogicalPlan, has_total: &mut bool) -> bool {
        if node.inputs().into_iter().any(|input| search(input, has_total)) {
            return true;
        }
        let is_found =
            *has_total && matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_));
        *has_total |= matches!(node, LogicalPlan::Aggregate(it) if it.group_expr.is_empty());
        is_found
    }
    search(plan, &mut false)
}

/// `LogicalPlan::max_rows` cannot replace this function: it is too low for a full join.
fn has_one_row_at_most(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::EmptyRelation(_) => true,
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::Limit(limit) => {
            matches!(limit.get_fetch_type(), Ok(FetchType::Literal(Some(0 | 1))))
        }
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::SubqueryAlias(_) => plan.inputs().into_iter().all(has_one_row_at_most),
        _ => false,
    }
}

/// Whether two copies of a plan are certain to return the same rows.
pub(super) fn is_repeatable(plan: &LogicalPlan) -> Result<bool> {
    let visit = plan.apply_with_subqueries(|node| {
        let may_vary = matches!(
            node,
            LogicalPlan::Limit(_)
                | LogicalPlan::Window(_)
                | LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(_))
        ) || any_expression(node, |it| {
            it.is_volatile_node() || is_special_aggregate(it)
        }) || is_work_table(node);
        Ok(if may_vary { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(visit != TreeNodeRecursion::Stop)
}

/// The rows of a recursive query's previous round can be read only once.
fn is_work_table(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::TableScan(scan) if scan.source.table_type() == TableType::Temporary)
}

pub(super) fn is_correlated(plan: &LogicalPlan) -> bool {
    plan.contains_outer_reference() || plan.inputs().into_iter().any(is_correlated)
}

fn refers_only_to(subquery: &LogicalPlan, outer: &LogicalPlan) -> bool {
    outer_columns(subquery).iter().all(|column| outer.schema().has_column(column))
}

/// Returns the columns of enclosing queries that a plan uses.
pub(super) fn outer_columns(plan: &LogicalPlan) -> Vec<Column> {
    let columns = plan.all_out_ref_exprs().into_iter().filter_map(|expr| match expr {
        Expr::OuterReferenceColumn(_, column) => Some(column),
        _ => None,
    });
    columns.collect()
}

/// Whether any part of an operator's own expressions satisfies `test`.
pub(super) fn any_expression(node: &LogicalPlan, test: impl Fn(&Expr) -> bool) -> bool {
    let visit = node.apply_expressions(|expr| match contains(expr, &test) {
        true => Ok(TreeNodeRecursion::Stop),
        false => Ok(TreeNodeRecursion::Continue),
    });
    matches!(visit, Ok(TreeNodeRecursion::Stop))
}

fn contains(expr: &Expr, test: impl Fn(&Expr) -> bool) -> bool {
    matches!(expr.exists(|it| Ok(test(it))), Ok(true))
}
