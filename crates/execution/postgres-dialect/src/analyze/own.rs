//! Calls of Breccia's own functions, where they need more than the choice of an overload.

use breccia_postgres_values::{Coercion, Error, Result, Routine, SqlState, Type};

use super::analyzer::Analyzer;
use super::coercion::null;
use super::fail;
use super::overloads::{Overload, undefined};
use crate::evaluate::types_of;
use crate::own::aggregates::{
    DEPLOYED, FIRST, LAST, PERCENTILE, WEIGHTED_PERCENTILE, is_analytical, needs_order,
};
use crate::own::json::{Purpose, takes_path};
use crate::syntax::ast::Call;
use crate::tree::{Expr, Frame, FrameBound, RoutineRef};

impl Analyzer<'_> {
    /// Resolves a call of a deployed reduce function, or returns `None` for any other call. A
    /// built-in function takes precedence, unless the call names the schema `public`.
    pub(super) fn resolve_deployed(
        &mut self,
        call: &Call,
        schema: Option<&str>,
        arguments: &mut Vec<Expr>,
    ) -> Result<Option<Overload>> {
        let name = &call.name.last;
        if !self.scope.catalog.unlisted().aggregates.contains(name)
            || !schema.map_or_else(|| RoutineRef::named(name).is_empty(), |it| it == "public")
        {
            return Ok(None);
        }
        if !matches!(arguments.len(), 1 | 2) || !call.labels.is_empty() {
            return Err(undefined(name, &types_of(arguments))
                .with_hint("A reduce function takes a value, or a key and a value."));
        }
        for argument in arguments.iter_mut() {
            self.cast_in_place(argument, Type::TEXT)?;
        }
        arguments.push(Expr::constant(name.as_str().into(), Type::TEXT));
        bind(&DEPLOYED, arguments).map(Some)
    }

    /// Like [`Analyzer::resolve`], but also accepts the names and arguments that only Breccia has.
    pub(super) fn resolve_built_in(
        &mut self,
        call: &Call,
        arguments: &mut Vec<Expr>,
    ) -> Result<Overload> {
        let mut name = call.name.last.as_str();
        let (lists, purpose) = Purpose::of(name);
        self.read_as_lists(arguments.iter_mut().take(2).collect(), lists, purpose)?;
        let is_sorted = call.over.is_none() && !call.order_by.is_empty();
        match (name, arguments.as_mut_slice()) {
            ("uuid", []) => name = "gen_random_uuid",
            ("signum", [_]) => name = "sign",
            ("array_length", [_]) => name = "cardinality",
            ("date_bin", [_, _]) => {
                arguments.push(Expr::constant("1970-01-01 00:00+00".into(), Type::UNKNOWN));
            }
            ("frequency", [_, item]) => self.cast_in_place(item, Type::TEXT)?,
            (_, [document, _]) if takes_path(name) => self.cast_in_place(document, Type::TEXT)?,
            ("first_value" | "last_value", [value]) if is_sorted => {
                self.settle(value)?;
                return bind(if name == FIRST.name { &FIRST } else { &LAST }, arguments);
            }
            (PERCENTILE | WEIGHTED_PERCENTILE, [_, _, ..]) if call.is_within_group => {
                arguments.rotate_right(1);
                let fraction = arguments.get_mut(if name == PERCENTILE { 1 } else { 2 });
                let is_descending = call.order_by.iter().any(|sort| sort.is_descending);
                if let Some(fraction) = fraction.filter(|_| is_descending) {
                    let one = Expr::constant(1.0.into(), Type::FLOAT8);
                    *fraction = self.apply("-", vec![one, self.copy(fraction)?])?;
                }
            }
            ("approx_distinct", [value]) => self.settle_key(value)?,
            _ => {}
        }
        self.resolve(name, arguments)
    }

    /// Converts JSON among the first `lists` operands to arrays of text. If they are searched,
    /// integers among the operands become text too.
    pub(super) fn read_as_lists(
        &mut self,
        mut operands: Vec<&mut Expr>,
        lists: usize,
        purpose: Purpose,
    ) -> Result<()> {
        let mut is_converted = false;
        for list in operands.iter_mut().take(lists) {
            if matches!(list.ty, Type::JSON | Type::JSONB | Type::TEXT) {
                self.cast_in_place(list, Type::TEXT)?;
                let json = std::mem::replace(*list, null());
                **list = self.apply(purpose.function(), vec![json])?;
                is_converted = true;
            }
        }
        for operand in operands.into_iter().filter(|_| is_converted && purpose == Purpose::Search) {
            if Type::of(operand.ty.scalar).is_integer() {
                let ty = if operand.ty.is_array { Type::TEXT.array() } else { Type::TEXT };
                self.cast_in_place(operand, ty)?;
            }
        }
        Ok(())
    }

    fn cast_in_place(&mut self, expr: &mut Expr, ty: Type) -> Result<()> {
        let operand = std::mem::replace(expr, null());
        *expr = self.convert(operand, ty, Coercion::Explicit)?;
        Ok(())
    }
}

fn bind(routine: &'static Routine, arguments: &[Expr]) -> Result<Overload> {
    let types = types_of(arguments);
    Overload::bind(RoutineRef(routine), &types).ok_or_else(|| undefined(routine.name, &types))
}

/// Rejects the clauses that the engine's aggregate does not have.
pub(super) fn check_clauses(call: &Call, routine: RoutineRef) -> Result<()> {
    let is_percentile = matches!(routine.name, PERCENTILE | WEIGHTED_PERCENTILE);
    let clause = if call.is_within_group {
        if is_percentile && call.order_by.len() == 1 {
            return Ok(());
        }
        let message = format!("{} does not take this WITHIN GROUP", call.name);
        return fail(SqlState::WRONG_OBJECT_TYPE, message);
    } else if call.is_distinct && routine.name != "median" {
        "DISTINCT"
    } else if call.filter.is_some() && needs_order(&routine) {
        "FILTER"
    } else if !call.order_by.is_empty() && !needs_order(&routine) {
        "ORDER BY"
    } else {
        return Ok(());
    };
    Err(Error::unsupported(format_args!("{clause} in a call of {}", call.name)))
}

/// A sketch or a state cannot remove the rows that leave a frame.
pub(super) fn check_frame(call: &Call, routine: RoutineRef, frame: &Frame) -> Result<()> {
    let slides = frame.start != FrameBound::UnboundedPreceding;
    if slides && is_analytical(&routine) && routine.name != "median" {
        let what = format!("{} over a frame whose start moves", call.name);
        return Err(Error::unsupported(what));
    }
    Ok(())
}
