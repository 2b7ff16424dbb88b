//! Expands a comparison of tuples into comparisons of their items.
//!
//! DataFusion 56 compares tuples as structs. It rounds a quoted item to the type of the other side,
//! treats null as the smallest value, and accepts only a column or a plain literal as the first item.

use std::ops::ControlFlow;

use breccia_types::limits::INDEX_COLUMNS_MAX;
use datafusion::common::{Result, plan_err};
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::BinaryOperator::{
    And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or, Spaceship,
};
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CaseWhen, Expr, Statement, UnaryOperator, Value,
};

use super::typing::lists::as_list;
use super::volatile::samples::calls_volatile;
use crate::limits::PLAN_BYTES;
use crate::memory::scratch;
use crate::walk::visit_expressions_mut;

/// The maximum size of a statement's expansions. They repeat items, so nesting multiplies them.
const EXPANDED_BYTES_MAX: usize = 1 << 20;
/// Beyond this size, expansions are hidden from the optimizer. It would turn a balanced conjunction
/// into a chain, which can overflow the stack.
const VISIBLE_BYTES_MAX: usize = 16 << 10;
/// The size of a comparison, without the text of its operands.
const COMPARISON_BYTES: usize = 48;

/// Expands the comparisons of tuples in a statement.
pub(crate) fn expand(statement: &mut Statement, state: &SessionState) -> Result<()> {
    let mut expander = Expander { state, bytes: 0 };
    let flow = visit_expressions_mut(statement, |expr| match expander.rewrite(expr) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => ControlFlow::Break(error),
    });
    if let ControlFlow::Break(error) = flow {
        return Err(error);
    }
    if expander.bytes > 0
        && let Some(charge) = scratch::charge(PLAN_BYTES.1 * expander.bytes)?
    {
        scratch::keep(charge);
    }
    Ok(())
}

/// Builds balanced trees, so that long tuples and lists do not nest deeply.
struct Expander<'a> {
    state: &'a SessionState,
    bytes: usize,
}

impl Expander<'_> {
    fn rewrite(&mut self, expr: &mut Expr) -> Result<()> {
        let as_in = as_list(expr);
        let written = as_in.as_ref().unwrap_or(&*expr);
        let mut expanded = match written {
            Expr::BinaryOp { left, op, right }
                if matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | Spaceship)
                    && are_tuples(left, right) =>
            {
                self.compare(left, op, right)?
            }
            Expr::IsNotDistinctFrom(left, right) if are_tuples(left, right) => {
                self.compare(left, &Spaceship, right)?
            }
            Expr::IsDistinctFrom(left, right) if are_tuples(left, right) => {
                negate_if(true, self.compare(left, &Spaceship, right)?)
            }
            Expr::Between { expr: value, negated, low, high } if are_tuples(value, low) => {
                self.check_repeatable(value)?;
                let above = self.compare(value, &GtEq, low)?;
                let below = self.compare(value, &LtEq, high)?;
                negate_if(*negated, binary(above, And, below))
            }
            Expr::InList { expr: value, list, negated }
                if list.iter().any(|item| are_tuples(value, item)) =>
            {
                self.check_repeatable(value)?;
                list.iter().try_for_each(|item| self.check_repeatable(item))?;
                negate_if(*negated, self.equals_any(value, list)?)
            }
            _ => return Ok(()),
        };
        if self.bytes > VISIBLE_BYTES_MAX {
            expanded = opaque(expanded);
            if let Expr::InList { expr: value, list, negated: false } = written {
                let tests = (0..INDEX_COLUMNS_MAX).filter_map(|at| implied_test(value, list, at));
                expanded = tests.fold(expanded, |rest, test| binary(test, And, rest));
            }
        }
        *expr = expanded;
        Ok(())
    }

    fn equals_any(&mut self, value: &Expr, list: &[Expr]) -> Result<Expr> {
        match list {
            [] => Ok(Expr::value(Value::Boolean(false))),
            [item] => self.compare(value, &Eq, item),
            _ => {
                let (head, tail) = list.split_at(list.len() / 2);
                Ok(binary(self.equals_any(value, head)?, Or, self.equals_any(value, tail)?))
            }
        }
    }

    fn compare(&mut self, left: &Expr, op: &BinaryOperator, right: &Expr) -> Result<Expr> {
        if let (Some(left), Some(right)) = (items_of(left), items_of(right)) {
            return self.compare_items(left, op, right);
        }
        self.bytes += COMPARISON_BYTES + format!("{left}{right}").len();
        if self.bytes > EXPANDED_BYTES_MAX {
            return plan_err!(
                "the query compares too many tuples; write a long list as IN (SELECT * FROM \
                 (VALUES ...))"
            );
        }
        Ok(binary(operand(left), op.clone(), operand(right)))
    }

    fn compare_items(
        &mut self,
        left: &[Expr],
        op: &BinaryOperator,
        right: &[Expr],
    ) -> Result<Expr> {
        if left.is_empty() || left.len() != right.len() {
            return plan_err!("cannot compare tuples of {} and {} items", left.len(), right.len());
        }
        if let ([left], [right]) = (left, right) {
            return self.compare(left, op, right);
        }
        let (left_head, left_tail) = left.split_at(left.len() / 2);
        let (right_head, right_tail) = right.split_at(left_head.len());
        let tail = self.compare_items(left_tail, op, right_tail)?;
        let strict = match op {
            Lt | LtEq => Lt,
            Gt | GtEq => Gt,
            _ => {
                let head = self.compare_items(left_head, op, right_head)?;
                return Ok(binary(head, if *op == NotEq { Or } else { And }, tail));
            }
        };
        left_head.iter().chain(right_head).try_for_each(|item| self.check_repeatable(item))?;
        let decided = self.compare_items(left_head, &strict, right_head)?;
        let tied = self.compare_items(left_head, &Eq, right_head)?;
        Ok(binary(decided, Or, binary(tied, And, tail)))
    }

    /// Rejects an expression whose copies would have different values.
    fn check_repeatable(&self, expr: &Expr) -> Result<()> {
        if calls_volatile(expr, self.state) {
            return plan_err!(
                "this comparison of tuples would call random() or uuid() more than once; select \
                 the value in a subquery, and compare its column"
            );
        }
        Ok(())
    }
}

/// Returns an equivalent test that the optimizer does not take apart.
fn opaque(test: Expr) -> Expr {
    let arms = [true, false].map(|value| {
        let result = Expr::value(Value::Boolean(value));
        CaseWhen { condition: result.clone(), result }
    });
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand: Some(Box::new(test)),
        conditions: Vec::from(arms),
        else_result: None,
    }
}

/// Returns the test of one item that a list of tuples implies, which an index can serve.
fn implied_test(value: &Expr, list: &[Expr], at: usize) -> Option<Expr> {
    let item = |tuple: &Expr| -> Option<Expr> {
        items_of(tuple)?.get(at).filter(|it| items_of(it).is_none()).map(operand)
    };
    let expr = Box::new(item(value)?);
    let list = list.iter().map(item).collect::<Option<Vec<_>>>()?;
    Some(Expr::InList { expr, list, negated: false })
}

fn items_of(expr: &Expr) -> Option<&[Expr]> {
    match expr {
        Expr::Tuple(items) => Some(items.as_slice()),
        Expr::Nested(inner) => items_of(inner),
        _ => None,
    }
}

fn are_tuples(left: &Expr, right: &Expr) -> bool {
    items_of(left).is_some() && items_of(right).is_some()
}

/// Later rewrites may print an expression, so its parentheses must be explicit.
fn operand(item: &Expr) -> Expr {
    match item {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_) => item.clone(),
        _ => Expr::Nested(Box::new(item.clone())),
    }
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::Nested(Box::new(Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }))
}

fn negate_if(is_negated: bool, test: Expr) -> Expr {
    if !is_negated {
        return test;
    }
    Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(test) }))
}
