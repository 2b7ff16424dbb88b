//! Charges the memory of a query's plan, and sizes its batches.

mod centroids;

use std::sync::Arc;

use breccia_postgres_dialect::translate::Program;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::expressions::Literal;

use crate::limits::{BATCH_ROWS, FUNCTION_BYTES_MAX, PLAN_BYTES, PLAN_NODE_BYTES};
use crate::memory::{Account, Charge, scratch};
use crate::stack::on_large_stack;

/// Plans a query on a large stack, and charges the planner and the constants that it computes.
pub(crate) fn planning<T: Send>(
    length: usize,
    account: &Arc<Account>,
    plan: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    let _planner = account.charge(plan_bytes(length))?;
    let planned = on_large_stack(|| scratch::within(account, plan));
    // The optimizer skips a constant that it fails to compute, which would hide the refusal.
    account.refusal().map_or(planned, |refusal| Err(refusal.into()))
}

/// Charges a finished plan with its constants, in place of those computed while it was planned.
pub(crate) fn charge_plan(
    length: usize,
    programs: &[Arc<Program>],
    plan: &Arc<dyn ExecutionPlan>,
    account: &Arc<Account>,
) -> Result<Charge> {
    let mut bytes = plan_bytes(length) + program_bytes(programs);
    plan.apply(|operator| {
        operator.apply_expressions(&mut |root| {
            root.apply(|expr| {
                bytes += PLAN_NODE_BYTES;
                bytes += expr.downcast_ref::<Literal>().map_or(0, |it| it.value().size());
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    scratch::release();
    account.charge(bytes)
}

/// The memory of a translated query's programs, which hold its long constants.
pub(crate) fn program_bytes(programs: &[Arc<Program>]) -> usize {
    programs.iter().map(|program| program.size_bytes()).sum()
}

const fn plan_bytes(length: usize) -> usize {
    PLAN_BYTES.0 + PLAN_BYTES.1 * length
}

/// Bytes that a constant takes in each row, beyond those of a number.
pub(crate) fn bytes_of_constant(value: &ScalarValue) -> usize {
    value.size() - size_of::<ScalarValue>()
}

/// The maximum number of rows in a batch of this plan, in which every row has a copy of the
/// constants. Fails if a sketch would be too large.
pub(crate) fn batch_rows(plan: &LogicalPlan) -> Result<usize> {
    let bytes_of = |expr: &Expr| expr.as_literal().map_or(0, bytes_of_constant);
    let mut constants = 0;
    let mut listed = 0;
    let mut count = |expr: &Expr| {
        centroids::check(expr)?;
        constants += bytes_of(expr);
        // The items of an `IN` list are not copied for each row.
        if let Expr::InList(list) = expr {
            listed += list.list.iter().map(bytes_of).sum::<usize>();
        }
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| expr.apply(&mut count))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok((FUNCTION_BYTES_MAX / 2 / (constants - listed).max(1)).clamp(1, BATCH_ROWS))
}
