//! Translates `group by`, `distinct` and the calls of aggregates.

use breccia_postgres_values::{Pattern, Result, Type, Value};

use super::aggregation::{AggregateCall, Direction};
use super::block::{Block, Item, Sql, distinct_list};
use super::expression::routine;
use super::fold::detach;
use super::form::{Form, PRECISION_MAX};
use super::literal::identifier;
use super::program::Operation;
use super::query::{Rows, required_constant};
use super::{Translator, WIDEN};
use crate::own::aggregates::{DEPLOYED, is_analytical, needs_order};
use crate::tree::{Aggregate, Expr, ExprKind, Grouping, When};

/// The digits that the engine adds to a decimal for its sum.
const SUM_DIGITS: u8 = 10;

impl Translator<'_> {
    pub(super) fn group(&mut self, block: &mut Block, grouping: &Grouping) -> Result<()> {
        let mut exprs: Vec<Expr> = grouping.keys.iter().map(|key| key.expr.clone()).collect();
        let has_sets = grouping.sets.len() > 1;
        self.compute(block, exprs.iter_mut().collect())?;
        if has_sets {
            self.separate(block, &mut exprs)?;
        }
        let mut items = self.aggregates(block, &grouping.aggregates)?;
        let mut keys = Vec::new();
        for (key, expr) in grouping.keys.iter().zip(&exprs) {
            keys.push(self.key(expr)?.text);
            items.push(Item { id: key.column.id, sql: self.representative(expr, has_sets)? });
        }
        let listed = |positions: &[usize]| {
            Vec::from_iter(positions.iter().filter_map(|at| keys.get(*at).cloned()))
        };
        for call in &grouping.grouping_calls {
            let bits = listed(&call.keys).into_iter().rev().zip(0..32);
            let bits = bits
                .map(|(key, bit)| format!("cast(grouping({key}) as bigint) * {}", 1_i64 << bit));
            let text = format!("({})", Vec::from_iter(bits).join(" + "));
            items.push(Item { id: call.column.id, sql: Sql { text, form: Form::Int } });
        }
        if has_sets {
            let sets = grouping.sets.iter().map(|set| format!("({})", distinct_list(listed(set))));
            block.tail = format!(" group by grouping sets ({})", Vec::from_iter(sets).join(", "));
        } else if !keys.is_empty() {
            block.tail = format!(" group by {}", distinct_list(keys));
        }
        if !items.iter().any(|item| self.used.contains(&item.id)) {
            let sql = Sql { text: "count(*)".to_owned(), form: Form::Int };
            items.push(Item { id: self.column(Type::INT8).id, sql });
        }
        block.order.clear();
        self.enclose(block, items)?;
        self.filter(block, grouping.having.as_ref())
    }

    /// Copies keys that share a column, such as `a` and `a::varchar`, because a grouping set may
    /// contain only one of them.
    fn separate(&mut self, block: &mut Block, keys: &mut [Expr]) -> Result<()> {
        let mut seen = Vec::new();
        let mut copies = Vec::new();
        for key in keys {
            let text = self.expr(key)?.text;
            let earlier = seen.iter().filter(|other| **other == text).count();
            if earlier > 0 {
                let mut copy = self.item(key)?;
                // Only items with different texts get different columns.
                copy.sql.text += &format!(" /* {earlier} */");
                copies.push(copy);
            }
            seen.push(text);
        }
        if copies.is_empty() { Ok(()) } else { self.extend(block, copies) }
    }

    /// Returns the value of a group's key. A sort key cannot be read, so one of the group's equal
    /// values stands in for it.
    fn representative(&mut self, column: &Expr, has_sets: bool) -> Result<Sql> {
        let Sql { mut text, form } = self.expr(column)?;
        if !form.is_comparable() {
            text = format!("min({text})");
            if has_sets {
                text = format!("case when {} is not null then {text} end", self.key(column)?.text);
            }
        }
        Ok(Sql { text, form })
    }

    /// Keeps one of all equal rows. With `having`, the targets must be columns already.
    pub(super) fn distinct(&mut self, rows: &mut Rows, having: Option<String>) -> Result<()> {
        if rows.targets.is_empty() {
            rows.targets.push(Expr::constant(Value::Bool(true), Type::BOOL));
        }
        self.compute(&mut rows.block, rows.targets.iter_mut().collect())?;
        let mut keys = Vec::new();
        let mut items = Vec::new();
        for target in &mut rows.targets {
            let column = self.column(target.ty);
            keys.push(self.key(target)?.text);
            items.push(Item { id: column.id, sql: self.representative(target, false)? });
            *target = column.into();
        }
        rows.block.tail = format!(" group by {}", distinct_list(keys));
        rows.block.tail.extend(having.map(|condition| format!(" having {condition}")));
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
            items.push(Item { id: call.column.id, sql: self.aggregate(&call, "")? });
        }
        Ok(items)
    }

    /// Translates a call. `over` is its window after a space, or nothing.
    pub(super) fn aggregate(&mut self, call: &Aggregate, over: &str) -> Result<Sql> {
        if is_analytical(&call.routine) {
            return self.analytical_aggregate(call, over);
        }
        if is_plain(call)
            && let Some(sql) = self.native_aggregate(call, over)?
        {
            return Ok(sql);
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
        let Sql { text, form } = self.program(operation, exprs, Form::of(call.column.ty))?;
        if call.routine.name == "regr_count" {
            // In a correlated subquery without rows, the engine takes a program's result as null.
            return Ok(Sql { text: format!("coalesce({text}{over}, 0)"), form });
        }
        Ok(Sql { text: text + over, form })
    }

    fn analytical_aggregate(&mut self, call: &Aggregate, over: &str) -> Result<Sql> {
        let (name, operands) = match call.arguments.split_last() {
            Some((name, operands)) if call.routine.name == DEPLOYED.name => {
                (identifier(required_constant(name, DEPLOYED.name)?.text()?), operands)
            }
            _ => (call.routine.name.to_owned(), call.arguments.as_slice()),
        };
        let mut arguments = Vec::new();
        for operand in operands {
            arguments.push(match (call.routine.name, Form::of(operand.ty)) {
                // The engine's sketch does not take floats.
                ("approx_distinct", Form::Float) => self.expr_in(operand, Form::Key)?,
                ("approx_distinct", _) => self.key(operand)?.text,
                (_, form) => self.expr_in(operand, form)?,
            });
        }
        let distinct = if call.is_distinct { "distinct " } else { "" };
        let keys = if needs_order(&call.routine) { call.order_by.as_slice() } else { &[] };
        let text =
            format!("{name}({distinct}{}{}){over}", arguments.join(", "), self.order_by(keys)?);
        let form = Form::of(call.column.ty);
        let text = match form {
            Form::Int => form.cast(&text),
            Form::Float => format!("nanvl({text}, {})", form.cast("'NaN'")),
            _ => text,
        };
        Ok(Sql { text, form })
    }

    fn native_aggregate(&mut self, call: &Aggregate, over: &str) -> Result<Option<Sql>> {
        let name = call.routine.name;
        let distinct = if call.is_distinct { "distinct " } else { "" };
        let apply = |name: &str, argument: &str, form| Sql {
            text: format!("{name}({distinct}{argument}){over}"),
            form,
        };
        let Some(argument) = call.arguments.first() else {
            return Ok(Some(apply(name, "*", Form::Int)));
        };
        if name == "count" {
            let counted = if call.is_distinct { self.key(argument)? } else { self.expr(argument)? };
            return Ok(Some(apply(name, &counted.text, Form::Int)));
        }
        let Sql { text, form } = match self.native(argument) {
            Some(sql) => sql,
            None if Form::of(argument.ty).is_comparable() => self.expr(argument)?,
            None => return Ok(None),
        };
        let sum = |text: &str, precision: u8, scale| {
            apply(
                "sum",
                text,
                Form::Decimal { precision: PRECISION_MAX.min(precision + SUM_DIGITS), scale },
            )
        };
        let sum = match (name, form, call.column.ty) {
            ("min" | "max", ..) => {
                return Ok(form.is_comparable().then(|| apply(name, &text, form)));
            }
            (_, Form::Int, Type::INT8) => return Ok(Some(apply(name, &text, form))),
            (_, Form::Float, Type::FLOAT8) => {
                // The sum of opposite infinities can be a NaN with a sign.
                let text =
                    format!("nanvl({}, {})", apply(name, &text, form).text, form.cast("'NaN'"));
                return Ok(Some(Sql { text, form }));
            }
            (_, Form::Int, _) => sum(&format!("{WIDEN}({text})"), 19, 0),
            (_, Form::Decimal { precision, scale }, _) if precision < PRECISION_MAX => {
                sum(&text, precision, scale)
            }
            _ => return Ok(None),
        };
        if name == "sum" {
            return Ok(Some(sum));
        }
        let count = self.embed(apply("count", &text, Form::Int), Type::INT8);
        let count = Expr::new(ExprKind::Cast(Box::new(count)), Type::NUMERIC);
        let routine = routine("/", |argument| *argument == Pattern::NUMERIC)?;
        let arguments = vec![self.embed(sum, Type::NUMERIC), count];
        self.expr(&Expr::new(ExprKind::Call { routine, arguments }, Type::NUMERIC)).map(Some)
    }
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
