//! Decides which parts of a plan run on the shards.
//!
//! A stage consists of the operators above a scan that process one row at a time, plus at most one
//! operator whose partial results can be combined: the first phase of an aggregation, or of a sort
//! with a limit. DataFusion plans these phases for scans with several partitions, and the plan is
//! cut at the exchange that it places above them. If a [`Fragment`] cannot express an operator, the
//! plan is cut below it.

use std::iter::successors;
use std::sync::Arc;

use breccia_functions::Modules;
use breccia_lookup::limits::LOOKUP_KEY_BYTES_MAX;
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::Result;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::expressions::Column;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions};

use crate::fragment::Fragment;
use crate::leaf::Leaf;
use crate::limits::{LOOKUP_ENTRIES_MAX, ROWS_AT_ONCE_MAX};
use crate::lookup::selection;
use crate::ranges::{self, KeySet};
use crate::relation::Scan;
use crate::sieve::Sieve;
use crate::typed::{KeyLimit, PrimaryKey};
use crate::view::View;

/// A part of a plan that runs at the shards.
#[derive(Debug, Clone)]
pub(crate) struct StagePlan {
    /// The operators, with a [`Scan`] as their only leaf.
    pub(crate) plan: Arc<dyn ExecutionPlan>,
    pub(crate) scan: Scan,
    /// The keys that can pass its filters.
    pub(crate) keys: Arc<KeySet>,
    /// The limit of a sort by the primary key.
    pub(crate) key_limit: Option<KeyLimit>,
    /// The conditions of the filter directly above the scan that compare columns with constants.
    pub(crate) sieves: Vec<Sieve>,
    /// The columns that the scan reads.
    pub(crate) scanned: SchemaRef,
    pub(crate) kind: Kind,
}

/// How the partial results of a stage are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Rows, which are concatenated.
    Rows {
        /// The maximum number of rows, if there is a limit.
        fetch: Option<usize>,
    },
    /// States of an aggregation: merged by group.
    Aggregate,
    /// The top rows of a sort, which are sorted again and truncated.
    Best,
}

impl StagePlan {
    /// Whether the shards read only listed keys. In a service's table, they can get only one.
    pub(crate) fn gets_keys(&self) -> bool {
        self.keys.are_single_keys()
            && (self.scan.has_plain_keys() || self.scan.keys.only_key().is_some())
    }

    /// Returns the stage whose topmost operator is `plan`, if there is one. It reads all keys.
    pub(crate) fn of(plan: &Arc<dyn ExecutionPlan>) -> Option<Self> {
        let (kind, rows) = if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
            (*aggregate.mode() == AggregateMode::Partial)
                .then_some((Kind::Aggregate, aggregate.input()))?
        } else if let Some(sort) = plan.downcast_ref::<SortExec>() {
            let is_half = sort.preserve_partitioning() && sort.fetch().is_some();
            is_half.then_some((Kind::Best, sort.input()))?
        } else if let Some(limit) = plan.downcast_ref::<LocalLimitExec>() {
            (Kind::Rows { fetch: Some(limit.fetch()) }, limit.input())
        } else {
            (Kind::Rows { fetch: plan.fetch() }, plan)
        };
        let leaf = scan_below(rows)?;
        let operators = successors(Some(rows), |plan| plan.children().pop());
        let lowest =
            operators.filter(|it| it.is::<FilterExec>() || it.is::<ProjectionExec>()).last();
        let filter = lowest.and_then(|lowest| lowest.downcast_ref::<FilterExec>());
        Some(Self {
            plan: Arc::clone(plan),
            scan: leaf.origin.clone(),
            keys: Arc::new(KeySet::all()),
            key_limit: None,
            sieves: filter.map(|it| Sieve::of_predicate(it.predicate())).unwrap_or_default(),
            scanned: leaf.schema(),
            kind,
        })
    }

    /// Restricts the stage to the keys that can pass its filters, and those of the gateway `above` it.
    pub(crate) fn with_keys(mut self, above: Option<&KeySet>) -> Self {
        let own = || ranges::of_stage(&self.plan, &self.scan);
        self.keys = Arc::new(above.map_or_else(own, KeySet::clone));
        self.use_primary_key();
        self
    }

    /// Narrows the keys by the conditions on the primary key of a typed table.
    fn use_primary_key(&mut self) {
        let Some(key) = self.scan.typed.as_deref().and_then(PrimaryKey::of) else { return };
        let (condition, top) = selection(self);
        let is_sorted = self.kind == Kind::Best && self.scan.view == View::Present;
        let top = top.filter(|top| is_sorted && top.rows <= LOOKUP_ENTRIES_MAX);
        if let Some(access) = key.access(&condition, top.as_ref(), LOOKUP_KEY_BYTES_MAX) {
            self.keys = Arc::new(self.keys.and(&access.keys));
            self.key_limit = access.limit;
        }
    }

    /// Whether the stage returns rows, and may return many.
    pub(crate) fn may_be_many_rows(&self) -> bool {
        match self.kind {
            Kind::Rows { fetch } => fetch.is_none_or(|fetch| fetch > ROWS_AT_ONCE_MAX),
            Kind::Aggregate | Kind::Best => false,
        }
    }

    /// Whether the stage is an aggregation whose result grows with the number of groups.
    pub(crate) fn has_groups(&self) -> bool {
        let aggregate = self.plan.downcast_ref::<AggregateExec>();
        aggregate.is_some_and(|aggregate| !aggregate.group_expr().expr().is_empty())
    }

    /// Whether the stage computes text or other variable-length values.
    pub(crate) fn may_lengthen_rows(&self) -> bool {
        let operators = successors(Some(&self.plan), |plan| plan.children().pop());
        operators.filter_map(|plan| plan.downcast_ref::<ProjectionExec>()).any(|projection| {
            let schema = projection.schema();
            let mut columns = projection.expr().iter().zip(schema.fields());
            let is_short = |of: &DataType| {
                of.is_primitive() || matches!(of, DataType::Boolean | DataType::Null)
            };
            columns.any(|(made, field)| !made.expr.is::<Column>() && !is_short(field.data_type()))
        })
    }

    /// The columns that the scan reads.
    pub(crate) fn scanned(&self) -> SchemaRef {
        Arc::clone(&self.scanned)
    }

    /// The stage's operators over another leaf, with batches of at most `batch_rows` rows.
    pub(crate) fn over(
        &self,
        leaf: &Arc<dyn ExecutionPlan>,
        batch_rows: usize,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        with_leaf(&self.plan, leaf, batch_rows)
    }

    /// The operators that process one row at a time, over another leaf.
    pub(crate) fn rows_over(
        &self,
        leaf: &Arc<dyn ExecutionPlan>,
        batch_rows: usize,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let below = self.plan.children().pop().filter(|_| !matches!(self.kind, Kind::Rows { .. }));
        with_leaf(below.unwrap_or(&self.plan), leaf, batch_rows)
    }

    /// The topmost operator over another leaf.
    pub(crate) fn top_over(&self, leaf: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        independent(with_children(&self.plan, vec![leaf])?)
    }
}

/// Returns the operator that replaces a stage.
type OnStage<'a> = dyn FnMut(StagePlan, Fragment) -> Result<Arc<dyn ExecutionPlan>> + 'a;

/// Extracts the stages of a plan from left to right, and replaces each with the result of
/// `on_stage`. `keys` are those that can pass the filters directly above the plan.
pub(crate) fn cut(
    plan: &Arc<dyn ExecutionPlan>,
    keys: Option<&KeySet>,
    modules: &Arc<Modules>,
    on_stage: &mut OnStage<'_>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let children = plan.children();
    let mut narrowed = None;
    if let Some(stage) = StagePlan::of(plan).map(|stage| stage.with_keys(keys)) {
        match Fragment::of(&stage, modules) {
            Ok(fragment) => return on_stage(stage, fragment),
            Err(error) if children.is_empty() => return Err(error.into()),
            Err(error) => tracing::debug!(%error, operator = plan.name(), "runs on the gateway"),
        }
        // The user may be allowed to read only these keys.
        narrowed = Some(stage.keys);
    }
    if children.is_empty() {
        return Ok(Arc::clone(plan));
    }
    let children = children.into_iter().map(|it| cut(it, narrowed.as_deref(), modules, on_stage));
    with_children(plan, children.collect::<Result<_>>()?)
}

/// The scan below operators that look at one row at a time.
fn scan_below(plan: &Arc<dyn ExecutionPlan>) -> Option<&Leaf<Scan>> {
    if let Some(scan) = plan.downcast_ref() {
        return Some(scan);
    }
    let looks_at_rows =
        plan.is::<FilterExec>() || plan.is::<ProjectionExec>() || plan.is::<CooperativeExec>();
    match plan.children().as_slice() {
        [child] if looks_at_rows => scan_below(child),
        _ => None,
    }
}

/// Copies a chain of operators onto another leaf, with batches of at most `batch_rows` rows.
pub(crate) fn with_leaf(
    plan: &Arc<dyn ExecutionPlan>,
    leaf: &Arc<dyn ExecutionPlan>,
    batch_rows: usize,
) -> Result<Arc<dyn ExecutionPlan>> {
    let Some(child) = plan.children().pop() else { return Ok(Arc::clone(leaf)) };
    let plan = independent(with_children(plan, vec![with_leaf(child, leaf, batch_rows)?])?)?;
    // A filter gathers the rows that pass it into batches of its own.
    match plan.downcast_ref::<FilterExec>().filter(|filter| filter.batch_size() > batch_rows) {
        Some(filter) => Ok(Arc::new(filter.with_batch_size(batch_rows)?)),
        None => Ok(plan),
    }
}

/// Returns a copy of an operator that shares no state with its other copies.
fn independent(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    match plan.downcast_ref::<SortExec>() {
        // A sort with a limit has a filter that omits rows below its top rows. Copies share that
        // filter even after `reset_state`, so one shard would omit rows because of another.
        Some(sort) => Arc::new(sort.with_fetch(None).with_fetch(sort.fetch())).reset_state(),
        None => plan.reset_state(),
    }
}

fn with_children(
    plan: &Arc<dyn ExecutionPlan>,
    children: Vec<Arc<dyn ExecutionPlan>>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let recompute = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
    Arc::clone(plan).replace_children(children, recompute)
}
