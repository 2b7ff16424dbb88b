//! Estimates the number of rows that a part of a plan returns, so that a join can hold the smaller
//! of its inputs in memory.
//!
//! The estimates are made on the node that received the query, when the join starts. They therefore
//! include the filters that other joins have derived by then.

use std::sync::Arc;

use datafusion::common::JoinType;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::expressions::Column;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec};
use futures::future::{BoxFuture, try_join_all};
use serde::{Deserialize, Serialize};

use crate::gather::Gather;
use crate::leaf::Leaf;
use crate::pushdown::source_of;
use crate::statistics::distinct::Distinct;

/// The share of the rows that is assumed to pass a filter which does not run on the shards.
pub(crate) const FILTER_SELECTIVITY: f64 = 0.2;
/// The number of rows that is assumed for each group of an aggregation.
const ROWS_PER_GROUP: f64 = 4.0;
/// The number of rows that is assumed for a series or a list of values.
pub(crate) const GENERATED_ROWS: f64 = 1_000.0;
/// A shard that could not count all its rows in time is assumed to have this many times more.
const UNCOUNTED_FACTOR: u64 = 4;

/// What a sample measures. Each kind includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Sampling {
    /// The number of rows.
    Rows,
    /// The share of the rows that passes the filters.
    Filters,
    /// The distinct values of the scanned columns, before the filters.
    Values,
}

/// What a shard reports about the rows of a stage.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// The rows in the stage's key ranges.
    pub(crate) counted: u64,
    /// Whether all of them were counted.
    pub(crate) is_complete: bool,
    /// The rows that were given to the filters, and those that passed.
    pub(crate) examined: u64,
    pub(crate) passed: u64,
    /// For the first columns of the scan, in a sample of [`Sampling::Values`].
    pub(crate) distinct: Vec<Distinct>,
}

/// The estimated number of rows that a stage reads, and of those that pass its filters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    pub(crate) read: f64,
    pub(crate) passing: f64,
}

impl Size {
    /// Extrapolates from the samples of some of the shards.
    pub(crate) fn of(samples: &[Sample], shards: usize) -> Self {
        let sum = |of: fn(&Sample) -> u64| samples.iter().map(|it| of(it) as f64).sum::<f64>();
        let counted = sum(|it| it.counted * if it.is_complete { 1 } else { UNCOUNTED_FACTOR });
        let read = counted * shards as f64 / samples.len() as f64;
        Self { read, passing: read * (sum(|it| it.passed) + 1.0) / (sum(|it| it.examined) + 1.0) }
    }

    pub(crate) const fn of_keys(count: usize) -> Self {
        Self { read: count as f64, passing: count as f64 }
    }
}

/// The estimate for an operator.
pub(crate) struct Estimate {
    pub(crate) rows: f64,
    /// For each column, the number of rows of the smallest table that its values come from or were
    /// joined with. If that table has the column as its key, this is the number of distinct values.
    domains: Vec<f64>,
    /// The rows of the largest table below the operator.
    table_rows: f64,
}

/// Returns `Err` if the size of a table is not known.
pub(crate) fn estimate<'a>(
    plan: &'a Arc<dyn ExecutionPlan>,
    context: &'a TaskContext,
) -> BoxFuture<'a, Result<Estimate, ()>> {
    Box::pin(async move {
        let columns = plan.schema().fields().len();
        if let Some(Leaf { origin: gather, .. }) = plan.downcast_ref::<Leaf<Gather>>() {
            let Size { read, passing } = gather.size(context).await.ok_or(())?;
            let limit = gather.stage.plan().ok().and_then(|stage| stage.plan.fetch());
            let rows = limit.map_or(passing, |limit| passing.min(limit as f64));
            return Ok(Estimate { rows, domains: vec![read; columns], table_rows: read });
        }
        let inputs = plan.children().into_iter().map(|child| estimate(child, context));
        let mut inputs = try_join_all(inputs.collect::<Vec<_>>()).await?;
        let rows = rows_of(plan, &mut inputs);
        let rows = plan.fetch().map_or(rows, |limit| rows.min(limit as f64));
        let widest = inputs.iter().flat_map(|input| &input.domains).fold(rows, |a, b| a.max(*b));
        let domain = |column| {
            let (input, column) = source_of(plan, column)?;
            inputs.get(input)?.domains.get(column).copied()
        };
        Ok(Estimate {
            rows,
            domains: (0..columns).map(|it| domain(it).unwrap_or(widest)).collect(),
            table_rows: inputs.iter().map(|input| input.table_rows).fold(0.0, f64::max),
        })
    })
}

fn rows_of(plan: &Arc<dyn ExecutionPlan>, inputs: &mut [Estimate]) -> f64 {
    match inputs {
        [] => GENERATED_ROWS,
        [left, right] if let Some(join) = plan.downcast_ref::<HashJoinExec>() => {
            // Several keys together usually refer to the rows of the smaller table.
            let combinations = left.table_rows.min(right.table_rows);
            let mut distinct = 1.0_f64;
            for (left_key, right_key) in join.on() {
                let domain = left.domain_of(left_key).min(right.domain_of(right_key));
                left.narrow(left_key, domain);
                right.narrow(right_key, domain);
                distinct = (distinct * domain).min(combinations).max(distinct).max(domain);
            }
            joined(*join.join_type(), left.rows, right.rows, 1.0 / distinct)
        }
        [left, right] if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>() => {
            joined(*join.join_type(), left.rows, right.rows, FILTER_SELECTIVITY)
        }
        [left, right] if plan.is::<CrossJoinExec>() => left.rows * right.rows,
        [input] if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() => {
            match aggregate.mode() {
                _ if aggregate.group_expr().expr().is_empty() => 1.0,
                AggregateMode::Partial => input.rows,
                _ => input.rows / ROWS_PER_GROUP,
            }
        }
        [input] if plan.is::<FilterExec>() => input.rows * FILTER_SELECTIVITY,
        inputs => inputs.iter().map(|input| input.rows).sum(),
    }
}

/// Returns the rows of a join in which this share of all pairs matches.
fn joined(join_type: JoinType, left: f64, right: f64, selectivity: f64) -> f64 {
    let pairs = left * right * selectivity;
    match join_type {
        JoinType::Inner => pairs,
        JoinType::Left => pairs.max(left),
        JoinType::Right => pairs.max(right),
        JoinType::Full => pairs.max(left).max(right),
        JoinType::LeftSemi => pairs.min(left),
        JoinType::RightSemi => pairs.min(right),
        JoinType::LeftAnti | JoinType::LeftMark => left,
        JoinType::RightAnti | JoinType::RightMark => right,
    }
}

impl Estimate {
    fn domain_of(&self, key: &Arc<dyn PhysicalExpr>) -> f64 {
        let known = key.downcast_ref::<Column>().and_then(|key| self.domains.get(key.index()));
        known.copied().unwrap_or(self.rows)
    }

    fn narrow(&mut self, key: &Arc<dyn PhysicalExpr>, domain: f64) {
        let known = key.downcast_ref::<Column>().and_then(|key| self.domains.get_mut(key.index()));
        known.into_iter().for_each(|known| *known = domain);
    }
}
