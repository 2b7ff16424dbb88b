//! Takes adjacent joins apart, along with the filters, projections and aliases between them.
//!
//! A region is the product of its relations, filtered by its conditions. The right side of a left,
//! semi or anti join is *attached* instead: that join decides for each left row alone, so it gives
//! the same result wherever the columns of its own condition are available.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, JoinType, NullEquality, plan_err};
use datafusion::logical_expr::utils::split_conjunction_owned;
use datafusion::logical_expr::{
    Expr, Filter, Join, JoinConstraint, LogicalPlan, Operator, Projection, SubqueryAlias,
    binary_expr,
};

use crate::limits::{ORDERED_CONDITIONS_MAX, ORDERED_RELATIONS_MAX};

/// The operators and operands that replacing computed columns by their definitions may add.
const INLINED_NODES_MAX: usize = 4_096;

/// Joins without an order. All expressions refer to the columns of the members.
#[derive(Default)]
pub(super) struct Region {
    pub(super) members: Vec<Member>,
    pub(super) conditions: Vec<Expr>,
    /// The columns of the topmost join.
    pub(super) outputs: Vec<Expr>,
}

/// A relation of a region.
pub(super) struct Member {
    /// The plan, under an alias that is unique in the region.
    pub(super) leaf: SubqueryAlias,
    /// The join that has the relation as its right side, unless that is an inner join. Its inputs
    /// and its schema must be replaced.
    pub(super) attachment: Option<Join>,
}

#[derive(Default)]
struct Collector {
    region: Region,
    inlined_nodes: usize,
}

impl Region {
    /// Returns `None` if `plan` is no such join, or if its region exceeds a limit.
    pub(super) fn of(plan: &LogicalPlan) -> Option<Self> {
        (2..=ORDERED_RELATIONS_MAX).contains(&relation_count(plan)).then_some(())?;
        let mut collector = Collector::default();
        let outputs = collector.add(plan)?;
        let region = Self { outputs, ..collector.region };
        (region.conditions.len() <= ORDERED_CONDITIONS_MAX).then_some(region)
    }
}

/// The number of relations in the region that starts at `plan`.
pub(super) fn relation_count(plan: &LogicalPlan) -> usize {
    use JoinType::{Inner, Left, LeftAnti, LeftSemi, Right, RightAnti, RightSemi};
    match plan {
        LogicalPlan::Join(join) if is_movable(plan) => match join.join_type {
            Inner => relation_count(&join.left) + relation_count(&join.right),
            Left | LeftSemi | LeftAnti => relation_count(&join.left) + 1,
            Right | RightSemi | RightAnti if !join.null_aware => relation_count(&join.right) + 1,
            _ => 1,
        },
        _ => row_input(plan).map_or(1, relation_count),
    }
}

/// The input of an operator that looks at one row at a time, and gives the same result anywhere.
pub(super) fn row_input(plan: &LogicalPlan) -> Option<&LogicalPlan> {
    let input = match plan {
        LogicalPlan::Filter(filter) => &filter.input,
        LogicalPlan::Projection(projection) => &projection.input,
        LogicalPlan::SubqueryAlias(alias) => &alias.input,
        _ => return None,
    };
    is_movable(plan).then_some(input.as_ref())
}

fn is_movable(plan: &LogicalPlan) -> bool {
    let visit = |expr: &Expr| {
        let has_subquery =
            matches!(expr, Expr::Exists(_) | Expr::InSubquery(_) | Expr::ScalarSubquery(_));
        let is_fixed = has_subquery || expr.is_volatile_node();
        Ok(if is_fixed { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    plan.apply_expressions(|expr| expr.apply(visit)).is_ok_and(|it| it != TreeNodeRecursion::Stop)
}

impl Collector {
    /// Adds the relations and conditions of a plan, and returns the definitions of its columns.
    fn add(&mut self, plan: &LogicalPlan) -> Option<Vec<Expr>> {
        match plan {
            _ if relation_count(plan) == 1 => self.add_member(plan),
            LogicalPlan::Join(join) => self.add_join(join),
            LogicalPlan::SubqueryAlias(alias) => self.add(&alias.input),
            LogicalPlan::Filter(Filter { predicate, input, .. }) => {
                let columns = self.add(input)?;
                let predicate = self.inline(predicate, input.schema(), &columns)?;
                self.region.conditions.extend(split_conjunction_owned(predicate));
                Some(columns)
            }
            LogicalPlan::Projection(Projection { expr, input, .. }) => {
                let columns = self.add(input)?;
                expr.iter().map(|it| self.inline(it, input.schema(), &columns)).collect()
            }
            _ => None,
        }
    }

    fn add_member(&mut self, plan: &LogicalPlan) -> Option<Vec<Expr>> {
        let alias = format!("__joined_{}", self.region.members.len());
        let leaf = SubqueryAlias::try_new(Arc::new(plan.clone()), alias).ok()?;
        let columns = leaf.schema.iter().map(Expr::from).collect();
        self.region.members.push(Member { leaf, attachment: None });
        Some(columns)
    }

    fn add_join(&mut self, join: &Join) -> Option<Vec<Expr>> {
        use JoinType::{Inner, Left, Right, RightAnti, RightSemi};
        let mut join = join.clone();
        if matches!(join.join_type, Right | RightSemi | RightAnti) {
            std::mem::swap(&mut join.left, &mut join.right);
            join.on.iter_mut().for_each(|(left, right)| std::mem::swap(left, right));
            join.join_type = join.join_type.swap();
            let mut columns = self.add_join(&join)?;
            if join.join_type == Left {
                columns.rotate_left(join.left.schema().fields().len());
            }
            return Some(columns);
        }
        let left = self.add(&join.left)?;
        let is_inner = join.join_type == Inner;
        let right = if is_inner { self.add(&join.right)? } else { self.add_member(&join.right)? };
        for (own, other) in &mut join.on {
            *own = self.inline(own, join.left.schema(), &left).filter(Expr::any_column_refs)?;
            *other = self.inline(other, join.right.schema(), &right)?;
        }
        let both = [left.as_slice(), &right].concat();
        if let Some(filter) = &mut join.filter {
            let schema = join.left.schema().join(join.right.schema()).ok()?;
            *filter = self.inline(filter, &schema, &both)?;
        }
        if !is_inner {
            let columns = if join.join_type == Left { both } else { left };
            join.join_constraint = JoinConstraint::On;
            self.region.members.last_mut()?.attachment = Some(join);
            return Some(columns);
        }
        let operator = match join.null_equality {
            NullEquality::NullEqualsNothing => Operator::Eq,
            NullEquality::NullEqualsNull => Operator::IsNotDistinctFrom,
        };
        let keys = join.on.into_iter().map(|(own, other)| binary_expr(own, operator, other));
        let others = join.filter.into_iter().flat_map(split_conjunction_owned);
        self.region.conditions.extend(keys.chain(others));
        Some(both)
    }

    /// Replaces the columns of `schema` by their definitions.
    fn inline(&mut self, expr: &Expr, schema: &DFSchema, definitions: &[Expr]) -> Option<Expr> {
        let inlined = expr.clone().unalias_nested().data.transform_up(|node| {
            let Expr::Column(column) = &node else { return Ok(Transformed::no(node)) };
            let definition = definitions.get(schema.index_of_column(column)?);
            let Some(definition) = definition.filter(|_| self.inlined_nodes < INLINED_NODES_MAX)
            else {
                return plan_err!("{column} cannot be inlined");
            };
            definition.apply(|part| {
                self.inlined_nodes += usize::from(!std::ptr::eq(part, definition));
                Ok(TreeNodeRecursion::Continue)
            })?;
            Ok(Transformed::yes(definition.clone()))
        });
        inlined.ok().map(|it| it.data)
    }
}
