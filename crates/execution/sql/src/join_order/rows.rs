//! Estimates the rows and the distinct values of a logical plan from the samples of its scans.

use std::collections::HashMap;

use datafusion::common::DFSchema;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, LogicalPlan, MaterializedCteId, MaterializedCtePlan, Operator,
};

use super::graph::Graph;
use super::region::Region;
use crate::estimate::{FILTER_SELECTIVITY, GENERATED_ROWS};
use crate::statistics::Statistics;

pub(super) struct Estimator<'a> {
    /// Each sample belongs to a scan, or to the topmost filter above one.
    pub(super) samples: Vec<(&'a LogicalPlan, Option<Statistics>)>,
    /// The estimates for the `with` queries whose rows are stored.
    pub(super) stored: HashMap<MaterializedCteId, Statistics>,
}

impl Estimator<'_> {
    pub(super) fn estimate(&self, plan: &LogicalPlan) -> Statistics {
        let mut estimate = self.below(plan, None);
        estimate.rows = estimate.rows.max(1.0);
        estimate.table_rows = estimate.table_rows.max(estimate.rows);
        estimate
    }

    /// `sample` is that of a filter above `plan`, which has measured the filters in between too.
    fn below(&self, plan: &LogicalPlan, sample: Option<&Statistics>) -> Statistics {
        let sample = sample.or_else(|| self.samples.iter().find(|it| it.0 == plan)?.1.as_ref());
        let mut estimate = match plan {
            LogicalPlan::TableScan(_) if let Some(sample) = sample => sample.clone(),
            LogicalPlan::SubqueryAlias(alias) => self.below(&alias.input, sample),
            LogicalPlan::Projection(it) => {
                projected(&self.below(&it.input, sample), &it.expr, it.input.schema())
            }
            LogicalPlan::Filter(filter) => {
                let mut input = self.below(&filter.input, sample);
                input.rows *= if sample.is_some() { 1.0 } else { FILTER_SELECTIVITY };
                narrow(&mut input, &filter.predicate, plan.schema());
                input
            }
            LogicalPlan::Aggregate(it) => {
                let keys = projected(&self.estimate(&it.input), &it.group_expr, it.input.schema());
                let table_rows = keys.table_rows.min(keys.distinct.iter().product());
                Statistics { rows: keys.rows.min(table_rows), table_rows, ..keys }
            }
            LogicalPlan::Join(_) if let Some(region) = Region::of(plan) => {
                let graph = Graph::new(region.members, region.conditions, self);
                let distinct = region.outputs.iter().map(|it| graph.distinct(it)).collect();
                Statistics { distinct, ..Statistics::of_rows(graph.rows(graph.all())) }
            }
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(it)) => {
                self.estimate(&it.continuation)
            }
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(it))
                if let Some(stored) = self.stored.get(&it.id) =>
            {
                stored.clone()
            }
            LogicalPlan::Values(values) => Statistics::of_rows(values.values.len() as f64),
            LogicalPlan::EmptyRelation(_) => Statistics::of_rows(1.0),
            _ => match plan.inputs().as_slice() {
                [] => Statistics::of_rows(GENERATED_ROWS),
                [input] if !matches!(plan, LogicalPlan::Unnest(_)) => self.estimate(input),
                all => Statistics::of_rows(all.iter().map(|it| self.estimate(it).rows).sum()),
            },
        };
        if let Ok(Some(limit)) = plan.fetch() {
            estimate.rows = estimate.rows.min(limit as f64);
        }
        estimate
    }
}

fn projected(input: &Statistics, exprs: &[Expr], schema: &DFSchema) -> Statistics {
    let distinct = exprs.iter().map(|expr| {
        let columns = expr.column_refs().into_iter().map(|it| schema.maybe_index_of_column(it));
        let values = columns.map(|at| at.map_or(input.table_rows, |at| input.distinct_in(at)));
        values.fold(1.0, f64::max)
    });
    let sources = Vec::from_iter(exprs.iter().map(|expr| match expr {
        Expr::Alias(alias) => position(&alias.expr, schema),
        expr => position(expr, schema),
    }));
    let kept = |column: &usize| sources.iter().position(|source| *source == Some(*column));
    let keys = input.keys.iter().filter_map(|key| key.iter().map(kept).collect()).collect();
    Statistics {
        rows: input.rows,
        table_rows: input.table_rows,
        distinct: distinct.collect(),
        keys,
    }
}

/// Bounds the values of the columns that a filter equates with constants. A join on such a column
/// would otherwise seem as selective as it is without the filter.
fn narrow(input: &mut Statistics, predicate: &Expr, schema: &DFSchema) {
    for condition in split_conjunction(predicate) {
        let (operand, values) = match condition {
            Expr::InList(it) if !it.negated => (&it.expr, it.list.len()),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
                if !right.any_column_refs() =>
            {
                (left, 1)
            }
            _ => continue,
        };
        if let Some(known) = position(operand, schema).and_then(|at| input.distinct.get_mut(at)) {
            *known = known.min(values as f64);
        }
    }
}

pub(super) fn position(expr: &Expr, schema: &DFSchema) -> Option<usize> {
    schema.maybe_index_of_column(expr.try_as_col()?)
}
