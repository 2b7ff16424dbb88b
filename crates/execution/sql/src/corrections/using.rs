//! The shared columns of `JOIN … USING` and `NATURAL JOIN`.
//!
//! DataFusion has no merged column. It resolves a bare name to the first of the joined columns, and
//! `*` to the one whose table sorts first, although an outer join may have padded it with nulls.
//! This module adds a merged column that both rules choose.

use std::ops::ControlFlow;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, JoinType, Result, TableReference};
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{Expr, Join, LogicalPlan, Projection};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    self, Ident, JoinConstraint, JoinOperator, Query, Select, SelectItem, TableAlias, TableFactor,
    TableWithJoins, VisitorMut,
};

use crate::corrections::duplicates::normalized;
use crate::walk::walk;

/// The table of the merged columns. Its name sorts before those of real tables.
const MERGED: &str = "#using";

/// Marks the joins that need merged columns, for [`MergeColumns`].
pub(crate) fn mark_joins(statement: &mut Statement) {
    if let Statement::Statement(statement) = statement {
        let _: ControlFlow<()> = walk(statement, &mut Joins);
    }
}

struct Joins;

impl VisitorMut for Joins {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let has_wildcard = select.projection.iter().any(|it| matches!(it, SelectItem::Wildcard(_)));
        for tables in &mut select.from {
            let mut marked = tables.clone();
            let joins = mark(&mut marked);
            let names = joins.iter().flat_map(|(_, names)| names.clone()).collect();
            let mut bare = BareNames { names, depth: 0, is_found: false };
            walk(&mut select.selection, &mut bare)?;
            let is_padded = |(kind, _): &(JoinType, _)| match kind {
                JoinType::Inner => false,
                JoinType::Left => has_wildcard,
                _ => true,
            };
            if bare.is_found || joins.iter().any(is_padded) {
                *tables = marked;
            }
        }
        ControlFlow::Continue(())
    }
}

/// Parenthesizes each join with shared columns, and returns its type and the names that it lists.
fn mark(tables: &mut TableWithJoins) -> Vec<(JoinType, Vec<String>)> {
    let nested = |table: &mut TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, alias: None } => mark(table_with_joins),
        _ => Vec::new(),
    };
    let mut found = nested(&mut tables.relation);
    for mut join in std::mem::take(&mut tables.joins) {
        found.extend(nested(&mut join.relation));
        let shared = shared_columns(&join.join_operator);
        tables.joins.push(join);
        if let Some(shared) = shared {
            found.push(shared);
            let alias = TableAlias {
                explicit: true,
                name: Ident::new(MERGED),
                columns: Vec::new(),
                at: None,
            };
            let table_with_joins = Box::new(tables.clone());
            tables.relation = TableFactor::NestedJoin { table_with_joins, alias: Some(alias) };
            tables.joins.clear();
        }
    }
    found
}

fn shared_columns(join: &JoinOperator) -> Option<(JoinType, Vec<String>)> {
    let (kind, constraint) = match join {
        JoinOperator::Join(it) | JoinOperator::Inner(it) => (JoinType::Inner, it),
        JoinOperator::Left(it) | JoinOperator::LeftOuter(it) => (JoinType::Left, it),
        JoinOperator::Right(it) | JoinOperator::RightOuter(it) => (JoinType::Right, it),
        JoinOperator::FullOuter(it) => (JoinType::Full, it),
        _ => return None,
    };
    match constraint {
        JoinConstraint::Using(names) => {
            let names = names.iter().filter_map(|name| name.0.last()?.as_ident());
            Some((kind, names.map(normalized).collect()))
        }
        JoinConstraint::Natural => Some((kind, Vec::new())),
        _ => None,
    }
}

/// Qualifies the shared columns in a `WHERE` clause, where DataFusion finds them ambiguous.
struct BareNames {
    names: Vec<String>,
    /// The number of subqueries around the current expression.
    depth: usize,
    is_found: bool,
}

impl VisitorMut for BareNames {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        if let ast::Expr::Identifier(name) = expr
            && self.depth == 0
            && self.names.contains(&normalized(name))
        {
            *expr = ast::Expr::CompoundIdentifier(vec![Ident::new(MERGED), name.clone()]);
            self.is_found = true;
        }
        ControlFlow::Continue(())
    }
}

/// Plans the marked joins. The finished plan must pass through [`remove_marks`].
#[derive(Debug)]
pub(crate) struct MergeColumns;

impl RelationPlanner for MergeColumns {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if let TableFactor::NestedJoin { alias, .. } = &mut table
            && alias.take_if(|alias| alias.name.value == MERGED).is_some()
        {
            let plan = match context.plan(table)? {
                LogicalPlan::Join(join) => merge(join)?,
                other => other,
            };
            return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))));
        }
        Ok(RelationPlanning::Original(Box::new(table)))
    }
}

fn merge(mut join: Join) -> Result<LogicalPlan> {
    let (keys, mut exprs) = (join.on.clone(), Vec::new());
    for column in join.schema.columns() {
        let is_named = |key: &Expr| key.try_as_col().is_some_and(|it| it.name == column.name);
        let merged = Expr::Column(Column::new(Some(TableReference::bare(MERGED)), &column.name));
        let own = Expr::Column(column.clone());
        let Some((left, right)) = keys.iter().find(|(left, _)| is_named(left)).cloned() else {
            exprs.push(own);
            continue;
        };
        if own == left {
            let value = match join.join_type {
                JoinType::Full => coalesce(vec![left, right]),
                JoinType::Right => right,
                _ => left,
            };
            exprs.push(value.alias_qualified(Some(TableReference::bare(MERGED)), column.name));
        }
        // DataFusion treats columns as one if they are among the keys of the same join.
        join.on.extend([&merged, &own].map(|it| (it.clone(), it.clone())));
        if own != merged {
            exprs.push(own);
        }
    }
    Projection::try_new(exprs, LogicalPlan::Join(join).into()).map(LogicalPlan::Projection)
}

/// Removes the join keys that served only to resolve names.
pub(crate) fn remove_marks(plan: LogicalPlan) -> Result<LogicalPlan> {
    let remove = |mut node| {
        if let LogicalPlan::Join(join) = &mut node {
            join.on.retain(|(left, right)| left != right);
        }
        Ok(Transformed::yes(node))
    };
    plan.transform_up_with_subqueries(remove).data()
}
