//! The expressions that the engine evaluates itself: they give PostgreSQL's result and never fail.

use breccia_postgres_values::{Modifier, Numeric, Type, Value, order};

use super::Translator;
use super::algebra::{Operator, Term};
use super::block::Typed;
use super::fold::constant;
use super::form::{Form, PRECISION_MAX};
use super::literal::{Test, literal, mirrored, without_widening};
use crate::local::have_same_keys;
use crate::tree::{Expr, ExprKind, When};

/// The engine recurses over expressions, so larger expressions become programs.
const DEPTH_MAX: usize = 16;
/// The further depth of a `coalesce`, whose operands the engine repeats at each level.
const COALESCE_DEPTH: usize = 2;
pub(super) const OPERANDS_MAX: usize = 200;
pub(super) const LIST_WEIGHT_MAX: usize = 192 << 10;
pub(super) const SHORT_LIST_WEIGHT_MAX: usize = 1 << 10;

pub(super) fn condition(term: Term) -> Typed {
    Typed { term, form: Form::Bool }
}

#[derive(Clone, Copy)]
struct Native<'a> {
    translator: &'a Translator<'a>,
    depth: usize,
}

impl Translator<'_> {
    /// Translates an expression if no part of it needs a program.
    pub(super) fn native(&self, expr: &Expr) -> Option<Typed> {
        Native { translator: self, depth: 0 }.expr(expr)
    }

    /// Returns the tests that the operand of a long `= any` is between the extremes of its list, by
    /// which the engine can narrow a scan. For a null operand, all tests are null.
    pub(super) fn range_of_list(&self, expr: &Expr) -> Option<[Term; 2]> {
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
        Some([lower, bound("<=", items.iter().max_by(compare)?)?])
    }
}

impl Native<'_> {
    fn expr(mut self, expr: &Expr) -> Option<Typed> {
        self.depth += 1;
        match &expr.kind {
            _ if self.depth > DEPTH_MAX => None,
            ExprKind::Column(id) => self.translator.bindings.get(id).cloned(),
            ExprKind::Constant(value) => {
                let form = match value {
                    Value::Numeric(number) => decimal_of(number)?,
                    _ => Form::of(expr.ty),
                };
                Some(Typed { term: Term::Literal(literal(value, form)?), form })
            }
            ExprKind::Cast(operand) if expr.modifier == Modifier::NONE => {
                self.cast(operand, expr.ty)
            }
            ExprKind::Case { branches, otherwise } => self.case(branches, otherwise),
            ExprKind::Coalesce(operands) => {
                let form = Form::of(expr.ty);
                self.depth += COALESCE_DEPTH;
                Some(Typed { term: Term::function("coalesce", self.list(operands, form)?), form })
            }
            ExprKind::Call { routine, arguments } if expr.ty == Type::NUMERIC => {
                let [left, right] = arguments.as_slice() else { return None };
                let [left, right] = [self.expr(left)?, self.expr(right)?];
                let form = result_of(left.form, routine.name, right.form)?;
                // The cast keeps the scale if the engine simplifies a product with one.
                Some(Typed { term: left.term.infix(routine.name, right.term).cast(form), form })
            }
            _ => self.test(expr).map(condition),
        }
    }

    fn test(self, expr: &Expr) -> Option<Term> {
        match &expr.kind {
            ExprKind::And(parts) => Some(Term::Apply(Operator::And, self.list(parts, Form::Bool)?)),
            ExprKind::Or(parts) => Some(Term::Apply(Operator::Or, self.list(parts, Form::Bool)?)),
            ExprKind::Not(operand) => Some(self.expr(operand)?.term.apply(Operator::Not)),
            ExprKind::IsNull(operand) => Some(self.expr(operand)?.term.apply(Operator::IsNull)),
            ExprKind::IsTruth { operand, truth } => {
                Some(self.expr(operand)?.term.apply(Operator::Is(*truth)))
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

    fn list(self, exprs: &[Expr], form: Form) -> Option<Vec<Term>> {
        (exprs.len() <= OPERANDS_MAX).then_some(())?;
        exprs.iter().map(|expr| self.in_form(expr, form)).collect()
    }

    fn in_form(self, expr: &Expr, form: Form) -> Option<Term> {
        if constant(expr).is_some_and(Value::is_null) {
            return literal(&Value::Null, form).map(Term::Literal);
        }
        self.expr(expr).filter(|value| value.form == form).map(|value| value.term)
    }

    fn cast(self, operand: &Expr, to: Type) -> Option<Typed> {
        let value = self.expr(operand)?;
        let form = match (value.form, to) {
            (Form::Int, Type::INT8)
            | (Form::Float, Type::FLOAT8)
            | (Form::Text, Type::TEXT | Type::VARCHAR)
            | (Form::Decimal { .. }, Type::NUMERIC) => return Some(value),
            (Form::Int, Type::INT4) if operand.ty == Type::INT2 => return Some(value),
            (Form::Int, Type::FLOAT8) => Form::Float,
            (Form::Int, Type::NUMERIC) => Form::WIDE_INT,
            _ => return None,
        };
        Some(Typed { term: value.term.cast(form), form })
    }

    fn case(self, branches: &[When], otherwise: &Expr) -> Option<Typed> {
        let (first, rest) = branches.split_first().filter(|_| branches.len() <= OPERANDS_MAX)?;
        let Typed { term, form } = self.expr(&first.result)?;
        let mut operands = vec![self.expr(&first.condition)?.term, term];
        for When { condition, result } in rest {
            operands.extend([self.expr(condition)?.term, self.in_form(result, form)?]);
        }
        operands.push(self.in_form(otherwise, form)?);
        Some(Typed { term: Term::Apply(Operator::Case, operands), form })
    }

    fn comparison(self, left: &Expr, operator: &'static str, right: &Expr) -> Option<Term> {
        let left = if constant(right).is_some() { without_widening(left) } else { left };
        let own = self.comparable(left, operator)?;
        let test = Test { operand: left.ty, operator, constant: right.ty };
        if let Some(value) = constant(right).and_then(|value| self.adapted(test, value, own.form)) {
            return Some(own.term.infix(operator, value));
        }
        let other = self.comparable(right, operator)?;
        let are_alike = match own.form {
            Form::Timestamp => left.ty == right.ty,
            // Decimals that can be subtracted have a common type.
            form => form == other.form || result_of(form, "-", other.form).is_some(),
        };
        are_alike.then(|| own.term.infix(operator, other.term))
    }

    /// Translates an operand of a comparison, for which the padding of a string does not matter.
    fn comparable(self, operand: &Expr, operator: &str) -> Option<Typed> {
        let value = self.expr(operand)?;
        // A stored label has the equality of its enum, but not its order.
        if operand.ty.is_enum() && value.form == Form::Document {
            let is_equality = !matches!(operator, "<" | "<=" | ">" | ">=");
            return is_equality.then_some(Typed { form: Form::Text, ..value });
        }
        let value = self.translator.unpadded.get(&value.term).cloned().unwrap_or(value);
        value.form.is_comparable().then_some(value)
    }

    fn pattern(self, left: &Expr, operator: &'static str, right: &Expr) -> Option<Term> {
        let test = Test { operand: left.ty, operator, constant: right.ty };
        let pattern = self.adapted(test, constant(right)?, Form::Text)?;
        let operand = self.in_form(left, Form::Text)?;
        match operator {
            "~~" | "!~~" => Some(operand.infix(operator, pattern)),
            "starts_with" => Some(Term::function(operator, [operand, pattern])),
            _ => None,
        }
    }

    fn membership(self, left: &Expr, operator: &'static str, array: &Expr) -> Option<Term> {
        let items = constant(array)?.array().ok()?;
        if items.is_empty() {
            return literal(&Value::Bool(operator != "in"), Form::Bool).map(Term::Literal);
        }
        let left = without_widening(left);
        let own = self.comparable(left, operator)?;
        let test = Test { operand: left.ty, operator, constant: array.ty.element()? };
        let mut operands = vec![own.term];
        let mut weight = 0;
        for item in items {
            (weight < self.translator.list_weight_max).then_some(())?;
            let item = self.adapted(test, item, own.form)?;
            weight += item.weight();
            operands.push(item);
        }
        Some(Term::Apply(Operator::In(operator == "in"), operands))
    }

    fn adapted(self, test: Test, value: &Value, form: Form) -> Option<Term> {
        literal(&test.adapt(value, self.translator.scope.context)?, form).map(Term::Literal)
    }
}

/// Returns the narrowest decimal that has the number's own scale.
fn decimal_of(number: &Numeric) -> Option<Form> {
    let scale = u8::try_from(number.scale()).ok()?;
    let digits = number.to_mantissa(scale.into())?.unsigned_abs().checked_ilog10().unwrap_or(0) + 1;
    let precision = u8::try_from(digits).ok()?.max(scale);
    (precision <= PRECISION_MAX).then_some(Form::Decimal { precision, scale })
}

/// Returns the form of a sum, difference or product of decimals, unless it could overflow.
fn result_of(left: Form, operator: &str, right: Form) -> Option<Form> {
    let Form::Decimal { precision: left_digits, scale: left_scale } = left else {
        return None;
    };
    let Form::Decimal { precision: right_digits, scale: right_scale } = right else {
        return None;
    };
    let scale =
        if operator == "*" { left_scale + right_scale } else { left_scale.max(right_scale) };
    let precision = match operator {
        "+" | "-" => (left_digits - left_scale).max(right_digits - right_scale) + scale + 1,
        "*" => left_digits + right_digits + 1,
        _ => return None,
    };
    (precision <= PRECISION_MAX).then_some(Form::Decimal { precision, scale })
}
