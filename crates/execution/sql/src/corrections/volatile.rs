//! Calls `random()` and `uuid()` once for each row of the clause that contains them.
//!
//! DataFusion 56 evaluates a sort key again at each merge, and moves a condition without columns
//! below joins and aggregations. It does neither to the columns of a projection, so volatile values
//! become such columns.

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{JoinType, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Expr, Filter, LogicalPlan, Operator, Projection, ident,
};
use datafusion::optimizer::AnalyzerRule;

/// Turns volatile values into columns. Runs after the rules that add windows to a plan.
#[derive(Debug)]
pub(crate) struct ComputeOnce;

impl AnalyzerRule for ComputeOnce {
    fn name(&self) -> &str {
        "compute_once"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let names = AliasGenerator::new();
        let plan = rewrite_volatile(plan, &|node| {
            let keys = sort_keys(&node)?;
            precompute(node, &Values::Keys(keys), &names)
        })?;
        rewrite_volatile(plan, &|node| conditions(node, &names))
    }
}

/// Rewrites the operators that call a volatile function. A correlated operator keeps its shape,
/// because DataFusion must still turn it into a join.
fn rewrite_volatile(
    plan: LogicalPlan,
    rewrite: &dyn Fn(LogicalPlan) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let visit = |node: LogicalPlan| {
        if contains(&node, Expr::is_volatile_node)? && node.all_out_ref_exprs().is_empty() {
            return rewrite(node).map(Transformed::yes);
        }
        Ok(Transformed::no(node))
    };
    plan.transform_up_with_subqueries(visit).data()
}

fn contains(node: &LogicalPlan, is_wanted: fn(&Expr) -> bool) -> Result<bool> {
    let mut is_found = false;
    node.apply_expressions(|expr| {
        is_found |= expr.exists(|part| Ok(is_wanted(part)))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_found)
}

/// Returns the volatile expressions by which an operator sorts or partitions its rows.
fn sort_keys(node: &LogicalPlan) -> Result<Vec<Expr>> {
    let mut keys = match node {
        LogicalPlan::Sort(_) => node.expressions(),
        _ => Vec::new(),
    };
    let mut collect = |expr: &Expr| {
        match expr {
            Expr::WindowFunction(call) => {
                keys.extend(call.params.partition_by.iter().cloned());
                keys.extend(call.params.order_by.iter().map(|key| key.expr.clone()));
            }
            Expr::AggregateFunction(call) => {
                keys.extend(call.params.order_by.iter().map(|key| key.expr.clone()));
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    };
    node.apply_expressions(|expr| expr.apply(&mut collect))?;
    Ok(keys.into_iter().filter(Expr::is_volatile).map(Expr::unalias).collect())
}

/// Precomputes the volatile calls in the conditions of an operator.
fn conditions(node: LogicalPlan, names: &AliasGenerator) -> Result<LogicalPlan> {
    let (input, predicate) = match node {
        LogicalPlan::Filter(filter) => (Arc::unwrap_or_clone(filter.input), Some(filter.predicate)),
        LogicalPlan::Join(mut join) if join.join_type == JoinType::Inner => {
            let predicate = join.filter.take();
            (LogicalPlan::Join(join), predicate)
        }
        _ => return Ok(node),
    };
    let conditions = predicate.into_iter().flat_map(split_conjunction_owned);
    let (late, early): (Vec<_>, Vec<_>) =
        conditions.partition(|it| it.is_volatile() && !may_be_join_key(it));
    let input = match conjunction(early) {
        Some(early) => LogicalPlan::Filter(Filter::try_new(early, Arc::new(input))?),
        None => input,
    };
    let Some(late) = conjunction(late) else { return Ok(input) };
    precompute(LogicalPlan::Filter(Filter::try_new(late, Arc::new(input))?), &Values::Calls, names)
}

/// Whether a join might have to compare all pairs of rows without this condition.
fn may_be_join_key(condition: &Expr) -> bool {
    matches!(condition, Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
        if left.any_column_refs() && right.any_column_refs())
}

/// The expressions that become columns.
enum Values {
    /// These sort keys. Equal keys share a column, because an operator sorts its rows only once.
    Keys(Vec<Expr>),
    /// Each call of a volatile function.
    Calls,
}

/// Computes values in a projection below an operator. The operator's columns stay the same.
fn precompute(node: LogicalPlan, values: &Values, names: &AliasGenerator) -> Result<LogicalPlan> {
    let schema = Arc::clone(node.schema());
    let preserver = NamePreserver::new(&node);
    let is_sort = matches!(node, LogicalPlan::Sort(_));
    let mut computed: Vec<(Expr, String)> = Vec::new();
    let mut replace = |expr: Expr| {
        let shared = match values {
            Values::Keys(keys) if keys.contains(&expr) => {
                computed.iter().find(|(key, _)| *key == expr).map(|(_, name)| name.clone())
            }
            Values::Calls if expr.is_volatile_node() => None,
            _ => return Ok(Transformed::no(expr)),
        };
        let name = shared.unwrap_or_else(|| {
            let name = names.next("__volatile");
            computed.push((expr, name.clone()));
            name
        });
        Ok(Transformed::yes(ident(name)))
    };
    let node = node.map_expressions(|expr| {
        let name = preserver.save(&expr);
        let expr = expr.transform_down(&mut replace)?.data;
        // A projection that is told of the change looks for the new columns before they exist.
        Ok(Transformed::no(if is_sort { expr } else { name.restore(expr) }))
    })?;
    if computed.is_empty() {
        return Ok(node.data);
    }
    let node = node.data.map_children(|input| {
        let added = computed.iter().map(|(expr, name)| expr.clone().alias(name));
        let columns = input.schema().iter().map(Expr::from).chain(added).collect();
        let wider = Projection::try_new(columns, Arc::new(input))?;
        Ok(Transformed::yes(LogicalPlan::Projection(wider)))
    })?;
    let node = node.data.recompute_schema()?;
    Ok(LogicalPlan::Projection(Projection::new_from_schema(Arc::new(node), schema)))
}
