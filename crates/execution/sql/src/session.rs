//! Plans queries, on the node that has received them.

use std::num::NonZeroUsize;
use std::sync::{Arc, LazyLock};

use datafusion::common::{DataFusionError, Result, internal_err};
use datafusion::config::ConfigOptions;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::execution::{SessionState, SessionStateDefaults, TaskContext};
use datafusion::functions::{core, math, string};
use datafusion::logical_expr::registry::FunctionRegistry;
use datafusion::logical_expr::{AggregateUDF, LogicalPlan};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionConfig;
use futures::FutureExt;

use crate::corrections::subqueries::JoinSubqueries;
use crate::corrections::sum::checked_sum;
use crate::corrections::volatile::ComputeOnce;
use crate::corrections::{exact, optimizer, windows};
use crate::limits::BATCH_ROWS;
use crate::memory::Account;
use crate::spill::Disk;
use crate::{join_order, postgres, sizes, states};

/// The number of partitions that a scan declares. With more than one, aggregations and sorts are
/// planned in two phases. The number of shards does not affect the plan.
pub(crate) const PARTITIONS: usize = 2;

const SETTINGS: [(&str, &str); 9] = [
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
];

/// The aggregates of DataFusion that translations and corrections call, apart from `sum`.
const AGGREGATES: [&str; 14] = [
    "any_value",
    "approx_distinct",
    "approx_median",
    "approx_percentile_cont",
    "approx_percentile_cont_with_weight",
    "avg",
    "bool_or",
    "count",
    "first_value",
    "grouping",
    "last_value",
    "max",
    "median",
    "min",
];

/// Opens a session with these user-defined aggregates.
pub(crate) fn open(functions: Vec<AggregateUDF>) -> Result<SessionState> {
    let mut state = shared()?.clone();
    state.execution_props_mut().config_options = Some(call_options());
    for function in functions {
        // A built-in aggregate takes precedence over a user-defined one with the same name.
        if state.udaf(function.name()).is_err() {
            state.register_udaf(Arc::new(function))?;
        }
    }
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
    let mut scalars = vec![
        core::coalesce(),
        core::nullif(),
        core::r#struct(),
        math::nanvl(),
        string::starts_with(),
    ];
    scalars.extend(postgres::built_in_functions());
    let mut aggregates = SessionStateDefaults::default_aggregate_functions();
    aggregates.retain(|function| AGGREGATES.contains(&function.name()));
    aggregates.extend([checked_sum(), Arc::new(states::merge())]);
    let mut state = SessionStateBuilder::new()
        .with_config(config)
        .with_optimizer_rules(optimizer::rules())
        .with_physical_optimizer_rules(optimizer::physical_rules())
        .with_runtime_env(Arc::new(shared_runtime()?))
        .with_scalar_functions(scalars)
        .with_aggregate_functions(aggregates)
        .with_window_functions(SessionStateDefaults::default_window_functions())
        .build();
    state.add_analyzer_rule(Arc::new(JoinSubqueries));
    state.add_analyzer_rule(Arc::new(ComputeOnce));
    exact::register(&mut state)?;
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
    let pool = account.pool(limit, disk.is_some());
    let mut runtime = RuntimeEnv { memory_pool: Arc::clone(&pool) as _, ..shared_runtime()? };
    let mut config = config.clone().with_extension(Arc::clone(account)).with_extension(pool);
    if let Some(disk) = disk {
        runtime.disk_manager = disk.manager()?;
        let for_merging = config.options().execution.sort_spill_reservation_bytes.min(limit / 16);
        config =
            config.with_sort_spill_reservation_bytes(for_merging).with_extension(Arc::clone(disk));
    }
    Ok(context_with(config, Arc::new(runtime)))
}

/// A context without the session's functions: a plan has those that it calls.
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

/// Optimizes a plan that `expansion::admit` has accepted. Recurses deeply, and never waits.
pub(crate) fn plan(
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
    let planning = state.query_planner().create_physical_plan(&logical, state);
    planning.now_or_never().unwrap_or_else(|| internal_err!("planning has not completed at once"))
}
