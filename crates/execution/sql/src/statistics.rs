//! Samples the scans of a query, so that its joins can be ordered.
//!
//! A sample covers only the keys that its scan reads. A query gets it, even from the `cache`, only
//! if its user may read all those keys.

pub(crate) mod cache;
pub(crate) mod distinct;

use std::sync::Arc;
use std::time::Instant;

use breccia_functions::Modules;
use breccia_schema::KeyCodec;
use breccia_types::Partition;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Result, not_impl_err};
use datafusion::datasource::source_as_provider;
use datafusion::execution::SessionState;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::physical_expr::create_physical_expr;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::{ExecutionPlan, displayable};
use futures::future::join_all;
use sha2::{Digest, Sha256};

use self::cache::{Cache, Key};
use self::distinct::Distinct;
use crate::cut::StagePlan;
use crate::estimate::{Sampling, Size};
use crate::gather::Gatherer;
use crate::memory::Account;
use crate::postgres::ProgramFunction;
use crate::relation::{KEY, Relation, Scan};
use crate::stage::Stage;
use crate::view::View;

/// The rows that are assumed for a table whose sample has failed.
const UNSAMPLED_ROWS: f64 = 100_000.0;

/// The estimates for a scan, or for another part of a plan.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Statistics {
    pub(crate) rows: f64,
    /// The rows before any filter.
    pub(crate) table_rows: f64,
    /// The distinct values among those rows, for the first columns.
    pub(crate) distinct: Vec<f64>,
    /// The sets of columns that identify a row.
    pub(crate) keys: Vec<Vec<usize>>,
}

/// The means by which a query takes samples. It is an extension of the query's session.
pub(crate) struct Sampler {
    pub(crate) gatherer: Arc<Gatherer>,
    pub(crate) account: Arc<Account>,
    pub(crate) modules: Arc<Modules>,
}

impl Statistics {
    pub(crate) const fn of_rows(rows: f64) -> Self {
        Self { rows, table_rows: rows, distinct: Vec::new(), keys: Vec::new() }
    }

    pub(crate) fn distinct_in(&self, column: usize) -> f64 {
        self.distinct.get(column).copied().unwrap_or(self.table_rows).max(1.0)
    }

    /// Adds the keys of a table, and lets each key of one column override the sample.
    fn with_keys(mut self, scan: &Scan) -> Self {
        let position = |name: &String| scan.sources.iter().position(|it| it.name() == name);
        self.keys =
            keys_of(scan).iter().filter_map(|it| it.iter().map(position).collect()).collect();
        for (column, distinct) in self.distinct.iter_mut().enumerate() {
            if self.keys.contains(&vec![column]) {
                *distinct = self.table_rows;
            }
        }
        self
    }
}

/// The sets of columns that identify a row. Nothing enforces the template of an untyped table, so
/// they serve only estimates.
pub(crate) fn keys_of(scan: &Scan) -> Vec<Vec<String>> {
    if matches!(scan.view, View::Versions | View::Members(_)) {
        return Vec::new();
    }
    let mut keys = vec![vec![KEY.to_owned()]];
    if let Some(schema) = &scan.typed {
        let codec = KeyCodec::new(schema);
        let columns = codec.positions().iter().filter_map(|at| schema.columns.get(*at));
        keys.push(columns.map(|column| column.name.clone()).collect());
        for unique in schema.uniques.iter().filter(|unique| unique.is_on_columns()) {
            let columns = unique.columns.iter().filter_map(|id| schema.column_with_id(*id));
            keys.push(columns.map(|column| column.name.clone()).collect());
        }
    } else if let Some(template) = &scan.table.options.key_template {
        let parts = template.split('{').skip(1).filter_map(|part| part.split(['}', ':']).next());
        keys.push(parts.map(str::to_owned).collect());
    }
    keys.retain(|key| !key.is_empty());
    keys
}

impl Sampler {
    /// Samples scans with their filters, all at once, and blocks until each has an answer or has
    /// timed out. Returns `None` for a plan that reads no table, and nothing if the query is
    /// canceled.
    pub(crate) fn sample(
        &self,
        selections: &[&LogicalPlan],
        state: &SessionState,
    ) -> Vec<Option<Statistics>> {
        let cache = &Cache::of(&self.modules);
        let stages = Vec::from_iter(selections.iter().map(|it| self.stage(it, state)));
        let samples = stages.iter().zip(selections).map(|(stage, selection)| async move {
            let stage = stage.as_ref()?;
            let plan = stage.plan().ok()?;
            let statistics = self.statistics(stage, key_of(plan, selection), cache).await;
            Some(statistics.unwrap_or(Statistics::of_rows(UNSAMPLED_ROWS)).with_keys(&plan.scan))
        });
        let samples = self.account.cancelled.run_until_cancelled(join_all(samples));
        self.gatherer.runtime.block_on(samples).unwrap_or_default()
    }

    fn stage(&self, selection: &LogicalPlan, state: &SessionState) -> Option<Stage> {
        let mut found = None;
        let plan = operators(selection, state).ok()?;
        let cut = Stage::cut(&self.account, &plan, (state, &self.modules), &mut |stage, _| {
            found = Some(stage);
            Arc::clone(&plan)
        });
        cut.ok().and(found).map(|stage| stage.with_lookup(&self.gatherer.node))
    }

    async fn statistics(&self, stage: &Stage, key: Key, cache: &Cache) -> Option<Statistics> {
        let plan = stage.plan().ok()?;
        if plan.gets_keys() {
            return Some(Statistics::of_rows(plan.keys.ranges().len() as f64));
        }
        // This checks the permissions.
        self.gatherer.shard_count(stage).ok()?;
        let began = Instant::now();
        if let Some((known, is_fresh)) = cache.get(&key, began) {
            if is_fresh {
                return Some(known);
            }
            let Some((samples, shards)) = self.gatherer.samples(stage, Sampling::Rows).await else {
                return Some(known);
            };
            if cache.confirm(&key, Size::of(&samples, shards).read, began..Instant::now()) {
                return Some(known);
            }
        }
        let (samples, shards) = self.gatherer.samples(stage, Sampling::Values).await?;
        let Size { read, passing } = Size::of(&samples, shards);
        let is_scattered = plan.scan.table.options.partition == Partition::WholeKey;
        let distinct = (0..).map_while(|column: usize| {
            let parts =
                Vec::from_iter(samples.iter().filter_map(|it| it.distinct.get(column).copied()));
            let shards = if is_scattered { shards } else { 1 };
            (!parts.is_empty()).then(|| Distinct::estimate(&parts, read, shards))
        });
        let statistics =
            Statistics { rows: passing, distinct: distinct.collect(), ..Statistics::of_rows(read) };
        cache.insert(key, statistics.clone(), began..Instant::now());
        Some(statistics)
    }
}

/// Plans a scan and the operators above it. The optimizer would take longer than the sample.
fn operators(plan: &LogicalPlan, state: &SessionState) -> Result<Arc<dyn ExecutionPlan>> {
    let compile = |expr: &Expr, input: &LogicalPlan| {
        let context = PhysicalPlanningContext::default();
        create_physical_expr(expr, input.schema(), state.execution_props(), &context)
    };
    match plan {
        LogicalPlan::SubqueryAlias(alias) => operators(&alias.input, state),
        LogicalPlan::Filter(it) => {
            let predicate = compile(&it.predicate, &it.input)?;
            Ok(Arc::new(FilterExec::try_new(predicate, operators(&it.input, state)?)?))
        }
        LogicalPlan::Projection(it) => {
            let columns = it.expr.iter().zip(it.schema.fields());
            let columns =
                columns.map(|(expr, to)| Ok((compile(expr, &it.input)?, to.name().clone())));
            let columns = columns.collect::<Result<Vec<_>>>()?;
            Ok(Arc::new(ProjectionExec::try_new(columns, operators(&it.input, state)?)?))
        }
        LogicalPlan::TableScan(scan) => match source_as_provider(&scan.source)?.downcast_ref() {
            Some(relation) => {
                Relation::leaf(relation, scan.projection.as_deref(), &scan.filters, None)
            }
            None => not_impl_err!("only tables are sampled"),
        },
        _ => not_impl_err!("only filters are sampled"),
    }
}

/// Two filters can have the same text. The key ranges are exact, so such filters still share only
/// a sample of rows that both their users may read.
fn key_of(stage: &StagePlan, selection: &LogicalPlan) -> Key {
    let text = displayable(stage.plan.as_ref()).indent(false).to_string();
    let mut digest = Sha256::new();
    digest.update(format!("{:?} {:?} {text}", stage.scan.keys, stage.keys));
    let mut add_program = |expr: &Expr| {
        if let Expr::ScalarFunction(call) = expr
            && let Some(function) = call.func.inner().downcast_ref::<ProgramFunction>()
        {
            digest.update(function.program.definition_text());
        }
        Ok(TreeNodeRecursion::Continue)
    };
    let _ = selection.apply(|node| node.apply_expressions(|expr| expr.apply(&mut add_program)));
    (stage.scan.table.id, digest.finalize().into())
}
