//! Runs a query of user tables in rounds, with one batch of reads for each level of dependency.
//!
//! A *pass* interprets the query over the rows that have been read. A lookup whose rows are missing
//! records its read, and yields nothing. The rows and errors of such a pass are discarded, its reads
//! are sent together, and the query runs again.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use breccia_postgres_values::{Error, Result, SqlState, Value, meter};

use super::Budget;
use super::answers::Requests;
use super::counts::Counts;
use super::machine::{Machine, Stack};
use super::path::Reach;
use super::planner::{Plans, SelectPlan};
use super::semijoin::exists_as_in;
use super::suitability::Suitability;
use super::table::TableScan;
use crate::reading::{Access, BYTES_MAX, Path, Read, Reader, Retreat};
use crate::tree::Query;
use crate::write::Host;
use crate::{Analyzed, Scope};

const ROUNDS_MAX: usize = 24;

/// The effort of a pass on the connection's own task. A pass that needs more moves to a worker.
const LIGHT: Effort = Effort { steps: 100_000, bytes: 512 << 10, stack_bytes: 256 << 10 };
const LIGHT_TIME_MAX: Duration = Duration::from_millis(2);
const STEPS_PER_CLOCK_READING: usize = 256;
/// The effort of a pass on a worker. The analytical engine does larger work faster.
const HEAVY: Effort =
    Effort { steps: 500_000, bytes: 16 * BYTES_MAX, stack_bytes: Stack::BYTES_MAX };

/// After this many overflows in a row, a plan is tried in only one of `RETRY_INTERVAL` executions.
const OVERFLOWS_MAX: u32 = 8;
const RETRY_INTERVAL: u32 = 4;

self_cell::self_cell!(
    pub(super) struct PlannedQuery {
        owner: Query,
        #[covariant]
        dependent: Planned,
    }
);

pub(super) struct Planned<'q> {
    pub(super) plans: Plans<'q>,
    suitability: Suitability<'q>,
}

/// The plan of a query that reads user tables. All executions share it.
pub(crate) struct Plan {
    pub(super) query: PlannedQuery,
    /// The reads of whole tables.
    scans: Vec<Arc<Access>>,
    /// The `select`s with reads that are worth sending before the first pass.
    early_selects: Vec<usize>,
    overflows: AtomicU32,
}

/// The result of a query that the row executor has run.
#[derive(Debug)]
pub struct Executed {
    /// The rows, which the receiver must charge to its account.
    pub rows: Vec<Vec<Value>>,
    /// The reads, with their answers.
    pub reads: Vec<Read>,
    /// The number of batches in which they were sent.
    pub rounds: usize,
    pub(super) counts: Option<Box<Counts>>,
}

/// One execution, between its passes.
struct Run {
    plan: Arc<Plan>,
    parameters: Arc<[Value]>,
    reads: Vec<Read>,
    requests: Requests,
    counts: Option<Box<Counts>>,
}

enum Progress {
    Done(Result<Vec<Vec<Value>>>),
    NeedsRows,
    Retreats(Retreat),
}

#[derive(Clone, Copy)]
struct Effort {
    steps: usize,
    bytes: usize,
    stack_bytes: usize,
}

/// Stops a pass that exceeds an effort.
struct Limited<'a> {
    effort: Effort,
    /// The budget of a worker. Without one, the pass also has a time limit.
    worker: Option<&'a dyn Budget>,
    /// Whether the clock is read at every step.
    is_wary: bool,
    first_reading: Cell<Option<Instant>>,
    steps: Cell<usize>,
    bytes: Cell<usize>,
    is_exceeded: Cell<bool>,
}

/// Runs a query, or returns `None` if it needs the analytical engine.
pub fn execute(
    analyzed: &Analyzed,
    parameters: &Arc<[Value]>,
    host: &dyn Host,
    reader: &mut dyn Reader,
) -> impl Future<Output = Result<Option<Executed>>> + Send {
    execute_counting(analyzed, parameters, host, reader, None)
}

/// Returns the reads with which [`execute`] would begin, or none unless that is light work.
pub async fn first_reads(
    analyzed: &Analyzed,
    parameters: &Arc<[Value]>,
    host: &dyn Host,
) -> Result<Vec<Read>> {
    let is_light = |plan: &&Arc<Plan>| {
        let suitability = &plan.query.borrow_dependent().suitability;
        suitability.is_light && suitability.volatile_targets.is_none()
    };
    let Some(plan) = Plan::of(analyzed, host).await?.filter(is_light) else {
        return Ok(Vec::new());
    };
    let mut run = Run::new(plan, parameters, None);
    let needs_rows = matches!(run.advance_in_place(&host.scope()), Some(Progress::NeedsRows));
    Ok(if needs_rows { run.reads } else { Vec::new() })
}

/// Like [`execute`], and adds the measurements of the run to `counts` if there are any.
pub(super) async fn execute_counting(
    analyzed: &Analyzed,
    parameters: &Arc<[Value]>,
    host: &dyn Host,
    reader: &mut dyn Reader,
    counts: Option<Box<Counts>>,
) -> Result<Option<Executed>> {
    let Some(plan) = Plan::of(analyzed, host).await? else { return Ok(None) };
    if !plan.suits(reader) || plan.usually_overflows() {
        return Ok(None);
    }
    let outcome = Run::new(plan, parameters, counts).complete(host, reader).await?;
    plan.record(outcome.as_ref().err().copied());
    Ok(outcome.ok())
}

impl Plan {
    /// Returns the query's plan, which its first execution makes on a worker.
    pub(crate) async fn of<'a>(
        analyzed: &'a Analyzed,
        host: &dyn Host,
    ) -> Result<Option<&'a Arc<Self>>> {
        if let Some(plan) = analyzed.plan.get() {
            return Ok(plan.as_ref());
        }
        let query = analyzed.query.clone();
        let plan = on_worker(host, move |_, budget| match Self::best(query, budget) {
            Ok(plan) => Ok(Some(Arc::new(plan))),
            Err(error) if error.state() == SqlState::STATEMENT_TOO_COMPLEX => Ok(None),
            Err(error) if error.state() == SqlState::FEATURE_NOT_SUPPORTED => Ok(None),
            Err(error) => Err(error),
        });
        let plan = Box::pin(plan).await?;
        Ok(analyzed.plan.get_or_init(|| plan).as_ref())
    }

    fn best(query: Query, budget: &dyn Budget) -> Result<Self> {
        let plan = Self::new(query, budget)?;
        let other = (!plan.scans.is_empty()).then(|| exists_as_in(plan.query.borrow_owner()));
        let other = other.flatten().map(|query| Self::new(query, budget)).transpose()?;
        Ok(other.filter(|other| other.scans.len() < plan.scans.len()).unwrap_or(plan))
    }

    fn new(query: Query, budget: &dyn Budget) -> Result<Self> {
        let query = PlannedQuery::try_new(query, |query| -> Result<_> {
            let plans = Plans::new(query, true, budget)?;
            let suitability = Suitability::of(query, &plans)
                .ok_or_else(|| Error::unsupported("a volatile call in this position"))?;
            Ok(Planned { plans, suitability })
        })?;
        let mut scans = Vec::new();
        let mut early_selects = Vec::new();
        for (address, select) in &query.borrow_dependent().plans.selects {
            let tables = tables_of(select);
            let whole = tables.iter().filter(|scan| scan.access.path == Path::Whole);
            scans.extend(whole.map(|scan| Arc::clone(&scan.access)));
            early_selects.extend(tables.into_iter().any(is_early).then_some(*address));
        }
        Ok(Self { query, scans, early_selects, overflows: AtomicU32::new(0) })
    }

    /// Whether every table is either reached by a key or an index, or may be small.
    pub(crate) fn suits(&self, reader: &dyn Reader) -> bool {
        self.scans.iter().all(|access| reader.may_be_small(&access.table))
    }

    fn usually_overflows(&self) -> bool {
        self.overflows.load(Ordering::Relaxed) >= OVERFLOWS_MAX
            && !self.overflows.fetch_add(1, Ordering::Relaxed).is_multiple_of(RETRY_INTERVAL)
    }

    fn record(&self, retreat: Option<Retreat>) {
        let overflows = self.overflows.load(Ordering::Relaxed);
        match retreat {
            Some(Retreat::TooLarge) if overflows < OVERFLOWS_MAX => {
                self.overflows.store(overflows + 1, Ordering::Relaxed)
            }
            None if overflows > 0 => self.overflows.store(0, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl fmt::Debug for Plan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Plan").finish_non_exhaustive()
    }
}

impl Run {
    fn new(plan: &Arc<Plan>, parameters: &Arc<[Value]>, counts: Option<Box<Counts>>) -> Self {
        Self {
            plan: Arc::clone(plan),
            parameters: Arc::clone(parameters),
            reads: Vec::new(),
            requests: Requests::default(),
            counts,
        }
    }

    async fn complete(
        mut self,
        host: &dyn Host,
        reader: &mut dyn Reader,
    ) -> Result<Result<Executed, Retreat>> {
        let mut is_light = self.plan.query.borrow_dependent().suitability.is_light;
        for rounds in 0..=ROUNDS_MAX {
            let light = is_light.then(|| self.advance_in_place(&host.scope())).flatten();
            is_light = light.is_some();
            let progress;
            (self, progress) = match light {
                Some(progress) => (self, progress),
                None => Box::pin(self.advance_on_worker(host)).await?,
            };
            let fetched = match progress {
                Progress::Done(rows) => {
                    return Ok(Ok(Executed {
                        rows: rows?,
                        reads: self.reads,
                        rounds,
                        counts: self.counts,
                    }));
                }
                Progress::Retreats(retreat) => Err(retreat),
                Progress::NeedsRows if rounds == ROUNDS_MAX => break,
                Progress::NeedsRows => self.fetch(reader).await,
            };
            if let Err(retreat) = fetched {
                return Ok(Err(retreat));
            }
        }
        Ok(Err(Retreat::TooLarge))
    }

    async fn fetch(&mut self, reader: &mut dyn Reader) -> Result<(), Retreat> {
        let Some(counts) = &mut self.counts else { return reader.fetch(&mut self.reads).await };
        let unanswered = self.reads.iter().enumerate().filter(|(_, read)| read.found.is_none());
        let positions = Vec::from_iter(unanswered.map(|(position, _)| position));
        reader.fetch(&mut self.reads).await?;
        counts.add_answers(&self.reads, &positions);
        Ok(())
    }

    /// Returns `None` if the pass is too much work for the calling task.
    fn advance_in_place(&mut self, scope: &Scope<'_>) -> Option<Progress> {
        let grant = |bytes| if bytes > LIGHT.bytes { Err(exceeded()) } else { Ok(()) };
        let is_wary = self.plan.query.borrow_dependent().suitability.has_patterns;
        let budget = Limited { is_wary, ..Limited::new(LIGHT, None) };
        meter::run(Box::new(grant), || self.advance(scope, &budget)).ok()?
    }

    async fn advance_on_worker(mut self, host: &dyn Host) -> Result<(Self, Progress)> {
        on_worker(host, move |scope, budget| {
            let progress = self.advance(scope, &Limited::new(HEAVY, Some(budget)));
            Ok((self, progress.unwrap_or(Progress::Retreats(Retreat::TooLarge))))
        })
        .await
    }

    /// Returns `None` if the budget is exceeded.
    fn advance(&mut self, scope: &Scope<'_>, budget: &Limited<'_>) -> Option<Progress> {
        let has_volatile =
            self.plan.query.borrow_dependent().suitability.volatile_targets.is_some();
        let mut progress = self.pass(scope, budget, has_volatile);
        if has_volatile && matches!(progress, Progress::Done(Ok(_))) {
            progress = self.pass(scope, budget, false);
        }
        let lacks_resources = match &progress {
            // A larger result is streamed, and its permissions are checked again for each batch.
            Progress::Done(Ok(rows)) => {
                budget.worker.is_some()
                    && rows.iter().flatten().map(Value::size_bytes).sum::<usize>() > BYTES_MAX
            }
            Progress::Done(Err(error)) => {
                [SqlState::STATEMENT_TOO_COMPLEX, SqlState::OUT_OF_MEMORY].contains(&error.state())
            }
            Progress::NeedsRows | Progress::Retreats(_) => false,
        };
        (!budget.is_exceeded.get() && !lacks_resources).then_some(progress)
    }

    fn pass(&mut self, scope: &Scope<'_>, budget: &Limited<'_>, is_trial: bool) -> Progress {
        let Planned { plans, suitability } = self.plan.query.borrow_dependent();
        let is_first = self.requests.is_empty();
        let mut machine = Machine::new(plans, &self.parameters, *scope, budget);
        machine.stack.bytes_max = budget.effort.stack_bytes;
        machine.answers = &self.reads;
        machine.counts = self.counts.is_some().then(RefCell::default);
        machine.requests = std::mem::take(&mut self.requests).into();
        machine.deferred_targets = suitability.volatile_targets.filter(|_| is_trial);
        let mut progress = Progress::NeedsRows;
        // The translation knows which failing constants are unreachable.
        if is_first && suitability.constants.iter().any(|it| machine.value(it).is_err()) {
            progress = Progress::Retreats(Retreat::Unsupported);
        } else if !(is_first && send_early(&self.plan, &machine)) {
            let rows =
                machine.collect(self.plan.query.borrow_owner(), usize::MAX).map(|it| it.rows);
            if machine.requests.borrow().misses == 0 {
                progress = Progress::Done(rows);
            }
        }
        self.requests = machine.requests.take();
        if let Some((counts, steps)) = self.counts.as_mut().zip(machine.counts.take()) {
            counts.steps = steps.into_inner();
        }
        drop(machine);
        self.requests.apply(&mut self.reads);
        if self.requests.is_excessive() { Progress::Retreats(Retreat::TooLarge) } else { progress }
    }
}

/// Requests the selective reads that depend on no other, and returns whether there are any.
fn send_early<'q>(plan: &Plan, machine: &Machine<'q>) -> bool {
    let selects = plan.early_selects.iter().filter_map(|at| machine.plans.selects.get(at));
    let scans = selects.flat_map(tables_of).filter(|scan| is_early(scan));
    scans.filter(|scan| matches!(machine.request(scan), Ok(Some(_)))).count() > 0
}

fn is_early(scan: &TableScan<'_>) -> bool {
    scan.is_fixed && scan.supply.reach <= Reach::Equal
}

pub(super) fn tables_of<'a, 'q>(select: &'a SelectPlan<'q>) -> Vec<&'a TableScan<'q>> {
    let mut found = Vec::new();
    match select {
        SelectPlan::Rows(loops) => loops.tables(&mut found),
        SelectPlan::Extremes(all) => all.iter().for_each(|(_, loops)| loops.tables(&mut found)),
    }
    found
}

pub(super) async fn on_worker<T: Send + 'static>(
    host: &dyn Host,
    work: impl FnOnce(&Scope<'_>, &dyn Budget) -> Result<T> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = mpsc::sync_channel(1);
    let work = move |scope: &Scope<'_>, budget: &dyn Budget| {
        sender.send(work(scope, budget)?).map_err(Error::internal)
    };
    host.compute(Box::new(work)).await?;
    receiver.try_recv().map_err(Error::internal)
}

impl<'a> Limited<'a> {
    fn new(effort: Effort, worker: Option<&'a dyn Budget>) -> Self {
        Self {
            effort,
            worker,
            is_wary: false,
            first_reading: Cell::new(None),
            steps: Cell::new(0),
            bytes: Cell::new(0),
            is_exceeded: Cell::new(false),
        }
    }

    fn require(&self, is_within: bool) -> Result<()> {
        self.is_exceeded.set(self.is_exceeded.get() || !is_within);
        if self.is_exceeded.get() { Err(exceeded()) } else { Ok(()) }
    }

    fn has_time(&self) -> bool {
        let first = self.first_reading.get().unwrap_or_else(Instant::now);
        self.first_reading.set(Some(first));
        first.elapsed() < LIGHT_TIME_MAX
    }
}

impl Budget for Limited<'_> {
    fn charge(&self, bytes: usize) -> Result<()> {
        let total = self.bytes.get().saturating_add(bytes);
        self.require(total <= self.effort.bytes)?;
        self.worker.map_or(Ok(()), |worker| worker.charge(bytes))?;
        self.bytes.set(total);
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.bytes.set(self.bytes.get().saturating_sub(bytes));
        self.worker.inspect(|worker| worker.release(bytes));
    }

    fn check(&self) -> Result<()> {
        let steps = self.steps.get() + 1;
        self.steps.set(steps);
        self.require(steps <= self.effort.steps)?;
        match self.worker {
            Some(worker) => worker.check(),
            None => {
                let reads_clock = self.is_wary || steps.is_multiple_of(STEPS_PER_CLOCK_READING);
                self.require(!reads_clock || self.has_time())
            }
        }
    }
}

pub(super) fn exceeded() -> Error {
    Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, "the query exceeds the row executor's budget")
}
