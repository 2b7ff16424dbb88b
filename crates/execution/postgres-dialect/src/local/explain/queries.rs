//! Describes the clauses of a query, in the order in which they apply.

use breccia_postgres_values::{Result, Value};

use super::Describer;
use crate::explain::{Actual, Node, aggregate, sort_key, window};
use crate::local::counts::Place;
use crate::local::memory::address;
use crate::local::planner::SelectPlan;
use crate::tree::{
    Body, Distinct, Expr, ExprKind, Grouping, Query, Select, SetOperation, SetOperator,
};

/// A step, and the labels of its columns.
type Described = (Node, Vec<String>);

impl<'q> Describer<'q> {
    pub(super) fn query(&mut self, query: &'q Query) -> Result<Described> {
        self.stack.check()?;
        let (mut node, labels) = self.body(query)?;
        let at = |position: &usize| labels.get(*position).cloned().unwrap_or_default();
        if !query.order_by.is_empty() && !self.plans.presorted.contains(&address(query)) {
            let keys = query.order_by.iter();
            let keys =
                keys.map(|key| sort_key(&at(&key.target), key.is_descending, key.nulls_first));
            node = above("Sort", node, self.rows_of(query, query, Place::Body));
            node.add_list("Sort Key", keys.collect());
        }
        if let Body::Select(select) = &query.body
            && select.distinct != Distinct::No
        {
            node = above("Unique", node, self.rows_of(query, query, Place::Distinct));
            if let Distinct::On(positions) = &select.distinct {
                node.add_list("Group Key", positions.iter().map(at).collect());
            }
        }
        if query.limit.is_some() || query.offset.is_some() {
            node = above("Limit", node, self.actual(query, Place::Query));
            self.add_count(&mut node, "Count", query.limit.as_ref());
            self.add_count(&mut node, "Offset", query.offset.as_ref());
            self.attach(&mut node)?;
        }
        Ok((node, labels))
    }

    /// Returns the rows at a place that runs once for each run of its query.
    fn rows_of<T>(&self, query: &Query, node: &T, place: Place) -> Option<Actual> {
        let rows = self.actual(node, place)?.rows;
        Some(Actual { rows, ..self.actual(query, Place::Query)? })
    }

    fn add_count(&mut self, node: &mut Node, name: &'static str, count: Option<&'q Expr>) {
        match count.map(|count| &count.kind) {
            Some(ExprKind::Constant(Value::Int(rows))) => node.add_number(name, Some(*rows)),
            _ => node.add_text(name, count.map(|count| self.text(count))),
        }
    }

    fn body(&mut self, query: &'q Query) -> Result<Described> {
        let (mut node, labels) = match &query.body {
            Body::Select(select) => {
                let node = self.select(query, select)?;
                (node, self.texts(&select.targets))
            }
            Body::Values(rows) => {
                for value in rows.iter().flatten().filter(|value| value.has_subquery()) {
                    self.text(value);
                }
                let mut node = Node::new("Values Scan", Vec::new());
                node.estimated_rows = Some(rows.len() as u64);
                (node, (1..=query.outputs.len()).map(|at| format!("column{at}")).collect())
            }
            Body::SetOperation(operation) => self.set_operation(operation)?,
        };
        node.actual = node.actual.or(self.rows_of(query, query, Place::Body));
        self.attach(&mut node)?;
        Ok((node, labels))
    }

    pub(super) fn set_operation(&mut self, operation: &'q SetOperation) -> Result<Described> {
        let (left, labels) = self.query(&operation.left)?;
        let mut node = Node::new("SetOp", vec![left, self.query(&operation.right)?.0]);
        let command = match operation.operator {
            SetOperator::Union => "Union",
            SetOperator::Intersect => "Intersect",
            SetOperator::Except => "Except",
        };
        if operation.operator == SetOperator::Union && operation.is_all {
            node.kind = "Append";
        } else {
            let suffix = if operation.is_all { " All" } else { "" };
            node.add_text("Command", format!("{command}{suffix}"));
        }
        Ok((node, labels))
    }

    fn select(&mut self, query: &'q Query, select: &'q Select) -> Result<Node> {
        let plans = self.plans;
        let mut node = match plans.selects.get(&address(select)) {
            Some(SelectPlan::Rows(loops)) => self.loops(loops)?,
            Some(SelectPlan::Extremes(all)) => {
                let reads = all.iter().map(|(_, loops)| self.loops(loops));
                match <[Node; 1]>::try_from(reads.collect::<Result<Vec<_>>>()?) {
                    Ok([only]) => only,
                    Err(reads) => Node::new("Append", reads),
                }
            }
            None => {
                let mut node = Node::new("Result", Vec::new());
                node.add_text("One-Time Filter", select.filter.as_ref().map(|it| self.text(it)));
                node
            }
        };
        if let Some(grouping) = &select.grouping {
            node = above("Aggregate", node, self.rows_of(query, grouping, Place::Groups));
            self.grouping(grouping, &mut node);
            self.attach(&mut node)?;
        }
        if !select.windows.is_empty() {
            node = above("WindowAgg", node, None);
            let mut calls = Vec::new();
            for call in &select.windows {
                let name = call.routine.name;
                let arguments = self.texts(&call.arguments);
                let filter = call.filter.as_ref().map(|condition| self.text(condition));
                let text = if arguments.is_empty() && name != "count" {
                    format!("{name}()")
                } else {
                    aggregate(name, false, &arguments, filter)
                };
                let label =
                    window(&text, &self.texts(&call.partition_by), &self.sort_keys(&call.order_by));
                self.labels.insert(call.column.id, label.clone());
                calls.push(label);
            }
            node.add_list("Calls", calls);
        }
        for call in &select.set_calls {
            let arguments = self.texts(&call.arguments).join(", ");
            self.labels.insert(call.column.id, format!("{}({arguments})", call.routine.name));
        }
        Ok(if select.set_calls.is_empty() { node } else { above("ProjectSet", node, None) })
    }

    fn grouping(&mut self, grouping: &'q Grouping, node: &mut Node) {
        let keys = self.texts(grouping.keys.iter().map(|key| &key.expr));
        self.labels.extend(grouping.keys.iter().map(|key| key.column.id).zip(keys.clone()));
        for call in &grouping.grouping_calls {
            let own = Vec::from_iter(call.keys.iter().filter_map(|at| keys.get(*at).cloned()));
            self.labels.insert(call.column.id, format!("GROUPING({})", own.join(", ")));
        }
        let mut calls = Vec::new();
        for call in &grouping.aggregates {
            let arguments = self.texts(&call.arguments);
            let filter = call.filter.as_ref().map(|condition| self.text(condition));
            self.sort_keys(&call.order_by);
            let label = aggregate(call.routine.name, call.is_distinct, &arguments, filter);
            self.labels.insert(call.column.id, label.clone());
            calls.push(label);
        }
        node.add_list("Group Key", keys);
        node.add_list("Calls", calls);
        node.add_text("Filter", grouping.having.as_ref().map(|condition| self.text(condition)));
    }
}

pub(super) fn above(kind: &'static str, input: Node, actual: Option<Actual>) -> Node {
    Node { actual, ..Node::new(kind, vec![input]) }
}
