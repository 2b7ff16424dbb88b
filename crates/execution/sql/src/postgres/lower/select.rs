//! Builds the chain of operators for a [`Select`].

use std::collections::HashSet;
use std::sync::Arc;

use breccia_postgres_dialect::translate::algebra::{Operator, Select, Term};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{Column, Result, TableReference, UnnestOptions};
use datafusion::logical_expr::utils::{conjunction, find_aggregate_exprs, find_window_exprs};
use datafusion::logical_expr::{
    Expr, GroupingSet, LogicalPlan, LogicalPlanBuilder, MaterializedCte, MaterializedCteId,
    MaterializedCtePlan, MaterializedCteScan, Projection, Sort, SortExpr, ident, lit,
};

use super::{Lowering, name_of};
use crate::expansion;

impl<'a> Lowering<'a> {
    pub(super) fn select(&mut self, select: &'a Select) -> Result<LogicalPlan> {
        let mut stored = Vec::new();
        for (number, query) in &select.with {
            let name = name_of(*number);
            let rows = LogicalPlanBuilder::from(self.plan(query)?);
            let mut reader = rows.alias(TableReference::bare(&*name))?.build()?;
            // A query that reads outer columns has other rows for each outer row.
            if self.translation.stored.contains(number) {
                expansion::check(&reader)?;
                if reader.all_out_ref_exprs().is_empty() {
                    let id = MaterializedCteId::next();
                    let scan =
                        MaterializedCteScan::new(id, name.clone(), Arc::clone(reader.schema()));
                    stored.push((id, name, Arc::new(reader)));
                    reader = LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan));
                }
            }
            self.readers.insert(*number, reader);
        }
        let mut plan = self.outputs(select)?;
        if select.limit.or(select.offset).is_some() {
            let rows = LogicalPlanBuilder::from(plan);
            plan = rows.limit_by_expr(select.offset.map(lit), select.limit.map(lit))?.build()?;
        }
        for (id, name, rows) in stored.into_iter().rev() {
            let both = MaterializedCte::try_new(id, name, rows, Arc::new(plan))?;
            plan = LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(both));
        }
        Ok(plan)
    }

    /// Returns the rows of a select before its limit.
    fn outputs(&mut self, select: &'a Select) -> Result<LogicalPlan> {
        let mut rows = LogicalPlanBuilder::from(self.plan(&select.from)?);
        let input = Arc::clone(rows.schema());
        self.add_connectives(select.filters.len())?;
        if let Some(condition) = conjunction(self.exprs(&select.filters, &input)?) {
            rows = rows.filter(condition)?;
        }
        let mut items = Vec::new();
        let mut lists = Vec::new();
        for (term, name) in &select.items {
            if matches!(term, Term::Apply(Operator::Unnest, _)) {
                lists.extend(name.iter().map(Column::from_name));
            }
            items.push(name.iter().fold(self.expr(term, &input)?, Expr::alias));
        }
        let sets = select.sets.iter().map(|set| self.exprs(set, &input)).collect::<Result<_>>()?;
        let having = select.having.as_ref().map(|it| self.expr(it, &input)).transpose()?;
        let rows = windows(groups(rows, sets, having, &mut items)?.build()?, &mut items)?;
        let plan = sorted(rows, items, self.sort_keys(&select.order, &input)?)?;
        if lists.is_empty() {
            return Ok(plan);
        }
        LogicalPlanBuilder::from(plan)
            .unnest_columns_with_options(lists, UnnestOptions::new())?
            .build()
    }
}

/// Adds the aggregation, if there is one, and makes the items read its columns.
fn groups(
    rows: LogicalPlanBuilder,
    sets: Vec<Vec<Expr>>,
    mut having: Option<Expr>,
    items: &mut [Expr],
) -> Result<LogicalPlanBuilder> {
    let calls = with_unique_names(find_aggregate_exprs(items.iter().chain(&having)));
    if sets.is_empty() && calls.is_empty() {
        return Ok(rows);
    }
    let keys = match <[_; 1]>::try_from(sets) {
        Ok([keys]) => keys,
        Err(sets) if sets.is_empty() => Vec::new(),
        Err(sets) => vec![Expr::GroupingSet(GroupingSet::GroupingSets(sets))],
    };
    let computed = keys.iter().filter(|key| !matches!(key, Expr::Column(_))).chain(&calls);
    read_results(items.iter_mut().chain(&mut having), &Vec::from_iter(computed))?;
    having.into_iter().try_fold(rows.aggregate(keys, calls)?, LogicalPlanBuilder::filter)
}

/// Adds the windows, if there are any, and makes the items read their columns.
fn windows(rows: LogicalPlan, items: &mut [Expr]) -> Result<LogicalPlan> {
    let calls = with_unique_names(find_window_exprs(items.iter()));
    read_results(items.iter_mut(), &Vec::from_iter(&calls))?;
    LogicalPlanBuilder::window_plan(rows, calls)
}

/// The name of a call omits its casts, so it can be that of another call. Only such calls get
/// aliases, which would hide the others from some of the optimizer's rules.
fn with_unique_names(calls: Vec<Expr>) -> Vec<Expr> {
    let mut names = HashSet::new();
    let named = calls.into_iter().enumerate().map(|(at, call)| {
        let name = call.schema_name().to_string();
        if names.insert(name.clone()) { call } else { call.alias(format!("{name} {at}")) }
    });
    named.collect()
}

/// Replaces the expressions that an operator has computed with its columns.
fn read_results<'e>(exprs: impl Iterator<Item = &'e mut Expr>, results: &[&Expr]) -> Result<()> {
    let replace = |part: Expr| {
        Ok(match results.iter().find(|result| *unaliased(result) == part) {
            Some(result) => Transformed::yes(ident(result.qualified_name().1)),
            None => Transformed::no(part),
        })
    };
    for expr in exprs.filter(|_| !results.is_empty()) {
        *expr = std::mem::take(expr).transform_down(replace).data()?;
    }
    Ok(())
}

/// Projects the items, and sorts the rows. The projection comes first, so that the shards send
/// only the items and the columns of the keys.
fn sorted(rows: LogicalPlan, mut items: Vec<Expr>, mut keys: Vec<SortExpr>) -> Result<LogicalPlan> {
    let width = items.len();
    let mut carry = |part: Expr| {
        if !matches!(part, Expr::Column(_)) {
            return Ok(Transformed::no(part));
        }
        let item = items.iter().find(|item| *unaliased(item) == part);
        let Some((table, name)) = item.map(Expr::qualified_name) else {
            items.push(part.clone());
            return Ok(Transformed::no(part));
        };
        Ok(Transformed::yes(Expr::Column(Column::new(table, name))))
    };
    for key in &mut keys {
        key.expr = std::mem::take(&mut key.expr).transform_up(&mut carry).data()?;
    }
    let mut plan = LogicalPlan::Projection(Projection::try_new(items, Arc::new(rows))?);
    if !keys.is_empty() {
        plan = LogicalPlan::Sort(Sort { expr: keys, input: Arc::new(plan), fetch: None });
    }
    if plan.schema().fields().len() == width {
        return Ok(plan);
    }
    let outputs = plan.schema().iter().take(width).map(Expr::from).collect();
    Projection::try_new(outputs, Arc::new(plan)).map(LogicalPlan::Projection)
}

fn unaliased(expr: &Expr) -> &Expr {
    if let Expr::Alias(alias) = expr { &alias.expr } else { expr }
}
