//! Bounds the work of planning by the size of the expanded plan, and stops it for a canceled query.
//!
//! A plan shares the operators of a `with` query among its readers, but each pass over the plan
//! visits them once for every reader. A short query can therefore stand for a huge plan.

mod inlining;

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizerContext;
use datafusion::physical_plan::ExecutionPlan;

use crate::limits::{
    PLAN_COPIES_MAX, PLAN_DEPTH_MAX, PLAN_NODE_BYTES, PLAN_NODES_MAX, PLAN_OPERATORS_MAX,
};
use crate::memory::scratch;

/// The start of the error for a plan that exceeds a limit.
pub(crate) const TOO_COMPLEX: &str = "the query is too complex";

type LogicalRule = Arc<dyn OptimizerRule + Send + Sync>;
type PhysicalRule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

/// Rejects a plan that is too large, and otherwise charges its memory until planning ends. This
/// must precede every pass over a new plan.
pub(crate) fn admit(plan: &LogicalPlan) -> Result<()> {
    if let Some(charge) = scratch::charge(Size::of(plan)?.nodes * PLAN_NODE_BYTES)? {
        scratch::keep(charge);
    }
    Ok(())
}

/// Rejects a part of a plan that is too large by itself.
pub(crate) fn check(plan: &LogicalPlan) -> Result<()> {
    Size::of(plan).map(drop)
}

/// Returns rules that stop for a canceled query, and that cannot make a plan grow without bound.
pub(crate) fn bounded_rules(rules: Vec<LogicalRule>) -> Vec<LogicalRule> {
    let bounded = rules.into_iter().map(|rule| -> LogicalRule {
        Arc::new(BoundedRule { rewrite: inlining::rewrite_for(rule.name()), rule })
    });
    std::iter::once(Arc::new(CheckSize) as LogicalRule).chain(bounded).collect()
}

/// Like [`bounded_rules`], for physical plans.
pub(crate) fn bounded_physical_rules(mut rules: Vec<PhysicalRule>) -> Vec<PhysicalRule> {
    // These would inline the filters that the logical rule has held back. No scan takes a filter.
    rules.retain(|rule| !rule.name().starts_with("FilterPushdown"));
    rules.into_iter().map(|rule| Arc::new(BoundedPhysicalRule(rule)) as PhysicalRule).collect()
}

/// The size of a plan in which nothing is shared.
#[derive(Default)]
struct Size {
    operators: usize,
    /// Columns, and nodes of expressions.
    nodes: usize,
    /// The nodes that the optimizer adds where it repeats an operand.
    copies: usize,
}

impl Size {
    /// Fails as soon as a limit is exceeded, so the time is bounded too.
    fn of(plan: &LogicalPlan) -> Result<Self> {
        scratch::check_cancelled()?;
        let mut size = Self::default();
        size.add_operator(plan, 0)?;
        Ok(size)
    }

    fn add_operator(&mut self, plan: &LogicalPlan, above: usize) -> Result<TreeNodeRecursion> {
        // An alias does not run, and nested unions become one.
        let is_level = !matches!(plan, LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_));
        let depth = above + usize::from(is_level);
        self.operators += 1;
        self.nodes += plan.schema().fields().len();
        plan.apply_expressions(|expr| self.add_expr(expr, 0))?;
        for (count, limit, what) in [
            (self.operators, PLAN_OPERATORS_MAX, "operators"),
            (depth, PLAN_DEPTH_MAX, "levels of operators"),
            (self.nodes, PLAN_NODES_MAX, "columns and expressions"),
            (self.copies, PLAN_COPIES_MAX, "repeated operands of COALESCE and BETWEEN"),
        ] {
            if count > limit {
                return plan_err!("{TOO_COMPLEX}: its plan would have more than {limit} {what}");
            }
        }
        plan.apply_subqueries(|subquery| self.add_operator(subquery, depth))?;
        plan.apply_children(|input| self.add_operator(input, depth))
    }

    /// Adds an expression of which the optimizer will make this many copies.
    fn add_expr(&mut self, expr: &Expr, copies: usize) -> Result<TreeNodeRecursion> {
        self.nodes += 1;
        self.copies = self.copies.saturating_add(copies);
        let doubled_operands = match expr {
            Expr::ScalarFunction(call) if call.name() == "coalesce" => {
                call.args.len().saturating_sub(1)
            }
            _ => 0,
        };
        let mut seen = 0;
        expr.apply_children(|operand| {
            seen += 1;
            let doubled = copies.saturating_mul(2).saturating_add(1);
            self.add_expr(operand, if seen <= doubled_operands { doubled } else { copies })
        })
    }
}

/// Measures the plan before each pass of the optimizer.
#[derive(Debug)]
struct CheckSize;

impl OptimizerRule for CheckSize {
    fn name(&self) -> &str {
        "check_size"
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        Size::of(&plan).map(|_| Transformed::no(plan))
    }
}

#[derive(Debug)]
struct BoundedRule {
    rule: LogicalRule,
    rewrite: inlining::Rewrite,
}

impl OptimizerRule for BoundedRule {
    fn name(&self) -> &str {
        self.rule.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.rule.apply_order()
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        scratch::check_cancelled()?;
        (self.rewrite)(plan, &|plan| self.rule.rewrite(plan, config))
    }
}

#[derive(Debug)]
struct BoundedPhysicalRule(PhysicalRule);

impl PhysicalOptimizerRule for BoundedPhysicalRule {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        scratch::check_cancelled()?;
        self.0.optimize(plan, config)
    }

    fn optimize_with_context(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        context: &dyn PhysicalOptimizerContext,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        scratch::check_cancelled()?;
        self.0.optimize_with_context(plan, context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use datafusion::logical_expr::{LogicalPlanBuilder, col, lit};
    use datafusion::optimizer::{Optimizer, OptimizerContext};

    use super::*;
    use crate::memory::{Memory, Role};

    fn one_row() -> LogicalPlanBuilder {
        LogicalPlanBuilder::empty(true).project([lit(1).alias("n")]).expect("valid")
    }

    #[test]
    fn a_plan_that_shares_its_operators_is_measured_as_if_it_did_not() {
        let double = |plan: LogicalPlan, _| {
            LogicalPlanBuilder::from(plan.clone()).union(plan).and_then(|it| it.build())
        };
        let doubled = |times| (0..times).try_fold(one_row().build()?, double);
        assert_eq!(doubled(3).and_then(|plan| Size::of(&plan)).expect("fits").operators, 23);
        let error = doubled(60).and_then(|plan| admit(&plan)).expect_err("is too large");
        assert!(error.to_string().contains(TOO_COMPLEX), "{error}");
    }

    #[test]
    fn the_optimizer_stops_within_a_pass_once_its_query_is_canceled() {
        let plan = one_row().filter(col("n").gt(lit(0))).and_then(|it| it.build()).expect("valid");
        let optimizer = Optimizer::with_rules(bounded_rules(Optimizer::new().rules));
        let account = Memory::new(1 << 20).account(Role::Query, Duration::ZERO);
        let mut finished_rules = 0;
        let outcome = scratch::within(&account, || {
            optimizer.optimize(plan, &OptimizerContext::new(), |_, _| {
                finished_rules += 1;
                account.cancelled.cancel();
            })
        });
        assert!(outcome.is_err());
        assert_eq!(finished_rules, 1);
    }
}
