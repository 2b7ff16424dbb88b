//! The order of the steps of a `select`, and set-returning calls.

use breccia_postgres_values::{Body, Call, Error, Items, Result, Routine, Type, Value};

use super::counts::Place;
use super::machine::{Flow, Halt, Machine, Next, finish};
use super::memory::{Charge, address};
use super::planner::SelectPlan;
use crate::evaluate::{CurrentRow, types_of};
use crate::tree::{Column, Expr, Select, TableFunction};

/// The remaining items of a call, and the columns that receive them.
struct OpenSet<'q> {
    items: Items,
    columns: &'q [Column],
    _charge: Charge<'q>,
}

impl<'q> Machine<'q> {
    /// Runs every step before the targets.
    pub(super) fn select(&self, select: &'q Select, next: Next<'_>) -> Flow {
        if select.set_calls.is_empty() {
            return self.windowed(select, next);
        }
        self.windowed(select, &mut || {
            let mut sets = Vec::new();
            for call in &select.set_calls {
                let columns = std::slice::from_ref(&call.column);
                sets.push(self.open(&call.routine, &call.arguments, call.column.ty, columns)?);
            }
            while self.advance(&mut sets)? {
                next()?;
            }
            Ok(())
        })
    }

    fn windowed(&self, select: &'q Select, next: Next<'_>) -> Flow {
        if select.windows.is_empty() {
            self.grouped(select, next)
        } else {
            self.windows(select, next)
        }
    }

    pub(super) fn grouped(&self, select: &'q Select, next: Next<'_>) -> Flow {
        match &select.grouping {
            Some(grouping) => self.groups(select, grouping, &mut || {
                self.count_row(grouping, Place::Groups);
                next()
            }),
            None => self.filtered(select, next),
        }
    }

    pub(super) fn filtered(&self, select: &'q Select, next: Next<'_>) -> Flow {
        match self.plans.selects.get(&address(select)) {
            Some(SelectPlan::Rows(loops)) => self.join(loops, next),
            Some(SelectPlan::Extremes(extremes)) => {
                extremes.iter().try_for_each(|(column, loops)| {
                    Ok(finish(self.join(loops, &mut || match self.column(*column) {
                        Some(Value::Null) => Ok(()),
                        _ => next().and(Err(Halt::Satisfied)),
                    }))?)
                })
            }
            None if select.from.is_some() => Err(Error::internal("a query has no plan").into()),
            None if self.holds(select.filter.as_ref())? => next(),
            None => Ok(()),
        }
    }

    pub(super) fn table_functions(
        &self,
        calls: &'q [TableFunction],
        ordinality: Option<Column>,
        next: Next<'_>,
    ) -> Flow {
        let mut sets = Vec::new();
        for call in calls {
            sets.push(self.open(&call.routine, &call.arguments, call.ty, &call.columns)?);
        }
        let mut number = 0;
        while self.advance(&mut sets)? {
            number += 1;
            self.load(ordinality.as_slice(), &[Value::Int(number)]);
            next()?;
        }
        Ok(())
    }

    fn open(
        &self,
        routine: &Routine,
        arguments: &'q [Expr],
        result: Type,
        columns: &'q [Column],
    ) -> Result<OpenSet<'q>> {
        let values = &self.row(arguments)?;
        let types = &types_of(arguments);
        let items: Items = match routine.body {
            _ if routine.is_strict && values.iter().any(Value::is_null) => {
                Box::new(std::iter::empty())
            }
            Body::Set(function) => {
                function(&Call { values, types, result, context: self.scope.context })?
            }
            _ => {
                let items =
                    self.evaluator().apply(routine, values, types, result)?.array()?.to_vec();
                Box::new(items.into_iter().map(Ok))
            }
        };
        // A function that splits a text holds all of its parts.
        let mut charge = Charge::new(self.budget);
        charge.add_row(values)?;
        if matches!(values.first(), Some(Value::Text(_))) {
            charge.add(items.size_hint().0.saturating_mul(2 * size_of::<Value>()))?;
        }
        Ok(OpenSet { items: Box::new(items.fuse()), columns, _charge: charge })
    }

    /// Loads the next item of every set, and returns whether any set had one.
    fn advance(&self, sets: &mut [OpenSet<'q>]) -> Result<bool> {
        self.check()?;
        let mut has_item = false;
        for set in sets {
            let item = set.items.next().transpose()?;
            has_item |= item.is_some();
            match &item {
                Some(Value::Record(fields)) if set.columns.len() > 1 => {
                    for (column, field) in set.columns.iter().zip(fields.iter()) {
                        self.set(column, &field.value);
                    }
                }
                _ => self.load(set.columns, item.as_slice()),
            }
        }
        Ok(has_item)
    }
}
