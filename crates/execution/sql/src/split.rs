//! Splits long batches for the operators that consume them.
//!
//! The memory of a projection is estimated for batches of the session's batch size, but some
//! operators emit all their rows at once.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, SplitMetrics};
use datafusion::physical_plan::stream::BatchSplitStream;
use datafusion::physical_plan::streaming::StreamingTableExec;
use datafusion::physical_plan::windows::WindowAggExec;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
    SendableRecordBatchStream,
};

/// Rewrites a plan so that no batch exceeds the session's batch size.
pub(crate) fn with_short_batches(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let splitting = plan.transform_up(|node| {
        let is_long = node.is::<WindowAggExec>()
            || node.is::<HashJoinExec>()
            || node.is::<StreamingTableExec>();
        Ok(match is_long {
            true => Transformed::yes(Arc::new(Split(node)) as Arc<dyn ExecutionPlan>),
            false => Transformed::no(node),
        })
    });
    splitting.data()
}

/// Cuts the batches of another operator.
#[derive(Debug)]
struct Split(Arc<dyn ExecutionPlan>);

impl Split {
    fn over(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Arc<dyn ExecutionPlan> {
        children.pop().map_or(self, |child| Arc::new(Self(child)))
    }
}

impl DisplayAs for Split {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for Split {
    fn name(&self) -> &'static str {
        "Split"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.0.properties()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.0]
    }

    fn apply_expressions(
        &self,
        _f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self.over(children))
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self.over(children))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let batch_rows = context.session_config().batch_size();
        let metrics = SplitMetrics::new(&ExecutionPlanMetricsSet::new(), partition);
        let rows = self.0.execute(partition, context)?;
        Ok(Box::pin(BatchSplitStream::new(rows, batch_rows, metrics)))
    }
}
