//! Gives each window function its rows in a single partition.
//!
//! When DataFusion 56 removes a needless sort below a window, such as one by a constant, it can
//! also remove the merge of the partitions. It then rejects its own plan.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};

/// Restores the missing merges. The rule must follow DataFusion's own.
#[derive(Debug)]
pub(crate) struct MergeWindowInputs;

impl PhysicalOptimizerRule for MergeWindowInputs {
    fn name(&self) -> &str {
        "merge_window_inputs"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| {
            match node.is::<WindowAggExec>() || node.is::<BoundedWindowAggExec>() {
                true => node.map_children(|input| Ok(merged(input))),
                false => Ok(Transformed::no(node)),
            }
        })
        .data()
    }
}

fn merged(input: Arc<dyn ExecutionPlan>) -> Transformed<Arc<dyn ExecutionPlan>> {
    if input.output_partitioning().partition_count() <= 1 {
        return Transformed::no(input);
    }
    let merged: Arc<dyn ExecutionPlan> = match input.output_ordering().cloned() {
        Some(order) => Arc::new(SortPreservingMergeExec::new(order, input)),
        None => Arc::new(CoalescePartitionsExec::new(input)),
    };
    Transformed::yes(merged)
}
