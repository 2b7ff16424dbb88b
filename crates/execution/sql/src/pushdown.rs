//! Sends the keys that a join has read on one side to the stages on its other side, so that the
//! shards omit rows which cannot match.
//!
//! The sieves travel down the plan in the task context. A recursive query starts its joins again in
//! each round, and each start gets its own.

use std::sync::Arc;

use datafusion::common::{JoinSide, JoinType};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::expressions::Column;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::joins::utils::build_join_schema;
use datafusion::physical_plan::projection::ProjectionExec;

use crate::gather::Gather;
use crate::leaf::Leaf;
use crate::limits::JOIN_SIEVES_MAX;
use crate::relation::Scan;
use crate::session;
use crate::sieve::Sieve;

/// Operators that return the columns of their input unchanged.
const TRANSPARENT: [&str; 5] =
    ["CoalescePartitionsExec", "CooperativeExec", "SortExec", "SortPreservingMergeExec", "Split"];

/// A column that the scan of a stage reads.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scanned {
    stage: usize,
    column: usize,
}

/// The sieves of the joins above an operator, each with the number of its stage.
#[derive(Debug, Default)]
struct Pushed(Vec<(usize, Sieve)>);

/// Returns a context in which the stages also apply each sieve to the columns that come with it.
pub(crate) fn with_sieves(
    context: &TaskContext,
    sieves: impl Iterator<Item = (Sieve, Vec<Scanned>)>,
) -> Arc<TaskContext> {
    let config = context.session_config();
    let mut pushed = config.get_extension::<Pushed>().unwrap_or_default().0.clone();
    for (sieve, columns) in sieves {
        pushed.extend(columns.iter().map(|it| (it.stage, sieve.on(it.column))));
    }
    let config = config.clone().with_extension(Arc::new(Pushed(pushed)));
    session::context_with(config, context.runtime_env())
}

/// Returns the sieves that joins have derived for a stage.
pub(crate) fn sieves_of(context: &TaskContext, stage: usize) -> Vec<Sieve> {
    let pushed = context.session_config().get_extension::<Pushed>().unwrap_or_default();
    let own = pushed.0.iter().filter(|(number, _)| *number == stage);
    own.map(|(_, sieve)| sieve.clone()).take(JOIN_SIEVES_MAX).collect()
}

/// Returns the scanned columns to which a sieve on a column of `plan` can be applied. Discarding
/// rows there changes only those rows of `plan` that would not pass the sieve themselves.
pub(crate) fn trace(plan: &Arc<dyn ExecutionPlan>, column: usize) -> Vec<Scanned> {
    trace_in(plan, column, None)
}

fn trace_in(plan: &Arc<dyn ExecutionPlan>, column: usize, stage: Option<usize>) -> Vec<Scanned> {
    if let Some(Leaf { origin: gather, .. }) = plan.downcast_ref::<Leaf<Gather>>() {
        let inner = |plan| trace_in(plan, column, Some(gather.stage.number()));
        return gather.stage.plan().map(|stage| inner(&stage.plan)).unwrap_or_default();
    }
    if let Some(Leaf { origin: scan, .. }) = plan.downcast_ref::<Leaf<Scan>>() {
        let stage = stage.filter(|_| scan.limit.is_none());
        return stage.map(|stage| Scanned { stage, column }).into_iter().collect();
    }
    // A sieve below a limit would change which rows the limit counts.
    let is_limited = plan.fetch().is_some()
        || plan.downcast_ref::<AggregateExec>().is_some_and(|it| it.limit_options().is_some());
    let Some(source) = source_of(plan, column).filter(|_| !is_limited) else { return Vec::new() };
    let sources = match plan.downcast_ref::<HashJoinExec>() {
        Some(join) => through_join(join, source),
        None => vec![source],
    };
    let children = plan.children();
    let below =
        |(input, column): (usize, usize)| Some(trace_in(children.get(input)?, column, stage));
    sources.into_iter().filter_map(below).flatten().collect()
}

/// Returns the input columns of a join on which a sieve may be applied instead of on `source`.
fn through_join(join: &HashJoinExec, source: (usize, usize)) -> Vec<(usize, usize)> {
    let (input, column) = source;
    // Without its partner, a row of the other input would come back padded with nulls.
    let is_padded = matches!(
        (join.join_type(), input),
        (JoinType::Full, _) | (JoinType::Left, 1) | (JoinType::Right, 0)
    );
    if is_padded {
        return Vec::new();
    }
    // A sieve lets some other rows pass. If those lost their partners and remained, an expression
    // could fail for them before the join above discards them.
    let needs_partner =
        matches!(join.join_type(), JoinType::Inner | JoinType::LeftSemi | JoinType::RightSemi);
    let partners = join.on().iter().filter(|_| needs_partner).filter_map(|keys| {
        let (own, other) = if input == 0 { (&keys.0, &keys.1) } else { (&keys.1, &keys.0) };
        (index_of(own)? == column).then_some((1 - input, index_of(other)?))
    });
    [source].into_iter().chain(partners.take(1)).collect()
}

/// Returns the input, and the column of that input, which an operator passes on as `column`.
pub(crate) fn source_of(plan: &Arc<dyn ExecutionPlan>, column: usize) -> Option<(usize, usize)> {
    let projected = |projection: Option<&[usize]>| match projection {
        Some(projection) => projection.get(column).copied(),
        None => Some(column),
    };
    if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        let (left, right) = (join.left().schema(), join.right().schema());
        let (_, sources) = build_join_schema(&left, &right, join.join_type());
        let source = sources.get(projected(join.projection.as_deref())?)?;
        let input = [JoinSide::Left, JoinSide::Right].iter().position(|it| *it == source.side)?;
        return Some((input, source.index));
    }
    let source = if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        projected(filter.projection().as_deref())
    } else if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        index_of(&projection.expr().get(column)?.expr)
    } else if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        let groups = Some(aggregate.group_expr()).filter(|groups| groups.is_single())?;
        index_of(&groups.expr().get(column)?.0)
    } else {
        TRANSPARENT.contains(&plan.name()).then_some(column)
    };
    Some((0, source?))
}

pub(crate) fn index_of(expr: &Arc<dyn PhysicalExpr>) -> Option<usize> {
    expr.downcast_ref::<Column>().map(Column::index)
}
