//! Restores the merges and sorts that an operator requires of its inputs.
//!
//! DataFusion 56 removes sorts by constants, and sometimes the merge below a window with them.
//! A later step can lose track of which columns are constant. It then rejects its own plan.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::physical_expr::LexRequirement;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::windows::{
    BoundedWindowAggExec, WindowAggExec, get_ordered_partition_by_indices,
};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, InputOrderMode};

type Plan = Arc<dyn ExecutionPlan>;

/// Changes only plans that DataFusion would reject. The rule must follow DataFusion's own.
#[derive(Debug)]
pub(crate) struct RestoreRequirements;

impl PhysicalOptimizerRule for RestoreRequirements {
    fn name(&self) -> &str {
        "restore_requirements"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        plan.transform_up(|node| {
            let is_window = node.is::<WindowAggExec>() || node.is::<BoundedWindowAggExec>();
            let mut orders = node.required_input_ordering().into_iter();
            node.map_children(|input| {
                let input = if is_window { merged(input) } else { Transformed::no(input) };
                match orders.next().flatten() {
                    Some(order) => input.transform_data(|it| sorted(it, order.into_single())),
                    None => Ok(input),
                }
            })?
            .transform_data(with_known_order)
        })
        .data()
    }
}

/// Limits a window to the order that it can find in its input. The planner omits the sort by the
/// columns that follow a unique one, but the window does not know that they are ordered.
fn with_known_order(node: Plan) -> Result<Transformed<Plan>> {
    let window = node.downcast_ref::<BoundedWindowAggExec>();
    let Some(window) = window.filter(|window| window.partition_by_sort_keys().is_err()) else {
        return Ok(Transformed::no(node));
    };
    let functions = window.window_expr().to_vec();
    let partition_by = functions.first().map(|first| first.partition_by()).unwrap_or_default();
    let input = Arc::clone(window.input());
    let ordered = get_ordered_partition_by_indices(partition_by, &input)?;
    let mode = if ordered.is_empty() {
        InputOrderMode::Linear
    } else {
        InputOrderMode::PartiallySorted(ordered)
    };
    let window = BoundedWindowAggExec::try_new(functions, input, mode, false)?;
    Ok(Transformed::yes(Arc::new(window)))
}

fn merged(input: Plan) -> Transformed<Plan> {
    if input.output_partitioning().partition_count() <= 1 {
        return Transformed::no(input);
    }
    let merged: Plan = match input.output_ordering().cloned() {
        Some(order) => Arc::new(SortPreservingMergeExec::new(order, input)),
        None => Arc::new(CoalescePartitionsExec::new(input)),
    };
    Transformed::yes(merged)
}

/// Sorts each partition of an input, unless it is known to have the order.
fn sorted(input: Plan, order: LexRequirement) -> Result<Transformed<Plan>> {
    if input.equivalence_properties().ordering_satisfy_requirement(order.clone())? {
        return Ok(Transformed::no(input));
    }
    let sort = SortExec::new(order.into(), input).with_preserve_partitioning(true);
    Ok(Transformed::yes(Arc::new(sort)))
}
