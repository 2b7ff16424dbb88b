//! The expressions that the engine evaluates itself: they give PostgreSQL's result and never fail.

use breccia_postgres_values::{Modifier, Numeric, Type, Value, order};

use super::Translator;
use super::block::Sql;
use super::fold::constant;
use super::form::{Form, PRECISION_MAX};
use super::literal::{Test, literal, mirrored, without_widening};
use crate::local::have_same_keys;
use crate::tree::{Expr, ExprKind, When};

/// The engine limits the nesting and the text of a query, so larger expressions become programs.
const DEPTH_MAX: usize = 16;
/// The further depth of a `coalesce`, whose operands the engine repeats at each level.
const COALESCE_DEPTH: usize = 2;
pub(super) const OPERANDS_MAX: usize = 200;
pub(super) const LIST_BYTES_MAX: usize = 192 << 10;
pub(super) const SHORT_LIST_BYTES_MAX: usize = 1 << 10;

pub(super) fn condition(text: String) -> Sql {
    Sql { text, form: Form::Bool }
}

#[derive(Clone, Copy)]
struct Native<'a> {
    translator: &'a Translator<'a>,
    depth: usize,
}

impl Translator<'_> {
    /// Translates an expression if no part of it needs a program.
    pub(super) fn native(&self, expr: &Expr) -> Option<Sql> {
        Native { translator: self, depth: 0 }.expr(expr)
    }

    /// Returns a test that the operand of a long `= any` is between the extremes of its list, by
    /// which the engine can narrow a scan. For a null operand, both tests are null.
    pub(super) fn range_of_list(&self, expr: &Expr) -> Option<String> {
        let ExprKind::Quantified { operator, is_all: false, left, array } = &expr.kind else {
            return None;
        };
        let items = constant(array)?.array().ok()?;
        let ty = array.ty.element().filter(|ty| have_same_keys(left.ty, *ty))?;
        (operator.name == "=" && !items.iter().any(Value::is_null)).then_some(())?;
        let compare = |first: &&Value, second: &&Value| order::compare(first, second, ty);
        let bound = |operator, value: &Value| {
            let value = Expr::constant(value.clone(), ty);
            Native { translator: self, depth: 0 }.comparison(left, operator, &value)
        };
        let lower = bound(">=", items.iter().min_by(compare)?)?;
        Some(format!("{lower} and {}", bound("<=", items.iter().max_by(compare)?)?))
    }
}

impl Native<'_> {
    fn expr(mut self, expr: &Expr) -> Option<Sql> {
        self.depth += 1;
        match &expr.kind {
            _ if self.depth > DEPTH_MAX => None,
            ExprKind::Column(id) => self.translator.bindings.get(id).cloned(),
            ExprKind::Constant(value) => {
                let form = match value {
                    Value::Numeric(number) => decimal_of(number)?,
                    _ => Form::of(expr.ty),
                };
                Some(Sql { text: literal(value, form)?, form })
            }
            ExprKind::Cast(operand) if expr.modifier == Modifier::NONE => {
                self.cast(operand, expr.ty)
            }
            ExprKind::Case { branches, otherwise } => self.case(branches, otherwise),
            ExprKind::Coalesce(operands) => {
                let form = Form::of(expr.ty);
                self.depth += COALESCE_DEPTH;
                Some(Sql { text: format!("coalesce({})", self.list(operands, form, ", ")?), form })
            }
            ExprKind::Call { routine, arguments } if expr.ty == Type::NUMERIC => {
                let [left, right] = arguments.as_slice() else { return None };
                arithmetic(&self.expr(left)?, routine.name, &self.expr(right)?)
            }
            _ => self.test(expr).map(|text| condition(format!("({text})"))),
        }
    }

    fn test(self, expr: &Expr) -> Option<String> {
        match &expr.kind {
            ExprKind::And(parts) => self.list(parts, Form::Bool, " and "),
            ExprKind::Or(parts) => self.list(parts, Form::Bool, " or "),
            ExprKind::Not(operand) => Some(format!("not {}", self.expr(operand)?.text)),
            ExprKind::IsNull(operand) => Some(format!("{} is null", self.expr(operand)?.text)),
            ExprKind::IsTruth { operand, truth } => {
                Some(format!("{} is {truth}", self.expr(operand)?.text))
            }
            ExprKind::IsDistinct { left, right, .. } => {
                self.comparison(left, "is distinct from", right)
            }
            ExprKind::Call { routine, arguments } => {
                let [left, right] = arguments.as_slice() else { return None };
                match mirrored(routine.name) {
                    Some(mirror) if constant(left).is_some() => {
                        self.comparison(right, mirror, left)
                    }
                    Some(_) => self.comparison(left, routine.name, right),
                    None => self.pattern(left, routine.name, right),
                }
            }
            ExprKind::Quantified { operator, is_all, left, array } => match (operator.name, is_all)
            {
                ("=", false) => self.membership(left, "in", array),
                ("<>", true) => self.membership(left, "not in", array),
                _ => None,
            },
            _ => None,
        }
    }

    fn list(self, exprs: &[Expr], form: Form, separator: &str) -> Option<String> {
        let texts: Vec<_> = exprs.iter().map(|it| self.in_form(it, form)).collect::<Option<_>>()?;
        (texts.len() <= OPERANDS_MAX).then(|| texts.join(separator))
    }

    fn in_form(self, expr: &Expr, form: Form) -> Option<String> {
        if constant(expr).is_some_and(Value::is_null) {
            return literal(&Value::Null, form);
        }
        self.expr(expr).filter(|sql| sql.form == form).map(|sql| sql.text)
    }

    fn cast(self, operand: &Expr, to: Type) -> Option<Sql> {
        let sql = self.expr(operand)?;
        let form = match (sql.form, to) {
            (Form::Int, Type::INT8)
            | (Form::Float, Type::FLOAT8)
            | (Form::Text, Type::TEXT | Type::VARCHAR)
            | (Form::Decimal { .. }, Type::NUMERIC) => return Some(sql),
            (Form::Int, Type::INT4) if operand.ty == Type::INT2 => return Some(sql),
            (Form::Int, Type::FLOAT8) => Form::Float,
            (Form::Int, Type::NUMERIC) => Form::WIDE_INT,
            _ => return None,
        };
        Some(Sql { text: form.cast(&sql.text), form })
    }

    fn case(self, branches: &[When], otherwise: &Expr) -> Option<Sql> {
        let (first, rest) = branches.split_first().filter(|_| branches.len() <= OPERANDS_MAX)?;
        let Sql { text, form } = self.expr(&first.result)?;
        let mut text = format!("case when {} then {text}", self.expr(&first.condition)?.text);
        for When { condition, result } in rest {
            text += &format!(
                " when {} then {}",
                self.expr(condition)?.text,
                self.in_form(result, form)?
            );
        }
        Some(Sql { text: format!("{text} else {} end", self.in_form(otherwise, form)?), form })
    }

    fn comparison(self, left: &Expr, operator: &'static str, right: &Expr) -> Option<String> {
        let left = if constant(right).is_some() { without_widening(left) } else { left };
        let own = self.comparable(left)?;
        let test = Test { operand: left.ty, operator, constant: right.ty };
        if let Some(value) = constant(right).and_then(|value| self.adapted(test, value, own.form)) {
            return Some(format!("{} {operator} {value}", own.text));
        }
        let other = self.comparable(right)?;
        let are_alike = match own.form {
            Form::Timestamp => left.ty == right.ty,
            // Decimals that can be subtracted have a common type.
            form => form == other.form || arithmetic(&own, "-", &other).is_some(),
        };
        are_alike.then(|| format!("{} {operator} {}", own.text, other.text))
    }

    /// Translates an operand of a comparison, for which the padding of a string does not matter.
    fn comparable(self, operand: &Expr) -> Option<Sql> {
        let sql = self.expr(operand)?;
        let sql = self.translator.unpadded.get(&sql.text).cloned().unwrap_or(sql);
        sql.form.is_comparable().then_some(sql)
    }

    fn pattern(self, left: &Expr, operator: &'static str, right: &Expr) -> Option<String> {
        let test = Test { operand: left.ty, operator, constant: right.ty };
        let pattern = self.adapted(test, constant(right)?, Form::Text)?;
        let operand = self.in_form(left, Form::Text)?;
        match operator {
            "~~" => Some(format!("{operand} like {pattern}")),
            "!~~" => Some(format!("{operand} not like {pattern}")),
            "starts_with" => Some(format!("starts_with({operand}, {pattern})")),
            _ => None,
        }
    }

    fn membership(self, left: &Expr, operator: &'static str, array: &Expr) -> Option<String> {
        let items = constant(array)?.array().ok()?;
        if items.is_empty() {
            return Some((operator != "in").to_string());
        }
        let left = without_widening(left);
        let own = self.comparable(left)?;
        let test = Test { operand: left.ty, operator, constant: array.ty.element()? };
        let mut list = String::new();
        for item in items {
            list += if list.is_empty() { "" } else { "," };
            (list.len() < self.translator.list_bytes_max).then_some(())?;
            list += &self.adapted(test, item, own.form)?;
        }
        Some(format!("{} {operator} ({list})", own.text))
    }

    fn adapted(self, test: Test, value: &Value, form: Form) -> Option<String> {
        literal(&test.adapt(value, self.translator.scope.context)?, form)
    }
}

/// Returns the narrowest decimal that has the number's own scale.
fn decimal_of(number: &Numeric) -> Option<Form> {
    let scale = u8::try_from(number.scale()).ok()?;
    let digits = number.to_mantissa(scale.into())?.unsigned_abs().checked_ilog10().unwrap_or(0) + 1;
    let precision = u8::try_from(digits).ok()?.max(scale);
    (precision <= PRECISION_MAX).then_some(Form::Decimal { precision, scale })
}

/// Adds, subtracts or multiplies decimals whose precisions rule out an overflow.
fn arithmetic(left: &Sql, operator: &str, right: &Sql) -> Option<Sql> {
    let Form::Decimal { precision: left_digits, scale: left_scale } = left.form else {
        return None;
    };
    let Form::Decimal { precision: right_digits, scale: right_scale } = right.form else {
        return None;
    };
    let scale =
        if operator == "*" { left_scale + right_scale } else { left_scale.max(right_scale) };
    let precision = match operator {
        "+" | "-" => (left_digits - left_scale).max(right_digits - right_scale) + scale + 1,
        "*" => left_digits + right_digits + 1,
        _ => return None,
    };
    let form = Form::Decimal { precision, scale };
    // The cast keeps the scale if the engine simplifies a product with one.
    let text = form.cast(&format!("{} {operator} {}", left.text, right.text));
    (precision <= PRECISION_MAX).then_some(Sql { text, form })
}
