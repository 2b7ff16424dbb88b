//! The plan of an `insert`.

use std::sync::Arc;

use breccia_postgres_values::{Result, Value, meter};

use super::{Change, Compiled, Formula, Identities, Layout};
use crate::effects::reserve;
use crate::translate::folded;
use crate::tree::{Body, Distinct, Expr, ExprKind, Query, Select};
use crate::{Analyzed, Scope, evaluate};

/// An `insert`, which proposes each of its `rows` once for each row of its query.
#[derive(Debug)]
pub struct Insert {
    /// The given columns, and the defaults of the others.
    pub layout: Layout,
    /// The query of `insert … select`, or one row with the values that contain subqueries. Without
    /// a query, the input is one empty row.
    pub query: Option<Arc<Analyzed>>,
    /// Whether each output of `insert … select` is a literal or parameter without its own type.
    pub untyped: Vec<bool>,
    /// For each given column, an expression over the query's outputs, or `None` for a new identity.
    pub rows: Vec<Vec<Option<Expr>>>,
    /// What happens to a row that violates one of the `arbiters`.
    pub conflict: Conflict,
    /// The constraints to which `conflict` applies. A violation of any other is an error.
    pub arbiters: Arbiters,
}

/// The constraints that `on conflict` names.
#[derive(Debug)]
pub struct Arbiters {
    /// Whether the primary key is among them.
    pub has_key: bool,
    /// The ids of the unique constraints.
    pub uniques: Vec<u32>,
}

/// The forms of `on conflict`.
#[derive(Debug)]
pub enum Conflict {
    /// The statement fails.
    Fail,
    /// `do nothing`.
    Skip,
    /// `do update`.
    Update(Box<Upsert>),
}

/// The clause `on conflict do update`.
#[derive(Debug)]
pub struct Upsert {
    /// The filter and the assignments.
    pub change: Change,
    /// The assigned values. Their input is the proposed row, followed by the existing one.
    pub formula: Arc<Formula>,
    /// The change as programs, if it fits them.
    pub compiled: Option<Compiled>,
}

impl Arbiters {
    pub(crate) const KEY: Self = Self { has_key: true, uniques: Vec::new() };
}

impl Insert {
    /// Whether the shards can resolve conflicts by themselves.
    pub fn has_short_path(&self) -> bool {
        self.arbiters.uniques.is_empty()
            && !matches!(&self.conflict, Conflict::Update(upsert) if upsert.compiled.is_none())
    }

    /// The programs that update a conflicting row.
    pub fn compiled(&self) -> Option<&Compiled> {
        self.upsert()?.compiled.as_ref()
    }

    pub(crate) fn upsert(&self) -> Option<&Upsert> {
        if let Conflict::Update(upsert) = &self.conflict { Some(upsert) } else { None }
    }

    /// The number of identities that a column needs for each row of the query.
    pub fn identities_needed(&self, column: usize) -> usize {
        match self.layout.given.iter().position(|given| *given == column) {
            Some(at) => self.rows.iter().filter(|row| matches!(row.get(at), Some(None))).count(),
            None => self.rows.len(),
        }
    }

    /// Fails if a default, an untyped literal, or any constant output of a simple query, does not
    /// fit its column. As in PostgreSQL, that is an error even if the query has no rows.
    pub fn check_constants(&self, parameters: &[Value], scope: &Scope<'_>) -> Result<()> {
        self.layout.check_defaults(scope)?;
        let Some(analyzed) = &self.query else { return Ok(()) };
        let Body::Select(select) = &analyzed.query.body else { return Ok(()) };
        let is_merged = is_simple(&analyzed.query, select);
        let targets = select.targets.iter().zip(&self.untyped);
        let cells = self.layout.given.iter().zip(self.rows.iter().flatten());
        let mut input = Vec::new();
        for ((target, &is_untyped), (column, cell)) in targets.zip(cells) {
            if !is_merged && !is_untyped {
                input.push(Value::Null);
                continue;
            }
            let target = folded(target, parameters, scope)?;
            if let (ExprKind::Constant(value), Some(cell)) = (&target.kind, cell) {
                input.push(value.clone());
                self.layout.fit(*column, evaluate(cell, &input, parameters, scope)?)?;
            } else {
                input.push(Value::Null);
            }
        }
        Ok(())
    }

    /// Draws at once the values of sequences that some rows of the query will need.
    pub fn reserve(&self, inputs: usize, parameters: &[Value], scope: &Scope<'_>) -> Result<()> {
        reserve(self.layout.defaults(), inputs * self.rows.len(), &[], scope)?;
        reserve(self.rows.iter().flatten().flatten(), inputs, parameters, scope)
    }

    /// Computes the proposed rows for some rows of the query. No constraint is checked yet.
    pub fn propose(
        &self,
        inputs: &[Vec<Value>],
        identities: &mut Identities,
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Result<Vec<Vec<Value>>> {
        let mut proposed = Vec::with_capacity(inputs.len() * self.rows.len());
        for input in inputs {
            for cells in &self.rows {
                let mut row = self.layout.start(identities, scope)?;
                for (column, cell) in self.layout.given.iter().zip(cells) {
                    let value = match cell {
                        Some(expr) => evaluate(expr, input, parameters, scope),
                        None => identities.take(*column),
                    }?;
                    self.layout.set(&mut row, *column, value)?;
                    meter::retain(row.get(*column).map_or(0, Value::size_bytes))?;
                }
                meter::retain(size_of_val(row.as_slice()))?;
                proposed.push(row);
            }
        }
        Ok(proposed)
    }
}

impl Upsert {
    /// Computes the arguments that the programs need for one proposed row, which gets its key.
    pub fn row_arguments(
        &self,
        proposed: &mut [Value],
        key: &[u8],
        parameters: &[Value],
        scope: &Scope<'_>,
    ) -> Result<Vec<Value>> {
        if let [values @ .., last] = proposed
            && self.formula.reads(values.len())
        {
            *last = Value::from(&*String::from_utf8_lossy(key));
        }
        let exprs = self.compiled.iter().flat_map(|compiled| &compiled.row_arguments);
        exprs.map(|expr| self.formula.value(expr, proposed, parameters, scope)).collect()
    }
}

/// Whether a query has `from`, and PostgreSQL would merge it into its `insert`.
fn is_simple(query: &Query, select: &Select) -> bool {
    select.from.is_some()
        && query.ctes.is_empty()
        && query.order_by.is_empty()
        && query.offset.is_none()
        && query.limit.is_none()
        && select.grouping.is_none()
        && select.windows.is_empty()
        && select.set_calls.is_empty()
        && select.distinct == Distinct::No
        && !select.targets.iter().any(Expr::is_volatile)
}
