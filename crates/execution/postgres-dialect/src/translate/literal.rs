//! Constants as the engine reads them.

use std::ops::Range;
use std::sync::Arc;

use breccia_postgres_values::{Context, Date, Modifier, Timestamp, Type, Value, cast, text};

use super::algebra::Literal;
use super::form::Form;
use crate::tree::{Expr, ExprKind};

pub(super) const DAY_MICROS: i64 = 86_400_000_000;
/// The years 1 to 9999, in days since 2000. Other dates travel in programs.
const PLAIN_DAYS: Range<i64> = -730_119..2_921_940;
/// Longer text travels in a program, because the engine copies a literal for each row.
const TEXT_BYTES_MAX: usize = 32 << 10;

/// Returns the constant that equals the value and has this form, if there is one.
pub(super) fn literal(value: &Value, form: Form) -> Option<Literal> {
    let written = |ty| Some(text::to_string(value, ty, &Context::default()).ok()?.into());
    Some(match (value, form) {
        (Value::Null, _) => Literal::Null(form),
        (Value::Bool(truth), Form::Bool) => Literal::Bool(*truth),
        (Value::Int(number), Form::Int) => Literal::Int(*number),
        (Value::Float(number), Form::Float) if number.is_finite() => {
            Literal::Float(number.to_bits())
        }
        (Value::Text(text), Form::Text) if text.len() <= TEXT_BYTES_MAX => {
            Literal::Text(Arc::clone(text))
        }
        (Value::Text(text), Form::Canonical) if text.len() <= TEXT_BYTES_MAX => {
            Literal::Text(text.trim_end_matches(' ').into())
        }
        (Value::Bytes(bytes), Form::Canonical) if 2 * bytes.len() < TEXT_BYTES_MAX => {
            Literal::Text(written(Type::BYTEA)?)
        }
        (Value::Time(_), Form::Canonical) => Literal::Text(written(Type::TIME)?),
        (Value::Uuid(_), Form::Canonical) => Literal::Text(written(Type::UUID)?),
        (Value::Numeric(number), Form::Decimal { precision, scale }) => {
            let bound = 10_u128.checked_pow(precision.into())?;
            let units = number.to_mantissa(scale.into()).filter(|it| it.unsigned_abs() < bound)?;
            Literal::Decimal(units, precision, scale)
        }
        (Value::Date(date), Form::Date) if PLAIN_DAYS.contains(&date.0.into()) => {
            Literal::Date(date.to_unix()?)
        }
        (Value::Timestamp(time), Form::Timestamp)
            if PLAIN_DAYS.contains(&time.0.div_euclid(DAY_MICROS)) =>
        {
            Literal::Timestamp(time.to_unix()?)
        }
        _ => return None,
    })
}

/// Returns the comparison that gives the same result for swapped operands, or `None` if `operator`
/// is not a comparison.
pub(crate) fn mirrored(operator: &str) -> Option<&'static str> {
    Some(match operator {
        "=" => "=",
        "<>" => "<>",
        "<" => ">",
        "<=" => ">=",
        ">" => "<",
        ">=" => "<=",
        _ => return None,
    })
}

/// Returns the operand of a cast to a wider type of its kind, or else the expression itself.
/// [`Test::adapt`] converts the constant instead.
pub(crate) fn without_widening(expr: &Expr) -> &Expr {
    let ExprKind::Cast(operand) = &expr.kind else { return expr };
    let widens = match operand.ty {
        Type::DATE | Type::TIMESTAMP => matches!(expr.ty, Type::TIMESTAMP | Type::TIMESTAMPTZ),
        Type::INT2 | Type::INT4 => matches!(expr.ty, Type::INT4 | Type::INT8),
        Type::VARCHAR => expr.ty == Type::TEXT,
        Type::BPCHAR => expr.ty == Type::BPCHAR,
        _ => false,
    };
    if widens && expr.modifier == Modifier::NONE { operand } else { expr }
}

/// A test of the form `operand operator constant`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Test {
    pub(crate) operand: Type,
    pub(crate) operator: &'static str,
    pub(crate) constant: Type,
}

impl Test {
    /// Returns a constant of the operand's type with which the engine gives PostgreSQL's result.
    /// The operand then needs no conversion, so its index applies.
    pub(crate) fn adapt(self, value: &Value, context: &Context) -> Option<Value> {
        match (self.operand, self.constant, value) {
            (_, _, Value::Text(text)) => self.accepts_text(text).then(|| value.clone()),
            (Type::DATE | Type::TIMESTAMP, Type::TIMESTAMPTZ, Value::Timestamp(instant)) => {
                let local = unambiguous_local(*instant, context)?;
                Self { constant: Type::TIMESTAMP, ..self }.adapt(&local.into(), context)
            }
            (Type::DATE, Type::TIMESTAMP, Value::Timestamp(time)) => {
                let day = i32::try_from(time.0.div_euclid(DAY_MICROS))
                    .ok()
                    .filter(|_| time.is_finite())?;
                match self.operator {
                    _ if time.0 % DAY_MICROS == 0 => Some(Date(day).into()),
                    "<=" | ">" => Some(Date(day).into()),
                    "<" | ">=" => Some(Date(day + 1).into()),
                    _ => None,
                }
            }
            (to, from, Value::Date(_) | Value::Timestamp(_)) if to != from => {
                cast::cast(value.clone(), from, to, context).ok()
            }
            _ => Some(value.clone()),
        }
    }

    /// The engine differs in some escapes, and it rewrites `starts_with` as a pattern.
    fn accepts_text(self, text: &str) -> bool {
        match self.operator {
            "~~" | "!~~" => text.split('\\').skip(1).all(|rest| rest.starts_with('_')),
            "starts_with" => !text.contains(['\\', '%']),
            _ => true,
        }
    }
}

/// Returns the local time, unless the clocks change nearby. Local times then have another order
/// than their instants.
fn unambiguous_local(instant: Timestamp, context: &Context) -> Option<Timestamp> {
    let offset = |days: i64| {
        let probe = Timestamp(instant.0.checked_add(days * DAY_MICROS)?);
        let local = cast::cast(probe.into(), Type::TIMESTAMPTZ, Type::TIMESTAMP, context).ok()?;
        local.timestamp().ok()?.0.checked_sub(probe.0)
    };
    let own = offset(0).filter(|_| instant.is_finite())?;
    (offset(-2)? == own && offset(2)? == own).then_some(Timestamp(instant.0 + own))
}

#[cfg(test)]
mod tests {
    use breccia_postgres_values::Zone;

    use super::*;

    #[test]
    fn an_instant_takes_the_type_of_its_operand_only_if_the_test_stays_the_same() {
        let context =
            Context { zone: Zone::from_setting("Europe/Vienna").unwrap(), ..Context::default() };
        for (operand, operator, instant, expected) in [
            (Type::TIMESTAMP, "<", "2026-07-01 10:00Z", Some("2026-07-01 12:00:00")),
            (Type::TIMESTAMP, "<", "2026-10-25 00:30Z", None),
            (Type::TIMESTAMP, "<", "infinity", None),
            (Type::DATE, ">=", "1999-07-01 10:00Z", Some("1999-07-02")),
            (Type::DATE, ">", "1999-07-01 10:00Z", Some("1999-07-01")),
            (Type::DATE, "=", "2026-07-01 22:00Z", Some("2026-07-02")),
            (Type::DATE, "=", "2026-07-01 10:00Z", None),
        ] {
            let value = text::parse(instant, Type::TIMESTAMPTZ, &context).unwrap();
            let test = Test { operand, operator, constant: Type::TIMESTAMPTZ };
            let adapted = test.adapt(&value, &context);
            let spelled = adapted.map(|it| text::to_string(&it, operand, &context).unwrap());
            assert_eq!(spelled.as_deref(), expected, "{operand} {operator} {instant}");
        }
    }
}
