//! `EXCEPT ALL` and `INTERSECT ALL`.
//!
//! DataFusion 56 plans them as an anti join and a semi join, in which one row on the right matches
//! all its copies on the left. Numbering the copies on both sides makes them match one to one.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{JoinType, NullEquality, Result};
use datafusion::functions_window::row_number::row_number_udwf;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{
    Distinct, Expr, Join, LogicalPlan, LogicalPlanBuilder, SortExpr, WindowFrame, ident,
};
use datafusion::optimizer::AnalyzerRule;

const LEFT_COPY: &str = "__left_copy";
const RIGHT_COPY: &str = "__right_copy";

/// Makes set operations count duplicates. The rule must follow type coercion, which determines the
/// rows that are equal.
#[derive(Debug)]
pub(crate) struct CountDuplicates;

impl AnalyzerRule for CountDuplicates {
    fn name(&self) -> &str {
        "count_duplicates"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |node| match node {
            LogicalPlan::Join(join) if keeps_duplicates(&join) => {
                match_copies(join).map(Transformed::yes)
            }
            other => Ok(Transformed::no(other)),
        };
        plan.transform_up_with_subqueries(rewrite).data()
    }
}

/// Before optimization, nulls are equal only in the joins of set operations.
fn keeps_duplicates(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
        && !matches!(*join.left, LogicalPlan::Distinct(Distinct::All(_)))
}

fn match_copies(mut join: Join) -> Result<LogicalPlan> {
    let columns = join.schema.columns().into_iter().map(Expr::Column);
    let numbered = |side: Arc<LogicalPlan>, keys, name: &str| {
        let copy = row_number(keys, Vec::new()).alias(name);
        LogicalPlanBuilder::from(side).window([copy])?.build().map(Arc::new)
    };
    let (left_keys, right_keys) = join.on.iter().cloned().unzip();
    join.left = numbered(join.left, left_keys, LEFT_COPY)?;
    join.right = numbered(join.right, right_keys, RIGHT_COPY)?;
    join.on.push((ident(LEFT_COPY), ident(RIGHT_COPY)));
    LogicalPlanBuilder::from(LogicalPlan::Join(join).recompute_schema()?).project(columns)?.build()
}

/// Returns `row_number() OVER (…)` with a frame that does not keep a partition in memory.
pub(crate) fn row_number(partition_by: Vec<Expr>, order_by: Vec<SortExpr>) -> Expr {
    let mut call = WindowFunction::new(row_number_udwf(), Vec::new());
    call.params.partition_by = partition_by;
    call.params.order_by = order_by;
    call.params.window_frame = WindowFrame::new(Some(true));
    call.into()
}
