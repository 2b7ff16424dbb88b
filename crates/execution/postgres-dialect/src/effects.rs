//! Separates the calls of sequence functions from the reads of a query.
//!
//! Only the connection's node can make such calls, and it must make each one once. It therefore
//! computes the outputs that have them from the rows of a query without them. The number of those
//! rows is then known, so one request draws the values for all.

use std::mem::replace;
use std::sync::Arc;

use breccia_postgres_values::{Result, Type, Value, meter};

use crate::catalog::routines::sequences::{counter, sequence_in};
use crate::tree::{Body, ColumnId, Distinct, Expr, ExprKind, OrderKey, Output, Query, Source};
use crate::{Analyzed, Scope, evaluate};

/// A query whose outputs call sequence functions, in two steps.
#[derive(Debug)]
pub struct Split {
    /// The first step, which has the parameters of the query.
    pub source: Analyzed,
    /// The second step.
    pub projection: Arc<Projection>,
}

/// Computes the outputs of a query from the rows of its source.
#[derive(Debug)]
pub struct Projection {
    /// The columns of a row are the parameters from `first_input` on.
    outputs: Vec<Expr>,
    first_input: usize,
}

impl Split {
    /// Whether [`Split::of`] is worth calling.
    #[must_use]
    pub fn may_apply(analyzed: &Analyzed) -> bool {
        matches!(&analyzed.query.body, Body::Select(select) if select.targets.iter().any(has_call))
    }

    /// Returns `None` unless the query has such calls in its outputs, and nowhere else.
    #[must_use]
    pub fn of(analyzed: &Analyzed) -> Option<Self> {
        if !Self::may_apply(analyzed) || analyzed.locking().is_some() {
            return None;
        }
        let mut query = analyzed.query.clone();
        keep_inner_order(&mut query);
        let mut first_input = 0;
        query.walk(&mut |expr| {
            if let ExprKind::Parameter(index) = expr.kind {
                first_input = first_input.max(index + 1);
            }
        });
        let Body::Select(select) = &mut query.body else { return None };
        let has_one_row = select.from.is_none() && select.set_calls.is_empty();
        if select.distinct != Distinct::No || (has_one_row && analyzed.tables.is_empty()) {
            return None;
        }

        let targets = std::mem::take(&mut select.targets);
        let mut outputs = targets.get(..query.outputs.len())?.to_vec();
        let mut inputs = Inputs { first: first_input, list: Vec::new(), bound: Vec::new() };
        for output in &mut outputs {
            if has_call(output) { inputs.extract_leaves(output)? } else { inputs.extract(output) }
        }
        select.targets = inputs.list;
        // The engine needs a column to count rows by.
        select.targets.push(Expr::constant(true.into(), Type::BOOL));
        query.outputs = select.targets.iter().map(unnamed).collect();
        for key in &mut query.order_by {
            let sorted = targets.get(key.target)?;
            let known = select.targets.iter().position(|target| target == sorted);
            key.target = known.unwrap_or(select.targets.len());
            select.targets.extend(known.is_none().then(|| sorted.clone()));
        }
        (!query.contains(&is_call)).then(|| Self {
            source: Analyzed::inner(query, &analyzed.tables),
            projection: Arc::new(Projection { outputs, first_input }),
        })
    }
}

/// The expressions that the source computes.
struct Inputs {
    first: usize,
    list: Vec<Expr>,
    /// The columns that the outputs define themselves.
    bound: Vec<ColumnId>,
}

impl Inputs {
    fn extract(&mut self, expr: &mut Expr) {
        let input = Expr { kind: ExprKind::Parameter(self.first + self.list.len()), ..*expr };
        self.list.push(replace(expr, input));
    }

    /// Leaves all operations in place, so that a condition still guards its branches.
    fn extract_leaves(&mut self, expr: &mut Expr) -> Option<()> {
        if let ExprKind::Let { column, .. } = expr.kind {
            self.bound.push(column);
        }
        if !matches!(expr.kind, ExprKind::Column(_) | ExprKind::Subquery(_)) {
            return expr.children_mut().into_iter().try_for_each(|it| self.extract_leaves(it));
        }
        let is_bound =
            |it: &Expr| matches!(it.kind, ExprKind::Column(id) if self.bound.contains(&id));
        if expr.contains(&is_bound) {
            return is_bound(expr).then_some(());
        }
        self.extract(expr);
        Some(())
    }
}

/// The analysis moves `order by` below the calls, where the engine would not keep the order.
fn keep_inner_order(query: &mut Query) {
    let Body::Select(select) = &mut query.body else { return };
    let Some(Source::Subquery { query: inner, columns, .. }) = &select.from else { return };
    if !query.order_by.is_empty() || select.grouping.is_some() || !select.set_calls.is_empty() {
        return;
    }
    for key in &inner.order_by {
        let Some(column) = columns.get(key.target) else { break };
        query.order_by.push(OrderKey { target: select.targets.len(), ..*key });
        select.targets.push((*column).into());
    }
}

fn unnamed(target: &Expr) -> Output {
    Output { name: "?column?".to_owned(), ty: target.ty, modifier: target.modifier, origin: None }
}

fn has_call(expr: &Expr) -> bool {
    expr.contains(&is_call)
}

fn is_call(expr: &Expr) -> bool {
    matches!(&expr.kind, ExprKind::Call { routine, .. }
        if matches!(routine.name, "nextval" | "setval" | "currval" | "lastval"))
}

impl Projection {
    /// Converts rows of the source. It blocks, and so must run on a worker.
    ///
    /// # Errors
    /// An expression fails.
    pub fn apply(
        &self,
        rows: Vec<Vec<Value>>,
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Result<Vec<Vec<Value>>> {
        reserve(
            &self.outputs,
            rows.len(),
            parameters.get(..self.first_input).unwrap_or_default(),
            scope,
        )?;
        let mut inputs = parameters.to_vec();
        let convert = |row| {
            inputs.resize(self.first_input, Value::Null);
            inputs.extend(row);
            let values = self.outputs.iter().map(|output| {
                let value = evaluate(output, &[], &inputs, scope)?;
                meter::retain(value.size_bytes()).map(|()| value)
            });
            values.collect()
        };
        rows.into_iter().map(convert).collect()
    }
}

/// Draws at once the values that `rows` evaluations of the expressions are certain to need. It
/// blocks, and so must run on a worker.
///
/// # Errors
/// As a call of `nextval`.
pub fn reserve<'e>(
    exprs: impl IntoIterator<Item = &'e Expr>,
    rows: usize,
    parameters: &[Value],
    scope: &Scope<'_>,
) -> Result<()> {
    if rows < 2 {
        return Ok(());
    }
    let varies = |expr: &Expr| match expr.kind {
        ExprKind::Parameter(index) => index >= parameters.len(),
        _ => {
            expr.is_volatile_call()
                || matches!(expr.kind, ExprKind::Column(_) | ExprKind::Subquery(_))
        }
    };
    let mut pending = Vec::from_iter(exprs);
    while let Some(expr) = pending.pop() {
        match &expr.kind {
            ExprKind::Call { routine, arguments } if routine.name == "nextval" => {
                let Some(name) = arguments.first().filter(|it| !it.contains(&varies)) else {
                    continue;
                };
                let name = evaluate(name, &[], parameters, scope)?;
                if !name.is_null() {
                    scope.session.reserve_values(counter(sequence_in(scope, &name)?), rows)?;
                }
            }
            ExprKind::Call { .. } | ExprKind::Cast(_) => pending.extend(expr.children()),
            _ => {}
        }
    }
    Ok(())
}
