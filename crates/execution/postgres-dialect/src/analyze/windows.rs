//! Calls of window functions, with their named windows and frames.

use breccia_postgres_values::{Body, Error, Modifier, Result, SqlState, Type};

use super::analyzer::{Analyzer, Clause, Role, check_width};
use super::coercion::is_implicit;
use super::fail;
use super::overloads::Overload;
use crate::syntax::ast::{self, Bound, Call, Node, Sort, Window};
use crate::tree::{Expr, Frame, FrameBound, FrameUnit, SortKey, WindowCall};

/// A window's clauses, including those that it inherits.
struct Clauses<'a> {
    partition_by: &'a [Node],
    order_by: &'a [Sort],
    frame: Option<&'a ast::Frame>,
}

impl<'a> Analyzer<'a> {
    pub(super) fn define_windows(&mut self, windows: &'a [Window]) -> Result<()> {
        for (index, window) in windows.iter().enumerate() {
            let earlier = windows.get(..index).unwrap_or_default();
            if earlier.iter().any(|other| other.name == window.name) {
                return fail(
                    SqlState::WINDOWING_ERROR,
                    format!("window \"{}\" is already defined", window.name),
                );
            }
            inherit(window, earlier)?;
        }
        self.level.named_windows = windows;
        Ok(())
    }

    pub(super) fn window_call(
        &mut self,
        call: &'a Call,
        window: &'a Window,
        overload: Overload,
        arguments: Vec<Expr>,
    ) -> Result<Expr> {
        let routine = overload.routine;
        if call.is_distinct || !call.order_by.is_empty() {
            return Err(Error::unsupported(
                "DISTINCT or ORDER BY in the arguments of a window function",
            ));
        }
        if call.filter.is_some() && matches!(routine.body, Body::Window) {
            return Err(Error::unsupported(format_args!("FILTER with {}", routine.name)));
        }
        self.level.clause.check(Role::Window)?;
        for argument in &arguments {
            for role in [Role::Window, Role::Set] {
                self.forbid(argument, role, "the arguments of a window function")?;
            }
        }
        let filter = self.condition_in(Clause::Scalar("FILTER"), call.filter.as_ref())?;
        let clauses = inherit(window, self.level.named_windows)?;
        check_width(clauses.partition_by.len())?;
        let mut partition_by = Vec::new();
        for node in clauses.partition_by {
            let mut key = self.expr_in(Clause::Window, node)?;
            self.settle_key(&mut key)?;
            partition_by.push(key);
        }
        let order_by = self.sort_keys(clauses.order_by, Clause::Window)?;
        let frame = self.frame(clauses.frame, &order_by)?;
        super::own::check_frame(call, routine, &frame)?;
        let column = self.define(overload.result()?, Modifier::NONE, Role::Window)?;
        self.add_window(WindowCall {
            column,
            routine,
            arguments,
            filter,
            partition_by,
            order_by,
            frame,
        })
    }

    fn add_window(&mut self, mut call: WindowCall) -> Result<Expr> {
        self.spend(self.level.windows.len())?;
        check_width(self.level.windows.len())?;
        let column = call.column;
        let is_volatile = call.arguments.iter().chain(&call.filter).any(Expr::is_volatile);
        for other in self.level.windows.iter().filter(|_| !is_volatile) {
            call.column = other.column;
            if call == *other {
                return Ok(other.column.into());
            }
        }
        self.level.windows.push(WindowCall { column, ..call });
        Ok(column.into())
    }

    fn frame(&mut self, frame: Option<&'a ast::Frame>, keys: &[SortKey]) -> Result<Frame> {
        let Some(ast::Frame { unit, start, end }) = frame else {
            return Ok(Frame {
                unit: FrameUnit::Range,
                start: FrameBound::UnboundedPreceding,
                end: FrameBound::CurrentRow,
            });
        };
        if matches!(
            (start, end),
            (Bound::Following(None), _)
                | (_, Bound::Preceding(None))
                | (Bound::CurrentRow | Bound::Following(_), Bound::Preceding(_))
                | (Bound::Following(_), Bound::CurrentRow)
        ) {
            return fail(SqlState::WINDOWING_ERROR, "a frame cannot end before it starts");
        }
        if *unit == FrameUnit::Groups && keys.is_empty() {
            return fail(SqlState::WINDOWING_ERROR, "GROUPS requires ORDER BY");
        }
        Ok(Frame {
            unit: *unit,
            start: self.bound(start, *unit, keys)?,
            end: self.bound(end, *unit, keys)?,
        })
    }

    fn bound(&mut self, bound: &'a Bound, unit: FrameUnit, keys: &[SortKey]) -> Result<FrameBound> {
        match bound {
            Bound::Preceding(None) => Ok(FrameBound::UnboundedPreceding),
            Bound::Preceding(Some(node)) => {
                self.frame_offset(node, unit, keys).map(FrameBound::Preceding)
            }
            Bound::CurrentRow => Ok(FrameBound::CurrentRow),
            Bound::Following(Some(node)) => {
                self.frame_offset(node, unit, keys).map(FrameBound::Following)
            }
            Bound::Following(None) => Ok(FrameBound::UnboundedFollowing),
        }
    }

    fn frame_offset(&mut self, node: &'a Node, unit: FrameUnit, keys: &[SortKey]) -> Result<Expr> {
        let key = match keys {
            _ if unit != FrameUnit::Range => {
                return self.invariant(node, Type::INT8, "ROWS or GROUPS");
            }
            [only] => only.expr.ty,
            _ => {
                return fail(
                    SqlState::WINDOWING_ERROR,
                    "RANGE with an offset requires exactly one sort key",
                );
            }
        };
        let mut offset = self.expr_in(Clause::Scalar("RANGE"), node)?;
        self.forbid(&offset, Role::Source, "RANGE")?;
        let distance = match key {
            Type::INT2 | Type::INT4 | Type::INT8 => Some(Type::INT8),
            Type::FLOAT4 | Type::FLOAT8 => Some(Type::FLOAT8),
            Type::NUMERIC => Some(key),
            _ => key.is_datetime().then_some(Type::INTERVAL),
        };
        let Some(distance) = distance.filter(|distance| is_implicit(offset.ty, *distance)) else {
            return Err(Error::unsupported(format_args!(
                "RANGE over type {key} with an offset of type {}",
                offset.ty
            )));
        };
        if offset.ty == Type::UNKNOWN && key.is_integer() {
            self.coerce(&mut offset, key)?;
        }
        self.coerce(&mut offset, distance)?;
        Ok(offset)
    }
}

fn inherit<'a>(window: &'a Window, named: &'a [Window]) -> Result<Clauses<'a>> {
    let own = Clauses {
        partition_by: &window.partition_by,
        order_by: &window.order_by,
        frame: window.frame.as_ref(),
    };
    let Some(name) = &window.base else { return Ok(own) };
    let index = named.iter().position(|other| other.name == *name);
    let Some([earlier @ .., base]) = index.and_then(|index| named.get(..=index)) else {
        return fail(SqlState::UNDEFINED_OBJECT, format!("window \"{name}\" does not exist"));
    };
    let base = inherit(base, earlier)?;
    if window.is_reference {
        return Ok(base);
    }
    if base.frame.is_some()
        || !own.partition_by.is_empty()
        || !(own.order_by.is_empty() || base.order_by.is_empty())
    {
        return fail(
            SqlState::WINDOWING_ERROR,
            format!("cannot override the partitions, order or frame of window \"{name}\""),
        );
    }
    let order_by = if own.order_by.is_empty() { base.order_by } else { own.order_by };
    Ok(Clauses { partition_by: base.partition_by, order_by, frame: own.frame })
}
