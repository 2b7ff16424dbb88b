//! Computes the expressions of `ROLLUP`, `CUBE` and `GROUPING SETS` before the aggregation.
//!
//! If one of Breccia's rules rewrote such an expression in place, the expression would lose its
//! name, and `grouping()` would no longer find it.

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, LogicalPlanBuilder, ident};

/// Leaves only columns in the grouping sets of a plan, and removes repeated group keys.
pub(crate) fn precompute(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewrite = |mut node| {
        if let LogicalPlan::Aggregate(aggregate) = &mut node {
            // The schema has each key only once.
            for key in std::mem::take(&mut aggregate.group_expr) {
                if !aggregate.group_expr.contains(&key) {
                    aggregate.group_expr.push(key);
                }
            }
        }
        if let LogicalPlan::Aggregate(aggregate) = &node
            && let [Expr::GroupingSet(sets)] = aggregate.group_expr.as_slice()
        {
            let mut computed = sets.distinct_expr();
            computed.retain(|it| !matches!(it, Expr::Column(_)));
            return over_columns(aggregate, &computed).map(Transformed::yes);
        }
        Ok(Transformed::yes(node))
    };
    plan.transform_up_with_subqueries(rewrite).data()
}

fn over_columns(aggregate: &Aggregate, computed: &[&Expr]) -> Result<LogicalPlan> {
    let name = |expr: &Expr| expr.schema_name().to_string();
    let replace = |expr: Expr| match computed.contains(&&expr) {
        true => Ok(Transformed::yes(ident(name(&expr)))),
        false => Ok(Transformed::no(expr)),
    };
    let columns = aggregate.input.schema().columns().into_iter().map(Expr::Column);
    let columns = columns.chain(computed.iter().map(|&it| it.clone().alias(name(it))));
    let input = LogicalPlanBuilder::from(aggregate.input.clone()).project(columns)?.build()?;
    let groups = aggregate.group_expr.iter().map(|it| it.clone().map_children(replace).data());
    let calls = aggregate.aggr_expr.iter().map(|expr| match expr {
        Expr::AggregateFunction(call) if call.func.name() == "grouping" => {
            let saved = NamePreserver::new_for_projection().save(expr);
            Ok(saved.restore(expr.clone().map_children(replace)?.data))
        }
        _ => Ok(expr.clone()),
    });
    let (groups, calls) = (groups.collect::<Result<_>>()?, calls.collect::<Result<_>>()?);
    Aggregate::try_new(input.into(), groups, calls).map(LogicalPlan::Aggregate)
}
