//! Plans queries, on the node that has received them.

use std::num::NonZeroUsize;
use std::sync::{Arc, LazyLock};

use breccia_types::Timestamp;
use chrono::DateTime;
use datafusion::catalog::{
    CatalogProvider, CatalogProviderList, MemoryCatalogProvider, MemoryCatalogProviderList,
    MemorySchemaProvider, SchemaProvider, TableFunction,
};
use datafusion::common::DataFusionError;
use datafusion::common::{Result, internal_err, plan_err};
use datafusion::config::{ConfigOptions, Dialect};
use datafusion::execution::context::SQLOptions;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::execution::{SessionState, TaskContext};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{AggregateUDF, LogicalPlan};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionConfig;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast;
use futures::FutureExt;

use crate::corrections::dependencies::DiscardInFrom;
use crate::corrections::duplicates;
use crate::corrections::exact;
use crate::corrections::negation;
use crate::corrections::optimizer;
use crate::corrections::order;
use crate::corrections::percentile;
use crate::corrections::set_operations::CountDuplicates;
use crate::corrections::subqueries::JoinSubqueries;
use crate::corrections::sum::checked_sum;
use crate::corrections::ties;
use crate::corrections::tuples;
use crate::corrections::type_names::PlanTypes;
use crate::corrections::typing;
use crate::corrections::using;
use crate::corrections::volatile::{ComputeOnce, samples};
use crate::corrections::windows;
use crate::corrections::zones;
use crate::expansion;
use crate::grouping;
use crate::hashes;
use crate::join_order;
use crate::json;
use crate::lambda;
use crate::limits::BATCH_ROWS;
use crate::memory::Account;
use crate::monoids;
use crate::notes::{self, Notes};
use crate::parameter::{self, Parameter};
use crate::relation::Relation;
use crate::sizes;
use crate::spill::Disk;
use crate::states;

/// The number of partitions that a scan declares. With more than one, aggregations and sorts are
/// planned in two phases. The number of shards does not affect the plan.
pub(crate) const PARTITIONS: usize = 2;

const CATALOG: &str = "breccia";
const SCHEMA: &str = "public";

const SETTINGS: [(&str, &str); 15] = [
    // These filters cannot be sent to the shards. Joins derive their own (`pushdown`).
    ("datafusion.optimizer.enable_dynamic_filter_pushdown", "false"),
    ("datafusion.optimizer.enable_topk_aggregation", "false"),
    // A subquery's result would have to be known before its stage is sent.
    ("datafusion.optimizer.enable_physical_uncorrelated_scalar_subquery", "false"),
    // The first phase of an aggregation always pays off, because its result crosses the network.
    ("datafusion.execution.skip_partial_aggregation_probe_ratio_threshold", "2.0"),
    // The logical and the physical plan can disagree on whether a `coalesce` may be null.
    ("datafusion.execution.skip_physical_aggregate_schema_check", "true"),
    // The final phases run on one thread.
    ("datafusion.optimizer.enable_round_robin_repartition", "false"),
    ("datafusion.optimizer.repartition_aggregations", "false"),
    ("datafusion.optimizer.repartition_joins", "false"),
    ("datafusion.optimizer.repartition_windows", "false"),
    ("datafusion.sql_parser.collect_spans", "true"),
    ("datafusion.sql_parser.map_string_types_to_utf8view", "false"),
    ("datafusion.sql_parser.dialect", "generic"),
    ("datafusion.catalog.information_schema", "true"),
    ("datafusion.catalog.default_catalog", CATALOG),
    ("datafusion.catalog.default_schema", SCHEMA),
];

/// A test for an error of planning, and a rewrite of the statement that avoids the error.
type Repair = (fn(&DataFusionError) -> bool, fn(&mut Statement));

/// Each repair is tried at most once, in this order.
const REPAIRS: [Repair; 4] = [
    (negation::is_unsigned, negation::multiply_instead),
    (duplicates::is_collision, duplicates::rename),
    (duplicates::is_collision, duplicates::distinguish_casts),
    (duplicates::is_collision, duplicates::list_grouping_sets),
];

/// Opens a session for logical plans, with these user-defined functions. `at` is the value of
/// `now()`.
pub(crate) fn open_for_plans(functions: Vec<AggregateUDF>, at: Timestamp) -> Result<SessionState> {
    let mut state = with_functions(functions, at)?;
    state.add_analyzer_rule(Arc::new(JoinSubqueries));
    state.add_analyzer_rule(Arc::new(ComputeOnce));
    Ok(state)
}

fn with_functions(functions: Vec<AggregateUDF>, at: Timestamp) -> Result<SessionState> {
    let mut state = shared()?.clone();
    let mut props = ExecutionProps::new();
    props.query_execution_start_time = DateTime::from_timestamp_micros(at.as_micros());
    props.config_options = Some(call_options());
    *state.execution_props_mut() = props;
    state.config_mut().set_extension(Arc::new(Notes::default()));
    for function in functions {
        // A built-in aggregate takes precedence over a user-defined one with the same name.
        if state.udaf(function.name()).is_err() {
            state.register_udaf(Arc::new(function))?;
        }
    }
    sizes::bound(&mut state)?;
    Ok(state)
}

/// Opens a session for Breccia's own dialect, with these tables, user-defined functions and views.
pub(crate) fn open(
    relations: impl IntoIterator<Item = Arc<Relation>>,
    (functions, views): (Vec<AggregateUDF>, Vec<TableFunction>),
    at: Timestamp,
) -> Result<SessionState> {
    let mut state = with_functions(functions, at)?;
    typing::register(&mut state)?;
    for function in json::implicit::functions(&state.udf("json_text_array")?) {
        state.register_udf(function)?;
    }
    state.register_relation_planner(Arc::new(using::MergeColumns))?;
    state.register_relation_planner(Arc::new(DiscardInFrom::default()))?;
    state.register_relation_planner(Arc::new(expansion::CheckWithQueries))?;
    state.add_analyzer_rule(Arc::new(CountDuplicates));
    state.add_analyzer_rule(Arc::new(JoinSubqueries));
    let arrows = json::operators::PlanArrows::new(&state)?;
    state.register_expr_planner(Arc::new(arrows))?;
    state.add_analyzer_rule(Arc::new(ComputeOnce));
    let schema = MemorySchemaProvider::new();
    for relation in relations {
        schema.register_table(relation.table.name.clone(), relation)?;
    }
    for function in views {
        state.register_udtf(function.name(), Arc::clone(function.function()));
    }
    let catalog = MemoryCatalogProvider::new();
    catalog.register_schema(SCHEMA, Arc::new(schema))?;
    let catalogs = MemoryCatalogProviderList::new();
    catalogs.register_catalog(CATALOG.to_owned(), Arc::new(catalog));
    state.register_catalog_list(Arc::new(catalogs));
    Ok(state)
}

/// Returns the settings, optimizer rules and functions that all sessions start with. Queries share
/// them, so none of them may keep the state of a query.
pub(crate) fn shared() -> Result<&'static SessionState> {
    static SHARED: LazyLock<Result<SessionState, Arc<DataFusionError>>> =
        LazyLock::new(|| configured().map_err(Arc::new));
    SHARED.as_ref().map_err(|error| DataFusionError::Shared(Arc::clone(error)))
}

fn configured() -> Result<SessionState> {
    let mut config =
        SessionConfig::new().with_target_partitions(PARTITIONS).with_batch_size(BATCH_ROWS);
    for (name, value) in SETTINGS {
        config.options_mut().set(name, value)?;
    }
    let mut state = SessionStateBuilder::new()
        .with_config(config)
        .with_optimizer_rules(optimizer::rules())
        .with_physical_optimizer_rules(optimizer::physical_rules())
        .with_runtime_env(Arc::new(shared_runtime()?))
        .with_default_features()
        .with_type_planner(Arc::new(PlanTypes))
        .build();
    let json = json::functions().chain(json::arrays::functions());
    for function in json.chain(json::operators::functions()).chain(hashes::functions()) {
        state.register_udf(function)?;
    }
    state.register_udaf(checked_sum())?;
    percentile::register(&mut state)?;
    exact::register(&mut state)?;
    state.register_udaf(Arc::new(states::merge()))?;
    state.register_udf(Arc::new(states::present()))?;
    state.register_udf(Arc::new(states::frequency()))?;
    Ok(state)
}

/// Returns the options that scalar functions receive. DataFusion compares calls quickly only if
/// they share them.
pub(crate) fn call_options() -> Arc<ConfigOptions> {
    static OPTIONS: LazyLock<Arc<ConfigOptions>> = LazyLock::new(Arc::default);
    Arc::clone(&OPTIONS)
}

/// Returns the settings for the operators of a stage.
pub(crate) fn config(batch_rows: NonZeroUsize) -> Result<SessionConfig> {
    let config = shared()?.config().clone();
    let is_default = batch_rows.get() == config.batch_size();
    Ok(if is_default { config } else { config.with_batch_size(batch_rows.get()) })
}

/// The context in which a plan runs. It charges `account`, and its operators may use `limit` bytes.
/// With a `disk`, sorts, aggregations and joins spill what does not fit.
pub(crate) fn context(
    config: &SessionConfig,
    account: &Arc<Account>,
    limit: usize,
    disk: Option<&Arc<Disk>>,
) -> Result<Arc<TaskContext>> {
    let memory_pool = account.pool(limit, disk.is_some());
    let mut runtime = RuntimeEnv { memory_pool, ..shared_runtime()? };
    let mut config = config.clone().with_extension(Arc::clone(account));
    if let Some(disk) = disk {
        runtime.disk_manager = disk.manager()?;
        let for_merging = config.options().execution.sort_spill_reservation_bytes.min(limit / 16);
        config =
            config.with_sort_spill_reservation_bytes(for_merging).with_extension(Arc::clone(disk));
    }
    Ok(context_with(config, Arc::new(runtime)))
}

/// A context without the session's hundreds of functions: a plan has those that it calls.
pub(crate) fn context_with(config: SessionConfig, runtime: Arc<RuntimeEnv>) -> Arc<TaskContext> {
    let (id, scalar, higher, aggregate, window) = Default::default();
    Arc::new(TaskContext::new(None, id, config, scalar, higher, aggregate, window, runtime))
}

/// An environment in which nothing is written to the disk.
fn shared_runtime() -> Result<RuntimeEnv> {
    // Its caches and stores stay empty, and take longer to make than a short query runs.
    static SHARED: LazyLock<Result<RuntimeEnv, Arc<DataFusionError>>> = LazyLock::new(|| {
        let no_disk = DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled);
        RuntimeEnvBuilder::new().with_disk_manager_builder(no_disk).build().map_err(Arc::new)
    });
    SHARED.clone().map_err(DataFusionError::Shared)
}

/// Parses the single statement of a query, which must be read-only.
pub(crate) fn parse(
    state: &SessionState,
    sql: &str,
    parameters: &[Parameter],
) -> Result<Statement> {
    let mut statement = state.sql_to_statement(sql, &Dialect::Generic)?;
    parameter::bind(&mut statement, parameters)?;
    match &mut statement {
        Statement::Statement(inner) => match inner.as_mut() {
            inner @ ast::Statement::Query(_) => {
                let aggregates = |name: &str| state.udaf(name).is_ok();
                lambda::recognize(inner, &|name| state.higher_order_functions().contains_key(name));
                json::operators::bind_tightly(inner);
                samples::prepare(inner, state)?;
                ties::write_default_frames(inner);
                tuples::expand(inner, state)?;
                order::name_columns(inner, &aggregates);
                json::implicit::mark_lists(inner, state);
            }
            ast::Statement::Insert(_)
            | ast::Statement::Update(_)
            | ast::Statement::Delete(_)
            | ast::Statement::Merge(_)
            | ast::Statement::CreateTable(..)
            | ast::Statement::CreateIndex(..)
            | ast::Statement::AlterTable { .. }
            | ast::Statement::Drop { .. }
            | ast::Statement::Truncate(_) => {
                return plan_err!(
                    "queries are read-only: run writes and DDL with `breccia sql --write`, \
                     POST /v1/statements, Sql.Execute or the PostgreSQL port"
                );
            }
            _ => {}
        },
        Statement::CopyTo(_) => {
            return plan_err!("queries are read-only: to write a file, use `breccia export`");
        }
        _ => {}
    }
    Ok(statement)
}

/// Plans a read-only statement for this session. Recurses deeply, and never waits.
pub(crate) fn plan(
    state: &mut SessionState,
    statement: Statement,
) -> Result<Arc<dyn ExecutionPlan>> {
    let logical = at_once(logical_plan(state, statement))?;
    plan_logical(state, &logical)
}

/// Optimizes a plan that [`expansion::admit`] has accepted. Recurses deeply, and never waits.
pub(crate) fn plan_logical(
    state: &mut SessionState,
    logical: &LogicalPlan,
) -> Result<Arc<dyn ExecutionPlan>> {
    let logical = join_order::reorder(state.optimize(logical)?, state)?;
    let logical = windows::precompute_casts(optimizer::extract_null_safe_keys(logical, state)?)?;
    let batch_rows = sizes::batch_rows(&logical)?;
    state
        .config_mut()
        .options_mut()
        .set("datafusion.execution.batch_size", &batch_rows.to_string())?;
    at_once(state.query_planner().create_physical_plan(&logical, state))
}

fn at_once<T>(planning: impl Future<Output = Result<T>>) -> Result<T> {
    planning
        .now_or_never()
        .unwrap_or_else(|| internal_err!("planning did not complete synchronously"))
}

async fn logical_plan(state: &SessionState, mut statement: Statement) -> Result<LogicalPlan> {
    using::mark_joins(&mut statement);
    // A query that DataFusion accepts as it is keeps its column names.
    let mut repairs = REPAIRS.to_vec();
    loop {
        match resolved(state, statement.clone()).await {
            Ok(logical) => return Ok(logical),
            Err(error) if add_missing_column(state, &error).await? => {}
            Err(error) => match repairs.iter().position(|(applies, _)| applies(&error)) {
                Some(at) => (repairs.remove(at).1)(&mut statement),
                None => return Err(error),
            },
        }
    }
}

/// Adds the typed column of a monoid table that `error` misses, and returns whether there is one.
async fn add_missing_column(state: &SessionState, error: &DataFusionError) -> Result<bool> {
    match state.catalog_list().catalog(CATALOG).and_then(|catalog| catalog.schema(SCHEMA)) {
        Some(schema) => monoids::add_missing_column(schema.as_ref(), error).await,
        None => Ok(false),
    }
}

/// Resolves the names and types of a statement, and rejects it unless it is read-only.
async fn resolved(state: &SessionState, mut statement: Statement) -> Result<LogicalPlan> {
    let numerals = typing::prepare(&mut statement);
    let mut logical = state.statement_to_plan(statement).await?;
    expansion::admit(&logical)?;
    let only_reads =
        SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
    only_reads.verify_plan(&logical)?;
    logical = grouping::precompute(using::remove_marks(logical)?)?;
    notes::text_order::check(&logical, state)?;
    logical = zones::convert_instants(logical, state)?;
    typing::rewrite(logical, &numerals)
}
