//! Lateral joins, including `FROM t, unnest(t.tags)`.

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::{JoinType, Result, plan_err};
use datafusion::logical_expr::{Join, LogicalPlan, LogicalPlanBuilder};
use datafusion::optimizer::decorrelate_lateral_join::DecorrelateLateralJoin;
use datafusion::optimizer::{OptimizerContext, OptimizerRule};

use super::domain::{Domain, Keyed, renamed};
use super::shapes::{Shape, is_correlated, shape_of};
use super::{columns_of, filtered, reading_twice, rewrite};

/// Returns the query in the right input of a join, if the join is lateral.
pub(super) fn subquery(right: &LogicalPlan) -> Option<&LogicalPlan> {
    match right {
        LogicalPlan::SubqueryAlias(alias) => subquery(&alias.input),
        LogicalPlan::Subquery(lateral) => Some(lateral.subquery.as_ref()),
        _ => None,
    }
}

/// Rewrites a lateral join as ordinary operators.
pub(super) fn join(join: Join, names: &AliasGenerator) -> Result<LogicalPlan> {
    if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
        return plan_err!("a lateral join must be an inner join or a LEFT JOIN");
    }
    let plan = LogicalPlan::Join(join.clone());
    let mut on: Vec<_> = join.on.into_iter().map(|(left, right)| left.eq(right)).collect();
    on.extend(join.filter);
    if join.join_type == JoinType::Inner && expands_one_row(&join.right) {
        let Keyed { rows, keys } = Domain::all(&join.left, names).evaluate(&join.right)?;
        let rows = rows.project(renamed(keys, &join.left).chain(columns_of(&join.right)))?;
        return Ok(rewrite(filtered(rows, on)?.build()?, names)?.data);
    }
    let shape = subquery(&join.right).map(|it| shape_of(it, &join.left));
    if matches!(shape, Some(Shape::Total | Shape::Columns))
        && let Ok(native) =
            DecorrelateLateralJoin::new().rewrite(plan.clone(), &OptimizerContext::new())
        && !is_correlated(&native.data)
    {
        return Ok(native.data);
    }
    reading_twice(Arc::clone(&join.left), |outer| {
        let domain = Domain::distinct(&outer, &join.right, names)?;
        let Keyed { rows, keys } = domain.evaluate(&join.right)?;
        on.push(domain.matches(&keys));
        let right = rows.project([columns_of(&join.right), keys].concat())?.build()?;
        let joined = LogicalPlanBuilder::from(outer).join_on(right, join.join_type, on)?.build()?;
        LogicalPlanBuilder::from(rewrite(joined, names)?.data).project(columns_of(&plan))?.build()
    })
}

/// Whether a subquery reads no table, and combines no rows.
fn expands_one_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::EmptyRelation(_)
        | LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Unnest(_)
        | LogicalPlan::Subquery(_)
        | LogicalPlan::SubqueryAlias(_) => plan.inputs().into_iter().all(expands_one_row),
        _ => false,
    }
}
