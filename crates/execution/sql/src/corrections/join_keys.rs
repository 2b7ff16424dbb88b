//! Computes the keys of a join in its inputs, in the order in which the join lists them.
//!
//! DataFusion 56 appends such keys to the inputs in the order of a hash set, so nodes would plan
//! the same query differently.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, build_join_schema, ident};

/// Leaves only columns in the keys of those joins that compute several keys from one input.
pub(crate) fn precompute(plan: LogicalPlan) -> Result<LogicalPlan> {
    let is_computed = |key: &&Expr| !matches!(key, Expr::Column(_));
    let rewrite = |node| {
        let LogicalPlan::Join(mut join) = node else { return Ok(Transformed::no(node)) };
        let (mut left, mut right): (Vec<_>, Vec<_>) = join.on.iter().cloned().unzip();
        if [&left, &right].iter().all(|keys| keys.iter().filter(is_computed).count() < 2) {
            return Ok(Transformed::no(LogicalPlan::Join(join)));
        }
        join.left = with_keys(join.left, &mut left, "left")?;
        join.right = with_keys(join.right, &mut right, "right")?;
        join.on = left.into_iter().zip(right).collect();
        let wider = build_join_schema(join.left.schema(), join.right.schema(), &join.join_type)?;
        let result = std::mem::replace(&mut join.schema, Arc::new(wider));
        let join = Arc::new(LogicalPlan::Join(join));
        Ok(Transformed::yes(LogicalPlan::Projection(Projection::new_from_schema(join, result))))
    };
    plan.transform_up(rewrite).data()
}

/// Appends the computed keys to an input, and replaces them with the new columns.
fn with_keys(input: Arc<LogicalPlan>, keys: &mut [Expr], side: &str) -> Result<Arc<LogicalPlan>> {
    let mut columns = Vec::from_iter(input.schema().iter().map(Expr::from));
    for (at, key) in keys.iter_mut().enumerate() {
        if !matches!(key, Expr::Column(_)) {
            let name = format!("__{side}_key_{at}");
            columns.push(std::mem::replace(key, ident(&name)).unalias().alias(name));
        }
    }
    Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(columns, input)?)))
}
