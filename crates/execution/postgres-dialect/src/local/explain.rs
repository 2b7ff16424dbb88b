//! Describes the row executor's plans for `explain`.

mod names;
mod queries;
mod sources;

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use breccia_postgres_values::{Result, Value};

use super::can_run;
use super::counts::{Counts, Place};
use super::machine::{Machine, Stack, finish};
use super::memory::address;
use super::planner::Plans;
use super::rounds::{Plan, execute_counting, on_worker, tables_of};
use crate::Analyzed;
use crate::explain::{Actual, Node};
use crate::reading::{Access, Path, Reader};
use crate::tree::{ColumnId, CteId, Query, Subquery};
use crate::write::Host;

/// The figures that accompany the steps of a plan.
enum Figures {
    /// The shards that each read would ask, by the address of its access.
    Expected(HashMap<usize, Shards>),
    Measured(Counts),
}

struct Shards {
    /// The shards for one value or range.
    each: usize,
    /// The shards of the whole table.
    all: usize,
}

/// The state of one description.
struct Describer<'q> {
    plans: &'q Plans<'q>,
    figures: &'q Figures,
    /// Whether the names of columns need those of their sources.
    is_qualified: bool,
    sources: usize,
    /// The text for each column that has been defined so far.
    labels: HashMap<ColumnId, String>,
    /// The subqueries in the order of their numbers, and how many of them have been described.
    subplans: Vec<&'q Subquery>,
    attached: usize,
    described_ctes: HashSet<CteId>,
    /// The conditions of the current step that are shown as those of its index.
    index_conditions: Vec<String>,
    stack: Stack,
}

/// Returns the plan of a query, or `None` if it needs the analytical engine. With `analyzes`, the
/// query runs. A query of user tables needs a reader.
pub async fn explain(
    analyzed: &Analyzed,
    parameters: &Arc<[Value]>,
    host: &dyn Host,
    reader: Option<Box<dyn Reader>>,
    analyzes: bool,
) -> Result<Option<Node>> {
    if can_run(analyzed) {
        return without_tables(analyzed.query.clone(), parameters, host, analyzes).await.map(Some);
    }
    let Some(mut reader) = reader else { return Ok(None) };
    let Some(plan) = Plan::of(analyzed, host).await?.cloned() else { return Ok(None) };
    let figures = if analyzes {
        let counts = Some(Box::default());
        let executed = execute_counting(analyzed, parameters, host, &mut *reader, counts).await?;
        executed.and_then(|executed| executed.counts).map(|counts| Figures::Measured(*counts))
    } else {
        plan.suits(&*reader).then(|| expected(&plan, &*reader))
    };
    let Some(figures) = figures else { return Ok(None) };
    on_worker(host, move |_, _| {
        describe(plan.query.borrow_owner(), &plan.query.borrow_dependent().plans, &figures)
            .map(Some)
    })
    .await
}

async fn without_tables(
    query: Query,
    parameters: &Arc<[Value]>,
    host: &dyn Host,
    analyzes: bool,
) -> Result<Node> {
    let parameters = Arc::clone(parameters);
    on_worker(host, move |scope, budget| {
        let plans = Plans::new(&query, false, budget)?;
        if !analyzes {
            return describe(&query, &plans, &Figures::Expected(HashMap::new()));
        }
        let mut machine = Machine::new(&plans, &parameters, *scope, budget);
        machine.counts = Some(RefCell::default());
        finish(machine.query(&query, &mut |_| Ok(())))?;
        let steps = machine.counts.take().unwrap_or_default().into_inner();
        let counts = Counts { steps, ..Counts::default() };
        describe(&query, &plans, &Figures::Measured(counts))
    })
    .await
}

fn expected(plan: &Plan, reader: &dyn Reader) -> Figures {
    let scans = plan.query.borrow_dependent().plans.selects.values().flat_map(tables_of);
    let shards = |access: &Access| {
        let whole = Access {
            table: Arc::clone(&access.table),
            path: Path::Whole,
            columns: Vec::new(),
            order: Vec::new(),
            prepared: OnceLock::new(),
        };
        (address(access), Shards { each: reader.shards(access), all: reader.shards(&whole) })
    };
    Figures::Expected(scans.map(|scan| shards(&scan.access)).collect())
}

fn describe<'q>(query: &'q Query, plans: &'q Plans<'q>, figures: &'q Figures) -> Result<Node> {
    let describer = |is_qualified| Describer {
        plans,
        figures,
        is_qualified,
        sources: 0,
        labels: HashMap::new(),
        subplans: Vec::new(),
        attached: 0,
        described_ctes: HashSet::new(),
        index_conditions: Vec::new(),
        stack: Stack::new(),
    };
    let mut first = describer(false);
    let (node, _) = first.query(query)?;
    Ok(if first.sources > 1 { describer(true).query(query)?.0 } else { node })
}

impl Describer<'_> {
    fn actual<T>(&self, node: &T, place: Place) -> Option<Actual> {
        match self.figures {
            Figures::Expected(_) => None,
            Figures::Measured(counts) => Some(counts.step(node, place)),
        }
    }
}
