//! The state of a running query, and the flow of rows between its steps.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_postgres_values::limits::check_size;
use breccia_postgres_values::{Error, Result, SqlState, Type, Value, order};

use super::Budget;
use super::answers::Requests;
use super::counts::StepCounts;
use super::cte::Iteration;
use super::index::Indexed;
use super::memory::{Charge, Key, Keys, Memo, PerNode, Row, Rows};
use super::planner::Plans;
use super::reads::Reads;
use super::subquery::SubqueryState;
use crate::Scope;
use crate::evaluate::{CurrentRow, Evaluator};
use crate::reading::Read;
use crate::tree::{Column, ColumnId, Expr, SortKey, Subquery};

/// The size from which a value is charged even if no container stores it.
const LARGE_VALUE_BYTES: usize = 4 << 10;

/// A reason to produce no more rows.
pub(super) enum Halt {
    Failed(Error),
    /// A consumer has all the rows that it needs.
    Satisfied,
}

impl From<Error> for Halt {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

pub(super) type Flow = Result<(), Halt>;

/// A consumer of rows that are in the registers.
pub(super) type Next<'a> = &'a mut dyn FnMut() -> Flow;

/// A consumer of a query's result rows.
pub(super) type Emit<'a> = &'a mut dyn FnMut(Row) -> Flow;

/// Ends a flow that has no consumer further out.
pub(super) fn finish(flow: Flow) -> Result<()> {
    if let Err(Halt::Failed(error)) = flow { Err(error) } else { Ok(()) }
}

pub(super) struct Machine<'q> {
    pub(super) scope: Scope<'q>,
    pub(super) budget: &'q dyn Budget,
    pub(super) plans: &'q Plans<'q>,
    /// The reads of user tables so far.
    pub(super) answers: &'q [Read],
    pub(super) requests: RefCell<Requests>,
    /// The outermost targets, if those that are volatile must not be computed yet.
    pub(super) deferred_targets: Option<&'q [Expr]>,
    pub(super) scans: PerNode<Memo<Indexed<'q>>>,
    pub(super) subqueries: PerNode<SubqueryState<'q>>,
    pub(super) lists: PerNode<Option<Keys<'q>>>,
    pub(super) ctes: PerNode<Memo<Rows<'q>>>,
    pub(super) iterations: RefCell<BTreeMap<u32, Iteration<'q>>>,
    pub(super) iteration_count: Cell<i64>,
    /// The largest value of each expression, which a register may hold until the query ends.
    large_values: PerNode<RefCell<Charge<'q>>>,
    pub(super) parameters: &'q [Value],
    /// Columns that nothing reads have no register.
    registers: Vec<Option<RefCell<Value>>>,
    pub(super) stack: Stack,
    /// The rows and runs of each step, if they are measured.
    pub(super) counts: Option<RefCell<StepCounts>>,
}

/// The stack that nested steps may use. Their depth does not follow from that of the syntax,
/// because consumers run inside their producers, and queries of `with` inside their readers.
pub(super) struct Stack {
    start: usize,
    pub(super) bytes_max: usize,
}

impl Stack {
    pub(super) const BYTES_MAX: usize = 768 << 10;

    pub(super) fn new() -> Self {
        Self { start: stack_position(), bytes_max: Self::BYTES_MAX }
    }

    pub(super) fn check(&self) -> Result<()> {
        if stack_position().abs_diff(self.start) > self.bytes_max {
            return Err(Error::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded"));
        }
        Ok(())
    }
}

impl<'q> Machine<'q> {
    pub(super) fn new(
        plans: &'q Plans<'q>,
        parameters: &'q [Value],
        scope: Scope<'q>,
        budget: &'q dyn Budget,
    ) -> Self {
        let mut registers =
            Vec::with_capacity(plans.survey.used.last().map_or(0, |id| id.index() + 1));
        for id in &plans.survey.used {
            registers.resize(id.index(), None);
            registers.push(Some(RefCell::default()));
        }
        Self {
            scope,
            budget,
            plans,
            answers: &[],
            requests: RefCell::default(),
            deferred_targets: None,
            scans: PerNode::default(),
            subqueries: PerNode::default(),
            lists: PerNode::default(),
            ctes: PerNode::default(),
            iterations: RefCell::default(),
            iteration_count: Cell::new(0),
            large_values: PerNode::default(),
            parameters,
            registers,
            stack: Stack::new(),
            counts: None,
        }
    }

    /// Fails if the query was canceled, or is nested too deeply.
    pub(super) fn check(&self) -> Result<()> {
        self.stack.check()?;
        self.budget.check()
    }

    pub(super) fn evaluator(&self) -> Evaluator<'_, 'q> {
        Evaluator::new(self, self.parameters, &self.scope)
    }

    pub(super) fn value(&self, expr: &'q Expr) -> Result<Value> {
        let value = self.evaluator().value(expr)?;
        // Measuring an array again for each row that it passes through would be quadratic.
        let is_shared = matches!(&value, Value::Array(items) if Arc::strong_count(items) > 1);
        if !is_shared && value.size_bytes() >= LARGE_VALUE_BYTES {
            let charge = self.large_values.get(expr, &|| Ok(Charge::new(self.budget).into()))?;
            charge.borrow_mut().grow_to(value.size_bytes())?;
        }
        Ok(value)
    }

    pub(super) fn row(&self, exprs: &'q [Expr]) -> Result<Row> {
        let mut row = Vec::with_capacity(exprs.len());
        for expr in exprs {
            row.push(self.value(expr)?);
        }
        Ok(row)
    }

    pub(super) fn holds(&self, condition: Option<&'q Expr>) -> Result<bool> {
        self.all_hold(condition.as_slice())
    }

    pub(super) fn all_hold(&self, conditions: &[&'q Expr]) -> Result<bool> {
        for condition in conditions {
            if !matches!(self.evaluator().value(condition)?, Value::Bool(true)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A key that is among `known` takes its value from `values`, which matters if it is volatile.
    pub(super) fn sort_key(
        &self,
        order_by: &'q [SortKey],
        known: &[Expr],
        values: &[Value],
    ) -> Result<Key> {
        let mut key = Key::new();
        for part in order_by {
            let value = match known.iter().position(|expr| *expr == part.expr) {
                Some(position) => at(values, position)?.clone(),
                None => self.value(&part.expr)?,
            };
            write_sort_key(&value, part.expr.ty, part.is_descending, part.nulls_first, &mut key)?;
        }
        Ok(key)
    }

    pub(super) fn set(&self, column: &Column, value: &Value) {
        if let Some(Some(register)) = self.registers.get(column.id.index()) {
            register.replace(value.clone());
        }
    }

    /// Loads a row into the registers. Columns beyond its end become null.
    pub(super) fn load(&self, columns: &[Column], row: &[Value]) {
        let mut values = row.iter();
        for column in columns {
            self.set(column, values.next().unwrap_or(&Value::Null));
        }
    }

    pub(super) fn save(&self, columns: &[Column]) -> Row {
        columns.iter().map(|column| self.column(column.id).into()).collect()
    }

    pub(super) fn inputs(&self, reads: &Reads) -> Row {
        let mut inputs: Row = reads.columns.iter().map(|&id| self.column(id).into()).collect();
        for id in &reads.iterations {
            inputs.push(self.iterations.borrow().get(id).map(|iteration| iteration.number).into());
        }
        inputs
    }

    /// Returns the inputs for which a result can be reused. As in PostgreSQL, a volatile subquery
    /// runs for each row if it is correlated, and otherwise once.
    pub(super) fn reusable_inputs(&self, reads: &Reads) -> Option<Row> {
        (reads.is_empty() || !reads.is_volatile).then(|| self.inputs(reads))
    }
}

impl<'q> CurrentRow<'q> for Machine<'q> {
    fn column(&self, id: ColumnId) -> Option<Value> {
        Some(self.registers.get(id.index())?.as_ref()?.borrow().clone())
    }

    fn subquery(&self, subquery: &'q Subquery, evaluator: &Evaluator<'_, 'q>) -> Result<Value> {
        self.subquery_value(subquery, evaluator)
    }

    fn is_member(&self, left: &Value, ty: Type, array: &'q Expr) -> Result<Option<Value>> {
        self.find_in_list(left, ty, array)
    }

    fn check(&self) -> Result<()> {
        self.budget.check()
    }
}

fn stack_position() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}

/// Appends to a key, which must not exceed the size of a value.
pub(super) fn write_key(value: &Value, ty: Type, key: &mut Key) -> Result<()> {
    order::write_key(value, ty, key);
    check_size(key.len())
}

pub(super) fn write_sort_key(
    value: &Value,
    ty: Type,
    is_descending: bool,
    nulls_first: bool,
    key: &mut Key,
) -> Result<()> {
    key.push((value.is_null() != nulls_first).into());
    let start = key.len();
    write_key(value, ty, key)?;
    if is_descending {
        key.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
    }
    Ok(())
}

pub(super) fn row_key(row: &[Value], types: &[Type]) -> Result<Key> {
    let mut key = Key::new();
    for (value, &ty) in row.iter().zip(types) {
        write_key(value, ty, &mut key)?;
    }
    Ok(key)
}

/// Returns an item whose position comes from the tree.
pub(super) fn at<T>(items: &[T], position: usize) -> Result<&T> {
    items.get(position).ok_or_else(|| Error::internal("a position is out of range"))
}
