//! Stored rows with a hash index, and the conditions that such an index can answer.

use std::collections::{BTreeSet, HashMap};

use breccia_postgres_values::{Result, Scalar, Type};

use super::Budget;
use super::machine::write_key;
use super::memory::{Charge, ENTRY_BYTES, Key, Row};
use super::planner::Planner;
use crate::evaluate::Evaluator;
use crate::tree::{ColumnId, Expr, ExprKind};

pub(super) struct Indexed<'q> {
    pub(super) rows: Vec<Row>,
    /// `None` lists the rows whose key contains a null.
    positions: HashMap<Option<Key>, Vec<usize>>,
    charge: Charge<'q>,
}

impl<'q> Indexed<'q> {
    pub(super) fn new(budget: &'q dyn Budget) -> Self {
        Self { rows: Vec::new(), positions: HashMap::new(), charge: Charge::new(budget) }
    }

    pub(super) fn push(&mut self, key: Option<Key>, row: Row) -> Result<()> {
        self.charge.add(2 * ENTRY_BYTES + key.as_ref().map_or(0, Key::capacity))?;
        self.charge.add_row(&row)?;
        self.positions.entry(key).or_default().push(self.rows.len());
        self.rows.push(row);
        Ok(())
    }

    pub(super) fn positions(&self, key: Option<Key>) -> &[usize] {
        self.positions.get(&key).map_or(&[], Vec::as_slice)
    }
}

/// Pairs of expressions that must be equal.
#[derive(Default)]
pub(super) struct Equalities<'q> {
    /// The sides that read only the stored row.
    pub(super) stored: Vec<&'q Expr>,
    /// The sides that do not read the stored row.
    pub(super) probe: Vec<&'q Expr>,
}

impl<'q> Planner<'_, 'q> {
    /// Finds the conditions that an index over rows with these columns can answer.
    pub(super) fn equalities(
        &mut self,
        conditions: &[&'q Expr],
        columns: &BTreeSet<ColumnId>,
    ) -> Equalities<'q> {
        let mut found = Equalities::default();
        for condition in conditions {
            let ExprKind::Call { routine, arguments } = &condition.kind else { continue };
            let [left, right] = arguments.as_slice() else { continue };
            if routine.name != "=" || !have_same_keys(left.ty, right.ty) {
                continue;
            }
            for (stored, probe) in [(left, right), (right, left)] {
                let reads = self.reads(stored);
                if !reads.is_empty()
                    && reads.is_function_of(columns)
                    && self.is_independent(probe, columns)
                {
                    found.stored.push(stored);
                    found.probe.push(probe);
                }
            }
        }
        found
    }

    pub(super) fn is_independent(&mut self, expr: &'q Expr, columns: &BTreeSet<ColumnId>) -> bool {
        let reads = self.reads(expr);
        !reads.is_volatile && reads.columns.is_disjoint(columns)
    }
}

/// Whether `=` between two types holds exactly if the keys are equal, and never fails.
pub(crate) fn have_same_keys(left: Type, right: Type) -> bool {
    let is_text = |ty| matches!(ty, Type::TEXT | Type::VARCHAR | Type::NAME);
    (left == right && left.is_ordered() && left.scalar != Scalar::Record)
        || (left.is_integer() && right.is_integer())
        || (is_text(left) && is_text(right))
}

/// Returns the key of some expressions, or `None` if one of them is null.
pub(super) fn key_of<'q>(exprs: &[&'q Expr], evaluator: &Evaluator<'_, 'q>) -> Result<Option<Key>> {
    let mut key = Key::new();
    for expr in exprs {
        let value = evaluator.value(expr)?;
        if value.is_null() {
            return Ok(None);
        }
        write_key(&value, expr.ty, &mut key)?;
    }
    Ok(Some(key))
}
