//! The peer groups of a window's partition, and the frame of each row.

use std::ops::Range;

use breccia_postgres_values::{
    Error, Interval, Pattern, Result, SqlState, Type, Value, cast, order, routines,
};

use super::machine::{Machine, at};
use super::memory::{Charge, Keyed};
use crate::tree::{Column, Frame, FrameBound, FrameUnit, WindowCall};

/// The offsets of a frame's bounds. A bound without one has 0.
pub(super) struct Offsets {
    start: Value,
    end: Value,
}

impl Offsets {
    pub(super) fn new<'q>(machine: &Machine<'q>, frame: &'q Frame) -> Result<Self> {
        Ok(Self { start: offset(machine, &frame.start)?, end: offset(machine, &frame.end)? })
    }
}

fn offset<'q>(machine: &Machine<'q>, bound: &'q FrameBound) -> Result<Value> {
    let (FrameBound::Preceding(offset) | FrameBound::Following(offset)) = bound else {
        return Ok(Value::Int(0));
    };
    let offset = machine.value(offset)?;
    let is_valid = match &offset {
        Value::Int(number) => *number >= 0,
        Value::Float(number) => *number >= 0.0,
        Value::Numeric(number) => !number.is_negative() && !number.is_nan(),
        Value::Interval(interval) => interval.length() >= 0,
        _ => {
            return Err(Error::new(
                SqlState::NULL_VALUE_NOT_ALLOWED,
                "a frame offset must not be null",
            ));
        }
    };
    if !is_valid {
        let message = "a frame offset must not be negative or NaN";
        return Err(Error::new(SqlState::INVALID_PRECEDING_OR_FOLLOWING_SIZE, message));
    }
    Ok(offset)
}

pub(super) struct Partition<'a, 'q> {
    pub(super) machine: &'a Machine<'q>,
    pub(super) call: &'q WindowCall,
    pub(super) entries: &'a [Keyed],
    offsets: &'a Offsets,
    columns: &'a [Column],
    /// The position of the first row of each peer group.
    group_starts: Vec<usize>,
    /// The sort key of each peer group in its [`range_type`], if the frame measures distances.
    group_values: Vec<Value>,
    _charge: Charge<'q>,
}

impl<'a, 'q> Partition<'a, 'q> {
    pub(super) fn new(
        machine: &'a Machine<'q>,
        call: &'q WindowCall,
        offsets: &'a Offsets,
        columns: &'a [Column],
        entries: &'a [Keyed],
    ) -> Result<Self> {
        let has_offset =
            |bound| matches!(bound, &FrameBound::Preceding(_) | &FrameBound::Following(_));
        let has_distances = call.frame.unit == FrameUnit::Range
            && (has_offset(&call.frame.start) || has_offset(&call.frame.end));
        let mut charge = Charge::new(machine.budget);
        let mut group_starts = Vec::new();
        let mut group_values = Vec::new();
        let mut start = 0;
        for peers in entries.chunk_by(|a, b| a.key == b.key) {
            group_starts.push(start);
            start += peers.len();
            if has_distances {
                let key = &at(&call.order_by, 0)?.expr;
                machine.load(columns, &at(peers, 0)?.row);
                let value = cast::cast(
                    machine.value(key)?,
                    key.ty,
                    range_type(key.ty),
                    machine.scope.context,
                )?;
                charge.add(value.size_bytes())?;
                group_values.push(value);
            }
        }
        Ok(Self {
            machine,
            call,
            entries,
            offsets,
            columns,
            group_starts,
            group_values,
            _charge: charge,
        })
    }

    pub(super) fn load(&self, position: usize) -> Result<()> {
        self.machine.load(self.columns, &at(self.entries, position)?.row);
        self.machine.check()
    }

    pub(super) fn group_of(&self, position: usize) -> usize {
        self.group_starts.partition_point(|&start| start <= position).saturating_sub(1)
    }

    pub(super) fn group_start(&self, group: usize) -> usize {
        self.group_starts.get(group).copied().unwrap_or(self.entries.len())
    }

    pub(super) fn frame(&self, position: usize) -> Result<Range<usize>> {
        let start = self.edge(position, &self.call.frame.start, &self.offsets.start, false)?;
        let end = self.edge(position, &self.call.frame.end, &self.offsets.end, true)?;
        Ok(start..end.max(start))
    }

    /// Returns the first position in the frame, or the first one after it.
    fn edge(
        &self,
        position: usize,
        bound: &FrameBound,
        offset: &Value,
        is_end: bool,
    ) -> Result<usize> {
        let is_preceding = matches!(bound, FrameBound::Preceding(_));
        let shift = |from: usize| -> Result<usize> {
            let from = from + usize::from(is_end);
            let distance = usize::try_from(offset.int()?).unwrap_or(usize::MAX);
            Ok(if is_preceding {
                from.saturating_sub(distance)
            } else {
                from.saturating_add(distance)
            })
        };
        Ok(match (bound, self.call.frame.unit) {
            (FrameBound::UnboundedPreceding, _) => 0,
            (FrameBound::UnboundedFollowing, _) => self.entries.len(),
            (_, FrameUnit::Rows) => shift(position)?.min(self.entries.len()),
            (_, FrameUnit::Groups) | (FrameBound::CurrentRow, _) => {
                self.group_start(shift(self.group_of(position))?)
            }
            (_, FrameUnit::Range) => self.group_start(self.group_at_distance(
                self.group_of(position),
                offset,
                is_preceding,
                is_end,
            )?),
        })
    }

    fn group_at_distance(
        &self,
        group: usize,
        offset: &Value,
        is_preceding: bool,
        is_end: bool,
    ) -> Result<usize> {
        let key = at(&self.call.order_by, 0)?;
        let current = at(&self.group_values, group)?;
        if current.is_null() {
            return Ok(group + usize::from(is_end));
        }
        let operator = if is_preceding == key.is_descending { "+" } else { "-" };
        let limit = self.add(operator, current, offset, key.expr.ty)?;
        Ok(self.group_values.partition_point(|value| {
            let ordering = order::compare(value, &limit, range_type(key.expr.ty));
            match value {
                Value::Null => key.nulls_first,
                _ if ordering.is_eq() => is_end,
                _ => ordering.is_gt() == key.is_descending,
            }
        }))
    }

    fn add(&self, operator: &str, value: &Value, offset: &Value, key_type: Type) -> Result<Value> {
        let ty = range_type(key_type);
        let infinite = || Err(Error::unsupported("an infinite frame offset"));
        let offset = match offset {
            Value::Int(number) => Value::Numeric((*number).into()),
            Value::Float(number) if number.is_infinite() => return infinite(),
            Value::Numeric(number) if !number.is_finite() => return infinite(),
            Value::Interval(interval) if key_type == Type::TIME => {
                Interval { months: 0, days: 0, ..*interval }.into()
            }
            other => other.clone(),
        };
        let types = [ty, if ty.is_datetime() { Type::INTERVAL } else { ty }];
        let signature = types.map(Pattern::Exact);
        let routine =
            routines::named(operator).iter().find(|routine| routine.arguments == signature);
        let routine = routine
            .ok_or_else(|| Error::unsupported(format_args!("RANGE with an offset from {ty}")))?;
        self.machine.evaluator().apply(routine, &[value.clone(), offset], &types, ty)
    }
}

/// Returns a type in which adding an offset to a sort key neither overflows nor wraps around.
fn range_type(key: Type) -> Type {
    match key {
        Type::INT2 | Type::INT4 | Type::INT8 => Type::NUMERIC,
        Type::FLOAT4 => Type::FLOAT8,
        Type::DATE => Type::TIMESTAMP,
        Type::TIME => Type::INTERVAL,
        other => other,
    }
}
