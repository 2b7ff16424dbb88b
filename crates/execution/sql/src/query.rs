//! Runs queries and returns their results.

mod copies;
mod report;
mod restart;
mod sampling;

use std::sync::Arc;
use std::time::Duration;

use breccia_functions::Functions;
use breccia_node::{Consistency, Node, RequestContext};
use breccia_postgres_dialect::Translation;
use breccia_postgres_dialect::explain::Node as PlanNode;
use breccia_postgres_values::Error;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::reduce::{Gaps, Misfits};
use breccia_types::{RequestError, Table};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::error::DataFusionError;
use datafusion::execution::SessionState;
use datafusion::logical_expr::AggregateUDF;
use datafusion::physical_plan::ExecutionPlan;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

pub use self::report::{Report, StageReport};
use crate::admission::{Turn, Turns};
use crate::buffer::{Buffer, Buffers};
use crate::columns::recent::RecentColumns;
use crate::columns::warm;
use crate::error::SqlError;
use crate::function::aggregate;
use crate::gather::{Gather, Gatherer};
use crate::leaf::Leaf;
use crate::limits::{LARGE_QUERIES_WAITING_MAX, Limits, QUERIES_WAITING_MAX};
use crate::memory::{Account, Memory, Role};
use crate::overlay::Overlay;
use crate::postgres::results::Results;
use crate::postgres::{Event, Mode, check_tables, error_of, lower, plan, register, with_advice};
use crate::running::{Job, Workers, interruptible};
use crate::session::{self, PARTITIONS};
use crate::spill::Disk;
use crate::split::with_short_batches;
use crate::stage::Stage;
use crate::typed::{Schemas, schemas_of};
use crate::{guard, sizes};

/// Runs queries over the tables of this node's cluster. Every node must have been opened with the
/// reductions of [`with_stages`](crate::with_stages).
#[derive(Clone)]
pub struct Sql {
    node: Node,
    functions: Functions,
    limits: Limits,
    memory: Arc<Memory>,
    turns: Arc<Turns>,
    /// Queries that return the rows of whole tables move to this queue once they are planned, so
    /// that short queries do not wait behind them.
    scan_turns: Arc<Turns>,
    /// The queue for queries that sort or join whole tables before they return any rows.
    large_turns: Arc<Turns>,
    buffers: Arc<Buffers>,
    workers: Arc<Workers>,
    disk: Option<Arc<Disk>>,
    /// Whether [`Asked::within`] limits the reading of a whole table, rather than each step of it.
    has_deadline: bool,
    overlay: Option<Overlay>,
}

/// The options of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asked {
    /// The policy for rows that do not match the declared columns.
    pub misfits: Misfits,
    /// The policy for shards that do not respond.
    pub gaps: Gaps,
    /// How long reading a table may take.
    pub within: Duration,
}

impl Default for Asked {
    fn default() -> Self {
        Self {
            misfits: Misfits::default(),
            gaps: Gaps::default(),
            within: REQUEST_DEADLINE_DEFAULT,
        }
    }
}

/// The streamed result of a query.
pub(crate) struct Answer {
    pub(crate) schema: SchemaRef,
    /// The rows, in batches of about 1 MiB at most. Dropping the stream stops the work on all
    /// nodes. If the stream is left unread while other queries need its memory, it ends with
    /// [`SqlError::Cancelled`].
    pub(crate) batches: BoxStream<'static, Result<RecordBatch, SqlError>>,
    /// The plan, if the query is explained.
    pub(crate) plan: Option<Box<PlanNode>>,
}

/// A query that was planned.
pub(crate) struct Planned {
    /// The part that runs on this node.
    pub(crate) job: Job,
    pub(crate) stages: Vec<Stage>,
    pub(crate) gatherer: Arc<Gatherer>,
}

/// A query that is about to be planned.
#[derive(Clone)]
struct Request {
    translation: Arc<Translation>,
    mode: Mode,
    asked: Asked,
    report: Report,
    account: Arc<Account>,
    /// Empty until the tables have been listed.
    schemas: Schemas,
    /// When the present attempt times out, once it has begun and if the client has a deadline.
    deadline: Option<tokio::time::Instant>,
    lock_timeout: Option<Duration>,
}

impl Sql {
    /// Creates the query engine of a node.
    #[must_use]
    pub fn new(node: Node, functions: Functions, limits: Limits) -> Self {
        let memory = Memory::of(functions.modules());
        memory.set_capacity(limits.shared_bytes());
        Self {
            disk: node.reductions().scratch().map(|scratch| Arc::new(Disk(Arc::clone(scratch)))),
            has_deadline: true,
            overlay: None,
            node,
            functions,
            limits,
            turns: Arc::new(Turns::new(limits.queries_at_once, QUERIES_WAITING_MAX)),
            scan_turns: Arc::new(Turns::new(limits.queries_at_once, QUERIES_WAITING_MAX)),
            large_turns: Arc::new(Turns::new(limits.queries_at_once, LARGE_QUERIES_WAITING_MAX)),
            buffers: Arc::new(Buffers::new(limits.shared_bytes() / 4)),
            workers: Arc::new(Workers::new(Arc::clone(&memory))),
            memory,
        }
    }

    /// Rebuilds the cached columns that queries have recently used, whenever the node becomes the
    /// leader of a shard. Runs until the node closes, unless queries may not use the disk.
    pub async fn keep_columns_warm(&self) {
        let Some(scratch) = self.node.reductions().scratch() else { return };
        let recent = RecentColumns::of(self.functions.modules());
        warm::run(&self.node, &recent, scratch.budget_bytes() / 2).await;
    }

    /// Returns a copy that reads through the given handle of the node.
    #[must_use]
    pub fn at(&self, node: Node) -> Self {
        Self { node, ..self.clone() }
    }

    /// Returns a copy whose queries run for as long as they make progress. [`Asked::within`] then
    /// limits only how long a query waits for a shard.
    #[must_use]
    pub fn without_deadline(self) -> Self {
        Self { has_deadline: false, ..self }
    }

    /// Returns a copy whose queries run inside a transaction: they see its rows, and record the
    /// reads that its commit must guard.
    #[must_use]
    pub fn with_overlay(self, overlay: Overlay) -> Self {
        let node = self.node.scans().with_spills(overlay.spills());
        Self { node, overlay: Some(overlay), ..self }
    }

    /// Runs a query with the permissions of this engine's node handle, and keeps `report` up to
    /// date. The query waits for a turn when the stream is first polled, and stops on all nodes
    /// when the stream is dropped. A stream that is left unread while other queries need its
    /// memory ends with an error.
    pub fn query(
        &self,
        translation: Translation,
        asked: Asked,
        mode: Mode,
        report: Report,
    ) -> BoxStream<'static, Result<Event, Error>> {
        let request = Request {
            translation: Arc::new(translation),
            mode,
            account: self.memory.account(Role::Query, asked.within),
            asked,
            report,
            schemas: Schemas::new(),
            deadline: None,
            lock_timeout: breccia_node::RequestContext::current().lock_timeout(),
        };
        let started = stream::once(self.clone().results(request));
        let events = started.map_ok(|results| stream::try_unfold(results, step)).try_flatten();
        events.map_err(with_advice).boxed()
    }

    /// Rejects a statement until the cluster's upgrade is finished.
    ///
    /// # Errors
    /// SQLSTATE 57P03, or the error of reading the cluster's feature level.
    pub async fn check_available(&self) -> Result<(), Error> {
        self.node.cluster().check_sql_available().await.map_err(|error| error_of(error.into()))
    }

    /// An empty buffer for an encoded result that must be complete before it is sent. It waits for
    /// memory for at most `within` at a time.
    #[must_use]
    pub fn buffer(&self, within: Duration) -> Buffer {
        Buffer::new(Arc::clone(&self.buffers), self.memory.account(Role::Query, within), within)
    }

    async fn results(self, request: Request) -> Result<Results, Error> {
        self.check_available().await?;
        let translation = Arc::clone(&request.translation);
        let report = request.report.clone();
        let answer = detached(self.start_restartable(request)).await.map_err(error_of)?;
        Ok(Results::new(&translation, answer, report))
    }

    async fn start(self, mut request: Request) -> Result<Answer, SqlError> {
        let mut begun = tokio::time::Instant::now();
        let (within, account) = (request.asked.within, Arc::clone(&request.account));
        let translation = Arc::clone(&request.translation);
        let mode = request.mode;
        let report = request.report.clone();
        let text = 2 * translation.plan.weight() + sizes::program_bytes(&translation.programs);
        let text = account.reserve(text).await;
        let _text = text.map_err(|error| SqlError::of_running(&error, &account))?;
        let patience = self.has_deadline.then_some(within);
        let turn = self.turns.take(patience).await?;
        if !self.has_deadline {
            begun = tokio::time::Instant::now();
        }
        let context = breccia_node::RequestContext::default();
        let context = begun.checked_add(within).map_or(context, |at| context.with_deadline(at));
        let (this, tables) = (self.clone(), context.scope(self.tables(&request.asked)).await?);
        let is_named = |name: &str| translation.tables.iter().any(|table| table.name == name);
        let tables = copies::with_previous(&self.node, tables, is_named)?;
        request.schemas = schemas_of(&self.node, &tables);
        context.scope(self.node.catalog().settle_tables(&tables, &is_named)).await?;
        copies::check_live(&self.node, &tables, is_named)?;
        // The stages must end in time to report why a shard could not be read.
        if self.has_deadline {
            request.asked.within = within.saturating_sub(begun.elapsed());
            request.deadline = begun.checked_add(within);
        }
        // Dropping this future does not stop the planner's thread, which holds the turn.
        let stop_planner = account.cancelled.clone().drop_guard();
        let planning = tokio::task::spawn_blocking(move || this.plan(&request, &tables, turn));
        let mut planned = planning.await.map_err(|error| SqlError::failed(&error))??;
        stop_planner.disarm();
        report.follow(&planned.gatherer.reports);
        if mode != Mode::Explain && planned.stages.iter().any(Stage::may_return_table) {
            let is_scan = guard::is_streaming(&planned.job.plan);
            let turns = if is_scan { &self.scan_turns } else { &self.large_turns };
            drop(planned.job.turn);
            planned.job.turn = turns.take(patience).await?;
        }
        if mode != Mode::Explain {
            if let Some(overlay) = &self.overlay {
                let read = planned.gatherer.substitute(overlay, &planned.stages, &account).await;
                read.map_err(|error| SqlError::of_running(&error, &account))?;
            }
            let prepared = planned.gatherer.prepare(&planned.job.plan, &planned.stages).await;
            prepared.map_err(|error| SqlError::of_running(&error, &account))?;
        }
        if mode == Mode::Rows {
            return planned.answer(&self.workers);
        }
        plan::answer(planned, mode, &translation, &self.workers).await
    }

    async fn tables(&self, asked: &Asked) -> Result<Vec<Arc<Table>>, RequestError> {
        let catalog = self.node.catalog();
        let is_stale = matches!(self.node.consistency(), Consistency::Stale { .. });
        match timeout(asked.within, catalog.confirm_tables(asked.gaps)).await {
            Ok(confirmed) => confirmed?,
            Err(_) if is_stale || asked.gaps == Gaps::Allow => {}
            Err(_) => return Err(RequestError::DeadlineExceeded),
        }
        Ok(catalog.known_tables())
    }

    /// Plans a query, which takes milliseconds.
    fn plan(
        &self,
        request: &Request,
        tables: &[Arc<Table>],
        turn: Turn,
    ) -> Result<Planned, SqlError> {
        let Request { translation, schemas, account, .. } = request;
        let runtime = Handle::current();
        let planned = sizes::planning(translation.plan.weight(), account, || {
            let _entered = runtime.enter();
            check_tables(&translation.tables, tables, schemas)?;
            let mut state = session::open(self.aggregates())?;
            register(&mut state, &translation.programs)?;
            state.config_mut().set_extension(Arc::new(self.sampler(request)));
            let logical = lower(translation, &state, tables, schemas)?;
            let plan = session::plan(&mut state, &logical)?;
            self.divide(request, (&plan, &state), turn)
        });
        planned.map_err(|error| match account.refusal() {
            Some(_) => SqlError::of_running(&error, account),
            None => SqlError::of_planning(&error),
        })
    }

    /// The reduce functions that have been deployed.
    fn aggregates(&self) -> Vec<AggregateUDF> {
        let functions = self.functions.reduce_functions();
        functions.iter().map(|it| aggregate(it, self.functions.modules())).collect()
    }

    /// Divides a plan into its stages and the part that runs here.
    fn divide(
        &self,
        request: &Request,
        (plan, state): (&Arc<dyn ExecutionPlan>, &SessionState),
        turn: Turn,
    ) -> Result<Planned, DataFusionError> {
        let Request { translation, asked, account, .. } = request;
        let weight = translation.plan.weight();
        let plan_memory = sizes::charge_plan(weight, &translation.programs, plan, account)?;
        // Samples may have waited for a shard.
        let left = request.deadline.map(|at| at.duration_since(tokio::time::Instant::now()));
        let within = left.unwrap_or(asked.within);
        let gatherer = self.gatherer(request, within, self.overlay.clone());
        let mut stages = Vec::new();
        let modules = self.functions.modules();
        let rest = Stage::cut(account, plan, (state, modules), &mut |stage, plan| {
            let stage = stage.with_pause_margin((!self.has_deadline).then(|| asked.within / 2));
            let stage = stage.with_lookup(&self.node).under(self.overlay.as_ref());
            stages.push(stage.clone());
            Leaf::replacing(Gather { stage, gatherer: Arc::clone(&gatherer) }, plan, PARTITIONS)
        });
        let rest = interruptible(with_short_batches(rest?)?, &account.cancelled)?;
        let (limit, disk) = (self.limits.memory_bytes, self.disk.as_ref());
        let context = session::context(state.config(), account, limit, disk)?;
        let (plan, account) = (guard::guarded(&rest)?, Arc::clone(account));
        let job = Job { plan, context, account, plan_memory, turn };
        Ok(Planned { job, stages, gatherer })
    }
}

async fn step(mut results: Results) -> Result<Option<(Event, Results)>, Error> {
    let event = results.next().await?;
    Ok(event.map(|event| (event, results)))
}

/// Starts a query in a task, because its caller may be polled at the pace of a client.
async fn detached(
    starting: impl Future<Output = Result<Answer, SqlError>> + Send + 'static,
) -> Result<Answer, SqlError> {
    let starting = AbortOnDropHandle::new(tokio::spawn(RequestContext::current().scope(starting)));
    starting.await.map_err(|error| SqlError::failed(&error))?
}

impl Planned {
    pub(crate) fn answer(self, workers: &Workers) -> Result<Answer, SqlError> {
        let schema = self.job.plan.schema();
        Ok(Answer { schema, batches: workers.run(self.job)?, plan: None })
    }

    /// Runs the query only for its measurements.
    pub(crate) async fn discard_rows(self, workers: &Workers) -> Result<(), SqlError> {
        self.answer(workers)?.batches.try_for_each(|_| std::future::ready(Ok(()))).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node, translated};

    async fn with_one_turn() -> Sql {
        let modules = breccia_functions::Modules::new();
        let node = node(&modules).await;
        let limits = Limits { queries_at_once: 1, ..Limits::default() };
        Sql::new(node.clone(), Functions::new(node, modules), limits)
    }

    async fn run(sql: &Sql, query: &str) {
        let translation = translated(&sql.node, query);
        let events = sql.query(translation, Asked::default(), Mode::Rows, Report::default());
        events.try_collect::<Vec<_>>().await.expect(query);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_query_that_is_dropped_while_it_is_planned_frees_its_turn() {
        const STEP: usize = 16 << 10;
        let sql = with_one_turn().await;
        // The planner will wait for this memory.
        let mut held = sql.memory.account(Role::Query, REQUEST_DEADLINE_DEFAULT).empty();
        while held.try_resize(held.bytes() + STEP) {}
        held.shrink_to(held.bytes() - STEP);
        let is_planning = async {
            while sql.turns.take(Some(Duration::from_millis(200))).await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            () = run(&sql, "select 1") => panic!("the planner had its memory"),
            () = is_planning => {}
        }
        assert!(sql.turns.take(Some(crate::limits::MEMORY_WAIT_MAX / 2)).await.is_ok());
    }

    #[tokio::test]
    async fn short_queries_do_not_wait_for_the_turns_of_scans_and_sorts() {
        let sql = with_one_turn().await;
        let _scanning = sql.scan_turns.take(None).await.expect("is free");
        let _sorting = sql.large_turns.take(None).await.expect("is free");
        let long = ["select * from redis", "select * from redis order by 2"];
        let long = futures::future::select_all(long.map(|text| Box::pin(run(&sql, text))));
        let short = async {
            for text in
                ["select 1", "select count(*) from redis", "select * from redis where _key = 'a'"]
            {
                run(&sql, text).await;
            }
        };
        tokio::select! {
            biased;
            _ = long => panic!("a scan or sort has started without its turn"),
            () = short => {}
        }
    }
}
