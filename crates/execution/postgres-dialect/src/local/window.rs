//! Window functions.

use std::collections::BTreeMap;

use breccia_postgres_values::{Body, Error, Result, SqlState, Value};

use super::frame::{Offsets, Partition};
use super::group::{self, Fold};
use super::machine::{Flow, Machine, Next, at, row_key};
use super::memory::{Charge, ENTRY_BYTES, Row, Rows, Sorter};
use crate::evaluate::types_of;
use crate::tree::{Column, Select, Source, WindowCall};

impl<'q> Machine<'q> {
    pub(super) fn windows(&self, select: &'q Select, next: Next<'_>) -> Flow {
        let mut columns = self.plans.survey.keep_used(match &select.grouping {
            Some(grouping) => group::columns(grouping),
            None => select.from.as_ref().map(Source::columns).unwrap_or_default(),
        });
        let mut stored = Rows::new(self.budget);
        self.grouped(select, &mut || Ok(stored.push(self.save(&columns))?))?;
        let mut charge = Charge::new(self.budget);
        // As in PostgreSQL, windows without keys see the order that the others leave.
        let (sorted, unsorted): (Vec<_>, Vec<_>) = select
            .windows
            .iter()
            .rev()
            .partition(|call| call.partition_by.len() + call.order_by.len() > 0);
        for call in sorted.into_iter().chain(unsorted) {
            stored.rows = self.window(call, &columns, &mut stored.rows, &mut charge)?;
            columns.push(call.column);
        }
        for row in &stored.rows {
            self.check()?;
            self.load(&columns, row);
            next()?;
        }
        Ok(())
    }

    /// Takes the rows, and returns them in the window's order, each with the call's result.
    fn window(
        &self,
        call: &'q WindowCall,
        columns: &[Column],
        rows: &mut [Row],
        results: &mut Charge<'q>,
    ) -> Result<Vec<Row>> {
        let offsets = Offsets::new(self, &call.frame)?;
        let types = types_of(&call.partition_by);
        let mut charge = Charge::new(self.budget);
        let mut partitions = BTreeMap::new();
        for row in rows.iter_mut() {
            self.check()?;
            self.load(columns, row);
            let key = row_key(&self.row(&call.partition_by)?, &types)?;
            if !partitions.contains_key(&key) {
                charge.add(4 * ENTRY_BYTES + key.capacity())?;
            }
            let sorter = partitions.entry(key).or_insert_with(|| Sorter::new(self.budget));
            sorter.push(self.sort_key(&call.order_by, &[], &[])?, std::mem::take(row))?;
        }
        let mut extended = Vec::with_capacity(rows.len());
        for mut sorter in partitions.into_values() {
            let entries = sorter.take_sorted();
            let partition = Partition::new(self, call, &offsets, columns, &entries)?;
            let mut values = Vec::with_capacity(entries.len());
            partition.compute(&mut |value| {
                self.check()?;
                results.add(size_of::<Value>() + value.size_bytes())?;
                values.push(value);
                Ok(())
            })?;
            drop(partition);
            for (mut entry, value) in entries.into_iter().zip(values) {
                entry.row.push(value);
                extended.push(entry.row);
            }
        }
        Ok(extended)
    }
}

impl Partition<'_, '_> {
    fn compute(&self, emit: &mut dyn FnMut(Value) -> Result<()>) -> Result<()> {
        match self.call.routine.body {
            Body::Window => {
                (0..self.entries.len()).try_for_each(|position| emit(self.function(position)?))
            }
            _ => self.aggregate(emit),
        }
    }

    /// Extends one state while the frame only grows, and starts again when rows leave it.
    fn aggregate(&self, emit: &mut dyn FnMut(Value) -> Result<()>) -> Result<()> {
        let call = self.call;
        let new_fold = || Fold::new(self.machine, &call.routine, &call.arguments, call.column.ty);
        let mut fold = new_fold()?;
        let mut folded = 0..0;
        let mut result = fold.finish()?;
        for position in 0..self.entries.len() {
            let frame = self.frame(position)?;
            if frame != folded {
                if frame.start != folded.start || frame.end < folded.end {
                    fold = new_fold()?;
                    folded.end = frame.start;
                }
                for member in folded.end..frame.end {
                    self.load(member)?;
                    if self.machine.holds(call.filter.as_ref())? {
                        fold.push(&self.machine.row(&call.arguments)?)?;
                    }
                }
                folded = frame;
                result = fold.finish()?;
            }
            emit(result.clone())?;
        }
        Ok(())
    }

    fn function(&self, position: usize) -> Result<Value> {
        let length = self.entries.len();
        let group = self.group_of(position);
        match self.call.routine.name {
            "row_number" => ordinal(position),
            "rank" => ordinal(self.group_start(group)),
            "dense_rank" => ordinal(group),
            "percent_rank" => {
                Ok((self.group_start(group) as f64 / (length - 1).max(1) as f64).into())
            }
            "cume_dist" => Ok((self.group_start(group + 1) as f64 / length as f64).into()),
            "ntile" => self.ntile(position),
            "lag" => self.shifted(position, -1),
            "lead" => self.shifted(position, 1),
            "first_value" => self.value_at(self.frame(position)?.next()),
            "last_value" => self.value_at(self.frame(position)?.next_back()),
            "nth_value" => match self.positive(
                1,
                position,
                SqlState::INVALID_ARGUMENT_FOR_NTH_VALUE_FUNCTION,
            )? {
                Some(number) => self.value_at(self.frame(position)?.nth(number - 1)),
                None => Ok(Value::Null),
            },
            name => Err(Error::unsupported(format_args!("the window function {name}"))),
        }
    }

    fn argument(&self, index: usize, position: usize) -> Result<Value> {
        self.load(position)?;
        self.machine.value(at(&self.call.arguments, index)?)
    }

    fn value_at(&self, position: Option<usize>) -> Result<Value> {
        position.map_or(Ok(Value::Null), |position| self.argument(0, position))
    }

    fn positive(&self, index: usize, position: usize, state: SqlState) -> Result<Option<usize>> {
        let Value::Int(number) = self.argument(index, position)? else { return Ok(None) };
        if number <= 0 {
            let message =
                format!("argument of {} must be greater than zero", self.call.routine.name);
            return Err(Error::new(state, message));
        }
        Ok(usize::try_from(number).ok())
    }

    fn ntile(&self, position: usize) -> Result<Value> {
        let state = SqlState::INVALID_ARGUMENT_FOR_NTILE_FUNCTION;
        let Some(buckets) = self.positive(0, 0, state)? else {
            return match self.argument(0, position)? {
                Value::Null => Ok(Value::Null),
                _ => {
                    Err(Error::unsupported("ntile with an argument that is null in only some rows"))
                }
            };
        };
        let size = self.entries.len() / buckets;
        let larger_buckets = self.entries.len() % buckets;
        let is_in_larger = position < larger_buckets * (size + 1);
        ordinal(if is_in_larger {
            position / (size + 1)
        } else {
            (position - larger_buckets) / size
        })
    }

    fn shifted(&self, position: usize, direction: i64) -> Result<Value> {
        let count = self.call.arguments.len();
        let distance = if count > 1 { self.argument(1, position)? } else { Value::Int(1) };
        let Value::Int(distance) = distance else { return Ok(Value::Null) };
        let target = isize::try_from(distance * direction)
            .ok()
            .and_then(|shift| position.checked_add_signed(shift));
        match target.filter(|&target| target < self.entries.len()) {
            None if count > 2 => self.argument(2, position),
            target => self.value_at(target),
        }
    }
}

fn ordinal(position: usize) -> Result<Value> {
    i64::try_from(position + 1).map(Value::Int).map_err(Error::internal)
}
