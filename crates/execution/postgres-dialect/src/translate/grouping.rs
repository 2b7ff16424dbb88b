//! Translates `group by`, `distinct` and the calls of aggregates.

use std::collections::HashSet;

use breccia_postgres_values::{Pattern, Result, Type, Value};

use super::aggregation::{AggregateCall, Direction};
use super::algebra::{Call, Literal, Operator, Order, Term, Window};
use super::block::{Block, Item, Typed, without_repeats};
use super::expression::routine;
use super::fold::detach;
use super::form::{Form, PRECISION_MAX};
use super::program::Operation;
use super::query::{Rows, required_constant};
use super::{Translator, WIDEN};
use crate::own::aggregates::{DEPLOYED, check_fraction, is_analytical, needs_order};
use crate::tree::{Aggregate, Expr, ExprKind, Grouping, When};

/// The digits that the engine adds to a decimal for its sum.
const SUM_DIGITS: u8 = 10;

impl Translator<'_> {
    pub(super) fn group(&mut self, block: &mut Block, grouping: &Grouping) -> Result<()> {
        let mut exprs: Vec<Expr> = grouping.keys.iter().map(|key| key.expr.clone()).collect();
        let has_sets = grouping.sets.len() > 1;
        self.compute(block, exprs.iter_mut().collect())?;
        let key_exprs = if has_sets { self.separate(block, &mut exprs)? } else { exprs.clone() };
        let mut items = self.aggregates(block, &grouping.aggregates)?;
        let mut keys = Vec::new();
        for ((key, expr), key_expr) in grouping.keys.iter().zip(&exprs).zip(&key_exprs) {
            let term = self.key(key_expr)?.term;
            let value = self.representative(expr, has_sets.then_some(&term))?;
            items.push(Item { id: key.column.id, value });
            keys.push(term);
        }
        let listed = |positions: &[usize]| {
            Vec::from_iter(positions.iter().filter_map(|at| keys.get(*at).cloned()))
        };
        for call in &grouping.grouping_calls {
            let bits = listed(&call.keys).into_iter().rev().zip(0..32).map(|(key, bit)| {
                Term::call("grouping", vec![key], None)
                    .cast(Form::Int)
                    .infix("*", Term::int(1 << bit))
            });
            let term = bits.reduce(|sum, bit| sum.infix("+", bit)).unwrap_or(Term::int(0));
            items.push(Item { id: call.column.id, value: Typed { term, form: Form::Int } });
        }
        block.clauses.sets = if has_sets {
            grouping.sets.iter().map(|set| without_repeats(listed(set))).collect()
        } else {
            vec![without_repeats(keys)]
        };
        if !items.iter().any(|item| self.used.contains(&item.id)) {
            let value =
                Typed { term: Term::call("count", vec![Term::int(1)], None), form: Form::Int };
            items.push(Item { id: self.column(Type::INT8).id, value });
        }
        block.order.clear();
        self.enclose(block, items)?;
        self.filter(block, grouping.having.as_ref())
    }

    /// Returns columns by which grouping sets can group these ones. Keys that share a column, such
    /// as `a` and `a::varchar`, get copies, because a set may contain only one of them.
    fn separate(&mut self, block: &mut Block, columns: &mut [Expr]) -> Result<Vec<Expr>> {
        let mut seen = HashSet::new();
        let mut keys = Vec::new();
        let mut items = Vec::new();
        for column in columns {
            let Typed { mut term, form } = self.key(column)?;
            // Only different terms get different columns.
            while !seen.insert(term.clone()) {
                term = term.cast(form);
            }
            let key = self.column(column.ty);
            if self.expr(column)?.form.is_comparable() {
                *column = key.into();
            }
            items.push(Item { id: key.id, value: Typed { term, form } });
            keys.push(key.into());
        }
        self.extend(block, items)?;
        Ok(keys)
    }

    /// Returns the value of a group's key. A sort key cannot be read, so one of the group's equal
    /// values stands in for it, unless `set_key` shows that the grouping set lacks it.
    fn representative(&mut self, column: &Expr, set_key: Option<&Term>) -> Result<Typed> {
        let Typed { mut term, form } = self.expr(column)?;
        if !form.is_comparable() {
            term = Term::call("min", vec![term], None);
            if let Some(key) = set_key {
                let is_grouped = key.clone().apply(Operator::IsNull).apply(Operator::Not);
                term = Term::Apply(Operator::Case, vec![is_grouped, term]);
            }
        }
        Ok(Typed { term, form })
    }

    /// Keeps one of all equal rows. With `having`, the targets must be columns already.
    pub(super) fn distinct(&mut self, rows: &mut Rows, having: Option<Term>) -> Result<()> {
        if rows.targets.is_empty() {
            rows.targets.push(Expr::constant(Value::Bool(true), Type::BOOL));
        }
        self.compute(&mut rows.block, rows.targets.iter_mut().collect())?;
        let mut keys = Vec::new();
        let mut items = Vec::new();
        for target in &mut rows.targets {
            let column = self.column(target.ty);
            keys.push(self.key(target)?.term);
            items.push(Item { id: column.id, value: self.representative(target, None)? });
            *target = column.into();
        }
        rows.block.clauses.sets = vec![without_repeats(keys)];
        rows.block.clauses.having = having;
        rows.block.order.clear();
        self.enclose(&mut rows.block, items)
    }

    /// Translates the aggregates of a block, and may enclose it first.
    pub(super) fn aggregates(
        &mut self,
        block: &mut Block,
        calls: &[Aggregate],
    ) -> Result<Vec<Item>> {
        let mut calls = calls.to_vec();
        for Aggregate { arguments, order_by, .. } in &mut calls {
            // A volatile argument that is also a sort key has one value for both.
            for key in order_by.iter_mut().filter(|key| key.expr.is_volatile()) {
                if let Some(argument) = arguments.iter_mut().find(|it| **it == key.expr) {
                    self.compute(block, vec![&mut *argument])?;
                    key.expr = argument.clone();
                }
            }
        }
        calls.iter_mut().for_each(absorb_filter);
        // An average reads its argument twice. The engine also identifies a call by a text without
        // casts and parentheses, so different native arguments could collide.
        let may_collide = calls.len() > 1;
        let needs_column = |argument: &Expr| match argument.kind {
            ExprKind::Column(_) | ExprKind::Constant(_) => false,
            _ if argument.is_volatile() || argument.has_subquery() => true,
            _ => may_collide && self.native(argument).is_some(),
        };
        let plain = calls.iter_mut().filter(|call| is_plain(call));
        let arguments = plain.flat_map(|call| &mut call.arguments).filter(|it| needs_column(it));
        self.compute(block, arguments.collect())?;
        let mut items = Vec::new();
        for mut call in calls {
            if call.routine.name.ends_with("_agg") && call.order_by.is_empty() && !call.is_distinct
            {
                call.order_by.clone_from(&block.order);
            }
            items.push(Item { id: call.column.id, value: self.aggregate(&call, None)? });
        }
        Ok(items)
    }

    /// Translates a call, for a group or over a window.
    pub(super) fn aggregate(&mut self, call: &Aggregate, over: Option<&Window>) -> Result<Typed> {
        if is_analytical(&call.routine) {
            return self.analytical_aggregate(call, over);
        }
        if is_plain(call)
            && let Some(value) = self.native_aggregate(call, over)?
        {
            return Ok(value);
        }
        let always = || Expr::constant(Value::Bool(true), Type::BOOL);
        let mut exprs = vec![call.filter.clone().unwrap_or_else(always)];
        exprs.extend(call.arguments.iter().cloned());
        exprs.extend(call.order_by.iter().map(|key| key.expr.clone()));
        let operation = Operation::Aggregate(AggregateCall {
            routine: call.routine,
            arguments: call.arguments.iter().map(|argument| argument.ty).collect(),
            result: call.column.ty,
            is_distinct: call.is_distinct,
            order: call.order_by.iter().map(Direction::of).collect(),
        });
        let form = Form::of(call.column.ty);
        let (name, arguments) = self.define(operation, exprs, form)?;
        let mut term = Term::call(&name, arguments, over);
        if call.routine.name == "regr_count" {
            // In a correlated subquery without rows, the engine takes a program's result as null.
            term = Term::function("coalesce", [term, Term::int(0)]);
        }
        Ok(Typed { term, form })
    }

    fn analytical_aggregate(&mut self, call: &Aggregate, over: Option<&Window>) -> Result<Typed> {
        let (name, operands) = match call.arguments.split_last() {
            Some((name, operands)) if call.routine.name == DEPLOYED.name => {
                (required_constant(name, DEPLOYED.name)?.text()?, operands)
            }
            _ => (call.routine.name, call.arguments.as_slice()),
        };
        check_fraction(call)?;
        let mut arguments = Vec::new();
        for operand in operands {
            arguments.push(match (call.routine.name, Form::of(operand.ty)) {
                // The engine's sketch does not take floats.
                ("approx_distinct", Form::Float) => {
                    Typed { term: self.expr_in(operand, Form::Key)?, form: Form::Key }
                }
                ("approx_distinct", _) => self.key(operand)?,
                (_, form) => Typed { term: self.expr_in(operand, form)?, form },
            });
        }
        let keys = if needs_order(&call.routine) { call.order_by.as_slice() } else { &[] };
        let term =
            engine_call(name, call.is_distinct, arguments, self.order_by(keys, false)?, over);
        let form = Form::of(call.column.ty);
        let term = match form {
            Form::Int => term.cast(form),
            Form::Float => with_unsigned_nan(term),
            _ => term,
        };
        Ok(Typed { term, form })
    }

    fn native_aggregate(
        &mut self,
        call: &Aggregate,
        over: Option<&Window>,
    ) -> Result<Option<Typed>> {
        let name = call.routine.name;
        let apply = |name: &str, argument: Typed, form| Typed {
            term: engine_call(name, call.is_distinct, vec![argument], Vec::new(), over),
            form,
        };
        let Some(argument) = call.arguments.first() else {
            return Ok(Some(Typed {
                term: Term::call(name, vec![Term::int(1)], over),
                form: Form::Int,
            }));
        };
        if name == "count" {
            let counted = if call.is_distinct { self.key(argument)? } else { self.expr(argument)? };
            return Ok(Some(apply(name, counted, Form::Int)));
        }
        let value = match self.native(argument) {
            Some(value) => value,
            None if Form::of(argument.ty).is_comparable() => self.expr(argument)?,
            None => return Ok(None),
        };
        let form = value.form;
        let sum = |term, precision: u8, scale| {
            let total =
                Form::Decimal { precision: PRECISION_MAX.min(precision + SUM_DIGITS), scale };
            apply("sum", Typed { term, form: Form::Decimal { precision, scale } }, total)
        };
        let sum = match (name, form, call.column.ty) {
            ("min" | "max", ..) => {
                return Ok(form.is_comparable().then(|| apply(name, value, form)));
            }
            (_, Form::Int, Type::INT8) => return Ok(Some(apply(name, value, form))),
            (_, Form::Float, Type::FLOAT8) => {
                return Ok(Some(Typed {
                    term: with_unsigned_nan(apply(name, value, form).term),
                    form,
                }));
            }
            (_, Form::Int, _) => sum(Term::function(WIDEN, [value.term.clone()]), 19, 0),
            (_, Form::Decimal { precision, scale }, _) if precision < PRECISION_MAX => {
                sum(value.term.clone(), precision, scale)
            }
            _ => return Ok(None),
        };
        if name == "sum" {
            return Ok(Some(sum));
        }
        let count = self.embed(apply("count", value, Form::Int), Type::INT8);
        let count = Expr::new(ExprKind::Cast(Box::new(count)), Type::NUMERIC);
        let routine = routine("/", |argument| *argument == Pattern::NUMERIC)?;
        let arguments = vec![self.embed(sum, Type::NUMERIC), count];
        self.expr(&Expr::new(ExprKind::Call { routine, arguments }, Type::NUMERIC)).map(Some)
    }
}

/// Calls an aggregate of the engine. With `distinct`, the arguments must stay equal to any sort keys.
fn engine_call(
    name: &str,
    is_distinct: bool,
    arguments: Vec<Typed>,
    order: Vec<Order>,
    over: Option<&Window>,
) -> Term {
    let compares_bits = is_distinct && order.is_empty();
    let arguments =
        arguments.into_iter().map(|it| if compares_bits { it.with_one_zero() } else { it.term });
    let name = name.to_owned();
    Term::Call(Box::new(Call {
        name,
        arguments: arguments.collect(),
        is_distinct,
        order,
        window: over.cloned(),
    }))
}

/// The sum of opposite infinities can be a NaN with a sign.
fn with_unsigned_nan(float: Term) -> Term {
    Term::function("nanvl", [float, Term::Literal(Literal::Float(f64::NAN.abs().to_bits()))])
}

/// Whether the aggregate exists in the engine, and a null first argument can stand for a filter.
pub(super) fn is_plain(call: &Aggregate) -> bool {
    matches!(call.routine.name, "count" | "sum" | "avg" | "min" | "max")
        || is_analytical(&call.routine)
}

/// Moves the filter of a plain aggregate into its argument, which must not be evaluated for the
/// rows that the filter rejects.
pub(super) fn absorb_filter(call: &mut Aggregate) {
    if is_plain(call)
        && let Some(condition) = call.filter.take()
    {
        let one = || Expr::constant(Value::Int(1), Type::INT4);
        let first = (!call.arguments.is_empty()).then(|| call.arguments.remove(0));
        let mut otherwise = Box::new(first.unwrap_or_else(one));
        let ty = otherwise.ty;
        let branches = vec![When { condition, result: detach(&mut otherwise) }];
        call.arguments.insert(0, Expr::new(ExprKind::Case { branches, otherwise }, ty));
        call.order_by.clear();
    }
}
