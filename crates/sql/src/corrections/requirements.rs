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
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};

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
            })
        })
        .data()
    }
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
