//! Groups and aggregates.

use std::collections::btree_map::{BTreeMap, Entry};

use breccia_postgres_values::{
    Accumulator, Body, Call, Context, Error, Result, Routine, Type, Value,
};

use super::machine::{Flow, Machine, Next, at, row_key, write_key};
use super::memory::{Charge, ENTRY_BYTES, Key, Row, Sorter};
use crate::evaluate::types_of;
use crate::tree::{Aggregate, Column, Expr, Grouping, Select};

/// A running aggregate whose state is charged to the budget.
pub(super) struct Fold<'q> {
    accumulator: Accumulator,
    types: Vec<Type>,
    result: Type,
    context: &'q Context,
    charge: Charge<'q>,
}

impl<'q> Fold<'q> {
    pub(super) fn new(
        machine: &Machine<'q>,
        routine: &Routine,
        arguments: &[Expr],
        result: Type,
    ) -> Result<Self> {
        let Body::Aggregate(aggregate) = routine.body else {
            return Err(Error::internal(format_args!("{} is not an aggregate", routine.name)));
        };
        Ok(Self {
            accumulator: Accumulator::new(aggregate),
            types: types_of(arguments),
            result,
            context: machine.scope.context,
            charge: Charge::new(machine.budget),
        })
    }

    pub(super) fn push(&mut self, values: &[Value]) -> Result<()> {
        let call = Call { values, types: &self.types, result: self.result, context: self.context };
        self.accumulator.push(&call)?;
        self.charge.grow_to(self.accumulator.size_bytes())
    }

    pub(super) fn finish(&self) -> Result<Value> {
        let call =
            Call { values: &[], types: &self.types, result: self.result, context: self.context };
        self.accumulator.finish(&call)
    }
}

struct Group<'q> {
    set: &'q [usize],
    keys: Row,
    states: Vec<State<'q>>,
    _charge: Charge<'q>,
}

struct State<'q> {
    fold: Fold<'q>,
    /// The arguments of a call with `distinct` or `order by`, until all are known.
    waiting: Sorter<'q>,
}

/// The contribution of one row to one aggregate.
struct Input {
    arguments: Row,
    /// Empty if the order does not matter.
    sort_key: Key,
}

/// Returns the columns that a grouping defines.
pub(super) fn columns(grouping: &Grouping) -> Vec<Column> {
    let mut columns: Vec<_> = grouping.keys.iter().map(|key| key.column).collect();
    columns.extend(grouping.aggregates.iter().map(|call| call.column));
    columns.extend(grouping.grouping_calls.iter().map(|call| call.column));
    columns
}

impl<'q> Machine<'q> {
    pub(super) fn groups(
        &self,
        select: &'q Select,
        grouping: &'q Grouping,
        next: Next<'_>,
    ) -> Flow {
        let mut groups = BTreeMap::new();
        for (number, set) in grouping.sets.iter().enumerate().filter(|(_, set)| set.is_empty()) {
            groups.insert(number.to_be_bytes().to_vec(), self.new_group(grouping, set, &[], 0)?);
        }
        self.filtered(select, &mut || Ok(self.add_to_groups(grouping, &mut groups)?))?;
        for mut group in groups.into_values() {
            self.check()?;
            self.load_group(grouping, &mut group)?;
            if self.holds(grouping.having.as_ref())? {
                next()?;
            }
        }
        Ok(())
    }

    fn add_to_groups(
        &self,
        grouping: &'q Grouping,
        groups: &mut BTreeMap<Key, Group<'q>>,
    ) -> Result<()> {
        let mut keys = Row::new();
        for key in &grouping.keys {
            keys.push(self.value(&key.expr)?);
        }
        let mut inputs = Vec::new();
        for call in &grouping.aggregates {
            inputs.push(self.input(call)?);
        }
        for (number, set) in grouping.sets.iter().enumerate() {
            self.check()?;
            let mut key = number.to_be_bytes().to_vec();
            for &position in set {
                write_key(at(&keys, position)?, at(&grouping.keys, position)?.column.ty, &mut key)?;
            }
            let key_bytes = key.capacity();
            let group = match groups.entry(key) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    entry.insert(self.new_group(grouping, set, &keys, key_bytes)?)
                }
            };
            for (state, input) in group.states.iter_mut().zip(&inputs) {
                match input {
                    Some(input) if input.sort_key.is_empty() => {
                        state.fold.push(&input.arguments)?
                    }
                    Some(input) => {
                        state.waiting.push(input.sort_key.clone(), input.arguments.clone())?
                    }
                    None => {}
                }
            }
        }
        Ok(())
    }

    fn input(&self, call: &'q Aggregate) -> Result<Option<Input>> {
        if !self.holds(call.filter.as_ref())? {
            return Ok(None);
        }
        let arguments = self.row(&call.arguments)?;
        let mut sort_key = self.sort_key(&call.order_by, &call.arguments, &arguments)?;
        if call.is_distinct {
            sort_key.extend(row_key(&arguments, &types_of(&call.arguments))?);
        }
        Ok(Some(Input { arguments, sort_key }))
    }

    fn new_group(
        &self,
        grouping: &Grouping,
        set: &'q [usize],
        keys: &[Value],
        key_bytes: usize,
    ) -> Result<Group<'q>> {
        let mut charge = Charge::new(self.budget);
        charge.add_row(keys)?;
        charge.add(
            3 * ENTRY_BYTES + key_bytes + grouping.aggregates.len() * size_of::<State<'_>>(),
        )?;
        let mut states = Vec::with_capacity(grouping.aggregates.len());
        for call in &grouping.aggregates {
            let fold = Fold::new(self, &call.routine, &call.arguments, call.column.ty)?;
            states.push(State { fold, waiting: Sorter::new(self.budget) });
        }
        Ok(Group { set, keys: keys.to_vec(), states, _charge: charge })
    }

    fn load_group(&self, grouping: &Grouping, group: &mut Group<'q>) -> Result<()> {
        for key in &grouping.keys {
            self.set(&key.column, &Value::Null);
        }
        for &position in group.set {
            self.set(&at(&grouping.keys, position)?.column, at(&group.keys, position)?);
        }
        for call in &grouping.grouping_calls {
            let bits = call
                .keys
                .iter()
                .fold(0, |bits, key| bits << 1 | i64::from(!group.set.contains(key)));
            self.set(&call.column, &Value::Int(bits));
        }
        for (call, state) in grouping.aggregates.iter().zip(&mut group.states) {
            let mut entries = state.waiting.take_sorted();
            entries.dedup_by(|a, b| call.is_distinct && a.key == b.key);
            for entry in entries {
                self.check()?;
                state.fold.push(&entry.row)?;
            }
            self.set(&call.column, &state.fold.finish()?);
        }
        Ok(())
    }
}
