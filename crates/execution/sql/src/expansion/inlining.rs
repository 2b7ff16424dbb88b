//! Limits the rules that replace columns with the expressions that compute them.
//!
//! If each projection of a chain uses a column twice, a filter or a sort key doubles at each one
//! that it passes. Such a filter stays above the projection, which computes the column only once.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, JoinType, Result};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Filter, LogicalPlan};

use crate::limits::PLAN_COPIES_MAX;

/// The nodes that inlining may add, beyond one copy of each expression.
const INLINED_COPIES_MAX: usize = 512;

type Rewritten = Result<Transformed<LogicalPlan>>;
type Rule<'a> = &'a dyn Fn(LogicalPlan) -> Rewritten;
/// Applies a rule to as much of an operator as it may rewrite.
pub(super) type Rewrite = fn(LogicalPlan, Rule<'_>) -> Rewritten;

pub(super) fn rewrite_for(rule_name: &str) -> Rewrite {
    match rule_name {
        "push_down_filter" => push_filter,
        "push_down_limit" => |plan, rule| unless_growing(sort_keys_copies, plan, rule),
        "eliminate_outer_join" => |plan, rule| unless_growing(filter_copies, plan, rule),
        _ => |plan, rule| rule(plan),
    }
}

/// Pushes down those conditions of a filter that stay small.
fn push_filter(plan: LogicalPlan, rule: Rule<'_>) -> Rewritten {
    // The rule merges adjacent filters and moves them in one step, the lowest conditions first.
    let mut conditions = Vec::new();
    let mut input = &plan;
    while let LogicalPlan::Filter(filter) = input {
        conditions.splice(..0, split_conjunction(&filter.predicate));
        input = &filter.input;
    }
    let (pushed, kept) = match input {
        _ if conditions.is_empty() => return rule(plan),
        LogicalPlan::Projection(it) => divide(conditions, &it.expr, &it.schema),
        LogicalPlan::Aggregate(it) => divide(conditions, &it.group_expr, &it.schema),
        LogicalPlan::Union(it) => conditions
            .into_iter()
            .partition(|condition| size(condition) * it.inputs.len() <= PLAN_COPIES_MAX),
        _ => return rule(plan),
    };
    let Some(kept) = conjunction(kept.into_iter().cloned()) else { return rule(plan) };
    let mut below = input.clone();
    if let Some(pushed) = conjunction(pushed.into_iter().cloned()) {
        below = rule(LogicalPlan::Filter(Filter::try_new(pushed, Arc::new(below))?))?.data;
    }
    Ok(Transformed::yes(LogicalPlan::Filter(Filter::try_new(kept, Arc::new(below))?)))
}

/// Divides conditions into those in which `definitions` may be inlined, and the others.
fn divide<'a>(
    conditions: Vec<&'a Expr>,
    definitions: &[Expr],
    schema: &DFSchema,
) -> (Vec<&'a Expr>, Vec<&'a Expr>) {
    let sizes = Vec::from_iter(definitions.iter().map(size));
    let mut uses = Uses::none(schema);
    conditions.into_iter().partition(|condition| {
        let more = uses.clone().with(condition, 1, schema);
        let fits = more.copies(|at| sizes.get(at).copied()) <= INLINED_COPIES_MAX;
        if fits {
            uses = more;
        }
        fits
    })
}

/// Skips a rule that inlines through all projections at once, if that would copy too much.
fn unless_growing(
    copies: fn(&LogicalPlan) -> usize,
    plan: LogicalPlan,
    rule: Rule<'_>,
) -> Rewritten {
    if copies(&plan) > INLINED_COPIES_MAX { Ok(Transformed::no(plan)) } else { rule(plan) }
}

fn filter_copies(plan: &LogicalPlan) -> usize {
    let LogicalPlan::Filter(filter) = plan else { return 0 };
    Uses::of([(&filter.predicate, 1)], &filter.input).copies_below(&filter.input)
}

fn sort_keys_copies(plan: &LogicalPlan) -> usize {
    match plan {
        LogicalPlan::Limit(limit) => sort_keys_copies(&limit.input),
        LogicalPlan::Sort(sort) => {
            let keys = sort.expr.iter().map(|key| (&key.expr, 1));
            Uses::of(keys, &sort.input).copies_below(&sort.input)
        }
        _ => 0,
    }
}

/// How often some expressions use each column of an operator.
#[derive(Clone)]
struct Uses(Vec<usize>);

impl Uses {
    fn none(schema: &DFSchema) -> Self {
        Self(vec![0; schema.fields().len()])
    }

    /// Counts the uses in expressions, each of which occurs the given number of times.
    fn of<'a>(exprs: impl IntoIterator<Item = (&'a Expr, usize)>, input: &LogicalPlan) -> Self {
        let schema = input.schema();
        let used = exprs.into_iter().filter(|(_, times)| *times > 0);
        used.fold(Self::none(schema), |uses, (expr, times)| uses.with(expr, times, schema))
    }

    fn with(mut self, expr: &Expr, times: usize, schema: &DFSchema) -> Self {
        for (column, count) in expr.column_refs_counts() {
            if let Some(uses) =
                schema.maybe_index_of_column(column).and_then(|at| self.0.get_mut(at))
            {
                *uses = uses.saturating_add(count.saturating_mul(times));
            }
        }
        self
    }

    /// The nodes that the repeated uses add, given the size of each column's expression.
    fn copies(&self, size_at: impl Fn(usize) -> Option<usize>) -> usize {
        let repeated = self.0.iter().enumerate().filter(|(_, uses)| **uses > 1);
        let added = repeated
            .filter_map(|(at, uses)| Some((uses - 1).saturating_mul(size_at(at)?.checked_sub(1)?)));
        added.fold(0, usize::saturating_add)
    }

    /// The nodes that repeated uses add on the way through projections and outer joins.
    fn copies_below(mut self, plan: &LogicalPlan) -> usize {
        match plan {
            LogicalPlan::Projection(it) => {
                let own = self.copies(|at| it.expr.get(at).map(size));
                let inner = Self::of(it.expr.iter().zip(self.0), &it.input);
                own.saturating_add(inner.copies_below(&it.input))
            }
            LogicalPlan::SubqueryAlias(it) => self.copies_below(&it.input),
            LogicalPlan::Join(it) => match it.join_type {
                JoinType::Left | JoinType::LeftMark => self.copies_below(&it.left),
                JoinType::RightMark => self.copies_below(&it.right),
                JoinType::Right => {
                    let left = it.left.schema().fields().len().min(self.0.len());
                    Self(self.0.split_off(left)).copies_below(&it.right)
                }
                _ => 0,
            },
            _ => 0,
        }
    }
}

/// The number of nodes in an expression, apart from aliases.
fn size(expr: &Expr) -> usize {
    let mut nodes = 0;
    let _: Result<_> = expr.apply(|part| {
        nodes += usize::from(!matches!(part, Expr::Alias(_)));
        Ok(TreeNodeRecursion::Continue)
    });
    nodes
}
