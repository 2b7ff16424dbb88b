//! Translates the calls of window functions.

use breccia_postgres_values::{Body, Error, Interval, Result, SqlState, Type, Value};

use super::Translator;
use super::block::{Block, Item, Sql, distinct_list};
use super::fold::constant;
use super::form::Form;
use super::grouping::{absorb_filter, is_plain};
use super::query::required_constant;
use crate::tree::{Aggregate, Column, Expr, FrameBound, FrameUnit, SortKey, WindowCall};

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
                self.key(&key.expr)?.form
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
        for bound in [&call.frame.start, &call.frame.end] {
            if let FrameBound::Preceding(distance) | FrameBound::Following(distance) = bound
                && let Some(Value::Interval(span)) = constant(distance)
                && (span.months != 0 || span.days != 0)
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
        _ if key == Form::Key => {
            return Err(Error::unsupported(
                "a RANGE offset from a time, an interval or a computed numeric",
            ));
        }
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
