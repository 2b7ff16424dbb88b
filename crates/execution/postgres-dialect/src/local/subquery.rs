//! Subqueries in expressions, and long lists of `in`.

use std::rc::Rc;

use breccia_postgres_values::limits::check_size;
use breccia_postgres_values::{Error, Result, SqlState, Type, Value, order};

use super::index::{Indexed, have_same_keys, key_of};
use super::machine::{Halt, Machine, at, finish};
use super::memory::{Charge, Keys, Memo, address};
use super::planner::SubqueryPlan;
use crate::evaluate::{Evaluator, quantify};
use crate::tree::{Body, Column, Expr, ExprKind, Query, Subquery, SubqueryKind};

/// The length from which hashing a constant list is faster than searching it.
const HASHED_LIST_LENGTH_MIN: usize = 8;

#[derive(Default)]
pub(super) struct SubqueryState<'q> {
    value: Memo<Reduced<'q>>,
    /// The rows of a quantified subquery.
    rows: Memo<Indexed<'q>>,
}

struct Reduced<'q> {
    value: Value,
    _charge: Charge<'q>,
}

impl<'q> Machine<'q> {
    pub(super) fn subquery_value(
        &self,
        subquery: &'q Subquery,
        evaluator: &Evaluator<'_, 'q>,
    ) -> Result<Value> {
        self.check()?;
        let plan = self.subquery_plan(subquery)?;
        let SubqueryKind::Quantified { is_all, columns, test } = &subquery.kind else {
            let state = self.subqueries.get(subquery, &|| Ok(SubqueryState::default()))?;
            state.value.update(self.reusable_inputs(&plan.reads));
            return Ok(state.value.get(&|| self.reduce(subquery))?.value.clone());
        };
        let stored = self.quantified_rows(subquery, columns, evaluator)?;
        if stored.rows.is_empty() {
            return Ok((*is_all).into());
        }
        let test_row = |position| {
            self.check()?;
            self.load(columns, at(&stored.rows, position)?);
            evaluator.value(test)
        };
        // Only equal rows can give true, and only nulls can give null. With a single column, the
        // first such row therefore decides.
        let decisive = if plan.equalities.probe.len() == 1 { 1 } else { usize::MAX };
        let candidates: &mut dyn Iterator<Item = usize> =
            match key_of(&plan.equalities.probe, evaluator)? {
                None => &mut (0..stored.rows.len()),
                key => &mut stored.positions(key).iter().chain(stored.positions(None)).copied(),
            };
        quantify(*is_all, &mut candidates.take(decisive).map(test_row))
    }

    /// Computes an expression for each row of a quantified subquery.
    pub(super) fn values_in(&self, subquery: &'q Subquery, value: &'q Expr) -> Result<Vec<Value>> {
        let SubqueryKind::Quantified { columns, .. } = &subquery.kind else {
            return Err(Error::internal("a subquery is not quantified"));
        };
        let stored = self.quantified_rows(subquery, columns, &self.evaluator())?;
        let values = stored.rows.iter().map(|row| {
            self.load(columns, row);
            self.value(value)
        });
        values.collect()
    }

    fn quantified_rows(
        &self,
        subquery: &'q Subquery,
        columns: &[Column],
        evaluator: &Evaluator<'_, 'q>,
    ) -> Result<Rc<Indexed<'q>>> {
        let plan = self.subquery_plan(subquery)?;
        let state = self.subqueries.get(subquery, &|| Ok(SubqueryState::default()))?;
        state.rows.update(self.reusable_inputs(&plan.reads));
        state.rows.get(&|| {
            let mut stored = Indexed::new(self.budget);
            finish(self.query(&subquery.query, &mut |row| {
                self.load(columns, &row);
                Ok(stored.push(key_of(&plan.equalities.stored, evaluator)?, row)?)
            }))?;
            Ok(stored)
        })
    }

    fn subquery_plan(&self, subquery: &Subquery) -> Result<&'q SubqueryPlan<'q>> {
        let plan = self.plans.subqueries.get(&address(subquery));
        plan.ok_or_else(|| Error::internal("a subquery has no plan"))
    }

    fn reduce(&self, subquery: &'q Subquery) -> Result<Reduced<'q>> {
        let value = match subquery.kind {
            SubqueryKind::Exists => self.exists(&subquery.query)?.into(),
            SubqueryKind::Array => {
                let array = Value::from(self.collect(&subquery.query, usize::MAX)?.rows.concat());
                check_size(array.size_bytes())?;
                array
            }
            _ => match self.collect(&subquery.query, 2)?.rows.as_slice() {
                [] => Value::Null,
                [row] => at(row, 0)?.clone(),
                _ => {
                    let message = "more than one row returned by a subquery used as an expression";
                    return Err(Error::new(SqlState::CARDINALITY_VIOLATION, message));
                }
            },
        };
        let mut charge = Charge::new(self.budget);
        charge.add(value.size_bytes())?;
        Ok(Reduced { value, _charge: charge })
    }

    fn exists(&self, query: &'q Query) -> Result<bool> {
        let flow = match &query.body {
            // As in PostgreSQL, the select list is not evaluated.
            Body::Select(select) if query.offset.is_none() && query.limit.is_none() => {
                self.select(select, &mut || Err(Halt::Satisfied))
            }
            _ => self.query(query, &mut |_| Err(Halt::Satisfied)),
        };
        let has_row = flow.is_err();
        finish(flow).map(|()| has_row)
    }

    /// Computes `left = any (array)` if the array is long and the same for every row.
    pub(super) fn find_in_list(
        &self,
        left: &Value,
        ty: Type,
        array: &'q Expr,
    ) -> Result<Option<Value>> {
        let known = match &array.kind {
            ExprKind::Constant(value) => Some(value),
            ExprKind::Parameter(index) => self.parameters.get(*index),
            _ => None,
        };
        if let Some(Value::Array(list)) = known
            && list.len() < HASHED_LIST_LENGTH_MIN
        {
            return Ok(None);
        }
        let list = self.lists.get(array, &|| self.hash_list(ty, array))?;
        let Some(keys) = &*list else { return Ok(None) };
        let is_found = keys.contains(&order::key(left, ty));
        let is_unknown =
            left.is_null() || (!is_found && keys.contains(&order::key(&Value::Null, ty)));
        Ok(Some(if is_unknown { Value::Null } else { is_found.into() }))
    }

    fn hash_list(&self, ty: Type, array: &'q Expr) -> Result<Option<Keys<'q>>> {
        let is_hashable = array.ty.element().is_some_and(|element| have_same_keys(ty, element));
        if !is_hashable || !self.plans.fixed_lists.contains(&address(array)) {
            return Ok(None);
        }
        let Value::Array(elements) = self.value(array)? else { return Ok(None) };
        let mut keys = Keys::new(self.budget);
        for element in elements.iter() {
            keys.insert(order::key(element, ty))?;
        }
        Ok((!elements.is_empty()).then_some(keys))
    }
}
