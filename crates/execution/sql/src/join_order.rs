//! Chooses the order of joins, so that the order of the tables in a query does not matter.
//!
//! Adjacent joins form a `region`. Its relations get their estimated `rows` from samples, and its
//! conditions connect them in a `graph`. The `search` finds the cheapest tree of joins.

mod graph;
mod region;
mod rows;
mod search;

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{JoinType, NullEquality, Result, internal_datafusion_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    Expr, Filter, Join, JoinConstraint, LogicalPlan, MaterializedCtePlan, Projection,
    build_join_schema,
};
use datafusion::optimizer::eliminate_join::EliminateJoin;
use datafusion::optimizer::optimize_projections::OptimizeProjections;
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};

use self::graph::Graph;
use self::region::Region;
use self::rows::Estimator;
use self::search::Tree;
use crate::corrections::dependencies::DiscardInPlan;
use crate::corrections::optimizer::extract_null_safe_keys;
use crate::limits::{ORDERED_RELATIONS_MAX, SAMPLED_SCANS_MAX};
use crate::statistics::Sampler;

/// DataFusion's rule, which waits until the joins have their order. It turns inner joins into semi
/// joins, and would thereby fix the order of the text.
#[derive(Debug)]
pub(crate) struct EliminateOrderedJoin;

impl OptimizerRule for EliminateOrderedJoin {
    fn name(&self) -> &str {
        "eliminate_join"
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        if plan.exists(|node| Ok(has_choice(node)))? {
            return Ok(Transformed::no(plan));
        }
        EliminateJoin::new().rewrite(plan, config)
    }
}

/// Reorders the joins of an optimized plan, and blocks while it takes the samples for that.
pub(crate) fn reorder(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let mut selections = Vec::new();
    let mut stored = Vec::new();
    let mut is_needed = false;
    plan.apply(|node| {
        if let LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(it)) = node {
            stored.push(it);
        }
        if !has_choice(node) {
            return Ok(TreeNodeRecursion::Continue);
        }
        is_needed = true;
        collect_selections(node, &mut selections);
        Ok(TreeNodeRecursion::Jump)
    })?;
    let sampler = state.config().get_extension::<Sampler>();
    let Some(sampler) = sampler.filter(|_| is_needed) else { return Ok(plan) };
    stored.iter().for_each(|it| collect_selections(&it.cte, &mut selections));
    let samples = sampler.sample(&selections, state);
    let samples = selections.into_iter().zip(samples).collect();
    let mut estimator = Estimator { samples, stored: HashMap::new() };
    for query in stored {
        estimator.stored.insert(query.id, estimator.estimate(&query.cte));
    }
    let keyed = extract_null_safe_keys(ordered(plan.clone(), &estimator)?, state)?;
    let rules: [&dyn OptimizerRule; 2] = [&EliminateJoin::new(), &OptimizeProjections::new()];
    rules.into_iter().try_fold(keyed, |plan, rule| {
        rule.rewrite(DiscardInPlan.rewrite(plan, state)?.data, state).data()
    })
}

/// Whether a region starts here that can be joined in several orders. Other joins above it stay
/// there: if their right side is small, its keys filter the whole region.
fn has_choice(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Join(join) if join.join_type == JoinType::Inner)
        && (3..=ORDERED_RELATIONS_MAX).contains(&region::relation_count(plan))
}

/// Collects the scans below `plan`, each with the filters that a shard can apply to it.
fn collect_selections<'a>(plan: &'a LogicalPlan, found: &mut Vec<&'a LogicalPlan>) {
    if !matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::TableScan(_)) || !selects(plan) {
        plan.inputs().into_iter().for_each(|input| collect_selections(input, found));
    } else if found.len() < SAMPLED_SCANS_MAX && !found.contains(&plan) {
        found.push(plan);
    }
}

fn selects(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::TableScan(_)) || region::row_input(plan).is_some_and(selects)
}

fn ordered(plan: LogicalPlan, estimator: &Estimator<'_>) -> Result<LogicalPlan> {
    let region = has_choice(&plan).then(|| Region::of(&plan)).flatten();
    let Some(Region { members, conditions, outputs }) = region else {
        return plan.map_children(|input| ordered(input, estimator).map(Transformed::yes)).data();
    };
    let mut graph = Graph::new(members, conditions, estimator);
    let tree = search::cheapest(&graph);
    let tree = tree.ok_or_else(|| internal_datafusion_err!("the joins have no valid order"))?;
    let joined = Arc::new(build(&tree, &mut graph, estimator)?);
    let outputs = outputs.into_iter().zip(plan.schema().iter());
    let outputs =
        outputs.map(|(expr, (table, it))| expr.alias_qualified(table.cloned(), it.name()));
    Projection::try_new_with_schema(outputs.collect(), joined, Arc::clone(plan.schema()))
        .map(LogicalPlan::Projection)
}

/// Builds the joins of a tree. Each takes the remaining conditions that it can test as its filter.
fn build(tree: &Tree, graph: &mut Graph, estimator: &Estimator<'_>) -> Result<LogicalPlan> {
    let Some([left, right]) = &tree.inputs else {
        let leaf = graph.single(tree.set).map(|relation| relation.member.leaf.clone());
        let leaf = leaf.ok_or_else(|| internal_datafusion_err!("a join lacks a relation"))?;
        return ordered(LogicalPlan::SubqueryAlias(leaf), estimator);
    };
    let mut conditions = graph.equalities(left.set, right.set);
    let attachment = graph.single(right.set).and_then(|it| it.member.attachment.clone());
    let left = Arc::new(build(left, graph, estimator)?);
    let right = Arc::new(build(right, graph, estimator)?);
    let due = graph.conditions.extract_if(.., |it| it.relations & !tree.set == 0);
    conditions.extend(due.map(|it| it.expr));
    let filter: Option<Expr> = conjunction(conditions);
    let Some(join) = attachment else {
        let nulls = NullEquality::NullEqualsNothing;
        let on = JoinConstraint::On;
        return Join::try_new(left, right, Vec::new(), filter, JoinType::Inner, on, nulls, false)
            .map(LogicalPlan::Join);
    };
    let schema = Arc::new(build_join_schema(left.schema(), right.schema(), &join.join_type)?);
    let join = LogicalPlan::Join(Join { left, right, schema, ..join });
    match filter {
        Some(filter) => Filter::try_new(filter, Arc::new(join)).map(LogicalPlan::Filter),
        None => Ok(join),
    }
}
