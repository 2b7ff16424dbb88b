//! Subqueries in expressions, and long lists of `in`.

use breccia_postgres_values::limits::check_size;
use breccia_postgres_values::{Error, Result, SqlState, Type, Value, order};

use super::index::{Equalities, Indexed, have_same_keys, key_of};
use super::machine::{Halt, Machine, at, finish};
use super::memory::{Charge, Keys, Memo};
use super::plan::ids;
use super::reads::Reads;
use crate::evaluate::{Evaluator, quantify};
use crate::tree::{Body, Expr, ExprKind, Query, Subquery, SubqueryKind, conjuncts};

/// The length from which hashing a constant list is faster than searching it.
const HASHED_LIST_LENGTH_MIN: usize = 8;

pub(super) struct SubqueryState<'q> {
    reads: Reads,
    value: Memo<Reduced<'q>>,
    /// The rows of a quantified subquery.
    rows: Memo<Indexed<'q>>,
    /// The whole test of an `= any`, or else nothing.
    equalities: Equalities<'q>,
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
        let state = self.subqueries.get(subquery, &|| Ok(self.prepare(subquery)))?;
        let inputs = self.reusable_inputs(&state.reads);
        let SubqueryKind::Quantified { is_all, columns, test } = &subquery.kind else {
            state.value.update(inputs);
            return Ok(state.value.get(&|| self.reduce(subquery))?.value.clone());
        };
        state.rows.update(inputs);
        let stored = state.rows.get(&|| {
            let mut stored = Indexed::new(self.budget);
            finish(self.query(&subquery.query, &mut |row| {
                self.load(columns, &row);
                Ok(stored.push(key_of(&state.equalities.stored, evaluator)?, row)?)
            }))?;
            Ok(stored)
        })?;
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
        let decisive = if state.equalities.probe.len() == 1 { 1 } else { usize::MAX };
        let candidates: &mut dyn Iterator<Item = usize> =
            match key_of(&state.equalities.probe, evaluator)? {
                None => &mut (0..stored.rows.len()),
                key => &mut stored.positions(key).iter().chain(stored.positions(None)).copied(),
            };
        quantify(*is_all, &mut candidates.take(decisive).map(test_row))
    }

    fn prepare(&self, subquery: &'q Subquery) -> SubqueryState<'q> {
        let mut equalities = Equalities::default();
        if let SubqueryKind::Quantified { is_all: false, columns, test } = &subquery.kind {
            let conditions = conjuncts(Some(test));
            let found = self.equalities(&conditions, &ids(columns));
            if found.probe.len() == conditions.len() {
                equalities = found;
            }
        }
        let reads = self.survey.borrow_mut().query(&subquery.query);
        SubqueryState { reads, value: Memo::default(), rows: Memo::default(), equalities }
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
        if let ExprKind::Constant(Value::Array(list)) = &array.kind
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
        let reads = self.reads(array);
        let is_hashable = array.ty.element().is_some_and(|element| have_same_keys(ty, element));
        if !is_hashable || !reads.is_empty() || reads.is_volatile {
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
