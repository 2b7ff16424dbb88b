//! Runs a program that is an aggregate, including its `filter`, `distinct` and `order by`.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_postgres_values::{Accumulator, Body, Call, Error, Result, Type, Value, order};
use serde::{Deserialize, Serialize};

use super::fold::constant;
use super::program::{Operation, Program};
use crate::tree::{Expr, RoutineRef, SortKey};

/// The memory of a stored row, besides its key and values.
const ROW_OVERHEAD_BYTES: usize = 96;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct AggregateCall {
    pub(super) routine: RoutineRef,
    pub(super) arguments: Vec<Type>,
    pub(super) result: Type,
    pub(super) is_distinct: bool,
    pub(super) order: Vec<Direction>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Direction {
    ty: Type,
    is_descending: bool,
    nulls_first: bool,
}

/// The state of an aggregate program for one group or frame.
#[derive(Debug)]
pub struct Aggregation {
    program: Arc<Program>,
    accumulator: Accumulator,
    /// Whether rows wait in `rows` until a result is needed.
    stores_rows: bool,
    /// The arguments and sort keys of each row, by its sort keys and then by its arguments if the
    /// call is distinct, or else by its number.
    rows: BTreeMap<Vec<u8>, Vec<Value>>,
    row_bytes: usize,
    added: u64,
    removed: u64,
}

impl Aggregation {
    /// Starts without rows. Only an aggregation that `is_sliding` can remove rows again.
    pub fn new(program: Arc<Program>, is_sliding: bool) -> Result<Self> {
        let call = call_of(&program)?;
        let Body::Aggregate(aggregate) = call.routine.body else {
            return Err(Error::internal("the routine is not an aggregate"));
        };
        Ok(Self {
            accumulator: Accumulator::new(aggregate),
            stores_rows: is_sliding || call.is_distinct || !call.order.is_empty(),
            program,
            rows: BTreeMap::new(),
            row_bytes: 0,
            added: 0,
            removed: 0,
        })
    }

    /// Adds a row of the program's inputs.
    pub fn push(&mut self, inputs: &[Value]) -> Result<()> {
        let program = &self.program;
        let mut operands = program.definition.exprs.iter().map(|it| program.evaluate(it, inputs));
        if operands.next().transpose()? != Some(Value::Bool(true)) {
            self.added += 1;
            return Ok(());
        }
        let row: Vec<Value> = operands.collect::<Result<_>>()?;
        if self.stores_rows {
            self.store(row)
        } else {
            self.accumulator.push(&arguments(program, &row)?)
        }
    }

    /// Returns the argument of a plain `sum` of `numeric`, whose rows may be added in advance.
    pub fn summand(&self) -> Option<&Expr> {
        let [filter, argument] = self.program.definition.exprs.as_slice() else { return None };
        let is_plain = call_of(&self.program).ok()?.routine.name == "sum"
            && argument.ty == Type::NUMERIC
            && constant(filter) == Some(&Value::Bool(true))
            && !self.stores_rows;
        is_plain.then_some(argument)
    }

    /// Adds the sum of some values of the [`summand`](Self::summand).
    pub fn add(&mut self, sum: Value) -> Result<()> {
        self.accumulator.push(&arguments(&self.program, &[sum])?)
    }

    fn store(&mut self, row: Vec<Value>) -> Result<()> {
        let call = call_of(&self.program)?;
        let mut key = Vec::new();
        for (value, direction) in row.iter().skip(call.arguments.len()).zip(&call.order) {
            direction.write(value, &mut key);
        }
        if call.is_distinct {
            for (value, &ty) in row.iter().zip(&call.arguments) {
                Direction { ty, is_descending: false, nulls_first: false }.write(value, &mut key);
            }
        } else {
            key.extend(self.added.to_be_bytes());
        }
        self.added += 1;
        self.rows.entry(key).or_insert_with_key(|key| {
            self.row_bytes += bytes_of(key, &row);
            row
        });
        Ok(())
    }

    /// Removes the oldest row of a sliding aggregation.
    pub fn pop(&mut self) {
        let key = self.removed.to_be_bytes();
        self.removed += 1;
        if let Some(row) = self.rows.remove(key.as_slice()) {
            self.row_bytes -= bytes_of(&key, &row);
        }
    }

    /// Returns the state in the form that [`Aggregation::merge`] reads.
    pub fn state(&self) -> Result<Vec<u8>> {
        let state = if self.stores_rows {
            serde_json::to_vec(&Vec::from_iter(self.rows.values()))
        } else {
            serde_json::to_vec(&self.accumulator)
        };
        state.map_err(Error::internal)
    }

    /// Adds the rows of another aggregation of the same program.
    pub fn merge(&mut self, state: &[u8]) -> Result<()> {
        if !self.stores_rows {
            return self.accumulator.merge(serde_json::from_slice(state).map_err(Error::internal)?);
        }
        let rows: Vec<Vec<Value>> = serde_json::from_slice(state).map_err(Error::internal)?;
        rows.into_iter().try_for_each(|row| self.store(row))
    }

    /// Returns the result for the rows so far, in the same way as [`Program::call`].
    pub fn result(&self) -> Result<Value> {
        let mut accumulator = self.accumulator.clone();
        for row in self.rows.values() {
            accumulator.push(&arguments(&self.program, row)?)?;
        }
        let call = arguments(&self.program, &[])?;
        self.program.form().write(accumulator.finish(&call)?, call.result)
    }

    /// The approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.accumulator.size_bytes() + self.row_bytes
    }
}

fn call_of(program: &Program) -> Result<&AggregateCall> {
    match &program.definition.operation {
        Operation::Aggregate(call) => Ok(call),
        _ => Err(Error::internal("the program is not an aggregate")),
    }
}

fn arguments<'a>(program: &'a Program, row: &'a [Value]) -> Result<Call<'a>> {
    let call = call_of(program)?;
    let values = row.get(..call.arguments.len()).unwrap_or_default();
    Ok(Call { values, types: &call.arguments, result: call.result, context: &program.context })
}

fn bytes_of(key: &[u8], row: &[Value]) -> usize {
    ROW_OVERHEAD_BYTES + key.len() + row.iter().map(Value::size_bytes).sum::<usize>()
}

impl Direction {
    pub(super) fn of(key: &SortKey) -> Self {
        Self { ty: key.expr.ty, is_descending: key.is_descending, nulls_first: key.nulls_first }
    }

    fn write(&self, value: &Value, key: &mut Vec<u8>) {
        key.push(u8::from(value.is_null() != self.nulls_first));
        let start = key.len();
        order::write_key(value, self.ty, key);
        if self.is_descending {
            // No key is a prefix of another, so inverting the bytes reverses the order.
            key.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
        }
    }
}
