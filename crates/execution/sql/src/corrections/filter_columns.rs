//! Keeps DataFusion from confusing the columns of a filter's input with those of its output.
//!
//! A filter can select columns. DataFusion 56 moves a projection below such a filter if it has the
//! columns of the predicate, but compares positions in the output with positions in the input. If
//! the names agree too, as they can after a join, the projection then reads other columns.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::expressions::Column;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::ProjectionExec;

/// The rule that [`SeparateProjections`] must precede.
pub(crate) const USED_BY: &str = "ProjectionPushdown";

/// Moves the selection of columns out of each filter whose columns could be confused.
#[derive(Debug)]
pub(crate) struct SeparateProjections;

impl PhysicalOptimizerRule for SeparateProjections {
    fn name(&self) -> &str {
        "separate_projections"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| match node.downcast_ref().filter(|it| is_ambiguous(it)) {
            Some(filter) => separate(filter).map(Transformed::yes),
            None => Ok(Transformed::no(node)),
        })
        .data()
    }
}

fn selected(filter: &FilterExec) -> impl Iterator<Item = usize> {
    filter.projection().iter().flat_map(|positions| positions.iter().copied())
}

fn is_ambiguous(filter: &FilterExec) -> bool {
    let output = filter.schema();
    let is_in_output = |it: &Column| {
        output.fields().get(it.index()).is_some_and(|field| field.name() == it.name())
    };
    selected(filter).enumerate().any(|(to, from)| to != from)
        && collect_columns(filter.predicate()).iter().all(is_in_output)
}

fn separate(filter: &FilterExec) -> Result<Arc<dyn ExecutionPlan>> {
    let output = filter.schema();
    let columns = selected(filter).zip(output.fields()).map(|(at, field)| {
        let column: Arc<dyn PhysicalExpr> = Arc::new(Column::new(field.name(), at));
        (column, field.name().clone())
    });
    let whole = FilterExecBuilder::from(filter).apply_projection(None)?.build()?;
    Ok(Arc::new(ProjectionExec::try_new(columns, Arc::new(whole))?))
}
