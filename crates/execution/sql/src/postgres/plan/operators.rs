//! Turns the engine's operators into steps. Those that only move or rename rows are left out.

use breccia_postgres_dialect::explain::conjunction;
use datafusion::common::{JoinSide, JoinType, Result};
use datafusion::physical_plan::aggregates::{
    AggregateExec, AggregateInputMode, AggregateOutputMode,
};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::utils::{ColumnIndex, build_join_schema};
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec};
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};

use super::{Describer, Operator, Step, UNKNOWN};

impl Describer<'_> {
    pub(super) fn operator(&mut self, operator: &Operator, mut inputs: Vec<Step>) -> Result<Step> {
        let step = match (inputs.pop(), inputs.pop()) {
            (Some(input), None) => self.unary(operator, input)?,
            (Some(right), Some(left)) if is_join(operator) => self.join(operator, left, right),
            (last, other) => {
                inputs.extend(other.into_iter().chain(last));
                self.other(operator, inputs)
            }
        };
        Ok(self.limited(operator, step))
    }

    fn unary(&mut self, operator: &Operator, Step { node, labels }: Step) -> Result<Step> {
        let outputs = self.outputs(operator, &labels)?;
        let mut step = self.node("", operator, Vec::new());
        if let Some(filter) = operator.downcast_ref::<FilterExec>() {
            step.kind = "Result";
            step.add_text("Filter", self.label(filter.predicate(), &labels));
        } else if let Some(sort) = operator.downcast_ref::<SortExec>() {
            step.kind = "Sort";
            step.add_list("Sort Key", self.sort_keys(sort.expr(), &labels));
        } else if let Some(merge) = operator.downcast_ref::<SortPreservingMergeExec>()
            && !["Sort", "Limit"].contains(&node.kind)
            && merge.fetch().is_some()
        {
            step.kind = "Sort";
            step.add_list("Sort Key", self.sort_keys(merge.expr(), &labels));
        } else if let Some(aggregate) = operator.downcast_ref::<AggregateExec>()
            && aggregate.mode().output_mode() == AggregateOutputMode::Final
        {
            let groups = aggregate.group_expr();
            let mut keys = Vec::from_iter(outputs.iter().take(groups.expr().len()).cloned());
            keys.retain(|key| key != GROUPING_SET);
            step.kind = "Aggregate";
            step.add_list("Group Key", keys);
            step.add_list(
                "Calls",
                outputs.iter().skip(groups.num_group_exprs()).cloned().collect(),
            );
        } else if operator.is::<WindowAggExec>() || operator.is::<BoundedWindowAggExec>() {
            step.kind = "WindowAgg";
            step.add_list("Calls", outputs.iter().skip(labels.len()).cloned().collect());
        } else if operator.name() == "UnnestExec" {
            step.kind = "ProjectSet";
        } else {
            return Ok(Step { node, labels: outputs });
        }
        step.children.push(node);
        Ok(Step { node: step, labels: outputs })
    }

    /// Returns the labels of the columns of an operator with one input.
    pub(super) fn outputs(&mut self, operator: &Operator, input: &[String]) -> Result<Vec<String>> {
        if let Some(projection) = operator.downcast_ref::<ProjectionExec>() {
            let labels = self.labels(projection.expr().iter().map(|it| &it.expr), input);
            let names = projection.expr().iter().map(|it| it.alias.clone());
            self.projected.extend(names.zip(labels.iter().cloned()));
            return Ok(labels);
        }
        if let Some(filter) = operator.downcast_ref::<FilterExec>() {
            return Ok(picked(input.to_vec(), filter.projection().as_deref()));
        }
        if let Some(aggregate) = operator.downcast_ref::<AggregateExec>() {
            return self.aggregated(aggregate, input);
        }
        let whole = operator.downcast_ref().map(WindowAggExec::window_expr);
        let calls = whole.or(operator.downcast_ref().map(BoundedWindowAggExec::window_expr));
        let calls = calls.into_iter().flatten().map(|call| self.window_call(call.as_ref(), input));
        Ok(input.iter().cloned().chain(calls).collect())
    }

    /// Labels each column of an aggregate's partial state with the call.
    fn aggregated(&self, aggregate: &AggregateExec, input: &[String]) -> Result<Vec<String>> {
        let groups = aggregate.group_expr();
        let mut labels = self.labels(groups.expr().iter().map(|(key, _)| key), input);
        labels.resize(groups.num_group_exprs(), GROUPING_SET.to_owned());
        let mut state = labels.len();
        for (call, filter) in aggregate.aggr_expr().iter().zip(aggregate.filter_expr()) {
            let label = match aggregate.mode().input_mode() {
                AggregateInputMode::Raw => self.aggregate_call(call, filter.as_ref(), input),
                AggregateInputMode::Partial => label_at(input, state),
            };
            let width = call.state_fields()?.len();
            state += width;
            let is_partial = aggregate.mode().output_mode() == AggregateOutputMode::Partial;
            labels.resize(labels.len() + if is_partial { width } else { 1 }, label);
        }
        Ok(labels)
    }

    fn join(&self, operator: &Operator, left: Step, right: Step) -> Step {
        let hash = operator.downcast_ref::<HashJoinExec>();
        let (join_type, filter, projection) = match (hash, operator.downcast_ref()) {
            (Some(join), _) => (*join.join_type(), join.filter(), join.projection.as_deref()),
            (_, Some::<&NestedLoopJoinExec>(join)) => {
                (*join.join_type(), join.filter(), join.projection().as_deref())
            }
            (None, None) => (JoinType::Inner, None, None),
        };
        let labels_of = |columns: &[ColumnIndex]| {
            Vec::from_iter(columns.iter().map(|column| match column.side {
                JoinSide::Left => label_at(&left.labels, column.index),
                JoinSide::Right => label_at(&right.labels, column.index),
                JoinSide::None => "(has a match)".to_owned(),
            }))
        };
        let kind = if hash.is_some() { "Hash Join" } else { "Nested Loop" };
        let mut node = self.node(kind, operator, Vec::new());
        node.join_type = Some(name_of(join_type));
        let pairs = hash.into_iter().flat_map(HashJoinExec::on).map(|(own, other)| {
            format!("({} = {})", self.label(own, &left.labels), self.label(other, &right.labels))
        });
        node.add_text("Hash Cond", conjunction(pairs.collect()));
        let filter = filter.map(|it| self.label(it.expression(), &labels_of(it.column_indices())));
        node.add_text("Join Filter", filter);
        let columns = match operator.children().as_slice() {
            [own, other] => build_join_schema(&own.schema(), &other.schema(), &join_type).1,
            _ => Vec::new(),
        };
        let labels = picked(labels_of(&columns), projection);
        node.children = vec![left.node, right.node];
        Step { node, labels }
    }

    /// Describes an operator without an input, or one that is not a join and has several.
    fn other(&self, operator: &Operator, inputs: Vec<Step>) -> Step {
        let (kind, source) = match operator.name() {
            "UnionExec" | "InterleaveExec" => ("Append", inputs.first()),
            "RecursiveQueryExec" => ("Recursive Union", inputs.first()),
            "MaterializedCteExec" => ("Materialize", inputs.last()),
            "MaterializedCteScanExec" => ("CTE Scan", None),
            "WorkTableExec" => ("WorkTable Scan", None),
            _ => ("Result", None),
        };
        let labels = source.map(|input| input.labels.clone()).unwrap_or_else(|| {
            let schema = operator.schema();
            let known = schema.fields().iter().map(|field| self.projected.get(field.name()));
            known.map(|label| label.map_or(UNKNOWN, String::as_str).to_owned()).collect()
        });
        let children = inputs.into_iter().map(|input| input.node).collect();
        let mut node = self.node(kind, operator, children);
        node.add_text("One-Time Filter", (operator.name() == "EmptyExec").then(|| "false".into()));
        Step { node, labels }
    }

    /// Adds the limit of an operator. The engine repeats a limit in several operators.
    fn limited(&self, operator: &Operator, Step { mut node, labels }: Step) -> Step {
        let offset = operator.downcast_ref().map(GlobalLimitExec::skip).filter(|rows| *rows > 0);
        // A guard does not report the limit of its operator.
        let count = operator.downcast_delegate().unwrap_or(operator.as_ref()).fetch();
        if count.or(offset).is_none() {
            return Step { node, labels };
        }
        let is_repeated = node.kind == "Limit" && node.details.iter().all(|it| it.0 != "Offset");
        let children = if is_repeated { std::mem::take(&mut node.children) } else { vec![node] };
        let mut node = self.node("Limit", operator, children);
        node.details.clear();
        node.add_number("Count", count);
        node.add_number("Offset", offset);
        Step { node, labels }
    }
}

/// The label of the column that tells grouping sets apart.
const GROUPING_SET: &str = "(grouping set)";

fn is_join(operator: &Operator) -> bool {
    operator.is::<HashJoinExec>()
        || operator.is::<NestedLoopJoinExec>()
        || operator.is::<CrossJoinExec>()
}

const fn name_of(join_type: JoinType) -> &'static str {
    match join_type {
        JoinType::Inner => "Inner",
        JoinType::Left => "Left",
        JoinType::Right => "Right",
        JoinType::Full => "Full",
        JoinType::LeftSemi => "Semi",
        JoinType::RightSemi => "Right Semi",
        JoinType::LeftAnti => "Anti",
        JoinType::RightAnti => "Right Anti",
        JoinType::LeftMark => "Mark",
        JoinType::RightMark => "Right Mark",
    }
}

fn label_at(labels: &[String], position: usize) -> String {
    labels.get(position).map_or(UNKNOWN, String::as_str).to_owned()
}

fn picked(labels: Vec<String>, positions: Option<&[usize]>) -> Vec<String> {
    match positions {
        Some(positions) => positions.iter().map(|at| label_at(&labels, *at)).collect(),
        None => labels,
    }
}
