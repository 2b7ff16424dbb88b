//! Set operations, the removal of duplicates, sorting and limits.

use breccia_postgres_values::{Error, Result, SqlState, Type, Value};

use super::counts::Place;
use super::machine::{Emit, Flow, Halt, Machine, at, finish, row_key, write_key, write_sort_key};
use super::memory::{Key, Keys, Row, Rows, Sorter, address};
use crate::evaluate::types_of;
use crate::tree::{Body, Distinct, Expr, Query, SetOperation, SetOperator};

impl<'q> Machine<'q> {
    /// Stores the first rows of a query. `rows_max` is at least 1.
    pub(super) fn collect(&self, query: &'q Query, rows_max: usize) -> Result<Rows<'q>> {
        let mut rows = Rows::new(self.budget);
        finish(self.query(query, &mut |row| {
            rows.push(row)?;
            if rows.rows.len() < rows_max { Ok(()) } else { Err(Halt::Satisfied) }
        }))?;
        Ok(rows)
    }

    pub(super) fn query(&self, query: &'q Query, emit: Emit<'_>) -> Flow {
        self.check()?;
        self.count_run(query, Place::Query);
        let emit: Emit<'_> = &mut |mut row| {
            self.check()?;
            self.count_row(query, Place::Query);
            row.truncate(query.outputs.len());
            emit(row)
        };
        if query.offset.is_none() && query.limit.is_none() {
            self.distinct(query, emit)
        } else {
            self.limited(query, emit)
        }
    }

    fn limited(&self, query: &'q Query, emit: Emit<'_>) -> Flow {
        let offset = self
            .row_count(
                query.offset.as_ref(),
                "OFFSET",
                SqlState::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE,
            )?
            .unwrap_or(0);
        let limit = self.row_count(
            query.limit.as_ref(),
            "LIMIT",
            SqlState::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
        )?;
        if limit == Some(0) {
            return Ok(());
        }
        let last = limit.map_or(i64::MAX, |limit| offset.saturating_add(limit));
        let types = if query.with_ties { body_types(query) } else { Vec::new() };
        let mut number = 0;
        let mut last_key = Key::new();
        // The consumer's own halt must reach the producers further out, unlike that of the limit.
        let mut consumer = Ok(());
        finish(self.distinct(query, &mut |row| {
            number += 1;
            if query.with_ties && number == last {
                last_key = order_key(query, &row, &types)?;
            } else if number > last && order_key(query, &row, &types)? != last_key {
                return Err(Halt::Satisfied);
            }
            if number > offset {
                consumer = emit(row);
            }
            if consumer.is_ok() && (number < last || query.with_ties) {
                Ok(())
            } else {
                Err(Halt::Satisfied)
            }
        }))?;
        consumer
    }

    fn row_count(
        &self,
        count: Option<&'q Expr>,
        clause: &str,
        state: SqlState,
    ) -> Result<Option<i64>> {
        match count.map(|count| self.value(count)).transpose()? {
            Some(Value::Int(..0)) => {
                Err(Error::new(state, format!("{clause} must not be negative")))
            }
            Some(Value::Int(count)) => Ok(Some(count)),
            _ => Ok(None),
        }
    }

    fn distinct(&self, query: &'q Query, emit: Emit<'_>) -> Flow {
        let Body::Select(select) = &query.body else { return self.sorted(query, emit) };
        let positions = match &select.distinct {
            Distinct::No => return self.sorted(query, emit),
            Distinct::Rows => (0..select.targets.len()).collect(),
            Distinct::On(positions) => positions.clone(),
        };
        let mut seen = Keys::new(self.budget);
        self.sorted(query, &mut |row| {
            let mut key = Key::new();
            for &position in &positions {
                write_key(at(&row, position)?, at(&select.targets, position)?.ty, &mut key)?;
            }
            if !seen.insert(key)? {
                return Ok(());
            }
            self.count_row(query, Place::Distinct);
            emit(row)
        })
    }

    fn sorted(&self, query: &'q Query, emit: Emit<'_>) -> Flow {
        if query.order_by.is_empty() || self.plans.presorted.contains(&address(query)) {
            return self.body(query, emit);
        }
        let types = body_types(query);
        let mut sorter = Sorter::new(self.budget);
        self.body(query, &mut |row| Ok(sorter.push(order_key(query, &row, &types)?, row)?))?;
        sorter.take_sorted().into_iter().try_for_each(|entry| emit(entry.row))
    }

    fn body(&self, query: &'q Query, emit: Emit<'_>) -> Flow {
        let mut emit = |row| {
            self.count_row(query, Place::Body);
            emit(row)
        };
        match &query.body {
            Body::Select(select) => {
                self.select(select, &mut || emit(self.targets(&select.targets)?))
            }
            Body::Values(rows) => rows.iter().try_for_each(|row| emit(self.row(row)?)),
            Body::SetOperation(operation) => {
                self.set_operation(operation, &body_types(query), &mut emit)
            }
        }
    }

    fn targets(&self, targets: &'q [Expr]) -> Result<Row> {
        if !self.deferred_targets.is_some_and(|deferred| std::ptr::eq(deferred, targets)) {
            return self.row(targets);
        }
        let value = |it: &'q Expr| if it.is_volatile() { Ok(Value::Null) } else { self.value(it) };
        targets.iter().map(value).collect()
    }

    fn set_operation(&self, operation: &'q SetOperation, types: &[Type], emit: Emit<'_>) -> Flow {
        let mut seen = Keys::new(self.budget);
        let mut is_new = |row: &[Value]| -> Result<bool> {
            Ok(operation.is_all || seen.insert(row_key(row, types)?)?)
        };
        if operation.operator == SetOperator::Union {
            let emit: Emit<'_> = &mut |row| if is_new(&row)? { emit(row) } else { Ok(()) };
            self.query(&operation.left, emit)?;
            return self.query(&operation.right, emit);
        }
        let mut right = Keys::new(self.budget);
        self.query(&operation.right, &mut |row| {
            right.insert(row_key(&row, types)?)?;
            Ok(())
        })?;
        let is_intersect = operation.operator == SetOperator::Intersect;
        self.query(&operation.left, &mut |row| {
            if is_new(&row)? && right.remove(&row_key(&row, types)?) == is_intersect {
                emit(row)
            } else {
                Ok(())
            }
        })
    }
}

pub(super) fn body_types(query: &Query) -> Vec<Type> {
    match &query.body {
        Body::Select(select) => types_of(&select.targets),
        _ => query.outputs.iter().map(|output| output.ty).collect(),
    }
}

fn order_key(query: &Query, row: &[Value], types: &[Type]) -> Result<Key> {
    let mut key = Key::new();
    for part in &query.order_by {
        let ty = *at(types, part.target)?;
        write_sort_key(at(row, part.target)?, ty, part.is_descending, part.nulls_first, &mut key)?;
    }
    Ok(key)
}
