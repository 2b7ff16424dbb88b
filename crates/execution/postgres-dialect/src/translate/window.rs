//! Translates the calls of window functions.

use breccia_postgres_values::{Body, Error, Interval, Result, SqlState, Type, Value};

use super::Translator;
use super::algebra::{Bound, Literal, Operator, Term, Window};
use super::block::{Block, Item, Typed, without_repeats};
use super::fold::constant;
use super::form::{Form, PRECISION_MAX};
use super::grouping::{absorb_filter, is_plain};
use super::literal::{DAY_MICROS, literal};
use super::program::Operation;
use super::query::required_constant;
use crate::tree::{Aggregate, Column, Expr, FrameBound, FrameUnit, SortKey, WindowCall};

/// About 50,000 years, for a key and for each part of an offset. Beyond 262,000 years, the engine
/// silently extends the frames of this row and later ones to the end of the partition.
const FRAME_DAYS_MAX: i64 = 18_000_000;

impl Translator<'_> {
    /// Adds a column with each row's `rank` or `row_number`, in the block's order.
    pub(super) fn rank(
        &mut self,
        block: &mut Block,
        function: &str,
        partition: &[Expr],
    ) -> Result<Column> {
        let window = self.window(partition, &block.order)?;
        let term = Term::call(function, Vec::new(), Some(&window)).cast(Form::Int);
        let value = Typed { term, form: Form::Int };
        let column = self.column(Type::INT8);
        self.extend(block, vec![Item { id: column.id, value }])?;
        Ok(column)
    }

    pub(super) fn windows(&mut self, block: &mut Block, calls: &[WindowCall]) -> Result<()> {
        if calls.is_empty() {
            return Ok(());
        }
        let mut calls = calls.to_vec();
        let mut inputs = Vec::new();
        for call in &mut calls {
            inherit_order(call, &block.order);
            self.guard_key(call)?;
            let mut aggregate = as_aggregate(call);
            absorb_filter(&mut aggregate);
            if is_plain(&aggregate) || matches!(call.routine.body, Body::Window) {
                call.arguments = aggregate.arguments;
                call.filter = None;
                inputs.extend(call.arguments.iter_mut().filter(|it| constant(it).is_none()));
            }
            inputs.extend(&mut call.partition_by);
            inputs.extend(call.order_by.iter_mut().map(|key| &mut key.expr));
        }
        self.compute(block, inputs)?;
        let mut items = Vec::new();
        for call in &calls {
            let over = self.framed(call)?;
            let value = match call.routine.body {
                Body::Window => self.window_function(call, &over)?,
                _ => self.aggregate(&as_aggregate(call), Some(&over))?,
            };
            items.push(Item { id: call.column.id, value });
        }
        self.extend(block, items)
    }

    /// Passes the key of a frame through [`frame_key`], if an offset is an interval.
    fn guard_key(&mut self, call: &mut WindowCall) -> Result<()> {
        let spans = intervals(call);
        for span in &spans {
            check_days(i64::from(span.months) * 30)?;
            check_days(span.days.into())?;
            check_days(span.micros / DAY_MICROS)?;
        }
        if let Some(SortKey { expr, .. }) = call.order_by.first_mut().filter(|_| !spans.is_empty())
        {
            let guarded =
                self.program(Operation::FrameKey, vec![expr.clone()], Form::of(expr.ty))?;
            *expr = self.embed(guarded, expr.ty);
        }
        Ok(())
    }

    /// Returns a window whose frame ends at the current row.
    fn window(&mut self, partition: &[Expr], order: &[SortKey]) -> Result<Window> {
        self.reasons_to_store += 1;
        let keys = partition.iter().map(|key| Ok(self.key(key)?.with_one_zero()));
        Ok(Window {
            partition: without_repeats(keys.collect::<Result<_>>()?),
            order: self.order_by(order, true)?,
            unit: FrameUnit::Rows,
            bounds: [Bound::Preceding(None), Bound::CurrentRow],
        })
    }

    fn framed(&mut self, call: &WindowCall) -> Result<Window> {
        let mut window = self.window(&call.partition_by, &call.order_by)?;
        let mut form = Form::Int;
        if let ([key], [order]) = (call.order_by.as_slice(), window.order.as_mut_slice())
            && call.frame.unit == FrameUnit::Range
            && offsets(call).next().is_some()
        {
            self.check_zone(call, key.expr.ty)?;
            let own = self.key(&key.expr)?.form;
            form = widened(own, call);
            if form != own {
                order.key = order.key.clone().cast(form);
            }
        }
        let bounds = [bound(&call.frame.start, form)?, bound(&call.frame.end, form)?];
        Ok(Window { unit: call.frame.unit, bounds, ..window })
    }

    /// The engine adds days and months in UTC.
    fn check_zone(&self, call: &WindowCall, key: Type) -> Result<()> {
        for span in intervals(call) {
            if (span.months != 0 || span.days != 0)
                && key == Type::TIMESTAMPTZ
                && !self.scope.context.zone.is_utc()
            {
                let feature = "a RANGE offset in days or months from a timestamptz outside UTC";
                return Err(Error::unsupported(feature).with_hint("Cast the key to timestamp."));
            }
        }
        Ok(())
    }

    fn window_function(&mut self, call: &WindowCall, over: &Window) -> Result<Typed> {
        let name = call.routine.name;
        let form = Form::of(call.column.ty);
        let count = call.arguments.get(usize::from(name != "ntile"));
        let count =
            count.map(|it| required_constant(it, &format!("the integer argument of {name}")));
        let Value::Int(count) = *count.unwrap_or(Ok(&Value::Int(1)))? else {
            return Ok(Typed { term: Term::Literal(Literal::Null(form)), form });
        };
        let invalid =
            |state| Err(Error::new(state, format!("argument of {name} must be greater than zero")));
        let apply = |arguments| Term::call(name, arguments, Some(over));
        let term = match (name, call.arguments.as_slice()) {
            ("ntile", _) if count < 1 => {
                return invalid(SqlState::INVALID_ARGUMENT_FOR_NTILE_FUNCTION);
            }
            ("nth_value", _) if count < 1 => {
                return invalid(SqlState::INVALID_ARGUMENT_FOR_NTH_VALUE_FUNCTION);
            }
            ("ntile", _) => apply(vec![Term::int(count)]).cast(form),
            (_, []) => apply(Vec::new()).cast(form),
            // The engine accepts only constants as defaults.
            (_, [value, _, default]) => {
                let has_row = apply(vec![Term::TRUE, Term::int(count)]);
                let found = apply(vec![self.expr_in(value, form)?, Term::int(count)]);
                Term::Apply(Operator::Case, vec![has_row, found, self.expr_in(default, form)?])
            }
            (_, [value, rest @ ..]) => {
                let Typed { term, form } = self.expr(value)?;
                let arguments = [term].into_iter().chain(rest.first().map(|_| Term::int(count)));
                return Ok(Typed { term: apply(arguments.collect()), form });
            }
        };
        Ok(Typed { term, form })
    }
}

/// Returns the constant offsets of a frame.
fn offsets(call: &WindowCall) -> impl Iterator<Item = &Value> {
    [&call.frame.start, &call.frame.end].into_iter().filter_map(|bound| match bound {
        FrameBound::Preceding(distance) | FrameBound::Following(distance) => constant(distance),
        _ => None,
    })
}

/// Returns the offsets of a frame that are intervals.
fn intervals(call: &WindowCall) -> Vec<Interval> {
    let span = |offset: &Value| if let Value::Interval(span) = offset { Some(*span) } else { None };
    offsets(call).filter_map(span).collect()
}

/// Returns the form in which a sort key can hold the bounds of a frame. If a bound overflows, the
/// engine extends the frame to the nulls.
fn widened(key: Form, call: &WindowCall) -> Form {
    let places = |offset: &Value| match offset {
        Value::Numeric(number) => u8::try_from(number.scale()).unwrap_or(u8::MAX),
        _ => 0,
    };
    match key {
        Form::Int => Form::Decimal { precision: PRECISION_MAX, scale: 0 },
        Form::Decimal { scale, .. } => {
            let scale = offsets(call).map(places).fold(scale, u8::max).min(PRECISION_MAX);
            Form::Decimal { precision: PRECISION_MAX, scale }
        }
        Form::Date => Form::Timestamp,
        _ => key,
    }
}

/// Returns the sort key of a row, unless adding the offset of a frame to it could overflow.
pub(super) fn frame_key(key: Value) -> Result<Value> {
    match key {
        Value::Date(date) => check_days(date.0.into())?,
        Value::Timestamp(time) => check_days(time.0 / DAY_MICROS)?,
        _ => {}
    }
    Ok(key)
}

fn check_days(days: i64) -> Result<()> {
    if days.abs() > FRAME_DAYS_MAX {
        return Err(Error::unsupported(
            "a RANGE frame whose key or offset is infinite or exceeds about 50,000 years",
        ));
    }
    Ok(())
}

/// Gives a window without an order that of a sorted subquery, where the result depends on it.
fn inherit_order(call: &mut WindowCall, order: &[SortKey]) {
    let name = call.routine.name;
    let is_positional = call.frame.unit == FrameUnit::Rows;
    let depends_on_order = is_positional || !is_plain(&as_aggregate(call));
    let counts_peers = name.ends_with("rank") || name == "cume_dist";
    if order.is_empty() || !call.order_by.is_empty() || counts_peers || !depends_on_order {
        return;
    }
    call.order_by = order.to_vec();
    if !is_positional {
        // Without an order, all rows were peers.
        call.frame.start = FrameBound::UnboundedPreceding;
        call.frame.end = FrameBound::UnboundedFollowing;
    }
}

fn as_aggregate(call: &WindowCall) -> Aggregate {
    Aggregate {
        column: call.column,
        routine: call.routine,
        arguments: call.arguments.clone(),
        is_distinct: false,
        filter: call.filter.clone(),
        order_by: Vec::new(),
    }
}

fn bound(bound: &FrameBound, key: Form) -> Result<Bound> {
    Ok(match bound {
        FrameBound::UnboundedPreceding => Bound::Preceding(None),
        FrameBound::Preceding(distance) => Bound::Preceding(Some(offset(distance, key)?)),
        FrameBound::CurrentRow => Bound::CurrentRow,
        FrameBound::Following(distance) => Bound::Following(Some(offset(distance, key)?)),
        FrameBound::UnboundedFollowing => Bound::Following(None),
    })
}

fn offset(distance: &Expr, key: Form) -> Result<Literal> {
    let value = required_constant(distance, "the offset of a frame")?;
    let (is_negative, offset) = match value {
        Value::Null => {
            return Err(Error::new(
                SqlState::NULL_VALUE_NOT_ALLOWED,
                "frame offset must not be null",
            ));
        }
        _ if matches!(key, Form::Key | Form::Canonical) => {
            return Err(Error::unsupported(
                "a RANGE offset from a time, an interval or a computed numeric",
            ));
        }
        Value::Int(rows) if key == Form::Int => (*rows < 0, Some(Literal::Int(*rows))),
        Value::Int(span) => (*span < 0, Some(Literal::Decimal((*span).into(), PRECISION_MAX, 0))),
        Value::Float(number) if number.is_finite() => {
            (*number < 0.0, Some(Literal::Float(number.abs().to_bits())))
        }
        Value::Numeric(number) if number.is_finite() => (number.is_negative(), literal(value, key)),
        Value::Interval(span @ Interval { months, days, micros }) if span.is_finite() => {
            let nanos = micros.checked_mul(1_000);
            (span.length() < 0, nanos.map(|nanos| Literal::Interval(*months, *days, nanos)))
        }
        _ => return Err(Error::unsupported("a RANGE offset that is not finite")),
    };
    if is_negative {
        let state = SqlState::INVALID_PRECEDING_OR_FOLLOWING_SIZE;
        return Err(Error::new(state, "frame offset must not be negative"));
    }
    offset.ok_or_else(|| Error::unsupported("a RANGE offset with this many digits"))
}
