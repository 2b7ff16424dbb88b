//! Discards functional dependencies that DataFusion derives wrongly.
//!
//! If `k` was unique before a join, DataFusion 56 takes it for a key of a later `GROUP BY k, a`. It
//! then drops `DISTINCT`, and adds or drops group keys, in the operators above.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{FunctionalDependencies, Result};
use datafusion::logical_expr::{LogicalPlan, MaterializedCtePlan};
use datafusion::optimizer::replace_distinct_aggregate::ReplaceDistinctWithAggregate;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// The optimizer rules that use dependencies. Any rewrite can derive them again, so
/// [`DiscardInPlan`] must run directly before each of these.
pub(crate) const USED_BY: [&str; 2] = ["eliminate_join", "optimize_projections"];

/// Discards the dependencies during optimization.
#[derive(Debug)]
pub(crate) struct DiscardInPlan;

impl OptimizerRule for DiscardInPlan {
    fn name(&self) -> &str {
        "discard_dependencies"
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        discard(plan)
    }
}

/// Turns `DISTINCT` into an aggregation. Each such rewrite derives dependencies for the operators
/// above it, so they are discarded again at every `DISTINCT`.
#[derive(Debug)]
pub(crate) struct ReplaceDistinct;

impl OptimizerRule for ReplaceDistinct {
    fn name(&self) -> &str {
        "replace_distinct_aggregate"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        match plan {
            LogicalPlan::Distinct(_) => {
                ReplaceDistinctWithAggregate::new().rewrite(discard(plan)?.data, config)
            }
            _ => Ok(Transformed::no(plan)),
        }
    }
}

/// Removes all dependencies from a plan if any may be wrong.
fn discard(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let search = plan.apply_with_subqueries(|node| match has_partial_key(node) {
        true => Ok(TreeNodeRecursion::Stop),
        false => Ok(TreeNodeRecursion::Continue),
    })?;
    if search != TreeNodeRecursion::Stop {
        return Ok(Transformed::no(plan));
    }
    plan.transform_up_with_subqueries(|mut node| {
        let schema = match &mut node {
            LogicalPlan::Aggregate(it) => &mut it.schema,
            LogicalPlan::Join(it) => &mut it.schema,
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(it)) => &mut it.schema,
            LogicalPlan::Projection(it) => &mut it.schema,
            LogicalPlan::SubqueryAlias(it) => &mut it.schema,
            LogicalPlan::Unnest(it) => &mut it.schema,
            LogicalPlan::Window(it) => &mut it.schema,
            _ => return Ok(Transformed::no(node)),
        };
        let none = FunctionalDependencies::empty();
        *schema = Arc::new(schema.as_ref().clone().with_functional_dependencies(none)?);
        Ok(Transformed::yes(node))
    })
}

/// Whether an aggregation claims that only some of its group keys determine its rows.
fn has_partial_key(node: &LogicalPlan) -> bool {
    let LogicalPlan::Aggregate(aggregate) = node else { return false };
    let mut dependencies = aggregate.schema.functional_dependencies().iter();
    dependencies.any(|it| it.source_indices.len() < aggregate.group_expr.len())
}
