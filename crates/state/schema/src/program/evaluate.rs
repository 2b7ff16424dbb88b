//! Evaluates a program within a fixed budget.

use breccia_postgres_values::{cast, order};

use super::function::ARGUMENTS_MAX;
use crate::limits::PROGRAM_COST_MAX;
use crate::row::value_at;
use crate::{CONTEXT, Error, Function, Program, Result, SqlState, Type, Value, json};

/// The cost of any value, in addition to its length.
const VALUE_COST: usize = 16;
/// The decimal digits in a 64-bit word.
const WORD_DIGITS: usize = 19;
/// A search stops by itself after about this many steps.
const SEARCH_COST_MAX: usize = 1 << 24;

/// The values that a program can read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Inputs<'a> {
    /// The row's key.
    pub key: &'a [u8],
    /// The value at each position. Those that the program does not read may be anything.
    pub row: &'a [Value],
    /// The values that accompany the program.
    pub arguments: &'a [Value],
}

struct Evaluation<'a> {
    inputs: Inputs<'a>,
    spent: &'a mut usize,
}

impl Program {
    /// Computes the program's value.
    pub fn evaluate(&self, inputs: &Inputs<'_>) -> Result<Value> {
        self.evaluate_counting(inputs, &mut 0)
    }

    /// Computes the program's value, and adds its cost to that of the row's earlier programs. The
    /// limit applies to the sum.
    pub fn evaluate_counting(&self, inputs: &Inputs<'_>, spent: &mut usize) -> Result<Value> {
        Evaluation { inputs: *inputs, spent }.value(self)
    }

    /// Computes one operation on two integers, such as `n + 1` or `n >= 0`, without a decoded row.
    /// `column` returns the integer at a position. The value and the cost are those of
    /// [`Program::evaluate_counting`]. Any other program, and any error, gives `None` at no cost.
    #[inline]
    pub fn evaluate_integers(
        &self,
        column: impl Fn(usize) -> Option<i64>,
        arguments: &[Value],
        spent: &mut usize,
    ) -> Option<Value> {
        let Self::Call { function, arguments: operands } = self else { return None };
        let [left, right] = operands.as_slice() else { return None };
        let integer = |operand: &Self| match operand {
            Self::Column(position) => column(*position),
            Self::Constant(Value::Int(number)) => Some(*number),
            Self::Argument(index) => match arguments.get(*index) {
                Some(Value::Int(number)) => Some(*number),
                _ => None,
            },
            _ => None,
        };
        let left = integer(left)?;
        let right = integer(right)?;
        let value = function.call(&[Value::Int(left), Value::Int(right)]).ok()?;
        let total = spent.saturating_add(2 * VALUE_COST).saturating_add(cost(&value));
        if total > PROGRAM_COST_MAX {
            return None;
        }
        *spent = total;
        Some(value)
    }
}

impl Evaluation<'_> {
    /// Charges for each value before the next operation reads it.
    fn value(&mut self, program: &Program) -> Result<Value> {
        let value = self.compute(program)?;
        self.spend(cost(&value))?;
        Ok(value)
    }

    fn compute(&mut self, program: &Program) -> Result<Value> {
        match program {
            Program::Constant(value) => Ok(value.clone()),
            Program::Column(position) => value_at(self.inputs.row, *position).cloned(),
            Program::Argument(index) => value_at(self.inputs.arguments, *index).cloned(),
            Program::Key => Ok(Value::from(&*String::from_utf8_lossy(self.inputs.key))),
            Program::Call { function, arguments } => {
                let mut values = [const { Value::Null }; ARGUMENTS_MAX];
                for (value, argument) in values.iter_mut().zip(arguments) {
                    *value = self.value(argument)?;
                }
                self.call(function, values.get(..arguments.len()).unwrap_or_default())
            }
            Program::Cast { operand, from, to } => {
                let value = self.value(operand)?;
                json::check_cast(&value, *to)?;
                cast::cast(value, *from, *to, &CONTEXT)
            }
            Program::Fit { operand, ty, modifier, is_explicit } => {
                cast::apply_modifier(self.value(operand)?, *ty, *modifier, *is_explicit)
            }
            Program::And(list) => connect(true, &mut list.iter().map(|it| self.value(it))),
            Program::Or(list) => connect(false, &mut list.iter().map(|it| self.value(it))),
            Program::Not(operand) => match self.value(operand)? {
                Value::Null => Ok(Value::Null),
                truth => Ok(Value::Bool(!truth.bool()?)),
            },
            Program::IsNull(operand) => Ok(self.value(operand)?.is_null().into()),
            Program::Coalesce(list) => {
                let mut values = list.iter().map(|it| self.value(it));
                values.find(|value| !matches!(value, Ok(Value::Null))).unwrap_or(Ok(Value::Null))
            }
            Program::If { condition, then, otherwise } => {
                let holds = matches!(self.value(condition)?, Value::Bool(true));
                self.compute(if holds { then } else { otherwise })
            }
            Program::Extreme { is_greatest, ty, arguments } => {
                self.extreme(*is_greatest, *ty, arguments)
            }
            Program::Quantified { function, is_all, left, array } => {
                let left = self.value(left)?;
                let Value::Array(items) = self.value(array)? else { return Ok(Value::Null) };
                let mut results = items.iter().map(|item| {
                    self.spend(cost(&left))?;
                    self.call(function, &[left.clone(), item.clone()])
                });
                connect(*is_all, &mut results)
            }
            Program::Array(list) => {
                list.iter().map(|it| self.value(it)).collect::<Result<Vec<_>>>().map(Value::from)
            }
        }
    }

    fn call(&mut self, function: &Function, values: &[Value]) -> Result<Value> {
        if function.is_search() {
            let steps = values.iter().map(cost).fold(1, usize::saturating_mul) / VALUE_COST;
            self.spend(steps.min(SEARCH_COST_MAX))?;
        }
        function.call(values)
    }

    fn extreme(&mut self, is_greatest: bool, ty: Type, arguments: &[Program]) -> Result<Value> {
        let mut best = Value::Null;
        for argument in arguments {
            let value = self.value(argument)?;
            self.spend(cost(&best))?;
            let ordering = order::compare(&value, &best, ty);
            let is_better = if is_greatest { ordering.is_gt() } else { ordering.is_lt() };
            if best.is_null() || (is_better && !value.is_null()) {
                best = value;
            }
        }
        Ok(best)
    }

    fn spend(&mut self, cost: usize) -> Result<()> {
        *self.spent = self.spent.saturating_add(cost);
        if *self.spent <= PROGRAM_COST_MAX {
            return Ok(());
        }
        let message = "the expressions need too much work for one row";
        Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message))
    }
}

/// Computes whether all or any of the operands are true, in three-valued logic.
fn connect(is_all: bool, operands: &mut dyn Iterator<Item = Result<Value>>) -> Result<Value> {
    let mut result = Value::Bool(is_all);
    for operand in operands {
        let operand = operand?;
        if operand.is_null() {
            result = operand;
        } else if operand.bool()? != is_all {
            return Ok(operand);
        }
    }
    Ok(result)
}

/// Unlike a value's size in memory, its cost is the same in every build.
fn cost(value: &Value) -> usize {
    VALUE_COST.saturating_add(match value {
        Value::Text(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        // Multiplication and division take quadratic time.
        Value::Numeric(number) => {
            let scale = usize::try_from(number.scale()).unwrap_or_default();
            (number.long_words() + scale / WORD_DIGITS).saturating_pow(2)
        }
        Value::Array(items) => items.iter().map(cost).fold(0, usize::saturating_add),
        _ => 0,
    })
}
