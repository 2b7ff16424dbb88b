//! Translates expressions into native operators, subqueries and calls of programs.

use breccia_postgres_values::{Error, Pattern, Result, Type, Value};

use super::Translator;
use super::algebra::{Operator, Term};
use super::block::{Typed, too_complex};
use super::fold::constant;
use super::form::Form;
use super::native::{OPERANDS_MAX, condition};
use super::program::{Definition, Operation, extract_inputs, name_of};
use super::query::Rows;
use crate::tree::{Aggregate, Column, Expr, ExprKind, RoutineRef, Subquery, SubqueryKind, When};

/// The number of different programs in a query.
const PROGRAMS_MAX: usize = 4_096;

/// Returns the overload of a routine whose arguments pass a test.
pub(super) fn routine(name: &str, accepts: fn(&Pattern) -> bool) -> Result<RoutineRef> {
    let found = RoutineRef::named(name).into_iter().find(|it| it.arguments.iter().all(accepts));
    found.ok_or_else(|| Error::internal(format_args!("the routine {name} is missing")))
}

/// The operands of an `=` that holds exactly if they are equal in `form`.
struct Equality<'a> {
    left: &'a Expr,
    right: &'a Expr,
    form: Form,
}

impl<'a> Equality<'a> {
    /// Recognizes a call of `operator`, which is `=` or `<>`.
    fn of(expr: &'a Expr, operator: &str) -> Option<Self> {
        let ExprKind::Call { routine, arguments } = &expr.kind else { return None };
        let [left, right] = arguments.as_slice() else { return None };
        let form = Form::comparable(left.ty);
        let are_alike = left.ty == right.ty
            || matches!(form, Form::Int | Form::Float | Form::Text) && form == Form::of(right.ty);
        (routine.name == operator && are_alike).then_some(Self { left, right, form })
    }
}

impl Translator<'_> {
    /// Translates an expression into whichever readable form is the cheapest.
    pub(super) fn expr(&mut self, expr: &Expr) -> Result<Typed> {
        if let Some(value) = self.native(expr) {
            return Ok(value);
        }
        match &expr.kind {
            ExprKind::Subquery(subquery) => self.subquery(subquery, expr.ty),
            // The engine's `and` ignores failures in rows that an earlier operand has rejected.
            ExprKind::And(parts) if parts.len() <= OPERANDS_MAX => {
                Ok(condition(Term::Apply(Operator::And, self.all_in(parts, Form::Bool)?)))
            }
            ExprKind::Not(operand) if operand.has_subquery() => {
                Ok(condition(self.expr(operand)?.term.apply(Operator::Not)))
            }
            ExprKind::Case { branches, otherwise } if expr.has_subquery() => {
                self.case(branches, otherwise, Form::of(expr.ty))
            }
            ExprKind::Quantified { .. } => {
                let test = self.program(Operation::Scalar, vec![expr.clone()], Form::Bool)?;
                Ok(match self.range_of_list(expr) {
                    Some([lower, upper]) => {
                        condition(Term::Apply(Operator::And, vec![lower, upper, test.term]))
                    }
                    None => test,
                })
            }
            _ => match Equality::of(expr, "=") {
                // A join needs the engine's own `=` to hash its inputs.
                Some(Equality { left, right, form })
                    if constant(left).or(constant(right)).is_none() =>
                {
                    Ok(condition(self.expr_in(left, form)?.infix("=", self.expr_in(right, form)?)))
                }
                _ => self.program(Operation::Scalar, vec![expr.clone()], Form::of(expr.ty)),
            },
        }
    }

    /// Translates an expression into a form that programs can return.
    pub(super) fn expr_in(&mut self, expr: &Expr, form: Form) -> Result<Term> {
        if form == Form::Key {
            return Ok(self.program(Operation::Scalar, vec![expr.clone()], form)?.term);
        }
        let value = self.expr(expr)?;
        self.convert(value, expr.ty, form)
    }

    fn all_in(&mut self, exprs: &[Expr], form: Form) -> Result<Vec<Term>> {
        exprs.iter().map(|expr| self.expr_in(expr, form)).collect()
    }

    pub(super) fn convert(&mut self, value: Typed, ty: Type, form: Form) -> Result<Term> {
        if value.form == form {
            return Ok(value.term);
        }
        let value = self.embed(value, ty);
        Ok(self.program(Operation::Scalar, vec![value], form)?.term)
    }

    /// Translates an expression by which rows are sorted or grouped.
    pub(super) fn key(&mut self, expr: &Expr) -> Result<Typed> {
        if let Some(value) = self.native(expr).filter(|value| value.form.is_comparable()) {
            return Ok(value);
        }
        let form = Form::comparable(expr.ty);
        Ok(Typed { term: self.expr_in(expr, form)?, form })
    }

    /// Returns the call of a scalar program.
    pub(super) fn program(
        &mut self,
        operation: Operation,
        exprs: Vec<Expr>,
        form: Form,
    ) -> Result<Typed> {
        let (name, arguments) = self.define(operation, exprs, form)?;
        Ok(Typed { term: Term::function(&name, arguments), form })
    }

    /// Returns the name of a program, and its arguments: the columns and subqueries in `exprs`.
    pub(super) fn define(
        &mut self,
        operation: Operation,
        mut exprs: Vec<Expr>,
        form: Form,
    ) -> Result<(String, Vec<Term>)> {
        exprs.iter_mut().for_each(|expr| self.sort_lists(expr));
        let mut inputs = extract_inputs(&mut exprs);
        if inputs.is_empty() {
            // The engine passes the number of rows to an aggregate only through its arguments.
            inputs.push(Expr::constant(Value::Bool(true), Type::BOOL));
        }
        let mut arguments = Vec::new();
        for input in &inputs {
            let value = match input.kind {
                ExprKind::Column(id) => self.binding(id)?,
                _ => self.expr(input)?,
            };
            arguments.push(value.term);
        }
        let inputs = inputs.iter().map(|input| input.ty).collect();
        let definition = Definition { form, inputs, operation, exprs };
        let known = self.programs.iter().position(|known| *known == definition);
        let number = known.filter(|_| !definition.is_volatile()).unwrap_or(self.programs.len());
        self.reasons_to_store += usize::from(definition.is_volatile());
        if number == PROGRAMS_MAX {
            return Err(too_complex());
        }
        if number == self.programs.len() {
            self.programs.push(definition);
        }
        Ok((name_of(number), arguments))
    }

    /// The arguments of a program are always evaluated, but a branch may guard a subquery that
    /// would return several rows.
    fn case(&mut self, branches: &[When], otherwise: &Expr, form: Form) -> Result<Typed> {
        let mut operands = Vec::new();
        for When { condition, result } in branches {
            operands.extend([self.expr(condition)?.term, self.expr_in(result, form)?]);
        }
        operands.push(self.expr_in(otherwise, form)?);
        Ok(Typed { term: Term::Apply(Operator::Case, operands), form })
    }

    fn subquery(&mut self, Subquery { kind, query }: &Subquery, ty: Type) -> Result<Typed> {
        if *kind == SubqueryKind::Scalar
            && let Some(total) = self.total(query)?
        {
            return Ok(total);
        }
        let rows = self.rows(query)?;
        match kind {
            SubqueryKind::Scalar => self.scalar(&rows),
            SubqueryKind::Exists => Ok(condition(Term::Apply(
                Operator::Exists(rows.block.select(Vec::new())?),
                Vec::new(),
            ))),
            SubqueryKind::Array => self.array(rows, ty),
            SubqueryKind::Quantified { is_all, columns, test } => {
                let any = match membership(test, columns, *is_all) {
                    Some(pairs) => self.is_member(&rows, columns, &pairs)?,
                    None => self.any(rows, columns, test, !is_all)?,
                };
                Ok(condition(if *is_all { any.apply(Operator::Not) } else { any }))
            }
        }
    }

    pub(super) fn scalar(&mut self, rows: &Rows) -> Result<Typed> {
        let target =
            rows.targets.first().ok_or_else(|| Error::internal("a subquery has no column"))?;
        let Typed { term, form } = self.expr(target)?;
        let plan = rows.block.select(vec![self.output(term)])?;
        Ok(Typed { term: Term::Apply(Operator::Scalar(plan), Vec::new()), form })
    }

    fn array(&mut self, mut rows: Rows, ty: Type) -> Result<Typed> {
        self.close(&mut rows)?;
        let call = Aggregate {
            column: self.column(ty),
            routine: routine("array_agg", |argument| *argument != Pattern::AnyArray)?,
            arguments: rows.targets,
            is_distinct: false,
            filter: None,
            order_by: rows.block.order.clone(),
        };
        let items = self.aggregate(&call, None)?;
        rows.targets = vec![self.embed(items, ty)];
        let items = self.scalar(&rows)?;
        let operands = vec![self.embed(items, ty), Expr::constant(Value::Array([].into()), ty)];
        self.expr(&Expr::new(ExprKind::Coalesce(operands), ty))
    }

    fn is_member(
        &mut self,
        rows: &Rows,
        columns: &[Column],
        pairs: &[Equality<'_>],
    ) -> Result<Term> {
        for (column, target) in columns.iter().zip(&rows.targets) {
            let value = self.expr(target)?;
            self.bindings.insert(column.id, value);
        }
        let mut wanted = Vec::new();
        let mut list = Vec::new();
        for Equality { left, right, form } in pairs {
            wanted.push(self.expr_in(left, *form)?);
            let term = self.expr_in(right, *form)?;
            // An alias would keep the engine from planning a correlated column as a semi-join.
            let is_plain = pairs.len() == 1 && matches!(term, Term::Column(..));
            list.push(if is_plain { (term, None) } else { self.output(term) });
        }
        Ok(Term::Apply(Operator::InRows(rows.block.select(list)?), wanted))
    }

    /// Returns whether the test gives `wanted` for any row, or else null if it gives null for any.
    fn any(&mut self, rows: Rows, columns: &[Column], test: &Expr, wanted: bool) -> Result<Term> {
        if test.is_volatile() {
            return Err(Error::unsupported("comparing a volatile value with the rows of a table"));
        }
        let mut block = self.derived(rows, columns)?;
        let mut test = test.clone();
        self.compute(&mut block, vec![&mut test])?;
        let test = self.expr(&test)?.term;
        let found = test.clone().apply(Operator::Is(wanted));
        let ranks = vec![found, Term::int(2), test.apply(Operator::IsNull), Term::int(1)];
        let best = Term::call("max", vec![Term::Apply(Operator::Case, ranks)], None);
        let best = Term::function("coalesce", [best, Term::int(0)]);
        let any = Term::function("nullif", [best, Term::int(1)]).infix("=", Term::int(2));
        Ok(Term::Apply(Operator::Scalar(block.select(vec![self.output(any)])?), Vec::new()))
    }
}

/// Returns the pairs of an `= any` or a `<> all`, whose right sides read the subquery's columns.
fn membership<'a>(test: &'a Expr, columns: &[Column], is_all: bool) -> Option<Vec<Equality<'a>>> {
    let parts = match (&test.kind, is_all) {
        (ExprKind::And(parts), false) | (ExprKind::Or(parts), true) => parts.as_slice(),
        _ => std::slice::from_ref(test),
    };
    let is_inner = |expr: &Expr| columns.iter().any(|it| expr.kind == ExprKind::Column(it.id));
    let pair = |part| {
        let pair = Equality::of(part, if is_all { "<>" } else { "=" })?;
        (!pair.left.contains(&is_inner) && !pair.left.has_subquery()).then_some(pair)
    };
    parts.iter().map(pair).collect()
}
