//! Describes the plan of a translated query with the client's names.
//!
//! The engine knows computed columns only by generated names. The description therefore follows the
//! columns from the scans upward, and gives each a *label*: the expression that computes it.

mod labels;
mod operators;
mod scans;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use breccia_postgres_dialect::explain::{Actual, Node};
use breccia_postgres_dialect::translate::Program;
use breccia_postgres_dialect::{Translation, UserTable};
use datafusion::common::Result;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::scalar_subquery::ScalarSubqueryExec;
use futures::stream::{self, StreamExt};

use super::Mode;
use crate::error::SqlError;
use crate::gather::Gather;
use crate::leaf::Leaf;
use crate::query::{Answer, Planned};
use crate::running::Workers;

/// The label of a column whose origin is not known.
const UNKNOWN: &str = "?column?";

type Operator = Arc<dyn ExecutionPlan>;

/// The state of one description.
struct Describer<'a> {
    mode: Mode,
    tables: &'a [Arc<UserTable>],
    programs: HashMap<&'a str, &'a Program>,
    /// Whether the names of columns need those of their tables.
    is_qualified: bool,
    /// The estimated rows of stages, by their numbers.
    estimates: BTreeMap<usize, u64>,
    /// The labels of projected columns by their names, for the operators that read stored rows.
    projected: HashMap<String, String>,
    /// The number of subplans so far, and the number before those that are in scope.
    subplans: usize,
    subplans_before: usize,
}

/// A step of the plan, and the labels of its columns.
struct Step {
    node: Node,
    labels: Vec<String>,
}

/// Returns an answer without rows, but with the plan.
pub(crate) async fn answer(
    planned: Planned,
    mode: Mode,
    Translation { tables, programs, .. }: &Translation,
    workers: &Workers,
) -> Result<Answer, SqlError> {
    let failed = |error| SqlError::failed(&error);
    let root = Arc::clone(&planned.job.plan);
    let is_qualified = planned.stages.len() > 1;
    let mut estimates = BTreeMap::new();
    if mode == Mode::ExplainAnalyze {
        planned.discard_rows(workers).await?;
    } else {
        estimates = scans::estimates(&planned).await?;
    }
    let programs = programs.iter().map(|it| (it.name(), it.as_ref())).collect();
    let mut describer = Describer {
        mode,
        tables,
        programs,
        is_qualified,
        estimates,
        projected: HashMap::new(),
        subplans: 0,
        subplans_before: 0,
    };
    let plan = Some(Box::new(describer.step(&root).map_err(failed)?.node));
    Ok(Answer { schema: root.schema(), batches: stream::empty().boxed(), plan })
}

impl Describer<'_> {
    fn step(&mut self, operator: &Operator) -> Result<Step> {
        if let Some(leaf) = operator.downcast_ref::<Leaf<Gather>>() {
            return self.scan(&leaf.origin);
        }
        if let Some(operator) = operator.downcast_ref::<ScalarSubqueryExec>() {
            return self.with_subplans(operator);
        }
        let mut inputs = Vec::new();
        for child in operator.children() {
            inputs.push(self.step(child)?);
        }
        self.operator(operator, inputs)
    }

    fn with_subplans(&mut self, operator: &ScalarSubqueryExec) -> Result<Step> {
        let outer = std::mem::replace(&mut self.subplans_before, self.subplans);
        self.subplans += operator.subqueries().len();
        let mut step = self.step(operator.input())?;
        for subquery in operator.subqueries() {
            let subplan = Some(self.subplan_name(subquery.index.as_usize()));
            step.node.children.push(Node { subplan, ..self.step(&subquery.plan)?.node });
        }
        self.subplans_before = outer;
        Ok(step)
    }

    fn subplan_name(&self, index: usize) -> String {
        format!("InitPlan {}", self.subplans_before + index + 1)
    }

    /// Creates the step for an operator, with the rows that it has returned if it counts them.
    fn node(&self, kind: &'static str, operator: &Operator, children: Vec<Node>) -> Node {
        let metrics = operator.metrics().filter(|_| self.mode == Mode::ExplainAnalyze);
        let rows = metrics.as_ref().and_then(|metrics| metrics.output_rows());
        let actual = rows.map(|rows| Actual { rows: rows as u64, loops: 1, rows_read: None });
        let mut node = Node { actual, ..Node::new(kind, children) };
        let spilled = metrics.and_then(|metrics| metrics.spilled_bytes());
        node.add_number("Spilled Bytes", spilled.filter(|bytes| *bytes > 0));
        node
    }
}
