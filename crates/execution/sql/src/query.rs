//! Runs queries and returns their results.

mod copies;
mod postgres;
mod report;
mod restart;
mod sampling;
mod short;
mod text;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use breccia_functions::Functions;
use breccia_node::{Consistency, Node, RequestContext};
use breccia_postgres_dialect::Translation;
use breccia_postgres_dialect::translate::Program;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::reduce::{Gaps, Meter, Misfits};
use breccia_types::{RequestError, Table};
use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::error::DataFusionError;
use datafusion::execution::SessionState;
use datafusion::logical_expr::AggregateUDF;
use datafusion::physical_plan::ExecutionPlan;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

pub use self::report::{Report, StageReport};
use crate::admission::{Turn, Turns};
use crate::buffer::{Buffer, Buffers};
use crate::columns::recent::RecentColumns;
use crate::columns::warm;
use crate::error::SqlError;
use crate::explain::{self, Explain};
use crate::function::aggregate;
use crate::gather::{Gather, Gatherer};
use crate::leaf::Leaf;
use crate::limits::{LARGE_QUERIES_WAITING_MAX, Limits, QUERIES_WAITING_MAX, QUERY_BYTES_MAX};
use crate::memory::{Account, Memory, Role};
use crate::overlay::Overlay;
use crate::parameter::Parameter;
use crate::postgres::plan;
use crate::running::{Job, Workers, interruptible};
use crate::session::{self, PARTITIONS};
use crate::short::ShortPath;
use crate::spill::Disk;
use crate::split::with_short_batches;
use crate::stage::Stage;
use crate::typed::{Schemas, schemas_of};
use crate::{guard, nesting, notes, sizes};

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
    short_path: Arc<ShortPath>,
    tries_short_path: bool,
    is_consistent: bool,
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
pub struct Answer {
    /// The columns.
    pub schema: SchemaRef,
    /// The rows, in batches of about 1 MiB at most. Dropping the stream stops the work on all
    /// nodes. If the stream is left unread while other queries need its memory, it ends with
    /// [`SqlError::Cancelled`].
    pub batches: BoxStream<'static, Result<RecordBatch, SqlError>>,
    /// Statistics of the query, which are complete once all rows have been read.
    pub report: Report,
}

/// A query that was planned.
pub(crate) struct Planned {
    /// The part that runs on this node.
    pub(crate) job: Job,
    pub(crate) stages: Vec<Stage>,
    pub(crate) gatherer: Arc<Gatherer>,
    /// In an `explain`, how the query would run on the short path.
    pub(crate) short_route: Option<String>,
    notes: Vec<String>,
}

/// A query that is about to be planned.
#[derive(Clone)]
struct Request {
    /// The text, or nothing for a translation.
    sql: String,
    /// A query in PostgreSQL's dialect, and whether it is only to be explained.
    translated: Option<(Arc<Translation>, Option<Explain>)>,
    parameters: Vec<Parameter>,
    asked: Asked,
    meter: Arc<Meter>,
    account: Arc<Account>,
    /// Empty until the tables have been listed.
    schemas: Schemas,
    /// When the present attempt times out, once it has begun and if the client has a deadline.
    deadline: Option<tokio::time::Instant>,
}

impl Request {
    /// The length of the text, or its counterpart for a translation.
    fn length(&self) -> usize {
        self.translated.as_ref().map_or(self.sql.len(), |(it, _)| it.plan.weight())
    }

    fn programs(&self) -> &[Arc<Program>] {
        self.translated.as_ref().map_or(&[], |(it, _)| &it.programs)
    }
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
            short_path: Arc::new(ShortPath::new(Arc::clone(&memory))),
            tries_short_path: true,
            is_consistent: false,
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

    /// Returns a copy whose queries see every transaction completely or not at all. They fail if
    /// they also allow stale reads or partial results.
    #[must_use]
    pub fn consistent(self) -> Self {
        Self { is_consistent: true, ..self }
    }

    /// Waits for a turn, then plans the query and starts to run it. `meter` reports the progress of
    /// its stages.
    ///
    /// # Errors
    /// [`SqlError::Invalid`], [`SqlError::TooLong`] or [`SqlError::Busy`], before anything has run.
    /// [`SqlError::Request`] if the snapshots of the shards cannot be taken.
    /// The result stream may end with any other error.
    pub fn query<'a>(
        &'a self,
        sql: &'a str,
        asked: &'a Asked,
        meter: &'a Arc<Meter>,
    ) -> BoxFuture<'a, Result<Answer, SqlError>> {
        self.query_with(sql, Vec::new(), asked, meter)
    }

    /// Runs a query like [`Sql::query`], with the values of its placeholders.
    ///
    /// # Errors
    /// Those of [`Sql::query`]. The query is invalid unless it uses exactly these parameters.
    pub fn query_with<'a>(
        &'a self,
        sql: &'a str,
        parameters: Vec<Parameter>,
        asked: &'a Asked,
        meter: &'a Arc<Meter>,
    ) -> BoxFuture<'a, Result<Answer, SqlError>> {
        Box::pin(async move {
            if sql.len() > QUERY_BYTES_MAX {
                return Err(SqlError::TooLong { bytes: sql.len() });
            }
            self.node.cluster().check_sql_available().await?;
            let account = self.memory.account(Role::Query, asked.within);
            let (asked, meter) = (asked.clone(), Arc::clone(meter));
            let this = self.clone();
            let schemas = Schemas::new();
            let request = Request {
                sql: sql.to_owned(),
                translated: None,
                parameters,
                asked,
                meter,
                account,
                schemas,
                deadline: None,
            };
            detached(this.start_on_any_path(request)).await
        })
    }

    /// An empty buffer for an encoded result that must be complete before it is sent. It waits for
    /// memory for at most `within` at a time.
    #[must_use]
    pub fn buffer(&self, within: Duration) -> Buffer {
        Buffer::new(Arc::clone(&self.buffers), self.memory.account(Role::Query, within), within)
    }

    async fn start(self, mut request: Request) -> Result<Answer, SqlError> {
        let mut begun = tokio::time::Instant::now();
        let (within, account) = (request.asked.within, Arc::clone(&request.account));
        let values: usize = request.parameters.iter().map(Parameter::bytes).sum();
        let translation = request.translated.as_ref().map(|(it, _)| Arc::clone(it));
        let text = 2 * (request.length() + values) + sizes::program_bytes(request.programs());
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
        let words = request.sql.to_lowercase();
        let is_named = |name: &str| match &translation {
            Some(it) => it.tables.iter().any(|table| table.name == name),
            None => words.contains(&name.to_lowercase()),
        };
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
        let (mut planned, explain) = planning.await.map_err(|error| SqlError::failed(&error))??;
        stop_planner.disarm();
        if explain != Some(Explain::Plan) && planned.stages.iter().any(Stage::may_return_table) {
            let is_scan = guard::is_streaming(&planned.job.plan);
            let turns = if is_scan { &self.scan_turns } else { &self.large_turns };
            drop(planned.job.turn);
            planned.job.turn = turns.take(patience).await?;
        }
        if explain != Some(Explain::Plan) {
            if let Some(overlay) = &self.overlay {
                let read = planned.gatherer.substitute(overlay, &planned.stages, &account).await;
                read.map_err(|error| SqlError::of_running(&error, &account))?;
            }
            let prepared = planned.gatherer.prepare(&planned.job.plan, &planned.stages).await;
            prepared.map_err(|error| SqlError::of_running(&error, &account))?;
        }
        match (explain, translation) {
            (None, _) => planned.answer(&self.workers),
            (Some(how), Some(it)) => plan::answer(planned, how, &it, &self.workers).await,
            (Some(how), None) => explain::answer(planned, how, &self.workers).await,
        }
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

    /// The plan of a query, and whether it is only to be explained. Takes milliseconds.
    fn plan(
        &self,
        request: &Request,
        tables: &[Arc<Table>],
        turn: Turn,
    ) -> Result<(Planned, Option<Explain>), SqlError> {
        let Request { sql, account, .. } = request;
        if request.translated.is_none() {
            nesting::check(sql)?;
        }
        let runtime = Handle::current();
        let planned = sizes::planning(request.length(), account, || {
            let _entered = runtime.enter();
            match &request.translated {
                Some((translation, how)) => {
                    Ok((self.plan_translated(request, translation, tables, turn)?, *how))
                }
                None => self.plan_text(request, tables, turn),
            }
        });
        planned.map_err(|error| match account.refusal() {
            Some(_) => SqlError::of_running(&error, account),
            None => SqlError::of_planning(&error, sql),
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
        let Request { asked, meter, account, .. } = request;
        let plan_memory = sizes::charge_plan(request.length(), request.programs(), plan, account)?;
        // Samples may have waited for a shard.
        let left = request.deadline.map(|at| at.duration_since(tokio::time::Instant::now()));
        let within = left.unwrap_or(asked.within);
        let gatherer = self.gatherer(&Asked { within, ..asked.clone() }, meter);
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
        Ok(Planned { job, stages, gatherer, short_route: None, notes: notes::of(state) })
    }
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
        let (schema, report) = (self.job.plan.schema(), self.report());
        let batches = workers.run(self.job)?;
        let Some(named) = with_own_names(&schema) else {
            return Ok(Answer { schema, batches, report });
        };
        let schema = Arc::clone(&named);
        let rename = move |batch: RecordBatch| {
            let rows = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
            let columns = batch.columns().to_vec();
            let renamed = RecordBatch::try_new_with_options(Arc::clone(&named), columns, &rows);
            renamed.map_err(|error| SqlError::Failed { reason: error.to_string() })
        };
        let batches = batches.map(move |batch| batch.and_then(&rename)).boxed();
        Ok(Answer { schema, batches, report })
    }

    /// Runs the query only for its measurements.
    pub(crate) async fn discard_rows(self, workers: &Workers) -> Result<(), SqlError> {
        self.answer(workers)?.batches.try_for_each(|_| std::future::ready(Ok(()))).await
    }

    /// The statistics of the stages, which are updated as they run.
    pub(crate) fn report(&self) -> Report {
        let stages = Arc::new(Arc::clone(&self.gatherer.reports).into());
        Report { stages, notes: self.notes.clone(), is_short: false, plan: None }
    }
}

/// Returns the schema with unique column names, or `None` if they are already unique. A join can
/// produce two columns with the same name, and JSON readers would keep only the last one.
fn with_own_names(schema: &Schema) -> Option<SchemaRef> {
    let mut names = BTreeSet::new();
    let is_own = |field: &Arc<Field>| names.insert(field.name().clone());
    if schema.fields().iter().all(is_own) {
        return None;
    }
    let given: BTreeSet<&String> = schema.fields().iter().map(|field| field.name()).collect();
    let mut taken = BTreeSet::new();
    let fields = schema.fields().iter().map(|field| {
        let mut name = field.name().clone();
        let mut count = 1;
        while !taken.insert(name.clone()) {
            count += 1;
            let next = format!("{}_{count}", field.name());
            // Skip a name that another column already has.
            name = if given.contains(&next) { name } else { next };
        }
        field.as_ref().clone().with_name(name)
    });
    Some(Arc::new(Schema::new_with_metadata(fields.collect::<Vec<_>>(), schema.metadata().clone())))
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::DataType;

    use super::*;

    async fn with_one_turn() -> Sql {
        let modules = breccia_functions::Modules::new();
        let mut config = breccia_node::NodeConfig::in_memory();
        config.reduce.reductions = crate::with_stages(Default::default(), Arc::clone(&modules));
        let node = Node::open(config).await.expect("opens");
        let limits = Limits { queries_at_once: 1, ..Limits::default() };
        Sql::new(node.clone(), Functions::new(node, modules), limits)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_query_that_is_dropped_while_it_is_planned_frees_its_turn() {
        const STEP: usize = 16 << 10;
        let sql = with_one_turn().await.without_short_path();
        let (asked, meter) = (Asked::default(), Arc::default());
        // The planner will wait for this memory.
        let mut held = sql.memory.account(Role::Query, asked.within).empty();
        while held.try_resize(held.bytes() + STEP) {}
        held.shrink_to(held.bytes() - STEP);
        let is_planning = async {
            while sql.turns.take(Some(Duration::from_millis(200))).await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            _ = sql.query("select 1", &asked, &meter) => panic!("the planner had its memory"),
            () = is_planning => {}
        }
        assert!(sql.turns.take(Some(crate::limits::MEMORY_WAIT_MAX / 2)).await.is_ok());
    }

    #[tokio::test]
    async fn short_queries_do_not_wait_for_the_turns_of_scans_and_sorts() {
        let sql = with_one_turn().await;
        let (asked, meter) = (Asked::default(), Arc::default());
        let _scanning = sql.scan_turns.take(None).await.expect("is free");
        let _sorting = sql.large_turns.take(None).await.expect("is free");
        let long = ["select * from redis", "select * from redis order by 2"];
        let long = futures::future::select_all(long.map(|text| sql.query(text, &asked, &meter)));
        let short = async {
            for text in
                ["select 1", "select count(*) from redis", "select * from redis where _key = 'a'"]
            {
                let mut answer = sql.query(text, &asked, &meter).await.expect("starts");
                answer.batches.next().await.transpose().expect("runs");
            }
        };
        tokio::select! {
            biased;
            _ = long => panic!("a scan or sort has started without its turn"),
            () = short => {}
        }
    }

    #[test]
    fn columns_of_one_name_get_names_of_their_own() {
        let schema = |names: &[&str]| {
            let field = |name: &&str| Field::new(*name, DataType::Int64, true);
            Schema::new(names.iter().map(field).collect::<Vec<_>>())
        };
        assert_eq!(with_own_names(&schema(&["a", "b"])), None);
        let named = with_own_names(&schema(&["a", "a", "b", "a", "a_2"])).expect("named");
        let names: Vec<_> = named.fields().iter().map(|field| field.name().as_str()).collect();
        assert_eq!(names, ["a", "a_3", "b", "a_4", "a_2"]);
    }
}
