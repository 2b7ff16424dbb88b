//! DataFusion's optimizer, without the rewrites that change results.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{NullEquality, Result};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::common_subexpr_eliminate::CommonSubexprEliminate;
use datafusion::optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion::optimizer::push_down_filter::PushDownFilter;
use datafusion::optimizer::single_distinct_to_groupby::SingleDistinctToGroupBy;
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;

use crate::corrections::dependencies::{self, DiscardInPlan, ReplaceDistinct};
use crate::corrections::filter_columns::{self, SeparateProjections};
use crate::corrections::requirements::RestoreRequirements;
use crate::expansion;
use crate::join_order::EliminateOrderedJoin;

/// Returns the rules for logical plans.
pub(crate) fn rules() -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let mut rules = Optimizer::new().rules;
    // As of 55.2, this rule assumes that a key is still unique after a join has duplicated it, and
    // drops the sort columns that follow the key.
    rules.retain(|rule| rule.name() != "eliminate_duplicated_expr");
    for rule in std::mem::take(&mut rules) {
        if dependencies::USED_BY.contains(&rule.name()) {
            rules.push(Arc::new(DiscardInPlan));
        }
        if rule.name() == ExtractEqualities.name() {
            rules.push(Arc::new(ExtractEqualities));
        } else if rule.name() == EliminateOrderedJoin.name() {
            rules.push(Arc::new(EliminateOrderedJoin));
        } else if rule.name() == PushFilters.name() {
            rules.push(Arc::new(PushFilters));
        } else if rule.name() == GroupByDistinct.name() {
            rules.push(Arc::new(GroupByDistinct));
        } else if rule.name() == ReplaceDistinct.name() {
            rules.push(Arc::new(ReplaceDistinct));
        } else if rule.name() == ShareExpressions.name() {
            rules.push(Arc::new(ShareExpressions));
        } else {
            rules.push(rule);
        }
    }
    expansion::bounded_rules(rules)
}

/// Returns the rules for physical plans.
pub(crate) fn physical_rules() -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules: Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> = Vec::new();
    for rule in PhysicalOptimizer::new().rules {
        if rule.name() == filter_columns::USED_BY {
            rules.push(Arc::new(SeparateProjections));
        }
        rules.push(rule);
    }
    rules.push(Arc::new(RestoreRequirements));
    expansion::bounded_physical_rules(rules)
}

/// Turns the remaining equalities of an optimized plan into join keys, even `IS NOT DISTINCT FROM`.
pub(crate) fn extract_null_safe_keys(
    plan: LogicalPlan,
    config: &dyn OptimizerConfig,
) -> Result<LogicalPlan> {
    plan.transform_up(|node| ExtractEquijoinPredicate::new().rewrite(node, config)).data()
}

/// Turns only `=` conditions into join keys.
///
/// A join has one setting for whether nulls are equal. DataFusion 56.1 ignores it when it adds
/// `=` keys to a join, so the other kind of key must not exist until the optimizer has finished.
#[derive(Debug)]
struct ExtractEqualities;

impl OptimizerRule for ExtractEqualities {
    fn name(&self) -> &str {
        "extract_equijoin_predicate"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        if !matches!(plan, LogicalPlan::Join(_)) {
            return Ok(Transformed::no(plan));
        }
        let extracted = ExtractEquijoinPredicate::new().rewrite(plan.clone(), config)?;
        Ok(match &extracted.data {
            LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull => {
                Transformed::no(plan)
            }
            _ => extracted,
        })
    }
}

/// Pushes filters down, but not below a grand total, which has a row even if its input has none.
/// DataFusion 56 moves conditions without columns there.
#[derive(Debug)]
struct PushFilters;

impl OptimizerRule for PushFilters {
    fn name(&self) -> &str {
        "push_down_filter"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        match is_grand_total(&plan) {
            true => Ok(Transformed::no(plan)),
            false => PushDownFilter::new().rewrite(plan, config),
        }
    }
}

fn is_grand_total(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Filter(filter) => is_grand_total(&filter.input),
        LogicalPlan::Aggregate(it) => matches!(it.group_expr[..], [] | [Expr::GroupingSet(_)]),
        _ => false,
    }
}

/// Turns a distinct aggregate into a second grouping, unless two group keys have one name, as a
/// column and its cast do. DataFusion 56 would reject its own plan for those.
#[derive(Debug)]
struct GroupByDistinct;

impl OptimizerRule for GroupByDistinct {
    fn name(&self) -> &str {
        "single_distinct_aggregation_to_group_by"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        if let LogicalPlan::Aggregate(aggregate) = &plan {
            let mut names = HashSet::new();
            if !aggregate.group_expr.iter().all(|key| names.insert(key.schema_name().to_string())) {
                return Ok(Transformed::no(plan));
            }
        }
        SingleDistinctToGroupBy::new().rewrite(plan, config)
    }
}

/// Computes a repeated expression once, unless two columns have one full name, as a column and its
/// cast do. DataFusion 56 would drop the second of those.
#[derive(Debug)]
struct ShareExpressions;

impl OptimizerRule for ShareExpressions {
    fn name(&self) -> &str {
        "common_sub_expression_eliminate"
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let search = plan.apply_with_subqueries(|node| {
            let names: HashSet<_> = node.schema().field_names().into_iter().collect();
            let are_unique = names.len() == node.schema().fields().len();
            Ok(if are_unique { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
        })?;
        if search == TreeNodeRecursion::Stop {
            return Ok(Transformed::no(plan));
        }
        CommonSubexprEliminate::new().rewrite(plan, config)
    }
}
