//! Translates the calls of window functions.

use breccia_postgres_values::{Body, Error, Interval, Result, SqlState, Type, Value};

use super::Translator;
use super::block::{Block, Item, Sql, distinct_list};
use super::fold::constant;
use super::form::Form;
use super::grouping::{absorb_filter, is_plain};
use super::literal::DAY_MICROS;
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
        let sql =
            Sql { text: Form::Int.cast(&format!("{function}() over ({window})")), form: Form::Int };
        let column = self.column(Type::INT8);
        self.extend(block, vec![Item { id: column.id, sql }])?;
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
            let window = self.window(&call.partition_by, &call.order_by)?;
            let over = format!(" over ({window} {})", self.frame(call)?);
            let sql = match call.routine.body {
                Body::Window => self.window_function(call, &over)?,
                _ => self.aggregate(&as_aggregate(call), &over)?,
            };
            items.push(Item { id: call.column.id, sql });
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

    fn window(&mut self, partition: &[Expr], order: &[SortKey]) -> Result<String> {
        self.arbitrary_choices += 1;
        let keys = partition.iter().map(|key| Ok(self.key(key)?.text)).collect::<Result<_>>()?;
        let clause = if partition.is_empty() { "" } else { "partition by " };
        Ok(format!("{clause}{}{}", distinct_list(keys), self.order_by(order)?))
    }

    fn frame(&mut self, call: &WindowCall) -> Result<String> {
        let unit = match call.frame.unit {
            FrameUnit::Rows => "rows",
            FrameUnit::Range => "range",
            FrameUnit::Groups => "groups",
        };
        let form = match call.order_by.first() {
            Some(key) if call.frame.unit == FrameUnit::Range => {
                self.check_zone(call, key.expr.ty)?;
                let form = self.key(&key.expr)?.form;
                // If a bound overflows, the engine extends the frame to the nulls.
                if form == Form::Int { Form::WIDE_INT } else { form }
            }
            _ => Form::Int,
        };
        Ok(format!(
            "{unit} between {} and {}",
            bound(&call.frame.start, form)?,
            bound(&call.frame.end, form)?
        ))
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

    fn window_function(&mut self, call: &WindowCall, over: &str) -> Result<Sql> {
        let name = call.routine.name;
        let form = Form::of(call.column.ty);
        let count = call.arguments.get(usize::from(name != "ntile"));
        let count =
            count.map(|it| required_constant(it, &format!("the integer argument of {name}")));
        let Value::Int(count) = *count.unwrap_or(Ok(&Value::Int(1)))? else {
            return Ok(Sql { text: form.cast("null"), form });
        };
        let invalid =
            |state| Err(Error::new(state, format!("argument of {name} must be greater than zero")));
        let text = match (name, call.arguments.as_slice()) {
            ("ntile", _) if count < 1 => {
                return invalid(SqlState::INVALID_ARGUMENT_FOR_NTILE_FUNCTION);
            }
            ("nth_value", _) if count < 1 => {
                return invalid(SqlState::INVALID_ARGUMENT_FOR_NTH_VALUE_FUNCTION);
            }
            ("ntile", _) => form.cast(&format!("ntile({count}){over}")),
            (_, []) => form.cast(&format!("{name}(){over}")),
            // The engine accepts only constants as defaults.
            (_, [value, _, default]) => format!(
                "case when {name}(true, {count}){over} then {name}({}, {count}){over} else {} end",
                self.expr_in(value, form)?,
                self.expr_in(default, form)?,
            ),
            (_, [value, rest @ ..]) => {
                let Sql { text, form } = self.expr(value)?;
                let count = if rest.is_empty() { String::new() } else { format!(", {count}") };
                return Ok(Sql { text: format!("{name}({text}{count}){over}"), form });
            }
        };
        Ok(Sql { text, form })
    }
}

/// Returns the offsets of a frame that are intervals.
fn intervals(call: &WindowCall) -> Vec<Interval> {
    let mut spans = Vec::new();
    for bound in [&call.frame.start, &call.frame.end] {
        if let FrameBound::Preceding(distance) | FrameBound::Following(distance) = bound
            && let Some(Value::Interval(span)) = constant(distance)
        {
            spans.push(*span);
        }
    }
    spans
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

fn bound(bound: &FrameBound, key: Form) -> Result<String> {
    Ok(match bound {
        FrameBound::UnboundedPreceding => "unbounded preceding".to_owned(),
        FrameBound::Preceding(distance) => offset(distance, key)? + " preceding",
        FrameBound::CurrentRow => "current row".to_owned(),
        FrameBound::Following(distance) => offset(distance, key)? + " following",
        FrameBound::UnboundedFollowing => "unbounded following".to_owned(),
    })
}

fn offset(distance: &Expr, key: Form) -> Result<String> {
    let text = match required_constant(distance, "the offset of a frame")? {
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
        // The fraction makes the engine convert the key to its widest decimal.
        Value::Int(span) if key == Form::WIDE_INT => (*span >= 0).then(|| format!("{span}.0")),
        Value::Int(rows) => (*rows >= 0).then(|| rows.to_string()),
        Value::Float(number) if number.is_finite() => {
            (*number >= 0.0).then(|| format!("{:e}", number.abs()))
        }
        Value::Numeric(number) if number.is_finite() => {
            (!number.is_negative()).then(|| number.to_string())
        }
        Value::Interval(span @ Interval { months, days, micros }) if span.is_finite() => {
            (span.length() >= 0)
                .then(|| format!("interval '{months} months {days} days {micros} microseconds'"))
        }
        _ => return Err(Error::unsupported("a RANGE offset that is not finite")),
    };
    text.ok_or_else(|| {
        Error::new(
            SqlState::INVALID_PRECEDING_OR_FOLLOWING_SIZE,
            "frame offset must not be negative",
        )
    })
}
